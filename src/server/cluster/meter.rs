//! How many bytes go one way between two nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::management::Flow;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Meter {
    counter: Counter,
    flow: Flow,
    /// When that was read, in milliseconds.
    read_ms: Option<u64>,
}

/// For whoever has the socket.
#[derive(Clone, Debug, Default)]
pub(super) struct Counter(Arc<AtomicU64>);

impl Counter {
    pub(super) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Meter {
    pub(super) fn counter(&self) -> Counter {
        self.counter.clone()
    }

    /// As of the last reading.
    pub(super) fn flow(&self) -> Flow {
        self.flow
    }

    pub(super) fn read(&mut self, now_ms: u64) {
        let bytes = self.counter.0.load(Ordering::Relaxed);
        let passed_ms = self.read_ms.replace(now_ms).map_or(0, |before| now_ms - before);
        let bytes_per_second = ((bytes - self.flow.bytes) * 1000).checked_div(passed_ms).unwrap_or(0);
        self.flow = Flow { bytes, bytes_per_second };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_between_the_last_two_readings() {
        let mut meter = Meter::default();
        for (more, now_ms, bytes, bytes_per_second) in [(50, 7, 50, 0), (300, 1507, 350, 200), (0, 2507, 350, 0)] {
            meter.counter().add(more);
            meter.read(now_ms);
            assert_eq!(meter.flow(), Flow { bytes, bytes_per_second });
        }
    }
}
