//! The broker of a node that knows of no leader, and histories that have much of that. Here it begins after a moment, and also where most
//! nodes are there: it has to be harmless whenever it runs.

use std::sync::Arc;
use std::time::Duration;

use super::faults::Fault;
use super::guest::Door;
use super::house::Hosted;
use super::mutations::Mutation;
use super::tally::{Seen, Tally};
use super::{BEATS, BOTH, Dice, Mood, SEEDS_FOR_ALL, World, run_all, seed_count, watch};
use crate::broker::tests::settings;
use crate::broker::{Broker, BrokerSettings, OpenError};
use crate::log::{CommitError, LogError};
use crate::model::random::Random;
use crate::raft::{ALL, Members};

pub(super) struct StandIn {
    pub(super) broker: Arc<Broker>,
    pub(super) hosted: Vec<Hosted>,
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.hosted.iter().for_each(|hosted| hosted.line.borrow_mut().is_cut = true);
    }
}

impl World {
    /// A beat passes. The log may have been written to since a leader was known.
    pub(super) fn keep_stand_in(&mut self, at: usize) {
        if !self.has_stand_ins {
            return;
        }
        let (now, process) = (self.machines[at].now, self.machines[at].process.as_mut().unwrap());
        let group = process.log.group(ALL).filter(|group| !group.is_broken && !process.is_damaged);
        if process.view.leader.is_some() || group.is_none_or(|group| Members::of_group(&group).iter().count() == 0) {
            process.stand_in = None;
        } else if process.stand_in.is_none() && self.dice.one_in(2) {
            watch(0, &(self.beat, at, "has a stand-in"));
            let settings =
                BrokerSettings { memory_budget: 20_000, connections: process.numbers.clone(), ..settings(1) };
            match Broker::stand_in(settings, &process.log, now) {
                Ok(broker) => process.stand_in = broker.map(|broker| StandIn { broker, hosted: Vec::new() }),
                Err(OpenError::Log(error)) => self.do_without_stand_in(at, &error),
                Err(error) => panic!("a stand-in cannot begin: {error}"),
            }
            self.process(at).stand_in.iter().for_each(|it| self.mutation.change_stand_in(&it.broker));
        }
    }

    pub(super) fn serve_by_stand_in(&mut self, at: usize) {
        let (now, process) = (self.machines[at].now, self.machines[at].process.as_mut().unwrap());
        let StandIn { broker, hosted } = process.stand_in.as_mut().unwrap();
        hosted.retain_mut(|hosted| hosted.serve(self.dice.below(5000), self.mutation, now));
        broker.retry_loads();
        let read = broker.serve_load(Duration::ZERO);
        broker.finish_turns(now);
        assert!(!broker.log_is_due() && broker.journal.bytes() == 0, "a stand-in waits for a log");
        if let Err(CommitError::Failed(error)) = read {
            self.do_without_stand_in(at, &error);
        }
    }

    fn do_without_stand_in(&mut self, at: usize, error: &LogError) {
        assert!(self.machines[at].drive.is_rotten, "a good disk cannot be read: {error}");
        self.process_mut(at).stand_in = None;
    }
}

pub(super) fn run_with(seed: u64, mutation: Mutation) -> Tally {
    let mut dice = Dice(Random::new(seed));
    let founders = if dice.one_in(5) { 5 } else { 3 };
    let mut world =
        World { doors: BOTH, mutation, mood: Mood::Busy, has_stand_ins: true, ..World::new(dice, founders) };
    world.piece_bytes = world.dice.pick(&[2048, 1 << 20]);
    world.wait_until("the cluster begins", |world| world.leader().is_some());
    // Queues are declared in the first moments.
    if world.dice.one_in(3) {
        world.pass_beat();
        world.inflict(Fault::Partition, world.leader().unwrap_or_default(), world.beat + 20);
    }
    world.choose_faults();
    world.faults.extend([Fault::Partition; 4]);
    (0..BEATS).for_each(|_| world.pass_beat());
    world.drain();
    world.oracle.tally
}

#[test]
fn what_a_cluster_promises_holds_where_minorities_serve_clients() {
    let count = seed_count().div_ceil(4);
    let tally = run_all(count, |seed| run_with(seed, Mutation::None));
    let left = |(was_turned_away, for_same_leader)| Seen::LeftStandIn { was_turned_away, for_same_leader };
    let mut all = [(false, false), (false, true), (true, false), (true, true)].map(left).to_vec();
    all.extend([Door::Amqp, Door::Streams].map(Seen::ReadStandIn));
    all.retain(|seen| tally.count(*seen) < count / 10);
    assert!(seed_count() < SEEDS_FOR_ALL || all.is_empty(), "these hardly happen: {all:?}");
}
