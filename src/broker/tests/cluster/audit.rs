//! Looks into the logs, disks and memory of nodes, for what no client can see. It changes nothing that a history depends on.

use super::chronicle::STREAM;
use super::faults::used;
use super::oracle::{Committed, Kind};
use super::streamer::{GROUPS, Streamer};
use super::tally::Seen;
use super::{World, node};
use crate::broker::Broker;
use crate::model::ids::QueueId;
use crate::model::message::Message;
use crate::raft::{ALL, History, Members};

/// Bytes that a message takes besides its body, at most.
const OVERHEAD: usize = 400;
/// Bytes of memory that do not depend on the messages there are: for queues, and as much for the log.
const MEMORY_BASE: u64 = 64 * 1024;
/// WAL files, at most.
const WAL_FILES: u64 = 8;

impl World {
    /// What a node has committed is what all others had at the same index.
    pub(super) fn compare_log(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let (process, drive) = (machine.process.as_mut().unwrap(), &mut machine.drive);
        let Some(group) = process.log.group(ALL) else { return };
        assert!(drive.is_rotten || !group.is_broken, "a good disk has lost something: {at}");
        drive.members = Members::of_group(&group);
        // One that is known to be damaged may have lost the record of who it is, and takes no part.
        if let Some((member, _)) = drive.members.of(node(at)).filter(|_| !group.is_broken) {
            let disk = *self.oracle.disks.entry((drive.members.id(), member)).or_insert(drive.number);
            assert_eq!(disk, drive.number, "two disks pass for {member:?}");
        }
        if drive.filling.take_if(|last| *last < group.last).is_some() {
            drive.ahead = self.oracle.highest_commit();
            self.oracle.tally.note(Seen::FilledFromSegments);
        }
        let is_new = std::mem::replace(&mut process.compared, group.commit) != group.commit;
        if !is_new || group.is_broken || drive.filling.is_some() || group.commit < drive.ahead {
            return;
        }
        let Some((live, true)) = process.log.live(ALL) else { return };
        let state = Committed { term: group.term_of(group.commit), live, filed: process.log.filed() };
        self.oracle.compare(group.commit, state, drive.is_rotten);
    }

    /// Reads all messages of the latest leader. Of a rotten disk that is left to its broker, which has to notice by itself.
    pub(super) fn take_stock(&mut self, at: usize) {
        if self.machines[at].drive.is_rotten {
            return;
        }
        let broker = std::sync::Arc::clone(&self.house(at).unwrap().broker);
        let mut stock = Vec::new();
        for kind in Kind::ALL {
            let messages = messages_in(&broker, kind.name());
            assert!(messages.is_some() || !self.oracle.declared[kind as usize], "{kind:?} was declared and is lost");
            stock.extend(messages.iter().flatten().map(|(index, message)| self.oracle.see(kind, *index, message)));
        }
        stock.sort_unstable();
        self.oracle.check_stock(&stock);
        self.oracle.check_routes(&broker, &stock);
    }

    /// No fault here makes logs diverge: nodes that thought so would wait for an operator.
    fn compare_histories(&self, at: usize) {
        let history = |at: usize| self.machines[at].process.as_ref()?.log.group(ALL).as_ref().map(History::of);
        let own = history(at).unwrap_or_default();
        for other in (0..at).filter_map(history) {
            assert!(!own.diverges_from(&other), "logs seem to have diverged: {own:?} {other:?}");
        }
    }

    /// Memory goes with the messages that there are, and the WAL does not grow.
    pub(super) fn check_bounds(&self, at: usize) {
        if !self.beat.is_multiple_of(8) {
            return;
        }
        self.compare_histories(at);
        let log = &self.process(at).log;
        let (wal, index) = (log.usage().wal, log.memory());
        // With ten records for each message, one proposal may be longer than these small files are.
        let files = if self.oracle.routes.is_some() { 4 * WAL_FILES } else { WAL_FILES };
        assert!(wal <= files * self.options.wal_file_bytes, "the WAL grows: {wal} bytes on {at}");
        if self.oracle.routes.is_some() {
            // Nobody empties most of those queues.
            return;
        }
        assert!(index <= MEMORY_BASE, "the log's memory grows: {index} bytes on {at}");
        if let Some(house) = self.house(at).filter(|_| self.leader() == Some(at)) {
            // In its queue, and on its way to the log.
            let (held, there) = (house.broker.held(), 2 * self.oracle.bytes(&Kind::ALL, OVERHEAD));
            assert!(held <= MEMORY_BASE + there, "memory grows: {held} bytes for {there}");
        }
    }

    /// Whether all nodes have all there is and count as they should, the queues are empty, and no client waits for anything.
    pub(super) fn is_at_rest(&self) -> bool {
        let Some(leader) = self.leader().filter(|_| self.are_members_agreed()) else { return false };
        let (house, members) = (self.house(leader).unwrap(), &self.machines[leader].drive.members);
        let last = self.process(leader).log.group(ALL).unwrap().last;
        let processes = || self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let has_all = |log: &crate::log::Log| log.group(ALL).is_some_and(|it| it.commit == last && !it.is_broken);
        let count = members.iter().count();
        if processes().filter(|process| has_all(&process.log)).count() < count || house.broker.journal.bytes() > 0 {
            return false;
        }
        let ends = Kind::ALL
            .map(|kind| live_of(&house.broker, kind.name()).map(|(_, live)| live.last().copied().unwrap_or(0)));
        let [Some(0), Some(0), Some(end)] = ends else { return false };
        let count = members.iter().filter(|(_, role)| *role != crate::raft::Role::NonVoter).count();
        members.voters().count() >= count - usize::from(count.is_multiple_of(2))
            && house.resident.client.is_content(end)
            && processes()
                .all(|it| it.guest.is_heard() && it.guest.client.term == house.term && it.guest.client.is_content(end))
    }

    fn streamers(&self) -> impl Iterator<Item = &Streamer> {
        self.machines.iter().filter_map(|machine| machine.process.as_ref()?.stream_guest.as_ref()?.streamer.as_ref())
    }

    /// The same, and clients of the stream protocol have all that they asked for.
    pub(super) fn are_streamers_content(&self) -> bool {
        let Some(house) = self.leader().and_then(|at| self.house(at)).filter(|_| self.is_at_rest()) else {
            return false;
        };
        let end = live_of(&house.broker, STREAM).and_then(|(_, live)| live.last().copied()).unwrap_or(0);
        let mut guests = self.machines.iter().filter_map(|machine| machine.process.as_ref()?.stream_guest.as_ref());
        guests.all(|guest| guest.is_heard() && guest.client.term == house.term)
            && self.streamers().all(|streamer| streamer.is_content(end, &self.oracle))
    }

    /// The same, and of each group that has members just one is active.
    pub(super) fn are_groups_served(&self) -> bool {
        let is_served = |group| {
            let members = || self.streamers().filter_map(|streamer| streamer.is_active_in(group));
            members().filter(|is_active| *is_active).count() == members().count().min(1)
        };
        self.are_streamers_content() && GROUPS.into_iter().all(is_served)
    }

    /// Nothing is left but the stream, of which a client has read all: not in the queues, not in memory, not on the disks.
    pub(super) fn check_rest(&mut self) {
        let broker = &self.house(self.leader().unwrap()).unwrap().broker;
        let end = live_of(broker, Kind::Stream.name()).and_then(|(_, live)| live.last().copied()).unwrap_or(0);
        let mut stock: Vec<_> = (1..=end).map(|offset| self.oracle.before_offset(offset).unwrap()).collect();
        stock.sort_unstable();
        self.oracle.check_stock(&stock);
        self.oracle.chronicle.check_rest();
        let (held, stream) = (broker.held(), self.oracle.bytes(&[Kind::Stream], OVERHEAD));
        assert!(held <= stream + 4096, "memory stays taken: {held} bytes for {stream}");
        for machine in self.machines.iter().filter(|machine| !machine.is_doomed && !machine.drive.is_rotten) {
            let Some(process) = &machine.process else { continue };
            while process.log.maintain().unwrap().worked {}
            let usage = process.log.usage();
            let used = used(&machine.drive.disk) - usage.wal;
            // Where almost empty WAL files are kept, which no server does, the gaps between entries count as alive.
            let stream = if self.options.keeping.share_min < 50 { stream.max(usage.live) } else { stream };
            assert!(
                used <= 2 * stream + self.options.segment_bytes,
                "a disk stays taken: {used} bytes for {stream}, {usage:?}"
            );
        }
    }
}

/// The committed messages of a queue with their indexes, if it is there.
pub(super) fn messages_in(broker: &Broker, name: &str) -> Option<Vec<(u64, Message)>> {
    let (queue, live) = live_of(broker, name)?;
    let Some(last) = live.last() else { return Some(Vec::new()) };
    if broker.topology().vhost(&"/".into())?.queues.get(name)?.options.stream.is_none() {
        let read = broker.read_back(queue, &live).unwrap();
        return Some(read.iter().map(|loaded| (loaded.index.0, loaded.message.clone())).collect());
    }
    let (mut messages, mut next) = (Vec::new(), 0);
    while next < *last {
        let chunks = broker.read_chunks(queue, next).unwrap();
        assert!(!chunks.is_empty(), "the stream has a gap at {next}");
        for (offset, message) in chunks.iter().flat_map(|chunk| chunk.messages_from(name, 0)) {
            assert!(offset == next, "the stream has a gap at {next}");
            next += 1;
            messages.push((next, message.into_owned()));
        }
    }
    Some(messages)
}

pub(super) fn queue_id(broker: &Broker, name: &str) -> Option<QueueId> {
    Some(broker.topology().vhost(&"/".into())?.queues.get(name)?.id)
}

/// A queue, and the indexes of its committed entries.
fn live_of(broker: &Broker, name: &str) -> Option<(QueueId, Vec<u64>)> {
    let queue = queue_id(broker, name)?;
    let (live, _) = broker.log.live(ALL)?;
    Some((queue, live.into_iter().filter(|(log, _)| log.0 == queue.0).map(|(_, index)| index).collect()))
}
