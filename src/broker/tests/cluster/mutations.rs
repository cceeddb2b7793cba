//! Mistakes that the simulation must find, each by the check that is there for it.

use std::panic;

use super::{SEEDS, run};
use crate::broker::{Broker, Journal, Relay};
use crate::model::claim::Claims;
use crate::model::request::Event;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutation {
    None,
    /// A node that begins to lead does not look which publishes it has.
    ForgetsOrigins,
    /// It does not hear what clients hold.
    DropsClaims,
    /// It forgets a message as it sends it to a consumer that acknowledges nothing.
    AwaitsNoReceipts,
    ConfirmsEarly,
    /// Consumers of queues get what is not committed, or not committed to have been delivered.
    DeliversEarly,
    /// Readers of the stream get what is not committed.
    StreamsEarly,
}

impl Mutation {
    pub(super) fn relay(self) -> Relay {
        Relay { has_replica: true, sends_receipts: self != Self::AwaitsNoReceipts }
    }

    pub(super) fn change_claims(self, claims: &mut Claims) {
        if self == Self::DropsClaims {
            claims.connections.iter_mut().for_each(|claim| claim.held.clear());
        }
    }

    pub(super) fn change_broker(self, broker: &Broker) {
        if self == Self::ForgetsOrigins {
            broker.shards.iter().for_each(|cell| cell.state.lock().forget_origins());
        }
    }

    pub(super) fn change_journal(self, journal: &Journal) {
        journal.tell_early(match self {
            Self::None | Self::ForgetsOrigins | Self::DropsClaims | Self::AwaitsNoReceipts => return,
            Self::ConfirmsEarly => |event| matches!(event, Event::Confirm { .. }),
            Self::DeliversEarly => |event| match event {
                Event::Deliver { delivery, .. } => !delivery.is_of_stream,
                other => matches!(other, Event::Answer { answer: crate::model::request::Answer::Got { .. }, .. }),
            },
            Self::StreamsEarly => |event| matches!(event, Event::Deliver { delivery, .. } if delivery.is_of_stream),
        });
    }
}

fn is_found(mutation: Mutation, verdict: &str) {
    let mut failures = (0..SEEDS).filter_map(|seed| panic::catch_unwind(|| run(seed, mutation)).err());
    let is_found = failures.any(|failure| failure.downcast_ref::<String>().is_some_and(|text| text.contains(verdict)));
    assert!(is_found, "{mutation:?} is not found by {verdict:?}");
}

#[test]
fn a_node_that_forgets_where_messages_came_from_is_found() {
    is_found(Mutation::ForgetsOrigins, "has two places");
}

#[test]
fn a_node_that_gives_away_what_clients_hold_is_found() {
    is_found(Mutation::DropsClaims, "is somebody's");
}

#[test]
fn a_message_that_is_lost_between_two_nodes_is_found() {
    is_found(Mutation::AwaitsNoReceipts, "was confirmed and is lost");
}

#[test]
fn a_confirm_before_the_commit_is_found() {
    is_found(Mutation::ConfirmsEarly, "was confirmed and is lost");
}

#[test]
fn a_delivery_before_the_commit_is_found() {
    is_found(Mutation::DeliversEarly, "was seen in Classic and is lost");
    is_found(Mutation::DeliversEarly, "comes again without `redelivered`");
}

#[test]
fn a_stream_that_is_read_ahead_of_the_commit_is_found() {
    is_found(Mutation::StreamsEarly, "was seen in Stream and is lost");
}
