//! Entries that are damaged here come from other nodes. Whoever reads gets them in the place of the damaged ones and notices nothing
//! else; maintenance then writes the file anew. An entry is known by its log and its index: neither is used again once it is committed.
//!
//! A node that may have an entry and does not answer is waited for; by the only voter, only while it is heard, and a moment longer. What all say they lack is lost as on a lone node: it lives no more,
//! and its owner misses it. No node gives up its data for that, as none could fill it again. Only where nobody can be asked does [`Shared::check`] decide.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::ErrorKind;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::batch::Range;
use super::entry::{self, LogId, RecordKind, Stored, put_record};
use super::facade::{Log, Read, Step};
use super::index::SegmentState;
use super::segment::{self, StreamFile};
use super::state::{Maintenance, Shared, State};
use super::storage::is_shortage;
use super::{CommitError, Copies, LogError, Maintained, Report, Severity, merge, tail};

/// Damaged files of streams that are remembered, and losses that wait to be told. Other files are found again.
const FILES_MAX: usize = 1024;
/// How often an excerpt is looked for that was moved meanwhile.
const ATTEMPTS: usize = 3;
/// Chunks or files without anything good that an excerpt passes over.
const PASSED_MAX: usize = 1024;

/// What a node says that may have an entry and cannot read it now. It is no excerpt, so every release takes it for no answer.
const UNREADABLE: &[u8] = b"\0unreadable";

/// Why a node gives no excerpt.
enum NoExcerpt {
    /// It may be in a proposal that is not known to be committed.
    Behind,
    /// It is not where it was a moment ago, or is refused by the disk.
    Unreadable,
}

/// The other nodes that keep a log. Like a disk, they keep waiting whoever asks them.
pub trait Replicas: fmt::Debug + Send + Sync {
    /// Those that can be asked now.
    fn there(&self) -> Vec<u16>;
    /// For the only voter, whom these have not helped: waits for one more that can be asked, as long as one is expected any moment.
    fn await_another(&self, _asked: &[u16]) -> Option<u16> {
        None
    }
    /// Whether no other node has anything of the log than these.
    fn are_all(&self, nodes: &[u16]) -> bool;
    /// What [`Log::excerpt`] says on one of them; none when it does not answer in time.
    fn excerpt(&self, node: u16, log: LogId, first: u64) -> Option<Bytes>;
    /// The index of the entry that was written before this one of a stream, 0 for the first; none if its payload does not say. Only by
    /// that is it seen that a node has given an entry up: it does not remember.
    fn predecessor(&self, _entry: &Stored) -> Option<u64> {
        None
    }
}

/// A file in which damage was met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamagedFile {
    /// By its sequence.
    Wal(u64),
    /// By its number, be it shared or a stream's own.
    Segment(u64),
}

/// What a log knows for its repair.
#[derive(Debug, Default)]
pub(super) struct Repair {
    replicas: OnceLock<Box<dyn Replicas>>,
    /// Of streams; the index knows which segments are damaged.
    files: Mutex<VecDeque<(LogId, StreamFile)>>,
    /// The numbers of files that could not be written anew: they wait for [`Log::resume_repair`].
    postponed: Mutex<BTreeSet<u64>>,
    /// Likewise the current WAL file.
    pub(super) is_wal_postponed: AtomicBool,
    /// A member that is behind waits for the flush of a damaged WAL file.
    pub(super) is_flush_awaited: AtomicBool,
    /// The sequence of a WAL file for which others could not be asked although most were there; 0 is none.
    pub(super) hopeless_wal: AtomicU64,
    /// For the flush of a damaged WAL file, with its sequence: the entries that other nodes have given in its place.
    pub(super) given: Mutex<Option<(u64, Vec<Stored>)>>,
    /// Flushes in a row that have asked in vain although all nodes were there.
    pub(super) unanswered: AtomicU16,
    /// The node that has helped last is asked first: one whose disk hangs is not waited for with each chunk.
    helper: AtomicU16,
    /// Losses that were met on behalf of another node, or by a step that has failed behind them: maintenance tells them.
    untold: Mutex<Vec<Report>>,
    /// The losses of the last step that has failed behind some: the next attempt may meet the same damage, and fail likewise.
    told: Mutex<BTreeSet<String>>,
    /// Entries of other nodes that were written here.
    entries: AtomicU64,
    /// See [`Log::lost_entries`].
    lost: AtomicU64,
    /// See [`Log::damaged_files`]; and the latest of them, which are not counted again.
    met: Mutex<(u64, VecDeque<DamagedFile>)>,
}

impl Repair {
    pub(super) fn count_damaged(&self, file: DamagedFile) {
        let (count, latest) = &mut *self.met.lock();
        if !latest.contains(&file) {
            *count += 1;
            latest.truncate(FILES_MAX - 1);
            latest.push_front(file);
        }
    }

    pub(super) fn count(&self, entries: u64) {
        self.entries.fetch_add(entries, Ordering::Relaxed);
    }

    pub(super) fn count_lost(&self, entries: u64) {
        self.lost.fetch_add(entries, Ordering::Relaxed);
    }

    pub(super) fn tell_losses(&self, reports: &[Report]) {
        self.tell_later(reports.iter().filter(|report| report.severity == Severity::LostEverywhere));
    }

    fn tell_later<'a>(&self, reports: impl Iterator<Item = &'a Report>) {
        let mut untold = self.untold.lock();
        let room = FILES_MAX.saturating_sub(untold.len());
        untold.extend(reports.take(room).cloned());
    }

    pub(super) fn note_file(&self, log: LogId, file: StreamFile) {
        self.count_damaged(DamagedFile::Segment(file.number));
        let mut files = self.files.lock();
        if files.len() < FILES_MAX && !files.contains(&(log, file)) {
            files.push_back((log, file));
        }
    }
}

/// The next entries of a log, as another node has them.
pub(super) struct Excerpt {
    /// Ascending: all good ones up to the last of them. None if the node has no more.
    pub(super) entries: Vec<Stored>,
    /// None that lives is left out before the last of them.
    pub(super) is_whole: bool,
}

/// What came of asking the other nodes.
pub(super) enum Answer {
    Given(Excerpt),
    /// All have answered that are waited for, with these, and none will do.
    Lacking(Vec<Excerpt>),
    /// Nobody can be asked.
    None,
}

impl Excerpt {
    /// Whether it is whole (u8), then records.
    fn bytes(&self) -> Bytes {
        let mut bytes = vec![u8::from(self.is_whole)];
        self.entries.iter().for_each(|entry| put_record(&mut bytes, RecordKind::Entry, 0, &entry.head, &entry.payload));
        bytes.into()
    }

    /// None unless all of it is good, and what was asked for.
    fn read(bytes: &Bytes, log: LogId, mut least: u64) -> Option<Self> {
        let (is_whole, mut rest, mut entries) = (*bytes.first()? == 1, bytes.slice(1..), Vec::new());
        while !rest.is_empty() {
            let header = entry::read(&rest).ok()?;
            if header.kind != RecordKind::Entry || header.head.log != log || header.head.index < least {
                return None;
            }
            least = header.head.index.checked_add(1)?;
            entries.push(Stored {
                head: header.head,
                payload: rest.split_to(header.length).slice(header.payload_start..),
            });
        }
        Some(Self { entries, is_whole })
    }
}

impl Log {
    /// Says whom to ask for entries that are damaged here.
    ///
    /// # Panics
    ///
    /// When that was said before.
    pub fn set_replicas(&self, replicas: Box<dyn Replicas>) {
        self.shared().repair.replicas.set(replicas).expect("a log is told of its replicas once");
    }

    /// Has maintenance try again to write damaged files anew, if that has failed for want of other nodes or of space. To be called now
    /// and then.
    pub fn resume_repair(&self) {
        self.shared().repair.postponed.lock().clear();
        self.shared().repair.is_wal_postponed.store(false, Ordering::Relaxed);
    }

    /// Whether a file that is known to be damaged is still to be written anew.
    #[must_use]
    pub fn awaits_repair(&self) -> bool {
        let shared = self.shared();
        let has_file = !shared.repair.files.lock().is_empty() && shared.has_replicas();
        let mut state = shared.state.lock();
        has_file || state.wal.in_use().any(|file| file.damaged) || state.index.segments.values().any(|it| it.damaged)
    }

    /// Files in which a reader, a scrub or maintenance has met damage since the log was opened, whatever came of it.
    #[must_use]
    pub fn damaged_files(&self) -> u64 {
        self.shared().repair.met.lock().0
    }

    /// Entries of other nodes that were written in the place of damaged ones since the log was opened.
    #[must_use]
    pub fn repaired_entries(&self) -> u64 {
        self.shared().repair.entries.load(Ordering::Relaxed)
    }

    /// Damaged entries that no other node had either, since the log was opened. At least so many: of a stream's own files each stretch
    /// with a loss counts as one.
    #[must_use]
    pub fn lost_entries(&self) -> u64 {
        self.shared().repair.lost.load(Ordering::Relaxed)
    }

    /// For another node: the good ones among the committed entries of a log from `first` on, as far as one chunk goes. Nobody else is
    /// asked for that, so nodes never wait for each other. No bytes if it cannot be said yet what this node has.
    #[must_use]
    pub fn excerpt(&self, log: LogId, first: u64) -> Bytes {
        let mut found = Err(NoExcerpt::Unreadable);
        for _ in 0..ATTEMPTS {
            drop(self.shared().renaming.lock());
            found = self.shared().excerpt(log, first);
            // A file that is being written anew looks damaged.
            if found.as_ref().is_ok_and(|excerpt| excerpt.is_whole) {
                break;
            }
        }
        match found {
            Ok(excerpt) => Excerpt { is_whole: excerpt.is_whole && !self.is_broken(log.group()), ..excerpt }.bytes(),
            Err(NoExcerpt::Behind) => Bytes::new(),
            Err(NoExcerpt::Unreadable) => Bytes::from_static(UNREADABLE),
        }
    }
}

impl Shared {
    fn excerpt(&self, log: LogId, mut first: u64) -> Result<Excerpt, NoExcerpt> {
        use NoExcerpt::{Behind, Unreadable};
        let mut is_whole = true;
        for _ in 0..PASSED_MAX {
            let (file, extents, last, through) = {
                let index = &self.state.lock().index;
                let Some(known) = index.logs.get(&log).filter(|known| first < known.next_index) else {
                    // One that is broken hears of no commit any more.
                    let known = index.group(log.group()).map(|group| &group.known);
                    let may_come = known.is_some_and(|known| known.commit < known.last && !known.is_broken);
                    return (!may_come).then(|| Excerpt { entries: Vec::new(), is_whole: false }).ok_or(Behind);
                };
                is_whole &= !index.files(log).is_some_and(|files| files.lack(first));
                let file = index.file_from(log, first);
                let last = file.map_or_else(|| index.reach(log, first, 1), |file| file.last);
                (file, index.extents(log, first, last), last, known.through)
            };
            let read = if let Some(file) = file {
                let read =
                    self.read_chunk(log, file, Range { first: first.max(file.first), last }).or(Err(Unreadable))?;
                read.reports.first().inspect(|_| self.note_damaged_file(log, file));
                read
            } else if extents.is_empty() {
                let first = first.max(through.saturating_add(1));
                let found = tail::excerpt_of(self, log, Range { first, last }).ok().flatten().ok_or(Unreadable)?;
                return Ok(Excerpt { is_whole: is_whole && found.is_whole, ..found });
            } else {
                self.read(log, (first, last), &extents).or(Err(Unreadable))?
            };
            if is_refused(&read.reports) {
                return Err(Unreadable);
            }
            is_whole &= !has_loss(&read.reports);
            if !read.entries.is_empty() {
                return Ok(Excerpt { entries: read.entries, is_whole });
            }
            first = last.checked_add(1).ok_or(Unreadable)?;
        }
        Err(Unreadable)
    }

    /// Notes that a WAL file is damaged. Whether it is still in use: otherwise what was read may be of its next life.
    pub(super) fn note_damaged_wal(&self, sequence: u64) -> bool {
        let State { wal, index, .. } = &mut *self.state.lock();
        let file = wal.in_use().find(|file| file.sequence == sequence && sequence > index.flushed);
        let Some(file) = file else { return false };
        file.damaged = true;
        self.repair.count_damaged(DamagedFile::Wal(sequence));
        true
    }

    /// Has a segment written anew. Whether it was known to be damaged.
    pub(super) fn note_damaged_segment(&self, number: u64, segment: &mut SegmentState) -> bool {
        self.repair.count_damaged(DamagedFile::Segment(number));
        std::mem::replace(&mut segment.damaged, true)
    }

    /// Unless this node is the only one that has the log.
    fn replicas(&self) -> Option<&dyn Replicas> {
        self.repair.replicas.get().filter(|_| *self.copies.lock() != Copies::None).map(|replicas| &**replicas)
    }

    /// Whether other nodes keep the log, and it has not been told of them yet.
    pub(super) fn awaits_replicas(&self) -> bool {
        self.repair.replicas.get().is_none() && *self.has_peers.lock()
    }

    /// Whether some other nodes cannot be asked.
    pub(super) fn lacks_replicas(&self) -> bool {
        self.replicas().is_some_and(|replicas| !replicas.are_all(&replicas.there()))
    }

    /// Whether this is the only voter, and some of the others cannot be asked.
    pub(super) fn lacks_dependents(&self) -> bool {
        let is_dependent = *self.copies.lock() == Copies::Dependent;
        is_dependent && self.lacks_replicas()
    }

    /// The same, and none can.
    pub(super) fn lacks_all_dependents(&self) -> bool {
        self.lacks_dependents() && self.replicas().is_some_and(|replicas| replicas.there().is_empty())
    }

    /// Whether an entry of a stream is missing from the beginning of a range on, before the last of these that is in it, or else before
    /// the first. They are ascending, and none is before the range. None if that cannot be told.
    pub(super) fn has_gap(&self, Range { mut first, last }: Range, entries: &[Stored]) -> Option<bool> {
        let replicas = self.replicas().filter(|_| !entries.is_empty())?;
        for entry in &entries[..entries.partition_point(|entry| entry.head.index <= last).max(1)] {
            if replicas.predecessor(entry)? >= first {
                return Some(true);
            }
            first = entry.head.index.saturating_add(1);
        }
        Some(false)
    }

    pub(super) fn has_replicas(&self) -> bool {
        self.replicas().is_some()
    }

    /// The first excerpt from `first` on that will do, asking one node after the other.
    ///
    /// # Errors
    ///
    /// When none will, and a node that may have one is not there or has not answered. `reports` say what it is needed for.
    pub(super) fn ask(
        &self,
        (log, first): (LogId, u64),
        reports: &[Report],
        will_do: impl Fn(&Excerpt) -> bool,
    ) -> Result<Answer, LogError> {
        let Some(replicas) = self.replicas() else { return Ok(Answer::None) };
        let (mut there, mut nodes, mut answers) = (replicas.there(), Vec::new(), Vec::new());
        let is_dependent = *self.copies.lock() == Copies::Dependent;
        let helper = self.repair.helper.load(Ordering::Relaxed);
        there.sort_by_key(|node| *node != helper);
        let mut there = there.into_iter();
        while let Some(node) = there.next().or_else(|| is_dependent.then(|| replicas.await_another(&nodes)).flatten()) {
            nodes.push(node);
            let bytes = replicas.excerpt(node, log, first);
            // One that cannot say yet would have to be sent this very entry first: nobody else can lead.
            let is_behind = is_dependent && bytes.as_ref().is_some_and(Bytes::is_empty);
            let nothing = is_behind.then(|| Excerpt { entries: Vec::new(), is_whole: false });
            match bytes.and_then(|bytes| Excerpt::read(&bytes, log, first)).or(nothing) {
                Some(excerpt) if will_do(&excerpt) => {
                    self.repair.helper.store(node, Ordering::Relaxed);
                    return Ok(Answer::Given(excerpt));
                }
                excerpt => answers.extend(excerpt),
            }
        }
        if nodes.is_empty() && !is_dependent {
            Ok(Answer::None)
        } else if answers.len() == nodes.len() && (is_dependent || replicas.are_all(&nodes)) && !is_refused(reports) {
            Ok(Answer::Lacking(answers))
        } else {
            let loss = reports.iter().find(|report| is_loss(report));
            Err(LogError::Damaged { text: loss.map(|loss| loss.text.clone()).unwrap_or_default(), are_there: false })
        }
    }

    /// Those of some damaged entries (ascending) that still live in segments, from other nodes; the reports of their damage
    /// say whether that are all. Nothing if nobody can be asked.
    ///
    /// # Errors
    ///
    /// As [`Self::ask`].
    pub(super) fn replace(&self, log: LogId, damaged: &[u64], reports: &mut [Report]) -> Result<Vec<Stored>, LogError> {
        if !self.has_replicas() {
            return Ok(Vec::new());
        }
        let lives = |index| self.state.lock().index.logs.get(&log).is_some_and(|known| known.live.contains(index));
        let (mut got, mut rest, mut are_all) = (Vec::new(), damaged, true);
        while let Some((&first, behind)) = rest.split_first() {
            let has_it = |excerpt: &Excerpt| excerpt.entries.first().is_some_and(|entry| entry.head.index == first);
            let answer = if lives(first) { self.ask((log, first), reports, has_it)? } else { Answer::None };
            let entries = match (answer, lives(first)) {
                (Answer::Given(excerpt), _) => excerpt.entries,
                (Answer::None, true) => return Ok(Vec::new()),
                (Answer::None | Answer::Lacking(_), lives) => {
                    if lives {
                        self.state.lock().index.settle(log, Range { first, last: first });
                        self.repair.count_lost(1);
                    }
                    (rest, are_all) = (behind, are_all && !lives);
                    continue;
                }
            };
            for Stored { head, payload } in entries {
                if let Some(behind) = rest.strip_prefix(&[head.index]) {
                    // Nothing else of the excerpt is to stay in memory for it.
                    got.push(Stored { head, payload: Bytes::copy_from_slice(&payload) });
                    rest = behind;
                }
            }
        }
        if are_all && got.is_empty() {
            // None of them lives: perhaps since an earlier read has given them up, so it cannot be said that nothing is lost.
            note_unneeded(reports);
        } else {
            note_asked(reports, are_all);
        }
        Ok(got)
    }

    /// Adds to what was read from segments the live entries of a range that were damaged there. False if it is to be read again:
    /// entries that have gone to a stream's own files meanwhile look like dead ones.
    pub(super) fn complete(&self, log: LogId, Range { first, last }: Range, read: &mut Read) -> Result<bool, LogError> {
        if !has_loss(&read.reports) || !self.has_replicas() {
            return Ok(true);
        }
        let is_read = |index: &u64| read.entries.binary_search_by_key(index, |entry| entry.head.index).is_ok();
        let alive = self.state.lock().index.live_in(log, first, last);
        let damaged: Vec<u64> = alive.iter().flat_map(|alive| alive.iter()).filter(|index| !is_read(index)).collect();
        read.entries.extend(self.replace(log, &damaged, &mut read.reports)?);
        read.entries.sort_by_key(|entry| entry.head.index);
        Ok(self.state.lock().index.file_from(log, first).is_none())
    }

    /// Takes a segment that cannot be read for a damaged one, if other nodes have its entries.
    ///
    /// # Errors
    ///
    /// The same error if they do not, or if it may pass. That it is not found, if it is not needed under that name any more.
    pub(super) fn note_unreadable(&self, number: u64, error: LogError) -> Result<Report, LogError> {
        if !matches!(&error, LogError::Io { error, .. } if !is_shortage(error)) || !self.has_replicas() {
            return Err(error);
        }
        let _renaming = self.renaming.lock();
        let index = &mut self.state.lock().index;
        let is_needed = index.is_needed(number);
        let Some(segment) = index.segments.get_mut(&number).filter(|_| is_needed) else {
            return Err(LogError::Io {
                path: segment::path(number),
                action: "read",
                error: ErrorKind::NotFound.into(),
            });
        };
        self.note_damaged_segment(number, segment);
        Ok(unreadable(&error))
    }

    /// The step of maintenance that writes a damaged file anew.
    pub(super) fn rewrite(&self, maintenance: &mut Maintenance) -> Step {
        let reports = std::mem::take(&mut *self.repair.untold.lock());
        if !reports.is_empty() {
            return Ok(Some(Maintained { reports, ..Maintained::default() }));
        }
        let (segment, file) = {
            let postponed = self.repair.postponed.lock();
            let is_due = |number: &u64| !postponed.contains(number);
            let file = self.repair.files.lock().iter().find(|(_, file)| is_due(&file.number)).copied();
            let segments = &self.state.lock().index.segments;
            (segments.iter().filter(|(_, it)| it.damaged).map(|(number, _)| *number).find(is_due), file)
        };
        let Some(number) = segment.or_else(|| file.map(|(_, file)| file.number)) else { return Ok(None) };
        // Perhaps nothing that lives is damaged; and a footer that is would keep the only voter from leading after its next start.
        let tries_alone = segment.is_some() && self.lacks_all_dependents();
        if !tries_alone && self.replicas().is_none_or(|replicas| replicas.there().is_empty()) {
            return Ok(None);
        }
        let done = if let Some(damaged @ (log, file)) = file.filter(|_| segment.is_none()) {
            self.rewrite_file(log, file, maintenance).inspect(|_| self.repair.files.lock().retain(|it| *it != damaged))
        } else {
            maintenance.next_segment += 1;
            merge::merge(self, maintenance.next_segment - 1, &[number])
        };
        match done {
            // Only those have to wait for other nodes who need the entries, and nobody for the space.
            Err(CommitError::NoSpace { path, error }) => {
                self.repair.postponed.lock().insert(number);
                let text = format!("the repair of a damaged file has to wait: {path}: {error}");
                let reports = vec![Report { severity: Severity::Notice, text }];
                Ok(Some(Maintained { reports, ..Maintained::default() }))
            }
            done => Ok(Some(Maintained { reports: done?, ..Maintained::default() })),
        }
    }
}

/// The reports of a step that has given entries up. If it fails behind that, the next attempt may miss nothing: so the losses among those
/// that nobody has taken are told by maintenance.
pub(super) struct GivenUp<'a> {
    repair: &'a Repair,
    pub(super) reports: Vec<Report>,
}

impl<'a> GivenUp<'a> {
    pub(super) fn new(shared: &'a Shared, reports: Vec<Report>) -> Self {
        Self { repair: &shared.repair, reports }
    }

    pub(super) fn losses(&self) -> impl Iterator<Item = &Report> {
        self.reports.iter().filter(|report| matches!(report.severity, Severity::Loss | Severity::LostEverywhere))
    }

    /// The step has succeeded, and tells them itself.
    pub(super) fn take(mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }
}

impl Drop for GivenUp<'_> {
    fn drop(&mut self) {
        let texts: BTreeSet<String> = self.losses().map(|report| report.text.clone()).collect();
        if !texts.is_empty() {
            let told = std::mem::replace(&mut *self.repair.told.lock(), texts);
            self.repair.tell_later(self.losses().filter(|report| !told.contains(&report.text)));
        }
    }
}

pub(super) fn is_loss(report: &Report) -> bool {
    matches!(report.severity, Severity::Loss | Severity::Refused)
}

pub(super) fn has_loss(reports: &[Report]) -> bool {
    reports.iter().any(is_loss)
}

fn is_refused(reports: &[Report]) -> bool {
    reports.iter().any(|report| report.severity == Severity::Refused)
}

/// Tells of a file that cannot be read.
pub(super) fn unreadable(error: &LogError) -> Report {
    let is_gone = matches!(error, LogError::Io { error, .. } if error.kind() == ErrorKind::NotFound);
    Report { severity: if is_gone { Severity::Loss } else { Severity::Refused }, text: error.to_string() }
}

/// Other nodes were asked for what these tell of, and have given all of it or what there is.
pub(super) fn note_asked(reports: &mut [Report], is_whole: bool) {
    let (severity, words) = if is_whole {
        (Severity::Replaced, "; nothing is lost, other nodes have given what is needed of that")
    } else {
        (Severity::LostEverywhere, "; no other node that answers has all of that: what none of them has is lost")
    };
    for report in reports.iter_mut().filter(|report| is_loss(report)) {
        report.severity = severity;
        report.text.push_str(words);
    }
}

/// Nothing is needed now of what these tell of.
pub(super) fn note_unneeded(reports: &mut [Report]) {
    reports.iter_mut().filter(|report| is_loss(report)).for_each(|report| report.severity = Severity::Replaced);
}

/// What the operator is told when a damaged file is gone. Whether nothing was lost is told where the damage was met, which may have
/// been long before.
pub(super) fn rewritten(path: &str, entries: u64) -> Report {
    let text = format!("{path}: written anew, with {entries} entries from other nodes");
    Report { severity: Severity::Notice, text }
}
