//! Whoever applies the same operations has the same definitions, on whatever node; and so has who replays their changes.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::super::super::metadata::{Beginnings, Bounds, Kept, Operation};
use super::operations::{KINDS, add_vhost, aimed, is_asked_for, operation};
use super::replay::routes;
use super::*;

/// A node that has nothing in common with that of `settings`.
fn other_settings() -> BrokerSettings {
    BrokerSettings {
        connections: crate::model::ids::ConnectionNumbers::default(),
        shards: 5,
        default_queue_type: QueueType::Quorum,
        consumer_timeout_ms: None,
        expire_at_head_only: false,
        transient_nonexclusive_queues: false,
        relaxed_redeclaration: true,
        replicate_transient: crate::broker::Replicated::None,
        node_name: "other".into(),
        anonymous_user: Some("ann".into()),
        loopback_users: vec!["ann".into(), "bob".into()],
        memory_budget: 1,
        limits: Limits {
            queues: 1,
            queues_per_vhost: 1,
            exchanges: 1,
            exchanges_per_vhost: 1,
            vhosts: 1,
            ..settings().limits
        },
        vhost_defaults: VhostDefaults::default(),
    }
}

fn vhost() -> impl Strategy<Value = VhostName> {
    select(vec!["/", "/", "other", "third"]).prop_map(VhostName::new)
}

fn parameter() -> impl Strategy<Value = (&'static str, &'static str, Value)> {
    let policy = |pattern: &str, definition: Value| json!({"pattern": pattern, "definition": definition});
    select(vec![
        ("policy", "p", policy("^q", json!({"max-length": 9}))),
        ("policy", "p", policy("1$", json!({"alternate-exchange": "e2"}))),
        ("policy", "high", json!({"pattern": "", "definition": {"alternate-exchange": "e3"}, "priority": 7})),
        ("policy", "bad", json!({"pattern": "("})),
        ("operator_policy", "p", policy("", json!({"max-length": 3}))),
        ("vhost-limits", "limits", json!({"max-queues": 2})),
        ("federation", "f", json!([1, 2])),
    ])
}

/// Those of administrators.
fn administration() -> impl Strategy<Value = Operation> {
    let name = || select(vec!["ann", "bob"]).prop_map(crate::model::names::UserName::new);
    let set_vhost = (vhost(), select(vec!["", "described"]), parameter(), 0usize..4).prop_map(
        |(vhost, description, (component, name, value), vhosts_max)| {
            let permissions = [(vhost.as_str(), ["", "^a", ".*"])];
            let beginnings = Beginnings {
                parameters: vec![(component.into(), name.into(), value)],
                users: vec![user("cid", &permissions, &[])],
            };
            let metadata = VhostMetadata { description: description.to_owned(), ..VhostMetadata::default() };
            Operation::SetVhost { vhost, metadata, beginnings, vhosts_max }
        },
    );
    let users =
        select(vec![limited_user(), user("ann", &[("other", ["", "", ""])], &[]), user("bob", &[], &["policymaker"])]);
    let kept = select(vec![Kept::Nothing, Kept::Permissions, Kept::PermissionsAndLimits]);
    let permission = select(vec![None, Permission::parse("a", "b", "").ok()]);
    let topics = select(vec![None, TopicPermission::parse("a", "").ok()]);
    let limit = || proptest::option::of(0i64..3);
    prop_oneof![
        3 => set_vhost,
        1 => vhost().prop_map(|vhost| Operation::RemoveVhost { vhost }),
        1 => (vhost(), any::<bool>()).prop_map(|(vhost, tracing)| Operation::SetTracing { vhost, tracing }),
        2 => (users, kept).prop_map(|(user, kept)| Operation::SetUser { user, kept }),
        1 => name().prop_map(|user| Operation::RemoveUser { user }),
        2 => (name(), vhost(), permission)
            .prop_map(|(user, vhost, permission)| Operation::SetPermission { user, vhost, permission }),
        2 => (name(), vhost(), select(vec!["e1", "amq.topic"]), topics).prop_map(
            |(user, vhost, exchange, permission)| {
                Operation::SetTopicPermission { user, vhost, exchange: exchange.into(), permission }
            }
        ),
        1 => (name(), select(vec!["max-channels", "max-cats"]), limit())
            .prop_map(|(user, name, limit)| Operation::SetUserLimit { user, name: name.to_owned(), limit }),
        4 => (proptest::option::weighted(0.9, vhost()), parameter()).prop_map(|(vhost, (component, name, value))| {
            Operation::SetParameter { vhost, component: component.into(), name: name.into(), value, memory_max: 0 }
        }),
        2 => (proptest::option::weighted(0.9, vhost()), parameter()).prop_map(|(vhost, (component, name, _))| {
            Operation::RemoveParameter { vhost, component: component.into(), name: name.into() }
        }),
        1 => (vhost(), limit())
            .prop_map(|(vhost, limit)| Operation::SetVhostLimit { vhost, name: "max-queues".to_owned(), limit }),
    ]
}

/// All there are, with limits that may be reached.
fn any_operation() -> impl Strategy<Value = Operation> {
    let of_sessions = (operation(&KINDS), 0usize..5, any::<bool>()).prop_map(|(mut operation, max, only_unused)| {
        let memory = max as u64 * 15_000;
        match &mut operation {
            Operation::AddQueue { bounds, .. } => *bounds = Bounds { all: max * 2, vhost: max, memory },
            Operation::AddExchange { bounds, .. } => *bounds = Bounds { all: max * 15, vhost: max * 10, memory },
            Operation::Bind { memory_max, .. } => *memory_max = memory,
            Operation::RemoveExchange { if_unused, .. } => *if_unused = only_unused,
            _ => {}
        }
        operation
    });
    prop_oneof![4 => of_sessions, 1 => administration()]
}

/// Everything that anybody can see, but for what each node decides itself: what its queues do, and which shard has them.
fn visible(metadata: &Metadata) -> Vec<String> {
    let topology = metadata.topology();
    let mut seen = vec![format!("{:?} {:?}", topology.users(), topology.globals().collect::<Vec<_>>())];
    for (name, vhost) in topology.vhosts() {
        seen.push(format!("{name} {:?} {:?} {:?}", vhost.metadata, vhost.tracing, vhost.limits));
        seen.push(format!("{:?} {:?}", vhost.parameters, metadata.bindings_from(name, None)));
        let exchanges: BTreeMap<_, _> = vhost.exchanges.iter().collect();
        let names: Vec<&str> = exchanges.keys().map(|name| name.as_str()).collect();
        seen.push(format!("{exchanges:?}"));
        let queues: BTreeMap<_, _> = vhost.queues.iter().collect();
        for queue in queues.values() {
            assert_eq!(vhost.names.get(&queue.id), Some(&queue.name));
            let flags = (queue.durable, queue.exclusive, queue.auto_delete);
            seen.push(format!("{} {:?} {flags:?} {:?} {:?}", queue.name, queue.id, queue.arguments, queue.policy));
        }
        for route in routes(&vhost.routing, &names) {
            seen.push(format!("{:?}", route.map(|queues| queues.iter().map(|queue| queue.id).collect::<Vec<_>>())));
        }
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn machines_that_apply_the_same_are_the_same(operations in vec(any_operation(), 0..150)) {
        let (mut one, mut other) = (Metadata::new(&settings()), Metadata::new(&other_settings()));
        let mut changes = Vec::new();
        for operation in std::iter::once(add_vhost("/".into())).chain(operations) {
            let operation = aimed(&one, operation);
            if !is_asked_for(&one, &operation) {
                continue;
            }
            let before = (one.durable(), visible(&one));
            let outcome = one.apply(operation.clone());
            prop_assert_eq!(outcome, other.apply(operation));
            if outcome.is_err() {
                prop_assert_eq!(before, (one.durable(), visible(&one)), "what is refused changes nothing");
            }
            one.check_costs();
            let noted = one.take_changes();
            prop_assert_eq!(&noted, &other.take_changes());
            changes.extend(noted);
        }
        rebuilt(&changes).check_costs();
        prop_assert_eq!(one.durable(), other.durable());
        prop_assert_eq!(visible(&one), visible(&other));
        prop_assert_eq!(by_bytes(&rebuilt(&changes).durable()), by_bytes(&one.durable()));
    }
}
