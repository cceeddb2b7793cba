//! The broker is killed while a producer and a consumer are at work, and started again by `../run`. In a program of its
//! own: other tests do not run meanwhile.

use std::{cell::Cell, fs, process::Command, time::Duration};

use futures_util::StreamExt;
use rabbitmq_stream_client::{Environment, types::OffsetSpecification};
use tokio::time::{sleep, timeout};
use warren_stream_client_tests::{connect_to, given, numbered, read, text, within};

const STREAM: &str = "rust-restart";
const BATCH: u64 = 100;
const PAUSE: Duration = Duration::from_millis(50);

/// Writes 0, 1, 2 and so on. After a failure it connects again, and repeats what is not confirmed.
async fn write(environment: &Environment, confirmed: &Cell<u64>) {
    loop {
        if let Ok(mut producer) = environment.producer().name("app").build(STREAM).await {
            loop {
                let numbers = confirmed.get()..confirmed.get() + BATCH;
                let sending = producer.batch_send_with_confirm(numbered(numbers.clone()));
                // The client does not say that a confirm will never come.
                let Ok(Ok(confirms)) = timeout(Duration::from_secs(2), sending).await else { break };
                assert!(confirms.iter().all(|confirm| confirm.confirmed()), "{numbers:?}");
                confirmed.set(numbers.end);
            }
        }
        sleep(PAUSE).await;
    }
}

/// Reads all of it, each message once and in its place. After a failure it connects again, and goes on.
async fn follow(environment: &Environment, next: &Cell<u64>) {
    loop {
        let from = OffsetSpecification::Offset(next.get());
        if let Ok(mut consumer) = environment.consumer().offset(from).build(STREAM).await {
            while let Some(Ok(delivery)) = consumer.next().await {
                assert_eq!((delivery.offset(), text(delivery.message())), (next.get(), next.get().to_string()));
                next.set(next.get() + 1);
            }
        }
        sleep(PAUSE).await;
    }
}

async fn reaches(what: &str, count: &Cell<u64>, least: u64) {
    within(what, async {
        while count.get() < least {
            sleep(PAUSE).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_go_on_after_a_kill() {
    let environment = connect_to(STREAM).await;
    let (confirmed, next) = (Cell::new(0), Cell::new(0));
    let kills = async {
        for _ in 0..3 {
            reaches("confirms", &confirmed, confirmed.get() + 10 * BATCH).await;
            let broker = fs::read_to_string(given("TEST_PID_FILE")).unwrap();
            assert!(Command::new("kill").args(["-KILL", broker.trim()]).status().unwrap().success());
        }
        reaches("confirms", &confirmed, confirmed.get() + 10 * BATCH).await;
        reaches("messages", &next, confirmed.get()).await;
    };
    tokio::select! {
        () = write(&environment, &confirmed) => {}
        () = follow(&environment, &next) => {}
        () = kills => {}
    }
    let kept = read(&environment, STREAM, OffsetSpecification::First, confirmed.get() as usize).await;
    assert!(kept.into_iter().eq((0..confirmed.get()).map(|number| (number, number.to_string()))));
    environment.delete_stream(STREAM).await.unwrap();
}
