//! One connection of lapin that does what its input says and prints what it hears: `link URL`. The lines are described
//! in `tests/cluster/links.py`, which starts it. It decides nothing, and ends with its input or its connection.

use std::{env, io, process};

use futures_util::StreamExt;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties, Consumer, Error, ErrorKind, Event, PublisherConfirm,
    options::{BasicAckOptions, BasicNackOptions, QueueDeclareOptions},
    protocol::AMQPErrorKind,
    types::FieldTable,
};

const PERSISTENT: u8 = 2;

#[tokio::main(worker_threads = 1)]
async fn main() {
    let url = env::args().nth(1).expect("a URL");
    serve(&url).await.unwrap_or_else(|error| end(&error));
    process::exit(0);
}

async fn serve(url: &str) -> lapin::Result<()> {
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    tokio::spawn(connection.events_listener().for_each(async |event| {
        if let Event::Error(error) = event {
            end(&error);
        }
    }));
    let channel = connection.create_channel().await?;
    println!("opened");
    // This blocks the main thread alone: what is spawned has another one.
    for line in io::stdin().lines() {
        obey(&channel, &line.expect("a line")).await?;
    }
    connection.close(200, "done".into()).await
}

async fn obey(channel: &Channel, line: &str) -> lapin::Result<()> {
    match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["confirm"] => channel.confirm_select(Default::default()).await?,
        ["publish", tag, queue, body] => {
            let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
            let sent = channel.basic_publish("".into(), queue.into(), Default::default(), body.as_bytes(), properties);
            tokio::spawn(tell_confirm(tag.to_owned(), sent.await?));
        }
        ["consume", queue, prefetch] => {
            channel.basic_qos(prefetch.parse().expect("a count"), Default::default()).await?;
            let consumer = channel.basic_consume(queue.into(), "".into(), Default::default(), FieldTable::default());
            tokio::spawn(tell_deliveries(consumer.await?));
        }
        [word @ ("ack" | "ack-up-to"), tag] => {
            let options = BasicAckOptions { multiple: word == "ack-up-to" };
            channel.basic_ack(tag.parse().expect("a tag"), options).await?;
        }
        ["requeue", tag] => {
            let options = BasicNackOptions { multiple: false, requeue: true };
            channel.basic_nack(tag.parse().expect("a tag"), options).await?;
        }
        ["ask", queue] => {
            let options = QueueDeclareOptions { passive: true, ..Default::default() };
            channel.queue_declare(queue.into(), options, FieldTable::default()).await?;
            println!("answered");
        }
        _ => panic!("not a command: {line}"),
    }
    Ok(())
}

async fn tell_confirm(tag: String, confirm: PublisherConfirm) {
    let confirmation = confirm.await.unwrap_or_else(|error| end(&error));
    println!("{} {tag}", if confirmation.is_ack() { "confirmed" } else { "refused" });
}

async fn tell_deliveries(mut consumer: Consumer) {
    while let Some(delivery) = consumer.next().await {
        let delivery = delivery.unwrap_or_else(|error| end(&error));
        let word = if delivery.redelivered { "redelivered" } else { "delivered" };
        println!("{word} {} {}", delivery.delivery_tag, String::from_utf8_lossy(&delivery.data));
    }
}

/// A connection that is lost is to be expected; a channel that the broker closes is not.
fn end(error: &Error) -> ! {
    if matches!(error.kind(), ErrorKind::ProtocolError(error) if matches!(error.kind(), AMQPErrorKind::Soft(_))) {
        println!("failed {error}");
    }
    process::exit(0)
}
