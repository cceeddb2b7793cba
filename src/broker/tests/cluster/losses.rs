//! Histories in which as many nodes are lost as the cluster can do without. Those that are left have to serve their clients before any of the
//! others is back, however far behind they were, and with no traffic that would shake something loose.

use super::audit::queue_id;
use super::client::Action;
use super::faults::Fault;
use super::machine::End;
use super::oracle::Kind;
use super::tally::{Seen, Tally};
use super::{BEATS, Dice, Mood, SEEDS_FOR_ALL, World, run_all, seed_count, watch};
use crate::log::LogId;
use crate::model::ids::QueueId;
use crate::model::random::Random;
use crate::raft::ALL;

/// They end no process.
const PASSING: [Fault; 9] = [
    Fault::LostFrame,
    Fault::DelayedFrame,
    Fault::Partition,
    Fault::OneWay,
    Fault::Flapping,
    Fault::SlowDisk,
    Fault::Pause,
    Fault::HandOver,
    Fault::ClientGone,
];
/// They take no data either.
const ENDING: [Fault; 6] =
    [Fault::Kill, Fault::Stop, Fault::Crash, Fault::CrashInWrite, Fault::Blackout, Fault::FullDisk];

impl World {
    /// Flips a bit of a message of the quorum queue that a node knows to be gone. For any other one it waits for the node that is lost.
    fn spoil_one_that_is_gone(&mut self, at: usize, queue: QueueId) {
        let (live, _) = self.process(at).log.live(ALL).unwrap();
        let is_gone = |index: &u64| !live.contains(&(LogId(queue.0), *index));
        let commit = self.process(at).log.group(ALL).unwrap().commit;
        let was_there = self.oracle.lived_until(commit, LogId(queue.0));
        let gone: Vec<_> = was_there.filter(is_gone).filter_map(|index| self.oracle.at(Kind::Quorum, index)).collect();
        let Some(number) = gone.get(self.dice.below(gone.len().max(1))) else { return };
        watch(0, &(self.beat, at, "has damage in", number));
        if self.spoil(at, *number) {
            self.oracle.tally.note(Seen::Fault(Fault::BitFlip));
        }
    }
}

fn run(seed: u64) -> Tally {
    let mut dice = Dice(Random::new(seed));
    let count = if dice.one_in(5) { 5 } else { 3 };
    let mut world = World::new(dice, count);
    world.piece_bytes = world.dice.pick(&[2048, 1 << 20]);
    world.wait_until("all nodes belong to the cluster", |world| world.leader().is_some() && world.are_members_agreed());
    world.wait_until("all serve", |world| (0..count).all(|at| world.is_served(at)));
    world.does(0, Action::Declare, Kind::Quorum);
    let queue = queue_id(&world.house(world.leader().unwrap()).unwrap().broker, Kind::Quorum.name()).unwrap();
    // A start that meets damage cannot tell what is lost, and then its node needs a majority of the others.
    let has_rot = world.dice.one_in(2);
    let faults = PASSING.into_iter().chain(ENDING.into_iter().filter(|_| !has_rot));
    (world.faults, world.mood) = (faults.filter(|_| world.dice.one_in(2)).collect(), Mood::Busy);
    // One that is left is behind when the others go.
    let (behind, leaves) = (world.dice.below(count), world.dice.up_to(BEATS));
    for beat in 0..BEATS {
        if beat == leaves && world.is_awake(behind) {
            world.inflict(Fault::Kill, behind, u64::MAX);
        }
        world.pass_beat();
    }
    for _ in 0..count / 2 {
        let left: Vec<usize> = (0..count).filter(|at| *at != behind && !world.machines[*at].is_lost).collect();
        let at = world.dice.pick(&left);
        world.end(at, End::Crash);
        world.machines[at].is_lost = true;
    }
    let at = world.dice.below(count);
    if has_rot && world.is_awake(at) {
        (0..world.dice.up_to(3)).for_each(|_| world.spoil_one_that_is_gone(at, queue));
    }
    world.heal();
    world.mood = Mood::Idle;
    let left: Vec<usize> = (0..count).filter(|at| !world.machines[*at].is_lost).collect();
    world.wait_until("those that are left serve", |world| {
        world.leader().is_some() && left.iter().all(|at| world.is_served(*at))
    });
    world.does(behind, Action::Publish, Kind::Quorum);
    world.machines.iter_mut().for_each(|machine| machine.is_lost = false);
    world.drain();
    world.oracle.tally
}

#[test]
fn most_nodes_go_on_without_those_that_are_lost() {
    let count = seed_count().div_ceil(4);
    let tally = run_all(count, run);
    for seen in [Seen::Fault(Fault::BitFlip), Seen::FilledFromSegments] {
        assert!(seed_count() < SEEDS_FOR_ALL || tally.count(seen) >= count / 20, "{seen:?} hardly happens");
    }
}
