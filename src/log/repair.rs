//! Entries that are damaged here come from other nodes. Whoever reads gets them in the place of the damaged ones and notices nothing
//! else; maintenance then writes the file anew. An entry is known by its log and its index: neither is used again once it is committed.
//!
//! What no other node has stays a loss, and [`Shared::check`] says what follows from that. One that does not answer is waited for.

use std::collections::VecDeque;
use std::fmt;
use std::io::ErrorKind;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::batch::Range;
use super::entry::{self, LogId, RecordKind, Stored, put_record};
use super::facade::{Log, Read, Step};
use super::segment::{self, Name, StreamFile};
use super::state::{Maintenance, Shared};
use super::storage::is_shortage;
use super::stream::Cache;
use super::{CommitError, Copies, LogError, Maintained, Report, Severity, merge, tail};

/// Damaged files of streams that are remembered. Others are found again.
const FILES_MAX: usize = 1024;
/// How often an excerpt is looked for that was moved meanwhile.
const ATTEMPTS: usize = 3;

/// The other nodes that keep a log. Like a disk, they keep waiting whoever asks them.
pub trait Replicas: fmt::Debug + Send + Sync {
    /// Those that can be asked now.
    fn there(&self) -> Vec<u16>;
    /// What [`Log::excerpt`] says on one of them; none when it does not answer in time.
    fn excerpt(&self, node: u16, log: LogId, first: u64) -> Option<Bytes>;
}

/// What a log knows for its repair.
#[derive(Debug, Default)]
pub(super) struct Repair {
    replicas: OnceLock<Box<dyn Replicas>>,
    /// Of streams; the index knows which segments are damaged.
    files: Mutex<VecDeque<(LogId, StreamFile)>>,
    /// A file could not be written anew: none is until [`Log::resume_repair`].
    is_stuck: AtomicBool,
    /// The node that has helped last is asked first: one whose disk hangs is not waited for with each chunk.
    helper: AtomicU16,
    /// Entries of other nodes that were written here.
    entries: AtomicU64,
}

impl Repair {
    pub(super) fn count(&self, entries: u64) {
        self.entries.fetch_add(entries, Ordering::Relaxed);
    }

    pub(super) fn note_file(&self, log: LogId, file: StreamFile) {
        let mut files = self.files.lock();
        if files.len() < FILES_MAX && !files.contains(&(log, file)) {
            files.push_back((log, file));
        }
    }
}

/// The next entries of a log, as another node has them.
pub(super) struct Excerpt {
    /// Ascending.
    pub(super) entries: Vec<Stored>,
    /// None that lives is left out before the last of them.
    pub(super) is_whole: bool,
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

    /// Has maintenance try again to write damaged files anew, if that has failed for want of other nodes or of space. To be called every
    /// few seconds.
    pub fn resume_repair(&self) {
        self.shared().repair.is_stuck.store(false, Ordering::Relaxed);
    }

    /// Entries of other nodes that were written in the place of damaged ones since the log was opened.
    #[must_use]
    pub fn repaired_entries(&self) -> u64 {
        self.shared().repair.entries.load(Ordering::Relaxed)
    }

    /// For another node: the good ones among the committed entries of a log from `first` on, as far as one chunk goes. Nobody else is
    /// asked for that, so nodes never wait for each other.
    #[must_use]
    pub fn excerpt(&self, log: LogId, first: u64) -> Bytes {
        let found = (0..ATTEMPTS).find_map(|_| {
            drop(self.shared().renaming.lock());
            self.shared().excerpt(log, first)
        });
        let Some(Excerpt { entries, is_whole }) = found else { return Bytes::new() };
        Excerpt { entries, is_whole: is_whole && !self.is_broken(log.group()) }.bytes()
    }
}

impl Shared {
    /// None when it is not where it was a moment ago, or cannot be read.
    fn excerpt(&self, log: LogId, first: u64) -> Option<Excerpt> {
        let (file, extents, last, through, has_gap) = {
            let index = &self.state.lock().index;
            let (file, last) = (index.file_from(log, first), index.reach(log, first, 1));
            let has_gap = index.files(log).is_some_and(|files| files.lack(first));
            (file, index.extents(log, first, last), last, index.logs.get(&log)?.through, has_gap)
        };
        let read = if let Some(file) = file {
            let range = Range { first: first.max(file.first), last: file.last };
            let read = self.read_chunks(log, Name::OfStream(log, file), range, 1, Cache::Used).ok()?;
            read.reports.first().inspect(|_| self.repair.note_file(log, file));
            read
        } else if extents.is_empty() {
            let first = first.max(through.saturating_add(1));
            Read { entries: tail::unflushed_of(self, log, Range { first, last }).ok()??, reports: Vec::new() }
        } else {
            self.read(log, (first, last), &extents).ok()?
        };
        Some(Excerpt { is_whole: !has_gap && !has_loss(&read.reports), entries: read.entries })
    }

    /// Unless this node is the only one that has the log.
    fn replicas(&self) -> Option<&dyn Replicas> {
        self.repair.replicas.get().filter(|_| *self.copies.lock() != Copies::None).map(|replicas| &**replicas)
    }

    pub(super) fn has_replicas(&self) -> bool {
        self.replicas().is_some()
    }

    /// The first excerpt from `first` on that will do, asking one node after the other.
    ///
    /// # Errors
    ///
    /// When none will, and a node that may have one has not answered. `reports` say what it is needed for.
    pub(super) fn ask(
        &self,
        (log, first): (LogId, u64),
        reports: &[Report],
        will_do: impl Fn(&Excerpt) -> bool,
    ) -> Result<Option<Excerpt>, LogError> {
        let Some(replicas) = self.replicas() else { return Ok(None) };
        let (mut nodes, mut is_unanswered) = (replicas.there(), false);
        let helper = self.repair.helper.load(Ordering::Relaxed);
        nodes.sort_by_key(|node| *node != helper);
        for node in nodes {
            let answer = replicas.excerpt(node, log, first);
            is_unanswered |= answer.is_none();
            if let Some(excerpt) = answer.and_then(|bytes| Excerpt::read(&bytes, log, first)).filter(&will_do) {
                self.repair.helper.store(node, Ordering::Relaxed);
                return Ok(Some(excerpt));
            }
        }
        match self.check(reports) {
            Err(LogError::Damaged { text, .. }) if is_unanswered => Err(LogError::Damaged { text, are_there: false }),
            Ok(()) | Err(_) => Ok(None),
        }
    }

    /// Those of some damaged entries (ascending) that still live in segments, from other nodes; the reports of their damage are no
    /// losses then. Nothing, unless all were got.
    ///
    /// # Errors
    ///
    /// As [`Self::ask`].
    pub(super) fn replace(&self, log: LogId, damaged: &[u64], reports: &mut [Report]) -> Result<Vec<Stored>, LogError> {
        if !self.has_replicas() {
            return Ok(Vec::new());
        }
        let lives = |index| self.state.lock().index.logs.get(&log).is_some_and(|known| known.live.contains(index));
        let (mut got, mut rest) = (Vec::new(), damaged);
        while let Some((&first, behind)) = rest.split_first() {
            let has_it = |excerpt: &Excerpt| excerpt.entries.first().is_some_and(|entry| entry.head.index == first);
            let excerpt = if lives(first) { self.ask((log, first), reports, has_it)? } else { None };
            let Some(Excerpt { entries, .. }) = excerpt else {
                if lives(first) {
                    return Ok(Vec::new());
                }
                rest = behind;
                continue;
            };
            for Stored { head, payload } in entries {
                if let Some(behind) = rest.strip_prefix(&[head.index]) {
                    // Nothing else of the excerpt is to stay in memory for it.
                    got.push(Stored { head, payload: Bytes::copy_from_slice(&payload) });
                    rest = behind;
                }
            }
        }
        note_replaced(reports);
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
        segment.damaged = true;
        Ok(Report { severity: Severity::Loss, text: error.to_string() })
    }

    /// The step of maintenance that writes a damaged file anew.
    pub(super) fn rewrite(&self, maintenance: &mut Maintenance) -> Step {
        if !self.has_replicas() || self.repair.is_stuck.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let segment = self.state.lock().index.segments.iter().find(|(_, it)| it.damaged).map(|(number, _)| *number);
        let file = self.repair.files.lock().front().copied();
        let done = match (segment, file) {
            (Some(damaged), _) => {
                maintenance.next_segment += 1;
                merge::merge(self, maintenance.next_segment - 1, &[damaged])
            }
            (None, Some((log, file))) => {
                self.rewrite_file(log, file, maintenance).inspect(|_| _ = self.repair.files.lock().pop_front())
            }
            (None, None) => return Ok(None),
        };
        match done {
            // Only those have to wait for other nodes who need the entries, and nobody for the space.
            Err(CommitError::NoSpace { path, error }) => {
                self.repair.is_stuck.store(true, Ordering::Relaxed);
                let text = format!("the repair of a damaged file has to wait: {path}: {error}");
                Ok(Some(Maintained {
                    reports: vec![Report { severity: Severity::Notice, text }],
                    ..Maintained::default()
                }))
            }
            done => Ok(Some(Maintained { reports: done?, ..Maintained::default() })),
        }
    }
}

pub(super) fn has_loss(reports: &[Report]) -> bool {
    reports.iter().any(|report| report.severity == Severity::Loss)
}

/// Other nodes have given what these tell of.
pub(super) fn note_replaced(reports: &mut [Report]) {
    for report in reports.iter_mut().filter(|report| report.severity == Severity::Loss) {
        report.severity = Severity::Replaced;
        report.text.push_str("; nothing is lost, other nodes have given what is needed of that");
    }
}

/// What the operator is told when a damaged file is gone.
pub(super) fn rewritten(path: &str, entries: u64) -> Report {
    let text = format!("{path}: repaired: written anew, with {entries} entries from other nodes");
    Report { severity: Severity::Notice, text }
}
