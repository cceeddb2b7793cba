//! lapin, with AMQP 0-9-1: it writes and reads the same streams.

use futures_util::StreamExt;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions},
    options::{QueueDeclareOptions, QueueDeleteOptions},
    types::{AMQPValue, FieldTable},
};
use rabbitmq_stream_client::types::OffsetSpecification;
use warren_stream_client_tests::{connect, connect_to, numbered, port, publish, read, within};

fn table(name: &str, value: AMQPValue) -> FieldTable {
    let mut table = FieldTable::default();
    table.insert(name.into(), value);
    table
}

async fn channel() -> Channel {
    let address = format!("amqp://guest:guest@127.0.0.1:{}/%2f", port("TEST_AMQP_PORT"));
    let connecting = Connection::connect(&address, ConnectionProperties::default());
    let connection = within("a connection", connecting).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    channel.basic_qos(100, BasicQosOptions::default()).await.unwrap();
    channel
}

/// The next messages from there, with the offsets that their headers say.
async fn consume(channel: &Channel, stream: &str, from: AMQPValue, count: usize) -> Vec<(i64, String)> {
    let from = table("x-stream-offset", from);
    let consuming = channel.basic_consume(stream.into(), "".into(), BasicConsumeOptions::default(), from);
    let mut consumer = within("a consumer", consuming).await.unwrap();
    let mut read = Vec::new();
    while read.len() < count {
        let delivery = within("a message", consumer.next()).await.unwrap().unwrap();
        let headers = delivery.properties.headers().as_ref().unwrap();
        let Some(&AMQPValue::LongLongInt(offset)) = headers.inner().get("x-stream-offset") else {
            panic!("no offset: {headers:?}");
        };
        read.push((offset, String::from_utf8_lossy(&delivery.data).into_owned()));
        delivery.ack(BasicAckOptions::default()).await.unwrap();
    }
    channel.basic_cancel(consumer.tag(), Default::default()).await.unwrap();
    read
}

#[tokio::test(flavor = "multi_thread")]
async fn lapin_writes_a_stream() {
    let channel = channel().await;
    channel.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
    let stream = table("x-queue-type", AMQPValue::LongString("stream".into()));
    channel.queue_declare("lapin".into(), QueueDeclareOptions::durable(), stream).await.unwrap();
    for number in 0..20 {
        let (body, properties) = (number.to_string(), BasicProperties::default());
        let options = BasicPublishOptions::default();
        let sent = channel.basic_publish("".into(), "lapin".into(), options, body.as_bytes(), properties);
        assert!(within("a confirm", async { sent.await?.await }).await.unwrap().is_ack());
    }
    let all: Vec<_> = (0..20).map(|number| (number, number.to_string())).collect();
    assert_eq!(consume(&channel, "lapin", AMQPValue::LongString("first".into()), 20).await, all);
    assert_eq!(consume(&channel, "lapin", AMQPValue::LongLongInt(15), 5).await, all[15..]);

    let through_stream_client = read(&connect().await, "lapin", OffsetSpecification::Offset(15), 5).await;
    assert_eq!(through_stream_client, (15..20).map(|number| (number, number.to_string())).collect::<Vec<_>>());
    channel.queue_delete("lapin".into(), QueueDeleteOptions::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lapin_reads_what_the_stream_client_writes() {
    let environment = connect_to("lapin-reads").await;
    publish(&environment, "lapin-reads", numbered(0..1000)).await;
    let rest = consume(&channel().await, "lapin-reads", AMQPValue::LongLongInt(900), 100).await;
    assert_eq!(rest, (900..1000).map(|number| (number, number.to_string())).collect::<Vec<_>>());
    environment.delete_stream("lapin-reads").await.unwrap();
}
