//! What the tests of streams share: the broker that `../run` has started, messages that are numbers, and an end to
//! waiting. Everything here panics when the broker does not do what the test needs; that is how a test fails.

use std::{env, ops::Range, time::Duration};

use futures_util::StreamExt;
use rabbitmq_stream_client::{
    Consumer, Environment, Producer,
    types::{Message, OffsetSpecification},
};

/// How long a test waits for anything the broker has to do before it fails.
const PATIENCE: Duration = Duration::from_secs(15);

/// A variable that `../run` sets.
#[must_use]
pub fn given(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("no {name}: start these tests with ../run"))
}

/// The port in a variable that `../run` sets.
#[must_use]
pub fn port(name: &str) -> u16 {
    given(name).parse().expect("a port")
}

/// What comes of it, in time.
pub async fn within<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.unwrap_or_else(|_| panic!("not in time: {what}"))
}

/// A connection to the broker.
pub async fn connect() -> Environment {
    let builder = Environment::builder().host("localhost").port(port("TEST_STREAM_PORT"));
    within("a connection", builder.build()).await.expect("connect")
}

/// A connection, and a stream with nothing in it.
pub async fn connect_to(stream: &str) -> Environment {
    let environment = connect().await;
    within("a stream", environment.stream_creator().create(stream)).await.expect("create a stream");
    environment
}

/// Messages with these numbers, as text and for the broker.
#[must_use]
pub fn numbered(numbers: Range<u64>) -> Vec<Message> {
    numbers.map(|number| Message::builder().body(number.to_string()).publishing_id(number).build()).collect()
}

/// Publishes without a name, and waits until all are confirmed.
pub async fn publish(environment: &Environment, stream: &str, messages: Vec<Message>) {
    let producer: Producer<_> = within("a producer", environment.producer().build(stream)).await.expect("a producer");
    let count = messages.len();
    let confirms = within("confirms", producer.batch_send_with_confirm(messages)).await.expect("confirms");
    assert_eq!(confirms.iter().filter(|confirm| confirm.confirmed()).count(), count);
    within("the producer's end", producer.close()).await.expect("close the producer");
}

/// The body as text.
#[must_use]
pub fn text(message: &Message) -> String {
    String::from_utf8_lossy(message.data().unwrap_or_default()).into_owned()
}

/// The next messages of a consumer, with their offsets.
pub async fn take(consumer: &mut Consumer, count: usize) -> Vec<(u64, String)> {
    let mut taken = Vec::new();
    while taken.len() < count {
        let next = within("a message", consumer.next()).await;
        let delivery = next.expect("the consumer goes on").expect("no error for the consumer");
        taken.push((delivery.offset(), text(delivery.message())));
    }
    taken
}

/// What a new consumer reads.
pub async fn read(
    environment: &Environment,
    stream: &str,
    from: OffsetSpecification,
    count: usize,
) -> Vec<(u64, String)> {
    let building = environment.consumer().offset(from).build(stream);
    let mut consumer = within("a consumer", building).await.expect("a consumer");
    let taken = take(&mut consumer, count).await;
    within("the consumer's end", consumer.handle().close()).await.expect("close the consumer");
    taken
}
