//! How often things have happened: a simulation in which something never does says nothing of it.

use std::collections::BTreeMap;

use super::client::{Action, Seat};
use super::faults::Fault;
use super::guest::Door;
use super::oracle::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seen {
    Fault(Fault),
    Action(Seat, Kind, Action),
    Confirmed(Kind),
    Delivered(Kind),
    Redelivered(Kind),
    /// A consumer got something from another leader than the one it began with.
    WentOn(Kind),
    KnownGone,
    /// A leader had dead letters.
    Letters,
    /// Some waited for memory.
    LettersWaited,
    /// A transaction was, maybe by another leader than the one that was asked first.
    Committed {
        is_across: bool,
    },
    RolledBack,
    /// A purge was answered, or a deletion.
    Removed {
        is_purge: bool,
    },
    /// One of them never was.
    RemovalInDoubt,
    /// A client found its exclusive queue with a later leader.
    KeptOwnQueues,
    /// A message came again after its delay.
    Delayed,
    /// One was gone by its limit of deliveries.
    Spent,
    ClientLostNode,
    ClientTurnedAway,
    Leader,
    /// A node that was deposed went on in its process; it may have been elected again before its broker was gone.
    SteppedDown {
        is_reelected: bool,
    },
    /// A client went on after the broker of its own node, or with a second broker of the same process.
    OutlivedOwnBroker,
    MetProcessAgain,
    DiedWriting,
    NoSpace,
    GaveUpData,
    /// A damaged file was written anew, with entries of other nodes.
    Repaired,
    /// A disk was lost while nodes disagreed about who belongs to the cluster.
    LostDiskInDisagreement,
    FilledFromSegments,
    /// A frame was lost as too many waited for its connection, or when that ended.
    NoCredit,
    LostWithLink,
    LinkTimedOut,
    BeatWentAhead,
    ComparedLogs,
    /// The same while the stream had files of its own.
    Filed,
    /// A reader of the stream got something from the log of its own node, or that had nothing for it.
    ReadReplica(Door),
    ReplicaLacked,
    /// A member of a group was told to begin, or to end.
    Turn {
        is_active: bool,
    },
    Across(Across),
    /// A reader got something from the stand-in of its node.
    ReadStandIn(Door),
    /// A client went on with a leader after that.
    LeftStandIn {
        was_turned_away: bool,
        for_same_leader: bool,
    },
}

/// What a client of the stream protocol began with one leader, and heard of from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Across {
    Append { is_named: bool },
    Reader { is_member: bool },
    Question,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tally(BTreeMap<Seen, u64>);

impl Tally {
    pub(super) fn note(&mut self, seen: Seen) {
        *self.0.entry(seen).or_default() += 1;
    }

    pub(super) fn note_across(&mut self, what: Across, began: u64, term: u64) {
        if began != term {
            self.note(Seen::Across(what));
        }
    }

    pub(super) fn count(&self, seen: Seen) -> u64 {
        self.0.get(&seen).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(seen, count)| *self.0.entry(*seen).or_default() += count);
    }

    /// Everything has happened once in a hundred seeds at least, and the usual history is no trivial one.
    pub(super) fn check(&self, seeds: u64) {
        let mut all = vec![Seen::KnownGone, Seen::ClientLostNode, Seen::ClientTurnedAway, Seen::DiedWriting];
        all.extend([Seen::NoSpace, Seen::GaveUpData, Seen::FilledFromSegments, Seen::ComparedLogs, Seen::Filed]);
        all.extend([Kind::Classic, Kind::Quorum].map(Seen::Redelivered));
        all.extend([Seen::Across(Across::Question), Seen::ReplicaLacked, Seen::LostDiskInDisagreement, Seen::Repaired]);
        all.extend([Seen::OutlivedOwnBroker, Seen::MetProcessAgain]);
        all.extend([Door::Amqp, Door::Streams].map(Seen::ReadReplica));
        for is_so in [false, true] {
            all.extend([Across::Append { is_named: is_so }, Across::Reader { is_member: is_so }].map(Seen::Across));
            all.extend([Seen::Turn { is_active: is_so }, Seen::SteppedDown { is_reelected: is_so }]);
        }
        all.extend(Fault::ALL.map(Seen::Fault));
        for kind in Kind::ALL {
            all.extend([Seen::Delivered(kind), Seen::WentOn(kind)]);
            for (action, _) in Action::WEIGHTS {
                let seats = [Seat::Leader, Seat::Relay].into_iter().filter(|seat| action.suits(*seat, kind));
                all.extend(seats.map(|seat| Seen::Action(seat, kind, action)));
            }
            assert!(self.count(Seen::Confirmed(kind)) >= 20 * seeds, "little is confirmed of {kind:?}");
        }
        all.retain(|seen| self.count(*seen) < seeds / 100);
        assert!(all.is_empty(), "these hardly happen: {all:?}");
        assert!(self.count(Seen::Leader) >= 2 * seeds, "leaders seldom change");
    }
}
