//! How long many definitions take: `cargo test --profile quick --lib definitions -- --ignored --nocapture`.

use std::time::Instant;

use super::super::super::metadata::Operation;
use super::super::{decode_snapshot, encode_snapshot};
use super::operations::{Lifetime, add_queue, add_vhost, remove_exchange};
use super::*;

const QUEUES: usize = 10_000;

#[test]
#[ignore = "measures, and says so on the console"]
#[expect(clippy::disallowed_methods, reason = "it measures")]
fn many_queues_with_bindings() {
    let mut metadata = Metadata::new(&settings());
    metadata.apply(add_vhost("/".into())).unwrap();
    let start = Instant::now();
    for number in 0..QUEUES {
        let name = format!("queue.{number}");
        let mut operation = add_queue(name.as_str().into(), Lifetime::Durable);
        if let Operation::AddQueue { queue, .. } = &mut operation {
            queue.arguments = table(&[("x-max-length", FieldValue::I32(1000))]);
        }
        metadata.apply(operation).unwrap();
        for source in ["amq.direct", "amq.topic"] {
            let destination = Destination::Queue(name.as_str().into());
            let key = RoutingKey::new(name.as_bytes());
            let binding = Binding { source: source.into(), destination, key, arguments: FieldTable::default() };
            metadata.apply(Operation::Bind { vhost: "/".into(), binding, memory_max: 0 }).unwrap();
        }
        metadata.take_mail();
        // As when every change is published.
        let _published = metadata.topology().clone();
    }
    println!("{QUEUES} queues, each with two bindings: declared in {:?}", start.elapsed());
    let changes = metadata.take_changes();
    let start = Instant::now();
    let bytes = encode_snapshot(&metadata.durable(), 1);
    println!("snapshot of {} bytes made in {:?}", bytes.len(), start.elapsed());
    let start = Instant::now();
    let snapshot = decode_snapshot(&bytes).unwrap();
    println!("snapshot read in {:?}", start.elapsed());
    let start = Instant::now();
    let mut restored = Metadata::new(&settings());
    snapshot.changes.into_iter().for_each(|change| restored.replay(change).unwrap());
    println!("snapshot replayed in {:?}", start.elapsed());
    let start = Instant::now();
    let replayed = rebuilt(&changes);
    println!("{} changes encoded, decoded and replayed in {:?}", changes.len(), start.elapsed());
    assert_eq!(by_bytes(&replayed.durable()), by_bytes(&restored.durable()));
    let start = Instant::now();
    restored.apply(remove_exchange("/".into(), "amq.topic".into())).unwrap();
    println!("exchange with {QUEUES} bindings removed in {:?}", start.elapsed());
}
