//! Looking at a data directory without changing it: everything is read and checked.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::Arc;

use roaring::RoaringTreemap;

use super::abridged;
use super::entry::{Header, LogId, METADATA, RecordKind};
use super::flush::lost_report;
use super::manifest::{Absent, MANIFEST};
use super::memory::MemoryDisk;
use super::outcome::Outcome;
use super::proposal::ranges;
use super::segment::{Name, Part, Reference};
use super::storage::{File, Storage};
use super::stream::{self, Files, Listing};
use super::{LogError, Report, Severity, peers, segment, wal};

/// What a data directory has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    pub segments: u64,
    /// Entries in segments, live or not.
    pub segment_entries: u64,
    /// Records in the WAL.
    pub wal_records: u64,
    /// Changes of definitions up to this one are dead: a snapshot beside the log has to have them. 0 where the log is a group's,
    /// which has its snapshots in it.
    pub definitions_dead: u64,
    /// Damage; a WAL that ends in something unfinished is none.
    pub reports: Vec<Report>,
}

impl Verified {
    /// Whether nothing is damaged.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.reports.iter().all(|report| report.severity == Severity::Notice)
    }
}

/// Reads all segments and the WAL, and checks every checksum. Nothing is changed.
pub fn verify(disk: &Arc<dyn Storage>) -> Result<Verified, LogError> {
    read(disk, &mut |_, _| {})
}

/// Tells when a log that was in use has no WAL file at all. Segments alone look like a whole log of an earlier time.
pub fn missing_wal(disk: &dyn Storage) -> Option<Report> {
    let was_used = || {
        disk.list(segment::DIRECTORY).is_ok_and(|files| files.iter().any(|name| !MANIFEST.ends_with(name)))
            || disk.list("definitions").is_ok_and(|snapshots| !snapshots.is_empty())
            || peers::are_noted(disk).unwrap_or(false)
    };
    // What cannot be listed is told when the log is opened.
    (disk.list(wal::DIRECTORY).is_ok_and(|files| files.is_empty()) && was_used()).then(|| {
        let text = format!("{}: all its files are missing, and with them what was written last", wal::DIRECTORY);
        Report { severity: Severity::Loss, text }
    })
}

/// The same as [`verify`], telling each record as one line: where it is, what it is, its log, index, class and length.
pub fn dump(disk: &Arc<dyn Storage>, line: &mut dyn FnMut(&str)) -> Result<Verified, LogError> {
    read(disk, &mut |path, header| {
        let head = &header.head;
        let kind = match header.kind {
            RecordKind::Entry => "entry",
            RecordKind::Again | RecordKind::Reference => "entry (shared payload)",
            RecordKind::Settled => "settled",
            RecordKind::Delivered => "delivered",
            RecordKind::Dropped => "dropped",
            RecordKind::Proposal => "proposal",
            RecordKind::Promise => "promise",
            RecordKind::Members => "members",
            RecordKind::Cut => "cut",
            RecordKind::Installed => "installed",
            RecordKind::Payload => "payload",
        };
        let transient = if head.transient { " transient" } else { "" };
        let deadline = if head.deadline == u64::MAX { String::new() } else { format!(" deadline={}", head.deadline) };
        let term = if header.term == 0 { String::new() } else { format!(" term={}", header.term) };
        let (log, index, time, class, length) = (head.log.0, head.index, head.time, head.class, header.length);
        line(&format!(
            "{path} {kind} log={log} index={index} time={time} class={class}{deadline}{transient}{term} bytes={length}"
        ));
    })
}

fn read(disk: &Arc<dyn Storage>, visit: &mut dyn FnMut(&str, &Header)) -> Result<Verified, LogError> {
    let mut verified = Verified::default();
    let (mut contents, absent) = (BTreeMap::new(), Absent::of(&**disk)?);
    let listed = |path: &str, error| LogError::Io { path: path.to_owned(), action: "list", error };
    let mut names = disk.list(segment::DIRECTORY).map_err(|error| listed(segment::DIRECTORY, error))?;
    let Listing { streams, behind: put_back } = stream::list(&**disk)?;
    names.retain(|name| !put_back.iter().any(|(_, path)| path.ends_with(name)));
    let mut unchanged = Unchanged { disk: Arc::clone(disk), put_back, empty: Vec::new() };
    let numbers = unchanged.put_back(&names, &absent);
    let disk: &Arc<dyn Storage> = &(Arc::new(unchanged) as _);
    let mut flushed = 0;
    for number in numbers {
        flushed = flushed.max(read_segment(disk, number.into(), &mut verified, &mut contents, visit)?);
    }
    for log in contents.values_mut() {
        log.expected = abridged::complete(&log.checkpoint, std::mem::take(&mut log.members));
        log.files.filed = log.checkpoint.filed.unwrap_or_default();
    }
    let mut has_groups = contents.values().any(|log| log.checkpoint.group.is_some());
    let dead_of = |log: &Contents| log.expected.min().map_or(log.checkpoint.through, |first| first.saturating_sub(1));
    let mut dead = contents.get(&METADATA).map_or(0, dead_of);
    let records = &mut verified.wal_records;
    let replay = wal::replay(&**disk, flushed, absent.ended, &mut |wal::Origin { sequence, .. }, header, payload| {
        *records += 1;
        if header.kind == RecordKind::Settled && header.head.log == METADATA {
            dead = ranges(payload).fold(dead, |dead, range| dead.max(range.last));
        }
        has_groups |= matches!(header.kind, RecordKind::Proposal | RecordKind::Installed);
        settle(&mut contents, header, payload);
        visit(&wal::path(sequence), header);
    })?;
    verified.reports.extend(absent.reports(flushed).chain(replay.reports));
    verified.definitions_dead = if has_groups { 0 } else { dead };
    for (log, Contents { checkpoint, mut expected, present, mut files, .. }) in contents {
        files.extend(streams.get(&log).cloned().unwrap_or_default());
        for file in files.from(0) {
            match read_segment(disk, Name::OfStream(log, file), &mut verified, &mut BTreeMap::new(), visit) {
                Err(LogError::Io { path, error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                    verified
                        .reports
                        .push(Report { severity: Severity::Loss, text: format!("{path}: the file is missing") });
                }
                read => _ = read?,
            }
        }
        verified.reports.extend(files.missing(log));
        expected.remove_range(..=files.filed.through);
        let missing = expected - present;
        if !missing.is_empty() {
            verified.reports.push(lost_report(log, &missing, checkpoint.listed));
        }
    }
    Ok(verified)
}

/// What segments have of a log.
#[derive(Debug, Default)]
struct Contents {
    /// The newest one.
    checkpoint: segment::Checkpoint,
    members: RoaringTreemap,
    /// Live as of its newest checkpoint, less what the WAL says.
    expected: RoaringTreemap,
    present: RoaringTreemap,
    files: Files,
}

fn settle(contents: &mut BTreeMap<LogId, Contents>, header: &Header, payload: &[u8]) {
    match header.kind {
        RecordKind::Dropped => {
            let gone = header.head.log;
            contents.retain(|log, _| *log != gone && log.group() != gone);
        }
        RecordKind::Settled => {
            let Some(log) = contents.get_mut(&header.head.log) else { return };
            for pair in payload.as_chunks::<16>().0 {
                let number = |half: &[u8]| half.try_into().map_or(0, u64::from_le_bytes);
                let (first, last) = pair.split_at(8);
                log.expected.remove_range(number(first)..=number(last));
                if number(first) <= 1 {
                    log.files.filed.dead = log.files.filed.dead.max(number(last));
                }
            }
        }
        RecordKind::Installed => {
            let Some(outcome) = Outcome::read(payload) else { return };
            contents.retain(|log, _| log.group() != header.head.log || outcome.logs.contains_key(log));
            for (log, there) in outcome.logs {
                let known = contents.entry(log).or_default();
                known.files.filed.dead = known.files.filed.dead.max(there.dead());
                known.expected &= there.live;
            }
        }
        RecordKind::Entry | RecordKind::Again | RecordKind::Delivered => {}
        RecordKind::Reference | RecordKind::Payload => {}
        RecordKind::Proposal | RecordKind::Promise | RecordKind::Members | RecordKind::Cut => {}
    }
}

/// Reads a segment; returns up to which WAL file it says that all is flushed.
fn read_segment(
    disk: &Arc<dyn Storage>,
    name: Name,
    verified: &mut Verified,
    contents: &mut BTreeMap<LogId, Contents>,
    visit: &mut dyn FnMut(&str, &Header),
) -> Result<u64, LogError> {
    verified.segments += 1;
    let (path, number) = (segment::path(name), name.number());
    let failed = |error| LogError::Io { path: path.clone(), action: "read", error };
    let loaded = segment::load(&**disk, name)?;
    // Nothing of a segment may be damaged, also what can be done without.
    verified.reports.extend(loaded.reports.into_iter().map(|report| Report { severity: Severity::Loss, ..report }));
    let file = disk.open(&path).map_err(failed)?;
    let wal_path = segment::wal_path(name);
    let kept = if loaded.footer.wal_length > 0 { Some(disk.open(&wal_path).map_err(failed)?) } else { None };
    let mut shared = SharedPayloads { number, own: &file, wal: kept.as_ref(), checked: BTreeMap::new() };
    let mut referring = Vec::new();
    for log in &loaded.footer.logs {
        if log.dropped {
            contents.remove(&log.log);
            continue;
        }
        let known = contents.entry(log.log).or_default();
        if let Some(checkpoint) = &log.checkpoint {
            known.checkpoint.clone_from(checkpoint);
        }
        known.members |= &log.members;
        for chunk in &log.chunks {
            let (path, file) = match (chunk.place.part, &kept) {
                (Part::Wal, Some(kept)) => (&wal_path, kept),
                (Part::Own, _) | (Part::Wal, None) => (&path, &file),
            };
            let bytes = segment::read_up_to(file, chunk.place.offset, chunk.place.length as usize).map_err(failed)?;
            let entries = &mut verified.segment_entries;
            let damage = segment::chunk_records(&**disk, name, &bytes, log.log, &chunk.place, &mut |header, range| {
                *entries += 1;
                known.present.insert(header.head.index);
                let reference = Reference::of(header, &bytes[range]);
                referring.extend(reference.map(|reference| (log.log, header.head.index, reference)));
                visit(path, header);
            })?;
            shared.check(&mut referring, &mut verified.reports)?;
            if let Some(damage) = damage {
                let offset = chunk.place.offset + damage.offset as u64;
                let text = format!("{path}: damaged at offset {offset}: {} entries of log {}", damage.lost, log.log.0);
                verified.reports.push(Report { severity: Severity::Loss, text });
            }
        }
    }
    Ok(loaded.footer.identity.flushed)
}

/// Payloads that entries of a segment share; each is read once.
struct SharedPayloads<'a> {
    number: u64,
    own: &'a Arc<dyn File>,
    wal: Option<&'a Arc<dyn File>>,
    /// Whether they are as they were written, by file and offset.
    checked: BTreeMap<(Part, u64), bool>,
}

impl SharedPayloads<'_> {
    /// Checks what entries refer to, and tells each entry whose payload is damaged.
    fn check(
        &mut self,
        referring: &mut Vec<(LogId, u64, Reference)>,
        reports: &mut Vec<Report>,
    ) -> Result<(), LogError> {
        let place = |reference: &Reference| (reference.part, reference.offset);
        let references = referring.iter().map(|(.., reference)| *reference);
        let new: Vec<Reference> = references.filter(|new| !self.checked.contains_key(&place(new))).collect();
        let payloads = segment::payloads(self.number, &new, &mut |part| {
            Ok(match part {
                Part::Own => Some(self.own.clone()),
                Part::Wal => self.wal.cloned(),
            })
        })?;
        self.checked.extend(new.iter().zip(payloads).map(|(new, payload)| (place(new), payload.is_some())));
        for (log, index, reference) in referring.drain(..) {
            if self.checked.get(&place(&reference)) != Some(&true) {
                reports.push(segment::lost_payload(log, index, self.number, &reference));
            }
        }
        Ok(())
    }
}

/// A disk that takes changes and does nothing about them.
#[derive(Debug)]
struct Unchanged {
    disk: Arc<dyn Storage>,
    /// Files that recovery would move: their paths as they would be, and as they are.
    put_back: Vec<(String, String)>,
    /// Those that it would make.
    empty: Vec<String>,
}

impl Unchanged {
    /// Shows WAL files without their segments as recovery would leave them, of these names. The segments that there are then.
    fn put_back(&mut self, names: &[String], absent: &Absent) -> BTreeSet<u64> {
        let there: BTreeSet<u64> = names.iter().filter_map(|name| segment::number_of(name)).collect();
        let mut all = there.clone();
        for number in names.iter().filter_map(|name| segment::wal_number_of(name)).filter(|it| !there.contains(it)) {
            let path = segment::wal_path(number);
            let Ok(Some(file)) = wal::WalFile::open_kept(&*self.disk, &path) else { continue };
            if absent.is_passed(number, there.last()) {
                self.empty.push(segment::path(number));
                all.insert(number);
            } else {
                self.put_back.push((wal::path(file.sequence), path));
            }
        }
        all
    }
}

#[derive(Debug)]
struct UnchangedFile(Arc<dyn File>);

impl Storage for Unchanged {
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = self.disk.list(directory)?;
        let back = self.put_back.iter().filter_map(|(path, _)| path.strip_prefix(directory)?.strip_prefix('/'));
        names.extend(back.map(str::to_owned));
        names.sort_unstable();
        Ok(names)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.disk.directories(directory)
    }

    fn create(&self, _path: &str) -> io::Result<Arc<dyn File>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        if self.empty.iter().any(|empty| empty == path) {
            return MemoryDisk::new().create(path);
        }
        let back = self.put_back.iter().find(|(back, _)| back == path);
        Ok(Arc::new(UnchangedFile(self.disk.open(back.map_or(path, |(_, path)| path))?)))
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _directory: &str) -> io::Result<()> {
        Ok(())
    }
}

impl File for UnchangedFile {
    fn read_into(&self, buffer: &mut Vec<u8>, offset: u64) -> io::Result<usize> {
        self.0.read_into(buffer, offset)
    }

    fn write_at(&self, _pieces: &[IoSlice<'_>], _offset: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn set_length(&self, _length: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _length: u64) -> io::Result<bool> {
        Ok(true)
    }
}
