//! A damaged file of a stream, where other nodes have the stream. Memory does not know its entries: so a whole chunk at a time is
//! taken from a node on which that is not damaged. Where there is none, all that is good on any node is put together.

use std::collections::BTreeMap;
use std::slice;

use crate::log::repair::{Answer, Excerpt, has_loss, note_asked, note_unneeded, rewritten, unreadable};
use crate::log::segment::{self, Identity, Name, Reading, SegmentWriter, StreamFile, stream_directory, unless_gone};
use crate::log::state::{Maintenance, Shared};
use crate::log::storage::is_shortage;
use crate::log::{CommitError, LogError, LogId, Range, Read, Report, Severity, Stored, io_failed};

use super::Cache;

/// Bytes that are read at once for a file that is written anew.
const STEP: u64 = 1 << 20;

impl Shared {
    /// Reads about so many bytes of a range of a file, chunk by chunk; also how many of the entries are from other nodes. It ends with the
    /// report of a loss where nobody can be asked.
    pub(super) fn read_replacing(
        &self,
        log: LogId,
        file: StreamFile,
        Range { mut first, last }: Range,
        bytes_max: u64,
    ) -> Result<(Read, u64), LogError> {
        let (mut all, mut bytes, mut replaced) = (Read::default(), 0, 0);
        while first <= last && (bytes < bytes_max || all.entries.is_empty()) {
            let mut read = self.read_chunk(log, file, Range { first, last })?;
            if has_loss(&read.reports) {
                let Some(count) = self.fill_chunk(log, Range { first, last }, &mut read)? else {
                    all.reports.append(&mut read.reports);
                    break;
                };
                if count > 0 {
                    // This one says that nothing is lost; an earlier one may not.
                    all.reports.retain(|told| told.severity != Severity::Replaced);
                }
                replaced += count;
            }
            // One of each kind: there may be hundreds.
            read.reports.retain(|report| all.reports.iter().all(|told| told.severity != report.severity));
            all.reports.append(&mut read.reports);
            let Some(end) = read.entries.last() else { break };
            first = end.head.index + 1;
            bytes += read.entries.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
            all.entries.append(&mut read.entries);
        }
        if all.reports.iter().any(|report| report.severity == Severity::LostEverywhere) {
            // It says that nothing is.
            all.reports.retain(|report| report.severity != Severity::Replaced);
        }
        Ok((all, replaced))
    }

    /// Adds to what was read at the beginning of a range, and was damaged, what other nodes have; how many entries. None if nobody can be asked.
    fn fill_chunk(&self, log: LogId, range: Range, read: &mut Read) -> Result<Option<u64>, LogError> {
        if self.has_gap(range, &read.entries) == Some(false) {
            // The damage is before these, where nothing may live, or behind them, where the next read meets it.
            note_unneeded(&mut read.reports);
            return Ok(Some(0));
        }
        let will_do = |excerpt: &Excerpt| {
            let has_gap = || self.has_gap(range, &union(&read.entries, slice::from_ref(excerpt))) == Some(true);
            excerpt.is_whole && !excerpt.entries.is_empty() && !has_gap()
        };
        let (mut entries, is_given) = match self.ask((log, range.first), &read.reports, will_do)? {
            Answer::Given(excerpt) => (union(&read.entries, &[excerpt]), true),
            Answer::Lacking(others) => (union(&read.entries, &others), false),
            Answer::None => return Ok(None),
        };
        let is_whole = is_given || self.has_gap(range, &entries) == Some(false);
        entries.retain(|entry| entry.head.index <= range.last);
        let is_own = |entry: &&Stored| read.entries.binary_search_by_key(&entry.head.index, |it| it.head.index).is_ok();
        let count = entries.iter().filter(|entry| !is_own(entry)).count() as u64;
        if is_whole && count == 0 {
            // The damage is before or behind these.
            note_unneeded(&mut read.reports);
        } else {
            note_asked(&mut read.reports, is_whole);
        }
        read.entries = entries;
        Ok(Some(count))
    }

    /// The next chunk of a file that has something good. One that cannot be read is damaged.
    pub(in crate::log) fn read_chunk(&self, log: LogId, file: StreamFile, range: Range) -> Result<Read, LogError> {
        match self.read_chunks(log, Name::OfStream(log, file), range, 1, Cache::Used) {
            Err(LogError::Io { path, action, error }) if !is_shortage(&error) => {
                Ok(Read { entries: Vec::new(), reports: vec![unreadable(&LogError::Io { path, action, error })] })
            }
            read => read,
        }
    }

    /// Writes a file anew under its name. Whoever reads it meanwhile may take it for damaged, and then reads it again.
    pub(in crate::log) fn rewrite_file(
        &self,
        log: LogId,
        file: StreamFile,
        maintenance: &mut Maintenance,
    ) -> Result<Vec<Report>, CommitError> {
        // The next live entry from an index on, if the file can have one.
        let next = |first: u64| {
            let index = &self.state.lock().index;
            let first = first.max(index.files(log)?.filed.dead + 1);
            (index.file_from(log, first) == Some(file)).then_some(first)
        };
        let Some(mut first) = next(file.first) else { return Ok(Vec::new()) };
        let (name, identity) = (Name::OfStream(log, file), Identity { number: file.number, ..Identity::default() });
        let (mut writer, mut replaced) = (SegmentWriter::new(&*self.disk, identity, Reading::Later)?, 0);
        let mut reports = Vec::new();
        loop {
            let (read, count) = self.read_replacing(log, file, Range { first, last: file.last }, STEP)?;
            if next(first).is_none() {
                return Ok(Vec::new());
            }
            self.check(&read.reports)?;
            if has_loss(&read.reports) {
                // The other nodes have left: the file stays as it is.
                return Ok(read.reports);
            }
            read.entries.iter().try_for_each(|entry| writer.push_entry(entry))?;
            replaced += count;
            reports.extend(read.reports.into_iter().filter(|report| report.severity == Severity::LostEverywhere));
            // Less than was asked for is all there is: a loss at the end is not to be met twice.
            let is_more = read.entries.iter().map(|entry| entry.payload.len() as u64).sum::<u64>() >= STEP;
            match read.entries.last() {
                Some(end) if is_more && end.head.index < file.last => first = end.head.index + 1,
                Some(_) | None => break,
            }
        }
        writer.set_name(name);
        writer.finish(Vec::new(), None, &mut || self.make_durable(maintenance))?;
        *self.rebuilt.lock() = None;
        // Nothing refers to it any more: if it stays, it goes with the other part.
        let (path, directory) = (segment::wal_path(name), stream_directory(log));
        let removed = unless_gone(self.disk.remove(&path)).and_then(|()| self.disk.sync_directory(&directory));
        removed.map_err(|error| io_failed(&path, "remove", error))?;
        self.repair.count(replaced);
        self.repair.count_lost(reports.len() as u64);
        reports.push(rewritten(&segment::path(name), replaced));
        Ok(reports)
    }
}

/// The entries that any node has, as far as each has said all that it has.
fn union(own: &[Stored], others: &[Excerpt]) -> Vec<Stored> {
    let lists: Vec<&[Stored]> = others.iter().map(|excerpt| &excerpt.entries[..]).chain([own]).collect();
    let last = lists.iter().filter_map(|list| Some(list.last()?.head.index)).min().unwrap_or(0);
    let entries = lists.into_iter().flatten().filter(|entry| entry.head.index <= last);
    entries.map(|entry| (entry.head.index, entry)).collect::<BTreeMap<_, _>>().into_values().cloned().collect()
}
