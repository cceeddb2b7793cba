//! The thread that reads everything in segments now and then: damage that nobody comes across is found while other nodes have
//! what is lost here.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::config::Storage;
use crate::log::storage::is_shortage;
use crate::log::{Log, LogError, Report, Severity};
use crate::management::ScrubFacts;

use super::clock::wall_clock;

/// In the data directory: a node that is started more often than rounds are due has them all the same.
const FILE: &str = "scrub.json";
/// Places of damage that are remembered; the log has all.
const DAMAGE_MAX: usize = 10;
/// Between two steps, at least.
const PAUSE: Duration = Duration::from_millis(1);

/// See the module's documentation.
pub(super) struct Scrubber {
    file: PathBuf,
    state: Mutex<State>,
    asked: Condvar,
    log: OnceLock<Log>,
}

struct State {
    facts: ScrubFacts,
    /// Somebody waits for the round: it takes what the disk gives.
    is_awaited: bool,
}

impl Scrubber {
    pub(super) fn open(data_dir: &Path) -> Arc<Self> {
        let file = data_dir.join(FILE);
        let facts = match std::fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
                tracing::warn!(file = %file.display(), %error, "it is not known when the disk was checked: it is now");
                ScrubFacts::default()
            }),
            Err(_) => ScrubFacts { since_ms: wall_clock().0, ..ScrubFacts::default() },
        };
        let state = State { facts: ScrubFacts { is_running: false, ..facts }, is_awaited: false };
        Arc::new(Self { file, state: Mutex::new(state), asked: Condvar::new(), log: OnceLock::new() })
    }

    /// Starts the thread. It ends with the process; `lost` hears what other nodes have.
    pub(super) fn start(
        self: &Arc<Self>,
        log: Log,
        storage: &Storage,
        lost: impl Fn(&LogError) + Send + 'static,
    ) -> std::io::Result<()> {
        let (scrubber, interval, rate) = (Arc::clone(self), storage.scrub_interval, storage.scrub_rate);
        self.log.get_or_init(|| log.clone());
        let work = move || loop {
            scrubber.store();
            scrubber.wait_for_round(interval);
            scrubber.round(&log, rate, &lost);
        };
        thread::Builder::new().name("scrubber".to_owned()).spawn(work).map(|_| ())
    }

    pub(super) fn facts(&self) -> ScrubFacts {
        let repaired_entries = self.log.get().map_or(0, Log::repaired_entries);
        ScrubFacts { repaired_entries, ..self.state.lock().facts.clone() }
    }

    /// Has a round begin now, or the one that is under way hurry.
    pub(super) fn ask(&self) -> ScrubFacts {
        let mut state = self.state.lock();
        state.is_awaited = true;
        begin(&mut state.facts);
        self.asked.notify_one();
        state.facts.clone()
    }

    /// The node has removed all that it had.
    pub(super) fn note_repair(&self) {
        let mut state = self.state.lock();
        (state.facts.repairs, state.facts.since_ms) = (state.facts.repairs + 1, wall_clock().0);
        drop(state);
        self.store();
    }

    fn wait_for_round(&self, interval: Option<Duration>) {
        let mut state = self.state.lock();
        let passed = Duration::from_millis(wall_clock().0.saturating_sub(state.facts.since_ms));
        let rests = |state: &mut State| !state.is_awaited;
        match interval {
            Some(interval) => _ = self.asked.wait_while_for(&mut state, rests, interval.saturating_sub(passed)),
            None => self.asked.wait_while(&mut state, rests),
        }
        begin(&mut state.facts);
    }

    /// Reads everything once, so many bytes a second.
    fn round(&self, log: &Log, rate: u64, lost: &impl Fn(&LogError)) {
        let (mut scrub, before) = (log.begin_scrub(), self.facts().damaged);
        while let Some(step) = log.scrub(&mut scrub).transpose() {
            match step {
                Ok(read) => {
                    let damage = read.reports.into_iter().filter(|report| report.severity != Severity::Notice);
                    damage.for_each(|report| self.note_damage(report));
                    let mut state = self.state.lock();
                    state.facts.bytes += read.bytes;
                    let seconds = if state.is_awaited { 0.0 } else { read.bytes as f64 / rate as f64 };
                    drop(state);
                    thread::sleep(PAUSE.max(Duration::from_secs_f64(seconds)));
                }
                // That says nothing of the disk.
                Err(LogError::Io { error, .. }) if is_shortage(&error) => thread::sleep(Duration::from_secs(1)),
                Err(error) => {
                    self.note_damage(Report { severity: Severity::Loss, text: error.to_string() });
                    // The process may begin anew.
                    self.store();
                    lost(&error);
                    thread::sleep(Duration::from_secs(1));
                }
            }
        }
        let State { facts, is_awaited } = &mut *self.state.lock();
        (facts.is_running, facts.rounds, facts.since_ms, *is_awaited) =
            (false, facts.rounds + 1, wall_clock().0, false);
        let (mib, damaged) = (facts.bytes >> 20, facts.damaged - before);
        tracing::info!(mib, damaged, "everything on the disk was read and checked");
    }

    fn note_damage(&self, Report { severity, text }: Report) {
        if severity == Severity::Replaced {
            tracing::warn!("{text}")
        } else {
            tracing::error!("{text}")
        }
        let facts = &mut self.state.lock().facts;
        facts.damaged += 1;
        if facts.damage.len() < DAMAGE_MAX {
            facts.damage.push(text);
        }
    }

    fn store(&self) {
        let (text, new) = (serde_json::json!(self.facts()).to_string(), self.file.with_extension("new"));
        let written = std::fs::write(&new, text).and_then(|()| std::fs::File::open(&new)?.sync_data());
        if let Err(error) = written.and_then(|()| std::fs::rename(&new, &self.file)) {
            tracing::info!(file = %self.file.display(), %error, "it cannot be noted when the disk was checked");
        }
    }
}

fn begin(facts: &mut ScrubFacts) {
    if !std::mem::replace(&mut facts.is_running, true) {
        (facts.bytes, facts.damage) = (0, Vec::new());
    }
}
