//! A connection as a shard sees it: where its events go, how much it can take, and who waits for that to change.
//!
//! Queues that wait get what there is in turns: one with a backlog would otherwise take all of it until it is empty.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::hash::IdMap;
use crate::model::ids::{ConnectionId, ConsumerId, QueueId};
use crate::model::narrow::narrow;
use crate::model::request::Event;
use crate::model::statistics::ConnectionRecord;
use crate::queue::{AckMode, Gate};

use super::holdings::Holdings;
use super::line::{Line, Place};
use super::outbox::Outbox;
use super::prefetch::{ChannelLimit, LimitShare};
use super::shard::Turns;

/// Bytes of the largest message with which a client of a cluster overdraws. Its node takes those of 1 MiB one at a time, as the client
/// reads them, and would not hear meanwhile what is said behind them: that the connection is closed, for one.
pub const RELAYED_OVERDRAFT_MAX: usize = 1000 * 1024;

/// A queue that is asked whether it has something for the connection.
#[derive(Clone, Copy, Debug)]
struct Asked {
    queue: QueueId,
    /// Where it has waited, and does again if it gets nothing through.
    place: Option<Place>,
}

/// The queues that are still to be asked since a connection was resumed.
#[derive(Debug)]
pub(super) struct Round {
    refused: BTreeMap<Place, QueueId>,
    /// The first place in the line of each channel, and how many more of that line may be asked.
    heads: BTreeMap<(Place, u16), usize>,
    /// Channels below whose limits it is this shard's turn.
    turns: Vec<u16>,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) outbox: Arc<Outbox>,
    /// Under which listings show the connection.
    pub(super) record: Arc<ConnectionRecord>,
    /// Events of this turn.
    pub(super) events: Vec<Event>,
    /// Events of this turn that wait for the log.
    pub(super) held: Vec<Event>,
    /// The last turn of which it has events that are in their order and wait for the log: until that is durable whatever it is
    /// told does, so that the order stays.
    waits_for: u64,
    pub(super) holdings: Holdings,
    /// The number of its last one, unless the letters of that are known to have arrived.
    pub(super) last_rejection: Option<u64>,
    /// Its consumers, and the queue each is on.
    pub(super) consumers: IdMap<ConsumerId, QueueId>,
    /// Queues whose consumers the gate refused, but for those in `limited`.
    refused: Line,
    asked: Option<Asked>,
    next_place: Place,
    /// By channel number.
    limits: BTreeMap<u16, LimitShare>,
    /// Channels below whose limits this shard waits for room, and the queues for which it does. Those are asked only as far as there is
    /// room: one acknowledgement makes it for one of thousands.
    limited: BTreeMap<u16, Line>,
    /// [`Outbox::refills`] when its queues were last asked.
    refills: u64,
    /// Bytes of delivery credit that are spent, and that the outbox does not know of yet.
    unbooked: usize,
    /// Bytes that are being read for its consumers.
    pub(super) loading: usize,
    /// Queues that wait until that is less.
    unloaded: Line,
    /// Bytes for which there was credit, which others may have spent since: when they were read, or when this shard was told of it.
    pub(super) prepaid: usize,
    /// The same for one stream. Streams deliver at the end of a turn, when queues have had all there was.
    prepaid_stream: Option<(QueueId, usize)>,
    /// Deliveries of streams that it has not settled.
    pub(super) read: usize,
}

impl Link {
    /// Bytes of delivery credit that are booked together: by so much each further shard can overdraw it.
    const BOOKING: usize = 8 * 1024;

    pub(super) fn new(outbox: Arc<Outbox>, record: Arc<ConnectionRecord>) -> Self {
        Self {
            refills: outbox.refills(),
            outbox,
            record,
            events: Vec::new(),
            held: Vec::new(),
            waits_for: 0,
            holdings: Holdings::default(),
            last_rejection: None,
            consumers: IdMap::default(),
            refused: Line::default(),
            asked: None,
            next_place: 0,
            limits: BTreeMap::new(),
            limited: BTreeMap::new(),
            unbooked: 0,
            loading: 0,
            unloaded: Line::default(),
            prepaid: 0,
            prepaid_stream: None,
            read: 0,
        }
    }

    /// Where the next event that need not wait goes.
    #[inline]
    pub(super) fn next_events(&mut self, turns: Turns) -> &mut Vec<Event> {
        if self.waits_for <= turns.durable {
            return &mut self.events;
        }
        self.waits_for = turns.current;
        &mut self.held
    }

    /// Where the next event goes that waits for the log, and that nothing may overtake.
    pub(super) fn next_held(&mut self, turns: Turns) -> &mut Vec<Event> {
        if self.waits_for < turns.current {
            // What came before it in this turn would come after it otherwise. That goes first, as it would have: what is held may be its end.
            self.held.splice(..0, self.events.drain(..));
            self.waits_for = turns.current;
        }
        &mut self.held
    }

    /// A channel has one limit for all its life. It begins with what is `held` by then, by holder and queue: whatever is settled later is
    /// taken off, and would be room for ever if it had never been counted.
    pub(super) fn set_limit(
        &mut self,
        channel: u16,
        limit: Arc<ChannelLimit>,
        held: impl FnMut((ConsumerId, QueueId)) -> usize,
    ) {
        if let Entry::Vacant(place) = self.limits.entry(channel) {
            place.insert(LimitShare::new(limit)).note_held(self.holdings.of_channel(channel).map(held).sum());
        }
    }

    pub(super) fn remove_limit(&mut self, channel: u16) {
        self.limits.remove(&channel);
        self.limited.remove(&channel);
    }

    pub(super) fn has_limit(&self, channel: u16) -> bool {
        self.limits.get(&channel).is_some_and(LimitShare::is_set)
    }

    /// Tells the outbox what was spent. That comes before the connection has the deliveries, whose credit it returns.
    pub(super) fn book(&mut self) {
        if self.unbooked > 0 {
            self.outbox.spend_delivery_credit(std::mem::take(&mut self.unbooked));
        }
    }

    fn has_credit(&mut self, queue: QueueId) -> bool {
        if self.outbox.has_delivery_credit_beyond(self.unbooked) {
            return true;
        }
        self.book();
        let is_prepaid =
            self.prepaid > 0 || self.prepaid_stream.is_some_and(|(stream, left)| stream == queue && left > 0);
        self.outbox.admits_delivery() || is_prepaid && self.outbox.takes_deliveries()
    }

    /// Whether more may be read for it.
    fn may_load(&self) -> bool {
        self.loading == 0 || self.outbox.has_delivery_credit_beyond(self.unbooked + self.loading)
    }

    /// The next queue for which something may be read.
    pub(super) fn next_to_load(&mut self) -> Option<(Place, QueueId)> {
        self.may_load().then(|| self.unloaded.pop()).flatten()
    }

    /// Those that wait for a read are asked with the others instead.
    pub(super) fn give_up_loads(&mut self) {
        self.unloaded.take().into_iter().for_each(|(place, queue)| self.refused.join(place, queue));
    }

    pub(super) fn refuse(&mut self, queue: QueueId) -> bool {
        let place = self.place_of(queue);
        self.refused.join(place, queue);
        false
    }

    /// Whether it is the first to wait for room below the limit of this channel.
    fn refuse_below_limit(&mut self, channel: u16, queue: QueueId) -> bool {
        let (place, is_first) = (self.place_of(queue), !self.limited.contains_key(&channel));
        self.limited.entry(channel).or_default().join(place, queue);
        is_first
    }

    /// A channel may never have room again, while queues come and go.
    pub(super) fn sweep_lines(&mut self) {
        if self.limited.is_empty() {
            return;
        }
        let consumed: BTreeSet<_> = self.consumers.iter().map(|(consumer, queue)| (consumer.channel, *queue)).collect();
        for (channel, line) in &mut self.limited {
            line.retain(|queue| consumed.contains(&(*channel, queue)));
        }
    }

    /// The one that it had, or the last.
    fn place_of(&mut self, queue: QueueId) -> Place {
        self.asked.filter(|asked| asked.queue == queue).and_then(|asked| asked.place).unwrap_or_else(|| {
            self.next_place += 1;
            self.next_place
        })
    }

    /// Queues that were refused are about to be asked again.
    pub(super) fn begin_round(&mut self, is_stream: impl Fn(QueueId) -> bool) -> Round {
        // Shards are told of credit one after the other, and the first may have taken it all.
        let refills = self.outbox.refills();
        if std::mem::replace(&mut self.refills, refills) != refills {
            self.prepaid = self.outbox.portion();
            let streams = || self.refused.queues().filter(|queue| is_stream(*queue));
            let next = refills.checked_rem(streams().count() as u64).map(|at| narrow(at, "it is below a count"));
            self.prepaid_stream = next.and_then(|at| streams().nth(at)).map(|stream| (stream, self.prepaid));
        }
        let has_turn = |channel: &u16| self.limits.get_mut(channel).is_some_and(LimitShare::begin_turn);
        let turns = self.limited.keys().copied().filter(has_turn).collect();
        let with_room = self.limited.iter().filter(|(channel, _)| self.limits[*channel].admits(true));
        let heads = with_room.filter_map(|(channel, line)| Some(((line.first_place()?, *channel), line.len())));
        Round { heads: heads.collect(), refused: self.refused.take(), turns }
    }

    /// The queue that has waited longest, of those that may get something through.
    pub(super) fn next_in(&mut self, round: &mut Round) -> Option<(Place, QueueId)> {
        let first = round.refused.keys().next().copied().unwrap_or(Place::MAX);
        while let Some(head) = round.heads.first_entry().filter(|head| head.key().0 < first) {
            let ((_, channel), left) = head.remove_entry();
            if self.limits[&channel].admits(true) {
                let line = self.limited.get_mut(&channel).expect("no channel ends in a round");
                let next = line.pop();
                round.heads.extend(line.first_place().filter(|_| left > 1).map(|place| ((place, channel), left - 1)));
                return next;
            }
        }
        round.refused.pop_first()
    }

    /// Whether all shards are to be resumed.
    pub(super) fn end_round(&mut self, round: Round) -> bool {
        (self.prepaid, self.asked) = (0, None);
        let mut is_passed_on = false;
        for channel in round.turns {
            let share = self.limits.get_mut(&channel).expect("no channel ends in a round");
            if self.limited[&channel].first_place().is_some() {
                share.wait();
            }
            is_passed_on |= share.end_turn();
            if !share.is_waiting() {
                self.limited.remove(&channel);
            }
        }
        is_passed_on
    }

    /// A stream has delivered so many bytes.
    pub(super) fn note_copy(&mut self, stream: QueueId, cost: usize) {
        if let Some((_, left)) = self.prepaid_stream.as_mut().filter(|(prepaid, _)| *prepaid == stream) {
            *left = left.saturating_sub(cost);
        }
    }

    /// A queue is asked now, which may have had a place in a line.
    pub(super) fn begin_asking(&mut self, queue: QueueId, place: Option<Place>) {
        self.asked = Some(Asked { queue, place });
    }

    pub(super) fn end_asking(&mut self) {
        self.asked = None;
    }
}

/// The gate of one queue while a command is applied to it.
pub(super) struct LinkGate<'a> {
    pub(super) links: &'a mut IdMap<ConnectionId, Link>,
    pub(super) queue: QueueId,
    /// Connections whose channel-wide limits have room again.
    pub(super) resumed: &'a mut Vec<ConnectionId>,
}

impl<'a> LinkGate<'a> {
    pub(super) fn new(
        links: &'a mut IdMap<ConnectionId, Link>,
        resumed: &'a mut Vec<ConnectionId>,
        queue: QueueId,
    ) -> Self {
        Self { links, queue, resumed }
    }
}

impl LinkGate<'_> {
    /// As [`Gate::admits`], for a stream. That cannot use a turn below the limit of a channel, and takes what room it finds.
    pub(super) fn admits_reader(&mut self, consumer: ConsumerId) -> bool {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return false };
        link.has_credit(self.queue) && link.limits.get(&consumer.channel).is_none_or(LimitShare::has_room)
            || link.refuse(self.queue)
    }
}

impl Gate for LinkGate<'_> {
    fn admits(&mut self, consumer: ConsumerId) -> bool {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return false };
        if !link.has_credit(self.queue) {
            return link.refuse(self.queue);
        }
        if !link.limits.is_empty()
            && let Some(share) = link.limits.get_mut(&consumer.channel)
            && !share.admits(link.asked.is_some_and(|asked| asked.queue == self.queue))
        {
            share.wait();
            // Whoever had the turn may have passed it on before this number was there to be seen.
            let has_turn = share.has_turn();
            if link.refuse_below_limit(consumer.channel, self.queue) && has_turn {
                self.resumed.push(consumer.connection);
            }
            return false;
        }
        true
    }

    fn admits_overdraft(&mut self, consumer: ConsumerId, cost: usize) -> bool {
        if consumer.connection.is_relayed() && cost > RELAYED_OVERDRAFT_MAX {
            return false;
        }
        self.links.get(&consumer.connection).is_some_and(|link| {
            let is_asked = link.asked.is_some_and(|asked| asked.queue == self.queue);
            link.outbox.admits_overdraft(cost)
                && link.limits.get(&consumer.channel).is_none_or(|it| it.admits(is_asked))
        })
    }

    fn admits_load(&mut self, consumer: ConsumerId) -> bool {
        if !self.admits(consumer) {
            return false;
        }
        let link = self.links.get_mut(&consumer.connection).expect("it is admitted");
        let place = link.place_of(self.queue);
        let may = link.may_load() && link.unloaded.first_place().is_none_or(|first| place <= first);
        if !may {
            link.unloaded.join(place, self.queue);
        }
        may
    }

    fn sends_receipts(&self, consumer: ConsumerId) -> bool {
        self.links.get(&consumer.connection).is_some_and(|link| link.outbox.relay().sends_receipts)
    }

    fn spend(&mut self, consumer: ConsumerId, cost: usize, mode: AckMode) {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return };
        (link.unbooked, link.prepaid) = (link.unbooked + cost, link.prepaid.saturating_sub(cost));
        if link.unbooked >= Link::BOOKING {
            link.book();
        }
        if let Some(asked) = link.asked.as_mut().filter(|asked| asked.queue == self.queue) {
            asked.place = None;
        }
        if mode == AckMode::Manual
            && !link.limits.is_empty()
            && let Some(limit) = link.limits.get(&consumer.channel)
        {
            limit.note_held(1);
        }
    }

    fn overdraw(&mut self, consumer: ConsumerId, cost: usize, mode: AckMode) {
        self.links.get(&consumer.connection).expect("it is admitted").outbox.overdraw(cost);
        self.spend(consumer, 0, mode);
    }

    fn settled(&mut self, consumer: ConsumerId, count: usize) {
        let Some(link) = self.links.get_mut(&consumer.connection) else { return };
        if link.limits.is_empty() {
            return;
        }
        if let Some(limit) = link.limits.get(&consumer.channel) {
            limit.note_settled(count);
            if self.resumed.last() != Some(&consumer.connection) {
                self.resumed.push(consumer.connection);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNECTION: ConnectionId = ConnectionId(1);

    /// One connection, and queues without an end: each has a consumer on the channel of its thousand.
    struct Backlogs(IdMap<ConnectionId, Link>);

    impl Backlogs {
        /// Channels 1 and 2 may have one delivery each.
        fn new(queues: impl Iterator<Item = u32>) -> Self {
            let mut link = Link::new(Arc::new(Outbox::new(1 << 20, 1 << 20)), Arc::default());
            for channel in [1, 2] {
                let limit = Arc::new(ChannelLimit::default());
                limit.set(1);
                link.set_limit(channel, limit, |_| 0);
            }
            let mut backlogs = Self([(CONNECTION, link)].into_iter().collect());
            for queue in queues.map(|number| QueueId(number.into())) {
                backlogs.link().consumers.insert(consumer_of(queue), queue);
                backlogs.deliver(queue);
            }
            backlogs
        }

        fn link(&mut self) -> &mut Link {
            self.0.get_mut(&CONNECTION).unwrap()
        }

        fn deliver(&mut self, queue: QueueId) {
            let mut resumed = Vec::new();
            let mut gate = LinkGate::new(&mut self.0, &mut resumed, queue);
            while gate.admits(consumer_of(queue)) {
                gate.spend(consumer_of(queue), 1, AckMode::Manual);
            }
        }

        /// The queues that are asked when these channels have acknowledged.
        fn settle(&mut self, channels: &[u16]) -> Vec<u64> {
            channels.iter().for_each(|channel| self.link().limits[channel].note_settled(1));
            let (mut round, mut asked) = (self.link().begin_round(|_| false), Vec::new());
            while let Some((place, queue)) = self.link().next_in(&mut round) {
                self.link().begin_asking(queue, Some(place));
                self.deliver(queue);
                asked.push(queue.0);
            }
            assert!(!self.link().end_round(round), "no room is left");
            asked
        }
    }

    fn consumer_of(queue: QueueId) -> ConsumerId {
        let (serial, channel) = (queue.0.try_into().unwrap(), (queue.0 / 1000).try_into().unwrap());
        ConsumerId { connection: CONNECTION, serial, channel }
    }

    #[test]
    fn an_acknowledgement_has_the_one_queue_asked_whose_turn_it_is() {
        let mut backlogs = Backlogs::new(1000..3000);
        assert!(backlogs.settle(&[]).is_empty());
        for queue in (1000..2000).chain(1000..1005) {
            assert_eq!(backlogs.settle(&[1]), [queue]);
        }
        assert_eq!(backlogs.settle(&[1, 2]), [2000, 1005], "they share the connection's credit");
    }

    #[test]
    fn a_channel_without_room_forgets_queues_that_it_has_left() {
        let mut backlogs = Backlogs::new(1000..2000);
        backlogs.link().consumers.retain(|_, queue| queue.0 == 1500);
        backlogs.link().sweep_lines();
        assert_eq!(backlogs.link().limited[&1].len(), 1);
        assert_eq!(backlogs.settle(&[1]), [1500]);
    }
}
