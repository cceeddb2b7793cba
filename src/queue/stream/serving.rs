//! Readers get what follows for them. All that takes time here is counted as work, in deliveries, and moves a reader on: so a round
//! can be cut short anywhere, and one in which nobody can take anything costs nothing and ends.

use super::chunk::{BYTES_AS_ONE, Content};
use super::filter::effort_of;
use super::reader::{Pace, Place, Reader};
use super::{AckMode, Chunk, Effect, Gate, Stream};
use crate::model::ids::MessageIndex;
use crate::model::request::Delivery;
use crate::model::stream::StreamEvent;

/// What has come of a reader's visit to a chunk.
struct Visit {
    work: usize,
    /// It has all that it wants of it.
    is_done: bool,
}

impl Stream {
    /// Hands every reader what it can take of what is in memory, in turns, until that is as much work as `left`, which it is taken off.
    /// Whether all have what they can take: otherwise it is to be called again. To be called at the end of each turn, whatever the stream was
    /// told: nothing else hands out messages to clients of AMQP.
    pub fn serve_round(&mut self, left: &mut usize, gate: &mut impl Gate, effects: &mut Vec<Effect>) -> bool {
        let mut turns = self.readers.len();
        self.unserved = None;
        while turns > 0 && *left > 0 {
            turns -= 1;
            self.served = (self.served + 1) % self.readers.len();
            *left = left.saturating_sub(self.serve(self.served, *left, gate, effects));
        }
        // The next round begins with it, or those before it would take each read that ends.
        if let Some(place) = self.unserved.filter(|_| turns == 0) {
            self.served = place + self.readers.len() - 1;
        }
        self.trim_loaded();
        *left > 0 || self.readers.is_empty()
    }

    /// Hands a reader what follows for it, as far as it can take that and memory has it, until that is about so much work. The only place
    /// where that happens. How much work it was.
    pub(super) fn serve(
        &mut self,
        place: usize,
        most: usize,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> usize {
        if let Place::Since(time) = self.readers[place].place {
            self.look_for(place, time);
        }
        let mut work = 0;
        while work < most
            && self.readers[place].has_room()
            && let Some(next) = self.readers[place].offset()
            && next < self.end
        {
            // What it wanted first has gone.
            let next = next.max(self.first);
            if let Some(referred) = self.refer(place, next, gate) {
                return work + referred;
            }
            // Nor is anything read for it then: that may be forgotten again at once, and read again and again.
            if !admits(&self.readers[place], next, gate) {
                break;
            }
            let Some(chunk) = self.find(next) else {
                if !self.want(next) {
                    self.unserved.get_or_insert(place);
                }
                break;
            };
            let reader = &mut self.readers[place];
            let next = if matches!(reader.place, Place::ChunkOf(_)) { chunk.first().max(self.first) } else { next };
            reader.place = Place::At(next);
            let visit = match reader.pace {
                Pace::Messages { .. } => self.hand_out(place, &chunk, most - work, gate, effects),
                Pace::Chunks { .. } => self.hand_over(place, &chunk, gate),
            };
            work += visit.work;
            if !visit.is_done {
                break;
            }
            work += chunk.effort();
            self.readers[place].place = Place::At(chunk.end());
            self.read_ahead(chunk.end());
        }
        work
    }

    /// Hands a consumer messages of a chunk, from where it stands.
    fn hand_out(
        &mut self,
        place: usize,
        chunk: &Chunk,
        most: usize,
        gate: &mut impl Gate,
        effects: &mut Vec<Effect>,
    ) -> Visit {
        let reader = &mut self.readers[place];
        let (consumer, mut work) = (reader.id, 0);
        if let (Some(filter), Content::Packed(packed)) = (&reader.filter, chunk.content()) {
            work += filter.effort(packed);
        }
        if reader.filter.as_ref().is_some_and(|filter| !filter.may_want_messages(chunk)) {
            return Visit { work, is_done: true };
        }
        let start = reader.offset().unwrap_or_else(|| chunk.first());
        for (offset, message, making) in chunk.made_from(self.name.as_str(), start) {
            let cost = message.cost();
            work += making + reader.filter.as_ref().map_or(0, |_| effort_of(&message));
            if reader.filter.as_ref().is_none_or(|filter| filter.wants_of(chunk, &message)) {
                if !gate.admits_copy(consumer, cost) {
                    (reader.place, reader.refused) = (Place::At(offset), (offset, cost));
                    return Visit { work, is_done: false };
                }
                gate.spend(consumer, cost, AckMode::Manual);
                if let Pace::Messages { unsettled, .. } = &mut reader.pace {
                    *unsettled += 1;
                }
                effects.push(Effect::Deliver(Delivery {
                    consumer,
                    index: MessageIndex(offset + 1),
                    cost,
                    redelivered: false,
                    durably: true,
                    is_of_stream: true,
                    message: message.into_owned(),
                }));
                self.tally.delivered += 1;
                self.tally.delivered_singly += 1;
            }
            work += 1 + cost / BYTES_AS_ONE;
            reader.place = Place::At(offset + 1);
            // Before the next one is made for nothing.
            if (work >= most || !reader.has_room()) && offset + 1 < chunk.end() {
                return Visit { work, is_done: false };
            }
        }
        Visit { work, is_done: true }
    }

    /// Hands a reader of the stream protocol a whole chunk, unless it wants nothing of it.
    fn hand_over(&mut self, place: usize, chunk: &Chunk, gate: &mut impl Gate) -> Visit {
        let (last_chunk, is_recent) = (self.last_chunk(), chunk.first() >= self.recent_first());
        let reader = &mut self.readers[place];
        let work = match (&reader.filter, chunk.content()) {
            (Some(_), Content::Messages(messages)) => messages.iter().map(effort_of).sum(),
            (Some(filter), Content::Packed(packed)) => filter.effort(packed),
            (None, _) => 0,
        };
        let Pace::Chunks { subscription, credit, .. } = &mut reader.pace else { unreachable!("it takes chunks") };
        if reader.filter.as_ref().is_none_or(|filter| filter.may_want(chunk)) {
            let before = chunk.memory();
            let delivery = chunk.delivery(last_chunk);
            // It may have been put into another form.
            *(if is_recent { &mut self.recent_memory } else { &mut self.loaded_memory }) += chunk.memory() - before;
            if !gate.admits_copy(reader.id, delivery.cost()) {
                reader.refused = (reader.offset().unwrap_or_else(|| chunk.first()), delivery.cost());
                return Visit { work, is_done: false };
            }
            gate.spend(reader.id, delivery.cost(), AckMode::Automatic);
            *credit -= 1;
            self.tally.delivered += chunk.end() - chunk.first();
            let event = StreamEvent::Chunk { subscription: *subscription, cost: delivery.cost(), chunk: delivery };
            self.told.push((reader.id.connection, event));
        }
        Visit { work, is_done: true }
    }
}

/// Whether a reader's connection takes the delivery with an offset, as far as it is known what that is.
fn admits(reader: &Reader, next: u64, gate: &mut impl Gate) -> bool {
    gate.admits_copy(reader.id, if reader.refused.0 == next { reader.refused.1 } else { 0 })
}
