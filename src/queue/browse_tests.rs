//! Looks at the messages of a queue see what it delivers, in that order, wherever the messages are; and change nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::tests::message_of;
use super::*;
use crate::model::browse::{Browse, Home, Section, Seen, Spot};
use crate::model::entity::QuorumOptions;
use crate::model::random::Random;

const HOLDER: ConsumerId = ConsumerId { connection: ConnectionId(1), serial: 1, channel: 1 };
const MOVER: ConsumerId = ConsumerId { connection: ConnectionId(2), serial: 1, channel: 1 };
const COUNT: u64 = 2_000;

/// A queue with all that it was given, by index.
struct Stored {
    fifo: Fifo,
    messages: BTreeMap<u64, Message>,
}

impl Stored {
    /// A queue of which some messages came back and most are in the log only.
    fn new(options: QueueOptions, random: &mut Random) -> Self {
        let durability = if options.quorum.is_some() { Durability::Whole } else { Durability::Durable };
        let mut stored =
            Self { fifo: Fifo::new(Arc::new(options), durability, Timestamp(0)), messages: BTreeMap::new() };
        for number in 1..=COUNT {
            let message = message_of(&number.to_string(), (random.next_bits() % 4) as u8, Some(2), 100);
            let origin = PublishOrigin::Untracked;
            let publish = Publish { message: message.clone(), expiration_ms: None, origin, deaths: None };
            stored.apply(Command::Enqueue(publish));
            stored.messages.insert(number, message);
        }
        let mut got = Vec::new();
        for _ in 0..30 {
            let Reply::Got { index, .. } = stored.apply(Command::Get { holder: HOLDER, no_ack: false }) else {
                panic!()
            };
            got.push(index);
        }
        got.retain(|_| !random.next_bits().is_multiple_of(3));
        stored.apply(Command::Settle { consumer: HOLDER, indexes: got, outcome: SettleOutcome::Requeue });
        stored.fifo.flushed(MessageIndex(COUNT));
        assert!(stored.fifo.page_out(u64::MAX, Reach::Head) > 0);
        stored.fifo.shed();
        assert!(stored.fifo.stored().cold_unacked > 0);
        stored
    }

    fn empty() -> Self {
        Self { fifo: Fifo::new(Arc::default(), Durability::Durable, Timestamp(0)), messages: BTreeMap::new() }
    }

    fn publish(&mut self, expiration_ms: Option<u64>) {
        let number = self.fifo.next_index();
        let message = message_of(&number.to_string(), 0, Some(2), 100);
        self.messages.insert(number, message.clone());
        self.apply(Command::Enqueue(Publish {
            message,
            expiration_ms,
            origin: PublishOrigin::Untracked,
            deaths: None,
        }));
    }

    /// Carries a command out, and loads what the queue asks for.
    fn apply(&mut self, command: Command) -> Reply {
        let mut effects = Vec::new();
        let reply = self.fifo.apply(Timestamp(0), command, &mut OpenGate, &mut effects);
        self.load(effects);
        reply
    }

    fn load(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            let Effect::Load { indexes, .. } = effect else { continue };
            let found = indexes.iter().map(|index| Loaded {
                index: MessageIndex(*index),
                message: self.messages[index].clone(),
                expires: None,
                deaths: None,
            });
            let entries = found.collect();
            self.apply(Command::Loaded { indexes, entries });
        }
        self.fifo.check_invariants();
    }

    /// Takes a message out of its place, once it is in memory.
    fn lift(&mut self, home: Home) {
        let lifted = loop {
            let mut effects = Vec::new();
            let lifted = self.fifo.lift(Timestamp(0), MOVER, home, &mut effects);
            self.load(effects);
            if !matches!(lifted, Lifted::Later) {
                break lifted;
            }
        };
        let Lifted::Message { message, .. } = lifted else { panic!("{lifted:?} at {home:?}") };
        self.fifo.shed();
        assert_eq!(message.routing_key(), home.index.to_string().as_bytes());
        assert!(matches!(self.fifo.lift(Timestamp(0), MOVER, home, &mut Vec::new()), Lifted::Gone));
    }

    /// Puts it back, once those around it are in memory.
    fn put_back(&mut self, home: Home) {
        loop {
            let mut effects = Vec::new();
            let is_back = self.fifo.put_back(MOVER, home, &mut effects);
            self.load(effects);
            if is_back {
                return;
            }
        }
    }

    /// All messages as looks of random sizes find them, with what is in the log only.
    fn walk(&self, random: &mut Random, mut skip: u64) -> Vec<Home> {
        let (mut from, mut found) = (Spot::FIRST, Vec::new());
        loop {
            let count = 1 + (random.next_bits() % 300) as usize;
            let look = self.fifo.browse(&Browse { section: Section::Ready, from, skip, count });
            skip -= look.skipped;
            found.extend(look.seen.iter().map(Seen::home));
            let Some(next) = look.next else { return found };
            from = next;
        }
    }
}

fn queues() -> Vec<QueueOptions> {
    let quorum = QuorumOptions { delivery_limit: None, ..QuorumOptions::default() };
    vec![
        QueueOptions::default(),
        QueueOptions { max_priority: Some(3), ..QueueOptions::default() },
        QueueOptions { quorum: Some(quorum), ..QueueOptions::default() },
    ]
}

#[test]
fn a_walk_sees_what_is_delivered() {
    for (seed, options) in (1..).zip(queues()) {
        let mut random = Random::new(seed);
        let mut stored = Stored::new(options, &mut random);
        let before = (stored.fifo.counts(), stored.fifo.memory());
        let seen = stored.walk(&mut random, 0);
        for skip in [1, 20, 500, 1_999, 3_000] {
            let rest = stored.walk(&mut random, skip);
            assert_eq!(rest[..], seen[seen.len().min(skip as usize)..], "behind {skip}");
        }
        assert_eq!((stored.fifo.counts(), stored.fifo.memory()), before);
        let mut delivered = Vec::new();
        loop {
            match stored.apply(Command::Get { holder: HOLDER, no_ack: true }) {
                Reply::Got { index, .. } => delivered.push(index.0),
                Reply::Later => {}
                _ => break,
            }
        }
        assert_eq!(seen.iter().map(|home| home.index).collect::<Vec<_>>(), delivered);
    }
}

#[test]
fn unacknowledged_messages_are_seen_in_order() {
    let mut random = Random::new(5);
    let stored = Stored::new(QueueOptions { max_priority: Some(3), ..QueueOptions::default() }, &mut random);
    let look = |from: u64, count| {
        let from = Spot { lane: 0, at: from };
        stored.fifo.browse(&Browse { section: Section::Unacked, from, skip: 0, count })
    };
    let all: Vec<u64> = look(0, 100).seen.iter().map(|seen| seen.index).collect();
    assert!(all.len() as u64 == stored.fifo.counts().unacked && all.is_sorted() && all.len() > 3);
    let part = look(0, 3);
    assert_eq!(part.next.map(|next| next.at), Some(all[3]));
    assert_eq!(look(all[3], 100).seen.len(), all.len() - 3);
    assert!(part.seen.iter().all(|seen| seen.holder.is_some()));
}

/// Whichever messages are moved, those that nobody takes are where they were: among others in memory, at the ends of what is in
/// the log only, and in the middle of it.
#[test]
fn what_is_moved_leaves_from_where_it_was_seen_or_comes_back_there() {
    for (seed, step) in (11..).zip([1, 2, 97]) {
        for (number, options) in (0..).zip(queues()) {
            let mut random = Random::new(seed * 10 + number);
            let mut stored = Stored::new(options, &mut random);
            let before = stored.walk(&mut random, 0);
            let mut lifted: Vec<Home> = before.iter().copied().step_by(step).collect();
            lifted.iter().for_each(|home| stored.lift(*home));
            assert_eq!(stored.fifo.counts().ready, (before.len() - lifted.len()) as u64);
            stored.fifo.page_out(u64::MAX, Reach::Head);
            let back = lifted.split_off(lifted.len() / 2);
            let indexes: Vec<MessageIndex> = lifted.iter().map(|home| MessageIndex(home.index)).collect();
            stored.apply(Command::Settle { consumer: MOVER, indexes, outcome: SettleOutcome::Ack });
            back.iter().for_each(|home| stored.put_back(*home));
            let left = before.iter().filter(|home| !lifted.contains(home)).map(|home| home.index);
            let after = stored.walk(&mut random, 0);
            assert_eq!(after.iter().map(|home| home.index).collect::<Vec<_>>(), left.collect::<Vec<_>>());
            assert!(after.iter().all(|home| before.contains(home)), "nobody had any meanwhile");
        }
    }
}

#[test]
fn what_is_being_moved_keeps_its_place_through_a_purge() {
    let mut random = Random::new(1);
    let mut stored = Stored::new(queues().remove(2), &mut random);
    let home = stored.walk(&mut random, 0)[0];
    stored.lift(home);
    assert!(matches!(stored.apply(Command::Get { holder: HOLDER, no_ack: false }), Reply::Later), "it is a stub");
    let Reply::Got { index, .. } = stored.apply(Command::Get { holder: HOLDER, no_ack: false }) else { panic!() };
    stored.apply(Command::Purge);
    stored.apply(Command::Settle { consumer: HOLDER, indexes: vec![index], outcome: SettleOutcome::Requeue });
    stored.put_back(home);
    assert_eq!(stored.walk(&mut random, 0).len(), 2);
}

#[test]
fn a_queue_is_not_empty_while_a_message_is_being_moved() {
    let random = &mut Random::new(1);
    let mut stored = Stored::new(QueueOptions::default(), random);
    let home = stored.walk(random, 0)[0];
    stored.lift(home);
    stored.apply(Command::Purge);
    let delete = || Command::Delete { if_unused: false, if_empty: true };
    assert!(matches!(stored.apply(delete()), Reply::NotEmpty));
    let indexes = vec![MessageIndex(home.index)];
    stored.apply(Command::Settle { consumer: MOVER, indexes, outcome: SettleOutcome::Ack });
    assert!(matches!(stored.apply(delete()), Reply::Deleted(0)));
}

#[test]
fn a_message_that_comes_back_between_blocks_that_are_being_read_is_not_taken_for_lost() {
    let mut stored = Stored::empty();
    (0..512).for_each(|_| stored.publish(None));
    let home = stored.walk(&mut Random::new(1), 255)[0];
    stored.lift(home);
    stored.fifo.flushed(MessageIndex(512));
    let mut loads = Vec::new();
    let mut ask = |fifo: &mut Fifo| {
        fifo.page_out(u64::MAX, Reach::Head);
        fifo.apply(Timestamp(0), Command::Get { holder: HOLDER, no_ack: true }, &mut OpenGate, &mut loads);
    };
    ask(&mut stored.fifo);
    stored.put_back(home);
    ask(&mut stored.fifo);
    assert_eq!(loads.iter().filter(|effect| matches!(effect, Effect::Load { .. })).count(), 2);
    stored.load(loads);
    assert_eq!(stored.walk(&mut Random::new(1), 0).len(), 512);
}

#[test]
fn a_message_that_is_put_back_does_not_hide_that_those_behind_it_expire() {
    for count in [1, 600] {
        let mut stored = Stored::empty();
        stored.publish(None);
        let home = stored.walk(&mut Random::new(1), 0)[0];
        stored.lift(home);
        (0..count).for_each(|_| stored.publish(Some(10)));
        stored.put_back(home);
        stored.fifo.apply(Timestamp(20), Command::Tick, &mut OpenGate, &mut Vec::new());
        assert_eq!(stored.fifo.counts().ready, 1);
    }
}

#[test]
fn one_that_was_delivered_after_the_look_is_put_back_as_such() {
    let (mut stored, get) = (Stored::empty(), Command::Get { holder: HOLDER, no_ack: false });
    stored.publish(None);
    let home = stored.walk(&mut Random::new(1), 0)[0];
    stored.apply(get.clone());
    stored.apply(Command::Settle { consumer: HOLDER, indexes: vec![MessageIndex(1)], outcome: SettleOutcome::Requeue });
    stored.lift(home);
    stored.put_back(home);
    assert!(matches!(stored.apply(get), Reply::Got { redelivered: true, .. }));
}
