//! What a turn of groups brings about: records, letters, questions to the log, news for the owner. Groups add to it; nobody
//! but the owner of all groups carries it out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::member::{Member, Members, Node};
use super::message::Letter;
use super::pace;
use crate::log::{Batch, Committed, Log, LogError, LogId, Missing, NextEntries};

/// What is to go to another node, in one piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub to: Node,
    /// The process of that node which it was made for; no other may get it. 0 while none was ever there.
    pub process: u64,
    /// In order.
    pub pieces: Vec<Bytes>,
}

/// Pieces from this size on are not copied into a frame, but sent from where they are.
const SHARED_MIN: usize = 4096;

/// A frame that is being made.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    done: Vec<Bytes>,
    pub(super) tail: Vec<u8>,
}

impl Pieces {
    pub(super) fn add(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_MIN {
            return self.tail.extend_from_slice(bytes);
        }
        self.done.extend([std::mem::take(&mut self.tail).into(), bytes.clone()]);
    }

    fn end(mut self) -> Vec<Bytes> {
        self.done.push(self.tail.into());
        self.done.retain(|piece| !piece.is_empty());
        self.done
    }
}

/// What the owner of a queue hears of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// This node leads, and all that was committed before is committed here: `Log::recover` gives what the queue is.
    Leads { log: LogId, term: u64 },
    /// All that was proposed up to this index holds. Told to the leader alone.
    Committed { log: LogId, index: u64 },
    /// This node does not lead any more: what it proposed and was not told of may be void.
    Follows { log: LogId },
}

/// A question to the log, to be asked where it may take its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub(super) log: LogId,
    pub(super) term: u64,
    pub(super) asks: Asks,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Asks {
    /// What a member lacks that has proposals up to `after`, and entries before `next` if that is known; so many bytes were
    /// `proposed` since the last such question.
    Missing { member: Member, after: u64, next: Option<NextEntries>, proposed: u64 },
    /// Which entries this node has.
    Next,
}

/// What the log said.
#[derive(Debug)]
pub struct Answer {
    pub(super) question: Question,
    pub(super) missing: Option<Missing>,
    pub(super) next: NextEntries,
}

impl Answer {
    /// How long it is to be kept back for the sake of clients, when it `took` so long to read.
    #[must_use]
    pub fn rest(&self, took: Duration) -> Duration {
        match (&self.missing, &self.question.asks) {
            (Some(Missing::Entries { records, .. }), Asks::Missing { proposed, .. }) => {
                pace::rest(records.len() as u64, took, *proposed)
            }
            _ => Duration::ZERO,
        }
    }
}

impl Question {
    /// # Errors
    ///
    /// When the disk refuses.
    pub fn ask(self, log: &Log) -> Result<Answer, LogError> {
        let bytes_max = match self.asks {
            Asks::Missing { proposed, next: None, .. } => pace::piece_bytes(proposed),
            // What is consumed before it is flushed is never sent as entries.
            Asks::Missing { proposed, next: Some(_), .. } => pace::piece_bytes(log.surviving(proposed)),
            Asks::Next => 0,
        };
        self.ask_for(log, bytes_max)
    }

    /// What the group is to be told if the log cannot answer.
    #[must_use]
    pub fn unanswered(self) -> Answer {
        assert_ne!(self.asks, Asks::Next, "the index knows that");
        Answer { question: self, missing: None, next: NextEntries::default() }
    }

    /// [`Self::ask`] for about so many bytes.
    pub(crate) fn ask_for(self, log: &Log, bytes_max: usize) -> Result<Answer, LogError> {
        let (missing, next) = match &self.asks {
            Asks::Missing { after, next, .. } => {
                (log.missing(self.log, *after, next.as_ref(), bytes_max)?, NextEntries::default())
            }
            Asks::Next => (None, log.next_entries(self.log)),
        };
        Ok(Answer { question: self, missing, next })
    }
}

/// What a turn leaves.
#[derive(Debug)]
pub struct Turn {
    /// To be sent at once.
    pub frames: Vec<Frame>,
    /// To be written, behind that of all turns before.
    pub batch: Batch,
    /// To be let go when the batch is written, and those of all turns before.
    pub unwritten: Unwritten,
    /// For `Log::commit`: what the log has and is committed.
    pub commits: Vec<(LogId, u64)>,
    pub questions: Vec<Question>,
    pub events: Vec<Event>,
}

impl Turn {
    /// Whether there is nothing to be done.
    pub(super) fn is_nothing(&self) -> bool {
        let has_letters = !self.frames.is_empty() || !self.unwritten.frames.is_empty();
        let has_commits = !self.commits.is_empty() || !self.unwritten.commits.is_empty();
        self.batch.is_empty() && !has_letters && !has_commits && self.questions.is_empty() && self.events.is_empty()
    }
}

/// What must not happen before the turn's batch is on the disk: only the log's word opens it.
#[derive(Debug)]
pub struct Unwritten {
    pub(super) turn: u64,
    pub(super) frames: Vec<Frame>,
    /// What they are about may be in the batch, in place of something else.
    commits: Vec<(LogId, u64)>,
}

/// For `Groups::written`.
#[derive(Debug)]
pub struct Written(pub(super) u64);

impl Unwritten {
    /// Tells the log what is committed, and gives what may be sent now.
    #[must_use]
    pub fn open(self, _: &Committed, log: &Log) -> (Vec<Frame>, Written) {
        if !self.commits.is_empty() {
            log.commit(&self.commits);
        }
        (self.frames, Written(self.turn))
    }
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Work {
    pub(super) batch: Batch,
    now: BTreeMap<Node, Pieces>,
    later: BTreeMap<Node, Pieces>,
    pub(super) commits: BTreeMap<LogId, u64>,
    /// The same of what is not written yet.
    pub(super) later_commits: BTreeMap<LogId, u64>,
    pub(super) questions: Vec<Question>,
    pub(super) events: Vec<Event>,
    /// Groups that have something to send.
    pub(super) busy: BTreeSet<LogId>,
    /// Groups that wait for something, and are looked at with each beat.
    pub(super) restless: BTreeSet<LogId>,
    /// Nodes that nobody hears of.
    pub(super) gone: BTreeSet<Node>,
    /// Whether nodes have disk space, as far as that is known; none if it does not matter.
    pub(super) with_space: Option<BTreeMap<Node, bool>>,
    pub(super) own_process: u64,
    /// It stands for no election.
    pub(super) has_withdrawn: bool,
    /// The last process of each node that was there.
    processes: BTreeMap<Node, u64>,
    pub(super) beat: u64,
    /// The number of this turn, from 1.
    pub(super) turn: u64,
    /// Turns up to this one are on the disk.
    pub(super) written: u64,
    /// Groups that wait for a turn to be written, ascending by turn.
    pub(super) unwritten: VecDeque<(u64, LogId)>,
}

impl Work {
    /// Whether these members could commit. A change holds as soon as it is proposed, and may have waited since somebody has looked.
    pub(super) fn reaches_most_of(&self, members: &Members) -> bool {
        members.most(|voter| !self.gone.contains(&voter.node))
    }

    pub(super) fn begin() -> Self {
        Self { turn: 1, ..Self::default() }
    }

    pub(super) fn process(&self, node: Node) -> u64 {
        self.processes.get(&node).copied().unwrap_or(0)
    }

    /// A process of a node is there. Letters for the one before are lost.
    pub(super) fn meet(&mut self, node: Node, process: u64) {
        self.gone.remove(&node);
        if self.processes.insert(node, process) != Some(process) {
            self.now.remove(&node);
            self.later.remove(&node);
        }
    }

    /// For a letter that promises nothing.
    pub(super) fn send(&mut self, letter: &Letter) {
        letter.put(self.now.entry(letter.to.node).or_default());
    }

    /// For a letter that says what is to be on the disk first.
    pub(super) fn send_later(&mut self, letter: &Letter) {
        letter.put(self.later.entry(letter.to.node).or_default());
    }

    /// Whether there is nothing to carry out.
    pub(super) fn is_empty(&self) -> bool {
        let has_letters = !self.now.is_empty() || !self.later.is_empty();
        self.batch.is_empty() && !has_letters && self.questions.is_empty() && self.unwritten.is_empty()
    }

    pub(super) fn end_turn(&mut self) -> Turn {
        let [now, later] = [std::mem::take(&mut self.now), std::mem::take(&mut self.later)].map(|letters| {
            let frame = |(to, pieces): (Node, Pieces)| Frame { to, process: self.process(to), pieces: pieces.end() };
            letters.into_iter().map(frame).collect()
        });
        let turn = Turn {
            frames: now,
            batch: std::mem::take(&mut self.batch),
            unwritten: Unwritten {
                turn: self.turn,
                frames: later,
                commits: std::mem::take(&mut self.later_commits).into_iter().collect(),
            },
            commits: std::mem::take(&mut self.commits).into_iter().collect(),
            questions: std::mem::take(&mut self.questions),
            events: std::mem::take(&mut self.events),
        };
        self.turn += 1;
        turn
    }
}
