//! Groups on three to five nodes, each with a log on a disk in memory, in a world that follows from a seed: letters that are
//! lost, doubled and late, disks that lose what was not synced, processes that die, nodes that do not hear each other, members
//! that come and go. After every step the oracle looks at what the step touched.
//!
//! `WARREN_SEED=10000 WARREN_SEEDS=100000 cargo test --lib groups_keep_what_is_committed` runs other seeds.

mod leases;
mod mutations;
mod node;
mod oracle;
mod scripts;
mod world;

use std::panic;

use mutations::Mutation;
use oracle::Seen;
use world::World;

/// What comes of each seed that is asked for.
fn run_seeds<T>(run: fn(u64) -> T) -> Vec<T> {
    let variable = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = variable("WARREN_SEED").unwrap_or(0);
    let run = |seed| {
        panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("failed with WARREN_SEED={seed} WARREN_SEEDS=1"))
    };
    (first..first + variable("WARREN_SEEDS").unwrap_or(2_000)).map(run).collect()
}

#[test]
fn groups_keep_what_is_committed() {
    let seen = run_seeds(|seed| World::new(seed, Mutation::None).run());
    if seen.len() >= 500 {
        let sum = |what: fn(&Seen) -> u64| seen.iter().map(what).sum::<u64>();
        let rare = [
            sum(|seen| seen.cut),
            sum(|seen| seen.staged),
            sum(|seen| seen.deaths),
            sum(|seen| seen.installed),
            sum(|seen| seen.lost_disks),
            sum(|seen| seen.reassigned),
        ];
        assert!(rare.iter().all(|count| *count > 10), "too little happens: {rare:?}");
        assert!(sum(|seen| seen.committed) > 20 * seen.len() as u64 && sum(|seen| seen.members) > 50);
    }
}
