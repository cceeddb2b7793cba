//! The numbers of queues, where everybody sees them.

use crate::model::entity::Queue;
use crate::model::ids::Timestamp;
use crate::model::statistics::{QueueNumber, QuorumNumber, StreamNumber};
use crate::queue::Tally;

use super::{OwnedQueue, OwnedStream};

/// Blocks of messages that are looked at in any case to count the messages of each priority. More of them are paid for by
/// the messages that came and went since: of a queue that rests, the counts may be off by one in 256.
const BLOCKS_MIN: u64 = 64;

/// Lets everybody see the queue's numbers.
pub(super) fn publish(owned: &OwnedQueue, now: Timestamp) {
    use QueueNumber as Number;
    let OwnedQueue { machine, definition, .. } = owned;
    let numbers = &definition.statistics.numbers;
    let (counts, tally) = (machine.counts(), machine.tally());
    numbers.note_consumers_ready(machine.has_waiting_consumer(), now);
    let head_arrived = match (machine.head_arrival(), numbers.get(Number::HeadArrived)) {
        (Some(arrival), _) => now.0 - arrival.age_ms(now).min(now.0),
        (None, _) if counts.ready == 0 => 0,
        // It is from before the start, and not read yet. Without any age no alert would tell of a queue that nobody reads.
        (None, 0) => now.0,
        (None, earlier) => earlier,
    };
    let head_timestamp = machine.head_timestamp(Some(numbers.get(Number::HeadTimestamp)).filter(|it| *it != 0));
    for (number, value) in [
        (Number::Used, now.0),
        (Number::Ready, counts.ready),
        (Number::Unacked, counts.unacked),
        (Number::Consumers, counts.consumers),
        (Number::ReadyBytes, counts.ready_bytes),
        (Number::UnackedBytes, counts.unacked_bytes),
        (Number::HeadArrived, head_arrived),
        (Number::HeadTimestamp, head_timestamp.unwrap_or_default()),
    ] {
        numbers.set(number, value);
    }
    publish_storage(owned);
    publish_counters(definition, tally);
    if machine.options().quorum.is_some() {
        publish_quorum(owned);
    }
}

/// Lets everybody see where the queue's messages are.
pub(super) fn publish_storage(owned: &OwnedQueue) {
    let stored = owned.machine.stored();
    for (number, value) in [
        (QueueNumber::Persistent, if owned.definition.durable { stored.persistent } else { 0 }),
        (QueueNumber::Cold, stored.cold),
        (QueueNumber::ColdUnacked, stored.cold_unacked),
        (QueueNumber::ColdBytes, stored.cold_bytes),
        (QueueNumber::Memory, owned.held),
    ] {
        owned.definition.statistics.numbers.set(number, value);
    }
}

/// Lets everybody see what only quorum queues have.
fn publish_quorum(owned: &OwnedQueue) {
    use QuorumNumber as Number;
    let OwnedQueue { machine, definition, .. } = owned;
    let (counts, quorum, tally) = (machine.counts(), machine.quorum_counts(), machine.tally());
    definition.statistics.numbers.set(QueueNumber::Parked, counts.delayed + counts.dead);
    definition.statistics.numbers.set(QueueNumber::ParkedBytes, counts.delayed_bytes + counts.dead_bytes);
    let record = definition.statistics.quorum.get_or_init(Box::default);
    for (number, value) in [
        (Number::Returned, quorum.returned),
        (Number::Delayed, counts.delayed),
        (Number::Dead, counts.dead),
        (Number::DeadBytes, counts.dead_bytes),
        (Number::NextDelayedAt, quorum.next_due.map_or(0, |due| due.0)),
        (Number::LastDelayedAt, quorum.last_due.map_or(0, |due| due.0)),
        (Number::LastIndex, quorum.last_index),
        (Number::GoneThrough, quorum.gone_through),
    ] {
        record.numbers.set(number, value);
    }
    let delivered = tally.delivered + tally.delivered_auto_ack + tally.got + tally.got_auto_ack;
    let moved = tally.published + delivered;
    let since = moved - record.numbers.get(Number::MovedAtCount);
    if let Some(by_priority) = machine.by_priority(since.max(BLOCKS_MIN)) {
        record.set_by_priority(&by_priority);
        record.numbers.set(Number::MovedAtCount, moved);
    }
    record.set_first_consumer(machine.first_consumer());
}

/// Lets everybody see what the queue has counted.
pub(super) fn publish_counters(definition: &Queue, tally: &Tally) {
    use QueueNumber as Number;
    let numbers = &definition.statistics.numbers;
    for (number, value) in [
        (Number::Published, tally.published),
        (Number::Delivered, tally.delivered),
        (Number::DeliveredAutoAck, tally.delivered_auto_ack),
        (Number::Got, tally.got),
        (Number::GotAutoAck, tally.got_auto_ack),
        (Number::GetEmpty, tally.get_empty),
        (Number::Redelivered, tally.redelivered),
        (Number::Acked, tally.acked),
        (Number::ExpiredDiscarded, tally.expired_discarded),
        (Number::DroppedDiscarded, tally.dropped_discarded),
        (Number::RejectedDiscarded, tally.rejected_discarded),
        (Number::Refused, tally.refused),
        (Number::ExpiredDeadLettered, tally.expired_dead_lettered),
        (Number::DroppedDeadLettered, tally.dropped_dead_lettered),
        (Number::RejectedDeadLettered, tally.rejected_dead_lettered),
        (Number::PoisonDiscarded, tally.poison_discarded),
        (Number::PoisonDeadLettered, tally.poison_dead_lettered),
        (Number::LettersArrived, tally.letters_arrived),
        (Number::DeliveredSingly, tally.delivered_singly),
    ] {
        numbers.set(number, value);
    }
    definition.statistics.in_queue.set(&tally.in_queue);
    definition.statistics.processing.set(&tally.processing);
}

/// Lets everybody see a stream's numbers.
pub(super) fn publish_stream(owned: &OwnedStream, now: Timestamp) {
    use QueueNumber as Number;
    let OwnedStream { machine, definition, .. } = owned;
    let (counts, (first, end)) = (machine.counts(), machine.offsets());
    for (number, value) in [
        (Number::Used, now.0),
        (Number::Ready, counts.ready),
        (Number::ReadyBytes, counts.ready_bytes),
        (Number::Consumers, counts.consumers),
        (Number::Persistent, counts.ready),
        (Number::Memory, owned.held),
    ] {
        definition.statistics.numbers.set(number, value);
    }
    publish_counters(definition, machine.tally());
    let stream = definition.statistics.stream.get_or_init(Box::default);
    for (number, value) in [
        (StreamNumber::First, first),
        (StreamNumber::End, end),
        (StreamNumber::LastChunk, machine.last_chunk()),
        (StreamNumber::Segments, machine.segments() as u64),
        (StreamNumber::Lag, machine.lag()),
    ] {
        stream.set(number, value);
    }
}
