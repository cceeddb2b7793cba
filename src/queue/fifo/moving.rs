//! Messages that operators move elsewhere. On their way they are unacknowledged, so that nobody else gets them and they come
//! back if they do not arrive.

use std::sync::Arc;

use super::super::ready::TakenAt;
use super::super::unacked::{Hold, Unacked};
use super::super::{DeathHistory, Effect};
use super::{Fifo, NEVER};
use crate::model::browse::Home;
use crate::model::ids::{ConsumerId, Timestamp};
use crate::model::message::Message;

/// What is at the place of a message that is to be moved.
#[derive(Clone, Debug)]
pub enum Lifted {
    /// It is held until its holder settles it.
    Message { message: Message, deaths: Option<Arc<DeathHistory>>, has_record: bool },
    /// It is in the log only: to be asked again after the next `Loaded`.
    Later,
    /// It has left the queue.
    Gone,
}

impl Fifo {
    /// Takes the message from the place where a look found it, and holds it for `holder`. That is no delivery: it is not
    /// counted as one, and after a restart nothing says that anybody had it.
    pub fn lift(&mut self, now: Timestamp, holder: ConsumerId, home: Home, effects: &mut Vec<Effect>) -> Lifted {
        if self.finished {
            return Lifted::Gone;
        }
        self.renew_lease(now);
        let came_back = self.ready.has_come_back(home);
        match self.ready.take_at(home, effects) {
            TakenAt::Entry(mut entry) => {
                self.records.unrecord(home.index, &mut entry.message);
                let has_record = self.records.is_logged(&entry.message);
                let lifted =
                    Lifted::Message { message: entry.message.clone(), deaths: entry.deaths.clone(), has_record };
                let slot = self.consumers.getter(holder, None);
                self.hold(now, slot, home.index, entry, Hold::Lifted { came_back });
                lifted
            }
            TakenAt::Later => {
                self.request_loads(effects);
                Lifted::Later
            }
            TakenAt::Gone => Lifted::Gone,
        }
    }

    /// Puts a message back to where it was lifted from, if `holder` still has it. Whether that is done; else it is to be tried
    /// again after the next `Loaded`. Consumers hear of the message with the next `Tick`.
    pub fn put_back(&mut self, holder: ConsumerId, home: Home, effects: &mut Vec<Effect>) -> bool {
        let Some(slot) = self.consumers.find(holder) else { return true };
        if !self.ready.has_room_at(home) {
            self.request_loads(effects);
            return false;
        }
        if let Some(Unacked { entry, hold, .. }) = self.unacked.remove(home.index, slot) {
            self.consumers.settled(slot, 1);
            let redelivered = home.redelivered || hold == Hold::Lifted { came_back: true };
            self.ready.put_back(Home { redelivered, ..home }, entry, &mut self.records);
            // There may be too many now.
            self.untrimmed = true;
        }
        if self.unacked.is_empty() {
            self.next_timeout = NEVER;
        }
        true
    }
}
