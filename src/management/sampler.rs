//! One look at all numbers, every few seconds: what rates and charts are made of.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::{Topology, VhostTopology};
use crate::model::entity::Queue;
use crate::model::ids::QueueId;
use crate::model::names::VhostName;
use crate::model::statistics::{ExchangeNumber, TrafficNumber};

use super::Management;
use super::history::{Round, Subject};
use super::rates::{
    channel_row, churn_row, connection_row, exchange_row, node_row, other_node_row, queue_row, queue_row_by,
};

/// See the module's documentation. Kept between rounds for its memory.
pub struct Sampler {
    management: Arc<Management>,
    /// It begins with the queues of the roster, whose values stay from round to round.
    round: Round,
    /// The definitions that the roster is of.
    topology: Option<Arc<Topology>>,
    roster: Vec<ListedVhost>,
    /// A channel's name.
    name: String,
}

/// A vhost with its queues.
pub(super) struct ListedVhost {
    pub(super) name: VhostName,
    pub(super) snapshot: Arc<VhostTopology>,
    pub(super) queues: Vec<ListedQueue>,
}

/// A queue, and what it takes to pass it over.
pub(super) struct ListedQueue {
    id: QueueId,
    /// Its numbers may be new, or something about it is being watched.
    pub(super) is_due: bool,
    pub(super) queue: Arc<Queue>,
}

/// The sums of a vhost.
#[derive(Clone, Copy, Default)]
pub(super) struct VhostSums {
    pub(super) lengths: [u64; 3],
    /// In the order of the channels' rates.
    pub(super) messages: [u64; 12],
    pub(super) traffic: [u64; 2],
}

impl VhostSums {
    fn add_queue(&mut self, row: &[u64]) {
        add(&mut self.lengths, &row[..3]);
        // What consumers did is counted by queues, which live longer than channels.
        add(&mut self.messages[4..], &row[4..]);
    }
}

impl Sampler {
    #[must_use]
    pub fn new(management: &Arc<Management>) -> Self {
        Self {
            management: Arc::clone(management),
            round: Round::new(),
            topology: None,
            roster: Vec::new(),
            name: String::new(),
        }
    }

    /// Takes a round of samples.
    pub fn sample(&mut self) -> &Round {
        let management = Arc::clone(&self.management);
        let now = management.now();
        let topology = management.broker.topology();
        let sums = management.with_clients(&topology, self.sample_queues(&topology));
        let mut lengths = [0; 3];
        sums.values().for_each(|sums| add(&mut lengths, &sums.lengths));
        for (vhost, snapshot) in topology.vhosts() {
            for (name, statistics) in &snapshot.exchange_statistics {
                let subject = Subject::Exchange { vhost: vhost.as_str(), name: name.as_str() };
                self.round.add(subject, &exchange_row(statistics));
            }
            let sums = sums.get(vhost).copied().unwrap_or_default();
            self.round.add(Subject::Vhost(vhost.as_str()), &vhost_row(&sums));
        }
        self.sample_connections();
        self.round.add(Subject::Global, &management.global_row_with(lengths));
        self.sample_nodes();
        management.history.record(now.0, &self.round);
        management.attention.look(&management, &mut self.roster);
        &self.round
    }

    fn sample_nodes(&mut self) {
        let Management { node, broker, settings, history, .. } = &*self.management;
        self.round.add(Subject::Node(&settings.node_name), &node_row(&node.facts(), Some(broker)));
        // Also those that are away: what is missing is soon forgotten, and their past may say why they are.
        for other in self.management.other_nodes() {
            self.round.add(Subject::Node(&other.name), &other_node_row(&other, history));
        }
    }

    /// Begins the round with all queues, of which those are read that have new numbers. What they come to.
    fn sample_queues(&mut self, topology: &Arc<Topology>) -> BTreeMap<VhostName, VhostSums> {
        let stirred = self.management.broker.take_stirred();
        if !self.topology.as_ref().is_some_and(|known| Arc::ptr_eq(known, topology)) {
            self.list_queues(topology);
        }
        let (mut all, mut place) = (BTreeMap::<VhostName, VhostSums>::new(), 0);
        for ListedVhost { name, queues, .. } in &mut self.roster {
            let sums = all.entry(name.clone()).or_default();
            for listed in queues {
                let row = self.round.values_mut(place);
                listed.is_due |= stirred.has(listed.id);
                if listed.is_due {
                    row.copy_from_slice(&queue_row(&listed.queue.statistics.numbers));
                }
                sums.add_queue(row);
                place += 1;
            }
        }
        self.round.truncate(place);
        all
    }

    fn list_queues(&mut self, topology: &Arc<Topology>) {
        self.round.clear();
        self.roster.clear();
        for (vhost, snapshot) in topology.vhosts() {
            let mut queues = Vec::with_capacity(snapshot.queues.size());
            for queue in snapshot.queues.values() {
                let subject = Subject::Queue { vhost: vhost.as_str(), name: queue.name.as_str() };
                self.round.add(subject, &queue_row(&queue.statistics.numbers));
                queues.push(ListedQueue { id: queue.id, is_due: true, queue: Arc::clone(queue) });
            }
            self.roster.push(ListedVhost { name: vhost.clone(), snapshot: Arc::clone(snapshot), queues });
        }
        self.topology = Some(Arc::clone(topology));
    }

    fn sample_connections(&mut self) {
        use std::fmt::Write as _;
        for connection in self.management.broker.registry.all() {
            let name = Arc::clone(&connection.record.facts.lock().name);
            self.round.add(Subject::Connection(&name), &connection_row(&connection.record));
            for channel in connection.record.channels() {
                self.name.clear();
                let _ = write!(self.name, "{name} ({})", channel.number);
                self.round.add(Subject::Channel(&self.name), &channel_row(&channel.statistics.snapshot()));
            }
        }
    }
}

/// The values of a vhost, in the order of its rates.
pub(super) fn vhost_row(sums: &VhostSums) -> [u64; 17] {
    let mut row = [0; 17];
    row[..12].copy_from_slice(&sums.messages);
    row[12..15].copy_from_slice(&sums.lengths);
    row[15..].copy_from_slice(&sums.traffic);
    row
}

impl Management {
    /// What queues, channels and connections of each vhost come to, those that are gone included.
    pub(super) fn vhost_sums(&self) -> BTreeMap<VhostName, VhostSums> {
        let (topology, mut all) = (self.broker.topology(), BTreeMap::<VhostName, VhostSums>::new());
        for (vhost, snapshot) in topology.vhosts() {
            let sums = all.entry(vhost.clone()).or_default();
            snapshot.queues.values().for_each(|queue| sums.add_queue(&queue_row(&queue.statistics.numbers)));
        }
        self.with_clients(&topology, all)
    }

    /// The sums of queues, and what former queues, exchanges, channels and connections add to them.
    fn with_clients(
        &self,
        topology: &Topology,
        mut all: BTreeMap<VhostName, VhostSums>,
    ) -> BTreeMap<VhostName, VhostSums> {
        for (vhost, snapshot) in topology.vhosts() {
            let sums = all.entry(vhost.clone()).or_default();
            sums.add_queue(&queue_row_by(|number| snapshot.removed.queues[number as usize]));
            let exchanges = snapshot.exchange_statistics.values().map(|statistics| statistics.snapshot());
            for numbers in exchanges.chain([snapshot.removed.exchanges]) {
                use ExchangeNumber::{DroppedUnroutable, PublishIn, ReturnedUnroutable};
                sums.messages[0] += numbers[PublishIn as usize];
                add(&mut sums.messages[2..4], &[ReturnedUnroutable, DroppedUnroutable].map(|it| numbers[it as usize]));
            }
        }
        for (vhost, totals) in self.broker.registry.vhost_totals(topology) {
            let sums = all.entry(vhost.clone()).or_default();
            sums.traffic = [TrafficNumber::Received, TrafficNumber::Sent].map(|number| totals.traffic[number as usize]);
            sums.messages[1] = channel_row(&totals.channels)[1];
        }
        all
    }

    /// The values of all of the broker, in the order of its rates.
    pub(super) fn global_row(&self) -> [u64; 24] {
        let mut lengths = [0; 3];
        let topology = self.broker.topology();
        for (_, vhost) in topology.vhosts() {
            for queue in vhost.queues.values() {
                add(&mut lengths, &queue_row(&queue.statistics.numbers)[..3]);
            }
        }
        self.global_row_with(lengths)
    }

    fn global_row_with(&self, lengths: [u64; 3]) -> [u64; 24] {
        let (totals, _) = self.broker.registry.channel_totals();
        let messages = channel_row(&totals);
        let mut row = [0; 24];
        row[..12].copy_from_slice(&messages);
        row[12..15].copy_from_slice(&lengths);
        row[15..22].copy_from_slice(&churn_row(&self.broker.registry));
        let (reads, writes) = self.broker.log_operations();
        row[22] = reads;
        row[23] = writes;
        row
    }
}

fn add(sums: &mut [u64], values: &[u64]) {
    for (sum, value) in sums.iter_mut().zip(values) {
        *sum = sum.wrapping_add(*value);
    }
}
