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

use crate::model::seeds;

use mutations::Mutation;
use oracle::Seen;
use world::World;

const SEEDS: u64 = 2_000;

#[test]
fn groups_keep_what_is_committed() {
    let seen = seeds::run(seeds::asked(SEEDS), |seed| World::new(seed, Mutation::None).run());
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
