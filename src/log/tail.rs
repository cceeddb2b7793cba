//! What only the WAL has of groups, read while the log runs: proposals for members that lack them, entries for a leader that
//! is new. And what brings a member forward that lacks more than that.

use std::collections::BTreeMap;

use bytes::Bytes;
use roaring::RoaringTreemap;

use super::abridged;
use super::batch::{Batch, Range};
use super::chunks::{self, chunks_of};
use super::entry::{HEADER_LENGTH, Head, Header, LogId, RecordKind, Stored, put_record};
use super::facade::Log;
use super::group::{GroupState, Place, Position, Promise};
use super::index::{Extent, Index};
use super::inherited::Inherited;
use super::outcome::{LogOutcome, NextEntries, Outcome};
use super::proposal::{Assembled, Assembly, Proposal};
use super::repair::Excerpt;
use super::segment::{self, StreamFile};
use super::sharers::Sharers;
use super::state::{Full, Shared, State};
use super::stream::Cache;
use super::wal::{self, WalFile};
use super::{CommitError, LogError, RecoveredLog, Report, Severity, adopt, mending};

/// Proposals looked at for one read.
const PROPOSALS_MAX: usize = 4096;
/// Of one piece.
const PORTIONS_MAX: usize = 8;
/// Deaths are one of so many bytes that a member is filled with, at most.
const DEATHS_SHARE: u64 = 64;

/// Entries of a log, and the file that has them if it is one of a stream's own.
type Wanted = (LogId, Range, Option<StreamFile>);

/// Entries that are read in one way.
enum Portion {
    Whole(Vec<Wanted>),
    Shared(Sharers),
}

/// What is sent to a member at once, and what it lacks then.
pub(super) struct Piece {
    pub(super) records: Vec<u8>,
    pub(super) next: NextEntries,
}

/// What a member needs next.
#[derive(Clone, Debug, PartialEq)]
pub enum Missing {
    /// Proposals that follow what it has, one behind the other.
    Proposals(Vec<Proposal>),
    /// The proposals are gone, and it is not known which entries the member has.
    Question,
    /// Records of entries that live and that it does not have, perhaps behind the deaths of some that it has; and what it lacks then.
    Entries { records: Bytes, next: NextEntries },
    /// All entries are there: what else there is to know.
    Outcome(Box<Outcome>),
}

/// Groups, as their members ask for them.
impl Log {
    /// Proposals up to these indexes are committed.
    pub fn commit(&self, commits: &[(LogId, u64)]) {
        let mut state = self.shared().state.lock();
        commits.iter().for_each(|(log, index)| state.index.commit(*log, *index));
        state.wal.is_blocked = false;
    }

    /// What is known of a group; none for another log.
    #[must_use]
    pub fn group(&self, log: LogId) -> Option<GroupState> {
        self.shared().state.lock().index.group(log).map(|group| group.known.clone())
    }

    /// Whether any committed entry of a log from `first` on lives no more.
    #[must_use]
    pub fn lacks_any(&self, log: LogId, first: u64) -> bool {
        let state = self.shared().state.lock();
        state.index.logs.get(&log).is_some_and(|known| {
            first < known.next_index && known.live.range_cardinality(first..known.next_index) < known.next_index - first
        })
    }

    /// Of each log of a group, the first entry that it does not have.
    #[must_use]
    pub fn next_entries(&self, group: LogId) -> NextEntries {
        let until_deaths = self.room_for_dead();
        let state = self.shared().state.lock();
        let next = |log| (log, state.index.logs.get(&log).map_or(1, |state| state.next_index.max(1)));
        let logs = state.index.logs_of_group(group).into_iter().map(next).collect();
        NextEntries { logs, shares: true, series: true, until_deaths }
    }

    /// How many of so many bytes that are written now will get into segments, going by the last flush.
    #[must_use]
    pub fn surviving(&self, bytes: u64) -> u64 {
        bytes / 100 * (100 - self.shared().state.lock().wal.dropped_percent)
    }

    /// Whether a group that was dropped can begin anew under its number.
    #[must_use]
    pub fn is_forgotten(&self, group: LogId) -> bool {
        let state = self.shared().state.lock();
        let is_its = |log: &LogId| log.group() == group;
        let is_touched = |full: &Full| full.touched.keys().any(is_its);
        let index = &state.index;
        !index.logs.keys().chain(index.dropped_files.keys()).any(is_its)
            && !index.touched.keys().any(is_its)
            && !state.wal.full.iter().any(is_touched)
    }

    /// What a member of a group needs that has all proposals up to `after`, and all entries before `next` if that is known: about
    /// `bytes_max` of it, and at least one proposal or chunk.
    ///
    /// # Errors
    ///
    /// When the disk refuses.
    pub fn missing(
        &self,
        group: LogId,
        after: u64,
        next: Option<&NextEntries>,
        bytes_max: usize,
    ) -> Result<Option<Missing>, LogError> {
        let found = proposals(self.shared(), group, after + 1, bytes_max);
        match found.map_err(|error| self.shared().await_mending(error)) {
            Ok(Some(proposals)) => return Ok(Some(Missing::Proposals(proposals))),
            // The question tells it which of its last proposals hold: until then it could not say whether it has what is damaged here.
            Err(LogError::Damaged { are_there: false, .. }) if next.is_none() => {}
            Err(error) => return Err(error),
            Ok(None) => {}
        }
        self.seal_outcome(group);
        let Some(next) = next else { return Ok(Some(Missing::Question)) };
        let state = self.shared().state.lock();
        let Some(mut portion) = state.index.portion(group, next, bytes_max) else {
            return Ok(state.outcome(group).map(Missing::Outcome));
        };
        drop(state);
        let mut piece = Piece { records: Vec::new(), next: next.clone() };
        if next.series && next.until_deaths == 0 {
            piece.records = self.deaths(group, next);
            let share = DEATHS_SHARE * piece.records.len() as u64;
            piece.next.until_deaths = self.shared().options.wal_file_bytes.max(share);
        }
        // Each piece waits for a turn of the leader, however small it is.
        let (deaths, mut room) = (piece.records.len(), bytes_max);
        for _ in 0..PORTIONS_MAX {
            match portion {
                Portion::Whole(wanted) => self.add_whole(&mut piece, wanted, room)?,
                Portion::Shared(sharers) => self.add_shared(&mut piece, &sharers, room)?,
            }
            room = bytes_max.saturating_sub(piece.records.len() - deaths);
            let more = || self.shared().state.lock().index.portion(group, &piece.next, room);
            let Some(more) = (room > bytes_max / 2).then(more).flatten() else { break };
            portion = more;
        }
        let Piece { records, mut next } = piece;
        next.until_deaths = next.until_deaths.saturating_sub(records.len() as u64);
        Ok(Some(Missing::Entries { records: records.into(), next }))
    }

    /// Reads entries side by side; the first chunk by itself if they cannot be read so.
    fn add_shared(&self, piece: &mut Piece, sharers: &Sharers, bytes_max: usize) -> Result<(), LogError> {
        let before = piece.next.clone();
        self.shared_entries(sharers, piece, bytes_max)?;
        if piece.next != before {
            return Ok(());
        }
        let (log, last) = sharers.first_chunk();
        self.add_whole(piece, vec![(log, Range { first: before.of(log), last }, None)], bytes_max)
    }

    /// Reads entries log after log, each with its payload.
    fn add_whole(&self, piece: &mut Piece, wanted: Vec<Wanted>, bytes_max: usize) -> Result<(), LogError> {
        let Piece { records, next } = piece;
        for (log, Range { first, mut last }, file) in wanted {
            let mut read = match file {
                Some(file) => {
                    let read =
                        self.shared().read_file((log, file), Range { first, last }, bytes_max as u64, Cache::Used)?;
                    last = read.entries.last().map_or(last, |entry| entry.head.index);
                    read
                }
                None => self.read(log, first, last)?,
            };
            self.shared().repair.tell_losses(&read.reports);
            let state = self.shared().state.lock();
            let is_live = |index| {
                state.index.logs.get(&log).is_some_and(|known| {
                    known.live.contains(index) || known.filed().is_some_and(|filed| filed.contains(&index))
                })
            };
            read.entries.retain(|entry| is_live(entry.head.index));
            drop(state);
            records.reserve(read.entries.iter().map(|entry| HEADER_LENGTH + entry.payload.len()).sum());
            for Stored { head, payload } in &read.entries {
                put_record(records, RecordKind::Entry, 0, head, payload);
            }
            next.set(log, last + 1);
            if file.is_some_and(|file| last < file.last) {
                break;
            }
        }
        Ok(())
    }

    /// Has the WAL file flushed soon if an outcome was installed in it: until then there is nothing to bring others as far.
    fn seal_outcome(&self, group: LogId) {
        let mut state = self.shared().state.lock();
        let has_one = state.index.group(group).is_some_and(|group| group.complete_from > group.known.base.index + 1);
        // It may be in a full one.
        if has_one && state.wal.full.is_empty() {
            state.wal.is_sealed = true;
        }
    }

    /// Notes that something of a group is lost here: it is not to take part any more.
    pub fn give_up(&self, group: LogId) {
        self.shared().state.lock().index.give_up(group);
    }

    /// Notes durably that a group goes on without what is lost: for its only voter, from whom others get what is left.
    ///
    /// # Errors
    ///
    /// `NoSpace`: it is noted with the next flush. `Failed`: the node stops.
    pub fn accept_losses(&self, group: LogId) -> Result<(), CommitError> {
        let mut maintenance = self.shared().maintenance.lock();
        self.shared().state.lock().index.accept_losses(group);
        self.shared().make_durable(&mut maintenance)
    }

    /// What founds a group on what this node has had alone: it counts as what came of a first proposal, so whoever joins gets it
    /// first. To be committed before anything else, once the log is open.
    #[must_use]
    pub fn founding(&self, group: LogId, members: &Bytes) -> Batch {
        let base = Position { term: 1, index: 1 };
        let state = self.shared().state.lock();
        let mut logs = state.outcomes(group);
        for (log, outcome) in &mut logs {
            // Indexes of last entries that were lost are not used again here, so not by the others either.
            let known = state.index.logs.get(log).filter(|known| known.live.max() <= Some(known.through));
            outcome.through =
                known.map_or(outcome.through, |known| known.through.max(known.next_index.saturating_sub(1)));
        }
        let outcome = Outcome { base, settled: 1, terms: vec![base], members: members.clone(), logs };
        let mut batch = Batch::default();
        batch.promise(group, Promise::of_term(1));
        batch.members(group, members);
        batch.install(group, &outcome);
        batch
    }

    /// What makes these the members of a group, whatever its others say: all that is here counts as committed. To be committed
    /// before anything else, once the log is open. None for a group that is not known.
    #[must_use]
    pub fn taking_over(&self, group: LogId, members: &Bytes) -> Option<Batch> {
        let known = self.group(group)?;
        self.shared().state.lock().index.forget_later_commits(group);
        let term = known.promise.term.max(known.terms.last().map_or(0, |start| start.term)) + 1;
        let position = Position { term, index: known.last + 1 };
        let mut records = Batch::default();
        records.members(group, members);
        let mut batch = Batch::default();
        batch.promise(group, Promise::of_term(term));
        batch.propose(group, &Proposal::new(group, position, position.index, &[&records]));
        Some(batch)
    }

    /// The logs of a group as they would be found if the log was opened now: what their owner needs who did not have them before.
    ///
    /// # Errors
    ///
    /// When the disk refuses. Damage is told in the reports.
    pub fn recover(&self, group: LogId) -> Result<(Vec<RecoveredLog>, Vec<Report>), LogError> {
        self.recover_some(group, &|_| true)
    }

    /// The same for some of them: files that have nothing of those are not read.
    ///
    /// # Errors
    ///
    /// Likewise.
    pub fn recover_some(
        &self,
        group: LogId,
        is_wanted: &dyn Fn(LogId) -> bool,
    ) -> Result<(Vec<RecoveredLog>, Vec<Report>), LogError> {
        let shared = self.shared();
        // No segment may go while its footer is read.
        let _maintenance = shared.maintenance.lock();
        let (mut summaries, mut reports) = (adopt::Summaries::default(), Vec::new());
        let (logs, segments) = {
            let state = shared.state.lock();
            let mut logs = state.index.logs_of_group(group);
            logs.retain(|log| is_wanted(*log));
            let segments = state.index.segments_of(&logs);
            (logs, segments)
        };
        for number in segments {
            match segment::load(&*shared.disk, number) {
                Ok(loaded) => summaries.note(&loaded.footer),
                // Without summaries the chunks are read, or other nodes asked.
                Err(error) => _ = shared.note_unreadable(number, error)?,
            }
        }
        let mut recovered = chunks::recovered(shared, &logs, summaries, &mut reports)?;
        shared.check(&reports)?;
        let mut entries: BTreeMap<LogId, BTreeMap<u64, (Head, usize)>> = BTreeMap::new();
        let mut inherited = Inherited::default();
        let found = committed(shared, group, &|log, _| is_wanted(log), &mut |head, payload| {
            entries.entry(head.log).or_default().entry(head.index).or_insert((head, HEADER_LENGTH + payload.len()));
            if is_wanted(head.log) {
                inherited.add(head, payload);
            }
        })?;
        let mut state = shared.state.lock();
        // Whoever reads next is to meet the damage: there may be copies by then.
        if found == Found::All {
            state.index.inherit(group, inherited);
        }
        for log in &mut recovered {
            let Some(known) = state.index.logs.get(&log.log) else { continue };
            let entries = entries.remove(&log.log).unwrap_or_default().into_values();
            let lives = |(head, _): &(Head, usize)| head.index > known.through && known.live.contains(head.index);
            log.chunks.extend(chunks_of(entries.filter(lives)));
        }
        Ok((recovered, reports))
    }
}

impl Index {
    /// Entries that are in no segment yet, if memory has all of them.
    fn inherited(&self, log: LogId, Range { first, last }: Range) -> Option<Vec<Stored>> {
        let known = self.logs.get(&log).filter(|known| known.through < first)?;
        let last = last.min(known.next_index.saturating_sub(1));
        self.group(log.group())?.inherited.as_ref()?.get(log, Range { first, last })
    }

    /// The committed ones of a group that live and are in no segment yet, as far as they are wanted.
    fn live_in_wal(&self, group: LogId, is_wanted: &dyn Fn(LogId, Range) -> bool) -> BTreeMap<LogId, RoaringTreemap> {
        let mut all: BTreeMap<LogId, RoaringTreemap> = BTreeMap::new();
        let Some(group) = self.group(group) else { return all };
        for (_, log, Range { first, last }) in group.committed().filter(|(_, log, range)| is_wanted(*log, *range)) {
            let Some(known) = self.logs.get(&log) else { continue };
            let is_needed = |index: &u64| {
                *index > known.through
                    && known.live.contains(*index)
                    && is_wanted(log, Range { first: *index, last: *index })
            };
            all.entry(log).or_default().extend((first..=last).filter(is_needed));
        }
        all
    }

    /// The committed entries of a group in a batch that need no proposal to be known by. None where it also has one that was cut off,
    /// whose indexes may have been used again.
    fn certain_at(&self, group: LogId, place: Place) -> BTreeMap<LogId, RoaringTreemap> {
        let mut all: BTreeMap<LogId, RoaringTreemap> = BTreeMap::new();
        let has_void = self.with_void.get(&place.file).is_some_and(|batches| batches.contains(&place.batch.offset));
        let Some(group) = self.group(group).filter(|_| !has_void) else { return all };
        for (_, log, Range { first, last }) in group.committed().filter(|(at, ..)| *at == place) {
            all.entry(log).or_default().insert_range(first..=last);
        }
        all
    }

    /// What somebody is to get next, about so many bytes; none if he has all that is in segments.
    fn portion(&self, group: LogId, next: &NextEntries, bytes_max: usize) -> Option<Portion> {
        let wanted = self.entries_from(group, next, bytes_max as u64);
        if wanted.is_empty() { self.sharers(group, next).map(Portion::Shared) } else { Some(Portion::Whole(wanted)) }
    }

    /// Entries of a group's logs that are in segments and that somebody lacks, `bytes_max` of them or a little more; or the next files of
    /// a stream. For whoever shares payloads, those before the first chunk of each log that does.
    fn entries_from(&self, group: LogId, next: &NextEntries, bytes_max: u64) -> Vec<Wanted> {
        let (mut wanted, mut bytes) = (Vec::new(), 0);
        for log in self.logs_of_group(group) {
            let Some(through) = self.logs.get(&log).map(|known| known.through) else { continue };
            let first = next.of(log);
            if let Some(file) = self.file_from(log, first) {
                let mut room = bytes_max.saturating_sub(file.bytes);
                let more = std::iter::successors(Some(file), |file| {
                    let next = self.file_from(log, file.last + 1)?;
                    room = room.checked_sub(next.bytes)?;
                    Some(next)
                });
                return more.map(|file| (log, Range { first, last: file.last }, Some(file))).collect();
            }
            let mut last = None;
            for Extent { place, .. } in self.extents_from(log, first) {
                if place.first > through || bytes >= bytes_max || next.shares && place.shares() {
                    break;
                }
                bytes += place.read_length();
                last = Some(place.last.min(through));
            }
            wanted.extend(last.map(|last| (log, Range { first, last }, None)));
        }
        wanted
    }
}

impl State {
    /// What a group's logs are at its base, once all their entries are known.
    fn outcome(&self, group: LogId) -> Option<Box<Outcome>> {
        let at = self.index.group(group)?.at(self.index.flushed);
        let members = at.members.last().map(|(_, members)| members.clone()).unwrap_or_default();
        let logs = self.outcomes(group);
        Some(Box::new(Outcome { base: at.base, settled: at.commit, terms: at.terms, members, logs }))
    }

    /// Also of logs on which a group is about to be founded.
    fn outcomes(&self, group: LogId) -> BTreeMap<LogId, LogOutcome> {
        // The member is not to drop a log of which it will get entries, as none ever comes back.
        let mut logs = BTreeMap::new();
        if let Some(group) = self.index.group(group) {
            for placed in &group.tail {
                for (log, Range { first, .. }) in &placed.entries {
                    // One that is dropped behind them has nothing before them. The beginning of another may be committed elsewhere, or void.
                    let through = if placed.position.index <= group.known.commit { first.saturating_sub(1) } else { 0 };
                    logs.entry(*log).or_insert_with(|| LogOutcome { through, ..LogOutcome::default() });
                }
            }
        }
        for log in self.index.logs_of_group(group) {
            let state = &self.index.logs[&log];
            let (through, delivered, mut live) =
                (state.through, state.delivered, abridged::up_to(&state.live, state.through));
            state.filed().into_iter().for_each(|filed| _ = live.insert_range(filed));
            logs.insert(log, LogOutcome { through, delivered, live });
        }
        logs
    }

    fn wal_file(&self, sequence: u64) -> Option<&WalFile> {
        let full = self.wal.full.iter().map(|full| &full.file);
        full.chain(&self.wal.current).find(|file| file.sequence == sequence)
    }
}

/// Proposals from an index on; none when some of them are not in the WAL any more.
pub(super) fn proposals(
    shared: &Shared,
    log: LogId,
    from: u64,
    bytes_max: usize,
) -> Result<Option<Vec<Proposal>>, LogError> {
    let wanted: Vec<(Position, Place, WalFile)> = {
        let state = shared.state.lock();
        let Some(group) = state.index.group(log) else { return Ok(None) };
        if from < group.complete_from || from <= group.known.base.index {
            return Ok(None);
        }
        let start = group.tail.partition_point(|placed| placed.position.index < from);
        let count = if bytes_max == usize::MAX { usize::MAX } else { PROPOSALS_MAX };
        let some = group.tail.range(start..).take(count);
        let found =
            some.map(|placed| Some((placed.position, placed.place, state.wal_file(placed.place.file)?.clone())));
        found.collect::<Option<_>>().unwrap_or_default()
    };
    let (mut found, mut bytes, mut visitor) = (Vec::new(), 0, Visitor::new(shared));
    for same in wanted.chunk_by(|a, b| a.1 == b.1) {
        let [(_, place, file), ..] = same else { continue };
        let mut rest = same.iter().map(|(position, ..)| *position).peekable();
        visitor.visit(file, *place, &mut |assembled, _| {
            if let Assembled::Whole(parts) = assembled
                && parts.log() == log
                && rest.next_if_eq(&parts.position()).is_some()
            {
                found.push(parts.whole());
            }
        })?;
        if rest.next().is_some() {
            // The file was used again since, or is damaged.
            return Ok(None);
        }
        // One batch has all that were written again, which may be more than a frame takes.
        for count in found.len() - same.len() + 1..=found.len() {
            bytes += found[count - 1].bytes.len();
            if bytes >= bytes_max {
                found.truncate(count);
                return Ok(Some(found));
            }
        }
    }
    Ok(Some(found))
}

/// Entries of a log that are in no segment yet, ascending; none when they were flushed meanwhile. Of groups only: what else is
/// in the WAL alone its owner has in memory.
pub(super) fn unflushed_of(shared: &Shared, log: LogId, range: Range) -> Result<Option<Vec<Stored>>, LogError> {
    Ok(entries_of(shared, (log, Proposals::Committed), range)?.map(|excerpt| excerpt.entries))
}

/// The same for another node, which also gets the good entries of proposals that are damaged here: it may have the others.
pub(super) fn excerpt_of(shared: &Shared, log: LogId, range: Range) -> Result<Option<Excerpt>, LogError> {
    entries_of(shared, (log, Proposals::Salvaged), range)
}

fn entries_of(shared: &Shared, (log, which): (LogId, Proposals), range: Range) -> Result<Option<Excerpt>, LogError> {
    if let Some(entries) = shared.state.lock().index.inherited(log, range) {
        return Ok(Some(Excerpt { entries, is_whole: true }));
    }
    let (group, first) = (log.group(), range.first);
    let mut entries = BTreeMap::new();
    let overlaps = |other: LogId, entries: Range| other == log && entries.first <= range.last && entries.last >= first;
    let mut take = |head: Head, payload: &Bytes| {
        if head.log == log && (first..=range.last).contains(&head.index) {
            entries.entry(head.index).or_insert_with(|| Stored { head, payload: payload.clone() });
        }
    };
    let found = match which {
        Proposals::Committed => committed(shared, group, &overlaps, &mut take),
        Proposals::Salvaged | Proposals::Uncommitted => unflushed(shared, (group, which), &overlaps, &mut take),
    }?;
    let is_there =
        found != Found::Flushed && shared.state.lock().index.logs.get(&log).is_none_or(|known| known.through < first);
    Ok(is_there.then(|| Excerpt { entries: entries.into_values().collect(), is_whole: found == Found::All }))
}

/// Entries of a log whose proposals are not committed, by their indexes; committed ones may be among them.
pub(super) fn uncommitted_of(shared: &Shared, log: LogId) -> Result<BTreeMap<u64, Stored>, LogError> {
    let mut entries = BTreeMap::new();
    unflushed(shared, (log.group(), Proposals::Uncommitted), &|other, _| other == log, &mut |head, payload| {
        if head.log == log {
            entries.insert(head.index, Stored { head, payload: payload.clone() });
        }
    })?;
    Ok(entries)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Proposals {
    /// With the entries that came without any.
    Committed,
    /// The same, whole or not.
    Salvaged,
    Uncommitted,
}

/// What has come of reading the WAL.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    All,
    /// All but what is damaged, of which nobody has a copy.
    Undamaged,
    /// Some were flushed meanwhile.
    Flushed,
}

/// Reads committed entries of a group that are in the WAL, some perhaps twice; others may come with them. Those that are damaged come from other
/// nodes, until the file is mended: it is no reason for this one to give up all its data.
fn committed(
    shared: &Shared,
    group: LogId,
    is_wanted: &dyn Fn(LogId, Range) -> bool,
    take: &mut dyn FnMut(Head, &Bytes),
) -> Result<Found, LogError> {
    let text = match unflushed(shared, (group, Proposals::Committed), is_wanted, take) {
        Err(LogError::Damaged { text, .. }) => text,
        found => return found,
    };
    let mut lacking = shared.state.lock().index.live_in_wal(group, is_wanted);
    let found = unflushed(shared, (group, Proposals::Salvaged), is_wanted, &mut |head, payload| {
        if lacking.get_mut(&head.log).is_some_and(|indexes| indexes.remove(head.index)) {
            take(head, payload);
        }
    })?;
    if found == Found::Flushed {
        return Ok(found);
    }
    let lacking = lacking.into_iter().filter(|(_, it)| !it.is_empty()).map(|(log, it)| (log, it.iter().collect()));
    let mut reports = [Report { severity: Severity::Loss, text }];
    let given = mending::ask(shared, lacking.collect(), &mut reports)?;
    shared.repair.tell_losses(&reports);
    shared.check(&reports)?;
    given.iter().for_each(|entry| take(entry.head, &entry.payload));
    Ok(Found::All)
}

/// Reads entries of a group that are in the WAL; others may come with them.
fn unflushed(
    shared: &Shared,
    (group, which): (LogId, Proposals),
    is_wanted: &dyn Fn(LogId, Range) -> bool,
    take: &mut dyn FnMut(Head, &Bytes),
) -> Result<Found, LogError> {
    let mut places: Vec<(Place, Option<Position>, WalFile)> = Vec::new();
    {
        let state = shared.state.lock();
        let Some(group) = state.index.group(group) else { return Ok(Found::All) };
        let are_committed = which != Proposals::Uncommitted;
        let proposed =
            group.tail.iter().filter(|placed| (placed.position.index <= group.known.commit) == are_committed);
        let proposed = proposed.filter(|placed| placed.entries.iter().any(|(log, range)| is_wanted(*log, *range)));
        let staged = group.staged.iter().filter(|(_, log, range)| are_committed && is_wanted(*log, *range));
        let staged = staged.map(|(place, ..)| (*place, None));
        for (place, position) in staged.chain(proposed.map(|placed| (placed.place, Some(placed.position)))) {
            let Some(file) = state.wal_file(place.file) else { return Ok(Found::Flushed) };
            places.push((place, position, file.clone()));
        }
    }
    let salvages = which == Proposals::Salvaged;
    let (mut is_whole, mut visitor) = (true, Visitor { salvages, ..Visitor::new(shared) });
    for same in places.chunk_by(|a, b| a.0 == b.0) {
        let [(place, _, file), ..] = same else { continue };
        let is_entry = |kind| matches!(kind, RecordKind::Entry | RecordKind::Again);
        let mut certain = None;
        is_whole &= visitor.visit(file, *place, &mut |assembled, record| {
            let (Header { kind, head, .. }, payload) = (record.header, &record.payload);
            match assembled {
                _ if salvages && record.damaged_batch.is_some() => {
                    let certain = certain.get_or_insert_with(|| shared.state.lock().index.certain_at(group, *place));
                    if is_entry(kind) && certain.get(&head.log).is_some_and(|indexes| indexes.contains(head.index)) {
                        take(head, payload);
                    }
                }
                Assembled::Alone if is_entry(kind) && head.log.group() == group => take(head, payload),
                Assembled::Whole(parts) if same.iter().any(|(_, wanted, _)| *wanted == Some(parts.position())) => {
                    let entries = parts.records().iter().filter(|(header, _)| is_entry(header.kind));
                    entries.for_each(|(header, payload)| take(header.head, payload));
                }
                Assembled::Alone | Assembled::Whole(_) | Assembled::Unfinished => {}
            }
        })?;
    }
    let flushed = shared.state.lock().index.flushed;
    let found = if is_whole { Found::All } else { Found::Undamaged };
    Ok(if places.iter().all(|(place, ..)| place.file > flushed) { found } else { Found::Flushed })
}

/// Reads batches in their order, file after file.
struct Visitor<'a> {
    shared: &'a Shared,
    /// Of the file with that sequence.
    batches: Option<(u64, wal::Batches<'a>)>,
    /// Damage is no error, whoever has copies.
    salvages: bool,
}

impl<'a> Visitor<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self { shared, batches: None, salvages: false }
    }

    /// Reads a batch. Whether it was whole.
    fn visit(
        &mut self,
        file: &'a WalFile,
        place: Place,
        visit: &mut dyn FnMut(&Assembled, &wal::Record),
    ) -> Result<bool, LogError> {
        self.batches.take_if(|(sequence, _)| *sequence != file.sequence);
        let (_, batches) = self.batches.get_or_insert_with(|| (file.sequence, wal::Batches::of(file)));
        let mut assembly = Assembly::default();
        let report = batches.read(wal::Wanted { place: place.batch, length_max: u64::MAX }, &mut |record| {
            visit(&assembly.take(&record.header, &record.payload), record);
        })?;
        // A file that was flushed meanwhile may be in use again. Where nobody has a copy, damage is told when the file is flushed.
        if report.is_some() && self.shared.note_damaged_wal(place.file) && !self.salvages {
            self.shared.check(report.as_slice())?;
        }
        Ok(report.is_none())
    }
}

/// The uncommitted proposals of some groups, to be written again, so that the files that have them can be flushed. Whoever
/// calls is the only one who writes: nothing comes behind them meanwhile.
pub(super) fn uncommitted(shared: &Shared, logs: &[LogId]) -> Result<Batch, LogError> {
    let mut batch = Batch::default();
    for log in logs {
        let commit = shared.state.lock().index.group(*log).map_or(0, |group| group.known.commit);
        match proposals(shared, *log, commit + 1, usize::MAX)? {
            Some(proposals) if !proposals.is_empty() => {
                batch.cut(*log, commit + 1);
                proposals.iter().for_each(|proposal| batch.propose(*log, proposal));
            }
            Some(_) => {}
            None => shared.state.lock().index.give_up(*log),
        }
    }
    Ok(batch)
}

/// What tests look at.
#[cfg(test)]
impl Log {
    /// How many files the WAL has.
    pub(crate) fn wal_files(&self) -> usize {
        self.shared().state.lock().wal.count()
    }

    /// Streams that have files of their own, each with the last entry in them.
    pub(crate) fn filed(&self) -> Vec<(LogId, u64)> {
        let index = &self.shared().state.lock().index;
        index.streams.iter().filter_map(|log| Some((*log, *index.files(*log)?.live()?.end()))).collect()
    }

    /// What lives of a group's logs, and whether that is so at its last committed proposal: it may be ahead of it. Of a stream's
    /// own files it has the last entry alone.
    pub(crate) fn live(&self, group: LogId) -> Option<(Vec<(LogId, u64)>, bool)> {
        let state = self.shared().state.lock();
        let is_exact = state.index.group(group)?.is_exact();
        let live_of = |log| {
            state.index.logs.get(&log).into_iter().flat_map(move |known| {
                known.filed().map(|filed| *filed.end()).into_iter().chain(&known.live).map(move |index| (log, index))
            })
        };
        Some((state.index.logs_of_group(group).into_iter().flat_map(live_of).collect(), is_exact))
    }
}
