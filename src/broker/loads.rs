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

/// A request, until it is served.
pub(super) struct Load {
    pub(super) request: LoadRequest,
    has_failed: bool,
}

#[derive(Default)]
struct State {
    requests: VecDeque<Load>,
    /// Those for large messages that have found no room. Others overtake them.
    held: VecDeque<Load>,
    /// Those that could not be served, until they are tried again. What one waits for may be away for hours, so others overtake them.
    failed: Vec<Load>,
    /// How many have failed and are not served yet, wherever they are.
    stalled: usize,
    /// Requests that were taken out and whose answers have not been taken by their shards.
    under_way: usize,
    /// Nobody waits for a request any more.
    is_stopped: bool,
}

impl Loads {
    pub(super) fn add(&self, requests: &mut Vec<LoadRequest>) {
        let count = requests.len();
        self.state.lock().requests.extend(requests.drain(..).map(|request| Load { request, has_failed: false }));
        for _ in 0..count {
            self.changed.notify_one();
        }
    }

    /// Puts one back that could not be served yet, until [`Self::retry`].
    pub(super) fn put_back(&self, load: Load) {
        let mut state = self.state.lock();
        state.under_way -= 1;
        state.stalled += usize::from(!load.has_failed);
        state.failed.push(Load { has_failed: true, ..load });
        drop(state);
        self.changed.notify_one();
    }

    pub(super) fn note_served(&self, load: &Load) {
        if load.has_failed {
            self.state.lock().stalled -= 1;
        }
    }

    /// Those that have failed get another turn, behind the others.
    pub(super) fn retry(&self) {
        let state = &mut *self.state.lock();
        state.requests.extend(state.failed.drain(..));
    }

    /// Whether one has failed that is not served yet.
    pub(super) fn are_stalled(&self) -> bool {
        self.state.lock().stalled > 0
    }

    /// The oldest request, once not too many answers are under way; waits for it at most `timeout`. `room` tells the bytes that large
    /// messages have left, unless they have taken more.
    pub(super) fn take(&self, timeout: Duration, room: impl Fn() -> Option<u64>) -> Option<Load> {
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
    fn next(&mut self, room: Option<u64>) -> Option<Load> {
        if self.under_way >= UNDER_WAY_MAX {
            return None;
        }
        // Those that are under way are taken to be as large. One always fits where nothing is exceeded.
        let under_way = self.under_way as u64;
        let fits = |request: &Load| room.is_some_and(|room| under_way.saturating_mul(size(request)) <= room);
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

fn size(Load { request, .. }: &Load) -> u64 {
    let (LoadRequest::Messages { size, .. } | LoadRequest::Stream { size, .. }) = request;
    *size
}

#[cfg(test)]
mod tests {
    use crate::model::ids::QueueId;

    use super::*;

    fn take(loads: &Loads, ms: u64, room: Option<u64>) -> Option<LoadRequest> {
        loads.take(Duration::from_millis(ms), || room).map(|load| load.request)
    }

    #[test]
    fn one_that_keeps_failing_holds_up_no_others_and_is_not_forgotten() {
        let loads = Loads::default();
        let request = |first| LoadRequest::Messages { queue: QueueId(first), indexes: vec![1], size: 0 };
        let next = || loads.take(Duration::ZERO, || None).unwrap();
        loads.add(&mut vec![request(0)]);
        for other in 1..5 {
            let failing = next();
            assert_eq!(failing.request, request(0));
            loads.add(&mut vec![request(other)]);
            loads.put_back(failing);
            assert_eq!([take(&loads, 0, None), take(&loads, 0, None)], [Some(request(other)), None]);
            loads.retry();
            assert!(loads.are_stalled());
        }
        loads.note_served(&next());
        assert!(!loads.are_stalled());
    }

    #[test]
    fn no_more_is_read_than_shards_take() {
        let loads = Loads::default();
        let request = |first| LoadRequest::Messages { queue: QueueId(1), indexes: vec![first], size: 0 };
        loads.add(&mut (0..100).map(request).collect());
        for first in 0..UNDER_WAY_MAX as u64 {
            assert_eq!(take(&loads, 0, None), Some(request(first)));
        }
        assert_eq!(take(&loads, 0, None), None);
        assert_eq!(take(&loads, 1, None), None);
        loads.taken(1);
        assert_eq!(take(&loads, 1, None), Some(request(16)));
        assert_eq!(take(&loads, 0, None), None);
    }

    #[test]
    fn large_messages_wait_for_room_in_their_order_and_small_ones_pass() {
        let loads = Loads::default();
        let request = |(first, size)| LoadRequest::Messages { queue: QueueId(1), indexes: vec![first], size };
        let all = [(0, 8 * LARGE), (1, LARGE), (2, LARGE - 1), (3, LARGE)];
        loads.add(&mut all.map(request).into());
        let taken = |room| std::iter::from_fn(|| take(&loads, 0, room)).collect::<Vec<_>>();
        assert_eq!(taken(None), [request(all[2])]);
        assert_eq!(taken(Some(7 * LARGE)), []);
        loads.taken(1);
        assert_eq!(taken(Some(0)), [request(all[0])]);
        assert_eq!(taken(Some(2 * LARGE)), [request(all[1]), request(all[3])]);
    }
}
