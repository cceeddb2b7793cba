//! Where the broker's log goes: standard error, a file, or both.
//!
//! A thread for each writes: whoever reads standard error, and the disk of the file, may be as slow as they like
//! without the broker waiting for them. What one of them cannot keep up with is dropped there, and it is told how much.
//! (The log of messages on the disk is [`crate::log`].)

mod file;
mod shortening;
mod strangers;

use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use serde_json::json;
use tracing::Subscriber;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{FilterExt, LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use crate::config::{Log, LogFormat, LogLevel};
use crate::printable;

use self::file::LogFile;
use self::shortening::shortened;
use self::strangers::Strangers;

/// The lines that wait to be written to each place, at most.
const WAITING_LINES: usize = 8192;
/// A line counts once for each so many bytes.
const LINE_BYTES: usize = 1024;

/// The log of this process, to be changed while it runs.
pub struct Logging {
    set_levels: Box<dyn Fn(Targets) -> Result<(), String> + Send + Sync>,
    file: Option<(PathBuf, Arc<Mutex<LogFile>>)>,
    console: bool,
    /// What waits is written when they are dropped.
    threads: Arc<Mutex<Vec<WorkerGuard>>>,
}

/// The log's file cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("log.file: cannot open {}: {error}", path.display())]
pub struct LogFileError {
    pub path: PathBuf,
    pub error: io::Error,
}

impl Logging {
    /// Starts the log of this process. To be called once.
    pub fn start(log: &Log) -> Result<Self, LogFileError> {
        let file = match &log.file {
            None => None,
            Some(path) => {
                // What comes of a directory that cannot be made is told when the file cannot be opened in it.
                let _ = path.parent().map(std::fs::create_dir_all);
                let opened = LogFile::open(path, log.rotation_size, log.rotation_count);
                let opened = opened.map_err(|error| LogFileError { path: path.clone(), error })?;
                Some((path.clone(), Arc::new(Mutex::new(opened))))
            }
        };
        let console = log.console.then(|| queue(log.format, |lines| io::stderr().write_all(lines).is_ok()));
        let filed = file.as_ref().map(|(_, file)| {
            let file = Arc::clone(file);
            queue(log.format, move |lines| file.lock().write(lines))
        });
        let mut threads = Vec::new();
        let mut writer = |queue: Option<(Queue, WorkerGuard)>| {
            let (writer, thread) = queue?;
            threads.push(thread);
            Some(writer)
        };
        let writers = Writers { console: writer(console), file: writer(filed) };
        let (levels, handle) = reload::Layer::new(levels(log));
        let (own, format) = (writers.clone(), log.format);
        let strangers = Strangers::new(move |text| drop(own.clone().write(own_line(format, text).as_bytes())));
        let lines = tracing_subscriber::fmt::layer().with_writer(move || writers.clone()).with_ansi(false);
        tracing_subscriber::registry().with(formatted(lines, format).with_filter(levels.and(strangers))).init();
        let threads = Arc::new(Mutex::new(threads));
        tell_panics(Arc::clone(&threads), file.as_ref().map(|(_, file)| Arc::clone(file)));
        let set_levels = Box::new(move |new| handle.modify(|levels| *levels = new).map_err(|error| error.to_string()));
        Ok(Self { set_levels, file, console: log.console, threads })
    }

    /// From now on only what is at least as important as `level` is logged, of all modules: `error`, `warn`, `info` or
    /// `debug`, or RabbitMQ's names for them.
    pub fn set_level(&self, level: &str) -> Result<(), String> {
        (self.set_levels)(Targets::new().with_default(level_of(level).ok_or("a level is error, warn, info or debug")?))
    }

    /// From now on the levels of this configuration hold, those of single modules too.
    pub fn configure_levels(&self, log: &Log) -> Result<(), String> {
        (self.set_levels)(levels(log))
    }

    /// Whether [`Self::set_level`] knows this name.
    #[must_use]
    pub fn is_level(level: &str) -> bool {
        level_of(level).is_some()
    }

    /// Begins another file, if the log goes to one. Waits for the disk.
    pub fn rotate(&self) {
        if let Some((_, file)) = &self.file {
            file.lock().rotate();
        }
    }

    /// The last lines of the file, `count` at most. Why there are none, else. Waits for the disk.
    pub fn tail(&self, count: usize) -> Result<Vec<String>, String> {
        let (path, _) = self.file.as_ref().ok_or("the log goes to no file: log.file is empty")?;
        let lines =
            file::tail(path, count).map(|lines| lines.iter().map(|line| printable::line(line).into_owned()).collect());
        // Others may have written to it, and earlier versions.
        lines.map_err(|error| format!("cannot read {}: {error}", path.display()))
    }

    /// Writes what waits; nothing is logged after that.
    pub fn finish(&self) {
        self.threads.lock().clear();
    }

    /// Where the log goes, for people.
    pub fn places(&self) -> Vec<String> {
        let console = self.console.then(|| "<stderr>".to_owned());
        console.into_iter().chain(self.file.iter().map(|(path, _)| path.display().to_string())).collect()
    }
}

fn level_of(name: &str) -> Option<LevelFilter> {
    match name {
        // As in rabbitmq.conf: errors are always logged.
        "error" | "critical" | "none" => Some(LevelFilter::ERROR),
        "warn" | "warning" => Some(LevelFilter::WARN),
        "info" => Some(LevelFilter::INFO),
        "debug" => Some(LevelFilter::DEBUG),
        _ => None,
    }
}

fn formatted<S, W>(
    lines: tracing_subscriber::fmt::Layer<
        S,
        tracing_subscriber::fmt::format::DefaultFields,
        tracing_subscriber::fmt::format::Format,
        W,
    >,
    format: LogFormat,
) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'a> tracing_subscriber::fmt::MakeWriter<'a> + Send + Sync + 'static,
{
    match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    }
}

fn levels(log: &Log) -> Targets {
    let mut levels = Targets::new().with_default(filter(log.level));
    for (module, level) in &log.levels {
        // A module of the broker, or of a library by its full name.
        levels = levels.with_target(module, filter(*level));
        levels = levels.with_target(format!("warren::{module}"), filter(*level));
    }
    levels
}

fn filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
    }
}

/// A panic ends the process: what waits is written first, for a second or two at most, and the file has it, too.
fn tell_panics(threads: Arc<Mutex<Vec<WorkerGuard>>>, file: Option<Arc<Mutex<LogFile>>>) {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
        // Never wait for a lock: the panic may be that of whoever holds it.
        if let Some(mut threads) = threads.try_lock() {
            threads.clear();
        }
        if let Some(mut file) = file.as_ref().and_then(|file| file.try_lock()) {
            file.write(format!("{panic}\n").as_bytes());
        }
        usual(panic);
        // Also where panics unwind: that would end one task, and leave the others with what it has half done.
        std::process::abort();
    }));
}

/// A warning of the log about itself, with its end.
fn own_line(format: LogFormat, text: &str) -> String {
    let mut time = String::new();
    // A string refuses nothing.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    match format {
        LogFormat::Text => format!("{time}  WARN {}: {text}\n", module_path!()),
        LogFormat::Json => {
            format!("{}\n", json!({"timestamp": time, "level": "WARN", "message": text, "target": module_path!()}))
        }
    }
}

/// Both places, as one writer.
#[derive(Clone)]
struct Writers {
    console: Option<Queue>,
    file: Option<Queue>,
}

impl Write for Writers {
    /// Takes one line with its end, in any format. Whatever is in it, it stays one line: what peers chose has nothing that
    /// ends it or that a terminal would obey.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line));
        let escaped = printable::line(&text);
        let kept = [shortened(&escaped).as_bytes(), b"\n"].concat();
        self.console.iter_mut().chain(&mut self.file).for_each(|queue| queue.push(&kept));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lines on their way to a thread.
#[derive(Clone)]
struct Queue {
    lines: NonBlocking,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    /// See [`weight`].
    waiting: AtomicUsize,
    /// Lines of which the log has not told yet.
    dropped: AtomicUsize,
}

/// For how many of [`WAITING_LINES`] one counts.
fn weight(line: &[u8]) -> usize {
    line.len().div_ceil(LINE_BYTES)
}

impl Queue {
    fn push(&mut self, line: &[u8]) {
        let with_line = |waiting: usize| Some(waiting + weight(line)).filter(|all| *all <= WAITING_LINES);
        if self.counts.waiting.try_update(Relaxed, Relaxed, with_line).is_ok() {
            // It has room for that, and fails only when the log has ended.
            let _ = self.lines.write(line);
        } else {
            self.counts.dropped.fetch_add(1, Relaxed);
        }
    }
}

/// Starts the thread that hands lines to `put`, which says whether they are written.
fn queue(format: LogFormat, put: impl FnMut(&[u8]) -> bool + Send + 'static) -> (Queue, WorkerGuard) {
    let counts = Arc::new(Counts::default());
    let queue = NonBlockingBuilder::default().lossy(true).buffered_lines_limit(WAITING_LINES).thread_name("logging");
    let (lines, guard) = queue.finish(Output { put, format, counts: Arc::clone(&counts), refused: 0 });
    (Queue { lines, counts }, guard)
}

/// What a thread writes to.
struct Output<P> {
    put: P,
    format: LogFormat,
    counts: Arc<Counts>,
    /// Lines that could not be written, and of which the log has not told yet.
    refused: usize,
}

impl<P: FnMut(&[u8]) -> bool> Output<P> {
    /// Says why so many lines are missing. How many that is still to be said of.
    fn tell(&mut self, count: usize, why: &str) -> usize {
        let line = || own_line(self.format, &format!("{count} lines of the log were dropped: {why}"));
        if count == 0 || (self.put)(line().as_bytes()) { 0 } else { count }
    }
}

impl<P: FnMut(&[u8]) -> bool> Write for Output<P> {
    /// Takes one line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.counts.waiting.fetch_sub(weight(line), Relaxed);
        let untold = self.tell(self.counts.dropped.swap(0, Relaxed), "they come faster than they are written");
        self.refused = self.tell(self.refused + untold, "they could not be written, as on a full disk");
        self.refused += usize::from(!(self.put)(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_for_a_place_that_takes_nothing_is_bounded_in_bytes() {
        let place = Arc::new(Mutex::new(true));
        let (stuck, same) = (place.lock(), Arc::clone(&place));
        let (mut queue, thread) = queue(LogFormat::Text, move |_| *same.lock());
        (0..WAITING_LINES).for_each(|_| queue.push(&[b'x'; 8 * LINE_BYTES]));
        assert!((WAITING_LINES - 8..=WAITING_LINES).contains(&queue.counts.waiting.load(Relaxed)));
        drop((stuck, thread));
    }

    #[test]
    fn that_lines_were_dropped_is_said_in_the_format_of_the_others_as_soon_as_it_can_be() {
        let (mut lines, counts) = (Vec::new(), Counts { waiting: 4.into(), dropped: 3.into() }.into());
        let mut has_room = [true, false, false, false, true, true, true].into_iter();
        let put = |line: &[u8]| {
            let line = serde_json::from_slice::<serde_json::Value>(line).unwrap();
            has_room.next().unwrap().then(|| lines.push(line["message"].as_str().unwrap_or("").to_owned())).is_some()
        };
        let mut output = Output { put, format: LogFormat::Json, counts, refused: 0 };
        (0..4).for_each(|_| output.write_all(b"{}\n").unwrap());
        assert!(lines[0].starts_with("3 lines") && lines[0].contains("faster"), "{lines:?}");
        assert!(lines[1].starts_with("2 lines") && lines[1].contains("full disk"), "{lines:?}");
        assert_eq!(lines[2..], ["", ""]);
    }
}
