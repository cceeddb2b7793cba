//! What the log knows of groups: sets of logs that several nodes keep alike. What changes such logs is written as *proposals*,
//! one after the other. A proposal is in the WAL like everything else, but what it does to the index (what lives, what is
//! settled, what was delivered) is done when it is committed. Until then it can be read back, and cut off again.
//!
//! A proposal's place is its index among the proposals; entries have indexes of their own in their logs. When a WAL file is
//! flushed, what is left of its proposals is their outcome, and the checkpoint of the group's own log says which proposal was
//! the last: the group's *base*.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::batch::{Batch, LogChange, Range};
use super::entry::{Header, LogId, RecordKind};
use super::index::Index;
use super::inherited::Inherited;
use super::outcome::{LogOutcome, Outcome};
use super::proposal::Proposal;
use super::wal::BatchPlace;

/// Terms remembered of a group: a member that was away for longer than so many elections is told less well what it has.
const TERMS_MAX: usize = 64;

/// A place among a group's proposals. Of two logs the one with the greater last position has all that is committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    /// From 1.
    pub index: u64,
}

/// What a member may not forget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The highest that it knows.
    pub term: u64,
    /// Whom it voted for in that term; 0 is nobody.
    pub candidate: u64,
    /// The proposal that took it in. Those before it, which it gets first, may speak of the same node with an earlier disk. May be 0 once
    /// that proposal is here.
    pub admission: u64,
}

impl Promise {
    /// Of a member that has all there is and has not voted.
    #[must_use]
    pub fn of_term(term: u64) -> Self {
        Self { term, ..Self::default() }
    }
}

/// What is known of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    pub promise: Promise,
    /// Of the proposals up to here only the outcome is left.
    pub base: Position,
    pub last: u64,
    /// Proposals up to here have changed the log.
    pub commit: u64,
    /// Where terms begin, ascending.
    pub terms: Vec<Position>,
    /// Who belongs to the group, with the proposal that said so: that at the base, and all behind it.
    pub members: Vec<(u64, Bytes)>,
    /// Something is lost: the member may have broken a promise, and must not be asked for votes.
    pub is_broken: bool,
    /// Segments below this number have nothing of the log, but of one that had its number before.
    pub(super) born: u64,
}

impl GroupState {
    /// Of a group that has nothing yet.
    #[must_use]
    pub fn founded(members: Bytes) -> Self {
        Self { members: vec![(0, members)], ..Self::default() }
    }

    /// Whether the proposal that took this member in is yet to come.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.last < self.promise.admission
    }

    /// Who belongs to the group, as far as this member knows. Nobody while it joins: who did before that is of no concern to it.
    #[must_use]
    pub fn present_members(&self) -> &[u8] {
        self.members.last().filter(|_| !self.is_joining()).map_or(&[], |(_, members)| members)
    }

    /// The term of a proposal; none when it is too long ago or not there.
    #[must_use]
    pub fn term_of(&self, index: u64) -> Option<u64> {
        term_of(&self.terms, index).filter(|_| index <= self.last)
    }
}

/// The term of a proposal, by where terms begin.
#[must_use]
pub fn term_of(terms: &[Position], index: u64) -> Option<u64> {
    let behind = terms.partition_point(|start| start.index <= index);
    terms.get(behind.checked_sub(1)?).map(|start| start.term)
}

/// Where in the WAL something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// The file's sequence number.
    pub(super) file: u64,
    pub(super) batch: BatchPlace,
}

/// A proposal that is in the WAL.
#[derive(Debug)]
pub(super) struct Placed {
    pub(super) position: Position,
    pub(super) place: Place,
    /// The entries it has. A log may be there more than once.
    pub(super) entries: Box<[(LogId, Range)]>,
    /// What it does once it is committed.
    changes: Box<[LogChange]>,
}

/// A proposal as the index hears of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proposed {
    pub(crate) log: LogId,
    pub(crate) position: Position,
    /// Committed for sure when it was written; all that there is for a group of one.
    pub(crate) commit: u64,
    /// How many of the changes behind this one belong to it.
    pub(crate) changes: usize,
}

/// What is lost in the WAL, as far as it has been read.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// Grows wherever a record may be missing.
    pub(super) places: u64,
    /// Proposals that are there, and of no use for that.
    left_out: u64,
}

/// A proposal behind a gap.
#[derive(Debug)]
struct Beyond {
    proposed: Proposed,
    changes: Box<[LogChange]>,
    place: Place,
    /// Something may be missing between it and the one before, also where their indexes follow each other: a cut.
    follows_gap: bool,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) known: GroupState,
    /// What is said to be committed, here or not.
    told: u64,
    /// Proposals before this one are not all there.
    pub(super) complete_from: u64,
    /// Ascending.
    pub(super) tail: VecDeque<Placed>,
    /// Entries that came without proposals.
    pub(super) staged: Vec<(Place, LogId, Range)>,
    pub(super) inherited: Option<Box<Inherited>>,
    /// Proposals are missing that a cut will make good.
    has_gap: bool,
    /// Those that were read behind it, or behind damage, until the WAL has been read.
    beyond: Vec<Beyond>,
    /// [`Gaps::places`] as of the last of them.
    gaps_seen: u64,
    /// Committed, as is known once the WAL has been read.
    later: u64,
}

impl Group {
    /// Where the WAL has its committed entries, with those that came without a proposal.
    pub(super) fn committed(&self) -> impl Iterator<Item = (Place, LogId, Range)> {
        let committed = self.tail.iter().filter(|placed| placed.position.index <= self.known.commit);
        let proposed =
            committed.flat_map(|placed| placed.entries.iter().map(|(log, range)| (placed.place, *log, *range)));
        proposed.chain(self.staged.iter().copied())
    }

    /// As a checkpoint has it. What was committed then is in the WAL as well; it is not told from what is void before all of
    /// that is read.
    pub(super) fn recovered(known: GroupState) -> Self {
        let (later, commit) = (known.commit, known.base.index);
        Self { complete_from: commit + 1, known: GroupState { commit, ..known }, later, ..Self::default() }
    }

    /// Whether nothing is known of later proposals than those that are here.
    #[cfg(test)]
    pub(super) fn is_exact(&self) -> bool {
        self.told.max(self.later) <= self.known.commit
    }

    /// Bytes of memory that it takes.
    pub(super) fn memory(&self) -> usize {
        let lists = self.known.terms.capacity() * size_of::<Position>() + self.staged.capacity() * 64;
        let entries: usize = self.tail.iter().map(|placed| placed.entries.len()).sum();
        let tail = self.tail.capacity() * size_of::<Placed>() + entries * size_of::<(LogId, Range)>();
        size_of::<Self>() + lists + tail + self.inherited.as_ref().map_or(0, |inherited| inherited.memory())
    }

    /// Whether proposals in a file, or in one before it, wait for their commit.
    pub(super) fn is_waiting_in(&self, file: u64) -> bool {
        let next = self.tail.partition_point(|placed| placed.position.index <= self.known.commit);
        !self.known.is_broken && self.tail.range(next..).any(|placed| placed.place.file <= file)
    }

    /// What the proposals will do that are not committed yet, in their order.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &LogChange> {
        self.tail.iter().flat_map(|placed| &placed.changes)
    }

    /// The entries of proposals in a file, or in one before it.
    pub(super) fn entries_in(&self, file: u64) -> impl Iterator<Item = (LogId, Range)> {
        let inside = self.tail.iter().take_while(move |placed| placed.place.file <= file);
        inside.flat_map(|placed| placed.entries.iter().copied())
    }

    /// Where terms begin, for all proposals in the WAL that hold. One that has another term by this is void.
    pub(super) fn valid_terms(&self) -> Vec<Position> {
        let none_behind = |index: u64| Position { term: u64::MAX, index: index + 1 };
        // An outcome brings the terms that the leader remembers, and this member may have been away for longer.
        let remembered = self.known.terms.first().map_or(u64::MAX, |start| start.index);
        let earlier = self.tail.iter().map(|placed| placed.position).take_while(|it| it.index < remembered);
        let earlier = earlier.flat_map(|position| [position, none_behind(position.index)]);
        // What was cut off behind the last one has no term either, as long as nothing took its place.
        earlier.chain(self.known.terms.iter().copied()).chain([none_behind(self.known.last)]).collect()
    }

    /// What a checkpoint says when everything in WAL files up to `file` is in segments.
    pub(super) fn at(&self, file: u64) -> GroupState {
        let inside = self.tail.iter().take_while(|placed| placed.place.file <= file);
        let base = inside.last().map_or(self.known.base, |placed| placed.position);
        let mut state = GroupState { base, last: base.index, ..self.known.clone() };
        state.terms.retain(|start| start.index <= base.index);
        let current = state.members.partition_point(|(index, _)| *index <= base.index);
        state.members.truncate(current);
        state.members.drain(..current.saturating_sub(1));
        state
    }

    /// WAL files up to this one are flushed.
    pub(super) fn flushed(&mut self, file: u64) {
        let inside = self.tail.iter().take_while(|placed| placed.place.file <= file).count();
        if let Some(last) = self.tail.drain(..inside).next_back() {
            self.known.base = last.position;
        }
        self.staged.retain(|(place, ..)| place.file > file);
        self.inherited.take_if(|inherited| inherited.last_file <= file);
        let current = self.known.members.partition_point(|(index, _)| *index <= self.known.base.index);
        self.known.members.drain(..current.saturating_sub(1));
        let old = self.known.terms.partition_point(|start| start.index <= self.known.base.index).saturating_sub(1);
        self.known.terms.drain(..old.min(self.known.terms.len().saturating_sub(TERMS_MAX)));
        if self.tail.is_empty() && self.staged.is_empty() {
            (self.tail, self.staged) = (VecDeque::new(), Vec::new());
        }
    }

    fn note(&mut self, position: Position) {
        self.known.last = position.index;
        if self.known.terms.last().is_none_or(|start| start.term != position.term) {
            self.known.terms.push(position);
        }
    }
}

/// What records of groups do to the index.
impl Index {
    /// What is known of a group, by its own log.
    pub(super) fn group(&self, log: LogId) -> Option<&Group> {
        self.logs.get(&log)?.group.as_deref()
    }

    /// Keeps what was read of a group's part of the WAL, which has not been flushed since.
    pub(super) fn inherit(&mut self, log: LogId, mut inherited: Inherited) {
        let Some(group) = self.logs.get_mut(&log).and_then(|state| state.group.as_mut()) else { return };
        let last =
            group.tail.back().map(|placed| placed.place.file).max(group.staged.last().map(|(place, ..)| place.file));
        inherited.last_file = last.unwrap_or_default();
        group.inherited = Some(Box::new(inherited));
    }

    /// Whether several nodes keep a log alike.
    pub(super) fn is_grouped(&self, log: LogId) -> bool {
        self.has_groups && self.group(log.group()).is_some()
    }

    /// The logs that a group has, its own too, ascending.
    pub(super) fn logs_of_group(&self, group: LogId) -> Vec<LogId> {
        let mut logs: Vec<LogId> = self.logs.keys().copied().filter(|log| log.group() == group).collect();
        logs.sort_unstable();
        logs
    }

    fn group_mut(&mut self, log: LogId) -> &mut Group {
        assert!(log.group() == log, "{log:?} is no group's own log");
        self.touched.entry(log).or_default();
        if self.group(log).is_none() {
            self.has_groups = true;
            // It may be founded on what this node has had alone.
            let has_logs = self.logs.keys().any(|other| other.group() == log);
            let newest = self.segments.keys().next_back().filter(|_| !has_logs);
            let known = GroupState { born: newest.map_or(0, |newest| newest + 1), ..GroupState::default() };
            self.logs.entry(log).or_default().group = Some(Box::new(Group { known, ..Group::default() }));
        }
        self.logs.entry(log).or_default().group.as_deref_mut().expect("it is there by now")
    }

    /// Takes in what one batch says.
    pub(super) fn apply_all(&mut self, changes: &[LogChange], place: Place) {
        let mut rest = changes;
        while let Some((change, behind)) = rest.split_first() {
            rest = behind;
            if let LogChange::Proposed(proposed) = change {
                let (own, behind) = rest.split_at(proposed.changes.min(rest.len()));
                self.propose(proposed, own, place);
                rest = behind;
                continue;
            }
            if let LogChange::Installed { log, outcome } = change {
                self.close_gap(*log);
                self.install_outcome(*log, outcome, place);
                continue;
            }
            if let LogChange::Appended { log, range, .. } = change
                && self.has_groups
                && let group = log.group()
                && self.group(group).is_some()
            {
                // They come when all proposals before are committed, and only then.
                self.close_gap(group);
                let last = self.group_mut(group).known.last;
                self.commit(group, last);
                self.group_mut(group).staged.push((place, *log, *range));
            }
            self.apply(change);
        }
    }

    fn propose(&mut self, proposed: &Proposed, changes: &[LogChange], place: Place) {
        let gaps = self.gaps.places;
        let group = self.group_mut(proposed.log);
        if gaps == 0 && proposed.position.index == group.known.last + 1 {
            group.beyond.clear();
            return self.append_proposal(proposed, changes, place);
        }
        // Only when the log is opened: something is damaged, or what was written again later was flushed where it was first.
        group.has_gap = true;
        let follows_gap = std::mem::replace(&mut group.gaps_seen, gaps) != gaps;
        group.beyond.push(Beyond { proposed: *proposed, changes: changes.into(), place, follows_gap });
        self.touch(changes);
    }

    /// The next one.
    fn append_proposal(&mut self, proposed: &Proposed, changes: &[LogChange], place: Place) {
        let Proposed { log, position, commit, .. } = *proposed;
        let group = self.group_mut(log);
        group.note(position);
        group.told = group.told.max(commit);
        let mut entries: Vec<(LogId, Range)> = Vec::new();
        for change in changes {
            if let LogChange::Appended { log, range, .. } = change {
                match entries.last_mut().filter(|(other, _)| other == log) {
                    Some((_, entries)) => entries.last = range.last,
                    None => entries.push((*log, *range)),
                }
            } else if let LogChange::Members { members, .. } = change {
                group.known.members.push((position.index, members.clone()));
            }
        }
        let is_committed = group.known.commit + 1 == position.index && position.index <= group.told;
        let waiting = if is_committed { Box::default() } else { changes.into() };
        group.tail.push_back(Placed { position, place, entries: entries.into(), changes: waiting });
        if is_committed {
            group.known.commit = position.index;
            changes.iter().for_each(|change| self.apply_committed(change));
            if position.index > commit {
                self.unnoted.insert(log, ());
            }
        } else {
            self.touch(changes);
        }
    }

    /// After the WAL was read: takes in the proposals behind what is lost, since this node may be the last to have them. How many are left out.
    pub(super) fn go_beyond_gaps(&mut self) -> u64 {
        let groups: Vec<LogId> = self.logs.keys().copied().filter(|log| self.group(*log).is_some()).collect();
        for log in groups {
            if let Some(later) = self.group(log).filter(|group| !group.beyond.is_empty()).map(|group| group.later) {
                self.go_beyond_gap(log, later);
            }
        }
        std::mem::take(&mut self.gaps).left_out
    }

    /// The same before the end, where it turns out that all proposals so far are committed.
    fn close_gap(&mut self, log: LogId) {
        if self.gaps.places > 0 {
            self.go_beyond_gap(log, u64::MAX);
        } else {
            self.group_mut(log).beyond.clear();
        }
    }

    /// Goes on only behind lost proposals that were committed: others may have been cut off. At the end so many are.
    fn go_beyond_gap(&mut self, log: LogId, committed: u64) {
        let group = self.group_mut(log);
        group.known.is_broken = true;
        let beyond = std::mem::take(&mut group.beyond);
        let commits = known_commits(&beyond, committed);
        for (Beyond { proposed, changes, place, follows_gap }, committed) in beyond.into_iter().zip(commits) {
            let (Position { term, index }, known) = (proposed.position, &self.group_mut(log).known);
            if known.term_of(index) == Some(term) {
                continue;
            }
            let is_next = index == known.last + 1;
            if index <= known.last || (follows_gap || !is_next) && known.term_of(known.last) != Some(term) {
                self.distrust(log);
            }
            let last = self.group_mut(log).known.last;
            if index <= last || index > last + 1 && committed < index - 1 {
                self.gaps.left_out += 1;
                continue;
            }
            if index > last + 1 {
                self.commit(log, last);
                let group = self.group_mut(log);
                // What was there in another term is void.
                group.note(Position { term, index: last + 1 });
                (group.known.last, group.known.commit, group.complete_from) = (index - 1, index - 1, index);
            }
            self.append_proposal(&proposed, &changes, place);
        }
        // Those that wait for their commit follow each other.
        self.group_mut(log).has_gap = false;
    }

    /// Another term has begun unseen, and may have cut off what is not known to be committed.
    fn distrust(&mut self, log: LogId) {
        self.commit(log, 0);
        let GroupState { last, commit, .. } = self.group_mut(log).known;
        self.gaps.left_out += last - commit;
        self.cut(log, commit + 1);
    }

    /// Checkpoints of the logs that proposals change are due when the file is flushed that has the proposals, whichever is
    /// written when they are committed.
    fn touch(&mut self, changes: &[LogChange]) {
        for log in changes.iter().filter_map(LogChange::log) {
            self.touched.entry(log).or_default();
        }
    }

    /// Proposals were written again: they are somewhere else now.
    pub(super) fn move_proposals(&mut self, changes: &[LogChange], place: Place) {
        self.touch(changes);
        for change in changes {
            let LogChange::Proposed(Proposed { log, position, .. }) = change else { continue };
            let group = self.group_mut(*log);
            let at = group.tail.partition_point(|placed| placed.position.index < position.index);
            if let Some(placed) = group.tail.get_mut(at).filter(|placed| placed.position == *position) {
                placed.place = place;
            }
        }
    }

    /// Proposals up to `index` are committed. Those that are not here yet are when they come.
    pub(super) fn commit(&mut self, log: LogId, index: u64) {
        let Some(group) = self.logs.get_mut(&log).and_then(|state| state.group.as_deref_mut()) else { return };
        group.told = group.told.max(index);
        let mut committed = Vec::new();
        let first = group.tail.partition_point(|placed| placed.position.index <= group.known.commit);
        for placed in group.tail.range_mut(first..).take_while(|placed| placed.position.index <= group.told) {
            group.known.commit = placed.position.index;
            committed.push(std::mem::take(&mut placed.changes));
        }
        if !committed.is_empty() {
            self.unnoted.insert(log, ());
            committed.iter().flatten().for_each(|change| self.apply_committed(change));
        }
    }

    fn apply_committed(&mut self, change: &LogChange) {
        // Who belongs to a group holds as soon as it is written.
        if !matches!(change, LogChange::Members { .. }) {
            self.apply(change);
        }
    }

    /// Proposals from an index on are void.
    pub(super) fn cut(&mut self, log: LogId, from: u64) {
        let group = self.group_mut(log);
        assert!(from > group.known.commit, "what is committed is not cut: {from} of {log:?}");
        let kept = group.tail.partition_point(|placed| placed.position.index < from);
        let is_void = |it: &Beyond| it.proposed.position.index >= from;
        if group.beyond.iter().any(|it| is_void(it) && it.follows_gap) {
            // The next one does in its place.
            group.gaps_seen = 0;
        }
        let beyond = group.beyond.extract_if(.., |it| is_void(it)).map(|it| it.place);
        let places: Vec<Place> = group.tail.drain(kept..).map(|placed| placed.place).chain(beyond).collect();
        if from <= group.known.last + 1 {
            group.has_gap = false;
            group.known.last = from - 1;
        }
        group.known.terms.retain(|start| start.index < from);
        group.known.members.retain(|(index, _)| *index < from);
        for Place { file, batch } in places {
            self.with_void.entry(file).or_default().insert(batch.offset);
        }
    }

    /// Something is lost that the group relies on.
    pub(super) fn give_up(&mut self, log: LogId) {
        self.group_mut(log).known.is_broken = true;
    }

    /// What is left is all that the group has.
    pub(super) fn accept_losses(&mut self, log: LogId) {
        let group = self.group_mut(log);
        (group.known.is_broken, group.has_gap) = (false, false);
        self.unnoted.insert(log, ());
        self.forget_later_commits(log);
    }

    /// The group goes on from what is here: the proposals that were committed behind that never come, and others get their indexes.
    pub(super) fn forget_later_commits(&mut self, log: LogId) {
        if let Some(group) = self.logs.get_mut(&log).and_then(|state| state.group.as_deref_mut()) {
            group.told = group.told.min(group.known.last);
        }
    }

    pub(super) fn promise(&mut self, log: LogId, promise: Promise) {
        self.group_mut(log).known.promise = promise;
    }

    pub(super) fn found(&mut self, log: LogId, members: &Bytes) {
        self.group_mut(log).known.members = vec![(0, members.clone())];
    }

    /// The group's logs become what they are elsewhere. Their entries up to there have come before.
    pub(super) fn install_outcome(&mut self, log: LogId, outcome: &Outcome, place: Place) {
        self.commit(log, self.group(log).map_or(0, |group| group.known.last));
        for other in self.logs_of_group(log) {
            if other != log && !outcome.logs.contains_key(&other) {
                self.drop_log(other);
            }
        }
        for (other, there) in &outcome.logs {
            // The proposal that would begin it may turn out void.
            if !self.logs.contains_key(other) && *there == LogOutcome::default() {
                continue;
            }
            let state = self.logs.entry(*other).or_default();
            let mut dead = &state.live - &there.live;
            dead.remove_range(there.through + 1..);
            state.next_index = state.next_index.max(there.through + 1);
            state.delivered = there.delivered;
            self.touched.entry(*other).or_default();
            if let Some(files) = &mut state.files {
                files.filed.dead = files.filed.dead.max(there.dead());
            }
            runs(dead.iter()).for_each(|range| self.settle(*other, range));
        }
        let group = self.group_mut(log);
        group.known.terms.clone_from(&outcome.terms);
        group.known.members.push((outcome.base.index, outcome.members.clone()));
        (group.known.last, group.known.commit) = (outcome.base.index, outcome.base.index);
        group.complete_from = outcome.base.index + 1;
        group.told = group.told.max(outcome.settled);
        group.has_gap = false;
        // None of them is here, but the logs have had them.
        let last = |through| Range { first: through, last: through };
        let entries = outcome.logs.iter().filter(|(_, there)| there.through > 0);
        let entries = entries.map(|(log, there)| (*log, last(there.through))).collect();
        group.tail.push_back(Placed { position: outcome.base, place, entries, changes: Box::default() });
        self.unnoted.insert(log, ());
    }

    /// Whether a record that is of no proposal concerns a group.
    pub(super) fn is_of_group(&self, header: &Header) -> bool {
        match header.kind {
            RecordKind::Promise | RecordKind::Members | RecordKind::Cut | RecordKind::Installed => true,
            RecordKind::Entry | RecordKind::Again => self.is_grouped(header.head.log),
            RecordKind::Settled | RecordKind::Delivered => false,
            RecordKind::Dropped | RecordKind::Proposal | RecordKind::Reference | RecordKind::Payload => false,
        }
    }

    /// Whether a record cuts off what is committed: something that came before it is lost.
    pub(super) fn contradicts(&self, header: &Header) -> bool {
        let commit = self.group(header.head.log).map_or(0, |group| group.known.commit);
        header.kind == RecordKind::Cut && header.head.index <= commit
    }

    /// The proposals that were read and are not committed, to be written again.
    pub(super) fn uncommitted(&mut self, read: &BTreeMap<(LogId, Position), Proposal>) -> Batch {
        let mut batch = Batch::default();
        for (log, state) in &mut self.logs {
            let Some(group) = state.group.as_deref_mut() else { continue };
            let waiting = group.tail.iter().filter(|placed| placed.position.index > group.known.commit);
            let waiting: Option<Vec<&Proposal>> = waiting.map(|placed| read.get(&(*log, placed.position))).collect();
            let waiting = waiting.unwrap_or_default();
            let are_all = waiting.len() as u64 == group.known.last.saturating_sub(group.known.commit);
            group.known.is_broken |= !are_all;
            // Also where something else is lost: they may have been confirmed, and this node may be the last that has them.
            if !waiting.is_empty() && are_all && !group.has_gap {
                batch.cut(*log, group.known.commit + 1);
                waiting.into_iter().for_each(|proposal| batch.propose(*log, proposal));
            }
        }
        batch
    }

    /// WAL files up to this one are flushed.
    pub(super) fn groups_flushed(&mut self, touched: &[(LogId, u64)], file: u64) {
        for (log, _) in touched {
            if let Some(group) = self.logs.get_mut(log).and_then(|state| state.group.as_deref_mut()) {
                group.flushed(file);
            }
        }
        self.with_void.remove(&file);
    }

    /// After the WAL was read: commits what the checkpoints knew to be committed.
    ///
    /// Marks groups whose proposals do not follow each other; and all, when something was lost that may have been theirs.
    pub(super) fn check_groups(&mut self, is_lost: bool) {
        let mut later = Vec::new();
        for (log, state) in &mut self.logs {
            let Some(group) = state.group.as_deref_mut() else { continue };
            group.known.is_broken |= is_lost || group.has_gap || group.known.last < group.later;
            later.push((*log, group.later));
        }
        later.iter().for_each(|(log, commit)| self.commit(*log, *commit));
    }
}

/// For each, up to where the log that it was part of is known to be committed; `last` for that of the last one.
fn known_commits(beyond: &[Beyond], last: u64) -> Vec<u64> {
    let (mut commits, mut commit, mut next) = (vec![0; beyond.len()], last, None::<&Beyond>);
    for (at, this) in beyond.iter().enumerate().rev() {
        let is_parted = |next: &Beyond| next.follows_gap && next.proposed.position.term != this.proposed.position.term;
        commit = this.proposed.commit.max(if next.replace(this).is_some_and(is_parted) { 0 } else { commit });
        commits[at] = commit;
    }
    commits
}

/// Ascending indexes as ranges.
fn runs(mut indexes: impl Iterator<Item = u64>) -> impl Iterator<Item = Range> {
    let mut next = indexes.next();
    std::iter::from_fn(move || {
        let first = next?;
        let mut last = first;
        next = indexes.next();
        while next == Some(last + 1) {
            last += 1;
            next = indexes.next();
        }
        Some(Range { first, last })
    })
}
