//! The streams of a shard. What came for one in a turn is one entry of the log; its readers get that when it is on the disk.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::log::{Batch, LogId, Range};
use crate::model::entity::Queue;
use crate::model::ids::{ConnectionId, MessageIndex, QueueId, Timestamp};
use crate::model::names::UserName;
use crate::model::request::Event;
use crate::model::statistics::QueueNumber;
use crate::model::stream::{StreamAnswer, StreamEvent, StreamRefusal};
use crate::queue::stream::{DELIVERIES_MAX, Found, Stream, Wanted};
use crate::queue::{Command, Publish, PublishOrigin, Reply};

use super::super::chunks;
use super::super::envelope::{Asker, LoadRequest};
use super::super::link::LinkGate;
use super::super::memos;
use super::super::origins;
use super::super::outbox::LARGE;
use super::super::topology::Topology;
use super::ledger::Put;
use super::queues::note_consumer;
use super::replays::Replays;
use super::tracking::TrackingShare;
use super::{Removed, Shard, note_held, numbers, watch};

pub(super) struct OwnedStream {
    pub(super) definition: Arc<Queue>,
    pub(super) machine: Stream,
    /// Ends of chunks that may not be on the disk yet, each with its turn.
    written: VecDeque<(u64, u64)>,
    /// Its part in the shard's `held`.
    pub(super) held: u64,
    alarm: Option<Timestamp>,
    /// It is among those that the end of the turn looks at.
    is_touched: bool,
    /// Bytes of the largest chunk of its last read.
    chunk_size: u64,
    /// That names are forgotten is told once.
    has_warned: bool,
    pub(super) tracking: TrackingShare,
}

impl OwnedStream {
    /// Adds what has come to the batch of a turn. Whether there was anything.
    fn write_arrivals(&mut self, batch: &mut Batch, turn: u64, now: Timestamp) -> bool {
        let before = self.written.len();
        while let Some(chunk) = self.machine.seal(now) {
            let bytes = chunks::append(batch, self.definition.id, &chunk);
            self.machine.note_written(chunk.end(), bytes);
            // What comes behind `first` waits for this turn.
            self.written.push_back((chunk.first(), turn));
            batch.set_urgent();
            batch.set_reread();
        }
        self.written.len() > before
    }

    /// Brings the shard's sums up to date.
    fn note_memory(&mut self, total: &mut u64, replays: &mut Replays) {
        let held = self.machine.memory();
        note_held(total, mem::replace(&mut self.held, held), held);
        replays.note_bytes(self.definition.id, self.machine.loaded_memory());
    }

    /// What it wants to have read, in pieces of about so many bytes.
    fn take_loads(&mut self, bytes: u64) -> impl Iterator<Item = LoadRequest> {
        let (queue, chunk_size) = (self.definition.id, self.chunk_size);
        self.machine.take_wanted().map(move |wanted| {
            let size = if matches!(wanted, Wanted::Chunks { .. }) { chunk_size } else { 0 };
            LoadRequest::Stream { queue, wanted, bytes, size }
        })
    }

    /// The turns up to this one are on the disk.
    fn forget_written(&mut self, durable: u64) {
        while self.written.front().is_some_and(|(_, turn)| *turn <= durable) {
            self.written.pop_front();
        }
    }
}

impl Shard {
    pub(super) fn create_stream(&mut self, queue: Arc<Queue>) {
        let machine = Stream::new(queue.name.clone(), Arc::new(queue.options.clone()));
        self.adopt_stream(queue, machine);
    }

    pub(super) fn adopt_stream(&mut self, queue: Arc<Queue>, machine: Stream) {
        let id = queue.id;
        for consumer in machine.holders() {
            self.claimed.entry(consumer.connection).or_default().note_holder(consumer, id);
        }
        let stream = OwnedStream {
            definition: queue,
            written: VecDeque::new(),
            held: 0,
            alarm: None,
            is_touched: false,
            chunk_size: LARGE,
            has_warned: false,
            tracking: TrackingShare::default(),
            machine,
        };
        self.streams.insert(id, stream);
        self.touch_stream(id);
    }

    /// Has the end of the turn look at a stream.
    pub(super) fn touch_stream(&mut self, queue: QueueId) {
        if let Some(owned) = self.streams.get_mut(&queue)
            && !mem::replace(&mut owned.is_touched, true)
        {
            self.touched_streams.push(queue);
        }
    }

    /// Gives a message to a stream, if there is one with this id.
    pub(super) fn put_into_stream(&mut self, queue: QueueId, publish: Publish) -> Put {
        // A stand-in takes no publishes, but has events and traces of its own: those would get offsets that are other messages'.
        let Some(owned) = self.streams.get_mut(&queue).filter(|it| !it.machine.is_replica()) else {
            return Put::Nowhere;
        };
        if let PublishOrigin::Channel { channel, sequence } = publish.origin {
            if self.common.known.as_ref().is_some_and(|known| known.has(channel, queue, sequence)) {
                return Put::Known;
            }
            if channel.connection.is_relayed() {
                origins::note(&mut self.output.origins, channel, queue, sequence);
            }
        }
        self.arriving += publish.message.cost();
        self.output.logged += 1;
        owned.machine.take(publish.message);
        self.touch_stream(queue);
        Put::Durably
    }

    pub(super) fn command_stream(
        &mut self,
        queue: QueueId,
        command: Command,
        ask: Option<Asker>,
        now: Timestamp,
        topology: &Topology,
    ) {
        let Some(owned) = self.streams.get_mut(&queue) else { return self.missing(ask) };
        if let Command::Subscribe(subscription) = &command {
            note_consumer(&mut self.links, subscription.consumer, queue);
        } else if let Command::Settle { indexes, .. } = &command {
            self.work += indexes.len().saturating_sub(1);
        }
        let before = watch::before(&command, topology, |watched| owned.machine.views(|id| watched.has(id)));
        let connections =
            if matches!(command, Command::Delete { .. }) { owned.machine.connections() } else { Vec::new() };
        let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue).for_reading(topology);
        let reply = owned.machine.apply(now, command, &mut gate, &mut self.effects);
        let is_deleted = matches!(reply, Reply::Deleted(_));
        let definition = Arc::clone(&owned.definition);
        let channel = ask.as_ref().map(|asker| asker.channel);
        self.reply(&definition, reply, ask);
        self.touch_stream(queue);
        self.after(queue, now, topology);
        if let Some(before) = before {
            self.note_consumers(&definition, &before, is_deleted);
        }
        if is_deleted {
            // Such as that a reader is overdue, which the stream does not have any more.
            self.tell_told(queue);
            for connection in connections {
                let gone = StreamEvent::Gone { stream: definition.name.clone(), id: queue };
                self.tell_in_order(connection, Event::Stream(Box::new(gone)));
            }
            self.remove_stream(queue, self.user_of(channel), now);
        }
    }

    fn remove_stream(&mut self, queue: QueueId, user: Option<UserName>, now: Timestamp) {
        let Some(mut owned) = self.streams.remove(&queue) else { return };
        // The log may end before the deletion, and behind what says that these have arrived: their origins, and the ends of their sources.
        if owned.write_arrivals(&mut self.batch, self.turns.current, now) {
            self.last_logged = None;
        }
        memos::append_of_stream(&mut self.batch, queue, &mut owned.machine);
        for wanted in owned.machine.take_wanted() {
            if let Wanted::Start { connection, number, .. } = wanted {
                self.tell_of_no_stream(connection, number);
            }
        }
        self.common.tracking.note(&mut owned.tracking, 0);
        self.forget_refused(queue);
        self.pageable_streams.remove(&queue);
        self.replays.note_bytes(queue, 0);
        if let Some(at) = owned.alarm {
            self.alarms.remove(&(at, queue));
        }
        note_held(&mut self.held, owned.held, 0);
        numbers::publish_counters(&owned.definition, owned.machine.tally());
        self.output.removed.push(Removed {
            queue: owned.definition,
            user,
            recorded: true,
            has_memos: owned.machine.has_memos(),
        });
    }

    /// Answers a question that has waited for the log until its stream is gone.
    fn tell_of_no_stream(&mut self, connection: ConnectionId, number: u32) {
        let answer = StreamAnswer::Refused(StreamRefusal::NoStream);
        self.tell(connection, Event::Stream(Box::new(StreamEvent::Answer { number, answer })));
    }

    /// Takes what the log had for a stream.
    pub(super) fn found(&mut self, queue: QueueId, found: Found) {
        self.output.loaded += 1;
        let Some(owned) = self.streams.get_mut(&queue) else {
            if let Found::Start { connection, number, .. } = found {
                self.tell_of_no_stream(connection, number);
            }
            return;
        };
        if let Found::Chunks { chunks, .. } = &found {
            owned.chunk_size = chunks.iter().map(|chunk| chunk.bytes()).max().unwrap_or(owned.chunk_size);
        }
        let count = owned.machine.found(found);
        self.replays.note_read(queue, owned.machine.loaded_memory());
        if count > 0 {
            self.output.lost.push((queue, count));
        }
        // The stream may be deleted before the turn ends.
        self.tell_told(queue);
        self.touch_stream(queue);
    }

    /// The log can read what a stream has up to an index.
    pub(super) fn stream_flushed(&mut self, queue: QueueId, index: MessageIndex) {
        if let Some(owned) = self.streams.get_mut(&queue) {
            owned.machine.flushed(index.0);
            self.pageable_streams.insert(queue);
            self.touch_stream(queue);
        }
    }

    /// Time has passed for a stream. The end of the turn sees to it.
    pub(super) fn tick_stream(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        if let Some(owned) = self.streams.get_mut(&queue) {
            owned.alarm = None;
            self.command_stream(queue, Command::Tick, None, now, topology);
        }
    }

    /// Whether all is on the disk that a delivery of a stream follows from.
    pub(super) fn is_durable_in_stream(&mut self, queue: QueueId, index: MessageIndex) -> bool {
        let durable = self.turns.durable;
        let Some(owned) = self.streams.get_mut(&queue) else { return false };
        owned.forget_written(durable);
        // The first that may not be there has what comes behind the one before it, which is not known any more.
        owned.written.front().is_none_or(|(first, _)| index.0 <= *first)
    }

    /// Writes what came for streams, drops what is too old or too much, and hands out what there is.
    pub(super) fn end_streams(&mut self, now: Timestamp, topology: &Topology) {
        if self.touched_streams.is_empty() {
            return;
        }
        self.arriving = 0;
        let mut left = DELIVERIES_MAX;
        // The next turn goes on with them, after what came for others meanwhile; first with those that got nothing in this one.
        let (mut passed_over, mut unfinished) = (Vec::new(), Vec::new());
        for queue in mem::take(&mut self.touched_streams) {
            let Some(owned) = self.streams.get_mut(&queue) else { continue };
            owned.is_touched = false;
            owned.forget_written(self.turns.durable);
            if owned.write_arrivals(&mut self.batch, self.turns.current, now) {
                self.last_logged = None;
            }
            if let Some(first) = owned.machine.drop_old(now) {
                self.batch.settle(LogId(queue.0), &[Range { first: 1, last: first }]);
                self.batch.delivered(LogId(queue.0), first);
            }
            memos::append_of_stream(&mut self.batch, queue, &mut owned.machine);
            self.common.tracking.note(&mut owned.tracking, owned.machine.tracking_memory());
            if owned.machine.take_untracked() > 0 && !mem::replace(&mut owned.has_warned, true) {
                tracing::warn!(
                    stream = owned.definition.name.as_str(),
                    "names that were used longest ago are forgotten, there are too many: such a consumer finds no offset, and what such a \
                     producer sends again is stored twice"
                );
            }
            let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue).for_reading(topology);
            let behind = if left == 0 { &mut passed_over } else { &mut unfinished };
            if !owned.machine.serve_round(&mut left, &mut gate, &mut self.effects) {
                behind.push(queue);
            }
            // It would keep the alarm going whose end it waits for.
            gate.deferred_above().into_iter().for_each(|bytes| owned.machine.forget_replayed_above(bytes));
            self.output.loads.extend(owned.take_loads(self.replays.read_bytes()));
            owned.note_memory(&mut self.held, &mut self.replays);
            let next = owned.machine.next_deadline().into_iter().chain(gate.retry(now)).min();
            if let Some(next) = next.filter(|next| owned.alarm.is_none_or(|alarm| *next < alarm)) {
                if let Some(alarm) = owned.alarm.replace(next) {
                    self.alarms.remove(&(alarm, queue));
                }
                self.alarms.insert((next, queue));
            }
            numbers::publish_stream(owned, now);
            self.common.stirred.set(queue);
            self.after(queue, now, topology);
            self.tell_told(queue);
        }
        self.work += DELIVERIES_MAX - left;
        passed_over.into_iter().chain(unfinished).for_each(|queue| self.touch_stream(queue));
    }

    /// Has streams give memory back that the log can fill again, as long as there is too much.
    pub(super) fn page_out_streams(&mut self, budget: u64) {
        let ceiling = self.common.memory_ceiling.load(Ordering::Relaxed);
        while let Some(queue) = self.replays.excess(ceiling) {
            self.shrink_stream(queue, Stream::forget_replayed);
        }
        while self.held > budget
            && let Some(queue) = self.pageable_streams.pop_first()
        {
            self.shrink_stream(queue, Stream::page_out);
        }
    }

    fn shrink_stream(&mut self, queue: QueueId, shrink: fn(&mut Stream)) {
        let owned = self.streams.get_mut(&queue).expect("a stream that goes is taken off all lists");
        shrink(&mut owned.machine);
        owned.note_memory(&mut self.held, &mut self.replays);
        owned.definition.statistics.numbers.set(QueueNumber::Memory, owned.held);
    }
}
