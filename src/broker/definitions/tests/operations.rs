//! Random operations, as sessions and administrators ask for them.

use proptest::prelude::*;
use proptest::sample::select;

use super::super::super::arguments::alternate_exchange;
use super::super::super::metadata::{Beginnings, Bounds, Kept, Metadata, NewQueue, Operation};
use super::*;
use crate::model::ids::ConnectionId;
use crate::model::names::{ExchangeName, QueueName};
use crate::routing::check_binding;

pub(super) const KEYS: [&str; 4] = ["1", "2", "a.b", "#"];

fn vhost() -> impl Strategy<Value = VhostName> {
    prop_oneof![4 => Just("/".into()), 1 => Just("other".into())]
}

fn exchange_name() -> impl Strategy<Value = ExchangeName> {
    select(vec!["e0", "e1", "e2", "e3", "e4"]).prop_map(ExchangeName::new)
}

fn source_name() -> impl Strategy<Value = ExchangeName> {
    prop_oneof![6 => exchange_name(), 1 => Just("amq.topic".into())]
}

fn queue_name() -> impl Strategy<Value = QueueName> {
    select(vec!["q0", "q1", "q2", "q3"]).prop_map(QueueName::new)
}

/// Not the random ones: what they pick depends on more than definitions.
pub(super) const KINDS: [ExchangeKind; 7] = [
    ExchangeKind::ConsistentHash,
    ExchangeKind::Direct,
    ExchangeKind::Fanout,
    ExchangeKind::Topic,
    ExchangeKind::Headers,
    ExchangeKind::ModulusHash,
    ExchangeKind::RecentHistory,
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Lifetime {
    Durable,
    Transient,
    /// Of a connection, and declared durable nevertheless.
    Exclusive,
}

pub(super) fn add_vhost(vhost: VhostName) -> Operation {
    let metadata = VhostMetadata::default();
    Operation::SetVhost { vhost, metadata, beginnings: Beginnings::default(), vhosts_max: 0 }
}

pub(super) fn add_exchange(vhost: VhostName, mut exchange: Exchange) -> Operation {
    exchange.alternate = alternate_exchange(&exchange.arguments).unwrap();
    Operation::AddExchange { vhost, exchange, bounds: Bounds::default() }
}

pub(super) fn remove_exchange(vhost: VhostName, exchange: ExchangeName) -> Operation {
    Operation::RemoveExchange { vhost, exchange, if_unused: false }
}

/// A queue in the first vhost.
pub(super) fn add_queue(name: QueueName, lifetime: Lifetime) -> Operation {
    let queue = NewQueue {
        vhost: "/".into(),
        name,
        durable: lifetime != Lifetime::Transient,
        exclusive: (lifetime == Lifetime::Exclusive).then_some(ConnectionId(1)),
        auto_delete: false,
        arguments: FieldTable::default(),
    };
    Operation::AddQueue { queue, asker: None, bounds: Bounds::default() }
}

/// `aimed` gives it the id.
pub(super) fn remove_queue(vhost: VhostName, queue: QueueName) -> Operation {
    Operation::RemoveQueue { vhost, queue, id: QueueId(0) }
}

/// Whoever removes a queue knows its id.
pub(super) fn aimed(metadata: &Metadata, mut operation: Operation) -> Operation {
    if let Operation::RemoveQueue { vhost, queue, id } = &mut operation
        && let Some(found) = metadata.vhost(vhost).and_then(|vhost| vhost.queues.get(queue))
    {
        *id = found.id;
    }
    operation
}

/// Whether a session would ask for it: it looks at what bindings must have.
pub(super) fn is_asked_for(metadata: &Metadata, operation: &Operation) -> bool {
    let Operation::Bind { vhost, binding, .. } = operation else { return true };
    let source = metadata.vhost(vhost).and_then(|vhost| vhost.exchanges.get(&binding.source));
    source.is_none_or(|source| check_binding(source.kind, binding).is_ok())
}

/// The id that the next queue gets.
pub(super) fn next_id(metadata: &mut Metadata) -> QueueId {
    metadata.apply(add_queue("next".into(), Lifetime::Transient)).unwrap();
    let id = metadata.vhost(&"/".into()).unwrap().queues.get("next").unwrap().id;
    metadata.apply(Operation::RemoveQueue { vhost: "/".into(), queue: "next".into(), id }).unwrap();
    id
}

fn exchange(kinds: &[ExchangeKind]) -> impl Strategy<Value = Exchange> + use<> {
    let alternate = proptest::option::of(source_name());
    let flags = (proptest::bool::weighted(0.7), any::<bool>(), any::<bool>());
    (exchange_name(), select(kinds.to_vec()), flags, alternate).prop_map(
        |(name, kind, (durable, auto_delete, internal), alternate)| {
            let arguments = alternate.map_or_else(FieldTable::default, |alternate| {
                table(&[("alternate-exchange", FieldValue::string(alternate.as_str()))])
            });
            Exchange { name, kind, durable, auto_delete, internal, arguments, alternate: None }
        },
    )
}

fn binding() -> impl Strategy<Value = Binding> {
    let destination = prop_oneof![
        2 => queue_name().prop_map(Destination::Queue),
        1 => source_name().prop_map(Destination::Exchange),
    ];
    let arguments = select(vec![
        FieldTable::default(),
        FieldTable::default(),
        table(&[("x-match", FieldValue::string("any")), ("key", FieldValue::I32(1))]),
    ]);
    (source_name(), destination, select(KEYS.to_vec()), arguments).prop_map(|(source, destination, key, arguments)| {
        Binding { source, destination, key: RoutingKey::new(key.as_bytes()), arguments }
    })
}

/// Those of sessions, and the first vhosts and users.
pub(super) fn operation(kinds: &[ExchangeKind]) -> impl Strategy<Value = Operation> + use<> {
    let users =
        vec![user("ann", &[("/", [".*", "", "^q"])], &["management"]), user("ann", &[], &[]), user("bob", &[], &[])];
    let lifetimes = vec![Lifetime::Durable, Lifetime::Durable, Lifetime::Transient, Lifetime::Exclusive];
    let arguments = vec![
        FieldTable::default(),
        table(&[("x-max-length", FieldValue::I64(5)), ("x-dead-letter-exchange", FieldValue::string("e1"))]),
    ];
    prop_oneof![
        1 => vhost().prop_map(add_vhost),
        1 => select(users).prop_map(|user| Operation::SetUser { user, kept: Kept::Nothing }),
        5 => (vhost(), exchange(kinds)).prop_map(|(vhost, exchange)| add_exchange(vhost, exchange)),
        1 => (vhost(), exchange_name()).prop_map(|(vhost, name)| remove_exchange(vhost, name)),
        5 => (vhost(), queue_name(), select(lifetimes), any::<bool>(), select(arguments)).prop_map(
            |(vhost, name, lifetime, auto_delete, arguments)| {
                let mut operation = add_queue(name, lifetime);
                if let Operation::AddQueue { queue, .. } = &mut operation {
                    *queue = NewQueue { vhost, auto_delete, arguments, ..queue.clone() };
                }
                operation
            }
        ),
        2 => (vhost(), queue_name()).prop_map(|(vhost, name)| remove_queue(vhost, name)),
        10 => (vhost(), binding()).prop_map(|(vhost, binding)| Operation::Bind { vhost, binding, memory_max: 0 }),
        3 => (vhost(), binding()).prop_map(|(vhost, binding)| Operation::Unbind { vhost, binding }),
    ]
}

/// Changes of one consistent hash exchange.
pub(super) fn hashing() -> impl Strategy<Value = Operation> {
    let binding = || {
        (queue_name(), select(vec!["1", "2", "3"])).prop_map(|(queue, key)| {
            let destination = Destination::Queue(queue);
            let key = RoutingKey::new(key.as_bytes());
            Binding { source: "e0".into(), destination, key, arguments: FieldTable::default() }
        })
    };
    let hash = Exchange {
        name: "e0".into(),
        kind: ExchangeKind::ConsistentHash,
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: FieldTable::default(),
        alternate: None,
    };
    prop_oneof![
        1 => Just(add_exchange("/".into(), hash)),
        2 => queue_name().prop_map(|name| add_queue(name, Lifetime::Durable)),
        1 => queue_name().prop_map(|name| add_queue(name, Lifetime::Transient)),
        1 => queue_name().prop_map(|name| remove_queue("/".into(), name)),
        8 => binding().prop_map(|binding| Operation::Bind { vhost: "/".into(), binding, memory_max: 0 }),
        4 => binding().prop_map(|binding| Operation::Unbind { vhost: "/".into(), binding }),
    ]
}
