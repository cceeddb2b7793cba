//! What a queue and its durable log tell each other: which messages have a record in the log, which records are needed
//! no more, what comes back from the log.
//!
//! The queue decides, the shard writes: `Reply::Kept` says that a message needs a record, `Fifo::take_settled` which
//! records are needed no more.

use std::mem;
use std::sync::Arc;

use super::dead_letter::DeathHistory;
use super::memos::{Attempts, Memo, Memos};
use super::{Reason, Recorded};
use crate::model::ids::{ConsumerId, MessageIndex, Timestamp};
use crate::model::message::Message;

/// Whether the queue, and with it its persistent messages, is to survive a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    Durable,
    Transient,
    /// All its messages survive what it does, whatever their publishers say of them: a restart, or only that another node leads.
    Whole,
}

impl Durability {
    /// Whether a queue of this durability keeps a record of this message, as long as it keeps the message.
    #[inline]
    pub(super) fn logs(self, message: &Message) -> bool {
        match self {
            Self::Durable => message.is_persistent(),
            Self::Transient => false,
            Self::Whole => true,
        }
    }

    /// Whether a message that is in no block has a record, of its own or not.
    #[inline]
    pub(super) fn has_record(self, message: &Message) -> bool {
        self.logs(message) || message.is_recorded()
    }
}

/// Indexes from `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRange {
    pub first: u64,
    pub last: u64,
}

/// How far ahead of the head a queue that somebody reads keeps and loads messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Some blocks, as many as take a MiB of memory.
    Window,
    /// The first block alone: what many queues keep together is too much otherwise.
    Head,
}

/// A message that was read back from the log.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub index: MessageIndex,
    pub message: Message,
    pub expires: Option<Timestamp>,
    pub deaths: Option<Arc<DeathHistory>>,
}

impl Loaded {
    /// The one with this index among `entries`, which ascend.
    #[must_use]
    pub fn find(entries: &[Self], index: u64) -> Option<&Self> {
        entries.binary_search_by_key(&index, |loaded| loaded.index.0).ok().map(|at| &entries[at])
    }
}

/// What is known of a queue after a restart, without its messages.
#[derive(Clone, Debug, Default)]
pub struct RecoveredQueue {
    /// The index of the next message: above all that were ever in use.
    pub next_index: u64,
    /// Messages up to this index may have been delivered before; 0 for none.
    pub delivered_through: u64,
    /// At most a few hundred messages each.
    pub chunks: Vec<ColdChunk>,
    /// The number of the next memo: above all that were ever in use.
    pub next_memo: u64,
    /// Ascending, each with its number.
    pub memos: Vec<(u64, Memo)>,
    /// Messages that somebody has got who is still there; they are in no chunk, and may be stubs.
    pub held: Vec<(Holder, Loaded)>,
    /// Messages in the chunks that have come back since the memos were made, with their attempts as they are now.
    pub returned: Vec<(u64, Attempts)>,
    /// Who was served last, and comes back: with a single active consumer it is that one.
    pub reader: Option<ConsumerId>,
    /// It does not outlive the broker, which another node goes on with. From then on all its messages have records.
    pub is_transient: bool,
}

/// Who has got a message that is not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    pub consumer: ConsumerId,
    /// It is no consumer that comes back: a channel that got them by asking, or a consumer that has ended.
    pub by_get: bool,
}

/// Some messages of one priority that are in the log only.
#[derive(Clone, Debug)]
pub struct ColdChunk {
    /// The messages' priority; the queue's highest priority stands for all above.
    pub lane: u8,
    pub members: Members,
    /// Body bytes of all members.
    pub bytes: u64,
    /// Bytes of all members' contents, with their properties.
    pub length: u64,
    /// The earliest expiry among the members.
    pub expires: Option<Timestamp>,
}

/// The indexes of a chunk's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Members {
    /// All indexes of the range.
    Dense(IndexRange),
    /// These, ascending.
    Sparse(Vec<u64>),
}

/// Emptied lists of settled ranges longer than this are given back.
const IDLE_RANGES_MAX: usize = 1024;

/// Which messages have records, and which records are to go.
#[derive(Debug)]
pub(super) struct Records {
    durability: Durability,
    settled: Settled,
    /// The message that is being enqueued, when it will need a record if it is kept; 0 otherwise.
    arriving: u64,
    /// Ready messages get records that would have none.
    all: bool,
    /// Messages that have records of their own.
    persistent: u64,
    /// None as long as there is nothing to be known but the messages.
    memos: Option<Box<Memos>>,
}

impl Records {
    pub(super) fn new(durability: Durability) -> Self {
        Self { durability, settled: Settled::default(), arriving: 0, all: false, persistent: 0, memos: None }
    }

    /// Whether the queue keeps a record of this message, as long as it keeps the message.
    #[inline]
    pub(super) fn is_logged(&self, message: &Message) -> bool {
        self.durability.logs(message)
    }

    pub(super) fn durability(&self) -> Durability {
        self.durability
    }

    /// A message keeps no record but its own.
    pub(super) fn unrecord(&mut self, index: u64, message: &mut Message) {
        if message.is_recorded() && !self.is_logged(message) {
            self.settle_one(index);
        }
        message.forget_record();
    }

    /// A message comes in, which has no record yet.
    #[inline]
    pub(super) fn arrive(&mut self, index: u64, message: &Message) {
        self.arriving = 0;
        if self.is_logged(message) {
            self.arriving = index;
            self.persistent += 1;
        }
    }

    /// Whether this is the message that comes in.
    #[inline]
    pub(super) fn is_arriving(&self, index: u64) -> bool {
        self.arriving == index
    }

    pub(super) fn set_all(&mut self, all: bool) {
        self.all = all;
    }

    /// The message that came in becomes a ready one. Whether it gets a record in any case.
    #[inline]
    pub(super) fn keep(&mut self, index: u64) -> bool {
        if self.all {
            self.arriving = index;
        }
        self.all
    }

    /// Whether the message that came in needs a record: it would have one, and did not leave at once.
    #[inline]
    pub(super) fn arrived(&mut self) -> bool {
        mem::take(&mut self.arriving) != 0
    }

    /// A message left for good: its record, if it has one, is needed no more.
    #[inline]
    pub(super) fn left(&mut self, index: u64, message: &Message) {
        if matches!(self.release(index, message), Recorded::As(_)) {
            self.settle(IndexRange { first: index, last: index });
        }
    }

    /// A message leaves whose record is left to somebody else, if it has one of its own or is yet to be read from it.
    #[inline]
    pub(super) fn release(&mut self, index: u64, message: &Message) -> Recorded {
        if !self.is_logged(message) {
            if message.is_stub() {
                return Recorded::As(MessageIndex(index));
            }
            if message.is_recorded() {
                self.settle_one(index);
            }
            return Recorded::No;
        }
        self.persistent = self.persistent.saturating_sub(1);
        if self.arriving == index {
            self.arriving = 0;
            return Recorded::NotYet;
        }
        Recorded::As(MessageIndex(index))
    }

    pub(super) fn persistent(&self) -> u64 {
        self.persistent
    }

    /// There are this many messages with records of their own, after many came or went at once.
    pub(super) fn set_persistent(&mut self, count: u64) {
        self.persistent = count;
    }

    /// These records are needed no more.
    #[inline]
    pub(super) fn settle(&mut self, range: IndexRange) {
        self.settled.add(range);
        if let Some(memos) = &mut self.memos {
            memos.forget(range);
        }
    }

    /// Takes over the memos that the log had.
    pub(super) fn recover_memos(&mut self, next: u64, memos: Vec<(u64, Memo)>) {
        if next > 1 {
            self.memos = Some(Box::new(Memos::recovered(next, memos)));
        }
    }

    /// They speak of no other messages than these.
    pub(super) fn retain_attempts(&mut self, chunks: &[ColdChunk], held: &[(Holder, Loaded)]) {
        if let Some(memos) = &mut self.memos {
            memos.retain(chunks, held.iter().map(|(_, loaded)| loaded.index.0));
        }
    }

    pub(super) fn has_memos(&self) -> bool {
        self.memos.is_some()
    }

    pub(super) fn note_consumed(&mut self) {
        self.memos.get_or_insert_default().note_consumed();
    }

    pub(super) fn was_consumed(&self) -> bool {
        self.memos.as_ref().is_some_and(|memos| memos.was_consumed())
    }

    /// The first message that came back and is still there.
    pub(super) fn first_returned(&self) -> Option<u64> {
        self.memos.as_ref()?.first_returned()
    }

    /// How often a message came back; none if it never did.
    pub(super) fn attempts(&self, index: u64) -> Option<Attempts> {
        self.memos.as_ref()?.attempts(index)
    }

    /// See [`Memos::lot_of`].
    pub(super) fn lot_of(&self, index: u64) -> u64 {
        self.memos.as_ref().map_or(index, |memos| memos.lot_of(index))
    }

    pub(super) fn note_attempts(&mut self, index: u64, attempts: Attempts) {
        self.memos.get_or_insert_default().note_attempts(index, attempts);
    }

    /// A message is a dead letter from now on.
    pub(super) fn note_death(&mut self, index: u64, reason: Reason) {
        let attempts = self.attempts(index).unwrap_or_default();
        if attempts.died.is_none() {
            self.note_attempts(index, Attempts { died: Some(reason), ..attempts });
        }
    }

    /// What is known of those among these messages that came back or died; ascending.
    pub(super) fn attempts_in(&self, range: IndexRange) -> Vec<(u64, Attempts)> {
        self.memos.as_ref().map_or_else(Vec::new, |memos| memos.attempts_in(range))
    }

    /// The record of this message is needed no more.
    pub(super) fn settle_one(&mut self, index: u64) {
        self.settle(IndexRange { first: index, last: index });
    }

    /// A message was delivered that is in another lane than most.
    #[cold]
    pub(super) fn note_delivered(&mut self, lane: u8, index: u64, message: &Message) {
        if self.is_logged(message) {
            self.memos.get_or_insert_default().note_delivered(lane, index);
        }
    }

    /// See [`Memos::take`].
    pub(super) fn take_memos(&mut self, made: &mut Vec<(u64, Memo)>, ended: &mut Vec<IndexRange>) {
        if let Some(memos) = &mut self.memos {
            memos.take(made, ended);
        }
    }

    pub(super) fn marks(&self) -> Vec<(u8, u64)> {
        self.memos.iter().flat_map(|memos| memos.marks()).collect()
    }

    /// Bytes of memory that the memos take.
    pub(super) fn memory(&self) -> u64 {
        self.memos.as_ref().map_or(0, |memos| memos.memory())
    }

    /// Moves the settled ranges out.
    pub(super) fn take_settled(&mut self, into: &mut Vec<IndexRange>) {
        self.settled.take(into);
    }

    /// The queue is gone, and keeps no message that has just come.
    pub(super) fn finish(&mut self) {
        self.arriving = 0;
    }
}

/// Ranges of indexes whose records are needed no more.
#[derive(Debug, Default)]
pub(super) struct Settled(Vec<IndexRange>);

impl Settled {
    #[inline]
    pub(super) fn add(&mut self, range: IndexRange) {
        match self.0.last_mut() {
            Some(before) if before.last.wrapping_add(1) == range.first => before.last = range.last,
            _ => self.0.push(range),
        }
    }

    /// Moves the ranges out.
    pub(super) fn take(&mut self, into: &mut Vec<IndexRange>) {
        into.append(&mut self.0);
        if self.0.capacity() > IDLE_RANGES_MAX {
            self.0 = Vec::new();
        }
    }
}
