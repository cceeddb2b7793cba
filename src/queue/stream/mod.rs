//! A stream: messages stay when they are read, until they are too many or too old. Each has an offset; every consumer reads from
//! where it likes, at its own pace, and what it settles only makes room for more.
//!
//! ```text
//! publishes of one turn ──► Chunk ──► the log, one entry            the latest stay in memory until the log can read them
//!                             └─────► readers that are at the end
//! readers that are behind ──► Wanted ──► read from the log ──► Found ──► all readers near there
//!                        └──► Referral, where their own node has a replica
//! ```
//!
//! What is known of a stream does not grow with it: a chunk's entry has the offset behind its last message as its index, so the log
//! finds any offset, and of what is older only the ends of segments are kept.

mod amqp10;
mod chunk;
mod clients;
mod entries;
mod filter;
mod groups;
mod offset;
mod reader;
mod readers;
mod referral;
mod segments;
mod serving;
#[cfg(test)]
mod tests;
mod tracking;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::Range;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{AckMode, Command, Effect, Gate, QueueCounts, Reply, Subscription, Tally};
use crate::model::consumer::ConsumerView;
use crate::model::entity::QueueOptions;
use crate::model::ids::{ConnectionId, ConsumerId, Timestamp};
use crate::model::message::Message;
use crate::model::names::QueueName;
use crate::model::request::SettleOutcome;
use crate::model::stream::{OffsetSpec, Referral, StreamAnswer, StreamEvent};
pub use chunk::{Chunk, Content, Packed};
pub use offset::OFFSET;
use reader::{Pace, Place, Reader};
use readers::Readers;
pub use referral::{chunks_for, messages_for};
use segments::Segments;
pub use segments::{Piece, Segment};
use tracking::Tracking;
pub use tracking::{Kind, Tracked};

/// Bytes of chunks that stay in memory although the log can read them, for readers that are a little behind.
const RECENT_BYTES: u64 = 4 << 20;
/// Bytes of chunks that were read from the log and are kept for other readers.
const LOADED_BYTES: u64 = 16 << 20;
/// So many, if readers stand in all of them: each of those would have its chunk read again for a few messages.
const STOOD_IN_BYTES: u64 = 2 * LOADED_BYTES;
/// Deliveries of a shard's streams after which others have their turn.
pub const DELIVERIES_MAX: usize = 16 * 1024;
/// Messages that are shown at once to those who look without reading.
const SHOWN_AT_ONCE: usize = 256;
/// Reads of the log that are under way at once.
const WANTED_MAX: usize = 4;
/// Likewise searches for a time, each of which is dozens of reads.
const SEARCHES_MAX: usize = 2;
/// A reader waits for a read that begins at most so many messages before where it stands.
const NEAR: u64 = 4096;
/// With so many chunks ahead of a reader in memory nothing more is read for it.
const AHEAD: usize = 8;
/// Messages of a chunk at most.
const CHUNK_MESSAGES: usize = 32 * 1024;

/// What a stream wants from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Chunks from the one on that has this offset, or the next.
    Chunks { from: u64 },
    /// The offset at which the first chunk begins that was written then or later, among those from `from` to before `to`; `to` if
    /// there is none.
    Since { consumer: ConsumerId, time: Timestamp, from: u64, to: u64 },
    /// Likewise where a chunk begins, for the question of a connection.
    Start { connection: ConnectionId, number: u32, sought: Sought, from: u64, to: u64 },
}

/// Which chunk somebody asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sought {
    /// The one that has this offset.
    With(u64),
    /// The first that was written then or later.
    Since(Timestamp),
}

/// The answer.
#[derive(Clone, Debug)]
pub enum Found {
    /// Ascending; those that are missing are lost, or have gone.
    Chunks {
        from: u64,
        chunks: Vec<Arc<Chunk>>,
    },
    Since {
        consumer: ConsumerId,
        time: Timestamp,
        offset: u64,
    },
    Start {
        connection: ConnectionId,
        number: u32,
        sought: Sought,
        offset: u64,
    },
}

/// What is known of a stream after a restart.
#[derive(Clone, Debug, Default)]
pub struct RecoveredStream {
    /// The offset of the next message.
    pub next: u64,
    /// The offset of the first that is kept.
    pub first: u64,
    /// Those of which the log has memos, ascending.
    pub segments: Vec<Segment>,
    /// All that follows them, ascending.
    pub pieces: Vec<Piece>,
    /// Each of those is one chunk.
    pub is_exact: bool,
    /// When the last chunk was written.
    pub written: Timestamp,
    /// Where it begins, unless it cannot be read.
    pub last_chunk: Option<u64>,
    /// Consumers that come back, and how many deliveries they have that are not settled.
    pub held: Vec<(ConsumerId, u64)>,
    /// What is kept under names, ascending by number.
    pub tracked: Vec<Tracked>,
    /// The number of the next of those entries.
    pub next_tracked: u64,
    /// It is a replica that is only read: the stream may have gone on elsewhere.
    pub is_replica: bool,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Stream {
    name: QueueName,
    options: Arc<QueueOptions>,
    /// The first offset that is kept.
    first: u64,
    /// The offset behind the last chunk.
    end: u64,
    /// Readers that want what lies behind that wait there: see [`RecoveredStream::is_replica`].
    is_replica: bool,
    /// What came since then, with the bytes that it counts for: each becomes a chunk.
    arrived: VecDeque<(Content, u64)>,
    /// Messages in there.
    arrived_count: u64,
    /// Bytes of memory that this takes.
    arrived_memory: u64,
    /// When the last chunk was written.
    written: Timestamp,
    /// Where it begins, if that is known.
    last_chunk: Option<u64>,
    /// The latest chunks, without a gap up to `end`.
    recent: VecDeque<Arc<Chunk>>,
    recent_memory: u64,
    /// Chunks up to this end can be read from the log.
    readable: u64,
    /// Older ones, by first offset.
    loaded: BTreeMap<u64, Arc<Chunk>>,
    loaded_memory: u64,
    /// Offsets from which chunks are being read, up to where the log had all when that began.
    loading: Vec<Range<u64>>,
    /// The place of the first reader of this round for which nothing could be read, as too much is.
    unserved: Option<usize>,
    /// Readers for which the log looks for a time.
    searches: Vec<(ConsumerId, Timestamp)>,
    wanted: Vec<Wanted>,
    segments: Segments,
    /// `first` moved since that was told.
    has_dropped: bool,
    readers: Readers,
    /// The place of the one that was served last.
    served: usize,
    /// Deliveries of consumers that are to come back.
    held: BTreeMap<ConsumerId, u64>,
    /// No more members of groups are waited for that another leader had.
    are_all_back: bool,
    /// Publishers of the stream protocol, by their numbers.
    publishers: BTreeMap<(ConnectionId, u8), Option<Arc<str>>>,
    tracking: Tracking,
    /// Offsets and publishers that were forgotten, since there are too many names.
    untracked: u64,
    /// What connections are to be told.
    told: Vec<(ConnectionId, StreamEvent)>,
    referred: Vec<(ConsumerId, Referral)>,
    tally: Tally,
}

impl Stream {
    #[must_use]
    pub fn new(name: QueueName, options: Arc<QueueOptions>) -> Self {
        Self::recovered(name, options, RecoveredStream::default())
    }

    /// A stream as the log has it, which can read all of it.
    #[must_use]
    pub fn recovered(name: QueueName, options: Arc<QueueOptions>, found: RecoveredStream) -> Self {
        let segments = Segments::recovered(&found, &options);
        let RecoveredStream { next, first, written, last_chunk, held, tracked, next_tracked, is_replica, .. } = found;
        // A node that goes on alone may have heard what was dropped, and not have got it.
        let next = next.max(first);
        Self {
            name,
            options,
            first,
            end: next,
            is_replica,
            arrived: VecDeque::new(),
            arrived_count: 0,
            arrived_memory: 0,
            written,
            last_chunk,
            recent: VecDeque::new(),
            recent_memory: 0,
            readable: next,
            loaded: BTreeMap::new(),
            loaded_memory: 0,
            loading: Vec::new(),
            unserved: None,
            searches: Vec::new(),
            wanted: Vec::new(),
            segments,
            has_dropped: false,
            readers: Readers::default(),
            served: 0,
            held: held.into_iter().collect(),
            are_all_back: false,
            publishers: BTreeMap::new(),
            tracking: Tracking::recovered(next_tracked, tracked),
            untracked: 0,
            told: Vec::new(),
            referred: Vec::new(),
            tally: Tally::default(),
        }
    }

    /// Takes a message. Nobody gets it before [`Self::seal`].
    pub fn take(&mut self, message: Message) {
        let cost = message.cost() as u64;
        self.arrived_memory += cost;
        self.arrived_count += 1;
        self.tally.published += 1;
        match self.arrived.back_mut() {
            Some((Content::Messages(messages), memory)) if messages.len() < CHUNK_MESSAGES => {
                messages.push(message);
                *memory += cost;
            }
            _ => self.arrived.push_back((Content::Messages(vec![message]), cost)),
        }
    }

    /// Makes a chunk of what came since the last one, as long as there is something; the log is to have it under [`Chunk::end`].
    pub fn seal(&mut self, now: Timestamp) -> Option<Arc<Chunk>> {
        let (mut content, memory) = self.arrived.pop_front()?;
        // Whoever looks for a time finds it by halves.
        self.written = self.written.max(now);
        match &mut content {
            Content::Messages(messages) => messages.iter_mut().for_each(|message| message.set_arrived(self.written)),
            Content::Packed(packed) => packed.values.sort(),
        }
        let chunk = Arc::new(Chunk::new(self.end, self.written, content));
        self.arrived_memory -= memory;
        self.arrived_count -= chunk.end() - chunk.first();
        (self.last_chunk, self.end) = (Some(chunk.first()), chunk.end());
        self.recent_memory += chunk.memory();
        self.recent.push_back(Arc::clone(&chunk));
        Some(chunk)
    }

    /// The log has a chunk that ends here, in so many bytes.
    pub fn note_written(&mut self, end: u64, bytes: u64) {
        self.segments.add(end, bytes, self.written, &self.options);
    }

    /// Drops what is too old or too much. The first offset that is left, if it is another one than before: what the log has up to
    /// this end is not needed any more.
    pub fn drop_old(&mut self, now: Timestamp) -> Option<u64> {
        // A replica may have a policy that is not in force, and its readers would pass over what the stream still has.
        if !self.is_replica
            && let Some(first) = self.segments.drop_old(now, &self.options)
        {
            self.first = first;
            self.has_dropped = true;
            while self.recent.front().is_some_and(|chunk| chunk.end() <= first) {
                self.drop_recent();
            }
            self.forget_loaded(|chunk| chunk.end() <= first);
        }
        mem::take(&mut self.has_dropped).then_some(self.first)
    }

    /// Segments that the log is to have memos of, and the numbers of memos that it needs no more. They are numbered with what is tracked.
    pub fn take_segments(&mut self) -> (Vec<Segment>, Vec<u64>) {
        self.segments.take_memos(|| self.tracking.next_number())
    }

    /// Whether it has ever had a memo of either kind.
    #[must_use]
    pub fn has_memos(&self) -> bool {
        self.tracking.has_log()
    }

    /// Carries out one command, as [`super::Fifo::apply`] does.
    pub fn apply(
        &mut self,
        now: Timestamp,
        command: Command,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        match command {
            Command::Enqueue(publish) => self.take(publish.message),
            Command::Settle { consumer, indexes, outcome } => {
                self.settle(consumer, indexes.len(), outcome, gate);
            }
            Command::Subscribe(subscription) => {
                return Reply::Reading(self.subscribe(subscription, now, gate));
            }
            Command::Cancel(consumer) => {
                self.cancel(consumer, now);
                return Reply::Cancelled;
            }
            // Sessions refuse both.
            Command::Get { .. } => return Reply::Empty,
            Command::Purge => return Reply::Purged(0),
            Command::Delete { if_unused, if_empty } => {
                if if_unused && self.consumers().next().is_some() {
                    return Reply::InUse;
                }
                if if_empty && self.length() > 0 {
                    return Reply::NotEmpty;
                }
                let of_amqp = self.consumers().filter(|reader| matches!(reader.pace, Pace::Messages { .. }));
                let ended =
                    of_amqp.map(|reader| Effect::ConsumerCancelled { consumer: reader.id, tag: reader.tag().clone() });
                effects.extend(ended);
                let length = self.length();
                self.end_readers(ConnectionId(0)..=ConnectionId(u64::MAX), None, now, gate);
                return Reply::Deleted(length);
            }
            Command::ChannelDown(channel) => {
                self.end_readers(channel.connection..=channel.connection, Some(channel.number), now, gate);
            }
            Command::ConnectionDown(connection) | Command::NodeLost(connection) => {
                remove_within(&mut self.publishers, (connection, 0)..=(connection, u8::MAX), |_| true);
                self.end_readers(connection..=connection, None, now, gate);
            }
            Command::Touch => return Reply::Counts(self.counts()),
            Command::Configure(options) => {
                self.options = options;
                self.segments.look_again();
            }
            // What is too old goes at the end of each turn.
            Command::Tick => self.tell_overdue(now),
            // Readers get what there is at the end of each turn.
            Command::Resume(_) | Command::Loaded { .. } => {}
        }
        Reply::None
    }

    fn subscribe(&mut self, subscription: Subscription, now: Timestamp, gate: &mut impl Gate) -> Option<u64> {
        let consumer = subscription.consumer;
        // It was checked; what another version had let through begins at the end.
        let spec = OffsetSpec::of(&subscription.arguments).unwrap_or(OffsetSpec::Next);
        let place = self.place_of(spec, now);
        // What it held when it came back counts again.
        let held = self.held.remove(&consumer).unwrap_or_default();
        (0..held).for_each(|_| gate.spend(consumer, 0, AckMode::Manual));
        self.readers.push(Reader::of_amqp(subscription, place, held));
        match place {
            // With another leader the last chunk would be a later one.
            Place::At(offset) | Place::ChunkOf(offset) => Some(offset),
            Place::Since(_) => None,
        }
    }

    /// Ends a consumer, or as good as ends one that may still settle something.
    fn cancel(&mut self, consumer: ConsumerId, now: Timestamp) {
        let Some(place) = self.readers.place_of(consumer) else { return };
        let group = self.readers[place].group().map(|(group, _)| Arc::clone(&group.name));
        self.readers.cancel(place);
        if self.readers[place].unsettled() == 0 {
            self.readers.remove(place);
        }
        if let Some(group) = group {
            self.arrange(&group, now);
        }
    }

    /// Where somebody begins who says it so.
    fn place_of(&self, spec: OffsetSpec, now: Timestamp) -> Place {
        match spec {
            OffsetSpec::First => Place::At(self.first),
            OffsetSpec::Last if self.end > self.first => {
                self.last_chunk.map_or(Place::ChunkOf(self.end - 1), Place::At)
            }
            OffsetSpec::Last | OffsetSpec::Next => Place::At(self.end),
            OffsetSpec::At(offset) => Place::At(offset.max(self.first)),
            OffsetSpec::Since(time) => self.place_since(time),
            OffsetSpec::Ago(ms) => self.place_since(Timestamp(now.0.saturating_sub(ms))),
        }
    }

    /// Where the first chunk begins that was written then or later, as far as memory knows.
    fn place_since(&self, time: Timestamp) -> Place {
        self.start_in_memory(Sought::Since(time)).map_or(Place::Since(time), Place::At)
    }

    /// Has the log asked for that, for a reader, unless it is looking for others: the reader is served again when it has answered.
    fn look_for(&mut self, place: usize, time: Timestamp) {
        let consumer = self.readers[place].id;
        if self.searches.len() >= SEARCHES_MAX || self.searches.contains(&(consumer, time)) {
            return;
        }
        self.readers[place].place = self.place_since(time);
        if self.readers[place].place == Place::Since(time) {
            self.searches.push((consumer, time));
            self.wanted.push(Wanted::Since { consumer, time, from: self.first, to: self.recent_first() });
        }
    }

    /// Where a chunk begins, or the end if there is none such; unless the log has to be asked.
    fn start_in_memory(&self, sought: Sought) -> Option<u64> {
        match sought {
            Sought::With(offset) if offset >= self.end => Some(self.end),
            Sought::With(offset) if offset <= self.first => Some(self.first),
            Sought::With(offset) => self.find(offset).map(|chunk| chunk.first()),
            Sought::Since(time) if time > self.written => (!self.is_replica).then_some(self.end),
            Sought::Since(time) => {
                let is_later = self.recent.front().is_some_and(|oldest| oldest.time() < time);
                (is_later || self.recent_first() == self.first).then(|| self.since_in_recent(time))
            }
        }
    }

    /// The same with what the log has answered, which knows nothing of the latest chunks.
    fn start_as_found(&self, sought: Sought, offset: u64) -> u64 {
        match sought {
            Sought::Since(time) if offset >= self.recent_first() => self.since_in_recent(time),
            Sought::Since(_) | Sought::With(_) => offset,
        }
    }

    fn since_in_recent(&self, time: Timestamp) -> u64 {
        let place = self.recent.partition_point(|chunk| chunk.time() < time);
        self.recent.get(place).map_or(self.end, |chunk| chunk.first())
    }

    /// The first offset of the chunks that are in memory in any case.
    fn recent_first(&self) -> u64 {
        self.recent.front().map_or(self.end, |chunk| chunk.first())
    }

    fn settle(&mut self, consumer: ConsumerId, count: usize, outcome: SettleOutcome, gate: &mut impl Gate) {
        if outcome == SettleOutcome::Ack {
            self.tally.acked += count as u64;
        }
        let Some(place) = self.readers.place_of(consumer) else {
            // Of a consumer that comes back.
            if let Some(held) = self.held.get_mut(&consumer) {
                *held = held.saturating_sub(count as u64);
            }
            return;
        };
        let reader = &mut self.readers[place];
        let Pace::Messages { unsettled, .. } = &mut reader.pace else { return };
        let settled = (*unsettled).min(count as u64);
        *unsettled -= settled;
        if settled > 0 {
            gate.settled(consumer, usize::try_from(settled).unwrap_or(count));
        }
        if reader.is_cancelled && reader.unsettled() == 0 {
            self.readers.remove(place);
        }
    }

    /// Of some connections: of one channel, or of all.
    fn end_readers(
        &mut self,
        connections: RangeInclusive<ConnectionId>,
        channel: Option<u16>,
        now: Timestamp,
        gate: &mut impl Gate,
    ) {
        let first = ConsumerId { connection: *connections.start(), serial: 0, channel: 0 };
        let ids = first..=ConsumerId { connection: *connections.end(), serial: u32::MAX, channel: u16::MAX };
        let is_gone = |id: &ConsumerId| channel.is_none_or(|channel| id.channel == channel);
        let mut groups = BTreeSet::new();
        for id in self.readers.ids(&ids).filter(is_gone).collect::<Vec<_>>() {
            let reader = self.readers.remove(self.readers.place_of(id).expect("it has just been found"));
            if reader.unsettled() > 0 {
                gate.settled(id, usize::try_from(reader.unsettled()).unwrap_or(usize::MAX));
            }
            groups.extend(reader.group().map(|(group, _)| Arc::clone(&group.name)));
        }
        remove_within(&mut self.held, ids, is_gone);
        groups.iter().for_each(|group| self.arrange(group, now));
    }

    /// The chunk with this offset, if it is in memory.
    fn find(&self, offset: u64) -> Option<Arc<Chunk>> {
        if offset >= self.recent_first() {
            let place = self.recent.partition_point(|chunk| chunk.end() <= offset);
            return self.recent.get(place).cloned();
        }
        let (_, chunk) = self.loaded.range(..=offset).next_back()?;
        (chunk.end() > offset).then(|| Arc::clone(chunk))
    }

    /// Has chunks read from an offset on, unless some are under way that may have it: then it is asked again when they are there.
    /// Whether either is so.
    fn want(&mut self, from: u64) -> bool {
        if self.loading.iter().any(|loading| loading.start <= from && from - loading.start < NEAR) {
            return true;
        }
        let has_room = self.loading.len() < WANTED_MAX;
        if has_room {
            self.loading.push(from..self.recent_first());
            self.wanted.push(Wanted::Chunks { from });
        }
        has_room
    }

    /// A reader has come here: what follows is to be there before it is needed.
    fn read_ahead(&mut self, from: u64) {
        let mut end = from;
        let mut ahead = 0;
        for (first, chunk) in self.loaded.range(from..).take(AHEAD) {
            if *first != end {
                break;
            }
            (end, ahead) = (chunk.end(), ahead + 1);
        }
        if ahead < AHEAD && end < self.recent_first() {
            self.want(end);
        }
    }

    /// Messages from an offset on that the log may not be able to read, some of them; and the first offset of all of those.
    #[must_use]
    pub fn recent(&self, from: u64) -> (u64, Vec<(u64, Message)>) {
        let place = self.recent.partition_point(|chunk| chunk.end() <= from);
        let messages = self.recent.range(place..).flat_map(|chunk| chunk.messages_from(self.name.as_str(), from));
        let messages = messages.take(SHOWN_AT_ONCE).map(|(offset, message)| (offset, message.into_owned()));
        (self.recent_first(), messages.collect())
    }

    /// What the log is to be asked, once.
    pub fn take_wanted(&mut self) -> impl Iterator<Item = Wanted> {
        mem::take(&mut self.wanted).into_iter()
    }

    /// Takes what the log had. How many messages were not there that should be.
    pub fn found(&mut self, found: Found) -> u64 {
        let mut lost = 0;
        match found {
            Found::Chunks { from, chunks } => {
                // What has left memory since, the read may not have seen yet.
                let asked = self.loading.extract_if(.., |loading| loading.start == from).last();
                let end = asked.map_or(from, |asked| asked.end);
                let there = chunks.first().map_or(end, |chunk| chunk.first());
                // Readers go on behind what is not there.
                let gap = from.max(self.first)..there;
                for reader in self.readers.iter_mut() {
                    if reader.offset().is_some_and(|offset| gap.contains(&offset.max(self.first))) {
                        reader.place = Place::At(there);
                    }
                }
                // A replica that was being filled has not heard yet what was dropped, and the log tells of damage itself.
                lost = if self.is_replica { 0 } else { gap.end.saturating_sub(gap.start) };
                for chunk in chunks.into_iter().filter(|chunk| chunk.first() >= self.first) {
                    if let Entry::Vacant(place) = self.loaded.entry(chunk.first()) {
                        self.loaded_memory += place.insert(chunk).memory();
                    }
                }
            }
            Found::Since { consumer, time, offset } => {
                self.searches.retain(|search| *search != (consumer, time));
                let offset = self.start_as_found(Sought::Since(time), offset);
                let reader = self.readers.place_of(consumer).map(|place| &mut self.readers[place]);
                if let Some(reader) = reader.filter(|reader| reader.place == Place::Since(time)) {
                    reader.place = Place::At(offset);
                }
            }
            Found::Start { connection, number, sought, offset } => {
                let offset = self.start_as_found(sought, offset).max(self.first);
                self.answer(connection, number, StreamAnswer::Number(offset));
            }
        }
        lost
    }

    /// The log can read all chunks up to this end.
    pub fn flushed(&mut self, end: u64) {
        self.readable = self.readable.max(end);
        self.trim_recent(RECENT_BYTES);
    }

    fn trim_recent(&mut self, bytes_max: u64) {
        while self.recent_memory > bytes_max && self.recent.front().is_some_and(|oldest| oldest.end() <= self.readable)
        {
            self.drop_recent();
        }
    }

    fn drop_recent(&mut self) {
        if let Some(chunk) = self.recent.pop_front() {
            self.recent_memory -= chunk.memory();
        }
    }

    /// Forgets chunks that no reader comes to soon, and those that are too many.
    fn trim_loaded(&mut self) {
        if self.loaded.is_empty() {
            return;
        }
        let slowest = self.consumers().filter_map(Reader::offset).min().unwrap_or(u64::MAX);
        self.forget_loaded(|chunk| chunk.end() <= slowest);
        if self.loaded_memory <= LOADED_BYTES {
            return;
        }
        // By how far the next reader has to come: one that stands still must not take the room of those ahead of it.
        let offsets: BTreeSet<u64> = self.consumers().filter_map(Reader::offset).collect();
        let way = |chunk: &Chunk| offsets.range(..chunk.end()).next_back().map(|at| chunk.first().saturating_sub(*at));
        let mut ways: Vec<_> = self.loaded.iter().map(|(first, chunk)| (way(chunk), *first)).collect();
        ways.sort_unstable();
        while let Some((way, first)) = ways.pop()
            && self.loaded_memory > if way == Some(0) { STOOD_IN_BYTES } else { LOADED_BYTES }
            && let Some(chunk) = self.loaded.remove(&first)
        {
            self.loaded_memory -= chunk.memory();
        }
    }

    /// Forgets chunks from the oldest on, as long as they are such.
    fn forget_loaded(&mut self, is_such: impl Fn(&Chunk) -> bool) {
        while let Some(oldest) = self.loaded.first_entry().filter(|oldest| is_such(oldest.get())) {
            self.loaded_memory -= oldest.remove().memory();
        }
    }

    /// Gives all memory back that the log can fill again.
    pub fn page_out(&mut self) {
        self.trim_recent(0);
        self.forget_replayed();
    }

    /// The same with what was read from the log alone.
    pub fn forget_replayed(&mut self) {
        self.forget_loaded(|_| true);
    }

    /// The same for chunks that take more than so many bytes.
    pub fn forget_replayed_above(&mut self, bytes: u64) {
        self.loaded.retain(|_, chunk| chunk.memory() <= bytes);
        self.loaded_memory = self.loaded.values().map(|chunk| chunk.memory()).sum();
    }

    /// Bytes of memory that its messages take.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.arrived_memory + self.recent_memory + self.loaded_memory + self.tracking.memory()
    }

    /// Bytes of that memory which were read from the log for readers that are behind.
    #[must_use]
    pub fn loaded_memory(&self) -> u64 {
        self.loaded_memory
    }

    /// When it is to be looked at although nothing happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let answers = self.readers.groups().next_deadline();
        self.segments.next_deadline(&self.options).filter(|_| !self.is_replica).into_iter().chain(answers).min()
    }

    /// Messages that it has.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.end - self.first + self.arrived_count
    }

    #[must_use]
    pub fn counts(&self) -> QueueCounts {
        QueueCounts {
            ready: self.length(),
            consumers: self.readers.consumers() as u64,
            ready_bytes: self.segments.bytes(),
            ..QueueCounts::default()
        }
    }

    fn consumers(&self) -> impl Iterator<Item = &Reader> {
        self.readers.iter().filter(|reader| !reader.is_cancelled)
    }

    /// Such consumers, in order of registration.
    pub fn views(&self, is_such: impl Fn(ConsumerId) -> bool) -> Vec<ConsumerView> {
        let mut such: Vec<&Reader> = self.consumers().filter(|reader| is_such(reader.id)).collect();
        such.sort_unstable_by_key(|reader| reader.arrival);
        such.into_iter().map(|reader| reader.view(self.offsets())).collect()
    }

    /// Whether it takes nothing: see [`RecoveredStream::is_replica`].
    #[must_use]
    pub fn is_replica(&self) -> bool {
        self.is_replica
    }

    /// Consumers that are to come back.
    pub fn holders(&self) -> impl Iterator<Item = ConsumerId> {
        self.held.keys().copied()
    }

    /// How many deliveries to a reader the gate will be told of when they are settled.
    #[must_use]
    pub fn unsettled_of(&self, reader: ConsumerId) -> usize {
        let unsettled = self.readers.place_of(reader).map_or(0, |place| self.readers[place].unsettled());
        usize::try_from(unsettled).unwrap_or(usize::MAX)
    }

    /// Those and its readers: all for whom the end of their channel changes anything.
    pub fn known(&self) -> impl Iterator<Item = ConsumerId> {
        self.holders().chain(self.readers.iter().map(|reader| reader.id))
    }

    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The first offset that it has, and the one behind the last.
    #[must_use]
    pub fn offsets(&self) -> (u64, u64) {
        (self.first, self.end)
    }

    /// Where its last chunk begins; if that is not known, its last offset, which is in there.
    #[must_use]
    pub fn last_chunk(&self) -> u64 {
        self.last_chunk.unwrap_or_else(|| self.end.saturating_sub(1))
    }

    #[must_use]
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// How many messages the slowest consumer is behind. A member of a group that waits for its turn is not.
    #[must_use]
    pub fn lag(&self) -> u64 {
        let positions = self.consumers().filter_map(|reader| reader.position(self.offsets()));
        positions.map(|position| position.lag).max().unwrap_or_default()
    }
}

fn remove_within<K: Copy + Ord, V>(map: &mut BTreeMap<K, V>, range: RangeInclusive<K>, is_such: impl Fn(&K) -> bool) {
    for key in map.range(range).map(|(key, _)| *key).filter(is_such).collect::<Vec<_>>() {
        map.remove(&key);
    }
}
