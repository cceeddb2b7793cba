//! Cases with a name.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::super::group::Group;
use super::super::work::{Asks, Work};
use super::super::{Event, Frame, Groups, Members, Node, Turn};
use super::node::founding;
use crate::log::memory::MemoryDisk;
use crate::log::{
    Batch, GroupState, Head, Keeping, Log, LogId, Missing, NextEntries, Opened, Options, Position, Proposal, SyncMode,
    Writer,
};

const OPTIONS: Options = Options {
    sync: SyncMode::Always,
    wal_file_bytes: 64 * 1024,
    segment_bytes: 64 * 1024,
    stream_bytes: 32 * 1024,
    keeping: Keeping::USUAL,
};

struct Member {
    groups: Groups,
    log: Log,
    writer: Writer,
    events: Vec<Event>,
}

/// Nodes 1, 2, … without any faults.
struct Cluster(Vec<Member>);

impl Cluster {
    fn new(nodes: u16) -> Self {
        Self::with(nodes, OPTIONS)
    }

    fn with(nodes: u16, options: Options) -> Self {
        let member = |node| {
            let opened = Log::open(Arc::new(MemoryDisk::new()), options).unwrap();
            let Opened { log, writer, .. } = opened;
            Member { groups: Groups::new(Node(node)), log, writer, events: Vec::new() }
        };
        Self((1..=nodes).map(member).collect())
    }

    /// Carries out everything until nothing is left to do. How many frames there were.
    fn settle(&mut self) -> usize {
        let (mut frames, mut count, mut quiet) = (VecDeque::new(), 0, 0);
        while quiet < 3 {
            frames.extend(self.0.iter_mut().flat_map(Member::turn));
            quiet += 1;
            if let Some(Frame { to, pieces }) = frames.pop_front() {
                (count, quiet) = (count + 1, 0);
                self.0[usize::from(to.0) - 1].groups.receive(Bytes::from(pieces.concat())).unwrap();
            }
        }
        count
    }

    fn beats(&mut self, beats: usize) -> usize {
        (0..beats)
            .map(|_| {
                self.0.iter_mut().for_each(|member| member.groups.beat());
                self.settle()
            })
            .sum()
    }
}

impl Member {
    fn turn(&mut self) -> Vec<Frame> {
        let Turn { mut frames, batch, unwritten, commits, questions, events } = self.groups.end_turn();
        self.events.extend(events);
        while self.log.maintain().unwrap().worked {}
        let committed = self.writer.commit(&[&batch]).unwrap();
        self.log.commit(&commits);
        let (more, written) = unwritten.open(&committed, &self.log);
        frames.extend(more);
        self.groups.written(written);
        for question in questions {
            self.groups.answered(question.ask(&self.log).unwrap());
        }
        frames
    }
}

#[test]
fn idle_groups_are_silent() {
    let mut cluster = Cluster::new(3);
    let members = founding(&[Node(1), Node(2), Node(3)]);
    for member in &mut cluster.0 {
        (16..1016).for_each(|number| member.groups.found(LogId::of_group(number), &members));
    }
    cluster.beats(20);
    let leads = |member: &Member| member.events.iter().filter(|event| matches!(event, Event::Leads { .. })).count();
    assert_eq!(cluster.0.iter().map(leads).sum::<usize>(), 1000);
    assert_eq!(cluster.beats(100), 0);
    assert!(cluster.0.iter().all(|member| member.groups.is_idle()));
    let memory = |member: &Member| member.log.memory() as usize / 1000 + size_of::<Group>();
    assert!(cluster.0.iter().all(|member| memory(member) < 2048), "with lists a group takes less than 3 KiB");
}

#[test]
fn many_groups_of_a_turn_are_one_frame_for_each_node() {
    let mut cluster = Cluster::new(3);
    let members = founding(&[Node(1), Node(2), Node(3)]);
    for member in &mut cluster.0 {
        (16..116).for_each(|number| member.groups.found(LogId::of_group(number), &members));
    }
    cluster.beats(20);
    let leader = &mut cluster.0[0];
    for log in (16..116).map(LogId::of_group) {
        let mut records = Batch::default();
        leader.groups.prepare(log, &mut records).unwrap();
        records.delivered(log, 5);
        leader.groups.propose(log, records.term(), &[&records]).unwrap();
    }
    let turn = leader.groups.end_turn();
    assert_eq!(turn.frames.iter().map(|frame| frame.to).collect::<Vec<_>>(), [Node(2), Node(3)]);
    assert!(turn.unwritten.frames.is_empty());
}

#[test]
fn whoever_knows_nothing_is_taken_in_anew() {
    let mut cluster = Cluster::new(3);
    let members = founding(&[Node(1), Node(2), Node(3)]);
    for member in &mut cluster.0[..2] {
        member.groups.found(LogId::of_group(16), &members);
    }
    cluster.beats(40);
    let members = cluster.0[2].groups.members(LogId::of_group(16)).unwrap().clone();
    let (member, _) = members.of(Node(3)).unwrap();
    assert!(member.since > 0 && members.voters().count() == 3, "{members:?}");
}

#[test]
fn whoever_is_back_is_spoken_to_until_it_answers() {
    let mut cluster = Cluster::new(3);
    let members = founding(&[Node(1), Node(2), Node(3)]);
    for member in &mut cluster.0 {
        member.groups.found(LogId::of_group(16), &members);
    }
    cluster.beats(20);
    assert_eq!(cluster.beats(10), 0);
    let leader = &mut cluster.0[0];
    leader.groups.back(Node(3));
    // What it says at once is lost.
    let turn = leader.groups.end_turn();
    assert_eq!(turn.frames.len() + turn.unwritten.frames.len(), 1);
    assert!(cluster.beats(10) > 0);
}

#[test]
fn a_leader_hands_over() {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.0 {
        member.groups.found(LogId::of_group(16), &founding(&[Node(1), Node(2), Node(3)]));
    }
    cluster.beats(10);
    assert!(cluster.0[0].groups.transfer(LogId::of_group(16), Node(3)));
    cluster.beats(5);
    assert!(cluster.0.iter().all(|member| member.groups.leader(LogId::of_group(16)) == Some(Node(3))));
    assert!(matches!(cluster.0[0].events.last(), Some(Event::Follows { .. })));
}

/// A leader whose proposals are on its disk alone, and a member that lacks them.
struct Filling {
    group: Group,
    work: Work,
    other: super::super::Member,
}

impl Filling {
    fn new() -> Self {
        let members = Members::founding(1, &[(Node(1), ""), (Node(2), ""), (Node(3), "")]);
        let (other, _) = members.of(Node(2)).unwrap();
        let (mut group, mut work) =
            (Group::open(LogId(0), Node(1), &GroupState::founded(members.bytes())), Work::begin());
        group.lead(&mut work);
        (0..2).for_each(|_| group.add_own(&[], false, &mut work));
        group.on_written(work.turn, &mut work);
        Self { group, work, other }
    }

    /// The member says how far it is. What the log is asked then.
    fn has(&mut self, matched: u64) -> Asks {
        self.group.on_appended(self.other, matched, 0, &mut self.work);
        self.group.serve(&mut self.work);
        self.work.questions.pop().unwrap().asks
    }

    /// The leader has heard nothing for a while, and begins anew with the member.
    fn begin_anew(&mut self) -> Asks {
        self.group.greet(self.other, &mut self.work);
        self.has(1)
    }

    /// The member wants a piece, and says what it has. What the log is asked then, if anything.
    fn wants(&mut self, piece: u64) -> Option<Asks> {
        self.group.on_wanted(self.other, piece, &NextEntries::default().bytes().into(), &mut self.work);
        self.work.questions.pop().map(|question| question.asks)
    }

    /// The log answers. Whether the member is sent something for that.
    fn answer(&mut self, asks: Asks, missing: Missing) -> bool {
        let _ = self.work.end_turn();
        self.group.on_missing(asks, Some(missing), &mut self.work);
        let turn = self.work.end_turn();
        turn.frames.len() + turn.unwritten.frames.len() > 0
    }
}

fn piece() -> Missing {
    Missing::Entries { records: Bytes::new(), next: NextEntries::default() }
}

/// A late proposal reaches a member that is being filled, and it drops the piece that comes behind.
#[test]
fn a_piece_that_was_not_answered_does_not_count_as_had() {
    let mut filling = Filling::new();
    for matched in 1..=2 {
        let asks = filling.has(matched);
        assert!(matches!(asks, Asks::Missing { next: None, .. }), "the member has to say what it has");
        filling.answer(asks, piece());
    }
}

/// The second would have more in it, and the member may take the first.
#[test]
fn no_piece_is_sent_twice() {
    let mut filling = Filling::new();
    let asks = filling.has(1);
    filling.answer(asks, Missing::Question);
    let asks = filling.wants(1).unwrap();
    assert!(filling.answer(asks, piece()));
    let asks = filling.begin_anew();
    filling.answer(asks, Missing::Question);
    assert_eq!(filling.wants(1), None);
    assert!(filling.wants(2).is_some());
}

/// It may begin behind what the member has.
#[test]
fn what_the_log_answers_to_an_earlier_question_is_not_sent() {
    let mut filling = Filling::new();
    let asks = filling.has(1);
    filling.answer(asks, Missing::Question);
    let earlier = filling.wants(1).unwrap();
    let present = filling.begin_anew();
    assert!(!filling.answer(earlier, piece()));
    assert!(filling.answer(present, Missing::Question));
}

/// In place of proposals that were lost on their way it may have void ones, and would commit those.
#[test]
fn a_member_is_not_filled_behind_proposals_that_it_has_not_answered() {
    let mut filling = Filling::new();
    let asks = filling.has(1);
    let sent = Proposal::new(LogId(0), Position { term: 0, index: 2 }, 0, &[]);
    assert!(filling.answer(asks, Missing::Proposals(vec![sent])));
    filling.group.serve(&mut filling.work);
    let asks = filling.work.questions.pop().unwrap().asks;
    assert!(!filling.answer(asks, Missing::Question));
    let asks = filling.has(2);
    assert!(filling.answer(asks, Missing::Question));
}

/// With a log that seems empty it would vote for anybody.
#[test]
fn a_member_that_has_lost_even_who_belongs_to_its_group_takes_no_part() {
    let mut groups = Groups::new(Node(1));
    let mut state = GroupState::default();
    state.is_broken = true;
    groups.open(LogId(0), &state);
    assert!(groups.groups.is_empty() && groups.dropped.contains(&LogId(0)));
}

#[test]
fn a_member_that_does_not_answer_is_sent_only_so_much() {
    let (mut cluster, log) = (Cluster::with(2, Options { wal_file_bytes: 32 << 20, ..OPTIONS }), LogId::of_group(16));
    cluster.0.iter_mut().for_each(|member| member.groups.found(log, &founding(&[Node(1), Node(2)])));
    cluster.beats(20);
    let (leader, mut sent) = (&mut cluster.0[0], 0);
    for index in 1..=24 {
        let mut records = Batch::default();
        leader.groups.prepare(log, &mut records).unwrap();
        let head = Head { log, index, time: 0, deadline: 0, cost: 0, class: 0, transient: false, of_stream: false };
        records.append(&head, &[&vec![0; 1 << 20]], &[]);
        leader.groups.propose(log, records.term(), &[&records]).unwrap();
        sent +=
            (0..3).flat_map(|_| leader.turn()).flat_map(|frame| frame.pieces).map(|piece| piece.len()).sum::<usize>();
    }
    assert_eq!(sent >> 20, 12);
}
