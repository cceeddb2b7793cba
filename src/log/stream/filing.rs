//! The two steps of maintenance for streams: their oldest entries leave the segments, and files go in which nothing lives.

use std::io::ErrorKind;

use crate::log::facade::Step;
use crate::log::index::{Extent, Index, LogState};
use crate::log::segment::{
    self, Identity, LogFooter, Name, Part, Reading, SegmentWriter, StreamFile, stream_directory, unless_gone,
};
use crate::log::state::{Maintenance, Shared};
use crate::log::storage::wants_descriptors;
use crate::log::{CommitError, LogError, LogId, Maintained, io_failed, merge};

/// Files that one step removes: WAL files wait for their flush meanwhile.
const REMOVED_MAX: usize = 8;
/// Segments that one file is copied from: each has a read buffer.
const SOURCES_MAX: usize = 64;

/// Segments after which a long log is asked again whether it is a stream: entries of earlier releases do not say.
const ASKED_AGAIN: u64 = 16;

/// What is to become the next file of a stream.
struct Plan {
    log: LogId,
    extents: Vec<Extent>,
    /// With the number of the first segment, and without a time.
    file: StreamFile,
    /// The files of that segment, if they are worth keeping as they are.
    renamed: Option<&'static [Part]>,
}

impl Index {
    /// Of the logs that may be streams and have so many bytes in segments, the one with the oldest.
    fn longest_due(&mut self, bytes: u64) -> Option<LogId> {
        let is_due = |state: &mut LogState| {
            let may_be = state.runs.last().is_some_and(|run| state.files.is_some() || run.segment >= state.ask_from);
            if !may_be || state.bytes_short > 0 {
                return false;
            }
            state.bytes_short = bytes.saturating_sub(state.runs.iter().map(|run| run.live_bytes()).sum());
            // Those that are damaged are written anew first.
            state.bytes_short == 0 && !state.runs.iter().any(|run| self.segments[&run.segment].damaged)
        };
        let due = self.logs.iter_mut().filter_map(|(log, state)| is_due(state).then(|| (state.runs[0].segment, *log)));
        due.min().map(|(_, log)| log)
    }

    fn plan(&self, log: LogId, bytes_max: u64) -> Option<Plan> {
        let state = self.logs.get(&log)?;
        let (oldest, first) = (state.runs.first()?, state.live.min()?);
        let is_renamed = self.has_little_else(oldest);
        let (mut last, mut bytes) = (oldest.last, oldest.live_bytes());
        for run in state.runs.iter().take(SOURCES_MAX).skip(1) {
            if is_renamed || bytes >= bytes_max || self.has_little_else(run) {
                break;
            }
            (last, bytes) = (run.last, bytes + run.live_bytes());
        }
        let parts: &[Part] =
            if self.segments[&oldest.segment].has_wal { &[Part::Own, Part::Wal] } else { &[Part::Own] };
        let after = state.files.as_ref().map_or(0, |files| files.filed.through);
        let file = StreamFile { first, last, after, since: 0, bytes, number: oldest.segment };
        Some(Plan { log, extents: self.extents(log, first, last), file, renamed: is_renamed.then_some(parts) })
    }

    /// Some files of one stream that nobody needs; whether the stream is gone.
    fn dead_files(&self) -> Option<(LogId, Vec<StreamFile>, bool)> {
        if let Some((log, files)) = self.dropped_files.first_key_value() {
            return Some((*log, files.iter().take(REMOVED_MAX).copied().collect(), true));
        }
        self.streams.iter().find_map(|log| {
            let files = self.files(*log)?;
            let dead = files.list.iter().take(REMOVED_MAX).take_while(|file| file.last <= files.filed.dead);
            Some((*log, dead.copied().collect::<Vec<_>>(), false)).filter(|(_, dead, _)| !dead.is_empty())
        })
    }
}

impl Shared {
    /// Files the oldest entries that a long stream has in segments.
    pub(in crate::log) fn file(&self, maintenance: &mut Maintenance) -> Step {
        let flushed = Some(self.state.lock().index.flushed);
        if maintenance.unfiled_at == flushed {
            return Ok(None);
        }
        match self.file_oldest(maintenance) {
            // The entries are as safe where they are: nobody is to wait for that space.
            Err(CommitError::NoSpace { .. }) => {
                maintenance.unfiled_at = flushed;
                Ok(None)
            }
            done => done,
        }
    }

    fn file_oldest(&self, maintenance: &mut Maintenance) -> Step {
        let Some(log) = self.state.lock().index.longest_due(self.options.stream_bytes) else { return Ok(None) };
        let is_stream = self.is_stream(log)?;
        let plan = self.state.lock().index.plan(log, self.options.stream_bytes / 2).filter(|_| is_stream);
        match plan {
            Some(plan @ Plan { renamed: Some(parts), .. }) => self.rename(&plan, parts, maintenance),
            Some(plan) => self.copy(&plan, maintenance),
            None => Ok(Some(Maintained::default())),
        }
    }

    /// Asks the latest entries of a log: nodes that follow know nothing else of it.
    fn is_stream(&self, log: LogId) -> Result<bool, LogError> {
        let latest = {
            let state = self.state.lock();
            let Some(known) = state.index.logs.get(&log) else { return Ok(false) };
            if known.files.is_some() {
                return Ok(true);
            }
            known.runs.last().and_then(|run| Some((run.segment, *run.places.last()?)))
        };
        let Some((segment, place)) = latest else { return Ok(false) };
        let is_stream = match segment::headers(&*self.disk, segment, log, &place) {
            // That is for those to tell who need the entries.
            Err(LogError::Io { error, .. }) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => self.note_unreadable(segment, error).map(|_| false)?,
            Ok((heads, _)) => heads.iter().any(|head| head.of_stream),
        };
        let index = &mut self.state.lock().index;
        if let Some(known) = index.logs.get_mut(&log) {
            known.ask_from = segment + ASKED_AGAIN;
        }
        if is_stream {
            // From now on it is noted what dies.
            index.add_files(log, Vec::new());
        }
        Ok(is_stream)
    }

    fn rename(&self, plan: &Plan, parts: &[Part], maintenance: &mut Maintenance) -> Step {
        let (log, number) = (plan.log, plan.file.number);
        let footer = match segment::load(&*self.disk, number) {
            Ok(loaded) => loaded.footer,
            Err(error) => return Ok(self.note_unreadable(number, error).map(|_| Some(Maintained::default()))?),
        };
        if footer.damaged {
            // Memory still knows where everything is.
            return self.copy(plan, maintenance);
        }
        let file = StreamFile { since: since(&footer.logs, plan), ..plan.file };
        self.make_durable(maintenance)?;
        let paths =
            |part: &Part| [number.into(), Name::OfStream(log, file)].map(|name| segment::part_path(name, *part));
        let _renaming = self.renaming.lock();
        for (done, [from, to]) in parts.iter().map(paths).enumerate() {
            let Err(error) = self.disk.rename(&from, &to) else { continue };
            for [back, path] in parts[..done].iter().map(paths) {
                self.disk.rename(&path, &back).map_err(|error| LogError::Io { path, action: "rename", error })?;
                segment::sync_both(&*self.disk, &to)?;
            }
            return Err(io_failed(&from, "rename", error));
        }
        segment::sync_both(&*self.disk, &segment::path(Name::OfStream(log, file)))?;
        self.handles.forget(&[number]);
        let index = &mut self.state.lock().index;
        index.add_files(log, vec![file]);
        index.remove_segment(number);
        Ok(Some(Maintained::default()))
    }

    fn copy(&self, plan: &Plan, maintenance: &mut Maintenance) -> Step {
        let (log, number) = (plan.log, maintenance.next_segment);
        maintenance.next_segment += 1;
        let writer = SegmentWriter::new(&*self.disk, Identity { number, ..Identity::default() }, Reading::Later)?;
        let (mut writer, reports) = merge::copy(self, writer, log, &plan.extents)?;
        if reports.is_empty() {
            let file = StreamFile { number, since: since(writer.footers()?, plan), ..plan.file };
            writer.set_name(Name::OfStream(log, file));
            writer.finish(Vec::new(), None, &mut || self.make_durable(maintenance))?;
            self.state.lock().index.add_files(log, vec![file]);
        }
        Ok(Some(Maintained { reports, ..Maintained::default() }))
    }

    /// Removes files of streams in which nothing lives.
    pub(in crate::log) fn remove_filed(&self, maintenance: &mut Maintenance) -> Step {
        let Some((log, dead, is_dropped)) = self.state.lock().index.dead_files() else { return Ok(None) };
        self.make_durable(maintenance)?;
        let parts =
            |file: &StreamFile| [Part::Own, Part::Wal].map(|it| segment::part_path(Name::OfStream(log, *file), it));
        for path in dead.iter().flat_map(parts) {
            unless_gone(self.disk.remove(&path)).map_err(|error| io_failed(&path, "remove", error))?;
        }
        let path = stream_directory(log);
        match unless_gone(self.disk.sync_directory(&path)) {
            Err(error) if wants_descriptors(&error) => return Err(CommitError::NoSpace { path, error }),
            synced => synced.map_err(|error| LogError::Io { path: path.clone(), action: "sync", error })?,
        }
        let is_last = is_dropped && dead.is_empty();
        if is_last {
            self.disk.remove_directory(&path);
        }
        let index = &mut self.state.lock().index;
        if is_last {
            index.dropped_files.remove(&log);
            index.may_forget.insert(log.0);
        }
        // The stream may have been dropped meanwhile.
        let own = index.logs.get_mut(&log).and_then(|state| state.files.as_mut()).map(|files| &mut files.list);
        for list in own.into_iter().chain(index.dropped_files.get_mut(&log)) {
            while list.front().is_some_and(|file| dead.contains(file)) {
                list.pop_front();
            }
        }
        Ok(Some(Maintained::default()))
    }
}

/// The earliest deadline that footers know of what is filed. A segment may have older entries that went another way.
fn since(footers: &[LogFooter], plan: &Plan) -> u64 {
    let chunks = footers.iter().filter(|footer| footer.log == plan.log).flat_map(|footer| &footer.chunks);
    chunks.filter(|chunk| chunk.place.last >= plan.file.first).map(|chunk| chunk.deadline).min().unwrap_or(0)
}
