//! Reading the WAL and all that lives in segments, a little at a time: damage is found while others still have what is lost here.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use super::entry::LogId;
use super::facade::{Log, Read};
use super::index::Extent;
use super::repair::unreadable;
use super::segment::{self, Part};
use super::storage::is_shortage;
use super::stream::Cache;
use super::{LogError, Range, Report, Severity, wal};

/// Bytes read at once, or a little more.
const STEP: u64 = 1 << 20;

/// One round through the log, as far as it has come.
#[derive(Debug, Default)]
pub struct Scrub {
    /// WAL files that are not read yet. Where little is written messages stay there for months, and a start cannot tell what damage has taken.
    wal: Vec<u64>,
    /// Segments whose footers are not read yet: nobody else does that before the next start.
    segments: Vec<u64>,
    /// Logs that are not read yet, the next one last.
    logs: Vec<LogId>,
    /// The current log is read up to here, as long as it was when its turn came: it may grow faster than it is read.
    end: u64,
    /// The one that is being read, and from where on; 0 before it was looked whether all its files are there.
    current: Option<(LogId, u64)>,
}

impl Scrub {
    /// The log that is being read, and the entry that is next: all before it was read, and all logs with a higher number.
    #[must_use]
    pub fn place(&self) -> Option<(LogId, u64)> {
        self.current
    }
}

/// What a step has read.
#[derive(Debug, Default)]
pub struct Scrubbed {
    pub bytes: u64,
    pub reports: Vec<Report>,
}

impl Log {
    /// Begins to read everything once.
    #[must_use]
    pub fn begin_scrub(&self) -> Scrub {
        let mut state = self.shared().state.lock();
        let (wal, index) = (state.wal.in_use().map(|file| file.sequence).collect(), &state.index);
        let mut logs: Vec<LogId> = index.logs.keys().copied().collect();
        logs.sort_unstable();
        Scrub { wal, segments: index.segments.keys().copied().collect(), logs, ..Scrub::default() }
    }

    /// Goes on at the [`Scrub::place`] of an earlier process. The start has read the WAL and the footers.
    #[must_use]
    pub fn resume_scrub(&self, (log, next): (LogId, u64)) -> Scrub {
        let mut logs = self.begin_scrub().logs;
        logs.retain(|other| *other < log);
        let end = self.shared().state.lock().index.logs.get(&log).map_or(0, |state| state.next_index);
        Scrub { logs, end, current: Some((log, next)), ..Scrub::default() }
    }

    /// Reads what comes next, from the disk and not from the system's cache of it, and checks it. None when all was read.
    ///
    /// # Errors
    ///
    /// As [`Self::read`]. After a shortage the next call tries the same again, otherwise it goes on behind that.
    pub fn scrub(&self, scrub: &mut Scrub) -> Result<Option<Scrubbed>, LogError> {
        if let Some(sequence) = scrub.wal.last() {
            let mut read = self.scrub_wal(*sequence)?;
            if scrub.wal.len() == 1 {
                read.reports.append(&mut self.look_for_wal()?);
            }
            scrub.wal.pop();
            return Ok(Some(read));
        }
        let (segment, before) = (scrub.segments.pop(), scrub.current);
        let read = segment.map_or_else(|| self.scrub_entries(scrub), |number| self.scrub_footer(number).map(Some));
        if matches!(&read, Err(LogError::Io { error, .. }) if is_shortage(error)) {
            scrub.segments.extend(segment);
            scrub.current = before;
        }
        read
    }

    /// WAL files are open, and can be read when somebody has removed them. A start takes that for a loss, also if one was only prepared.
    ///
    /// # Errors
    ///
    /// Shortages alone.
    fn look_for_wal(&self) -> Result<Vec<Report>, LogError> {
        let shared = self.shared();
        // None is renamed meanwhile.
        let _maintenance = shared.maintenance.lock();
        let sequences: Vec<(u64, bool)> = {
            let wal = &mut shared.state.lock().wal;
            let prepared: Vec<_> = wal.prepared.iter().map(|file| (file.sequence, true)).collect();
            wal.in_use().map(|file| (file.sequence, false)).chain(prepared).collect()
        };
        let mut reports = Vec::new();
        for (sequence, is_prepared) in sequences {
            let path = wal::path(sequence);
            // The header of the others is read with the rest of them.
            let trouble = match shared.disk.open(&path).and_then(|file| Ok(is_prepared && wal::is_shortened(&*file)?)) {
                Ok(false) => continue,
                Ok(true) => "its header is damaged, or its end".to_owned(),
                Err(error) if is_shortage(&error) => return Err(LogError::Io { path, action: "read", error }),
                Err(error) => error.to_string(),
            };
            let text = format!(
                "{path}: {trouble}; a start may take that for a loss. In a cluster start this node again by itself, while the others run"
            );
            reports.push(Report { severity: Severity::Loss, text });
        }
        Ok(reports)
    }

    /// A file that is damaged is to be flushed soon: memory knows all that it said but for the payloads, and which of those are needed.
    ///
    /// # Errors
    ///
    /// Shortages alone.
    fn scrub_wal(&self, sequence: u64) -> Result<Scrubbed, LogError> {
        let shared = self.shared();
        let Some(file) = shared.state.lock().wal.in_use().find(|file| file.sequence == sequence).cloned() else {
            return Ok(Scrubbed::default());
        };
        file.file.release_cache();
        let mut reports = match wal::verify(&file) {
            Err(LogError::Io { error, path, action }) if is_shortage(&error) => {
                return Err(LogError::Io { error, path, action });
            }
            Err(error) => vec![unreadable(&error)],
            Ok(reports) => reports,
        };
        if reports.is_empty() || !shared.note_damaged_wal(sequence) {
            return Ok(Scrubbed { bytes: file.length, reports: Vec::new() });
        }
        self.resume_repair();
        for report in &mut reports {
            report
                .text
                .push_str("; what is in use of that file is written anew as soon as that can be done, and the log says if any of it is missing");
        }
        Ok(Scrubbed { bytes: file.length, reports })
    }

    fn scrub_entries(&self, scrub: &mut Scrub) -> Result<Option<Scrubbed>, LogError> {
        let current = scrub.current.take().filter(|(_, first)| *first < scrub.end);
        let Some((log, first)) = current.or_else(|| Some((scrub.logs.pop()?, 0))) else { return Ok(None) };
        if first == 0 {
            scrub.current = Some((log, 1));
            scrub.end = self.shared().state.lock().index.logs.get(&log).map_or(0, |state| state.next_index);
            let reports =
                self.shared().state.lock().index.files(log).map(|files| files.missing(log)).unwrap_or_default();
            return self.shared().check(&reports).map(|()| Some(Scrubbed { bytes: 0, reports }));
        }
        let file = self.shared().state.lock().index.file_from(log, first);
        if let Some(file) = file {
            scrub.current = Some((log, file.last + 1));
            let read = self.shared().read_file((log, file), Range { first, last: file.last }, STEP, Cache::Bypassed)?;
            scrub.current = read.entries.last().map(|entry| (log, entry.head.index + 1)).or(scrub.current);
            let bytes = read.entries.iter().map(|entry| entry.payload.len() as u64).sum();
            return Ok(Some(Scrubbed { bytes, reports: read.reports }));
        }
        let (last, extents) = {
            let index = &self.shared().state.lock().index;
            let mut live = index.logs.get(&log).into_iter().flat_map(|state| {
                let mut live = state.live.iter();
                live.advance_to(first);
                live
            });
            let Some(first) = live.next() else { return Ok(Some(Scrubbed::default())) };
            let last = index.reach(log, first, STEP).max(first);
            (last, index.extents(log, first, last))
        };
        scrub.current = Some((log, last + 1));
        let (Some(head), Some(end)) = (extents.first(), extents.last()) else { return Ok(Some(Scrubbed::default())) };
        for (segment, part) in extents.iter().map(|extent| (extent.segment, extent.place.part)).collect::<BTreeSet<_>>()
        {
            // One that was merged with others meanwhile has just been read.
            if let Ok(file) = self.shared().open_segment(segment, part) {
                file.release_cache();
            }
        }
        let bytes =
            extents.iter().map(|extent| u64::from(extent.place.length) + u64::from(extent.place.referred)).sum();
        let read = self.scrub_extents(log, (head.place.first.max(first), end.place.last.min(last)), &extents)?;
        Ok(Some(Scrubbed { bytes, reports: read.reports }))
    }

    /// What is damaged is not given up for a scrub: nobody needs it yet, and nodes that have it may come back.
    fn scrub_extents(&self, log: LogId, (first, last): (u64, u64), extents: &[Extent]) -> Result<Read, LogError> {
        if !self.shared().lacks_dependents() {
            return self.read(log, first, last);
        }
        match self.shared().read(log, (first, last), extents) {
            // It was merged meanwhile.
            Err(LogError::Io { error, .. }) if error.kind() == ErrorKind::NotFound => Ok(Read::default()),
            read => read,
        }
    }

    /// A segment whose header or footer is damaged is written anew: memory still knows all that they said.
    fn scrub_footer(&self, number: u64) -> Result<Scrubbed, LogError> {
        let shared = self.shared();
        shared.open_segment(number, Part::Own).iter().for_each(|file| file.release_cache());
        let loaded = match segment::load(&*shared.disk, number) {
            Ok(loaded) => loaded,
            Err(error) => {
                return match shared.note_unreadable(number, error) {
                    // Whether something is lost is found when its entries are read.
                    Ok(report) => {
                        Ok(Scrubbed { bytes: 0, reports: vec![Report { severity: Severity::Replaced, ..report }] })
                    }
                    // It was merged meanwhile, or is missed by whoever reads its entries.
                    Err(LogError::Io { error, .. }) if error.kind() == ErrorKind::NotFound => Ok(Scrubbed::default()),
                    Err(error) => Err(error),
                };
            }
        };
        let is_described_badly = loaded.is_rebuilt || loaded.reports.iter().any(|it| it.severity == Severity::Notice);
        // Or its second file is cut off, or missing.
        let is_damaged = is_described_badly || loaded.footer.damaged && shared.has_replicas();
        // While it is being renamed it has only one of its files.
        let _renaming = shared.renaming.lock();
        let mut state = shared.state.lock();
        let segment = state.index.segments.get_mut(&number).filter(|_| is_damaged);
        let reports = segment.map(|segment| {
            shared.note_damaged_segment(number, segment);
            let text =
                format!("{}: its header or footer is damaged, or its end: it is written anew", segment::path(number));
            Report { severity: Severity::Replaced, text }
        });
        Ok(Scrubbed { bytes: 0, reports: reports.into_iter().collect() })
    }
}
