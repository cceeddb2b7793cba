//! Random operations: what replays of their changes make is what the model says survives.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::super::super::metadata::{Existed, Operation};
use super::super::{decode_snapshot, encode_snapshot};
use super::model::Model;
use super::operations::{
    KEYS, KINDS, Lifetime, add_exchange, add_queue, add_vhost, hashing, next_id, operation, remove_exchange,
    remove_queue,
};
use super::*;
use crate::model::names::ExchangeName;
use crate::routing::{Facts, QueueTarget, RoutingTable, Targets};

/// For each exchange and key, the queues; none when there is no such exchange.
pub(super) fn routes(routing: &RoutingTable, exchanges: &[&str]) -> Vec<Option<Vec<QueueTarget>>> {
    let mut header = Vec::new();
    table(&[("key", FieldValue::I32(1))]).encode(&mut header);
    let mut routes = Vec::new();
    for exchange in exchanges {
        for key in KEYS {
            let facts = Facts { headers: Some(&header[4..]), ..Facts::default() };
            let mut targets = Targets::default();
            let known = routing.route(exchange.as_bytes(), &[key.as_bytes()], &facts, &mut targets);
            let mut queues = targets.queues().to_vec();
            queues.sort();
            routes.push(known.ok().map(|()| queues));
        }
    }
    routes
}

/// Everything that can be seen of the definitions is as the model says.
fn check(metadata: &Metadata, model: &Model) {
    assert_eq!(by_bytes(&metadata.durable()), by_bytes(&model.durable()));
    for vhost in model.vhosts() {
        let snapshot = metadata.vhost(vhost).unwrap();
        let queues = model.queues(vhost);
        assert_eq!(snapshot.queues.size(), queues.len());
        assert_eq!(snapshot.names.size(), queues.len());
        for queue in queues {
            assert_eq!(format!("{:?}", snapshot.queues.get(&queue.name)), format!("{:?}", Some(&queue)));
            assert_eq!(snapshot.names.get(&queue.id), Some(&queue.name));
        }
        let exchanges = ["", "e0", "e1", "e2", "e3", "e4", "amq.topic"];
        assert_eq!(routes(&snapshot.routing, &exchanges), routes(model.routing(vhost), &exchanges));
    }
}

/// Definitions with a history.
struct History {
    metadata: Metadata,
    model: Model,
    changes: Vec<Change>,
    /// After each operation: how many changes there were, and a snapshot.
    snapshots: Vec<(usize, Vec<u8>)>,
}

fn history(operations: Vec<Operation>) -> History {
    let mut metadata = Metadata::new(&settings());
    let mut model = Model::default();
    let mut changes = Vec::new();
    let mut snapshots = vec![(0, encode_snapshot(&metadata.durable(), 0))];
    for operation in std::iter::once(add_vhost("/".into())).chain(operations) {
        model.apply(&mut metadata, operation);
        changes.append(&mut metadata.take_changes());
        snapshots.push((changes.len(), encode_snapshot(&metadata.durable(), changes.len() as u64)));
    }
    History { metadata, model, changes, snapshots }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn what_survives_comes_back(operations in vec(operation(&KINDS), 0..120), at in any::<Index>()) {
        let History { mut metadata, model, changes, snapshots } = history(operations);
        let next_queue = next_id(&mut metadata);
        for (through, bytes) in [at.get(&snapshots), &snapshots[0], &snapshots[snapshots.len() - 1]] {
            let snapshot = decode_snapshot(bytes).unwrap();
            prop_assert_eq!(snapshot.through, *through as u64);
            let mut restored = rebuilt(snapshot.changes.iter().chain(&changes[*through..]));
            check(&restored, &model);
            prop_assert!(restored.take_changes().is_empty());
            prop_assert!(next_id(&mut restored) >= next_queue, "an id is used again");
        }
    }

    #[test]
    fn consistent_hashing_goes_on_as_before(operations in vec(hashing(), 0..80), at in any::<Index>()) {
        let History { model, changes, snapshots, .. } = history(operations);
        for (through, bytes) in [at.get(&snapshots), &snapshots[snapshots.len() - 1]] {
            let snapshot = decode_snapshot(bytes).unwrap();
            check(&rebuilt(snapshot.changes.iter().chain(&changes[*through..])), &model);
        }
    }

    /// Changes that a snapshot contains are replayed over it, since some earlier time or since ever.
    #[test]
    fn repeats_do_no_harm(
        operations in vec(operation(&KINDS[1..]), 0..120),
        since in any::<Index>(),
        at in any::<Index>(),
    ) {
        let History { model, changes, snapshots, .. } = history(operations);
        for (through, bytes) in [at.get(&snapshots), &snapshots[snapshots.len() - 1]] {
            let snapshot = decode_snapshot(bytes).unwrap();
            for from in [since.index(through + 1), 0] {
                check(&rebuilt(snapshot.changes.iter().chain(&changes[from..])), &model);
            }
        }
    }

    /// What came back goes on as what never went.
    #[test]
    fn what_came_back_changes_as_before(
        operations in vec(operation(&KINDS), 0..60),
        later in vec(operation(&KINDS), 0..60),
    ) {
        let durable_only = |operation: &Operation| match operation {
            Operation::AddExchange { exchange, .. } => exchange.durable,
            Operation::AddQueue { queue, .. } => queue.durable && queue.exclusive.is_none(),
            _ => true,
        };
        let mut metadata = Metadata::new(&settings());
        let mut model = Model::default();
        for operation in operations.into_iter().filter(durable_only) {
            model.apply(&mut metadata, operation);
        }
        let mut restored = rebuilt(&metadata.durable());
        for operation in later.into_iter().filter(durable_only) {
            model.apply(&mut restored, operation);
        }
        check(&restored, &model);
    }
}

#[test]
fn what_is_transient_leaves_no_changes() {
    let vhost: VhostName = "/".into();
    let mut metadata = Metadata::new(&settings());
    let mut model = Model::default();
    model.apply(&mut metadata, add_vhost(vhost.clone()));
    model.apply(&mut metadata, add_queue("durable".into(), Lifetime::Durable));
    metadata.take_changes();
    let transient = Exchange {
        name: "e".into(),
        kind: ExchangeKind::Fanout,
        durable: false,
        auto_delete: true,
        internal: false,
        arguments: FieldTable::default(),
        alternate: None,
    };
    model.apply(&mut metadata, add_exchange(vhost.clone(), transient));
    model.apply(&mut metadata, add_queue("transient".into(), Lifetime::Transient));
    model.apply(&mut metadata, add_queue("exclusive".into(), Lifetime::Exclusive));
    let queues = ["durable", "transient", "exclusive"].map(|name| Destination::Queue(name.into()));
    for (source, to) in [("e", 0), ("e", 1), ("amq.fanout", 1), ("amq.fanout", 2)] {
        let binding = Binding {
            source: source.into(),
            destination: queues[to].clone(),
            key: RoutingKey::new(b""),
            arguments: FieldTable::default(),
        };
        model.apply(&mut metadata, Operation::Bind { vhost: vhost.clone(), binding: binding.clone(), memory_max: 0 });
        if to == 1 {
            model.apply(&mut metadata, Operation::Unbind { vhost: vhost.clone(), binding });
        }
    }
    model.apply(&mut metadata, remove_queue(vhost.clone(), "transient".into()));
    model.apply(&mut metadata, remove_queue(vhost.clone(), "exclusive".into()));
    model.apply(&mut metadata, remove_exchange(vhost, "e".into()));
    assert_eq!(metadata.take_changes(), []);
}

#[test]
fn ids_of_transient_queues_are_not_used_again_either() {
    let mut metadata = Metadata::new(&settings());
    metadata.apply(add_vhost("/".into())).unwrap();
    assert_eq!(next_id(&mut metadata), QueueId(16));
    let last = (0..5000).map(|_| next_id(&mut metadata)).last().unwrap();
    let changes = metadata.take_changes();
    assert_eq!(changes.len(), 1 + 5, "ids are reserved many at a time");
    assert!(next_id(&mut rebuilt(&changes)) > last);
    assert!(next_id(&mut rebuilt(&metadata.durable())) > last);
}

#[test]
fn a_long_chain_of_auto_delete_exchanges_goes_without_recursion() {
    const LENGTH: usize = 20_000;
    let name = |number: usize| ExchangeName::new(&format!("e{number}"));
    let mut metadata = Metadata::new(&settings());
    let mut model = Model::default();
    model.apply(&mut metadata, add_vhost("/".into()));
    for number in 0..LENGTH {
        let exchange = Exchange {
            name: name(number),
            kind: ExchangeKind::Fanout,
            durable: true,
            auto_delete: true,
            internal: false,
            arguments: FieldTable::default(),
            alternate: None,
        };
        metadata.apply(add_exchange("/".into(), exchange)).unwrap();
        if number > 0 {
            let (source, destination) = (name(number), Destination::Exchange(name(number - 1)));
            let binding = Binding { source, destination, key: RoutingKey::new(b""), arguments: FieldTable::default() };
            assert_eq!(metadata.apply(Operation::Bind { vhost: "/".into(), binding, memory_max: 0 }), Ok(Existed::No));
        }
    }
    metadata.apply(remove_exchange("/".into(), name(0))).unwrap();
    assert_eq!(by_bytes(&metadata.durable()), by_bytes(&model.durable()));
    assert_eq!(by_bytes(&rebuilt(&metadata.take_changes()).durable()), by_bytes(&model.durable()));
}

#[test]
fn changes_that_are_not_of_these_definitions_are_refused() {
    let mut metadata = Metadata::new(&settings());
    let needs_a_vhost = |change: &&Change| {
        matches!(
            change,
            Change::AddExchange { .. }
                | Change::RemoveExchange { .. }
                | Change::AddQueue { .. }
                | Change::Bind { .. }
                | Change::RemoveQueue { .. }
                | Change::Unbind { .. }
                | Change::SetParameter { vhost: Some(_), .. }
        )
    };
    for change in one_of_each().iter().filter(needs_a_vhost) {
        let error = metadata.replay(change.clone()).unwrap_err().to_string();
        assert!(error.contains("vhost '/'"), "{error}");
    }
    metadata.apply(add_vhost("/".into())).unwrap();
    let mut add = |id, name: &str| {
        let queue = QueueDefinition {
            durable: true,
            exclusive: None,
            id: QueueId(id),
            name: name.into(),
            auto_delete: false,
            arguments: FieldTable::default(),
        };
        metadata.replay(Change::AddQueue { vhost: "/".into(), queue })
    };
    assert!(add(16, "a").is_ok() && add(16, "a").is_ok());
    assert!(add(16, "b").is_err(), "two queues of one id");
    assert!(add(1, "b").is_err() && add(u64::MAX, "b").is_err(), "ids no queue can have");
    assert!(metadata.replay(Change::ReserveQueueIds { below: u64::MAX }).is_err());
    assert_eq!(next_id(&mut metadata), QueueId(17));
}
