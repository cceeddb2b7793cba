//! Mistakes that the simulation must find, each by the check that is there for it.

use std::panic;

use super::guest::Door;
use super::removals::QUEUES;
use super::tally::Tally;
use super::{AMQP, BOTH, SEEDS, links, routes, run_with, stand_in};
use crate::broker::{Broker, Journal, Relay, Replicated};
use crate::model::claim::Claims;
use crate::model::request::{Ask, Event, Request, SettleOutcome};
use crate::model::stream::{OffsetSpec, ReaderState, StreamAsk, StreamEvent, StreamOrder, Turn};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutation {
    None,
    /// A node that begins to lead does not look which publishes it has.
    ForgetsOrigins,
    /// Its second shard alone does not.
    ShardForgetsOrigins,
    /// It does not hear what clients hold.
    DropsClaims,
    /// Nor what they have given back.
    DropsReturns,
    /// It forgets a message as it sends it to a consumer that acknowledges nothing.
    AwaitsNoReceipts,
    ConfirmsEarly,
    ConfirmsAppendsEarly,
    /// Consumers of queues get what is not committed, or not committed to have been delivered.
    DeliversEarly,
    /// Readers of the stream get what is not committed.
    StreamsEarly,
    /// It does not note who has stored an offset.
    RepeatsOffsets,
    /// Groups wait for members that do not come back.
    NeverRegroups,
    /// Readers of the stream protocol come back as something that they were not.
    Resumes(Flaw),
    /// A stand-in takes all definitions for committed that its node has written.
    TrustsWhatIsWritten,
    /// Nobody says how many deliveries a reader holds that comes to a stand-in, or from one.
    ForgetsUnsettled,
    /// A leader has messages that are not persistent in its memory alone.
    ForgetsTransient,
    /// A connection between nodes begins with what was left of the one before.
    SendsTheRestOfAFrame,
    /// A rejection is taken for an acknowledgement.
    ForgetsLetters,
    /// Publishes do not wait for their commit.
    IgnoresTransactions,
    /// A purge is answered by one of another queue.
    PurgesElsewhere,
    /// A deletion is answered by a purge.
    OnlyEmpties,
    /// An exclusive queue is made as one for all.
    SharesQueues,
    /// Queues are made without the arguments that begin so.
    Omits(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    From(OffsetSpec),
    Credit(i64),
    Active,
}

impl Flaw {
    fn spoil(self, reader: &mut ReaderState) {
        match self {
            Self::From(from) => reader.request.from = from,
            Self::Credit(more) => reader.credit += more,
            Self::Active => reader.turn = Turn::Active,
        }
    }
}

impl Mutation {
    pub(super) fn relay(self, incarnations: crate::model::request::Incarnations) -> Relay {
        Relay { has_replica: true, sends_receipts: self != Self::AwaitsNoReceipts, incarnations: Some(incarnations) }
    }

    pub(super) fn replicate_transient(self) -> Replicated {
        if self == Self::ForgetsTransient { Replicated::None } else { Replicated::Confirmed }
    }

    pub(super) fn change_claims(self, claims: &mut Claims) {
        if self == Self::DropsClaims {
            claims.connections.iter_mut().for_each(|claim| claim.held.clear());
        }
        if self == Self::DropsReturns {
            claims.connections.iter_mut().for_each(|claim| claim.returned.clear());
        }
    }

    pub(super) fn change_broker(self, broker: &Broker) {
        if self == Self::ForgetsOrigins {
            broker.shards.iter().for_each(|cell| cell.state.lock().forget_origins());
        }
        if self == Self::ShardForgetsOrigins {
            broker.shards.get(1).inspect(|cell| cell.state.lock().forget_origins());
        }
    }

    pub(super) fn change_stand_in(self, broker: &Broker) {
        if self == Self::TrustsWhatIsWritten {
            broker.common.uncommitted.add(&[]).tell();
        }
    }

    /// Whether the node that leads hears it at all.
    pub(super) fn change_request(self, request: &mut Request) -> bool {
        if let (Self::ForgetsUnsettled, Request::Ask { ask: Ask::ReadOn { unsettled, .. }, .. }) = (self, &mut *request)
        {
            *unsettled = 0;
        }
        if let (Self::RepeatsOffsets, Request::AskOfStreams { number, ask }) = (self, &mut *request)
            && matches!(**ask, StreamAsk::StoreOffset { .. })
        {
            *number = 0;
        }
        if let (Self::ForgetsLetters, Request::Settle(settlement)) = (self, &mut *request)
            && settlement.outcome == SettleOutcome::Reject
        {
            settlement.outcome = SettleOutcome::Ack;
        }
        if let (Self::IgnoresTransactions, Request::Publish(publish)) = (self, &mut *request) {
            publish.transactional = false;
        }
        if let (Self::PurgesElsewhere, Request::Ask { ask: Ask::PurgeQueue { queue }, .. }) = (self, &mut *request) {
            *queue = QUEUES[0].0.into();
        }
        if let (Self::OnlyEmpties, Request::Ask { ask: ask @ Ask::DeleteQueue { .. }, .. }) = (self, &mut *request) {
            *ask = Ask::PurgeQueue { queue: QUEUES[2].0.into() };
        }
        if let (Self::SharesQueues, Request::Ask { ask: Ask::DeclareQueue(queue), .. }) = (self, &mut *request) {
            queue.exclusive = false;
        }
        if let (Self::Omits(prefix), Request::Ask { ask: Ask::DeclareQueue(queue), .. }) = (self, &mut *request) {
            queue.arguments.0.retain(|(name, _)| !name.starts_with(prefix));
        }
        let Request::OrderOfStream { order, .. } = request else { return true };
        if let (Self::Resumes(flaw), StreamOrder::Resume(attachment)) = (self, &mut **order) {
            attachment.readers.values_mut().for_each(|reader| flaw.spoil(reader));
        }
        self != Self::NeverRegroups || !matches!(**order, StreamOrder::Regroup { .. })
    }

    pub(super) fn change_journal(self, journal: &Journal) {
        journal.tell_early(match self {
            Self::None | Self::ForgetsOrigins | Self::DropsClaims | Self::AwaitsNoReceipts => return,
            Self::DropsReturns | Self::RepeatsOffsets | Self::NeverRegroups | Self::Resumes(_) => return,
            Self::TrustsWhatIsWritten | Self::ForgetsUnsettled => return,
            Self::ForgetsTransient | Self::SendsTheRestOfAFrame => return,
            Self::ShardForgetsOrigins | Self::ForgetsLetters | Self::IgnoresTransactions => return,
            Self::PurgesElsewhere | Self::OnlyEmpties | Self::SharesQueues | Self::Omits(_) => return,
            Self::ConfirmsAppendsEarly => {
                |event| matches!(event, Event::Stream(it) if matches!(**it, StreamEvent::Confirmed { .. }))
            }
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
    is_found_with(AMQP, mutation, verdict);
}

fn is_found_with(doors: &'static [Door], mutation: Mutation, verdict: &str) {
    is_found_in(|seed| run_with(seed, doors, mutation), mutation, verdict);
}

fn is_found_in(run: impl Fn(u64) -> Tally + panic::RefUnwindSafe, mutation: Mutation, verdict: &str) {
    let mut failures = (0..SEEDS).filter_map(|seed| panic::catch_unwind(|| run(seed)).err());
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
fn a_failure_that_the_next_leader_does_not_count_is_found() {
    is_found(Mutation::DropsReturns, "is not counted");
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

#[test]
fn an_append_that_is_repeated_or_lost_is_found() {
    is_found_with(BOTH, Mutation::ForgetsOrigins, "was appended twice");
    is_found_with(BOTH, Mutation::ConfirmsAppendsEarly, "the confirmed append");
}

#[test]
fn an_offset_that_is_stored_again_is_found() {
    is_found_with(BOTH, Mutation::RepeatsOffsets, "a stored offset goes back");
}

#[test]
fn a_reader_that_goes_on_elsewhere_is_found() {
    is_found_with(BOTH, Mutation::Resumes(Flaw::From(OffsetSpec::First)), "a gap or a repeat");
    is_found_with(BOTH, Mutation::Resumes(Flaw::From(OffsetSpec::Next)), "a gap or a repeat");
}

#[test]
fn a_reader_that_goes_on_with_other_credit_is_found() {
    is_found_with(BOTH, Mutation::Resumes(Flaw::Credit(1)), "without credit");
    is_found_with(BOTH, Mutation::Resumes(Flaw::Credit(-1)), "clients of the stream protocol have all");
}

#[test]
fn a_group_with_the_wrong_member_active_or_none_is_found() {
    is_found_with(BOTH, Mutation::Resumes(Flaw::Active), "is not active gets a chunk");
    is_found_with(BOTH, Mutation::NeverRegroups, "one active member");
}

#[test]
fn a_stand_in_that_promises_too_much_is_found() {
    let all = [
        (Mutation::TrustsWhatIsWritten, "was declared and is lost"),
        (Mutation::ForgetsUnsettled, "more than the prefetch"),
    ];
    for (mutation, verdict) in all {
        is_found_in(|seed| stand_in::run_with(seed, mutation), mutation, verdict);
    }
}

#[test]
fn a_frame_that_a_link_spoils_and_a_transient_message_that_is_lost_are_found() {
    let all = [
        (Mutation::SendsTheRestOfAFrame, "is not the next that was sent"),
        (Mutation::ForgetsTransient, "was confirmed and is lost"),
    ];
    for (mutation, verdict) in all {
        is_found_in(|seed| links::run_with(seed, mutation), mutation, verdict);
    }
}

#[test]
fn what_is_lost_or_doubled_between_queues_is_found() {
    let all = [
        (Mutation::ForgetsLetters, "lacks a letter"),
        (Mutation::IgnoresTransactions, "without a commit"),
        (Mutation::ShardForgetsOrigins, "is twice in"),
        (Mutation::PurgesElsewhere, "after its purge"),
        (Mutation::OnlyEmpties, "is there after its deletion"),
        (Mutation::SharesQueues, "queues have gone with their clients"),
        (Mutation::Omits("x-delayed-retry"), "comes before its time"),
        (Mutation::Omits("x-delivery-limit"), "beyond its limit"),
    ];
    for (mutation, verdict) in all {
        is_found_in(|seed| routes::run_with(seed, mutation), mutation, verdict);
    }
}
