//! What the broker says of streams, as frames.

use std::ops::Range;

use super::super::wire::{RESPONSE, code, frame, key, put_count, put_delivery, put_string};
use super::{Asked, Connection, Joining, Publisher, State, Subscription};
use crate::model::names::QueueName;
use crate::model::statistics::{StreamPublisher, StreamTotal};
use crate::model::stream::{Address, ChunkDelivery, ChunkStatistics, Handle, StreamAnswer, StreamEvent, StreamRefusal};

impl Connection {
    pub(super) fn stream_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Answer { number, answer } => self.answer(number, answer),
            StreamEvent::Confirmed { publisher, .. } | StreamEvent::Lost { publisher, .. }
                if self.is_replaced(publisher) => {}
            StreamEvent::Activity { subscription, .. } | StreamEvent::Overdue { subscription }
                if !self.has(subscription) => {}
            StreamEvent::Confirmed { publisher: Handle { id: publisher, .. }, ids, .. } => {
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
            StreamEvent::Lost { publisher, ids, .. } => self.refuse_messages(publisher.id, &ids, code::NO_PUBLISHER),
            StreamEvent::Chunk { subscription, chunk, cost } => self.deliver(subscription, &chunk, cost),
            StreamEvent::Nodes(nodes) => self.nodes = Some(nodes),
            StreamEvent::Placed { .. } | StreamEvent::Referred { .. } => {}
            StreamEvent::Activity { subscription: Handle { id: subscription, .. }, is_active } => {
                let update = self.next_update;
                self.next_update = self.next_update.wrapping_add(1);
                self.subscriptions.get_mut(&subscription).expect("it is still there").updates.push(update);
                if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
                    (shown.is_active, shown.is_asked) = (is_active, true);
                }
                self.output.append(|out| {
                    frame(out, key::CONSUMER_UPDATE, 1, |out| {
                        out.extend_from_slice(&update.to_be_bytes());
                        out.extend_from_slice(&[subscription, is_active.into()]);
                    });
                });
            }
            StreamEvent::Overdue { subscription: Handle { id: subscription, .. } } => {
                self.record.streams.lock().readers.remove(&subscription);
                self.reason = Some(format!("no answer to an update of subscription {subscription}"));
                // Without a word: after a `Close` the Java client never connects again.
                self.state = State::Closed;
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

    /// Whether the client has given a publisher's number to another. Until then it hears of what one had sent whose stream is gone.
    fn is_replaced(&self, publisher: Handle) -> bool {
        let joins = self.asked.as_ref().and_then(|(_, asked)| asked.joins.as_ref());
        matches!(joins, Some((id, Joining::Publisher { .. })) if *id == publisher.id)
            || self.publishers.get(&publisher.id).is_some_and(|there| there.serial != publisher.serial)
    }

    /// Whether a subscription is still there: something may have been on its way when the client was told that it has ended.
    fn has(&self, subscription: Handle) -> bool {
        self.subscriptions.get(&subscription.id).is_some_and(|there| there.consumer.serial == subscription.serial)
    }

    fn deliver(&mut self, handle: Handle, chunk: &ChunkDelivery, cost: usize) {
        self.delivered += cost;
        if !self.has(handle) {
            return;
        }
        let subscription = handle.id;
        let messages = u64::from(chunk.messages);
        self.record.stream_totals.add_shared(StreamTotal::Delivered, messages);
        if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
            shown.consumed += messages;
            shown.credits -= 1;
            shown.offset = chunk.first + messages - 1;
        }
        put_delivery(&mut self.output, subscription, self.deliver_version, chunk);
    }

    pub(super) fn answer(&mut self, number: u32, answer: StreamAnswer) {
        let asked = self.asked.take_if(|(asked, _)| *asked == number);
        let Some((_, Asked { key, correlation, joins })) = asked else { return };
        let command = (key, correlation);
        match answer {
            StreamAnswer::Done => self.done(command),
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
                        self.publishers.insert(publisher, Publisher { serial: number, id, stream, reference });
                    }
                    Some((subscription, Joining::Subscription { consumer, reader, charge })) => {
                        self.record.streams.lock().readers.insert(subscription, *reader);
                        self.subscriptions
                            .insert(subscription, Subscription { id, consumer, charge, updates: Vec::new() });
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

    /// Where publishers are to go, then where readers are. Each node serves both: unless nodes have addresses that clients are
    /// to be told, they stay where they are, also behind a load balancer. Those that insist on a replica find one.
    fn places(&self) -> (Vec<Address>, Range<u16>) {
        let nodes = self.settings.nodes.as_ref().map(|nodes| nodes.load_full()).or_else(|| self.nodes.clone());
        let Some(nodes) = nodes else { return (vec![self.address.clone()], 0..0) };
        let told = if self.record.facts.lock().tls.is_some() { &nodes.tls } else { &nodes.plain };
        match u16::try_from(told.len()) {
            Ok(count @ 2..) => (told.clone(), 1..count),
            _ => (vec![self.address.clone()], 0..1),
        }
    }

    /// Tells where streams are: all of them at the same nodes.
    fn tell_found(&mut self, (key, correlation): (u16, u32), found: &[(QueueName, Option<StreamRefusal>)]) {
        const NOBODY: u16 = u16::MAX;
        let is_any_there = found.iter().any(|(_, refusal)| refusal.is_none());
        let (nodes, replicas) = if is_any_there { self.places() } else { (Vec::new(), 0..0) };
        self.output.append(|out| {
            frame(out, key | RESPONSE, 1, |out| {
                out.extend_from_slice(&correlation.to_be_bytes());
                put_count(out, nodes.len());
                for (number, (host, port)) in (0u16..).zip(&nodes) {
                    out.extend_from_slice(&number.to_be_bytes());
                    put_string(out, host);
                    out.extend_from_slice(&u32::from(*port).to_be_bytes());
                }
                put_count(out, found.len());
                for (stream, refusal) in found {
                    put_string(out, stream.as_str());
                    let (code, leader, replicas) = match refusal {
                        None => (code::OK, 0, replicas.clone()),
                        Some(refusal) => (code_of(*refusal), NOBODY, 0..0),
                    };
                    out.extend_from_slice(&code.to_be_bytes());
                    out.extend_from_slice(&leader.to_be_bytes());
                    put_count(out, replicas.len());
                    replicas.for_each(|replica| out.extend_from_slice(&replica.to_be_bytes()));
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
