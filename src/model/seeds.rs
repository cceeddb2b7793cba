//! The seeds of simulations. They are the same on every machine, unless `WARREN_SEED` names another first one, as `tests/search` does.

use std::panic::{self, AssertUnwindSafe};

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

/// What comes of so many seeds. Panics, and names them, if some do.
pub(crate) fn run<T>(count: u64, mut history: impl FnMut(u64) -> T) -> Vec<T> {
    let first = variable("WARREN_SEED").unwrap_or(0);
    let (mut outcomes, mut failed) = (Vec::new(), Vec::new());
    for seed in first..first + count {
        match panic::catch_unwind(AssertUnwindSafe(|| history(seed))) {
            Ok(outcome) => outcomes.push(outcome),
            Err(_) => {
                eprintln!("WARREN_SEED={seed} WARREN_SEEDS=1");
                failed.push(seed);
            }
        }
        if failed.len() == FAILURES_MAX {
            break;
        }
    }
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    outcomes
}

#[test]
fn each_seed_runs_once_and_one_that_fails_is_not_overlooked() {
    let seeds = run(100, |seed| seed);
    assert!(seeds.iter().copied().eq(seeds[0]..seeds[0] + 100));
    assert!(panic::catch_unwind(|| run(100, |seed| assert_ne!(seed, seeds[99]))).is_err());
}
