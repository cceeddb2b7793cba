//! The thread that reads everything on the disk now and then: damage that nobody comes across is found while other nodes have
//! what is lost here.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use crate::config::Storage;
use crate::log::storage::is_shortage;
use crate::log::{Log, LogError, LogId, Report, Scrub, Severity};
use crate::management::ScrubFacts;

use super::clock::wall_clock;

/// In the data directory: a node that is started more often than rounds are due has them all the same.
const FILE: &str = "scrub.json";
/// Places of damage that are remembered; the log has all.
const DAMAGE_MAX: usize = 10;
/// Between two steps, at least.
const PAUSE: Duration = Duration::from_millis(1);
/// How often it is noted how far a round has come: one through a terabyte takes days, and a process may not last so long.
const NOTING: Duration = Duration::from_secs(5);

/// How long a round that has found damage waits until that is mended: an operator may stop the node when it is over.
const MENDING: Duration = Duration::from_secs(10);
const UNMENDED: &str = "not all of that is written anew yet: it takes disk space, and in a cluster the other nodes";

/// See the module's documentation.
pub(super) struct Scrubber {
    file: PathBuf,
    state: Mutex<State>,
    asked: Condvar,
    log: OnceLock<Log>,
}

/// What the file has.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    #[serde(flatten)]
    facts: ScrubFacts,
    /// The log and the entry that are next in a round that nobody waits for.
    place: Option<(u64, u64)>,
    /// Somebody waits for the round: it takes what the disk gives.
    #[serde(skip)]
    is_awaited: bool,
    /// [`ScrubFacts::damaged_files`] when the latest round began.
    #[serde(skip)]
    damaged_before: u64,
}

impl Scrubber {
    pub(super) fn open(data_dir: &Path) -> Arc<Self> {
        let file = data_dir.join(FILE);
        let mut state = match std::fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
                tracing::warn!(file = %file.display(), %error, "it is not known when the disk was checked: it is now");
                State::default()
            }),
            Err(_) => {
                State { facts: ScrubFacts { since_ms: wall_clock().0, ..ScrubFacts::default() }, ..State::default() }
            }
        };
        state.facts.is_running = false;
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

    /// Otherwise no round that is asked for ever ends.
    pub(super) fn has_started(&self) -> bool {
        self.log.get().is_some()
    }

    pub(super) fn facts(&self) -> ScrubFacts {
        let [repaired_entries, lost_entries, damaged_files] =
            [Log::repaired_entries, Log::lost_entries, Log::damaged_files].map(|count| self.log.get().map_or(0, count));
        let state = self.state.lock();
        let has_new_damage = damaged_files > state.damaged_before;
        ScrubFacts { repaired_entries, lost_entries, damaged_files, has_new_damage, ..state.facts.clone() }
    }

    /// Has a round begin now, unless one that was asked for is under way. One that was due begins again: what it has read days ago
    /// may be damaged by now.
    pub(super) fn ask(&self) -> ScrubFacts {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_awaited, true) {
            state.begin();
        }
        self.asked.notify_one();
        state.facts.clone()
    }

    /// The node has removed all that it had.
    pub(super) fn note_repair(&self) {
        let mut state = self.state.lock();
        (state.facts.repairs, state.facts.since_ms) = (state.facts.repairs + 1, wall_clock().0);
        state.place = None;
        drop(state);
        self.store();
    }

    fn wait_for_round(&self, interval: Option<Duration>) {
        let mut state = self.state.lock();
        let passed = Duration::from_millis(wall_clock().0.saturating_sub(state.facts.since_ms));
        let rests = |state: &mut State| !state.is_awaited;
        match interval {
            Some(_) if state.place.is_some() => return state.facts.is_running = true,
            Some(interval) => _ = self.asked.wait_while_for(&mut state, rests, interval.saturating_sub(passed)),
            None => self.asked.wait_while(&mut state, rests),
        }
        if !state.is_awaited {
            state.begin();
        }
    }

    /// Reads everything once, or the rest of it; so many bytes a second while nobody waits.
    fn round(&self, log: &Log, rate: u64, lost: &impl Fn(&LogError)) {
        let State { facts: before, place, is_awaited, .. } = self.state.lock().clone();
        self.state.lock().damaged_before = log.damaged_files();
        let mut scrub = place.map_or_else(|| log.begin_scrub(), |(id, next)| log.resume_scrub((LogId(id), next)));
        let mut noted = Instant::now();
        loop {
            let bytes = self.step(log, &mut scrub, lost);
            if bytes.is_none() && self.state.lock().facts.damaged > before.damaged {
                self.await_repair(log);
            }
            let mut state = self.state.lock();
            if state.is_awaited != is_awaited {
                return;
            }
            let Some(bytes) = bytes else { return state.end(before.damaged) };
            state.facts.bytes += bytes;
            if is_awaited {
                drop(state);
                thread::sleep(PAUSE);
                continue;
            }
            state.place = scrub.place().map(|(log, next)| (log.0, next)).or(state.place);
            let pause = PAUSE.max(Duration::from_secs_f64(bytes as f64 / rate as f64));
            self.asked.wait_while_for(&mut state, |state| !state.is_awaited, pause);
            drop(state);
            if noted.elapsed() >= NOTING {
                self.store();
                noted = Instant::now();
            }
        }
    }

    fn await_repair(&self, log: &Log) {
        let until = Instant::now() + MENDING;
        while log.awaits_repair() {
            if Instant::now() >= until {
                return self.state.lock().facts.damage.push(UNMENDED.to_owned());
            }
            thread::sleep(PAUSE * 50);
        }
    }

    /// Bytes that were read; none when nothing was left.
    fn step(&self, log: &Log, scrub: &mut Scrub, lost: &impl Fn(&LogError)) -> Option<u64> {
        match log.scrub(scrub).transpose()? {
            Ok(read) => {
                if read.reports.iter().any(|report| report.severity == Severity::Replaced) {
                    // What others have just given, they may not have for long.
                    log.resume_repair();
                }
                let damage = read.reports.into_iter().filter(|report| report.severity != Severity::Notice);
                damage.for_each(|report| self.note_damage(report));
                return Some(read.bytes);
            }
            // That says nothing of the disk.
            Err(LogError::Io { error, .. }) if is_shortage(&error) => {}
            Err(error) => {
                self.note_damage(Report { severity: Severity::Loss, text: error.to_string() });
                // The process may begin anew.
                self.store();
                lost(&error);
            }
        }
        thread::sleep(Duration::from_secs(1));
        Some(0)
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
        // A repair is noted by another thread. Who writes last writes the latest.
        static WRITING: Mutex<()> = Mutex::new(());
        let _alone = WRITING.lock();
        let (text, new) = (serde_json::json!(*self.state.lock()).to_string(), self.file.with_extension("new"));
        let written = std::fs::write(&new, text).and_then(|()| std::fs::File::open(&new)?.sync_data());
        if let Err(error) = written.and_then(|()| std::fs::rename(&new, &self.file)) {
            tracing::info!(file = %self.file.display(), %error, "it cannot be noted when the disk was checked");
        }
    }
}

impl State {
    fn begin(&mut self) {
        (self.facts.is_running, self.facts.bytes, self.facts.damage, self.place) = (true, 0, Vec::new(), None);
    }

    /// So many places of damage were known before.
    fn end(&mut self, damaged_before: u64) {
        let facts = &mut self.facts;
        (facts.is_running, facts.rounds, facts.since_ms) = (false, facts.rounds + 1, wall_clock().0);
        (self.place, self.is_awaited) = (None, false);
        let (mib, damaged) = (facts.bytes >> 20, facts.damaged - damaged_before);
        tracing::info!(mib, damaged, "everything on the disk was read and checked");
    }
}
