//! What clients of the stream protocol want of a stream.

use std::mem;
use std::sync::Arc;

use super::entries::Entry;
use super::reader::{Pace, Place, Reader};
use super::{Content, Gate, Kind, Packed, Sought, Stream, Tracked, Wanted};
use crate::model::ids::{ConnectionId, QueueId, Timestamp};
use crate::model::stream::{
    Append, Attachment, ChunkStatistics, Entries, OffsetSpec, ReadRequest, StreamAnswer, StreamEvent, StreamOrder,
    StreamQuestion, StreamRefusal, Turn,
};
use crate::queue::Effect;

/// Bytes that the entries of one chunk cost, unless one publish alone has more.
const CHUNK_BYTES: u64 = 1 << 20;
/// Work that is done for a reader at once when it can take more; the end of the turn does the rest.
const AT_ONCE_MAX: usize = 1024;

impl Stream {
    /// Carries out what a connection wants; what it is told is there to be taken. How much work it was to serve a reader, in
    /// deliveries.
    pub fn order(
        &mut self,
        (connection, stream): (ConnectionId, QueueId),
        order: StreamOrder,
        now: Timestamp,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> usize {
        let mut served = None;
        match order {
            StreamOrder::Append(append) => self.append(connection, append),
            StreamOrder::DeclarePublisher { number, publisher, reference } => {
                self.publishers.insert((connection, publisher), reference);
                self.answer(connection, number, StreamAnswer::Joined(stream));
            }
            StreamOrder::DeletePublisher { publisher } => _ = self.publishers.remove(&(connection, publisher)),
            StreamOrder::Subscribe { number, request } => {
                let place = self.read(*request, now);
                self.told.push(placed(&self.readers[place]));
                self.answer(connection, number, StreamAnswer::Joined(stream));
                self.regroup(place, now);
                served = Some(place);
            }
            StreamOrder::Resume(attachment) => self.resume(connection, attachment, now),
            StreamOrder::Regroup { consumer } => {
                self.readers.place_of(consumer).into_iter().for_each(|place| self.regroup(place, now));
            }
            StreamOrder::Holds { consumer, count } => _ = self.held.insert(consumer, count),
            StreamOrder::Unsubscribe { consumer } => self.cancel(consumer, now),
            StreamOrder::Credit { consumer, credit } => {
                let Some(place) = self.readers.place_of(consumer) else { return 0 };
                if let Pace::Chunks { credit: left, .. } = &mut self.readers[place].pace {
                    *left += i64::from(credit);
                }
                served = Some(place);
            }
            StreamOrder::Acknowledged { consumer, from } => {
                let Some(place) = self.readers.place_of(consumer) else { return 0 };
                let Some((group, turn)) = self.acknowledge(place) else { return 0 };
                // Who steps down answers with any offset.
                if let (Some(from), Turn::Active) = (from, turn) {
                    self.readers[place].place = self.place_of_client(from, now);
                    self.told.push(placed(&self.readers[place]));
                }
                self.resolve_conflict(place, now);
                self.arrange(&group, now);
                served = Some(place);
            }
            StreamOrder::Progress { consumer, progress } => self.note_progress(consumer, &progress, gate),
            StreamOrder::StoreOffset { reference, offset, .. } => {
                self.untracked += u64::from(!self.tracking.set(Kind::Offset, &reference, offset));
            }
            StreamOrder::Ask { number, question } => match self.tell(&question, now) {
                Ok(answer) => self.answer(connection, number, answer),
                Err(sought) => {
                    let (from, to) = (self.first, self.recent_first());
                    self.wanted.push(Wanted::Start { connection, number, sought, from, to });
                }
            },
        }
        // What a filter turns down costs its client no credit, and other clients wait behind its orders.
        let served = served.filter(|place| self.readers[*place].filter.is_none());
        served.map_or(0, |place| self.serve(place, AT_ONCE_MAX, gate, effects))
    }

    pub(super) fn answer(&mut self, connection: ConnectionId, number: u32, answer: StreamAnswer) {
        self.told.push((connection, StreamEvent::Answer { number, answer }));
    }

    fn append(&mut self, connection: ConnectionId, append: Append) {
        let Append { serial, publisher, reference, ids, entries } = append;
        let entries = match &reference {
            Some(reference) => self.new_of(reference, &ids, entries),
            None => Some(entries),
        };
        if let Some(entries) = entries.filter(|entries| entries.messages > 0) {
            let cost = entries.cost() as u64;
            self.arrived_memory += cost;
            self.arrived_count += u64::from(entries.messages);
            self.tally.published += u64::from(entries.messages);
            let left = match self.arrived.back_mut() {
                Some((Content::Packed(packed), memory)) if *memory < CHUNK_BYTES => {
                    packed.join(entries).inspect(|()| *memory += cost).err()
                }
                _ => Some(entries),
            };
            if let Some(Entries { bytes, count, messages, values }) = left {
                let packed = Packed { pieces: vec![bytes], count, messages, values };
                self.arrived.push_back((Content::Packed(packed), cost));
            }
        }
        self.told.push((connection, StreamEvent::Confirmed { serial, publisher, ids }));
    }

    /// Of a publisher's entries, those that have not come before.
    fn new_of(&mut self, reference: &Arc<str>, ids: &[u64], entries: Entries) -> Option<Entries> {
        let highest = *ids.iter().max()?;
        let known = self.tracking.get(Kind::Sequence, reference);
        let is_new = |id: u64, known: Option<u64>| known.is_none_or(|known| id > known);
        if !is_new(highest, known) {
            return None;
        }
        self.untracked += u64::from(!self.tracking.set(Kind::Sequence, reference, highest));
        if ids.iter().try_fold(known, |known, id| is_new(*id, known).then_some(Some(*id))).is_some() {
            return Some(entries);
        }
        let (mut rest, mut known, mut bytes) = (&entries.bytes[..], known, Vec::new());
        // Which value is whose is not known: readers are to look themselves.
        let mut new = Entries { values: entries.values.clone(), ..Entries::default() };
        for id in ids {
            let (entry, behind) = Entry::read(rest)?;
            if is_new(*id, known) {
                known = Some(*id);
                bytes.extend_from_slice(&rest[..rest.len() - behind.len()]);
                new.count += 1;
                new.messages += if let Entry::Batch { count, .. } = entry { count.into() } else { 1 };
            }
            rest = behind;
        }
        new.bytes = bytes.into();
        Some(new)
    }

    /// The place of the new reader among all.
    fn read(&mut self, mut request: ReadRequest, now: Timestamp) -> usize {
        let place = self.place_of_client(request.from, now);
        if let Some(group) = &mut request.group {
            group.joined = self.readers.groups().joining(&group.name, now);
        }
        self.readers.push(Reader::of_protocol(request.into(), place))
    }

    /// Arranges the group of a reader, if it has one. Nobody subscribes, or asks for this, before all are back.
    fn regroup(&mut self, place: usize, now: Timestamp) {
        self.are_all_back = true;
        if let Some(name) = self.readers[place].group().map(|(group, _)| Arc::clone(&group.name)) {
            self.arrange(&name, now);
        }
    }

    /// Not while members come back, of whom the last may be the active one: each has its group arranged afterwards.
    pub(super) fn arrange(&mut self, group: &Arc<str>, now: Timestamp) {
        if self.are_all_back
            && let Some((member, turn)) = self.readers.groups().next_change(group, now)
        {
            self.tell_turn(self.readers.place_by_arrival(member.id, member.arrival), turn);
        }
    }

    /// A member may take itself for the active one: it has answered so, or comes back so from another leader. It is told to end if it is late.
    fn resolve_conflict(&mut self, place: usize, now: Timestamp) {
        if self.readers.groups().has_rival(&self.readers[place]) {
            self.tell_turn(place, Turn::Ending(now));
        }
    }

    fn tell_turn(&mut self, place: usize, turn: Turn) {
        self.readers.set_turn(place, turn);
        let reader = &self.readers[place];
        let Pace::Chunks { subscription, .. } = reader.pace else { unreachable!("members take chunks") };
        let is_active = matches!(turn, Turn::Beginning(_));
        self.told.push((reader.id.connection, StreamEvent::Activity { subscription, is_active }));
    }

    /// A reader has answered. Its group, if it is to be arranged anew.
    fn acknowledge(&mut self, place: usize) -> Option<(Arc<str>, Turn)> {
        let (group, turn) = self.readers[place].group()?;
        let (name, turn) = (Arc::clone(&group.name), turn.acknowledged()?);
        self.readers.set_turn(place, turn);
        Some((name, turn))
    }

    /// The end of the turn serves the readers.
    fn resume(&mut self, connection: ConnectionId, Attachment { publishers, readers, .. }: Attachment, now: Timestamp) {
        self.publishers.extend(publishers.into_iter().map(|(number, reference)| ((connection, number), reference)));
        for mut state in readers.into_values() {
            if let Turn::Beginning(since) | Turn::Ending(since) = &mut state.turn {
                *since = now;
            }
            let place = self.place_of_client(state.request.from, now);
            let is_placed = match state.request.from {
                OffsetSpec::First | OffsetSpec::Since(_) => true,
                OffsetSpec::At(offset) => offset <= self.end,
                OffsetSpec::Last | OffsetSpec::Next | OffsetSpec::Ago(_) => false,
            };
            let reader = Reader::of_protocol(state, place);
            // A member has chosen that, and the last leader has not lived to say where it is.
            if !is_placed {
                self.told.push(placed(&reader));
            }
            let place = self.readers.push(reader);
            self.resolve_conflict(place, now);
        }
    }

    /// The answer, or what the log has to be asked for it.
    fn tell(&self, question: &StreamQuestion, now: Timestamp) -> Result<StreamAnswer, Sought> {
        Ok(match question {
            StreamQuestion::Sequence(reference) => {
                StreamAnswer::Number(self.tracking.get(Kind::Sequence, reference).unwrap_or(0))
            }
            StreamQuestion::Offset(reference) => match self.tracking.get(Kind::Offset, reference) {
                Some(offset) => StreamAnswer::Number(offset),
                None => StreamAnswer::Refused(StreamRefusal::NoOffset),
            },
            StreamQuestion::Statistics => {
                let there = self.end > self.first;
                StreamAnswer::Statistics(ChunkStatistics {
                    first: there.then_some(self.first),
                    last_chunk: there.then(|| self.last_chunk()),
                    last: there.then(|| self.end - 1),
                })
            }
            StreamQuestion::Resolve(spec) => StreamAnswer::Number(self.resolve(*spec, now)?),
        })
    }

    /// The offset of the first message that somebody gets who begins there.
    fn resolve(&self, spec: OffsetSpec, now: Timestamp) -> Result<u64, Sought> {
        let sought = match spec {
            OffsetSpec::First => return Ok(self.first),
            OffsetSpec::Next => return Ok(self.end),
            OffsetSpec::Last => return Ok(self.last_chunk().max(self.first)),
            OffsetSpec::At(offset) => Sought::With(offset),
            OffsetSpec::Since(time) => Sought::Since(time),
            OffsetSpec::Ago(ms) => Sought::Since(Timestamp(now.0.saturating_sub(ms))),
        };
        self.start_in_memory(sought).ok_or(sought)
    }

    /// Where a client of the stream protocol begins. Beyond the end is the end for these, which pass over messages themselves.
    fn place_of_client(&self, spec: OffsetSpec, now: Timestamp) -> Place {
        let is_beyond = matches!(spec, OffsetSpec::At(offset) if offset > self.end && !self.is_replica);
        self.place_of(if is_beyond { OffsetSpec::Next } else { spec }, now)
    }

    pub(super) fn tell_overdue(&mut self, now: Timestamp) {
        for (consumer, subscription) in self.readers.groups().overdue(now) {
            self.told.push((consumer.connection, StreamEvent::Overdue { subscription }));
            // Its group does not wait for the end of its connection, which it may not answer either.
            self.cancel(consumer, now);
        }
    }

    /// What connections are to be told, in order.
    pub fn take_told(&mut self) -> Vec<(ConnectionId, StreamEvent)> {
        mem::take(&mut self.told)
    }

    /// What the log is to keep under names, and the numbers of what it needs no more.
    pub fn take_tracked(&mut self) -> (Vec<Tracked>, Vec<u64>) {
        self.tracking.take()
    }

    /// Offsets and publishers that were forgotten since the last call, since there are too many names.
    pub fn take_untracked(&mut self) -> u64 {
        mem::take(&mut self.untracked)
    }

    /// Whether it would keep one name more for an order, now or with the publisher's first message.
    #[must_use]
    pub fn would_track_more(&self, order: &StreamOrder) -> bool {
        if let StreamOrder::StoreOffset { reference, .. } = order {
            return self.tracking.grows_by(Kind::Offset, reference);
        }
        matches!(order, StreamOrder::DeclarePublisher { reference: Some(name), .. } if self.tracking.grows_by(Kind::Sequence, name))
    }

    /// The names of publishers that are there, and have not published yet.
    pub fn untracked_publishers(&self) -> impl Iterator<Item = &Arc<str>> {
        self.publishers.values().flatten().filter(|name| self.tracking.get(Kind::Sequence, name).is_none())
    }

    /// Bytes of memory of what is kept under names.
    #[must_use]
    pub fn tracking_memory(&self) -> u64 {
        self.tracking.memory()
    }

    /// What is kept under names.
    pub fn tracked(&self) -> impl Iterator<Item = (Kind, &str, u64)> {
        self.tracking.all()
    }

    /// Connections that have a publisher or reader of the stream protocol here.
    #[must_use]
    pub fn connections(&self) -> Vec<ConnectionId> {
        let readers = self.readers.iter().filter(|reader| matches!(reader.pace, Pace::Chunks { .. }));
        let mut connections: Vec<ConnectionId> = readers.map(|reader| reader.id.connection).collect();
        connections.extend(self.publishers.keys().map(|(connection, _)| *connection));
        connections.sort_unstable();
        connections.dedup();
        connections
    }
}

/// Where a reader stands, for its node: `next` and `last` would mean something else to another node that leads.
fn placed(reader: &Reader) -> (ConnectionId, StreamEvent) {
    let Pace::Chunks { subscription, group, .. } = &reader.pace else { unreachable!("it takes chunks") };
    let from = match reader.place {
        Place::At(offset) | Place::ChunkOf(offset) => OffsetSpec::At(offset),
        Place::Since(time) => OffsetSpec::Since(time),
    };
    (reader.id.connection, StreamEvent::Placed { subscription: *subscription, from, group: group.clone() })
}
