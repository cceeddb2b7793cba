//! What queues asked the log for: shards put requests in, reader threads take them out, read, and post the answer back.
//! Its length is bounded by the loads each queue may have in flight; how much has been read and not taken by its shard,
//! by the number of answers, each of which is some hundred KiB or a single message.
//!
//! Large messages are read only while there is room for them to wait for sockets: each consumer may have one, and with enough consumers
//! that is any amount of memory.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::envelope::LoadRequest;
use super::outbox::LARGE;

/// Answers on the way to their shards.
const UNDER_WAY_MAX: usize = 16;
/// How often it is looked whether there is room, while requests wait for it.
const LOOK: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Loads {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    requests: VecDeque<LoadRequest>,
    /// Those for large messages that have found no room. Others overtake them.
    held: VecDeque<LoadRequest>,
    /// Requests that were taken out and whose answers have not been taken by their shards.
    under_way: usize,
    /// Nobody waits for a request any more.
    is_stopped: bool,
}

impl Loads {
    pub(super) fn add(&self, requests: &mut Vec<LoadRequest>) {
        let count = requests.len();
        self.state.lock().requests.extend(requests.drain(..));
        for _ in 0..count {
            self.changed.notify_one();
        }
    }

    /// Puts a request back that could not be served yet: it is the next one again.
    pub(super) fn put_back(&self, request: LoadRequest) {
        let mut state = self.state.lock();
        state.under_way -= 1;
        state.requests.push_front(request);
        drop(state);
        self.changed.notify_one();
    }

    /// The oldest request, once not too many answers are under way; waits for it at most `timeout`. `room` tells the bytes that large
    /// messages have left, unless they have taken more.
    pub(super) fn take(&self, timeout: Duration, room: impl Fn() -> Option<u64>) -> Option<LoadRequest> {
        let mut state = self.state.lock();
        let request = state.next(room());
        if request.is_some() || state.is_stopped || timeout.is_zero() {
            return request;
        }
        let timeout = if state.held.is_empty() { timeout } else { timeout.min(LOOK) };
        self.changed.wait_for(&mut state, timeout);
        state.next(room())
    }

    pub(super) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.changed.notify_all();
    }

    /// Shards have taken that many answers.
    pub(super) fn taken(&self, count: usize) {
        let mut state = self.state.lock();
        state.under_way = state.under_way.checked_sub(count).expect("every answer was asked for");
        drop(state);
        for _ in 0..count {
            self.changed.notify_one();
        }
    }
}

impl State {
    fn next(&mut self, room: Option<u64>) -> Option<LoadRequest> {
        if self.under_way >= UNDER_WAY_MAX {
            return None;
        }
        // Those that are under way are taken to be as large. One always fits where nothing is exceeded.
        let under_way = self.under_way as u64;
        let fits = |request: &LoadRequest| room.is_some_and(|room| under_way.saturating_mul(size(request)) <= room);
        let mut next = if self.held.front().is_some_and(fits) { self.held.pop_front() } else { None };
        while next.is_none() {
            let request = self.requests.pop_front()?;
            if size(&request) < LARGE || self.held.is_empty() && fits(&request) {
                next = Some(request);
            } else {
                self.held.push_back(request);
            }
        }
        self.under_way += 1;
        next
    }
}

fn size(request: &LoadRequest) -> u64 {
    let (LoadRequest::Messages { size, .. } | LoadRequest::Stream { size, .. }) = request;
    *size
}

#[cfg(test)]
mod tests {
    use crate::model::ids::QueueId;

    use super::*;

    #[test]
    fn no_more_is_read_than_shards_take() {
        let loads = Loads::default();
        let request = |first| LoadRequest::Messages { queue: QueueId(1), indexes: vec![first], size: 0 };
        loads.add(&mut (0..100).map(request).collect());
        for first in 0..UNDER_WAY_MAX as u64 {
            assert_eq!(loads.take(Duration::ZERO, || None), Some(request(first)));
        }
        assert_eq!(loads.take(Duration::ZERO, || None), None);
        assert_eq!(loads.take(Duration::from_millis(1), || None), None);
        loads.taken(1);
        assert_eq!(loads.take(Duration::from_millis(1), || None), Some(request(16)));
        assert_eq!(loads.take(Duration::ZERO, || None), None);
    }

    #[test]
    fn large_messages_wait_for_room_in_their_order_and_small_ones_pass() {
        let loads = Loads::default();
        let request = |(first, size)| LoadRequest::Messages { queue: QueueId(1), indexes: vec![first], size };
        let all = [(0, 8 * LARGE), (1, LARGE), (2, LARGE - 1), (3, LARGE)];
        loads.add(&mut all.map(request).into());
        let taken = |room| std::iter::from_fn(|| loads.take(Duration::ZERO, || room)).collect::<Vec<_>>();
        assert_eq!(taken(None), [request(all[2])]);
        assert_eq!(taken(Some(7 * LARGE)), []);
        loads.taken(1);
        assert_eq!(taken(Some(0)), [request(all[0])]);
        assert_eq!(taken(Some(2 * LARGE)), [request(all[1]), request(all[3])]);
    }
}
