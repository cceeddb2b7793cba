//! What a recent-history exchange remembers: the last messages, up to a number and to a size, and within what all of them may have.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use crate::model::names::{ExchangeName, VhostName};
use crate::queue::Publish;
use crate::routing::QueueTarget;

use super::super::envelope::{Envelope, Replayed};
use super::{Shard, note_held};

/// A history has at most this many messages, whatever the exchange's argument says.
const MESSAGES_MAX: usize = 10_000;
/// Messages that take more memory than this together are forgotten from the oldest on, all but the newest.
const MEMORY_MAX: u64 = 16 * 1024 * 1024;
/// Messages that are forgotten for one that comes, beyond those that make room for it: a limit that was lowered is reached step by step.
const STEP: usize = 256;

type Name = (VhostName, ExchangeName);

/// Those of all exchanges.
#[derive(Debug, Default)]
pub(super) struct Histories {
    by_name: HashMap<Name, History>,
    by_memory: BTreeSet<(u64, Name)>,
    memory: u64,
}

impl Histories {
    /// Above `memory_max` bytes for all, the largest forget their oldest messages.
    fn add(&mut self, exchange: Name, publish: Publish, length: usize, memory_max: u64) {
        let (before, mut beyond) = (self.memory, 0);
        self.change(exchange, |history| history.add(publish, length));
        while self.memory > memory_max && beyond < STEP {
            beyond += usize::from(self.memory <= before);
            let (_, largest) = self.by_memory.last().expect("some history has that memory");
            self.change(largest.clone(), History::forget_oldest);
        }
    }

    fn change(&mut self, exchange: Name, change: impl FnOnce(&mut History)) {
        let mut history = self.by_name.remove(&exchange).unwrap_or_default();
        let before = (history.memory, exchange);
        self.by_memory.remove(&before);
        change(&mut history);
        note_held(&mut self.memory, before.0, history.memory);
        if !history.publishes.is_empty() {
            self.by_memory.insert((history.memory, before.1.clone()));
            self.by_name.insert(before.1, history);
        }
    }
}

#[derive(Debug, Default)]
struct History {
    /// Oldest first.
    publishes: Arc<VecDeque<Publish>>,
    /// In bytes.
    memory: u64,
}

impl History {
    /// Adds the newest message; `length` of them are to be remembered.
    fn add(&mut self, publish: Publish, length: usize) {
        self.memory += publish.memory();
        Arc::make_mut(&mut self.publishes).push_back(publish);
        while self.publishes.len() > length.min(MESSAGES_MAX) || self.memory > MEMORY_MAX && self.publishes.len() > 1 {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let publishes = Arc::make_mut(&mut self.publishes);
        self.memory -= publishes.pop_front().expect("an empty history is within all limits").memory();
        if publishes.len() < publishes.capacity() / 4 {
            publishes.shrink_to_fit();
        }
    }
}

impl Shard {
    /// A recent-history exchange saw a message. All of them may remember `all_mib`; 0 is no limit.
    pub(super) fn remember(&mut self, exchange: Name, publish: Publish, length: u32, all_mib: u32) {
        let (before, memory_max) =
            (self.histories.memory, if all_mib == 0 { u64::MAX } else { u64::from(all_mib) << 20 });
        self.histories.add(exchange, publish, length as usize, memory_max);
        note_held(&mut self.held, before, self.histories.memory);
    }

    /// A queue was bound to a recent-history exchange.
    pub(super) fn begin_replay(&mut self, exchange: &Name, target: QueueTarget) {
        if let Some(history) = self.histories.by_name.get(exchange) {
            let replayed = Replayed { queue: target.id, history: Arc::clone(&history.publishes), done: 0 };
            self.forward(target.shard, Envelope::Replayed(replayed));
        }
    }

    /// A recent-history exchange is gone.
    pub(super) fn forget(&mut self, exchange: &Name) {
        let before = self.histories.memory;
        self.histories.change(exchange.clone(), |history| *history = History::default());
        note_held(&mut self.held, before, self.histories.memory);
    }
}

#[cfg(test)]
mod tests {
    use crate::model::message::{Envelope, MESSAGE_OVERHEAD, Message, Properties};
    use crate::queue::PublishOrigin;

    use super::*;

    fn publish(size: usize) -> Publish {
        let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), &vec![0; size]);
        Publish { message, expiration_ms: None, origin: PublishOrigin::Untracked, deaths: None }
    }

    #[test]
    fn it_is_as_long_as_it_may_be() {
        let mut history = History::default();
        (0..30).for_each(|size| history.add(publish(size), 20));
        let sizes: Vec<usize> = history.publishes.iter().map(|publish| publish.message.body_length()).collect();
        assert_eq!(sizes, (10..30).collect::<Vec<_>>());
        // Two bytes are the flags of the properties.
        assert_eq!(history.memory, (10..30).map(|size| (MESSAGE_OVERHEAD + 2 + size) as u64).sum::<u64>());
        (0..MESSAGES_MAX + 5).for_each(|_| history.add(publish(0), usize::MAX));
        assert_eq!(history.publishes.len(), MESSAGES_MAX);
        history.add(publish(0), 0);
        assert_eq!((history.publishes.len(), history.memory), (0, 0));
    }

    #[test]
    fn the_largest_give_way_to_others() {
        let (mut histories, each) = (Histories::default(), publish(1000).memory());
        let name = |exchange: &str| ("/".into(), exchange.into());
        for (exchange, count) in [("small", 2), ("early", 20), ("late", 20)] {
            (0..count).for_each(|_| histories.add(name(exchange), publish(1000), 100, 12 * each));
        }
        assert_eq!(["small", "early", "late"].map(|it| histories.by_name[&name(it)].publishes.len()), [2, 5, 5]);
        histories.add(name("huge"), publish(1 << 20), 100, 12 * each);
        assert_eq!((histories.memory, histories.by_name.len(), histories.by_memory.len()), (12 * each, 3, 3));
    }

    #[test]
    fn a_lower_limit_is_reached_step_by_step() {
        let (mut histories, each) = (Histories::default(), publish(0).memory());
        let mut add = |most: u64| {
            histories.add(("/".into(), "x".into()), publish(0), 1000, most * each);
            histories.memory / each
        };
        (0..600).for_each(|_| _ = add(600));
        assert_eq!([10; 4].map(add), [344, 88, 10, 10]);
    }

    #[test]
    fn big_messages_are_fewer_and_the_newest_is_always_there() {
        let mut history = History::default();
        (0..100).for_each(|_| history.add(publish(1 << 20), 1000));
        assert_eq!(history.publishes.len(), 15, "sixteen with their overhead are more");
        assert!(history.memory <= MEMORY_MAX);
        history.add(publish(20 << 20), 1000);
        assert_eq!(history.publishes.len(), 1);
    }
}
