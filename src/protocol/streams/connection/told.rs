//! What the broker says of streams, as frames.

use super::super::wire::{RESPONSE, code, frame, key, put_count, put_string};
use super::{Asked, Connection, Joining, Publisher, Subscription};
use crate::model::ids::Timestamp;
use crate::model::names::QueueName;
use crate::model::statistics::{StreamPublisher, StreamTotal};
use crate::model::stream::{ChunkDelivery, ChunkStatistics, StreamAnswer, StreamEvent, StreamRefusal};

impl Connection {
    pub(super) fn stream_event(&mut self, event: StreamEvent, now: Timestamp) {
        match event {
            StreamEvent::Answer { number, answer } => self.answer(number, answer),
            StreamEvent::Confirmed { publisher, ids } => {
                self.record.stream_totals.add_shared(StreamTotal::Confirmed, ids.len() as u64);
                if let Some(shown) = self.record.streams.lock().publishers.get_mut(&publisher) {
                    shown.confirmed += ids.len() as u64;
                }
                self.output.append(|out| {
                    frame(out, key::PUBLISH_CONFIRM, 1, |out| {
                        out.push(publisher);
                        put_count(out, ids.len());
                        ids.iter().for_each(|id| out.extend_from_slice(&id.to_be_bytes()));
                    });
                });
            }
            StreamEvent::Lost { publisher, ids } => self.refuse_messages(publisher, &ids, code::NO_PUBLISHER),
            StreamEvent::Chunk { subscription, chunk } => self.deliver(subscription, &chunk),
            StreamEvent::Activity { subscription, is_active } => {
                let update = self.next_update;
                self.next_update = self.next_update.wrapping_add(1);
                self.updates.insert(update, subscription);
                if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
                    shown.is_active = is_active;
                }
                self.output.append(|out| {
                    frame(out, key::CONSUMER_UPDATE, 1, |out| {
                        out.extend_from_slice(&update.to_be_bytes());
                        out.extend_from_slice(&[subscription, is_active.into()]);
                    });
                });
            }
            StreamEvent::Overdue { subscription } => {
                self.reason = Some(format!("no answer to an update of subscription {subscription}"));
                self.say_goodbye(code::STREAM_NOT_AVAILABLE, "no answer to a consumer update", now);
            }
            StreamEvent::Gone { stream, id } => {
                self.publishers.retain(|_, publisher| publisher.id != id);
                self.subscriptions.retain(|_, subscription| subscription.id != id);
                let mut shown = self.record.streams.lock();
                shown.publishers.retain(|publisher, _| self.publishers.contains_key(publisher));
                shown.readers.retain(|subscription, _| self.subscriptions.contains_key(subscription));
                drop(shown);
                self.output.append(|out| {
                    frame(out, key::METADATA_UPDATE, 1, |out| {
                        out.extend_from_slice(&code::STREAM_NOT_AVAILABLE.to_be_bytes());
                        put_string(out, stream.as_str());
                    });
                });
            }
        }
    }

    fn deliver(&mut self, subscription: u8, chunk: &ChunkDelivery) {
        let length = chunk.length();
        self.delivered += length;
        self.record.stream_totals.add_shared(StreamTotal::Delivered, chunk.messages.into());
        if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
            shown.consumed += u64::from(chunk.messages);
            shown.credits -= 1;
            shown.offset = chunk.first + u64::from(chunk.messages) - 1;
        }
        let version = if self.delivers_committed { 2u16 } else { 1 };
        let front = 4 + 1 + if version == 2 { 8 } else { 0 } + CHUNK_FRONT;
        self.output.append(|out| {
            out.extend_from_slice(&u32::try_from(front + length).unwrap_or(u32::MAX).to_be_bytes());
            out.extend_from_slice(&key::DELIVER.to_be_bytes());
            out.extend_from_slice(&version.to_be_bytes());
            out.push(subscription);
            if version == 2 {
                out.extend_from_slice(&chunk.first.to_be_bytes());
            }
            put_chunk_front(out, chunk, length);
        });
        chunk.pieces.iter().for_each(|piece| self.output.append_shared(piece));
    }

    pub(super) fn answer(&mut self, number: u32, answer: StreamAnswer) {
        let asked = self.asked.take_if(|(asked, _)| *asked == number);
        let Some((_, Asked { key, correlation, joins })) = asked else { return };
        let command = (key, correlation);
        match answer {
            StreamAnswer::Done => self.respond(command, code::OK, |_| {}),
            StreamAnswer::Joined(id) => {
                match joins {
                    Some((publisher, Joining::Publisher { stream, reference })) => {
                        let shown = StreamPublisher {
                            stream: stream.clone(),
                            reference: reference.clone(),
                            published: 0,
                            confirmed: 0,
                            errored: 0,
                        };
                        self.record.streams.lock().publishers.insert(publisher, shown);
                        self.publishers.insert(publisher, Publisher { id, stream, reference });
                    }
                    Some((subscription, Joining::Subscription { consumer, reader })) => {
                        self.record.streams.lock().readers.insert(subscription, *reader);
                        self.subscriptions.insert(subscription, Subscription { id, consumer });
                    }
                    None => {}
                }
                self.respond(command, code::OK, |_| {});
            }
            StreamAnswer::Number(number) => self.respond(command, code::OK, |out| {
                if key == key::RESOLVE_OFFSET_SPEC {
                    out.extend_from_slice(&4u16.to_be_bytes());
                }
                out.extend_from_slice(&number.to_be_bytes());
            }),
            StreamAnswer::Names(names) => self.respond(command, code::OK, |out| {
                put_count(out, names.len());
                names.iter().for_each(|name| put_string(out, name));
            }),
            StreamAnswer::Found(found) => self.tell_found(command, &found),
            StreamAnswer::Statistics(statistics) => {
                self.respond(command, code::OK, |out| put_statistics(out, &statistics))
            }
            StreamAnswer::Refused(refusal) => {
                let rest: &[u8] = match key {
                    key::QUERY_OFFSET | key::QUERY_PUBLISHER_SEQUENCE => &[0; 8],
                    key::RESOLVE_OFFSET_SPEC => &[0, 4, 0, 0, 0, 0, 0, 0, 0, 0],
                    key::ROUTE | key::PARTITIONS | key::STREAM_STATS => &[0; 4],
                    _ => &[],
                };
                self.respond(command, code_of(refusal), |out| out.extend_from_slice(rest));
            }
        }
    }

    /// Where streams are: all at the node that was asked, for publishers and for readers. Each node serves both, so clients stay
    /// where they are, also behind a load balancer.
    fn tell_found(&mut self, (key, correlation): (u16, u32), found: &[(QueueName, Result<(), StreamRefusal>)]) {
        const NOBODY: u16 = u16::MAX;
        let (host, port) = self.address.clone();
        let is_any_there = found.iter().any(|(_, found)| found.is_ok());
        self.output.append(|out| {
            frame(out, key | RESPONSE, 1, |out| {
                out.extend_from_slice(&correlation.to_be_bytes());
                put_count(out, is_any_there.into());
                if is_any_there {
                    out.extend_from_slice(&0u16.to_be_bytes());
                    put_string(out, &host);
                    out.extend_from_slice(&u32::from(port).to_be_bytes());
                }
                put_count(out, found.len());
                for (stream, found) in found {
                    put_string(out, stream.as_str());
                    let (code, leader) = found.map_or_else(|refusal| (code_of(refusal), NOBODY), |()| (code::OK, 0));
                    out.extend_from_slice(&code.to_be_bytes());
                    out.extend_from_slice(&leader.to_be_bytes());
                    let is_replica = found.is_ok() && self.settings.is_replicated;
                    put_count(out, is_replica.into());
                    if is_replica {
                        out.extend_from_slice(&leader.to_be_bytes());
                    }
                }
            });
        });
    }
}

fn code_of(refusal: StreamRefusal) -> u16 {
    match refusal {
        StreamRefusal::NoStream => code::NO_STREAM,
        StreamRefusal::Exists => code::STREAM_EXISTS,
        StreamRefusal::NotAllowed => code::ACCESS_REFUSED,
        StreamRefusal::Precondition => code::PRECONDITION_FAILED,
        StreamRefusal::NoOffset => code::NO_OFFSET,
    }
}

/// Bytes of a chunk before its entries.
const CHUNK_FRONT: usize = 48;

fn put_chunk_front(out: &mut Vec<u8>, chunk: &ChunkDelivery, length: usize) {
    /// Magic 5, version 0; user data.
    const KIND: [u8; 2] = [0x50, 0];
    out.extend_from_slice(&KIND);
    out.extend_from_slice(&chunk.count.to_be_bytes());
    out.extend_from_slice(&chunk.messages.to_be_bytes());
    out.extend_from_slice(&chunk.time.0.to_be_bytes());
    // The epoch: one node leads all streams.
    out.extend_from_slice(&1u64.to_be_bytes());
    out.extend_from_slice(&chunk.first.to_be_bytes());
    out.extend_from_slice(&chunk.checksum.to_be_bytes());
    out.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    // Neither a trailer nor a filter follows.
    out.extend_from_slice(&[0; 8]);
}

fn put_statistics(out: &mut Vec<u8>, statistics: &ChunkStatistics) {
    let numbers = [
        ("committed_chunk_id", statistics.last_chunk),
        ("committed_offset", statistics.last),
        ("first_chunk_id", statistics.first),
        ("last_chunk_id", statistics.last_chunk),
    ];
    put_count(out, numbers.len());
    for (name, number) in numbers {
        put_string(out, name);
        out.extend_from_slice(&number.map_or(-1, |number| i64::try_from(number).unwrap_or(i64::MAX)).to_be_bytes());
    }
}
