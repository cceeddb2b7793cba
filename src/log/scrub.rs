//! Reading all that lives in segments, a little at a time: damage is found while others still have what is lost here.

use std::collections::BTreeSet;

use super::entry::LogId;
use super::facade::Log;
use super::stream::Cache;
use super::{LogError, Range, Report};

/// Bytes read at once, or a little more.
const STEP: u64 = 1 << 20;

/// One round through the log, as far as it has come.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Logs that are not read yet, the next one last.
    logs: Vec<LogId>,
    /// The one that is being read, and from where on; 0 before it was looked whether all its files are there.
    current: Option<(LogId, u64)>,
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
        let logs = self.shared().state.lock().index.logs.keys().copied().collect();
        Scrub { logs, current: None }
    }

    /// Reads what comes next, from the disk and not from the system's cache of it, and checks it. None when all was read.
    ///
    /// # Errors
    ///
    /// As [`Self::read`]; the next call goes on behind that.
    pub fn scrub(&self, scrub: &mut Scrub) -> Result<Option<Scrubbed>, LogError> {
        let Some((log, first)) = scrub.current.take().or_else(|| Some((scrub.logs.pop()?, 0))) else {
            return Ok(None);
        };
        if first == 0 {
            scrub.current = Some((log, 1));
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
        let read = self.read(log, head.place.first.max(first), end.place.last.min(last))?;
        Ok(Some(Scrubbed { bytes, reports: read.reports }))
    }
}
