//! The protocols whose clients stay with their node, and what differs between them there.

use std::sync::Arc;

use crate::model::front_end::FrontEnd;
use crate::model::ids::{ConnectionId, ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::request::Settlement;
use crate::model::statistics::{ConnectionRecord, Protocol};
use crate::protocol::{amqp091, streams};

use super::super::opening::Opened;
use super::super::{advertising, settings};
use super::Cluster;

/// A front end whose broker is that of whichever node leads.
pub(super) trait Relayed: FrontEnd + Send + 'static {
    const PROTOCOL: Protocol;

    /// For a connection that was accepted at that time; `seed` makes its generated names.
    fn begin(
        cluster: &Cluster,
        client: &(Timestamp, Opened),
        id: ConnectionId,
        seed: u64,
        record: &Arc<ConnectionRecord>,
    ) -> Self;

    /// Whether what the client says next can be handled although no broker takes requests.
    fn is_on_its_own(&self) -> bool;

    /// Whether it has asked the broker to end the connection, and waits for the answer.
    fn is_ending(&self) -> bool;

    /// What the client has got and not settled.
    fn deliveries(&self) -> impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)>;

    /// Acknowledgements for what it has been given since the last call, and will not acknowledge itself.
    fn take_receipts(&mut self) -> Vec<Settlement>;
}

impl Relayed for amqp091::Connection {
    const PROTOCOL: Protocol = Protocol::Amqp091;

    fn begin(
        cluster: &Cluster,
        (accepted, opened): &(Timestamp, Opened),
        id: ConnectionId,
        seed: u64,
        record: &Arc<ConnectionRecord>,
    ) -> Self {
        let mut connection = Self::new(cluster.observer.amqp.load_full(), id, seed, *accepted);
        opened.external.iter().for_each(|user| connection.offer_external(user.clone()));
        connection.with_record(record).with_receipts()
    }

    fn is_on_its_own(&self) -> bool {
        !self.is_running()
    }

    fn is_ending(&self) -> bool {
        self.is_ending()
    }

    fn deliveries(&self) -> impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)> {
        self.deliveries()
    }

    fn take_receipts(&mut self) -> Vec<Settlement> {
        self.take_receipts()
    }
}

impl Relayed for streams::Connection {
    const PROTOCOL: Protocol = Protocol::Stream;

    fn begin(
        cluster: &Cluster,
        (accepted, opened): &(Timestamp, Opened),
        id: ConnectionId,
        _: u64,
        record: &Arc<ConnectionRecord>,
    ) -> Self {
        let settings = settings::streams_in_force(&cluster.observer.streams, &cluster.observer.amqp.load());
        let address = advertising::here(&settings, &opened.link);
        let mut connection = Self::new(settings, id, address, *accepted);
        opened.external.iter().for_each(|user| connection.offer_external(user.clone()));
        connection.with_record(record)
    }

    fn is_on_its_own(&self) -> bool {
        false
    }

    fn is_ending(&self) -> bool {
        false
    }

    fn deliveries(&self) -> impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)> {
        std::iter::empty()
    }

    fn take_receipts(&mut self) -> Vec<Settlement> {
        Vec::new()
    }
}
