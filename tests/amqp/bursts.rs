//! Queues in which messages cannot wait lose none of a burst that a consumer has room for, whatever credit its connection has.

use crate::{
    client::Client,
    harness::{Broker, own_broker},
    methods::{basic, confirm, queue},
    wire::{Table, Value, table},
};

/// Of a message.
const BYTES: usize = 4000;

/// A publisher with confirms, and a consumer that does not read yet. What leaves their queue otherwise goes to the queue `dead`.
fn clients(broker: &Broker, (kind, argument, value): (&str, &str, i32), prefetch: u16) -> (Client, Client) {
    let (mut publisher, mut consumer) = (broker.connect(), broker.connect());
    for name in ["dead", "tight"] {
        publisher.call(1, &queue::delete(name, 0));
    }
    publisher.declare_queue(1, "dead", queue::DURABLE, &Table::new());
    let arguments = table([
        ("x-queue-type", kind.into()),
        (argument, Value::from(value)),
        ("x-dead-letter-exchange", "".into()),
        ("x-dead-letter-routing-key", "dead".into()),
    ]);
    publisher.declare_queue(1, "tight", queue::DURABLE, &arguments);
    publisher.call(1, &confirm::select(0));
    consumer.call(1, &basic::qos(0, prefetch, 0));
    consumer.consume(1, "tight", "c", 0, &Table::new());
    (publisher, consumer)
}

fn burst(publisher: &mut Client, count: u32) {
    for number in 0..count {
        let mut body = number.to_be_bytes().to_vec();
        body.resize(BYTES, 7);
        publisher.publish(1, "", "tight", body);
    }
    publisher.expect_acks(1, 1, count.into());
}

#[test]
fn a_consumer_gets_as_much_of_a_burst_as_its_prefetch_allows() {
    let Some(broker) = own_broker("") else { return };
    for kind in ["classic", "quorum"] {
        for (argument, value) in [("x-message-ttl", 0), ("x-max-length", 0), ("x-max-length", 10)] {
            let (mut publisher, mut consumer) = clients(&broker, (kind, argument, value), 1600);
            burst(&mut publisher, 1800);
            publisher.wait_for_count(1, "dead", 200 - value.unsigned_abs());
            for number in 0..1600_u32 {
                assert_eq!(consumer.expect_delivery(1).content.body[..4], number.to_be_bytes(), "{kind} {argument}");
            }
        }
    }
}

#[test]
fn one_that_does_not_read_gets_seven_times_its_credit_and_what_its_socket_takes() {
    let Some(broker) = own_broker("") else { return };
    let (mut publisher, _consumer) = clients(&broker, ("classic", "x-max-length", 1), 0);
    burst(&mut publisher, 20_000);
    let sent = (20_000 - publisher.message_count(1, "dead")) as usize * BYTES;
    assert!((6 << 20..32 << 20).contains(&sent), "{sent} bytes");
}

#[test]
fn what_is_given_back_one_by_one_is_never_too_much() {
    let Some(broker) = own_broker("") else { return };
    for kind in ["classic", "quorum"] {
        let (mut publisher, mut consumer) = clients(&broker, (kind, "x-max-length", 10), 1000);
        burst(&mut publisher, 1000);
        let nacks = (0..1000).map(|_| basic::nack(consumer.expect_delivery(1).tag, basic::NACK_REQUEUE).frame(1));
        let nacks = nacks.collect::<Vec<_>>().concat();
        consumer.send_bytes(&nacks);
        for number in 0..1000_u32 {
            assert_eq!(consumer.expect_delivery(1).content.body[..4], number.to_be_bytes(), "{kind}");
        }
    }
}
