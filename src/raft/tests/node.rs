//! A node: its disk, and its process while there is one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::super::group::Part;
use super::super::{Event, Frame, Groups, Members, Node, Question, Unwritten};
use super::mutations::Mutation;
use super::oracle::Oracle;
use crate::log::batch::LogChange;
use crate::log::memory::{MemoryDisk, Operation};
use crate::log::{
    Batch, Chunk, CommitError, Head, Keeping, Log, LogId, Opened, Options, Position, Promise, Range, SyncMode, Writer,
};
use crate::model::random::Random;

/// The members of a new group.
pub(super) fn founding(nodes: &[Node]) -> Members {
    let nodes: Vec<_> = nodes.iter().map(|node| (*node, "")).collect();
    Members::founding(1, &nodes)
}

/// Small files, so that they are flushed often.
const OPTIONS: Options = Options {
    sync: SyncMode::Always,
    wal_file_bytes: 8 * 1024,
    reserve_bytes: 0,
    segment_bytes: 16 * 1024,
    stream_bytes: 32 * 1024,
    keeping: Keeping { share_min: 30, stretch_min: 200, batch_min: 0 },
};
/// Beats without a sign of life before a node is gone.
const PATIENCE: u64 = 5;

/// A queue of a group that this node's process leads: what a machine would be.
#[derive(Debug)]
pub(super) struct Queue {
    next: u64,
    live: Vec<u64>,
}

/// Queues that a group has at a time.
const QUEUES: usize = 4;

/// What a process knows of another.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// Which process that is; 0 is none.
    life: u64,
    silent: u64,
    is_gone: bool,
}

impl Queue {
    fn turn(&mut self, log: LogId, records: &mut Batch, random: &mut Random) {
        let (bits, term) = (random.next_bits(), records.term());
        for _ in 0..(bits % 4).max(u64::from(self.next == 1)) {
            let head = Head {
                log,
                index: self.next,
                time: 1,
                deadline: u64::MAX,
                cost: 1,
                class: 0,
                transient: false,
                of_stream: false,
            };
            if !random.next_bits().is_multiple_of(4) || !records.append_again(&head) {
                // Large ones are not copied into batches.
                let most = if random.next_bits().is_multiple_of(32) { 20_000 } else { 900 };
                let filler = vec![7; (random.next_bits() % most) as usize];
                records.append(&head, &[&term.to_le_bytes(), &filler], &[]);
            }
            self.live.push(self.next);
            self.next += 1;
        }
        if bits & 64 > 0 && !self.live.is_empty() {
            let at = (bits >> 8) as usize % self.live.len();
            let (first, last) =
                if bits & 128 > 0 { (self.live[0], self.live[at]) } else { (self.live[at], self.live[at]) };
            records.settle(log, &[Range { first, last }]);
            self.live.retain(|index| !(first..=last).contains(index));
            records.delivered(log, last);
        }
    }
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) node: Node,
    pub(super) life: u64,
    pub(super) log: Log,
    writer: Writer,
    pub(super) groups: Groups,
    pub(super) journal: VecDeque<(Batch, Unwritten)>,
    pub(super) questions: Vec<Question>,
    /// Of each group that is led here, by their logs.
    pub(super) queues: BTreeMap<LogId, BTreeMap<LogId, Queue>>,
    peers: BTreeMap<Node, Peer>,
    checked: BTreeMap<LogId, u64>,
    mutation: Mutation,
}

/// The process has to end: a disk has failed.
#[derive(Debug)]
pub(super) struct Failed;

impl Process {
    pub(super) fn start(node: Node, life: u64, disk: &MemoryDisk, mutation: Mutation) -> Self {
        let Opened { log, writer, logs, reports } = Log::open(Arc::new(disk.clone()), OPTIONS).expect("the log opens");
        let losses = reports.iter().find(|report| report.severity == crate::log::Severity::Loss);
        assert_eq!(losses, None, "{node:?} has lost something");
        let mut groups = Groups::new(node, life);
        for (log, mut state) in logs.into_iter().filter_map(|log| Some((log.log, log.group?))) {
            if mutation == Mutation::ForgetsVotes {
                let term = state.terms.last().map_or(0, |start| start.term);
                state.promise = Promise { term, candidate: 0, ..state.promise };
            }
            groups.open(log, &state);
        }
        let (journal, questions, queues) = (VecDeque::new(), Vec::new(), BTreeMap::new());
        let (peers, checked) = (BTreeMap::new(), BTreeMap::new());
        Self { node, life, log, writer, groups, journal, questions, queues, peers, checked, mutation }
    }

    /// Ends a turn; what may leave at once.
    pub(super) fn end_turn(&mut self, oracle: &mut Oracle) -> Vec<Frame> {
        let turn = self.groups.end_turn();
        oracle.note(self.node, &turn.batch.changes);
        self.log.commit(&turn.commits);
        self.questions.extend(turn.questions);
        for event in turn.events {
            self.hear(event, oracle);
        }
        let mut frames = turn.frames;
        let mut unwritten = turn.unwritten;
        if self.mutation == Mutation::AnswersEarly {
            frames.append(&mut unwritten.frames);
        }
        if self.mutation == Mutation::CutsWhatLives {
            for change in &turn.batch.changes {
                if let LogChange::Cut { log, from } = change {
                    self.log.commit(&[(*log, *from)]);
                }
            }
        }
        let number = unwritten.turn;
        self.journal.push_back((turn.batch, unwritten));
        if self.mutation == Mutation::CountsUnwritten {
            self.groups.written(super::super::Written(number));
        }
        frames
    }

    fn hear(&mut self, event: Event, oracle: &mut Oracle) {
        match event {
            Event::Leads { log, .. } => {
                let (mut recovered, reports) = self.log.recover(log).expect("the disk works");
                assert_eq!(reports, []);
                if recovered.is_empty() {
                    // Whoever founds a group alone leads before the log has heard of it.
                    assert_eq!(oracle.committed(log), 0);
                    self.queues.insert(log, BTreeMap::new());
                    return;
                }
                let commit = recovered.remove(0).group.expect("a group's own log is the first").commit;
                self.committed(log, commit, oracle);
                let (state, mut queues) = (oracle.state(log, commit), BTreeMap::new());
                for found in recovered {
                    let members = |chunk: &Chunk| match &chunk.members {
                        Some(members) => members.clone(),
                        None => (chunk.first..=chunk.last).collect(),
                    };
                    let mut live: Vec<u64> = found.chunks.iter().flat_map(members).collect();
                    live.sort_unstable();
                    let expected = state.queues.get(&found.log).unwrap_or_else(|| panic!("{:?} is gone", found.log));
                    assert_eq!(
                        live,
                        expected.live.keys().copied().collect::<Vec<u64>>(),
                        "{:?} at {commit}",
                        found.log
                    );
                    assert_eq!((found.next_index, found.delivered), (expected.next, expected.delivered));
                    queues.insert(found.log, Queue { next: found.next_index, live });
                }
                assert!(state.queues.keys().eq(queues.keys()), "{log:?} at {commit}");
                self.queues.insert(log, queues);
            }
            Event::Committed { log, index } => self.committed(log, index, oracle),
            Event::Follows { log } => _ = self.queues.remove(&log),
        }
    }

    fn committed(&self, log: LogId, last: u64, oracle: &mut Oracle) {
        let group = &self.groups.groups[&log];
        for index in (oracle.committed(log) + 1).min(last)..=last {
            let term = group.term_of(index).expect("it is not long ago");
            oracle.commit(log, Position { term, index });
        }
    }

    /// A turn of the queues of a group that is led here. `serial` is a number that no queue has had.
    pub(super) fn client(&mut self, group: LogId, serial: u64, random: &mut Random) {
        let Some(queues) = self.queues.get_mut(&group) else { return };
        let mut records = Batch::default();
        if self.groups.prepare(group, &mut records).is_err() {
            return;
        }
        if queues.len() < QUEUES {
            queues.insert(LogId(group.0 + serial), Queue { next: 1, live: Vec::new() });
        }
        let mut gone = None;
        for (log, queue) in queues.iter_mut() {
            if gone.is_none() && random.next_bits().is_multiple_of(64) {
                records.drop_log(*log);
                gone = Some(*log);
            } else if random.next_bits().is_multiple_of(2) || queue.next == 1 {
                queue.turn(*log, &mut records, random);
            }
        }
        queues.retain(|log, _| gone != Some(*log));
        self.groups.propose(group, records.term(), &[&records]).expect("it was prepared in this turn");
    }

    /// Whether clients may send more: what is not committed stays in the WAL, and only their credit bounds that.
    pub(super) fn has_credit(&self, group: LogId) -> bool {
        self.groups.groups.get(&group).is_none_or(|group| group.last - group.commit < 160)
    }

    /// Writes what waits, with one write and one sync.
    pub(super) fn write(&mut self, oracle: &mut Oracle) -> Result<Vec<Frame>, Failed> {
        let batches: Vec<&Batch> = self.journal.iter().map(|(batch, _)| batch).collect();
        let committed = match self.writer.commit(&batches) {
            Ok(committed) => committed,
            Err(CommitError::Full) => {
                self.maintain()?;
                return Ok(Vec::new());
            }
            Err(_) => return Err(Failed),
        };
        let mut frames = Vec::new();
        for (_, unwritten) in self.journal.drain(..) {
            let (more, written) = unwritten.open(&committed, &self.log);
            frames.extend(more);
            self.groups.written(written);
        }
        if self.mutation == Mutation::CommitsEarly {
            let logs: Vec<(LogId, u64)> = self.groups.groups.keys().map(|log| (*log, u64::MAX)).collect();
            self.log.commit(&logs);
        }
        frames.extend(self.end_turn(oracle));
        Ok(frames)
    }

    /// A write of which nobody hears whether it was done: the process dies of it.
    pub(super) fn fail_to_write(&mut self, disk: &MemoryDisk) {
        disk.fail_next(Operation::Sync, std::io::ErrorKind::Other, 0);
        let batches: Vec<&Batch> = self.journal.iter().map(|(batch, _)| batch).collect();
        let _ = self.writer.commit(&batches);
    }

    pub(super) fn maintain(&mut self) -> Result<(), Failed> {
        for _ in 0..4 {
            let done = self.log.maintain().map_err(|_| Failed)?;
            assert_eq!(done.reports, []);
            if !done.worked {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn seal(&self) {
        self.log.seal();
    }

    pub(super) fn ask(&mut self, at: usize, bytes_max: usize) {
        let answer = self.questions.swap_remove(at).ask_for(&self.log, bytes_max).expect("the disk works");
        self.groups.answered(answer);
    }

    pub(super) fn receive(&mut self, frame: &[u8]) {
        self.groups.receive(Bytes::copy_from_slice(frame)).expect("frames are whole");
    }

    /// Time passes; `heard` are the processes that this one hears.
    pub(super) fn beat(&mut self, heard: &[(Node, Option<u64>)]) {
        self.groups.look_at(&self.log);
        for (node, life) in heard {
            let peer = self.peers.entry(*node).or_default();
            match life {
                Some(life) => {
                    if peer.life != *life && peer.life > 0 {
                        self.groups.gone(*node);
                    }
                    if peer.life != *life || peer.is_gone {
                        self.groups.back(*node, *life);
                    }
                    *peer = Peer { life: *life, silent: 0, is_gone: false };
                }
                None => {
                    peer.silent += 1;
                    if peer.silent > PATIENCE && !peer.is_gone {
                        peer.is_gone = true;
                        self.groups.gone(*node);
                    }
                }
            }
        }
        self.groups.beat();
    }

    pub(super) fn check(&mut self, oracle: &mut Oracle) {
        for (log, group) in &self.groups.groups {
            if matches!(group.part, Part::Leader(_)) {
                oracle.leads(*log, group.promise.term, self.node);
            }
            oracle.check(self.node, &self.log, *log, self.checked.entry(*log).or_default());
        }
        self.checked.retain(|log, _| self.groups.groups.contains_key(log));
    }

    /// Each file may have all that is not committed once more, which nothing holds back here.
    pub(super) fn check_wal(&self, bytes_max: u64) {
        let (files, usage) = (self.log.wal_files(), self.log.usage());
        assert!(files <= 7 && usage.wal <= bytes_max, "the WAL grows: {files} files, {usage:?}");
    }
}
