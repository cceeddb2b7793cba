//! What becomes of a message that was delivered and not settled for good. In a classic queue it returns to its place. A
//! quorum queue counts: the message may have failed too often, or wait before it is delivered again.

use std::collections::BTreeMap;

use super::super::backlog::Entry;
use super::super::memos::Attempts;
use super::super::unacked::{Hold, Unacked};
use super::super::{Effect, Gate, Reason};
use super::{DROPS_MAX, Fifo};
use crate::model::browse::Deliveries;
use crate::model::entity::{DelayedRetry, QuorumOptions, RetriedReturns, RetryBackoff};
use crate::model::ids::Timestamp;
use crate::model::message::Message;
use crate::model::random::Random;

/// How a message comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Return {
    GivenBack,
    /// It counts against the limit of deliveries.
    Failed,
}

impl Fifo {
    /// Takes back a message that its holder has not settled for good.
    #[inline]
    pub(super) fn take_back(
        &mut self,
        now: Timestamp,
        (index, entry): (u64, Entry),
        how: Return,
        effects: &mut Vec<Effect>,
    ) {
        match self.options.quorum {
            None => self.ready.give_back(index, entry),
            Some(rules) => self.count_return(now, rules, (index, entry), how, effects),
        }
    }

    /// The indexes of what the holders in these slots have, in the order in which it comes back.
    pub(super) fn held_by(&self, slots: impl Iterator<Item = u32>) -> BTreeMap<u32, Vec<u64>> {
        self.unacked.held_by(slots, |entry| self.priorities.lane_of(&entry.message))
    }

    /// Takes back those of one of them.
    pub(super) fn take_all_back(
        &mut self,
        now: Timestamp,
        (slot, held): (u32, &[u64]),
        how: Return,
        effects: &mut Vec<Effect>,
    ) {
        let mut in_transit = Vec::new();
        for &index in held {
            let Unacked { entry, hold, .. } =
                self.unacked.remove(index, slot).expect("it is among those of its holder");
            if hold == Hold::InTransit || self.is_automatic(slot) {
                in_transit.push((index, entry));
            } else {
                self.take_back(now, (index, entry), how, effects);
            }
        }
        // Nobody has tried them, so nothing is counted or delayed, and their order stays.
        in_transit.into_iter().rev().for_each(|(index, entry)| self.ready.give_back_first(index, entry));
    }

    /// Applies the limits after messages have come back. As in RabbitMQ, consumers of a quorum queue first take what they can, and
    /// those of a classic one do not.
    pub(super) fn trim_returned(&mut self, now: Timestamp, gate: &mut impl Gate, effects: &mut Vec<Effect>) {
        if self.has_some_to_spare() {
            self.checkout(now, gate, effects);
            self.spare();
        }
        self.trim(now, effects);
    }

    fn count_return(
        &mut self,
        now: Timestamp,
        rules: QuorumOptions,
        (index, entry): (u64, Entry),
        how: Return,
        effects: &mut Vec<Effect>,
    ) {
        let lot = self.records.lot_of(index);
        let Some(attempts) = self.attempts_of(index).after_return(rules, how == Return::Failed, lot, now) else {
            return self.dead_letter(now, (index, entry), Reason::DeliveryLimit, effects);
        };
        self.records.note_attempts(index, attempts);
        if attempts.is_parked(now) {
            self.delayed.get_or_insert_default().push(attempts.not_before, index, entry);
        } else {
            self.ready.give_back(index, entry);
        }
    }

    /// Makes messages ready again that have waited long enough.
    pub(super) fn end_delays(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        let Some(delayed) = &mut self.delayed else { return };
        for _ in 0..DROPS_MAX {
            let Some((index, entry)) = delayed.take_due(now, effects) else { break };
            self.ready.give_back(index, entry);
            // What waits is never dropped for want of room; what is ready may be.
            self.untrimmed = true;
        }
        if delayed.len() == 0 {
            self.delayed = None;
        }
    }

    /// Counts a delivery of a message that was delivered before, and answers the message as it is to be seen if that is another way. It
    /// counts at once, so that it does after a crash as well.
    #[cold]
    pub(super) fn acquire_again(&mut self, index: u64, message: &Message) -> Option<Message> {
        let shown = self.with_attempts(index, message);
        if self.options.quorum.is_some() {
            let attempts = self.attempts_of(index);
            let acquired = attempts.acquired.saturating_add(1);
            self.records.note_attempts(index, Attempts { acquired, not_before: Timestamp(0), ..attempts });
        }
        shown
    }

    /// Of a message that was delivered: the first time is not noted.
    fn attempts_of(&self, index: u64) -> Attempts {
        self.records.attempts(index).unwrap_or(Attempts::FIRST)
    }

    /// The message as whoever gets it again is to see it, with headers that tell how often it was delivered; none where it is
    /// shown as it is.
    #[cold]
    pub(super) fn with_attempts(&self, index: u64, message: &Message) -> Option<Message> {
        self.deliveries(index)?.show_in(message)
    }

    /// Of a message that was delivered; classic queues do not count.
    pub(super) fn deliveries(&self, index: u64) -> Option<Deliveries> {
        self.options.quorum?;
        let Attempts { acquired, failed, .. } = self.attempts_of(index);
        Some(Deliveries { acquired, failed })
    }
}

impl Attempts {
    /// Of a message that is out for the first time, which no memo says.
    pub const FIRST: Self = Self { acquired: 1, failed: 0, not_before: Timestamp(0), died: None };

    /// What they are once the message has come back; none if it has failed once too often. Jitter goes by `lot` and the time.
    #[must_use]
    pub fn after_return(self, rules: QuorumOptions, has_failed: bool, lot: u64, now: Timestamp) -> Option<Self> {
        let failed = self.failed.saturating_add(has_failed.into());
        let how = if has_failed { Return::Failed } else { Return::GivenBack };
        let wait_ms = rules.delayed_retry.map_or(0, |retry| wait_ms(retry, how, failed, now.0 ^ lot));
        let not_before = if wait_ms == 0 { Timestamp(0) } else { now.plus(wait_ms) };
        rules.delivery_limit.is_none_or(|limit| failed <= limit).then_some(Self {
            failed,
            not_before,
            died: None,
            ..self
        })
    }
}

/// How long a message waits before it is delivered again; `lot` decides where chance does.
fn wait_ms(retry: DelayedRetry, how: Return, failed: u32, lot: u64) -> u64 {
    let waits = match retry.of {
        RetriedReturns::All => true,
        RetriedReturns::Failed => how == Return::Failed,
        RetriedReturns::Returned => how == Return::GivenBack,
    };
    if !waits {
        return 0;
    }
    let failed = failed.max(1);
    let factor = match retry.backoff {
        RetryBackoff::Linear => failed.into(),
        RetryBackoff::Exponential => 1u64.checked_shl(failed - 1).unwrap_or(u64::MAX),
    };
    let wait = retry.min_ms.saturating_mul(factor).min(retry.max_ms.max(retry.min_ms));
    let left_out = if retry.jitter { Random::new(lot).next_bits() % (wait / 4 + 1) } else { 0 };
    wait - left_out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_with_the_failures() {
        let retry =
            |backoff| DelayedRetry { of: RetriedReturns::All, min_ms: 1000, max_ms: 2500, backoff, jitter: false };
        let waits = |retry, how| (0..5).map(|failed| wait_ms(retry, how, failed, 0)).collect::<Vec<_>>();
        assert_eq!(waits(retry(RetryBackoff::Linear), Return::Failed), [1000, 1000, 2000, 2500, 2500]);
        let doubling = DelayedRetry { max_ms: 100_000, ..retry(RetryBackoff::Exponential) };
        assert_eq!(waits(doubling, Return::Failed), [1000, 1000, 2000, 4000, 8000]);
        assert_eq!(wait_ms(doubling, Return::Failed, u32::MAX, 0), 100_000);
        let only_failed = DelayedRetry { of: RetriedReturns::Failed, ..doubling };
        assert_eq!(waits(only_failed, Return::GivenBack), [0; 5]);
        let only_returned = DelayedRetry { of: RetriedReturns::Returned, ..doubling };
        assert_eq!(waits(only_returned, Return::Failed), [0; 5]);
        assert_eq!(wait_ms(only_returned, Return::GivenBack, 0, 0), 1000);
    }

    #[test]
    fn jitter_leaves_out_up_to_a_quarter() {
        let (of, backoff) = (RetriedReturns::All, RetryBackoff::Linear);
        let retry = DelayedRetry { of, min_ms: 1000, max_ms: 1000, backoff, jitter: true };
        let waits: Vec<u64> = (0..1000).map(|lot| wait_ms(retry, Return::Failed, 1, lot)).collect();
        assert!(waits.iter().all(|wait| (750..=1000).contains(wait)));
        assert!(waits.iter().any(|wait| *wait < 800) && waits.iter().any(|wait| *wait > 950));
    }
}
