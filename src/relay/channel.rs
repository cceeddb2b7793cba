//! One channel of a client, as its node remembers it for the next node that leads.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::publishes::Publishes;
use super::{Leading, Telling, append};
use crate::model::ids::{ChannelRef, ConsumerId, Timestamp};
use crate::model::names::REPLY_TO;
use crate::model::output::Output;
use crate::model::request::{Ask, ConsumeRequest, Settlement, UNASKED};
use crate::model::statistics::ChannelRecord;

/// What the next node that leads has to know of a channel.
#[derive(Debug)]
pub(super) struct Channel {
    pub(super) reference: ChannelRef,
    /// What it counts. The front end has dropped it when it says that the connection ends.
    pub(super) record: Option<Arc<ChannelRecord>>,
    /// The channel-wide limit, once there was one.
    pub(super) prefetch: Option<u16>,
    /// By their serials, and so in the order in which they came.
    pub(super) consumers: BTreeMap<u32, Box<ConsumeRequest>>,
    /// The consumer of direct replies that it has cancelled last while publishes were under way.
    pub(super) former_reply: Option<Box<ConsumeRequest>>,
    pub(super) publishes: Publishes,
    /// Those for which the client awaits no confirm. Here they have numbers as well, see `UNASKED`.
    pub(super) unasked: Publishes,
    pub(super) next_unasked: u64,
    /// What waits for an answer.
    pub(super) asked: Option<Ask>,
    /// The numbers of the last publishes, with a confirm and without, that were under way when it last asked to take something away.
    pub(super) before_removal: [Option<u64>; 2],
    /// It was told of an error: what it has published since then is nowhere, and stays so.
    pub(super) has_failed: bool,
    pub(super) is_closing: bool,
    /// A broker has answered it, so no limit has refused it.
    pub(super) is_admitted: bool,
}

impl Channel {
    pub(super) fn new(reference: ChannelRef, record: Option<Arc<ChannelRecord>>) -> Self {
        Self {
            reference,
            record,
            prefetch: None,
            consumers: BTreeMap::new(),
            former_reply: None,
            publishes: Publishes::default(),
            unasked: Publishes::default(),
            next_unasked: UNASKED,
            asked: None,
            before_removal: [None; 2],
            has_failed: false,
            is_closing: false,
            is_admitted: false,
        }
    }

    /// Whether its client waits to hear that it is open: to the next node that leads it is a new one.
    pub(super) fn is_opening(&self) -> bool {
        !self.is_admitted && matches!(self.asked, Some(Ask::Proceed))
    }

    /// It is being closed; bytes of the publishes that end with it. The others are kept until its end is answered.
    pub(super) fn close(&mut self) -> usize {
        (self.asked, self.is_closing) = (None, true);
        let uncommitted = if self.publishes.are_transactional() { self.publishes.clear() } else { 0 };
        uncommitted + if self.has_failed { self.publishes.clear() + self.unasked.clear() } else { 0 }
    }

    /// News come once a second, and many channels live shorter.
    pub(super) fn tell_last_numbers(&mut self, leading: Leading, output: &mut Output) {
        if let Some(record) = self.record.take().filter(|_| leading != Leading::EarlierRelease) {
            append(output, &Telling::LastNumbers(record.number, &record.recent()), None);
        }
    }

    /// The consumers that the next node that leads gets. Publishes that ask for a direct reply need theirs to the last.
    pub(super) fn resumed(&self) -> impl Iterator<Item = &ConsumeRequest> {
        let ends = |request: &ConsumeRequest| self.is_closing || self.is_cancelling(request);
        self.consumers
            .values()
            .map(AsRef::as_ref)
            .filter(move |request| !ends(request) || request.queue.as_str() == REPLY_TO)
    }

    /// One whose cancel is under way may have ended already, and would take the place of its successor. So it comes when all others are back,
    /// and only for its queue to end with it, if that is auto-delete.
    pub(super) fn resumed_last(&self) -> Option<&ConsumeRequest> {
        let cancelled = self.consumers.values().map(AsRef::as_ref).find(|request| self.is_cancelling(request));
        // A leader of an earlier release might refuse one that is exclusive.
        cancelled.filter(|request| !request.exclusive && request.queue.as_str() != REPLY_TO)
    }

    fn is_cancelling(&self, request: &ConsumeRequest) -> bool {
        matches!(self.asked, Some(Ask::Cancel { consumer, .. }) if consumer == request.consumer)
    }

    /// A consumer has ended, which may be one of this channel's.
    pub(super) fn forget(&mut self, consumer: ConsumerId) {
        let ended = self.consumers.remove(&consumer.serial);
        if let Some(request) = ended.filter(|request| request.queue.as_str() == REPLY_TO) {
            self.former_reply = self.has_publishes().then_some(request);
        }
    }

    /// Those among which this number is.
    pub(super) fn publishes_with(&mut self, sequence: u64) -> &mut Publishes {
        if sequence & UNASKED == 0 { &mut self.publishes } else { &mut self.unasked }
    }

    /// Drops publishes that are in their queues; bytes that they took.
    pub(super) fn confirmed(&mut self, first: u64, last: u64) -> usize {
        let bytes = self.publishes_with(first).drop_all(first, last);
        if !self.has_publishes() {
            self.former_reply = None;
        }
        bytes
    }

    fn has_publishes(&self) -> bool {
        self.publishes.last().is_some() || self.unasked.last().is_some()
    }

    /// How the next node that leads learns that its publishes could ask for a direct reply, although nobody waits for that any more.
    pub(super) fn asks_of_former_reply(&self) -> Option<[Ask; 2]> {
        let request = self.former_reply.as_deref().filter(|_| self.has_publishes())?;
        Some([Ask::Consume(request.clone()), Ask::Cancel { consumer: request.consumer, tag: request.tag.clone() }])
    }

    /// Keeps `before_removal` up to date with what it asks.
    pub(super) fn note_removal(&mut self, ask: &Ask) {
        if matches!(ask, Ask::PurgeQueue { .. }) && self.publishes.are_transactional() {
            // Those of an open transaction are routed, but in no queue yet.
            self.before_removal[1] = self.unasked.last();
        } else if removal_of(ask).is_some() {
            self.before_removal = [self.publishes.last(), self.unasked.last()];
        }
    }

    /// What the node that led may or may not have done, and the next one cannot do in its place.
    pub(super) fn doubt(&self) -> Option<String> {
        let mut all = [&self.publishes, &self.unasked].into_iter().zip(self.before_removal);
        // Sent again, they would miss the binding or queue that they were meant for.
        let are_overtaken = all.any(|(publishes, last)| last.is_some_and(|last| publishes.has_up_to(last)));
        let overtaken = || are_overtaken.then(|| "kept what was published before the last removal".to_owned());
        self.asked.as_ref().and_then(removal_of).or_else(overtaken)
    }

    /// When its oldest publish was sent of which it is not known whether its queues have it.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        let is_held = self.publishes.are_transactional() && !matches!(self.asked, Some(Ask::Commit { .. }));
        self.publishes.oldest().filter(|_| !is_held).into_iter().chain(self.unasked.oldest()).min()
    }
}

/// Those that are part of a request.
pub(super) fn settlements_of(ask: &Ask) -> &[Settlement] {
    if let Ask::Commit { settlements } | Ask::Recover { settlements } = ask { settlements } else { &[] }
}

/// What a request takes away, if anything. Done twice, it would take what others have put there on seeing it done.
pub(super) fn removal_of(ask: &Ask) -> Option<String> {
    match ask {
        Ask::PurgeQueue { queue } => Some(format!("purged queue '{queue}'")),
        Ask::DeleteQueue { queue, .. } => Some(format!("deleted queue '{queue}'")),
        Ask::DeleteExchange { exchange, .. } => Some(format!("deleted exchange '{exchange}'")),
        Ask::Unbind(binding) => Some(format!("removed a binding of exchange '{}'", binding.source)),
        Ask::DeclareExchange(_)
        | Ask::DeclareQueue(_)
        | Ask::CheckAccess { .. }
        | Ask::Bind(_)
        | Ask::Consume(_)
        | Ask::Cancel { .. }
        | Ask::Get { .. }
        | Ask::ChannelPrefetch { .. }
        | Ask::Recover { .. }
        | Ask::Commit { .. }
        | Ask::Rollback
        | Ask::Proceed
        | Ask::ReadOn { .. } => None,
    }
}
