//! What else decides when a message is delivered, in the [histories with routes](super::routes): its priority, a delay when it has come
//! back, and a limit to its failures. Queues know these from memos, and from what the nodes of clients tell a new leader.

use super::client::Action;
use super::oracle::{Kind, Number, Oracle, Published};
use super::tally::Seen;
use super::{Dice, World};
use crate::model::ids::Timestamp;
use crate::model::table::{FieldTable, FieldValue};

const DELAY_MS: u32 = 700;
/// One is what a quorum queue takes for none.
const PRIORITIES: [u8; 3] = [1, 4, 7];

/// What is so in one history.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retries {
    has_priorities: bool,
    /// These two are of the quorum queue.
    has_delay: bool,
    /// Failures that a message survives.
    limit: Option<u32>,
    /// The earliest and the latest time on any machine: any of them may lead.
    clocks: (Timestamp, Timestamp),
}

impl Retries {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let (has_priorities, has_delay, limit) = (dice.one_in(2), dice.one_in(2), dice.pick(&[None, Some(0), Some(1)]));
        Self { has_priorities, has_delay, limit, ..Self::default() }
    }

    /// What a client does in place of what it has drawn: it mostly uses the quorum queue, and gives much back, where that matters.
    pub(super) fn lean(&self, action: Action, kind: Kind, dice: &mut Dice) -> (Action, Kind) {
        if !self.has_delay && self.limit.is_none() || dice.one_in(3) {
            return (action, kind);
        }
        let action = match action {
            Action::Acknowledge => Action::Requeue,
            Action::Swallow | Action::Grab => Action::Consume,
            other => other,
        };
        (action, Kind::Quorum)
    }

    /// Adds what a queue that clients consume from is declared with.
    pub(super) fn add_arguments(&self, kind: Kind, arguments: &mut FieldTable) {
        if kind == Kind::Classic && self.has_priorities {
            arguments.push("x-max-priority", FieldValue::I64(9));
        }
        if kind == Kind::Quorum && self.has_delay {
            arguments.push("x-delayed-retry-type", FieldValue::string("all"));
            arguments.push("x-delayed-retry-min", FieldValue::I64(DELAY_MS.into()));
        }
        if let (Kind::Quorum, Some(limit)) = (kind, self.limit) {
            arguments.push("x-delivery-limit", FieldValue::I64(limit.into()));
        }
    }

    pub(super) fn priority(&self, number: Number) -> Option<u8> {
        self.has_priorities.then(|| PRIORITIES[usize::try_from(number).unwrap() % PRIORITIES.len()])
    }

    /// Before when a message that is given back to the quorum queue now is not delivered.
    pub(super) fn due(&self) -> Option<Timestamp> {
        self.has_delay.then(|| self.clocks.0.plus(DELAY_MS.into()))
    }
}

impl Oracle {
    /// Whether a message can have failed too often.
    pub(super) fn may_be_spent(&self, number: Number) -> bool {
        let Published { kind, fate, .. } = self.published(number);
        *kind == Kind::Quorum && self.retries.limit.is_some_and(|limit| fate.failures + self.deserters > limit)
    }

    /// A message is delivered that has failed so often, and was [due](Retries::due) then.
    pub(super) fn check_retry(&mut self, number: Number, failed: u32, due: Option<Timestamp>) {
        assert!(
            self.retries.limit.is_none_or(|limit| failed <= limit),
            "{number} is delivered beyond its limit: {failed}"
        );
        if let Some(due) = due {
            assert!(self.retries.clocks.1 >= due, "{number} comes before its time: {due:?}, {:?}", self.retries);
            self.tally.note(Seen::Delayed);
        }
    }
}

impl World {
    /// All clocks show the latest time: what a leader has delayed whose clock was an hour ahead waits for that hour.
    pub(super) fn set_clocks(&mut self) {
        let Retries { has_delay: true, clocks: (_, latest), .. } = self.oracle.retries else { return };
        self.machines.iter_mut().for_each(|machine| machine.now = latest);
    }

    pub(super) fn read_clocks(&mut self) {
        let clocks = || self.machines.iter().map(|machine| machine.now);
        self.oracle.retries.clocks = (clocks().min().unwrap(), clocks().max().unwrap());
    }
}
