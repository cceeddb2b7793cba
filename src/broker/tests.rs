//! The broker without sockets: several connections, random requests, shards that are busy at random, and an oracle that
//! knows what must have become of every message.

mod client;
mod cluster;
mod commits;
mod deliveries;
mod events;
mod fan_out;
mod simulation;
mod space;
mod vanishing;
mod vhosts;
mod waiting;
mod world;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::{Broker, BrokerSettings, Limits, PasswordHash, Permission, User, VhostDefaults};
use crate::log::memory::MemoryDisk;
use crate::log::{Keeping, Options, SyncMode};
use crate::model::entity::QueueType;
use crate::model::ids::Timestamp;
use crate::model::vhost::VhostMetadata;

const NOW: Timestamp = Timestamp(1_000_000);
const OPTIONS: Options = Options {
    sync: SyncMode::Always,
    wal_file_bytes: 64 * 1024,
    reserve_bytes: 0,
    segment_bytes: 1024 * 1024,
    stream_bytes: 32 * 1024,
    keeping: Keeping::USUAL,
};
const PEER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A broker with the vhost `/` and the user guest, on a disk of its own.
fn broker(shards: u16, limits: Limits) -> Arc<Broker> {
    let broker = empty_broker(BrokerSettings { limits, ..settings(shards) });
    define_guest(&broker);
    broker
}

/// A broker without definitions, on a disk of its own.
fn empty_broker(settings: BrokerSettings) -> Arc<Broker> {
    Broker::open(settings, Arc::new(MemoryDisk::default()), OPTIONS, NOW).unwrap()
}

pub(super) fn settings(shards: u16) -> BrokerSettings {
    BrokerSettings {
        connections: crate::model::ids::ConnectionNumbers::default(),
        shards,
        default_queue_type: QueueType::Classic,
        consumer_timeout_ms: None,
        expire_at_head_only: false,
        transient_nonexclusive_queues: true,
        relaxed_redeclaration: false,
        replicate_transient: super::Replicated::Confirmed,
        node_name: "test".into(),
        anonymous_user: None,
        loopback_users: Vec::new(),
        memory_budget: 1 << 20,
        limits: Limits::default(),
        vhost_defaults: VhostDefaults::default(),
    }
}

fn define_guest(broker: &Broker) {
    broker.add_vhost(&"/".into(), VhostMetadata::default());
    let permission = Permission::parse(".*", ".*", ".*").unwrap();
    let user = User {
        permissions: BTreeMap::from([("/".into(), permission)]),
        ..User::new("guest".into(), PasswordHash::new([1, 2, 3, 4], b"guest"), Vec::new())
    };
    broker.add_user(user).unwrap();
}

#[test]
fn large_definitions_are_not_stored_anew_with_each_wal_file() {
    let broker = broker(1, Limits::default());
    let set = |name, text: String| {
        broker.set_parameter(None, "", name, text.into()).unwrap();
        while broker.write_log().unwrap_or(true) {
            while broker.log.maintain().unwrap().worked {}
        }
    };
    set("large", "x".repeat(330 * 1024));
    broker.store_definitions().unwrap();
    set("small", String::new());
    let stored: Vec<usize> = (1..30).filter(|round| broker.store_definitions_if_due(*round < 5).unwrap()).collect();
    assert_eq!(stored, [10]);
}

#[test]
fn messages_whose_queue_is_lost_stay_until_somebody_lets_them_go() {
    use crate::log::{Batch, Log, LogId, METADATA, entry};
    let disk = MemoryDisk::default();
    let mut batch = Batch::default();
    batch.append(&entry::control(LogId(16), 1), &[b"orphan"], &[]);
    // Changes of definitions that only a snapshot had.
    batch.append(&entry::control(METADATA, 9), &[], &[]);
    batch.settle(METADATA, &[crate::log::Range { first: 1, last: 9 }]);
    Log::open(Arc::new(disk.clone()), OPTIONS).unwrap().writer.commit(&[&batch]).unwrap();
    let kept_by_a_start = || {
        let broker = Broker::open(settings(1), Arc::new(disk.clone()), OPTIONS, NOW).unwrap();
        broker.store_definitions().unwrap();
        broker.log.read(LogId(16), 1, 1).unwrap().entries.len()
    };
    assert_eq!([kept_by_a_start(), kept_by_a_start()], [1, 1]);
    assert!(disk.lose("damaged/log-16"));
    assert_eq!(kept_by_a_start(), 0);
}

/// Drops a log behind the back of the definitions, as the last steps of catching up do.
fn drop_log(disk: &MemoryDisk, log: crate::log::LogId) {
    let mut batch = crate::log::Batch::default();
    batch.drop_log(log);
    crate::log::Log::open(Arc::new(disk.clone()), OPTIONS).unwrap().writer.commit(&[&batch]).unwrap();
}

#[test]
fn a_queue_that_has_outlived_its_log_never_gets_its_former_messages_for_new_ones() {
    let disk = MemoryDisk::default();
    let start = || Broker::open(settings(1), Arc::new(disk.clone()), OPTIONS, NOW).unwrap();
    let publish = |bench: &mut fan_out::Bench, key| {
        while bench.client.work(&mut client::Oracle::default()) {}
        let request = bench.request("amq.fanout", key, &[0x10, 0, 2]);
        bench.client.session.submit(&mut vec![request], &mut Vec::new(), NOW);
        bench.write();
    };
    let broker = start();
    define_guest(&broker);
    let mut bench = fan_out::Bench::of(broker);
    for queue in ["q", "other"] {
        bench.declare(queue, true, &[]);
        bench.bind(queue);
    }
    publish(&mut bench, "former");
    let (former, other) = (bench.id_of("q"), bench.id_of("other"));
    drop_log(&disk, crate::log::LogId(former.0));

    let mut bench = fan_out::Bench::of(start());
    let id = bench.id_of("q");
    assert!(id != former && bench.id_of("other") == other);
    publish(&mut bench, "new");
    let bench = fan_out::Bench::of(start());
    assert_eq!((bench.id_of("q"), bench.ready("q"), bench.ready("other")), (id, 1, 2));
}

#[test]
fn no_new_queue_gets_the_number_of_a_dropped_log_that_the_definitions_have_not_heard_of() {
    use crate::log::{Batch, Log, LogId, entry};
    let (disk, mut batch) = (MemoryDisk::default(), Batch::default());
    for log in [16, 17] {
        batch.append(&entry::control(LogId(log), 1), &[b"former"], &[]);
    }
    Log::open(Arc::new(disk.clone()), OPTIONS).unwrap().writer.commit(&[&batch]).unwrap();
    drop_log(&disk, LogId(17));
    let broker = Broker::open(settings(1), Arc::new(disk), OPTIONS, NOW).unwrap();
    define_guest(&broker);
    let mut bench = fan_out::Bench::of(broker);
    bench.declare("q", true, &[]);
    assert_eq!(bench.id_of("q").0, 18);
}

#[test]
fn a_user_whom_the_configuration_limits_to_this_host_is_so_before_any_leader_has_stored_that() {
    let disk = MemoryDisk::default();
    let broker = Broker::open(settings(1), Arc::new(disk.clone()), OPTIONS, NOW).unwrap();
    define_guest(&broker);
    broker.write_log().unwrap();
    disk.kill();
    let limited = BrokerSettings { loopback_users: vec!["guest".into()], ..settings(1) };
    let broker = Broker::open(limited, Arc::new(disk), OPTIONS, NOW).unwrap();
    let from = |peer| super::Credentials { user: "guest".into(), secret: b"guest".into(), peer };
    let are_let_in = [PEER, [10, 0, 0, 1].into()].map(|peer| broker.authenticate_own(&from(peer)).is_ok());
    assert_eq!(are_let_in, [true, false]);
}

#[test]
fn nobody_finds_a_part_of_a_super_stream() {
    use crate::model::names::{QueueName, RoutingKey};
    use crate::model::request::Request;
    use crate::model::stream::StreamAsk;
    let broker = broker(2, Limits { queues_per_vhost: 500, ..Limits::default() });
    let create = |numbers: Vec<usize>| {
        let partitions = numbers.iter().map(|number| (QueueName::new(&format!("s-{number}")), RoutingKey::new(b"")));
        let ask = StreamAsk::CreateSuper {
            name: "s".into(),
            partitions: partitions.collect(),
            arguments: Default::default(),
        };
        let mut requests = vec![Request::AskOfStreams { number: 1, ask: Box::new(ask) }];
        client::Client::new(&broker).session.submit(&mut requests, &mut Vec::new(), NOW);
    };
    let found = || {
        let vhost = Arc::clone(broker.topology().vhost(&"/".into()).unwrap());
        (vhost.exchanges.contains_key("s"), vhost.queues.size())
    };
    std::thread::scope(|scope| {
        // One too many, one twice, and as many as there may be.
        let creating = scope.spawn(|| [(0..501).collect(), vec![1, 1], (0..500).collect()].map(create));
        while !creating.is_finished() {
            assert!(matches!(found(), (false, 0) | (true, 500)));
        }
    });
    assert_eq!((found(), broker.bindings_from(&"/".into(), Some(&"s".into())).len()), ((true, 500), 500));
}
