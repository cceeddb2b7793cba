//! Answers which say that all a connection has done here is durable. Of a rejection that is so only when its letters are in their queues
//! and its record is settled. So such an answer waits in the lines in which rejections of its connection wait, and then follows their
//! letters through all shards.

use std::collections::BTreeMap;

use crate::model::ids::{ChannelRef, ConnectionId, QueueId};
use crate::model::narrow::narrow;
use crate::model::request::{Event, Internal};

use super::super::envelope::{Envelope, Ticket};
use super::Shard;
use super::tickets::Owed;

/// What is to be answered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Join {
    Channel(ChannelRef),
    End(ConnectionId),
}

impl Join {
    fn connection(self) -> ConnectionId {
        match self {
            Self::Channel(channel) => channel.connection,
            Self::End(connection) => connection,
        }
    }
}

/// A connection, and a number that ascends.
pub(super) type Rejection = (ConnectionId, u64);

/// Rejections that wait in lines, and the answers behind them.
#[derive(Default)]
pub(super) struct Joins {
    /// Each has the answers that were asked for between it and the next one of its connection.
    rejections: BTreeMap<Rejection, Vec<Join>>,
    next: u64,
}

impl Joins {
    /// The answers behind the connection's last rejection before this one.
    fn behind_last(&mut self, before: Rejection) -> Option<&mut Vec<Join>> {
        self.rejections.range_mut((before.0, 0)..before).next_back().map(|(_, joins)| joins)
    }
}

impl Shard {
    /// Messages of a queue have just died of what a connection said about them.
    pub(super) fn note_rejection(&mut self, queue: QueueId, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        link.has_rejected = true;
        if self.unrouted.has_line(queue) {
            self.joins.next += 1;
            let rejection = (connection, self.joins.next);
            self.joins.rejections.insert(rejection, Vec::new());
            self.unrouted.note_rejection(queue, rejection);
        }
    }

    /// Its letters are on their way.
    pub(super) fn rejection_routed(&mut self, rejection: Rejection) {
        let joins = self.joins.rejections.remove(&rejection).expect("a rejection leaves its line once");
        joins.into_iter().for_each(|join| self.join_before(rejection.1, join));
    }

    /// Answers once all that the connection has done so far is durable.
    pub(super) fn join(&mut self, join: Join) {
        if self.links.get(&join.connection()).is_some_and(|link| link.has_rejected) {
            self.join_before(u64::MAX, join);
        } else {
            self.joined(join);
        }
    }

    /// Later rejections than this number are not waited for.
    fn join_before(&mut self, number: u64, join: Join) {
        if let Some(joins) = self.joins.behind_last((join.connection(), number)) {
            joins.push(join);
        } else if self.letters.is_empty() {
            self.joined(join);
        } else {
            let shards: u16 = narrow(self.output.remote.len(), "shards are numbered with 16 bits");
            let ticket = Ticket::new(self.index, self.letters.open(shards.into(), Some(Owed::Join(join))));
            (0..shards).for_each(|shard| self.forward(shard, Envelope::Barrier(ticket)));
        }
    }

    /// All that the answer speaks of is in the log, or in this turn's batch.
    pub(super) fn joined(&mut self, join: Join) {
        match join {
            Join::Channel(channel) => {
                self.tell_durably(channel.connection, Event::Internal(Internal::Joined { channel }))
            }
            Join::End(connection) => {
                self.tell_durably(connection, Event::Internal(Internal::ShardDown));
                self.unlink(connection);
            }
        }
    }
}
