//! What quorum queues do that classic ones do not, as clients see it.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{
    client::{Client, Message},
    harness::{Names, broker},
    methods::{basic, exchange, queue},
    wire::{Properties, Table, Value, field, table},
};

const DURABLE: u8 = queue::DURABLE;

/// A quorum queue with these arguments besides its type.
fn declared(names: &mut Names, arguments: Table) -> (Client, String) {
    let mut client = broker().connect();
    let name = names.queue("quorum");
    let mut all = table([("x-queue-type", "quorum".into())]);
    all.extend(arguments);
    client.declare_queue(1, &name, DURABLE, &all);
    (client, name)
}

fn counts(message: &Message) -> (Option<Value>, Option<Value>) {
    let headers = message.headers();
    let of = |name: &str| field(&headers, name).cloned();
    (of("x-acquired-count"), of("x-delivery-count"))
}

#[test]
fn returns_are_counted_and_the_limit_makes_dead_letters() {
    let mut names = Names::new();
    let dead = names.queue("dead");
    let (mut client, name) = declared(
        &mut names,
        table([
            ("x-delivery-limit", 1.into()),
            ("x-dead-letter-exchange", "".into()),
            ("x-dead-letter-routing-key", Value::from(dead.as_str())),
        ]),
    );
    client.declare_queue(1, &dead, DURABLE, &Table::new());
    client.publish(1, "", &name, "a");
    let first = client.wait_for_message(1, &name, 0);
    assert_eq!((first.redelivered, counts(&first)), (false, (None, None)));
    client.send(1, &basic::nack(first.tag, basic::NACK_REQUEUE));
    let second = client.wait_for_message(1, &name, 0);
    assert_eq!((second.redelivered, counts(&second)), (true, (Some(Value::I64(1)), None)));
    client.send(1, &basic::reject(second.tag, 1));
    let third = client.wait_for_message(1, &name, 0);
    assert_eq!(counts(&third), (Some(Value::I64(2)), Some(Value::I64(1))));
    client.send(1, &basic::reject(third.tag, 1));
    let letter = client.wait_for_message(1, &dead, 1);
    assert_eq!(letter.text(), "a");
    assert_eq!(counts(&letter), (None, None), "a dead letter begins anew");
    assert_eq!(field(&letter.headers(), "x-first-death-reason"), Some(&"delivery_limit".into()));
}

#[test]
fn the_highest_priority_comes_first_and_what_came_back_before_that() {
    let mut names = Names::new();
    let (mut client, name) = declared(&mut names, Table::new());
    for (body, priority) in [("none", None), ("low", Some(1)), ("high", Some(9))] {
        let properties = Properties { priority, ..Properties::default() };
        client.publish_with(1, &basic::publish("", &name, 0), &properties, body);
    }
    client.wait_for_count(1, &name, 3);
    let high = client.wait_for_message(1, &name, 0);
    assert_eq!(high.text(), "high");
    let none = client.wait_for_message(1, &name, 0);
    client.send(1, &basic::nack(none.tag, basic::NACK_REQUEUE));
    let highest = Properties { priority: Some(31), ..Properties::default() };
    client.publish_with(1, &basic::publish("", &name, 0), &highest, "highest");
    client.wait_for_count(1, &name, 3);
    assert_eq!(client.drain_queue(1, &name), ["none", "highest", "low"]);
}

#[test]
fn a_failed_message_waits_before_it_is_delivered_again() {
    let mut names = Names::new();
    let retry = table([("x-delayed-retry-type", "failed".into()), ("x-delayed-retry-min", 300.into())]);
    let (mut client, name) = declared(&mut names, retry);
    client.publish(1, "", &name, "a");
    let first = client.wait_for_message(1, &name, 0);
    let start = Instant::now();
    client.send(1, &basic::reject(first.tag, 1));
    assert_eq!(client.wait_for_message(1, &name, 0).text(), "a");
    // The broker counts whole milliseconds.
    assert!(start.elapsed() > Duration::from_millis(299), "it came after {:?}", start.elapsed());
}

#[test]
fn a_late_consumer_is_cancelled_and_its_message_goes_to_others() {
    let mut names = Names::new();
    let (mut client, name) = declared(&mut names, table([("x-consumer-timeout", 200.into())]));
    client.consume(1, &name, "late", 0, &Table::new());
    client.publish(1, "", &name, "a");
    let late = client.expect_delivery(1);
    let cancelled = client.expect(1, (60, 30));
    assert_eq!(cancelled.method.reader().short_string(), "late");
    // Its tag is free. Who has it now takes its time: the disk may need more than the queue allows.
    client.consume(1, &name, "late", 0, &table([("x-consumer-timeout", 60_000.into())]));
    let again = client.expect_delivery(1);
    assert!(again.redelivered);
    // The late answer means nothing.
    client.send(1, &basic::ack(late.tag, 0));
    client.send(1, &basic::reject(again.tag, 1));
    assert_eq!(client.expect_delivery(1).text(), "a");
}

#[test]
fn letters_pass_one_that_has_no_queue_and_those_for_a_queue_that_is_full() {
    let mut names = Names::new();
    let (source, letters) = (names.exchange("source"), names.exchange("letters"));
    let (mut client, name) = declared(
        &mut names,
        table([
            ("x-overflow", "reject-publish".into()),
            ("x-dead-letter-strategy", "at-least-once".into()),
            ("x-dead-letter-exchange", Value::from(letters.as_str())),
            ("x-message-ttl", 0.into()),
        ]),
    );
    client.call(1, &exchange::declare(&source, "fanout", 0, &Table::new()));
    client.call(1, &exchange::declare(&letters, "direct", 0, &Table::new()));
    client.call(1, &queue::bind(&name, &source, "", 0, &Table::new()));
    let (small, large) = (names.queue("small"), names.queue("large"));
    let limits = table([("x-max-length", 1.into()), ("x-overflow", "reject-publish".into())]);
    for (queue, arguments) in [(&small, limits), (&large, Table::new())] {
        client.declare_queue(1, queue, DURABLE, &arguments);
        client.call(1, &queue::bind(queue, &letters, queue, 0, &Table::new()));
    }
    client.publish(1, &source, "nobody", "lost");
    (0..50).for_each(|_| client.publish(1, &source, &small, "waits"));
    client.publish(1, &source, &large, "passes");
    assert_eq!(client.wait_for_message(1, &large, 1).text(), "passes");
    (0..50).for_each(|_| assert_eq!(client.wait_for_message(1, &small, 1).text(), "waits"));
}

#[test]
fn letters_that_are_to_arrive_wait_for_their_queue() {
    let mut names = Names::new();
    let dead = names.queue("dead");
    let (mut client, name) = declared(
        &mut names,
        table([
            ("x-overflow", "reject-publish".into()),
            ("x-dead-letter-strategy", "at-least-once".into()),
            ("x-dead-letter-exchange", "".into()),
            ("x-dead-letter-routing-key", Value::from(dead.as_str())),
        ]),
    );
    client.publish(1, "", &name, "a");
    let first = client.wait_for_message(1, &name, 0);
    client.send(1, &basic::reject(first.tag, 0));
    assert!(client.get(1, &name, 0).is_none());
    thread::sleep(Duration::from_millis(300));
    client.declare_queue(1, &dead, DURABLE, &Table::new());
    assert_eq!(client.wait_for_message(1, &dead, 1).text(), "a");
}
