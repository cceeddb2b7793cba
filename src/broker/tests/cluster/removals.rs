//! Purges and deletions in the [histories with routes](super::routes). Their queues get each message, and nobody consumes from them.

use super::audit::queue_id;
use super::oracle::{Kind, Number, Oracle};
use super::routes::numbers_in;
use super::tally::Seen;
use super::{Dice, client};
use crate::broker::Broker;
use crate::model::ids::{ConnectionId, QueueId};
use crate::model::request::Ask;
use crate::model::table::FieldTable;

/// The first [`PURGED`] are purged again and again. The others are deleted, and declared again without their bindings.
pub(super) const QUEUES: [(&str, Kind); 5] = [
    ("classic purged", Kind::Classic),
    ("quorum purged", Kind::Quorum),
    ("classic deleted", Kind::Classic),
    ("quorum deleted", Kind::Quorum),
    ("stream deleted", Kind::Stream),
];
const PURGED: usize = 2;

/// A purge or a deletion that a client has asked for.
#[derive(Debug)]
struct Removal {
    /// Its place in [`QUEUES`].
    queue: usize,
    /// What was confirmed then, or published before on the same channel outside a transaction.
    before: Vec<Number>,
    /// The count in the answer, and the last message then. Without that it may take effect at any time, or never.
    answer: Option<(u64, Number)>,
}

/// What has become of these queues.
#[derive(Debug, Default)]
pub(super) struct Removals {
    all: Vec<Removal>,
    /// Who waits for which of them.
    awaited: Vec<(ConnectionId, usize)>,
    /// Of the queues that were declared first.
    ids: Vec<QueueId>,
}

impl Removals {
    pub(super) fn note_declared(&mut self, broker: &Broker) {
        self.ids = QUEUES.iter().map(|(queue, _)| queue_id(broker, queue).unwrap()).collect();
    }

    /// Whether a request of a client was never answered.
    pub(super) fn has_doubt(&self) -> bool {
        !self.awaited.is_empty()
    }

    fn of(&self, queue: usize) -> impl Iterator<Item = &Removal> {
        self.all.iter().filter(move |removal| removal.queue == queue)
    }
}

impl Oracle {
    /// A purge, a deletion, or the declaration of a queue that may have been deleted.
    pub(super) fn remove(&mut self, client: ConnectionId, dice: &mut Dice) -> Ask {
        let queue = if dice.one_in(3) { PURGED + dice.below(QUEUES.len() - PURGED) } else { dice.below(PURGED) };
        let (name, kind) = QUEUES[queue];
        if queue >= PURGED && dice.one_in(2) {
            return client::declaration(name, kind, FieldTable::default());
        }
        let before =
            self.all().filter(|(_, it)| it.fate.is_confirmed || it.publisher == client && !it.fate.is_withheld);
        let before = before.map(|(number, _)| number).collect();
        let removals = &mut self.routes.as_mut().unwrap().removals;
        removals.awaited.push((client, removals.all.len()));
        removals.all.push(Removal { queue, before, answer: None });
        if queue < PURGED {
            Ask::PurgeQueue { queue: name.into() }
        } else {
            Ask::DeleteQueue { queue: name.into(), if_unused: false, if_empty: false }
        }
    }

    /// A client hears that it has removed so many messages.
    pub(super) fn removed(&mut self, client: ConnectionId, count: u64) {
        let (last, removals) = (self.last(), &mut self.routes.as_mut().unwrap().removals);
        let (_, at) = removals.awaited.extract_if(.., |(other, _)| *other == client).next().unwrap();
        removals.all[at].answer = Some((count, last));
        self.tally.note(Seen::Removed { is_purge: removals.all[at].queue < PURGED });
    }

    /// Looks at what the latest leader has of these queues.
    pub(super) fn check_removals(&self, broker: &Broker) {
        let removals = &self.routes.as_ref().unwrap().removals;
        for (at, (queue, _)) in QUEUES.into_iter().enumerate() {
            let id = queue_id(broker, queue);
            if id != Some(removals.ids[at]) {
                assert!(at >= PURGED && removals.of(at).next().is_some(), "{queue} is gone, and nobody has deleted it");
                let stock = id.map(|_| numbers_in(broker, queue)).unwrap_or_default();
                assert!(stock.is_empty(), "{queue} has something from before its deletion: {stock:?}");
            } else if at < PURGED {
                self.check_purged(queue, &numbers_in(broker, queue), &removals.of(at).collect::<Vec<_>>());
            } else {
                assert!(removals.of(at).all(|it| it.answer.is_none()), "{queue} is there after its deletion");
                // Also what was confirmed while a deletion was under way that has come to nothing.
                self.check_copies(queue, &numbers_in(broker, queue), 0);
            }
        }
    }

    fn check_purged(&self, queue: &str, stock: &[Number], purges: &[&Removal]) {
        for number in purges.iter().filter(|purge| purge.answer.is_some()).flat_map(|purge| &purge.before) {
            assert!(!stock.contains(number), "{number} is in {queue} after its purge");
        }
        let reach = purges.iter().map(|purge| purge.answer.map_or(Number::MAX, |(_, last)| last)).max();
        self.check_copies(queue, stock, reach.unwrap_or(0));
    }

    /// All is at rest, and so many messages have reached the queues: each is there, or counted by one purge.
    pub(super) fn check_purge_counts(&self, broker: &Broker, arrived: usize) {
        let removals = &self.routes.as_ref().unwrap().removals;
        for (at, (queue, _)) in QUEUES.into_iter().enumerate().take(PURGED) {
            let counts = || removals.of(at).map(|purge| purge.answer.map(|(count, _)| count));
            let known = counts().flatten().sum::<u64>() + numbers_in(broker, queue).len() as u64;
            assert!(known <= arrived as u64, "{queue} has had a message twice: {known} of {arrived}");
            let is_told = known == arrived as u64 || counts().any(|count| count.is_none());
            assert!(is_told, "{queue} was purged of more than anybody was told: {known} of {arrived}");
        }
    }
}
