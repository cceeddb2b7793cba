//! Reading a file of a stream: its footer, then the chunks that are wanted. Nothing of it stays in memory, or open.

use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;

use crate::log::repair::{DamagedFile, has_loss};
use crate::log::segment::{self, Load, Name, StreamFile};
use crate::log::state::Shared;
use crate::log::storage::is_shortage;
use crate::log::{LogError, LogId, Range, Read, Report, Severity, Stored};

/// Whether what the system has of a file in memory will do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Cache {
    Used,
    Bypassed,
}

impl Shared {
    /// Entries of a range, as far as the file has them, until that are about so many bytes and at least one entry. Nothing of a file
    /// that has died meanwhile.
    pub(in crate::log) fn read_file(
        &self,
        (log, file): (LogId, StreamFile),
        range: Range,
        bytes_max: u64,
        cache: Cache,
    ) -> Result<Read, LogError> {
        // Damage in what has been dropped is none, and other nodes may never have had that.
        let dead = self.state.lock().index.files(log).map_or(0, |files| files.filed.dead);
        let range = Range { first: range.first.max(file.first).max(dead + 1), last: range.last.min(file.last) };
        let mut read = self.read_chunks(log, Name::OfStream(log, file), range, bytes_max, cache);
        if !read.as_ref().is_ok_and(|read| read.reports.is_empty()) && self.has_replicas() && self.has_file(log, file) {
            // Nothing is called lost for a scrub while nodes that may have it can come back.
            if cache == Cache::Used || !self.lacks_dependents() {
                read = self.read_replacing(log, file, range, bytes_max).map(|(read, _)| read);
            }
            let is_damaged = |read: &Read| !read.reports.is_empty();
            let is_to_be_repaired = |error: &LogError| match error {
                LogError::Io { error, .. } => !is_shortage(error),
                other => matches!(other, LogError::Damaged { .. }),
            };
            if read.as_ref().map_or_else(is_to_be_repaired, is_damaged) {
                self.note_damaged_file(log, file);
            }
        }
        if !self.has_file(log, file) {
            return Ok(Read::default());
        }
        let read = match read {
            Err(LogError::Io { path, error, .. }) if error.kind() == ErrorKind::NotFound => {
                let text = format!("{path}: the file is missing: its entries are lost");
                Read { entries: Vec::new(), reports: vec![Report { severity: Severity::Loss, text }] }
            }
            read => read?,
        };
        if has_loss(&read.reports) {
            self.repair.count_damaged(DamagedFile::Segment(file.number));
        }
        self.check(&read.reports)?;
        Ok(read)
    }

    /// Whether something lives in a file. One that has died may be removed under its readers.
    fn has_file(&self, log: LogId, file: StreamFile) -> bool {
        self.state.lock().index.file_from(log, file.last) == Some(file)
    }

    /// Has a file repaired that could not be read well, unless it has died.
    pub(in crate::log) fn note_damaged_file(&self, log: LogId, file: StreamFile) {
        if self.has_file(log, file) {
            self.repair.note_file(log, file);
        }
    }

    fn load_file(&self, name: Name) -> Result<Arc<Load>, LogError> {
        if let Some((_, loaded)) = self.rebuilt.lock().as_ref().filter(|(known, _)| *known == name) {
            return Ok(Arc::clone(loaded));
        }
        let loaded = Arc::new(segment::load(&*self.disk, name)?);
        if loaded.is_rebuilt {
            *self.rebuilt.lock() = Some((name, Arc::clone(&loaded)));
        }
        Ok(loaded)
    }

    /// The same without a look at what became of the file, and without other nodes.
    pub(super) fn read_chunks(
        &self,
        log: LogId,
        name: Name,
        range: Range,
        bytes_max: u64,
        cache: Cache,
    ) -> Result<Read, LogError> {
        let loaded = self.load_file(name)?;
        let mut read = Read { entries: Vec::new(), reports: loaded.reports.clone() };
        let chunks = loaded.footer.logs.iter().filter(|footer| footer.log == log).flat_map(|footer| &footer.chunks);
        let (mut open, mut bytes_read) = ([None, None], 0);
        for place in chunks.map(|chunk| chunk.place).filter(|place| place.last >= range.first) {
            if place.first > range.last || (bytes_read >= bytes_max && !read.entries.is_empty()) {
                break;
            }
            let failed = |error| LogError::Io { path: segment::part_path(name, place.part), action: "read", error };
            let file = match &mut open[place.part as usize] {
                Some(file) => file,
                closed => {
                    let file = self.disk.open(&segment::part_path(name, place.part)).map_err(failed)?;
                    if cache == Cache::Bypassed {
                        file.release_cache();
                    }
                    closed.insert(file)
                }
            };
            let bytes: Bytes = segment::read_up_to(file, place.offset, place.length as usize).map_err(failed)?.into();
            bytes_read += u64::from(place.length);
            let damage = segment::chunk_records(&*self.disk, name, &bytes, log, &place, &mut |header, record| {
                if (range.first..=range.last).contains(&header.head.index) {
                    let payload = bytes.slice(record.start + header.payload_start..record.end);
                    read.entries.push(Stored { head: header.head, payload });
                }
            })?;
            read.reports.extend(damage.map(|damage| segment::damage_report(name, log, &place, damage)));
        }
        Ok(read)
    }
}
