//! What befalls the cluster. Anything may at any time, but for one thing: no disk loses its data unless most voters keep
//! theirs.

use std::io::ErrorKind;

use super::machine::{End, Machine};
use super::network::Barrier;
use super::oracle::{Number, body};
use super::tally::Seen;
use super::{World, node, place, watch};
use crate::broker::Letter;
use crate::log::memory::{MemoryDisk, Operation};
use crate::log::{CommitError, Storage};
use crate::raft::{ALL, Member, Members, Role};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    LostFrame,
    DelayedFrame,
    DoubledFrame,
    OvertakingFrame,
    Partition,
    OneWay,
    Flapping,
    Kill,
    Stop,
    Crash,
    /// The power fails in the middle of something that the disk does, which is lost or torn.
    CrashInWrite,
    /// That of all machines at once.
    Blackout,
    BitFlip,
    SlowDisk,
    FullDisk,
    EmptyDisk,
    Pause,
    ClockJump,
    /// Minutes pass for all.
    Lull,
    HandOver,
    Join,
    Leave,
    /// A voter becomes a learner or a non-voter, or a non-voter a learner.
    Reassign,
    ClientGone,
    ResetLink,
    /// It carries less than there is to send.
    SlowLink,
}

impl Fault {
    /// They are in histories with links only, and all others in all.
    pub(super) const OF_LINKS: [Self; 2] = [Self::ResetLink, Self::SlowLink];
    pub(super) const ALL: [Self; 24] = [
        Self::LostFrame,
        Self::DelayedFrame,
        Self::DoubledFrame,
        Self::OvertakingFrame,
        Self::Partition,
        Self::OneWay,
        Self::Flapping,
        Self::Kill,
        Self::Stop,
        Self::Crash,
        Self::CrashInWrite,
        Self::Blackout,
        Self::BitFlip,
        Self::SlowDisk,
        Self::FullDisk,
        Self::EmptyDisk,
        Self::Pause,
        Self::ClockJump,
        Self::Lull,
        Self::HandOver,
        Self::Join,
        Self::Leave,
        Self::Reassign,
        Self::ClientGone,
    ];
}

/// Bytes of all files.
pub(super) fn used(disk: &MemoryDisk) -> u64 {
    disk.paths().iter().map(|path| disk.open(path).unwrap().length().unwrap()).sum()
}

impl World {
    pub(super) fn choose_faults(&mut self) {
        self.faults = Fault::ALL.into_iter().filter(|_| self.dice.one_in(2)).collect();
    }

    /// Something happens, to the node that leads more often than to others.
    pub(super) fn strike(&mut self) {
        let (fault, any) = (self.dice.pick(&self.faults), self.dice.below(self.machines.len()));
        let at = self.leader().filter(|_| self.dice.one_in(3)).unwrap_or(any);
        let longest = self.dice.pick(&[4, 12, 30]);
        let until = self.beat + self.dice.up_to(longest);
        if self.is_possible(fault, at) {
            watch(0, &(self.beat, at, fault, "until", until));
            self.oracle.tally.note(Seen::Fault(fault));
            self.inflict(fault, at, until);
        }
    }

    /// All faults end.
    pub(super) fn heal(&mut self) {
        self.faults.clear();
        self.reassigned = None;
        self.network.barriers.clear();
        for machine in &mut self.machines {
            (machine.down_until, machine.paused_until, machine.slow_until, machine.full_until) = (0, 0, 0, 0);
            machine.drive.disk.set_capacity(None);
        }
    }

    fn is_possible(&self, fault: Fault, at: usize) -> bool {
        let machine = &self.machines[at];
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let mut guests = processes.flat_map(|process| self.doors.iter().map(|door| process.guest_at(*door)));
        match fault {
            // They befall single frames.
            Fault::LostFrame | Fault::DelayedFrame | Fault::DoubledFrame | Fault::OvertakingFrame => false,
            Fault::Join => machine.is_retired && self.are_members_agreed(),
            _ if machine.is_retired => false,
            Fault::BitFlip | Fault::EmptyDisk => self.can_spare(at),
            Fault::Leave => self.can_spare(at) && self.are_members_agreed(),
            Fault::Reassign => self.can_reassign(at),
            Fault::Kill | Fault::Stop | Fault::Pause | Fault::ClientGone => self.is_awake(at),
            Fault::HandOver => self.house(at).is_some(),
            // No request is on its way for minutes.
            Fault::Lull => guests.all(|guest| !guest.is_linked() || guest.is_heard()),
            _ => true,
        }
    }

    pub(super) fn inflict(&mut self, fault: Fault, at: usize, until: u64) {
        let count = self.machines.len();
        let machine = &mut self.machines[at];
        match fault {
            Fault::LostFrame | Fault::DelayedFrame | Fault::DoubledFrame | Fault::OvertakingFrame => {}
            Fault::Partition | Fault::OneWay | Fault::Flapping => self.divide(fault, at, until),
            Fault::ResetLink | Fault::SlowLink => self.trouble_links(fault, at, until),
            Fault::Kill | Fault::Crash => {
                machine.down_until = until;
                self.end(at, if fault == Fault::Kill { End::Kill } else { End::Crash });
            }
            Fault::Stop => {
                self.end_log(at);
                self.inflict(Fault::Kill, at, until);
            }
            Fault::CrashInWrite => {
                use Operation::{Remove, Rename, Sync, SyncDirectory, Write};
                let operation = self.dice.pick(&[Write, Write, Write, Sync, Sync, Rename, Remove, SyncDirectory]);
                machine.drive.disk.fail_next(operation, ErrorKind::Other, self.dice.up_to(4) - 1);
                (machine.is_doomed, machine.down_until) = (true, until);
            }
            Fault::Blackout => (0..count).for_each(|at| self.end(at, End::Crash)),
            Fault::BitFlip => self.rot(at),
            Fault::SlowDisk => machine.slow_until = until,
            Fault::FullDisk => {
                machine.drive.disk.set_capacity(Some(self.dice.up_to(used(&machine.drive.disk) + 50_000)));
                machine.full_until = until;
            }
            Fault::EmptyDisk => {
                machine.down_until = until;
                if !self.are_members_agreed() {
                    self.oracle.tally.note(Seen::LostDiskInDisagreement);
                }
                self.wipe(at);
            }
            Fault::Pause => machine.paused_until = until,
            // The clock of a process never goes back; the next process reads the machine's.
            Fault::ClockJump if machine.process.is_some() => machine.now = machine.now.plus(self.dice.up_to(5000)),
            Fault::ClockJump => machine.now.0 = machine.now.0 + self.dice.up_to(7_200_000) - 3_600_000,
            Fault::Lull => {
                let ms = self.dice.up_to(120_000);
                self.machines.iter_mut().for_each(|machine| machine.now = machine.now.plus(ms));
            }
            Fault::HandOver => {
                let heir = node(self.dice.below(count));
                self.process(at).journal.tell(Letter::HandOver(heir));
            }
            Fault::Join => machine.is_retired = false,
            Fault::Leave => {
                machine.is_retired = true;
                self.wipe(at);
            }
            Fault::Reassign => self.reassign(at),
            Fault::ClientGone => match machine.process.as_mut().and_then(|process| process.house.as_mut()) {
                Some(house) => house.change_resident(&mut self.oracle, machine.now),
                None => self.doors.iter().for_each(|door| self.change_guest(at, *door)),
            },
        }
    }

    /// Whether no disk is damaged or being replaced: fewer voters might not make up for it.
    fn can_reassign(&self, at: usize) -> bool {
        let Some(members) = self.committed_members() else { return false };
        let mut others = members.iter().filter(|(member, _)| member.node != node(at));
        self.leader().is_some_and(|leader| leader != at && self.is_awake(leader))
            && members.of(node(at)).is_some()
            && others.all(|(member, _)| self.has_disk(member))
    }

    fn reassign(&mut self, at: usize) {
        let (leader, to) = (self.leader().unwrap(), self.dice.pick(&[Role::Learner, Role::Learner, Role::NonVoter]));
        let member = self.machines[leader].drive.members.of(node(at)).unwrap();
        self.process(leader).journal.tell(Letter::Reassign(member, to));
        let since = self.process(leader).log.group(ALL).unwrap().members.last().map(|(since, _)| *since);
        self.reassigned = since.filter(|_| member.1 != to);
    }

    fn has_disk(&self, member: Member) -> bool {
        let drive = &self.machines[place(member.node)].drive;
        !drive.is_rotten && drive.members.iter().any(|(own, _)| own == member)
    }

    /// Closes ways between a node, perhaps with a second one, and all others or some.
    fn divide(&mut self, fault: Fault, at: usize, until: u64) {
        let count = self.machines.len();
        let side = [at, self.dice.below(3 * count)];
        let (spared, direction) = (self.dice.below(3 * count), self.dice.below(2));
        let period = if fault == Fault::Flapping { self.dice.up_to(5) } else { u64::MAX };
        self.network.barriers.retain(|barrier| barrier.until > self.beat);
        for inside in side.into_iter().filter(|inside| *inside < count) {
            for outside in (0..count).filter(|other| !side.contains(other) && *other != spared) {
                let ways = [(inside, outside), (outside, inside)];
                let ways = if fault == Fault::OneWay { &ways[direction..=direction] } else { &ways[..] };
                self.network.barriers.extend(ways.iter().map(|way| Barrier { way: *way, until, period }));
            }
        }
    }

    /// Flips a bit of something that was written; not in the last batch of the WAL, which nobody can tell from a torn one then.
    fn rot(&mut self, at: usize) {
        let Machine { drive, full_until, is_doomed, .. } = &self.machines[at];
        let (disk, can_write) = (drive.disk.clone(), self.is_awake(at) && *full_until <= self.beat && !is_doomed);
        let mut paths = disk.paths();
        paths.retain(|path| {
            path.starts_with("segments/0") || path.starts_with("streams/") || can_write && path.starts_with("wal/")
        });
        let Some(path) = paths.get(self.dice.below(paths.len().max(1))) else { return };
        let bytes = disk.bytes(path).unwrap();
        let mut tries = (0..1000).map(|_| self.dice.below(bytes.len() + 1));
        let Some(offset) = tries.find(|offset| bytes.get(*offset).is_some_and(|byte| *byte != 0)) else { return };
        let (bit, writes) = (self.dice.pick(&[0, 1, 2, 3, 4, 5, 6, 7]), disk.counts().writes);
        watch(0, &(path, offset, bytes.len()));
        self.machines[at].drive.is_rotten = true;
        disk.flip_bit(path, offset as u64, bit);
        if path.starts_with("wal/") {
            self.end_log(at);
            if disk.counts().writes == writes {
                disk.flip_bit(path, offset as u64, bit);
            }
        }
    }

    /// Flips a bit of a message, wherever a node has it. Whether it has.
    pub(super) fn spoil(&mut self, at: usize, number: Number) -> bool {
        let (drive, beginning, mut is_there) = (&mut self.machines[at].drive, body(number, 4), false);
        drive.is_rotten = true;
        for path in drive.disk.paths() {
            let bytes = drive.disk.bytes(&path).unwrap();
            if let Some(offset) = bytes.windows(beginning.len()).position(|bytes| bytes == beginning) {
                drive.disk.flip_bit(&path, offset as u64, 0);
                is_there = true;
            }
        }
        is_there
    }

    /// Writes a batch that says that all before it were on the disk.
    pub(super) fn end_log(&mut self, at: usize) {
        let ended = self.process(at).journal.end();
        self.survives(at, ended.map_err(CommitError::from));
    }

    /// Whether all who are to belong to the cluster do, and nobody else, and all disks say so.
    pub(super) fn are_members_agreed(&self) -> bool {
        let Some(members) = self.committed_members() else { return false };
        let agrees = |(at, machine): (usize, &Machine)| match members.of(node(at)) {
            Some(_) => machine.drive.members == *members,
            None => machine.is_retired,
        };
        self.machines.iter().enumerate().all(agrees)
    }

    /// Whether the others can do without the data of a node: most voters are left, even if the leader lets all learners vote before it
    /// has noticed that their disks are lost. Nodes that are behind may think of the members what they like.
    fn can_spare(&self, at: usize) -> bool {
        let Some(members) = self.committed_members() else { return false };
        let is_left = |member: Member| member.node != node(at) && self.has_disk(member);
        let counted = members.iter().filter(|(member, role)| *role == Role::Voter || !is_left(*member));
        2 * members.voters().filter(|voter| is_left(*voter)).count() > counted.count()
    }

    /// As the latest leader has them, unless it is about to change them.
    fn committed_members(&self) -> Option<&Members> {
        let leader = self.leader()?;
        let group = self.process(leader).log.group(ALL).unwrap();
        let is_settled = |since: u64| since <= group.commit && Some(since) != self.reassigned;
        group.members.last().is_some_and(|(since, _)| is_settled(*since)).then(|| &self.machines[leader].drive.members)
    }
}
