//! Histories that seeds have found, told step by step: they stay what they are when the seeds become others.

use std::sync::Arc;

use super::client::{Action, Client, Start};
use super::faults::Fault;
use super::guest::Door;
use super::house::FORGETTING;
use super::machine::End;
use super::network::Barrier;
use super::oracle::Kind;
use super::tally::Seen;
use super::{Dice, World, node};
use crate::broker::resumption::AWAITED_CONSUMERS_MAX;
use crate::broker::{Broker, Letter};
use crate::log::Copies;
use crate::model::random::Random;
use crate::model::request::{Ask, Request};
use crate::raft::ALL;

/// Plays a script in several orders of steps, on three nodes of which the first leads; the oracle judges as ever.
fn play(script: impl Fn(&mut World)) {
    for seed in 0..12 {
        let mut world = World::new(Dice(Random::new(seed)), 3);
        world.wait_until("the cluster begins", |world| (0..3).all(|at| world.is_served(at)));
        Kind::ALL.into_iter().for_each(|kind| world.does(1, Action::Declare, kind));
        script(&mut world);
        world.drain();
    }
}

impl World {
    fn client(&mut self, at: usize) -> &mut Client {
        &mut self.process_mut(at).guest.client
    }

    pub(super) fn is_served(&self, at: usize) -> bool {
        let guest = self.machines[at].process.as_ref().map(|process| &process.guest);
        guest.is_some_and(|guest| guest.is_heard() && !guest.client.waits() && guest.client.requests.is_empty())
    }

    fn pass(&mut self, beats: u64) {
        (0..beats).for_each(|_| self.pass_beat());
    }

    fn begins(&mut self, at: usize, action: Action, kind: Kind) {
        let client = &mut self.machines[at].process.as_mut().unwrap().guest.client;
        client.perform(action, kind, &mut self.dice, &mut self.oracle);
    }

    pub(super) fn does(&mut self, at: usize, action: Action, kind: Kind) {
        self.begins(at, action, kind);
        self.wait_until("it is done", |world| world.is_served(at));
    }

    fn fail_over(&mut self) {
        self.inflict(Fault::Kill, self.leader().unwrap(), u64::MAX);
        self.wait_until("another node leads", |world| world.leader().is_some());
        self.pass(10);
    }

    /// The broker that follows that of the first node, before it has let anybody in.
    fn fail_over_unserved(&mut self) -> Arc<Broker> {
        self.end(0, End::Kill);
        self.go_on_unserved().1
    }

    /// Nodes elect, write and claim, and no broker lets anybody in. The node that has one then, and that broker.
    fn go_on_unserved(&mut self) -> (usize, Arc<Broker>) {
        let nodes = 0..self.machines.len();
        for at in nodes.clone().cycle().take(200 * nodes.len()) {
            self.tick(at);
            for step in [Self::receive, Self::write, Self::attend] {
                if self.is_awake(at) {
                    step(self, at);
                }
            }
        }
        nodes.into_iter().find_map(|at| Some((at, Arc::clone(&self.house(at)?.broker)))).unwrap()
    }

    fn cut(&mut self, a: usize, b: usize) {
        self.network.barriers.extend([(a, b), (b, a)].map(|way| Barrier { way, until: u64::MAX, period: u64::MAX }));
    }

    /// The leader has a publish of its node's client, and has not written it.
    fn leave_unwritten(&mut self, kind: Kind) {
        self.begins(0, Action::Publish, kind);
        self.speak(0);
    }

    /// A client and the leader say all that they can without a disk.
    fn speak(&mut self, at: usize) {
        for _ in 0..5 {
            self.attend(at);
            self.serve(0);
        }
    }
}

#[test]
fn what_a_broker_does_while_a_hand_over_fails_is_not_lost() {
    play(|world| {
        world.inflict(Fault::Kill, 2, u64::MAX);
        world.process(0).journal.tell(Letter::HandOver(node(2)));
        world.does(1, Action::Publish, Kind::Stream);
    });
}

#[test]
fn a_late_frame_of_a_dead_leader_keeps_nobody_from_electing_another() {
    play(|world| {
        world.leave_unwritten(Kind::Classic);
        world.write(0);
        world.inflict(Fault::Kill, 0, u64::MAX);
        (1..3).for_each(|at| world.receive(at));
        world.wait_until("another node leads", |world| world.leader().is_some());
    });
}

#[test]
fn a_requeue_is_not_done_again_by_the_next_leader() {
    play(|world| {
        world.does(1, Action::Publish, Kind::Classic);
        for _ in 0..2 {
            world.does(1, Action::Get, Kind::Classic);
            world.does(1, Action::Requeue, Kind::Classic);
        }
        world.does(1, Action::Get, Kind::Classic);
        world.fail_over();
        world.does(2, Action::Get, Kind::Classic);
    });
}

#[test]
fn readers_that_hold_the_same_offset_keep_their_prefetch_with_the_next_leader() {
    play(|world| {
        (0..2).for_each(|_| world.does(1, Action::Publish, Kind::Stream));
        (1..3).for_each(|at| world.client(at).consume(Kind::Stream, 1, Start::At(0)));
        world.pass(10);
        world.fail_over();
    });
}

#[test]
fn a_client_that_was_given_up_does_not_take_back_what_another_holds() {
    play(|world| {
        world.does(1, Action::Publish, Kind::Quorum);
        world.does(2, Action::Get, Kind::Quorum);
        world.inflict(Fault::Pause, 2, u64::MAX);
        world.pass(FORGETTING + 2);
        world.does(1, Action::Get, Kind::Quorum);
        world.heal();
        world.fail_over();
        world.does(1, Action::Acknowledge, Kind::Quorum);
        world.does(1, Action::Declare, Kind::Quorum);
        world.change_guest(2, Door::Amqp);
    });
}

#[test]
fn a_reader_does_not_begin_behind_what_is_not_committed() {
    play(|world| {
        world.leave_unwritten(Kind::Stream);
        world.client(1).consume(Kind::Stream, 8, Start::Next);
        world.speak(1);
        world.fail_over();
        world.client(2).consume(Kind::Stream, 8, Start::At(0));
        for _ in 0..2 {
            world.pass(8);
            world.does(2, Action::Publish, Kind::Stream);
        }
    });
}

#[test]
fn a_node_whose_admission_is_cut_off_is_taken_in_by_the_next_leader() {
    play(|world| {
        world.inflict(Fault::Join, 3, 0);
        world.tick(3);
        world.tick(0);
        (1..3).for_each(|at| world.cut(0, at));
        for at in [0, 3].repeat(20) {
            world.receive(at);
            world.write(at);
        }
        world.fail_over();
    });
}

#[test]
fn a_node_does_not_lead_without_what_is_damaged_in_its_wal() {
    play(|world| {
        (0..2).for_each(|_| world.does(1, Action::Publish, Kind::Quorum));
        world.spoil(1, 1);
        world.end(0, End::Kill);
        world.machines[0].down_until = world.beat + 8;
        world.pass(20);
    });
}

/// That one waits for the flush of the file, the flush for the commit of the leader's first proposal, and the commit for that one.
#[test]
fn a_leader_with_a_damaged_wal_fills_the_voter_that_it_needs() {
    play(|world| {
        world.inflict(Fault::Kill, 2, u64::MAX);
        for action in [Action::Publish, Action::Get, Action::Acknowledge, Action::Declare] {
            world.does(1, action, Kind::Quorum);
        }
        world.pass(5);
        world.spoil(1, 1);
        world.inflict(Fault::Kill, 0, u64::MAX);
        world.machines[2].down_until = world.beat;
        world.wait_until("another node leads", |world| world.leader().is_some());
    });
}

#[test]
fn a_leader_gives_way_that_cannot_read_a_proposal_which_it_alone_has() {
    play(|world| {
        world.inflict(Fault::Kill, 2, u64::MAX);
        world.cut(0, 1);
        world.leave_unwritten(Kind::Quorum);
        world.write(0);
        world.wait_until("it is deposed", |world| world.process(0).view.leader.is_none());
        world.spoil(0, 1);
        world.network.barriers.clear();
        world.pass(40);
    });
}

#[test]
fn a_flush_drops_nothing_that_is_damaged_while_the_others_are_away() {
    play(|world| {
        (0..2).for_each(|_| world.does(1, Action::Publish, Kind::Quorum));
        world.spoil(1, 1);
        let log = world.process(1).log.clone();
        log.seal();
        world.end_log(1);
        log.set_copies(Copies::Away);
        (0..10).for_each(|_| _ = log.maintain());
        assert!(!log.group(ALL).unwrap().is_broken);
    });
}

#[test]
fn a_node_that_loses_something_while_it_runs_takes_no_more_part() {
    play(|world| {
        world.machines[1].drive.is_rotten = true;
        world.process(1).log.give_up(ALL);
    });
}

#[test]
fn a_node_with_a_damaged_footer_gets_everything_anew() {
    play(|world| {
        for _ in 0..3 {
            world.does(2, Action::Publish, Kind::Quorum);
            world.end(1, End::Kill);
            world.pass(6);
        }
        world.end(1, End::Kill);
        let drive = &mut world.machines[1].drive;
        let path = drive.disk.paths().into_iter().find(|path| path.ends_with(".seg")).unwrap();
        drive.is_rotten = drive.disk.flip_bit(&path, drive.disk.bytes(&path).unwrap().len() as u64 - 40, 0);
        // It begins, hears who leads, and goes by that.
        [1, 0, 1].into_iter().for_each(|at| world.tick(at));
        assert_eq!(world.oracle.tally.count(Seen::GaveUpData), 1);
    });
}

#[test]
fn a_leader_that_clients_have_left_for_its_heir_gives_nobody_what_they_hold() {
    play(|world| {
        world.does(1, Action::Publish, Kind::Classic);
        world.does(1, Action::Get, Kind::Classic);
        world.client(0).consume(Kind::Classic, 1, Start::Next);
        world.pass(8);
        world.process(0).journal.tell(Letter::HandOver(node(1)));
        for at in [0, 1, 2, 1] {
            world.receive(at);
            world.write(at);
        }
        world.attend(1);
        world.speak(0);
    });
}

#[test]
fn a_leader_that_was_filled_itself_fills_others_while_nobody_writes() {
    play(|world| {
        world.options.wal_file_bytes = 256 * 1024;
        world.inflict(Fault::Blackout, 0, 0);
        world.wait_until("a node leads", World::are_members_agreed);
        let heir = (world.leader().unwrap() + 1) % 3;
        world.wipe(heir);
        world.pass(30);
        world.process(world.leader().unwrap()).journal.tell(Letter::HandOver(node(heir)));
        // In most orders of steps the heir wins.
        world.pass(20);
        world.inflict(Fault::Join, 3, 0);
    });
}

/// Before that one has caught up the leader commits nothing, and no broker begins that would write something.
#[test]
fn a_leader_that_was_filled_itself_fills_the_voter_that_it_needs() {
    for seed in 0..12 {
        let mut world = World::new(Dice(Random::new(seed)), 5);
        world.options.wal_file_bytes = 256 * 1024;
        world.wait_until("the cluster begins", |world| (0..5).all(|at| world.is_served(at)));
        [1, 4].into_iter().for_each(|at| world.inflict(Fault::Kill, at, u64::MAX));
        Kind::ALL.into_iter().for_each(|kind| world.does(2, Action::Declare, kind));
        world.process(0).log.seal();
        world.end_log(0);
        world.pass(20);
        world.cut(0, 4);
        [1, 4].into_iter().for_each(|at| world.machines[at].down_until = 0);
        world.pass(20);
        // In most orders of steps the one that was filled wins.
        [0, 2].into_iter().for_each(|at| world.inflict(Fault::Kill, at, u64::MAX));
        world.wait_until("another node leads", |world| world.leader().is_some());
        world.drain();
    }
}

#[test]
fn a_node_that_has_caught_up_since_its_start_keeps_its_data() {
    let mut world = World::new(Dice(Random::new(0)), 3);
    (0..3).for_each(|at| world.tick(at));
    for at in (0..3).cycle().take(300) {
        world.tick(at);
        world.receive(at);
        world.write(at);
        if world.process(1).log.group(ALL).is_some() {
            break;
        }
    }
    assert_eq!(world.machines[1].drive.members.iter().count(), 0, "it has not heard who the members are");
    world.end(1, End::Kill);
    world.drain();
    assert_eq!(world.oracle.tally.count(Seen::GaveUpData), 0);
}

#[test]
fn definitions_of_a_broker_that_was_alone_are_in_the_log_before_others_vote() {
    for seed in 0..20 {
        let mut world = World::new(Dice(Random::new(seed)), 3);
        world.be_alone();
        world.wait_until("another node votes", |world| world.machines[0].drive.members.voters().count() > 1);
        assert!(world.leader().is_some(), "only a broker puts them there");
        world.wait_until("all vote", |world| {
            world.machines[..3].iter().all(|it| it.drive.members.voters().count() == 3)
        });
        world.fail_over();
        world.drain();
    }
}

#[test]
fn a_client_that_comes_back_after_it_was_waited_for_is_turned_away() {
    play(|world| {
        world.does(2, Action::Publish, Kind::Quorum);
        world.does(2, Action::Get, Kind::Quorum);
        let id = world.client(2).id;
        let broker = world.fail_over_unserved();
        assert!(broker.awaited().contains(&id));
        broker.await_no_more(world.machines[0].now);
        world.wait_until("it is turned away", |world| world.process(2).guest.client.id != id);
    });
}

#[test]
fn an_exclusive_queue_ends_with_a_client_that_comes_back_and_never_logs_in() {
    for seed in 0..12 {
        let mut world = World::new(Dice(Random::new(seed)), 3);
        world.wait_until("the cluster begins", |world| (0..3).all(|at| world.is_served(at)));
        world.begins(2, Action::Declare, Kind::Classic);
        let Some(Request::Ask { ask: Ask::DeclareQueue(declare), .. }) = world.client(2).requests.last_mut() else {
            unreachable!()
        };
        declare.exclusive = true;
        world.wait_until("it is declared", |world| world.is_served(2));
        let (id, broker) = (world.client(2).id, world.fail_over_unserved());
        assert_eq!((broker.returned(id), broker.exclusive_queues_anywhere(id).len()), (Ok(()), 1));
        broker.await_no_more(world.machines[0].now);
        assert!(broker.exclusive_queues_anywhere(id).is_empty() && broker.entered(id).is_err());
    }
}

#[test]
fn a_claim_holds_beyond_a_leader_that_has_taken_it_and_never_answered() {
    for (seed, is_given_up) in (0..12).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = World::new(Dice(Random::new(seed)), 5);
        world.wait_until("the cluster begins", |world| (0..5).all(|at| world.is_served(at)));
        for at in 1..5 {
            [Action::Declare, Action::Publish, Action::Get].into_iter().for_each(|it| world.does(at, it, Kind::Quorum));
        }
        world.end(0, End::Kill);
        let (second, broker) = world.go_on_unserved();
        let holders: Vec<_> = (1..5).filter(|at| *at != second).map(|at| world.client(at).id).collect();
        if is_given_up {
            broker.await_no_more(world.machines[second].now);
            world.go_on_unserved();
        }
        drop(broker);
        world.end(second, End::Kill);
        let awaited = world.go_on_unserved().1.awaited();
        assert!(holders.iter().all(|id| awaited.contains(id) != is_given_up), "{holders:?}, {awaited:?}");
        world.drain();
    }
}

#[test]
fn nobody_waits_for_all_of_very_many_consumers_but_their_messages_do() {
    play(|world| {
        let broker = world.fail_over_unserved();
        broker.consumer_returned(AWAITED_CONSUMERS_MAX);
        assert!(broker.look_at_resumption());
        let before = broker.resumption_progress();
        broker.consumer_returned(AWAITED_CONSUMERS_MAX + 1);
        assert!(!broker.look_at_resumption() && broker.resumption_progress() > before);
    });
}

#[test]
fn a_client_that_has_missed_a_leader_is_waited_for_like_others() {
    play(|world| {
        // Its claim is not of the term that the log knows.
        world.client(2).term += 1;
        let id = world.client(2).id;
        let broker = world.fail_over_unserved();
        assert!(!broker.awaited().contains(&id));
        broker.awaited().into_iter().for_each(|other| broker.resumed(other));
        broker.consumer_returned(1);
        assert!(broker.look_at_resumption(), "the others go on without it");
    });
}

#[test]
fn a_founder_that_has_lost_all_it_knew_of_others_does_not_lead_alone() {
    for seed in 0..12 {
        let mut world = World::new(Dice(Random::new(seed)), 3);
        world.be_alone();
        world.wait_until("it starts", |world| world.machines[0].process.is_some());
        let early = world.machines[0].drive.disk.copy();
        world.wait_until("all vote", |world| (0..3).all(|at| world.machines[at].drive.members.voters().count() == 3));
        world.fail_over();
        // Its log is what it was before the others came.
        let drive = &mut world.machines[0].drive;
        drive.is_rotten = true;
        drive.disk.paths().iter().filter(|path| path.contains('/')).for_each(|path| _ = drive.disk.lose(path));
        for path in early.paths().iter().filter(|path| path.contains('/')) {
            drive.disk.put(path, &early.bytes(path).unwrap());
        }
        world.drain();
        assert_eq!(world.oracle.tally.count(Seen::GaveUpData), 1);
    }
}
