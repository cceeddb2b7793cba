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
    /// The answers behind the connection's last rejection up to this one.
    fn behind_last(&mut self, last: Rejection) -> Option<&mut Vec<Join>> {
        self.rejections.range_mut((last.0, 0)..=last).next_back().map(|(_, joins)| joins)
    }
}

impl Shard {
    /// Messages of a queue have just died of what a connection said about them.
    pub(super) fn note_rejection(&mut self, queue: QueueId, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        self.joins.next += 1;
        link.last_rejection = Some(self.joins.next);
        if self.unrouted.has_line(queue) {
            let rejection = (connection, self.joins.next);
            self.joins.rejections.insert(rejection, Vec::new());
            self.unrouted.note_rejection(queue, rejection);
        }
    }

    /// Its letters are on their way.
    pub(super) fn rejection_routed(&mut self, rejection: Rejection) {
        let joins = self.joins.rejections.remove(&rejection).expect("a rejection leaves its line once");
        joins.into_iter().for_each(|join| self.join_behind(rejection.1, join));
    }

    /// Answers once all that the connection has done so far is durable.
    pub(super) fn join(&mut self, join: Join) {
        match self.links.get(&join.connection()).and_then(|link| link.last_rejection) {
            Some(last) => self.join_behind(last, join),
            None => self.joined(join),
        }
    }

    /// Later rejections than this number are not waited for.
    fn join_behind(&mut self, number: u64, join: Join) {
        if let Some(joins) = self.joins.behind_last((join.connection(), number)) {
            joins.push(join);
        } else {
            let shards: u16 = narrow(self.output.remote.len(), "shards are numbered with 16 bits");
            let ticket = Ticket::new(self.index, self.letters.open(shards.into(), Some(Owed::Join(join, number))));
            (0..shards).for_each(|shard| self.forward(shard, Envelope::Barrier(ticket)));
        }
    }

    /// The letters of its connection's rejections up to this number have arrived.
    pub(super) fn followed(&mut self, join: Join, number: u64) {
        if let Some(link) = self.links.get_mut(&join.connection()) {
            link.last_rejection.take_if(|last| *last == number);
        }
        self.joined(join);
    }

    /// All that the answer speaks of is in the log, or in this turn's batch.
    fn joined(&mut self, join: Join) {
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
