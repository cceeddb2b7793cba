//! A machine with its disk and its clock, and the process on it: how that begins, writes, looks after the cluster, and ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::guest::{Door, Guest};
use super::house::House;
use super::network::Neighbours;
use super::stand_in::StandIn;
use super::tally::Seen;
use super::{BEAT_MS, World, node, place, watch};
use crate::broker::{Intake, Journal, Letter};
use crate::log::memory::MemoryDisk;
use crate::log::{Batch, CommitError, Copies, GroupState, Log, LogError, Opened, Promise, Writer};
use crate::model::claim::Claim;
use crate::model::ids::{ConnectionNumbers, Timestamp};
use crate::raft::{ALL, Detector, Errand, Members, Past, Replica, Standing, View, check_peers};

#[derive(Default)]
pub(super) struct Machine {
    pub(super) drive: Drive,
    pub(super) now: Timestamp,
    pub(super) process: Option<Process>,
    /// It is not to belong to the cluster.
    pub(super) is_retired: bool,
    /// It does not start, and still belongs to the cluster.
    pub(super) is_lost: bool,
    /// Beats at which faults end.
    pub(super) down_until: u64,
    pub(super) paused_until: u64,
    pub(super) slow_until: u64,
    pub(super) full_until: u64,
    /// The power fails in one of the next operations of the disk.
    pub(super) is_doomed: bool,
}

/// A disk, and what goes with its data.
#[derive(Default)]
pub(super) struct Drive {
    pub(super) disk: MemoryDisk,
    /// A bit is flipped, whether anybody has noticed or not.
    pub(super) is_rotten: bool,
    is_known_damaged: bool,
    /// As the disk has them.
    pub(super) members: Members,
    /// How many disks the machine has had before this one.
    pub(super) number: u64,
    /// It gets entries without their proposals, and had so many proposals then.
    pub(super) filling: Option<u64>,
    /// Up to this commit it may have entries that others got later.
    pub(super) ahead: u64,
    /// How often the power is yet to fail soon after it has got something.
    relapses: u8,
}

pub(super) struct Process {
    pub(super) life: u64,
    pub(super) log: Log,
    /// The same, as long as others can ask for it.
    lent: Arc<Log>,
    neighbours: Neighbours,
    pub(super) journal: Arc<Journal>,
    errands: Arc<Mutex<Vec<Errand>>>,
    pub(super) view: View,
    pub(super) detector: Detector,
    /// For how many beats each other node has been gone.
    pub(super) absences: Vec<u64>,
    pub(super) numbers: ConnectionNumbers,
    /// It gives up its data as soon as another one leads.
    pub(super) is_damaged: bool,
    /// The log may have something to maintain.
    wants_care: bool,
    /// The commit at which its log was compared last.
    pub(super) compared: u64,
    /// What the clients of each node have, until its broker begins.
    pub(super) claims: BTreeMap<(usize, Door), Option<Claim>>,
    /// It is to lead, and waits for claims until this beat.
    pub(super) claiming: Option<u64>,
    pub(super) house: Option<House>,
    pub(super) stand_in: Option<StandIn>,
    pub(super) has_led: bool,
    /// It was deposed, and its broker is not gone before this beat; so many bytes of that one were not committed.
    retiring: Option<(u64, u64)>,
    pub(super) guest: Guest,
    pub(super) stream_guest: Option<Guest>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The power is lost, and nobody is told.
    Crash,
    Kill,
}

impl Machine {
    pub(super) fn new() -> Self {
        Self { now: Timestamp(1_000_000_000), ..Self::default() }
    }
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(Process { log, view, guest, stream_guest, house, is_damaged, .. }) = &self.process else {
            return write!(formatter, "down");
        };
        let group = log.group(ALL).map(|it| (it.promise.term, it.base.index, it.commit, it.last, it.is_broken));
        let members: Vec<_> = self.drive.members.iter().map(|(it, role)| (place(it.node), it.since, role)).collect();
        let is_rotten = self.drive.is_rotten;
        writeln!(formatter, "{view:?}, {group:?}, {members:?}, rotten {is_rotten}, damaged {is_damaged}")?;
        stream_guest.iter().try_for_each(|guest| writeln!(formatter, "  {:?}", guest.streamer))?;
        write!(formatter, "  {:?}\n  {:?}", guest.client, house.as_ref().map(|house| &house.resident.client))
    }
}

impl Process {
    pub(super) fn guest_at(&self, door: Door) -> &Guest {
        if door == Door::Amqp { &self.guest } else { self.stream_guest.as_ref().unwrap() }
    }

    pub(super) fn guest_mut(&mut self, door: Door) -> &mut Guest {
        if door == Door::Amqp { &mut self.guest } else { self.stream_guest.as_mut().unwrap() }
    }

    /// Whether its broker lets clients in.
    pub(super) fn is_open(&self) -> bool {
        self.house.as_ref().is_some_and(|house| house.age.is_some())
    }

    /// In which it leads, as far as it knows.
    pub(super) fn term(&self) -> Option<u64> {
        if let Standing::Leads(term) = self.view.standing { Some(term) } else { None }
    }
}

impl World {
    pub(super) fn process(&self, at: usize) -> &Process {
        self.machines[at].process.as_ref().unwrap()
    }

    pub(super) fn process_mut(&mut self, at: usize) -> &mut Process {
        self.machines[at].process.as_mut().unwrap()
    }

    pub(super) fn is_awake(&self, at: usize) -> bool {
        self.machines[at].process.is_some() && self.machines[at].paused_until <= self.beat
    }

    /// A beat passes for a machine.
    pub(super) fn tick(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.now = machine.now.plus(BEAT_MS);
        if machine.full_until == self.beat {
            machine.drive.disk.set_capacity(None);
        }
        let may_start =
            !machine.is_retired && !machine.is_lost && machine.down_until.max(machine.full_until) <= self.beat;
        if machine.process.is_none()
            && may_start
            && let Err(error) = self.start(at)
        {
            self.fail(at, &error);
        }
        if !self.is_awake(at) {
            return;
        }
        self.step_down_if_due(at);
        self.detect(at);
        let process = self.process(at);
        process.log.set_copies(self.copies(at));
        if self.machines[at].drive.is_rotten {
            process.log.resume_repair();
            let linked = self.others(at).filter(|(other, _)| self.are_linked(at, *other));
            let linked = linked.map(|(at, it)| (node(at).0, Some(Arc::downgrade(&it.lent))));
            let members = self.machines[at].drive.members.iter().filter(|(member, _)| member.node != node(at));
            *process.neighbours.0.lock() = members.map(|(member, _)| (member.node.0, None)).chain(linked).collect();
        }
        let is_whole = |group: GroupState| !group.is_broken && Members::of_group(&group).iter().count() > 0;
        if process.is_damaged
            && !process.log.group(ALL).is_some_and(is_whole)
            && self.others(at).any(|(_, other)| other.is_open())
        {
            self.oracle.tally.note(Seen::GaveUpData);
            return self.wipe(at);
        }
        self.arrange_members(at);
        process.journal.tell(Letter::Beat);
        self.check_bounds(at);
        self.look_at_memory(at);
        self.forget_absent(at);
        self.keep_stand_in(at);
    }

    pub(super) fn end(&mut self, at: usize, end: End) {
        watch(0, &(self.beat, at, end));
        self.disconnect_all(at);
        let machine = &mut self.machines[at];
        let life = machine.process.as_ref().map_or(0, |process| process.life);
        if let Some(Process { guest, stream_guest, house, log, .. }) = machine.process.take() {
            machine.drive.members = log.group(ALL).as_ref().map(Members::of_group).unwrap_or_default();
            stream_guest.into_iter().chain([guest]).for_each(|guest| guest.leave(&mut self.oracle));
            house.inspect(|house| self.oracle.release(|holder| holder == house.resident.client.id));
            self.oracle.tally.note(Seen::ClientLostNode);
        }
        (machine.is_doomed, machine.paused_until) = (false, 0);
        if end == End::Crash {
            return machine.drive.disk.crash(&mut self.dice.0);
        }
        machine.drive.disk.kill();
        for other in 0..self.machines.len() {
            if self.is_awake(other) && self.is_open(at, other) {
                self.note_end(other, at, life);
            }
        }
    }

    /// The node comes back without anything.
    pub(super) fn wipe(&mut self, at: usize) {
        self.end(at, End::Kill);
        watch(0, &(at, "has nothing"));
        let relapses = if self.faults.is_empty() { 0 } else { self.relapses };
        let number = self.machines[at].drive.number + 1;
        self.machines[at].drive = Drive { number, relapses, ..Drive::default() };
    }

    /// The log cannot go on: for no other reason than a fault that was made.
    pub(super) fn fail(&mut self, at: usize, error: &LogError) {
        watch(0, &(at, error));
        let machine = &mut self.machines[at];
        if let LogError::Damaged { are_there, .. } = error {
            assert!(machine.drive.is_rotten, "a good disk is called damaged: {error}");
            machine.drive.is_known_damaged |= are_there;
            return self.end(at, End::Kill);
        }
        assert!(machine.is_doomed, "{error}");
        self.oracle.tally.note(Seen::DiedWriting);
        self.end(at, End::Crash);
    }

    /// A node writes, and does what follows from that.
    pub(super) fn write(&mut self, at: usize) {
        if self.process(at).claiming.is_some() {
            self.lead(at);
            if self.machines[at].process.as_ref().is_none_or(|process| process.claiming.is_none()) {
                return;
            }
        }
        if self.is_disk_busy(at) {
            return;
        }
        // As when commits are delayed.
        let intake = if self.dice.one_in(8) { Intake::Letters } else { Intake::All };
        let process = self.process_mut(at);
        if !process.journal.is_due() {
            return;
        }
        let written = match &process.house {
            Some(house) => house.broker.write_log_of(intake),
            None => process.journal.follow(),
        };
        process.view = *process.journal.view().borrow();
        process.wants_care |= process.log.wants_maintenance();
        if !matches!(written, Ok(false)) {
            self.compare_log(at);
        }
        let done = self.run_errands(at);
        if self.survives(at, written.and(done)) {
            self.look_at_standing(at);
            self.relapse(at);
        }
    }

    fn relapse(&mut self, at: usize) {
        let Machine { drive, process: Some(process), .. } = &mut self.machines[at] else { return };
        if drive.relapses > 0 && Past::of(&process.log) == Past::Written && self.dice.one_in(4) {
            drive.relapses -= 1;
            self.end(at, End::Crash);
        }
    }

    /// A node keeps its log in order, and reads what queues ask for.
    pub(super) fn maintain(&mut self, at: usize) {
        if self.is_disk_busy(at) {
            return;
        }
        let is_due = self.dice.one_in(24);
        let process = self.process_mut(at);
        let repaired = process.log.repaired_entries();
        let worked = match &process.house {
            _ if !process.wants_care && !is_due => Ok(false),
            Some(house) => house.broker.maintain_log(),
            None => process.log.maintain().map(|done| done.worked),
        };
        process.wants_care = matches!(worked, Ok(true));
        if process.log.repaired_entries() > repaired {
            self.oracle.tally.note(Seen::Repaired);
        }
        if self.survives(at, worked.map(drop))
            && let Some(house) = &self.process(at).house
        {
            house.broker.retry_loads();
            let read = (0..3).try_for_each(|_| house.broker.serve_load(Duration::ZERO).map(drop));
            self.survives(at, read);
        }
        if is_due && self.machines[at].drive.is_rotten && self.is_awake(at) && self.dice.one_in(4) {
            self.scrub(at);
        }
    }

    /// Whether the process goes on after this.
    pub(super) fn survives(&mut self, at: usize, outcome: Result<(), CommitError>) -> bool {
        match outcome {
            Ok(()) | Err(CommitError::Full) => {}
            Err(CommitError::NoSpace { .. }) => self.oracle.tally.note(Seen::NoSpace),
            Err(CommitError::Failed(error)) => self.fail(at, &error),
        }
        self.machines[at].process.is_some()
    }

    /// The processes that a node knows to be there.
    pub(super) fn others(&self, at: usize) -> impl Iterator<Item = (usize, &Process)> {
        let is_there = move |other, it: &Process| self.process(at).detector.process_of(node(other).0) == Some(it.life);
        let all = self.machines.iter().enumerate();
        all.filter_map(move |(other, it)| Some((other, it.process.as_ref().filter(|it| is_there(other, it))?)))
    }

    fn is_disk_busy(&mut self, at: usize) -> bool {
        self.machines[at].slow_until > self.beat && !self.dice.one_in(10)
    }

    fn start(&mut self, at: usize) -> Result<(), LogError> {
        self.lives += 1;
        let (life, drive) = (self.lives, &mut self.machines[at].drive);
        let Opened { log, mut writer, logs, reports } =
            Log::open(Arc::new(drive.disk.clone()), self.options).map_err(|it| it.error)?;
        check_peers(&log, node(at));
        if log.group(ALL).is_none() && logs.iter().any(|log| log.next_index > 1) {
            assert!(self.oracle.latest_term() == 0, "a member founds a cluster of its own: {reports:?}");
            found_on(&log, &mut writer, &Members::founding(!life, &[(node(at), "")]))?;
        }
        drive.members = log.group(ALL).as_ref().map(Members::of_group).unwrap_or_default();
        let count = drive.members.iter().count();
        let is_shared = log.has_peers() || count > 1;
        if is_shared && drive.is_known_damaged {
            log.give_up(ALL);
        }
        let is_damaged = log.group(ALL).is_some_and(|group| count == 0 || is_shared && group.is_broken);
        watch(0, &(self.beat, at, "starts", log.group(ALL).map(|it| (it.commit, it.last)), is_damaged, reports));
        let errands = Arc::new(Mutex::new(Vec::new()));
        let (list, replica) = (Arc::clone(&errands), Replica::open(node(at), life, log.clone(), writer));
        let journal = Arc::new(Journal::shared(replica, move |errand| list.lock().push(errand)));
        let mut detector = Detector::new(node(at).0, self.detector_ms());
        for other in (0..self.machines.len()).filter(|other| *other != at).map(node) {
            detector.meet(other.0);
            journal.tell(Letter::Gone(other));
        }
        let numbers = ConnectionNumbers::of_node(node(at).0, Timestamp(life));
        let neighbours = Neighbours::default();
        log.set_replicas(Box::new(neighbours.clone()));
        self.network.reset(at);
        self.machines[at].process = Some(Process {
            life,
            lent: Arc::new(log.clone()),
            neighbours,
            log,
            journal,
            errands,
            view: View::default(),
            detector,
            absences: vec![0; self.machines.len()],
            guest: Guest::new(numbers.next(), Door::Amqp),
            stream_guest: self.doors.contains(&Door::Streams).then(|| Guest::new(numbers.next(), Door::Streams)),
            numbers,
            is_damaged,
            wants_care: true,
            compared: 0,
            claims: BTreeMap::new(),
            claiming: None,
            house: None,
            stand_in: None,
            has_led: false,
            retiring: None,
        });
        self.compare_log(at);
        Ok(())
    }

    fn copies(&self, at: usize) -> Copies {
        let (members, detector) = (&self.machines[at].drive.members, &self.process(at).detector);
        let there = members.voters().filter(|voter| detector.has_data(voter.node.0)).count();
        match members.iter().count() {
            0 | 1 => Copies::None,
            _ if members.voters().map(|voter| voter.node).eq([node(at)]) => Copies::None,
            _ if there > members.voters().count() / 2 => Copies::There,
            _ => Copies::Away,
        }
    }

    /// The first node founds the cluster when all are there and none has anything. Whoever leads takes in those who have nothing,
    /// and is told to take out those who have left.
    fn arrange_members(&self, at: usize) {
        let (process, members) = (self.process(at), &self.machines[at].drive.members);
        let has_nothing = |process: &Process| Past::of(&process.log) == Past::Nothing;
        let mut new = self.others(at).filter(|(at, other)| members.of(node(*at)).is_none() && has_nothing(other));
        if process.is_open() || process.term().is_some() && self.is_forming(at) {
            let left = members.iter().find(|(member, _)| self.machines[place(member.node)].is_retired);
            left.inspect(|(member, _)| process.journal.tell(Letter::Remove(member.node)));
            new.next().inspect(|(at, _)| process.journal.tell(Letter::Add(node(*at), "".into())));
        } else if at == 0 && new.count() + 1 == self.founders && has_nothing(process) {
            process.journal.tell(Letter::Found(Members::founding(process.life, &[(node(at), "")])));
        }
    }

    fn is_forming(&self, at: usize) -> bool {
        let members = &self.machines[at].drive.members;
        members.id() == self.process(at).life && !self.process(at).has_led && members.voters().count() < self.founders
    }

    fn run_errands(&mut self, at: usize) -> Result<(), CommitError> {
        let errands = std::mem::take(&mut *self.process(at).errands.lock());
        let mut outcome = Ok(());
        for errand in errands {
            match errand {
                Errand::Send(frame) if self.has_links => self.send_on_link(at, frame),
                Errand::Send(frame) => self.send(at, &frame),
                Errand::Ask(question) => {
                    let Process { log, journal, view, .. } = self.process(at);
                    let tell = |answer| journal.tell(Letter::Answer(answer));
                    let asked = question.clone().ask_for(log, self.piece_bytes);
                    let asked = asked.map(tell).inspect_err(|_| tell(question.unanswered()));
                    outcome = outcome.and(asked);
                    if view.leader != Some(node(at)) {
                        self.machines[at].drive.filling = log.group(ALL).map(|group| group.last);
                    }
                }
            }
        }
        Ok(outcome?)
    }

    fn look_at_standing(&mut self, at: usize) {
        let Process { view, life, .. } = *self.process(at);
        match (view.standing, view.leader) {
            (Standing::Follows, leader) if leader == Some(node(at)) => {}
            (Standing::Follows, _) => self.process_mut(at).claims.clear(),
            (Standing::Leads(term), _) => {
                self.oracle.leads(term, life);
                if self.process(at).house.is_none() && !self.is_forming(at) {
                    let until = self.beat + 3;
                    self.process_mut(at).claiming.get_or_insert(until);
                }
            }
            (Standing::Deposed, _) if self.begins_anew => self.end(at, End::Kill),
            (Standing::Deposed, _) => self.retire(at),
        }
    }

    /// The broker of a node that was deposed says nothing more. It is gone at once, or after some beats in which its node may be elected again.
    fn retire(&mut self, at: usize) {
        let until = self.beat + self.dice.pick(&[0, 5, 30]);
        let process = self.machines[at].process.as_mut().unwrap();
        process.claiming = None;
        process.retiring.get_or_insert_with(|| (until, process.journal.bytes()));
        if let Some(house) = process.house.take() {
            watch(0, &(self.beat, at, "is deposed"));
            house.close(&mut self.oracle);
        }
        self.step_down_if_due(at);
    }

    fn step_down_if_due(&mut self, at: usize) {
        let (beat, process) = (self.beat, self.process_mut(at));
        if let Some((_, uncommitted)) = process.retiring.take_if(|(until, _)| *until <= beat) {
            assert_eq!(process.journal.bytes(), uncommitted, "a broker hears of commits of a later term");
            process.claims.clear();
            process.journal.step_down();
            process.view = *process.journal.view().borrow();
            let is_reelected = process.term().is_some();
            self.oracle.tally.note(Seen::SteppedDown { is_reelected });
            self.look_at_standing(at);
        }
    }

    fn scrub(&mut self, at: usize) {
        let log = &self.process(at).log;
        let mut scrub = log.begin_scrub();
        let read = std::iter::from_fn(|| log.scrub(&mut scrub).transpose()).try_for_each(|step| step.map(drop));
        self.survives(at, read.map_err(CommitError::from));
    }
}

/// Founds a cluster of one node on what its log has, all of which is in segments then.
fn found_on(log: &Log, writer: &mut Writer, members: &Members) -> Result<(), LogError> {
    let mut next = Batch::default();
    next.promise(ALL, Promise::of_term(1));
    let mut found = || {
        while log.maintain()?.worked {}
        writer.commit(&[&log.founding(ALL, &members.bytes())])?;
        log.seal();
        writer.commit(&[&next])?;
        while log.maintain()?.worked {}
        Ok(())
    };
    found().map_err(|error| if let CommitError::Failed(error) = error { error } else { panic!("{error}") })
}
