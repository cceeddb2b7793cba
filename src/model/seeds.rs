//! The seeds of simulations. They are the same on every machine, unless `WARREN_SEED` names another first one, as `tests/search` does.

use std::num::NonZero;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// A run ends when so many of its seeds have failed.
const FAILURES_MAX: usize = 50;

/// The number that a variable of the environment has.
pub(crate) fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} has to be a number, and is {text:?}")))
}

/// How many seeds a long simulation is to run: `WARREN_SEEDS`, or else its usual number.
pub(crate) fn asked(usual: u64) -> u64 {
    variable("WARREN_SEEDS").unwrap_or(usual)
}

/// What comes of so many seeds, in any order, on all processors. Panics, and names them, if some do.
pub(crate) fn run<T: Send>(count: u64, history: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let first = variable("WARREN_SEED").unwrap_or(0);
    let (next, outcomes, failed) = (AtomicU64::new(first), Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|_| failed.lock().len() < FAILURES_MAX);
    let work = || {
        while let Some(seed) = take().filter(|seed| *seed < first + count) {
            match panic::catch_unwind(AssertUnwindSafe(|| history(seed))) {
                Ok(outcome) => outcomes.lock().push(outcome),
                Err(_) => {
                    eprintln!("WARREN_SEED={seed} WARREN_SEEDS=1");
                    failed.lock().push(seed);
                }
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    std::thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    outcomes.into_inner()
}

#[test]
fn each_seed_runs_once_and_one_that_fails_is_not_overlooked() {
    let mut seeds = run(100, |seed| seed);
    seeds.sort_unstable();
    assert!(seeds.iter().copied().eq(seeds[0]..seeds[0] + 100));
    assert!(panic::catch_unwind(|| run(100, |seed| assert_ne!(seed, seeds[99]))).is_err());
}
