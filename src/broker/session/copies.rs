//! A large message for several streams. Queues share one body, but each stream writes its own. So each copy costs credit, and is sent
//! when there is some: a shard that had all of them at once would do nothing else until they are written.

use crate::model::entity::QueueType;
use crate::model::ids::QueueId;
use crate::model::message::Message;
use crate::queue::Publish;
use crate::routing::{Facts, Targets};

use super::super::envelope::Recipients;
use super::super::headroom::Earmark;
use super::Session;
use super::publishing::more_keys;
use super::routes::Found;

/// Bytes of a message from which on its copies are sent one by one; below, they are paid for together.
const PACED_MIN: usize = 2048;

/// Whether a session can be made to wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pacing {
    ByCredit,
    /// Nobody would have it go on.
    AtOnce,
}

/// What is not sent yet of a message.
pub(super) struct Copies {
    publish: Publish,
    left: Vec<(u16, Recipients)>,
    _earmark: Earmark,
}

impl Session {
    /// Those who get one copy each; none where one for each shard will do.
    pub(super) fn copies_for<'a>(&self, route: &'a Found, publish: &Publish) -> &'a [(u16, Recipients)] {
        if route.queues < 2 || publish.message.cost() < PACED_MIN {
            return &[];
        }
        route.copies.get_or_init(|| {
            let mut copies = Vec::new();
            for (shard, recipients) in &route.recipients {
                let (streams, queues): (Vec<_>, Vec<_>) = recipients.iter().partition(|id| self.is_stream(*id));
                copies.extend(streams.into_iter().map(|stream| (*shard, Recipients::One(stream))));
                copies.extend((!queues.is_empty()).then(|| (*shard, Recipients::Many(queues.into()))));
            }
            if copies.len() > route.recipients.len() { copies.into() } else { Box::default() }
        })
    }

    /// How many streams write their own copy of what goes this way, besides the first.
    #[inline]
    pub(super) fn further_streams(&self, route: &Found) -> usize {
        if route.queues < 2 || self.copies_max() < 2 {
            return 0;
        }
        let all = route.recipients.iter().flat_map(|(_, recipients)| recipients.iter());
        route.streams.get_or_init(|| all.filter(|id| self.is_stream(*id)).count()).saturating_sub(1)
    }

    /// How often a message is written, at most, wherever it goes.
    #[inline]
    pub(super) fn copies_max(&self) -> u64 {
        self.vhost.as_ref().map_or(1, |vhost| vhost.streams.max(1))
    }

    /// How often this one is, by a route that changes nothing. Where chance decides, it has as many queues.
    /// That route counts as any other: after a long one the session waits for its turn.
    pub(super) fn count_copies(&mut self, message: &Message) -> u64 {
        let Some(vhost) = self.vhost.as_ref().filter(|vhost| vhost.streams > 1) else { return 1 };
        let properties = message.properties();
        let more_keys = more_keys(&properties);
        let keys: Vec<&[u8]> = [message.routing_key()].into_iter().chain(more_keys.iter().map(Vec::as_slice)).collect();
        let mut targets = Targets::default();
        targets.clear_for(keys.len());
        // What is wrong with it is told when it is published.
        let _ = vhost.routing.route(message.exchange(), &keys, &Facts::new(&properties, 0), &mut targets);
        if !self.is_waiting() {
            self.count_comparisons(targets.comparisons);
        }
        (targets.queues().iter().filter(|target| self.is_stream(target.id)).count() as u64).max(1)
    }

    fn is_stream(&self, id: QueueId) -> bool {
        let queue = self.vhost.as_ref().and_then(|vhost| vhost.queues.get(vhost.names.get(&id)?));
        queue.is_some_and(|queue| queue.queue_type() == QueueType::Stream)
    }

    /// Requests wait until all of them are sent.
    pub(super) fn begin_copies(&mut self, publish: Publish, recipients: &[(u16, Recipients)]) {
        assert!(self.copies.is_none(), "requests wait for the last copy");
        let _earmark = self.broker.headroom().earmark((publish.message.cost() * recipients.len()) as u64);
        self.copies = Some(Box::new(Copies { publish, left: recipients.to_vec(), _earmark }));
        self.send_copies();
    }

    /// Sends as many as there is credit for.
    pub(super) fn send_copies(&mut self) {
        let Some(mut copies) = self.copies.take() else { return };
        while (self.pacing == Pacing::AtOnce || self.has_credit())
            && let Some(recipients) = copies.left.pop()
        {
            self.send_publish(&recipients, copies.publish.clone());
        }
        self.copies = Some(copies).filter(|copies| !copies.left.is_empty());
    }
}
