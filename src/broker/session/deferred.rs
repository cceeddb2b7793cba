//! Publishes that wait for space on the disks, and the requests behind them. Acknowledgements and other channels overtake them, as during an alarm.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::Timestamp;
use crate::model::request::{Ask, Event, PublishRequest, Request, Settlement};
use crate::model::stream::StreamOrder;

use super::super::envelope::Envelope;
use super::super::headroom::{Earmark, Waiter};
use super::super::topology::Topology;
use super::{Pacing, Session, Transaction};

/// With so many bytes of headroom nobody adds up what requests need.
const PLENTY: u64 = 4 << 30;
/// Requests other than publishes that may wait before no more are read. Publishes are held back by the alarm that comes of the wait.
const OTHERS_MAX: usize = 256;
/// Bytes of a transaction, or of a message's copies for streams, that wait for space. More are refused: all publishers would wait with them,
/// perhaps for ever.
const WAITING_MAX: u64 = 32 << 20;
/// Bytes of a publish that cannot wait, and is not refused for what others have on its way: that is written in a moment. Larger ones are,
/// or a few at once would all count on the same space.
const LITTLE: u64 = 1 << 20;

pub(super) struct Deferred {
    /// Never empty.
    requests: VecDeque<Request>,
    /// The bytes that the first one needs, and by which definitions: it is not routed again each time that space is looked for.
    first_needs: Option<(u64, Arc<Topology>)>,
    /// Those that publish nothing.
    others: usize,
    /// The numbers of the channels that have had one among them, and of those that have had their end there.
    channels: BTreeSet<u16>,
    closing: BTreeSet<u16>,
    has_end: bool,
    _waiter: Waiter,
}

/// Bytes of the messages in a request.
fn published(request: &Request) -> u64 {
    if let Request::Publish(publish) = request {
        publish.message.cost() as u64
    } else if let Request::OrderOfStream { order, .. } = request
        && let StreamOrder::Append(append) = &**order
    {
        append.entries.cost() as u64
    } else {
        0
    }
}

/// The number of the channel in whose order a request stands. Not its serial: queues know channels by their numbers.
fn channel_of(request: &Request) -> Option<u16> {
    match request {
        Request::Publish(PublishRequest { channel, .. })
        | Request::Ask { channel, .. }
        | Request::OpenChannel(channel)
        | Request::CloseChannel(channel) => Some(channel.number),
        _ => None,
    }
}

impl Deferred {
    fn new(waiter: Waiter) -> Self {
        let (requests, channels, closing) = Default::default();
        Self { requests, first_needs: None, others: 0, channels, closing, has_end: false, _waiter: waiter }
    }

    fn push(&mut self, request: Request) {
        self.others += usize::from(published(&request) == 0);
        self.channels.extend(channel_of(&request));
        self.closing.extend(channel_of(&request).filter(|_| matches!(request, Request::CloseChannel(_))));
        self.has_end |= matches!(request, Request::CloseConnection);
        self.requests.push_back(request);
    }

    /// Whether a request that needs no space goes before them.
    fn lets_pass(&self, request: &Request) -> bool {
        match request {
            _ if self.has_end => false,
            Request::DeliveriesSent { .. } | Request::UpdateSecret(_) => true,
            // A client of the stream protocol has no channels, and one order.
            _ if self.channels.is_empty() => false,
            // A channel that has asked something acknowledges nothing until it is answered.
            Request::Settle(Settlement { consumer, .. })
            | Request::Progress { consumer, .. }
            | Request::CheckConsumer { consumer, .. } => !self.closing.contains(&consumer.channel),
            _ => channel_of(request).is_some_and(|number| !self.channels.contains(&number)),
        }
    }
}

impl Session {
    /// Whether requests wait for space: then [`Self::go_on_with_deferred`] is to be called now and then.
    #[must_use]
    pub fn defers(&self) -> bool {
        self.deferred.is_some()
    }

    /// Whether more requests may wait behind those.
    #[must_use]
    pub fn can_defer_more(&self) -> bool {
        self.deferred.as_ref().is_none_or(|deferred| deferred.others < OTHERS_MAX)
    }

    /// Whether the end of the connection is among them.
    #[must_use]
    pub fn defers_its_end(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.has_end)
    }

    /// Whether all of them can be handled, whichever transactions they commit. Then the space for their messages is this session's.
    #[inline]
    pub(super) fn take_headroom_for(&mut self, requests: &[Request]) -> bool {
        let (left, copies) = (self.headroom_left(), self.copies_max());
        let fits = |bytes: u64| bytes.saturating_mul(copies) <= left;
        if self.defers() || fits(PLENTY) {
            return !self.defers();
        }
        let bytes = requests.iter().map(published).sum();
        fits(bytes + self.held_bytes.own()) && self.take_headroom(bytes)
    }

    /// Keeps bytes from other sessions until the next push, if they are left.
    fn take_headroom(&mut self, bytes: u64) -> bool {
        bytes == 0 || self.broker.headroom().try_earmark(bytes, &mut self.earmark)
    }

    fn headroom_left(&self) -> u64 {
        let uncovered = (self.gathered as u64).saturating_sub(self.earmark.as_ref().map_or(0, Earmark::bytes));
        self.broker.headroom().left().saturating_sub(uncovered)
    }

    /// Bytes that a request has the log write. While it is the turn of others no route is looked for: then a publish counts as one for
    /// all streams, and if those do not fit it is not known.
    fn needs(&mut self, request: &Request) -> Option<u64> {
        match request {
            Request::Ask { channel, ask: Ask::Commit { .. } } => {
                let state = self.channels.get(&channel.serial);
                Some(state.and_then(|state| state.transaction.as_ref()).map_or(0, Transaction::written_bytes))
            }
            Request::Publish(publish) if !publish.transactional => {
                if self.is_waiting() && self.pacing == Pacing::ByCredit {
                    Some(published(request) * self.copies_max()).filter(|most| *most <= self.headroom_left())
                } else {
                    Some(published(request) * self.count_copies(&publish.message))
                }
            }
            _ => Some(published(request)),
        }
    }

    /// Handles a request, or has it wait.
    #[cold]
    pub(super) fn handle_or_defer(&mut self, request: Request, events: &mut Vec<Event>) {
        let passes = self.deferred.as_ref().map(|deferred| published(&request) == 0 && deferred.lets_pass(&request));
        let needs = match passes {
            None => self.needs(&request),
            Some(true) => self.needs(&request).filter(|needs| *needs == 0),
            Some(false) => None,
        };
        let left = match needs {
            Some(needs) => self.handle_if_it_fits(request, needs, events),
            None => Some(request),
        };
        if let Some(Request::CloseChannel(channel)) = left {
            // The front end drops what comes for it, and returns the credit: a queue would be emptied into nothing meanwhile.
            for shard in self.attached_shards().collect::<Vec<_>>() {
                self.send(shard, Envelope::CancelAutomatic(channel));
            }
        }
        if let Some(request) = left {
            self.deferred.get_or_insert_with(|| Box::new(Deferred::new(self.broker.headroom().wait()))).push(request);
        }
    }

    /// Returns the request if it has to wait for the bytes that it needs.
    fn handle_if_it_fits(&mut self, request: Request, needs: u64, events: &mut Vec<Event>) -> Option<Request> {
        let can_wait = self.pacing == Pacing::ByCredit;
        let space = if can_wait || needs <= LITTLE { self.broker.headroom().space() } else { self.headroom_left() };
        let refused = match &request {
            Request::Ask { channel, .. } if needs > WAITING_MAX => Some(*channel),
            Request::Publish(publish) if !can_wait || needs > WAITING_MAX.max(published(&request)) => {
                Some(publish.channel)
            }
            _ => None,
        };
        if let Some(channel) = refused.filter(|_| needs > space) {
            let text = format!("low on disk: there is space for {space} bytes of messages, not for {needs}");
            self.refuse(channel, Exception::new(ReplyCode::ResourceError, text), events);
        } else if can_wait && (needs > self.headroom_left() || !self.take_headroom(published(&request).min(needs))) {
            return Some(request);
        } else if self.is_waiting() {
            self.hold_with(request, self.broker.headroom().earmark(needs));
        } else {
            self.handle(request, events);
        }
        None
    }

    /// Handles what has waited, as far as there is space and credit; the next `submit` pushes that.
    pub fn go_on_with_deferred(&mut self, events: &mut Vec<Event>, now: Timestamp) {
        let Some(mut deferred) = self.deferred.take() else { return };
        (self.now, self.has_gathered) = (now, true);
        self.refresh();
        while !self.is_waiting()
            && self.has_credit()
            && let Some(request) = deferred.requests.pop_front()
        {
            let is_other = published(&request) == 0;
            let needs = match deferred.first_needs.take() {
                Some((needs, topology)) if Arc::ptr_eq(&topology, &self.topology) => needs,
                _ => self.needs(&request).expect("it is this session's turn"),
            };
            if let Some(request) = self.handle_if_it_fits(request, needs, events) {
                deferred.requests.push_front(request);
                deferred.first_needs = Some((needs, Arc::clone(&self.topology)));
                break;
            }
            deferred.others -= usize::from(is_other);
        }
        self.deferred = Some(deferred).filter(|deferred| !deferred.requests.is_empty());
    }
}
