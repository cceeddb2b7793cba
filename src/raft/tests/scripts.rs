//! Cases with a name.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::super::group::Group;
use super::super::message::{Letter, Message};
use super::super::work::{Asks, Work};
use super::super::{Event, Frame, Groups, Members, Node, Role, Turn};
use super::node::founding;
use crate::log::memory::MemoryDisk;
use crate::log::{
    Batch, GroupState, Head, Keeping, Log, LogId, Missing, NextEntries, Opened, Options, Position, Proposal, SyncMode,
    Writer,
};
use crate::raft;

const OPTIONS: Options = Options {
    sync: SyncMode::Always,
    wal_file_bytes: 64 * 1024,
    reserve_bytes: 0,
    segment_bytes: 64 * 1024,
    stream_bytes: 32 * 1024,
    keeping: Keeping::USUAL,
};

struct Member {
    groups: Groups,
    log: Log,
    writer: Writer,
    events: Vec<Event>,
    /// Bytes that others get at once of what they lack.
    piece_bytes: usize,
    /// It does nothing, and what is sent to it is lost.
    is_frozen: bool,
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
            let (groups, events) = (Groups::new(Node(node), 1), Vec::new());
            Member { groups, log, writer, events, piece_bytes: 1 << 20, is_frozen: false }
        };
        Self((1..=nodes).map(member).collect())
    }

    fn awake(&mut self) -> impl Iterator<Item = &mut Member> {
        self.0.iter_mut().filter(|member| !member.is_frozen)
    }

    /// All other nodes are frozen.
    fn run_only(&mut self, nodes: &[u16]) {
        self.0.iter_mut().for_each(|member| member.is_frozen = !nodes.contains(&member.groups.node.0));
    }

    /// A node begins anew with an empty disk, as this process, and all others hear of that.
    fn wipe(&mut self, node: u16, process: u64) {
        self.0[usize::from(node) - 1] = Self::new(node).0.pop().unwrap();
        for other in self.0.iter_mut().filter(|other| other.groups.node.0 != node) {
            other.groups.back(Node(node), process);
        }
    }

    /// Carries out everything until nothing is left to do. How many frames there were.
    fn settle(&mut self) -> usize {
        self.settle_with(|_| ())
    }

    /// The same, with a look at all nodes whenever they have written.
    fn settle_with(&mut self, mut look: impl FnMut(&[Member])) -> usize {
        let (mut frames, mut count, mut quiet) = (VecDeque::new(), 0, 0);
        while quiet < 3 {
            frames.extend(self.awake().flat_map(Member::turn));
            look(&self.0);
            quiet += 1;
            if let Some(Frame { to, pieces, .. }) = frames.pop_front() {
                (count, quiet) = (count + 1, 0);
                if let Some(member) = self.awake().find(|member| member.groups.node == to) {
                    member.groups.receive(Bytes::from(pieces.concat())).unwrap();
                }
            }
        }
        count
    }

    fn beats(&mut self, beats: usize) -> usize {
        (0..beats)
            .map(|_| {
                self.awake().for_each(|member| member.groups.beat());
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
            self.groups.answered(question.ask_for(&self.log, self.piece_bytes).unwrap());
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

/// Three nodes of which the first has been alone, and the second leads. Then the first has lost its disk.
fn without_founder(log: LogId) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.0[0].groups.found(log, &founding(&[Node(1)]));
    for node in [Node(2), Node(3)] {
        cluster.beats(10);
        assert!(cluster.0[0].groups.add(log, node, ""));
    }
    cluster.beats(10);
    assert!(cluster.0[0].groups.transfer(log, Node(2)));
    cluster.beats(10);
    cluster.0[1].piece_bytes = 1;
    cluster.wipe(1, 1);
    cluster
}

/// The proposals that it gets say that it is the only voter, and then one of three.
#[test]
fn whoever_is_started_again_while_it_is_filled_is_not_who_it_was() {
    let (log, mut lasts) = (LogId::of_group(16), BTreeSet::new());
    without_founder(log).settle_with(|nodes| {
        let Some(state) = nodes[0].log.group(log) else { return };
        let (admitted, _) = nodes[1].groups.members(log).unwrap().of(Node(1)).unwrap();
        let mut groups = Groups::new(Node(1), 1);
        groups.open(log, &state);
        let group = &groups.groups[&log];
        assert_eq!((group.me, group.leader), (admitted, None), "with {} proposals", state.last);
        assert_eq!(group.members().iter().count(), if state.last < admitted.since { 0 } else { 3 });
        lasts.insert(state.last);
    });
    assert!(lasts.len() > 6, "it gets one at a time: {lasts:?}");
}

/// If the empty disk passed for the one that was lost, it would elect the fourth node, with the first. None of them has what the second
/// has committed.
#[test]
fn a_deposed_leader_does_not_fill_the_empty_disk_of_one_who_has_become_a_voter() {
    let (log, mut cluster) = (LogId::of_group(16), Cluster::new(5));
    cluster.run_only(&[1, 2, 3, 4]);
    cluster.awake().for_each(|member| member.groups.found(log, &founding(&[1, 2, 3, 4].map(Node))));
    cluster.beats(10);
    cluster.wipe(5, 1);
    cluster.run_only(&[1, 2, 3, 4]);
    assert!(cluster.0[0].groups.add(log, Node(5), ""));
    // It gets its admission, and the leader never hears of that.
    cluster.beats(10);
    cluster.run_only(&[1, 5]);
    cluster.0[0].groups.back(Node(5), 1);
    while cluster.0[4].groups.members(log).is_none_or(|members| members.of(Node(5)).is_none()) {
        cluster.0[0].groups.beat();
        let frames = cluster.0[0].turn().into_iter().chain(cluster.0[4].turn());
        for Frame { to, pieces, .. } in frames.filter(|frame| [1, 5].contains(&frame.to.0)) {
            cluster.0[usize::from(to.0) - 1].groups.receive(pieces.concat().into()).unwrap();
        }
    }
    let _ = cluster.0[4].turn();

    cluster.run_only(&[2, 3, 4, 5]);
    cluster.awake().for_each(|member| member.groups.gone(Node(1)));
    cluster.beats(20);
    assert_eq!(cluster.0[1].groups.members(log).unwrap().voters().count(), 5);
    cluster.run_only(&[2, 3, 5]);
    let term = cluster.0[1].groups.groups[&log].promise.term;
    let index = cluster.0[1].groups.propose(log, term, &[]).unwrap();
    cluster.beats(2);
    assert!(cluster.0[1].events.contains(&Event::Committed { log, index }));

    cluster.wipe(5, 2);
    cluster.run_only(&[1, 5]);
    cluster.beats(20);
    cluster.run_only(&[1, 4, 5]);
    cluster.0[3].groups.back(Node(1), 1);
    cluster.awake().for_each(|member| [2, 3].into_iter().for_each(|node| member.groups.gone(Node(node))));
    cluster.beats(60);
    assert_eq!(cluster.0[3].groups.leader(log), None);

    cluster.run_only(&[1, 2, 3, 4, 5]);
    cluster.awake().for_each(|member| (1..=5).for_each(|node| member.groups.back(Node(node), 2)));
    cluster.beats(60);
    for group in cluster.0.iter().map(|member| &member.groups.groups[&log]) {
        assert_eq!((group.term_of(index), group.members().voters().count()), (Some(term), 5));
    }
}

/// Neither a start nor another leader makes it another member: meanwhile it would know of no members, and could not be forced to boot.
#[test]
fn a_learner_that_has_its_admission_stays_who_it_is() {
    let (log, mut cluster) = (LogId::of_group(16), Cluster::new(4));
    cluster.0[..3].iter_mut().for_each(|member| member.groups.found(log, &founding(&[1, 2, 3].map(Node))));
    cluster.beats(10);
    assert!(cluster.0[0].groups.add(log, Node(4), ""));
    cluster.beats(10);
    let before = cluster.0[3].groups.members(log).unwrap().clone();
    cluster.0[0].groups.back(Node(4), 9);
    cluster.beats(10);
    assert!(cluster.0[0].groups.transfer(log, Node(2)));
    cluster.beats(10);
    assert_eq!(cluster.0[3].groups.members(log), Some(&before.led_by(2, 1)));
    assert_eq!(cluster.0[3].groups.leader(log), Some(Node(2)));
}

/// With its disk it knows the members all the time, and can be forced to boot. An empty one must not pass for it: that could vote in its name.
#[test]
fn who_votes_no_more_stays_who_it_is_with_its_own_disk_only() {
    // A founder, and one that was taken in.
    for node in [2, 3] {
        let (log, mut cluster, at) = (LogId::of_group(16), Cluster::new(3), usize::from(node) - 1);
        cluster.0[..2].iter_mut().for_each(|member| member.groups.found(log, &founding(&[1, 2].map(Node))));
        cluster.beats(10);
        assert!(cluster.0[0].groups.add(log, Node(3), ""));
        cluster.beats(10);
        let own = |cluster: &Cluster| cluster.0[at].groups.members(log).unwrap().of(Node(node)).unwrap();
        let (member, _) = own(&cluster);
        assert!(!cluster.0[0].groups.reassign(log, (member, Role::Learner), Role::NonVoter));
        assert!(cluster.0[0].groups.reassign(log, (member, Role::Voter), Role::NonVoter));
        cluster.0[0].groups.back(Node(node), 8);
        cluster.beats(10);
        assert_eq!(own(&cluster), (member, Role::NonVoter));
        cluster.wipe(node, 9);
        cluster.beats(20);
        assert!(matches!(own(&cluster), (anew, Role::NonVoter) if anew.since > member.since), "{:?}", own(&cluster));
    }
}

/// After a crash of the leader, nobody could be elected by two of whom only the other one has it.
#[test]
fn a_change_of_members_is_sent_when_the_leader_has_written_it() {
    let (log, mut cluster) = (LogId::of_group(16), Cluster::new(2));
    cluster.0.iter_mut().for_each(|member| member.groups.found(log, &founding(&[Node(1), Node(2)])));
    cluster.beats(10);
    let groups = &mut cluster.0[0].groups;
    assert!(groups.reassign(log, groups.members(log).unwrap().of(Node(2)).unwrap(), Role::NonVoter));
    let turn = groups.end_turn();
    assert_eq!((turn.frames.len(), turn.unwritten.frames.len()), (0, 1));
}

#[test]
fn a_disk_that_was_replaced_does_not_vote_as_its_successor_however_long_its_log_is() {
    let (log, mut cluster) = (LogId::of_group(16), Cluster::new(3));
    cluster.0.iter_mut().for_each(|member| member.groups.found(log, &founding(&[1, 2, 3].map(Node))));
    cluster.beats(10);
    cluster.run_only(&[1]);
    (0..9).for_each(|_| _ = cluster.0[0].groups.propose(log, 1, &[]).unwrap());
    cluster.settle();
    let (from, to) = (raft::Member { node: Node(2), since: 0 }, raft::Member { node: Node(1), since: 3 });
    let message = Message::Ask { last: Position { term: 2, index: 4 } };
    cluster.0[0].groups.read(Letter { log, from, to, term: 3, role: Role::Voter, message });
    assert_eq!(cluster.0[0].groups.groups[&log].promise.term, 1);
}

/// They may be about what its disk had.
#[test]
fn letters_for_a_process_are_not_sent_to_the_next() {
    let (log, mut cluster) = (LogId::of_group(16), Cluster::new(2));
    cluster.0.iter_mut().for_each(|member| member.groups.found(log, &founding(&[Node(1), Node(2)])));
    cluster.beats(10);
    let groups = &mut cluster.0[1].groups;
    for (next, processes) in [(7, vec![7]), (8, Vec::new())] {
        groups.back(Node(1), 7);
        groups.groups.get_mut(&log).unwrap().campaign(&mut groups.work);
        groups.back(Node(1), next);
        assert_eq!(groups.end_turn().unwritten.frames.iter().map(|frame| frame.process).collect::<Vec<_>>(), processes);
    }
}

/// A leader has begun to fill an empty disk, whose node others take for a voter.
#[test]
fn whoever_has_less_than_a_voter_has_had_does_not_vote() {
    let (log, mut groups) = (LogId::of_group(16), Groups::new(Node(1), 1));
    let (from, to) = (raft::Member { node: Node(2), since: 0 }, raft::Member { node: Node(1), since: 9 });
    let append = || Message::Append { previous: Position::default(), commit: 0, proposals: Vec::new() };
    groups.read(Letter { log, from, to, term: 1, role: Role::Learner, message: append() });
    let _ = groups.end_turn();
    let mut answers = |message| {
        groups.read(Letter { log, from, to, term: 2, role: Role::Voter, message });
        let frames = groups.end_turn().unwritten.frames;
        frames.iter().map(|frame| Letter::take(&mut frame.pieces.concat().into()).unwrap().message).collect::<Vec<_>>()
    };
    assert!(answers(Message::Ask { last: Position { term: 1, index: 12 } }).is_empty());
    assert!(matches!(answers(append())[..], [Message::Unknown]));
}

/// With it the leader would be one of two voters, who can do nothing alone.
#[test]
fn a_learner_that_had_everything_and_is_gone_does_not_become_a_voter() {
    for is_back in [false, true] {
        let founded = GroupState::founded(founding(&[Node(1)]).bytes());
        let (mut group, mut work) = (Group::open(LogId(0), Node(1), &founded), Work::begin());
        group.lead_alone(&mut work);
        group.on_written(work.turn, &mut work);
        let learners = [2, 3].map(|number| raft::Member { node: Node(number), since: number.into() });
        for learner in learners {
            assert!(group.change(&group.members().with(learner, Some(Role::Learner)), &mut work));
            group.on_written(work.turn, &mut work);
        }
        group.on_appended(learners[0], 3, 3, &mut work);
        if is_back {
            group.greet(learners[0], &mut work);
        } else {
            work.gone.insert(Node(2));
        }
        group.on_appended(learners[1], 3, 3, &mut work);
        assert_eq!(group.members().voters().count(), 1, "back: {is_back}");
        work.gone.clear();
        group.on_appended(learners[0], 3, 3, &mut work);
        assert_eq!(group.members().voters().count(), 2);
    }
}

/// Publishers wait while most voters have no space.
#[test]
fn two_learners_become_voters_when_one_of_them_has_space() {
    for (with_space, voters) in [(&[][..], &[1][..]), (&[3], &[1, 3]), (&[2], &[1, 2])] {
        let founded = GroupState::founded(founding(&[Node(1)]).bytes());
        let (mut group, mut work) = (Group::open(LogId(0), Node(1), &founded), Work::begin());
        work.with_space = Some([2, 3].map(|node| (Node(node), with_space.contains(&node))).into());
        group.lead_alone(&mut work);
        group.on_written(work.turn, &mut work);
        let learners = [2, 3].map(|number| raft::Member { node: Node(number), since: number.into() });
        for learner in learners {
            assert!(group.change(&group.members().with(learner, Some(Role::Learner)), &mut work));
            group.on_written(work.turn, &mut work);
        }
        learners.into_iter().for_each(|learner| group.on_appended(learner, 3, 3, &mut work));
        assert_eq!(group.members().voters().map(|voter| voter.node.0).collect::<Vec<_>>(), voters);
    }
}

#[test]
fn learners_without_space_wait_for_one_that_may_have_some_and_not_for_each_other() {
    let (log, mut cluster) = (LogId::of_group(16), Cluster::new(4));
    cluster.0[..2].iter_mut().for_each(|member| member.groups.found(log, &founding(&[1, 2].map(Node))));
    cluster.0[0].groups.set_with_space(Some([(Node(3), false)].into()));
    cluster.run_only(&[1, 2, 3]);
    for node in [4, 3] {
        cluster.beats(10);
        assert!(cluster.0[0].groups.add(log, Node(node), ""));
    }
    cluster.beats(20);
    assert_eq!(cluster.0[0].groups.members(log).unwrap().voters().count(), 2);
    cluster.0[0].groups.set_with_space(Some([(Node(3), false), (Node(4), false)].into()));
    assert_eq!(cluster.0[0].groups.members(log).unwrap().voters().count(), 3);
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
    leader.groups.back(Node(3), 1);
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

#[test]
fn who_misses_the_leader_first_keeps_its_turn() {
    let mut cluster = led(3, 3, OPTIONS);
    cluster.run_only(&[2, 3]);
    cluster.0[1].groups.gone(Node(1));
    cluster.beats(1);
    assert_eq!(cluster.0[2].groups.leader(LOADED), Some(Node(1)));
    cluster.0[2].groups.gone(Node(1));
    cluster.settle();
    assert!(cluster.awake().all(|member| member.groups.leader(LOADED) == Some(Node(2))));
}

#[test]
fn no_voter_is_given_up_that_is_needed_for_a_majority() {
    let mut cluster = led(3, 3, OPTIONS);
    let groups = &mut cluster.0[0].groups;
    groups.gone(Node(2));
    let needed = groups.groups[&LOADED].members().of(Node(3)).unwrap();
    assert!(!groups.remove(LOADED, Node(3)) && !groups.reassign(LOADED, needed, Role::NonVoter));
    assert!(groups.remove(LOADED, Node(2)));
}

#[test]
fn of_those_who_miss_the_leader_at_once_one_campaigns() {
    let mut cluster = led(5, 5, OPTIONS);
    let term = |member: &Member| member.groups.groups[&LOADED].promise.term;
    let before = term(&cluster.0[0]);
    cluster.run_only(&[2, 3, 4, 5]);
    cluster.awake().for_each(|member| member.groups.gone(Node(1)));
    cluster.beats(20);
    let outcome = |member: &mut Member| (member.groups.leader(LOADED), term(member));
    assert_eq!(cluster.awake().map(outcome).collect::<Vec<_>>(), [(Some(Node(2)), before + 1); 4]);
    let voted = |member: &mut Member| member.groups.groups[&LOADED].promise.candidate;
    assert_eq!(cluster.awake().map(voted).collect::<BTreeSet<_>>().len(), 1, "nobody else has stood");
}

/// A leader whose proposals are on its disk alone, and a member that lacks them.
struct Filling {
    group: Group,
    work: Work,
    other: raft::Member,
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
        self.group.serve(&mut self.work);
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
        filling.answer(asks, Missing::Question);
        let asks = filling.wants(matched).unwrap();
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
    // What is left may be of the time at which another node was alone.
    for mut state in [GroupState::default(), GroupState::founded(founding(&[Node(2)]).bytes())] {
        let mut groups = Groups::new(Node(1), 1);
        state.is_broken = true;
        groups.open(LogId(0), &state);
        assert!(groups.groups.is_empty() && groups.dropped.contains(&LogId(0)));
    }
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

/// Nodes of which the first leads, and of which so many are voters from the beginning.
fn led(nodes: u16, voters: u16, options: Options) -> Cluster {
    let (mut cluster, members) = (Cluster::with(nodes, options), founding(&(1..=voters).map(Node).collect::<Vec<_>>()));
    cluster.0[..voters.into()].iter_mut().for_each(|member| member.groups.found(LOADED, &members));
    cluster.beats(20);
    cluster
}

const LOADED: LogId = LogId(16 << 48);

impl Cluster {
    fn propose(&mut self, index: u64, bytes: usize) {
        let (groups, mut records, log) = (&mut self.0[0].groups, Batch::default(), LOADED);
        groups.prepare(log, &mut records).unwrap();
        let head = Head { log, index, time: 0, deadline: 0, cost: 0, class: 0, transient: false, of_stream: false };
        records.append(&head, &[&vec![0; bytes]], &[]);
        groups.propose(log, records.term(), &[&records]).unwrap();
    }

    /// A beat, in which frames go to and fro a few times. Those for the last node are only returned.
    fn beat_without_last(&mut self) -> Vec<Bytes> {
        let mut held = Vec::new();
        self.0[0].groups.beat();
        for _ in 0..4 {
            for Frame { to, pieces, .. } in self.awake().flat_map(Member::turn).collect::<Vec<_>>() {
                match usize::from(to.0) {
                    to if to == self.0.len() => held.push(pieces.concat().into()),
                    to => self.0[to - 1].groups.receive(pieces.concat().into()).unwrap(),
                }
            }
        }
        held
    }

    fn deliver(&mut self, frames: Vec<Frame>) {
        for Frame { to, pieces, .. } in frames {
            self.0[usize::from(to.0) - 1].groups.receive(Bytes::from(pieces.concat())).unwrap();
        }
    }

    fn lasts(&self) -> Vec<u64> {
        self.0.iter().map(|member| member.groups.groups[&LOADED].last).collect()
    }
}

#[test]
fn what_takes_long_to_cross_is_sent_once() {
    let mut cluster = led(2, 2, Options { wal_file_bytes: 32 << 20, ..OPTIONS });
    let (mut way, mut sent) = (VecDeque::new(), 0);
    for beat in 1..=100 {
        if beat <= 6 {
            cluster.propose(beat, 1 << 20);
        }
        way.extend(cluster.beat_without_last().into_iter().inspect(|frame| sent += frame.len()));
        while way.front().is_some_and(|frame| frame.len() < 1000) {
            cluster.0[1].groups.receive(way.pop_front().unwrap()).unwrap();
        }
        if beat % 8 == 0 {
            way.pop_front().into_iter().for_each(|frame| cluster.0[1].groups.receive(frame).unwrap());
        }
    }
    assert_eq!((sent >> 20, cluster.lasts()), (6, vec![7, 7]));
}

#[test]
fn a_learner_that_is_far_away_becomes_a_voter_while_the_load_goes_on() {
    let (mut cluster, mut way) =
        (led(3, 2, Options { wal_file_bytes: 32 << 20, ..OPTIONS }), VecDeque::from([vec![], vec![]]));
    assert!(cluster.0[0].groups.add(LOADED, Node(3), ""));
    for index in 1..=40 {
        cluster.propose(index, 10);
        way.push_back(cluster.beat_without_last());
        way.pop_front().into_iter().flatten().for_each(|frame| cluster.0[2].groups.receive(frame).unwrap());
    }
    assert_eq!(cluster.0[0].groups.members(LOADED).unwrap().voters().count(), 3);
}

/// So it is after a loss of power where answers do not wait for a sync.
#[test]
fn a_voter_that_has_less_than_it_has_answered_gets_that_again() {
    let (mut cluster, disk) = (led(3, 3, OPTIONS), MemoryDisk::new());
    let restart = |cluster: &mut Cluster, disk: MemoryDisk, process| {
        let Opened { log, writer, .. } = Log::open(Arc::new(disk), OPTIONS).unwrap();
        let mut groups = Groups::new(Node(3), 1);
        log.group(LOADED).iter().for_each(|state| groups.open(LOADED, state));
        cluster.0[2] = Member { groups, log, writer, events: Vec::new(), piece_bytes: 1 << 20, is_frozen: false };
        cluster.0[0].groups.back(Node(3), process);
        for _ in 0..20 {
            cluster.beat_without_last().into_iter().for_each(|frame| cluster.0[2].groups.receive(frame).unwrap());
        }
    };
    restart(&mut cluster, disk.clone(), 1);
    let earlier = disk.copy();
    cluster.propose(1, 10);
    cluster.beats(5);
    let lasts = cluster.lasts();
    restart(&mut cluster, earlier, 2);
    assert_eq!(cluster.lasts(), lasts);
}

#[test]
fn a_member_that_is_filled_gets_more_than_is_proposed_meanwhile() {
    let (mut filling, mut records) = (Filling::new(), Batch::default());
    let asks = filling.has(1);
    filling.answer(asks, Missing::Question);
    let head =
        Head { log: LogId(0), index: 1, time: 0, deadline: 0, cost: 0, class: 0, transient: false, of_stream: false };
    records.append(&head, &[&vec![0; 2 << 20]], &[]);
    let mut mebibytes = |proposals: usize, number| {
        (0..proposals).for_each(|_| filling.group.add_own(&[&records], false, &mut filling.work));
        let Some(asks @ Asks::Missing { proposed, .. }) = filling.wants(number) else { panic!() };
        filling.answer(asks, piece());
        raft::pace::piece_bytes(proposed) >> 20
    };
    assert_eq!([mebibytes(1, 1), mebibytes(0, 2), mebibytes(5, 3)], [7, 1, 13]);
}

#[test]
fn an_answer_that_overtakes_a_read_for_the_member_has_it_read_anew_at_once() {
    let mut filling = Filling::new();
    filling.has(1);
    assert!(matches!(filling.has(2), Asks::Missing { after: 2, .. }));
}

/// The others were given backups, and have elected in the same term again, or in a later one.
#[test]
fn a_member_does_not_say_that_it_has_what_a_diverged_leader_sends() {
    let (log, members) = (LogId::of_group(16), founding(&[Node(1), Node(2)]));
    let [to, from] = [1, 2].map(|node| raft::Member { node: Node(node), since: 0 });
    let answers = |groups: &mut Groups, term, process| {
        let mut records = Batch::default();
        records.members(log, &members.led_by(term, process).bytes());
        let first = Proposal::new(log, Position { term, index: 1 }, 0, &[&records]);
        for (previous, proposals) in [(Position::default(), vec![first.bytes]), (first.position, Vec::new())] {
            let message = Message::Append { previous, commit: 1, proposals };
            groups.read(Letter { log, from, to, term, role: Role::Voter, message });
        }
        !groups.end_turn().unwritten.frames.is_empty()
    };
    for (term, process, is_same) in [(1, 7, true), (1, 8, false), (2, 8, false)] {
        let mut groups = Groups::new(Node(1), 1);
        groups.found(log, &members);
        assert!(answers(&mut groups, 1, 7));
        assert_eq!(answers(&mut groups, term, process), is_same, "{term} {process}");
    }
}

#[test]
fn who_has_voted_leaves_the_candidate_time_to_lead() {
    let (mut cluster, log) = (Cluster::new(3), LogId::of_group(16));
    let members = founding(&[Node(1), Node(2), Node(3)]);
    cluster.0.iter_mut().for_each(|member| member.groups.found(log, &members));
    cluster.beats(20);
    assert!(cluster.0[0].groups.transfer(log, Node(2)));
    for at in [0, 1, 0, 1] {
        let frames = cluster.0[at].turn();
        cluster.deliver(frames);
    }
    assert_eq!(cluster.0[0].groups.leader(log), None, "it was asked for its vote");
    cluster.run_only(&[1, 3]);
    let votes = cluster.awake().flat_map(Member::turn).collect();
    cluster.beats(2);
    cluster.run_only(&[1, 2, 3]);
    cluster.deliver(votes);
    cluster.beats(20);
    assert_eq!(cluster.0[2].groups.leader(log), Some(Node(2)));
}

#[test]
fn an_heir_that_has_stood_still_deposes_nobody_when_it_wakes() {
    let mut cluster = led(3, 3, OPTIONS);
    assert!(cluster.0[0].groups.transfer(LOADED, Node(3)));
    for frame in (0..10).flat_map(|_| cluster.beat_without_last()).collect::<Vec<_>>() {
        cluster.0[2].groups.receive(frame).unwrap();
    }
    cluster.beats(20);
    assert!(cluster.0.iter().all(|member| member.groups.leader(LOADED) == Some(Node(1))));
}

#[test]
fn who_has_withdrawn_votes_and_does_not_stand() {
    let mut cluster = led(3, 3, OPTIONS);
    cluster.0[1].groups.withdraw();
    assert!(cluster.0[0].groups.transfer(LOADED, Node(2)));
    cluster.beats(20);
    assert!(cluster.awake().all(|member| member.groups.leader(LOADED) == Some(Node(1))));
    cluster.run_only(&[2, 3]);
    cluster.awake().for_each(|member| member.groups.gone(Node(1)));
    cluster.beats(6);
    assert!(cluster.awake().all(|member| member.groups.leader(LOADED) == Some(Node(3))));
}

#[test]
fn who_withdraws_during_a_poll_does_not_stand() {
    let mut cluster = led(3, 3, OPTIONS);
    cluster.run_only(&[2, 3]);
    cluster.awake().for_each(|member| member.groups.gone(Node(1)));
    cluster.0[1].groups.beat();
    cluster.0[1].groups.withdraw();
    cluster.beats(6);
    assert!(cluster.awake().all(|member| member.groups.leader(LOADED) == Some(Node(3))));
}

#[test]
fn nobody_waits_for_a_candidate_that_is_gone() {
    for is_gone_first in [false, true] {
        let mut cluster = led(3, 3, OPTIONS);
        let Groups { groups, work, .. } = &mut cluster.0[2].groups;
        let candidate = groups.get_mut(&LOADED).unwrap();
        // As after elections that have come to nothing.
        candidate.promise.term += 4;
        candidate.take_over(work);
        let mut asked = cluster.0[2].turn();
        cluster.run_only(&[1, 2]);
        if !is_gone_first {
            cluster.deliver(std::mem::take(&mut asked));
        }
        cluster.awake().for_each(|member| member.groups.gone(Node(3)));
        cluster.deliver(asked);
        cluster.beats(10);
        assert!(cluster.0[0].groups.leader(LOADED).is_some(), "{is_gone_first}");
    }
}

/// A member that does nothing else while it syncs, for so many beats.
#[derive(Default)]
struct Slow {
    sync_beats: u64,
    busy_until: u64,
    /// Frames, and beats.
    unread: Vec<Option<Bytes>>,
    unsent: Vec<Frame>,
}

impl Slow {
    fn turn(&mut self, member: &mut Member, beat: u64) -> Vec<Frame> {
        if beat < self.busy_until {
            return Vec::new();
        }
        for letter in self.unread.drain(..) {
            match letter {
                Some(frame) => member.groups.receive(frame).unwrap(),
                None => member.groups.beat(),
            }
        }
        let written = |member: &Member| member.log.group(LOADED).map(|group| (group.promise, group.last));
        let (before, frames) = (written(member), member.turn());
        if written(member) != before {
            self.busy_until = beat + self.sync_beats;
        }
        std::mem::replace(&mut self.unsent, frames)
    }
}

#[test]
fn slow_disks_make_an_election_late_and_no_more() {
    for syncs in [[0, 0], [0, 15], [15, 0], [8, 8], [20, 20], [0, 100], [50, 50]] {
        let mut cluster = led(3, 3, OPTIONS);
        let left = &mut cluster.0[1..];
        left.iter_mut().for_each(|member| member.groups.gone(Node(1)));
        let mut slow = syncs.map(|sync_beats| Slow { sync_beats, ..Slow::default() });
        let leads = (1..=5 + 12 * syncs.iter().sum::<u64>()).any(|beat| {
            slow.iter_mut().for_each(|slow| slow.unread.push(None));
            for at in [0, 1].repeat(20) {
                let frames = slow[at].turn(&mut left[at], beat).into_iter().filter(|frame| frame.to != Node(1));
                slow[1 - at].unread.extend(frames.map(|frame| Some(frame.pieces.concat().into())));
            }
            left.iter().flat_map(|member| &member.events).any(|event| matches!(event, Event::Leads { .. }))
        });
        assert!(leads, "{syncs:?}");
    }
}

/// The last node was away for so many messages of 20 kB, and gets about one with each piece.
fn with_one_behind(messages: u64) -> Cluster {
    let mut cluster = led(3, 3, OPTIONS);
    cluster.0[0].piece_bytes = 1;
    cluster.0[0].groups.gone(Node(3));
    for index in 1..=messages {
        cluster.propose(index, 20_000);
        cluster.beat_without_last();
    }
    cluster.0[0].groups.back(Node(3), 1);
    cluster
}

/// More than a WAL file is written in the time that a letter takes.
#[test]
fn a_member_that_is_far_away_is_filled_while_the_load_goes_on() {
    let (mut cluster, mut way) = (with_one_behind(60), VecDeque::from(vec![vec![]; 6]));
    for index in 61..=240 {
        cluster.propose(index, 20_000);
        way.push_back(cluster.beat_without_last());
        way.pop_front().into_iter().flatten().for_each(|frame| cluster.0[2].groups.receive(frame).unwrap());
    }
    let lasts = cluster.lasts();
    assert_eq!(lasts[0] - lasts[2], way.len() as u64);
}

#[test]
fn a_piece_behind_a_lost_one_does_not_pass_for_the_first_of_another_series() {
    let (mut cluster, mut frames) = (with_one_behind(60), Vec::<Bytes>::new());
    while frames.iter().all(|frame| frame.len() < 20_000) {
        frames.into_iter().for_each(|frame| cluster.0[2].groups.receive(frame).unwrap());
        frames = cluster.beat_without_last();
    }
    frames.extend((0..10).flat_map(|_| cluster.beat_without_last()));
    frames.retain(|frame| frame.len() >= 20_000);
    assert_eq!(frames.len(), 16, "so many are sent without an answer");
    // As a question does that comes twice.
    let Member { groups: Groups { groups, work, .. }, log, .. } = &mut cluster.0[2];
    groups.get_mut(&LOADED).unwrap().on_next(&log.next_entries(LOADED), work);
    cluster.0[2].groups.receive(frames.remove(1)).unwrap();
    cluster.beats(60);
    assert_eq!(cluster.0[2].log.live(LOADED), cluster.0[0].log.live(LOADED));
}

#[test]
fn a_member_of_an_earlier_release_gets_one_piece_at_a_time() {
    let mut filling = Filling::new();
    let asks = filling.has(1);
    filling.answer(asks, Missing::Question);
    let asks = filling.wants(1).unwrap();
    filling.answer(asks, piece());
    filling.group.serve(&mut filling.work);
    assert_eq!(filling.work.questions, []);
}

#[test]
fn what_a_slow_disk_has_read_is_sent() {
    let mut filling = Filling::new();
    let asks = filling.has(1);
    filling.work.beat += 100;
    filling.group.on_leaders_beat(&mut filling.work);
    assert!(filling.answer(asks, Missing::Question));
}
