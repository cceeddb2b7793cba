//! The stream client, as applications use it.

use std::{collections::BTreeSet, time::Duration};

use futures_util::StreamExt;
use rabbitmq_stream_client::{
    Consumer, Environment, FilterConfiguration, TlsConfiguration,
    error::StreamCreateError,
    types::{HashRoutingMurmurStrategy, Message, OffsetSpecification, ResponseCode, RoutingStrategy},
};
use warren_stream_client_tests::{connect, connect_to, given, numbered, port, publish, read, take, text, within};

/// Numbers with their offsets, in a stream that has nothing else.
fn offsets(numbers: std::ops::Range<u64>) -> Vec<(u64, String)> {
    numbers.map(|number| (number, number.to_string())).collect()
}

/// Stores an offset, and waits until others are told it: the protocol has no answer to that.
async fn keep(consumer: &Consumer, offset: u64) {
    consumer.store_offset(offset).await.unwrap();
    within("an offset", async {
        while consumer.query_offset().await.ok() != Some(offset) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_read_from_an_offset() {
    let environment = connect_to("rust").await;
    publish(&environment, "rust", numbered(0..999)).await;
    publish(&environment, "rust", numbered(999..1000)).await;
    assert_eq!(read(&environment, "rust", OffsetSpecification::First, 1000).await, offsets(0..1000));
    assert_eq!(read(&environment, "rust", OffsetSpecification::Offset(500), 500).await, offsets(500..1000));
    assert_eq!(read(&environment, "rust", OffsetSpecification::Last, 1).await, offsets(999..1000));
    environment.delete_stream("rust").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_that_repeats_itself_is_heard_once() {
    let environment = connect_to("rust-again").await;
    for numbers in [0..100, 50..150] {
        let building = environment.producer().name("app").build("rust-again");
        let mut producer = within("a producer", building).await.unwrap();
        let confirms = within("confirms", producer.batch_send_with_confirm(numbered(numbers))).await.unwrap();
        assert!(confirms.iter().all(|confirm| confirm.confirmed()));
        assert_eq!(confirms.len(), 100);
        producer.close().await.unwrap();
    }
    publish(&environment, "rust-again", numbered(150..151)).await;
    assert_eq!(read(&environment, "rust-again", OffsetSpecification::First, 151).await, offsets(0..151));
    environment.delete_stream("rust-again").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_goes_on_where_it_was() {
    let environment = connect_to("rust-tracked").await;
    publish(&environment, "rust-tracked", numbered(0..100)).await;
    let first = environment.consumer().name("app").offset(OffsetSpecification::First).build("rust-tracked");
    let mut first = within("a consumer", first).await.unwrap();
    take(&mut first, 50).await;
    keep(&first, 49).await;
    first.handle().close().await.unwrap();

    let second = environment.consumer().name("app").offset(OffsetSpecification::Next).build("rust-tracked");
    let second = within("a consumer", second).await.unwrap();
    let stored = within("an offset", second.query_offset()).await.unwrap();
    assert_eq!(stored, 49);
    second.handle().close().await.unwrap();
    let rest = read(&environment, "rust-tracked", OffsetSpecification::Offset(stored + 1), 50).await;
    assert_eq!(rest, offsets(50..100));
    environment.delete_stream("rust-tracked").await.unwrap();
}

fn region(message: &Message) -> String {
    let value = message.application_properties().and_then(|properties| properties.get("region")).unwrap();
    value.clone().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn values_filter_messages() {
    let environment = connect_to("rust-filtered").await;
    for name in ["eu", "us", "asia"] {
        let message = Message::builder().body(name).application_properties().insert("region", name).message_builder();
        let producer = environment.producer().filter_value_extractor(region).build("rust-filtered").await.unwrap();
        // One after the other, so that no batch has two regions.
        let sent = producer.batch_send_with_confirm(vec![message.build(); 100]);
        assert_eq!(within("confirms", sent).await.unwrap().len(), 100);
        producer.close().await.unwrap();
    }
    let filter = FilterConfiguration::new(vec!["us".to_owned()], false);
    let consumer = environment.consumer().offset(OffsetSpecification::First).filter_input(Some(filter));
    let mut consumer = within("a consumer", consumer.build("rust-filtered")).await.unwrap();
    let read = take(&mut consumer, 100).await;
    assert!(read.iter().all(|(_, text)| text == "us"), "{read:?}");
    assert_eq!((read[0].0, read[99].0), (100, 199));
    consumer.handle().close().await.unwrap();
    environment.delete_stream("rust-filtered").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_read_together() {
    let environment = connect().await;
    environment.stream_creator().create_super_stream("rust-super", 3, None).await.unwrap();
    let by_body = RoutingStrategy::HashRoutingStrategy(HashRoutingMurmurStrategy { routing_extractor: &text });
    let mut producer =
        within("a producer", environment.super_stream_producer(by_body).build("rust-super")).await.unwrap();
    let (confirm, mut confirms) = tokio::sync::mpsc::unbounded_channel();
    // Numbers for the broker are each partition's own.
    for number in 0..300 {
        let confirm = confirm.clone();
        let message = Message::builder().body(number.to_string()).build();
        let told = move |status: Result<rabbitmq_stream_client::ConfirmationStatus, _>| {
            confirm.send(status.is_ok_and(|status| status.confirmed())).unwrap();
            std::future::ready(())
        };
        producer.send(message, told).await.unwrap();
    }
    for _ in 0..300 {
        assert_eq!(within("a confirm", confirms.recv()).await, Some(true));
    }
    producer.close().await.unwrap();

    let mut consumer = environment.super_stream_consumer().offset(OffsetSpecification::First);
    let mut consumer = within("a consumer", consumer.build("rust-super")).await.unwrap();
    let (mut read, mut partitions) = (BTreeSet::new(), BTreeSet::new());
    while read.len() < 300 {
        let delivery = within("a message", consumer.next()).await.unwrap().unwrap();
        assert!(read.insert(text(delivery.message())), "read twice");
        partitions.insert(delivery.stream().clone());
    }
    assert_eq!(partitions.into_iter().collect::<Vec<_>>(), ["rust-super-0", "rust-super-1", "rust-super-2"]);
    consumer.handle().close().await.unwrap();
    environment.delete_super_stream("rust-super").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_consumer_of_a_group_is_active() {
    let environment = connect_to("rust-group").await;
    let member = async || {
        let consumer = environment.consumer().name("app").enable_single_active_consumer(true);
        // Whoever becomes the active one goes on behind what the group has kept.
        let consumer = consumer.consumer_update(|_, context| async move {
            let kept = context.client().query_offset(context.name(), &context.stream()).await;
            kept.map_or(OffsetSpecification::First, |offset| OffsetSpecification::Offset(offset + 1))
        });
        within("a consumer", consumer.build("rust-group")).await.unwrap()
    };
    let mut first = member().await;
    publish(&environment, "rust-group", numbered(0..10)).await;
    assert_eq!(take(&mut first, 10).await, offsets(0..10));
    let mut second = member().await;
    publish(&environment, "rust-group", numbered(10..20)).await;
    assert_eq!(take(&mut first, 10).await, offsets(10..20));
    let nothing = tokio::time::timeout(Duration::from_millis(200), second.next()).await;
    assert!(nothing.is_err(), "the second one is not active");
    keep(&first, 19).await;
    first.handle().close().await.unwrap();
    publish(&environment, "rust-group", numbered(20..30)).await;
    assert_eq!(take(&mut second, 10).await, offsets(20..30));
    second.handle().close().await.unwrap();
    environment.delete_stream("rust-group").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_has_tls() {
    let trusted = TlsConfiguration::builder().add_root_certificates(given("TEST_CA_FILE")).build().unwrap();
    let builder = Environment::builder().host("localhost").port(port("TEST_STREAM_TLS_PORT")).tls(trusted);
    let environment = within("a connection", builder.build()).await.unwrap();
    environment.stream_creator().create("rust-tls").await.unwrap();
    publish(&environment, "rust-tls", numbered(0..100)).await;
    assert_eq!(read(&environment, "rust-tls", OffsetSpecification::First, 100).await, offsets(0..100));
    environment.delete_stream("rust-tls").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_are_told() {
    let environment = connect_to("rust-refused").await;
    let again = environment.stream_creator().create("rust-refused").await;
    let Err(StreamCreateError::Create { status: ResponseCode::StreamAlreadyExists, .. }) = again else {
        panic!("{again:?}");
    };
    environment.delete_stream("rust-refused").await.unwrap();
    assert!(environment.delete_stream("rust-refused").await.is_err());
    assert!(environment.producer().build("rust-refused").await.is_err());
}
