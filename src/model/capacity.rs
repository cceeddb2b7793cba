//! Consumer capacity: the share of the last seconds in which a queue's consumers could have taken more. A queue whose consumers
//! hang has no turns, so what its last one has noted is carried on to the moment at which somebody looks.

use super::ids::Timestamp;
use super::statistics::{QueueNumber, QueueStatistics};

/// Milliseconds after which a moment counts about a third as much.
const MEMORY_MS: f64 = 5000.0;

impl QueueStatistics {
    /// From 0 to 1; none without consumers.
    #[must_use]
    pub fn consumer_capacity(&self, now: Timestamp) -> Option<f64> {
        (self.get(QueueNumber::Consumers) > 0).then(|| {
            let (noted, since) =
                (f64::from_bits(self.get(QueueNumber::Capacity)), self.get(QueueNumber::ConsumersReady) as f64);
            match now.0.saturating_sub(self.get(QueueNumber::Used)) {
                0 => noted,
                passed_ms => since + (noted - since) * (-(passed_ms as f64) / MEMORY_MS).exp(),
            }
        })
    }

    /// For the owner, before it notes the time and the consumers of a turn: whether one `is_ready` for a message from now on.
    pub fn note_consumers_ready(&self, is_ready: bool, now: Timestamp) {
        let capacity = self.consumer_capacity(now).unwrap_or_else(|| is_ready.into());
        self.set(QueueNumber::Capacity, capacity.to_bits());
        self.set(QueueNumber::ConsumersReady, is_ready.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_last_seconds_also_without_a_turn() {
        let numbers = QueueStatistics::default();
        let turn = |seconds: u64, consumers, is_ready| {
            numbers.note_consumers_ready(is_ready, Timestamp(seconds * 1000));
            numbers.set(QueueNumber::Used, seconds * 1000);
            numbers.set(QueueNumber::Consumers, consumers);
        };
        let percent =
            |seconds: u64| numbers.consumer_capacity(Timestamp(seconds * 1000)).map(|it| (it * 100.0).round());
        turn(1, 1, true);
        assert_eq!([1, 1000].map(percent), [Some(100.0); 2]);
        turn(1000, 1, false);
        assert_eq!([1000, 1005, 1030].map(percent), [100.0, 37.0, 0.0].map(Some));
        (1030..1100).for_each(|second| turn(second, 1, second.is_multiple_of(2)));
        assert_eq!(percent(1100), Some(45.0));
        turn(1100, 0, false);
        assert_eq!(percent(1100), None);
    }
}
