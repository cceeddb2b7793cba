//! What a client asks for on a connection that is open, as requests to the broker. Where a function returns none, the connection ends.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use super::super::publish;
use super::super::wire::{COMMANDS, Fields, RESPONSE, code, frame, key, put_count};
use super::{Asked, Connection, Joining, Joins, NAME_MAX, Publisher, State, Subscription, table_of};
use crate::model::ids::{ConsumerId, QueueId, Timestamp};
use crate::model::names::{ExchangeName, QueueName, RoutingKey, without_line_ends};
use crate::model::request::Request;
use crate::model::statistics::{StreamReader, StreamTotal};
use crate::model::stream::{
    Append, GroupMember, Handle, OffsetSpec, ROUTINE, ReadRequest, StreamAsk, StreamOrder, StreamQuestion,
};
use crate::model::table::{ARGUMENTS_MAX, FieldTable, FieldValue};

/// Bytes of what a reader says of itself: its name, and the values that it wants.
const PROPERTIES_MAX: usize = 8 * 1024;
/// Bytes of memory that a stream needs for a member of a group, if it is the only one.
const MEMBER_BYTES: usize = 1024;
/// Streams that one `Metadata` may ask for, unless a super stream may have more: three bytes of it take a hundred until it is answered.
const FOUND_MAX: usize = 10_000;

impl Connection {
    pub(super) fn command(
        &mut self,
        (key, version): (u16, u16),
        mut fields: Fields<'_>,
        now: Timestamp,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        if matches!(key, key::PUBLISH | key::CREDIT | key::STORE_OFFSET) {
            return self.unanswered((key, version), fields, now, requests);
        }
        let command = (key, fields.long()?);
        if key == key::CONSUMER_UPDATE | RESPONSE && version == 1 {
            let _ = fields.short()?;
            let from = if fields.0.is_empty() { None } else { fields.offset() };
            return self.updated(command.1, from, requests);
        }
        if version != 1 {
            return None;
        }
        match key {
            key::CLOSE => self.answer_end(command, requests),
            key::SASL_AUTHENTICATE => return self.authenticate_again(command, fields, now, requests),
            key::EXCHANGE_COMMAND_VERSIONS => {
                let theirs = fields.array(|fields| Some((fields.short()?, fields.short()?, fields.short()?)))?;
                let reads_second = theirs.iter().any(|(key, _, most)| (*key, *most) == (key::DELIVER, 2));
                self.deliver_version = if reads_second { 2 } else { 1 };
                self.respond(command, code::OK, |out| {
                    put_count(out, COMMANDS.len());
                    for (key, least, most) in COMMANDS {
                        [key, least, most].iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
                    }
                });
            }
            key::DECLARE_PUBLISHER => return self.declare_publisher(command, fields, requests),
            key::DELETE_PUBLISHER => self.delete_publisher(command, fields.octet()?, requests),
            key::SUBSCRIBE if self.next_serial == u32::MAX => {
                let why = "it has had as many subscriptions as can be numbered";
                (self.reason, self.state) = (Some(why.to_owned()), State::Closed);
            }
            key::SUBSCRIBE => return self.subscribe(command, fields, requests),
            key::UNSUBSCRIBE => self.unsubscribe(command, fields.octet()?, requests),
            key::METADATA if Fields(fields.0).long()? as usize > FOUND_MAX.max(self.settings.partitions_max) => {
                self.refuse(code::PRECONDITION_FAILED, "metadata of too many streams are asked for at once", now);
            }
            _ => {
                let ask = self.named(command, fields)?;
                self.is_tired = true;
                if let Some(ask) = ask {
                    self.ask(Some((command, None)), ask, requests);
                }
            }
        }
        Some(())
    }

    /// Commands that have no answer.
    fn unanswered(
        &mut self,
        (key, version): (u16, u16),
        mut fields: Fields<'_>,
        now: Timestamp,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        match (key, version) {
            (key::PUBLISH, 1 | 2) => {
                self.publish(fields, version, requests).map(|()| self.recheck_if_due(now, requests))
            }
            (key::CREDIT, 1) => {
                let (subscription, credit) = (fields.octet()?, fields.short()?.cast_signed());
                self.credit(subscription, credit, requests)
            }
            (key::STORE_OFFSET, 1) => {
                let (reference, stream, offset) = (fields.string()?, fields.string()?, fields.long_long()?);
                if reference.len() <= NAME_MAX {
                    let (stream, reference) = (QueueName::new(stream), reference.into());
                    self.has_written = true;
                    self.ask(None, StreamAsk::StoreOffset { stream, reference, offset }, requests);
                }
                Some(())
            }
            _ => None,
        }
    }

    fn delete_publisher(&mut self, command: (u16, u32), publisher: u8, requests: &mut Vec<Request>) {
        let Some(Publisher { id, .. }) = self.publishers.remove(&publisher) else {
            return self.respond(command, code::NO_PUBLISHER, |_| {});
        };
        self.record.streams.lock().publishers.remove(&publisher);
        order(id, StreamOrder::DeletePublisher { publisher }, requests);
        self.answer_end(command, requests);
    }

    fn unsubscribe(&mut self, command: (u16, u32), subscription: u8, requests: &mut Vec<Request>) {
        let Some(Subscription { id, consumer, .. }) = self.subscriptions.remove(&subscription) else {
            return self.respond(command, code::NO_SUBSCRIPTION, |_| {});
        };
        self.record.streams.lock().readers.remove(&subscription);
        order(id, StreamOrder::Unsubscribe { consumer }, requests);
        self.answer_end(command, requests);
    }

    /// Answers the end of a publisher, a subscription or the connection once all is there that was written before: whoever takes over
    /// asks for the last number or offset next, perhaps another node.
    fn answer_end(&mut self, command: (u16, u32), requests: &mut Vec<Request>) {
        if mem::take(&mut self.has_written) {
            self.ask(Some((command, None)), StreamAsk::Flush, requests);
        } else {
            self.done(command);
        }
    }

    pub(super) fn done(&mut self, command: (u16, u32)) {
        self.respond(command, code::OK, |_| {});
        if command.0 == key::CLOSE {
            self.state = State::Closed;
        }
    }

    /// Commands that are questions about names. The inner none was answered already.
    fn named(&mut self, command: (u16, u32), mut fields: Fields<'_>) -> Option<Option<StreamAsk>> {
        let question = |stream: &str, question| StreamAsk::Ask { stream: QueueName::new(stream), question };
        Some(Some(match command.0 {
            key::QUERY_PUBLISHER_SEQUENCE => {
                let (reference, stream) = (fields.string()?, fields.string()?);
                question(stream, StreamQuestion::Sequence(reference.into()))
            }
            key::QUERY_OFFSET => {
                let (reference, stream) = (fields.string()?, fields.string()?);
                question(stream, StreamQuestion::Offset(reference.into()))
            }
            key::STREAM_STATS => question(fields.string()?, StreamQuestion::Statistics),
            key::RESOLVE_OFFSET_SPEC => {
                let stream = fields.string()?;
                question(stream, StreamQuestion::Resolve(fields.offset()?))
            }
            key::CREATE => {
                let stream = without_line_ends(fields.string()?);
                let Some(arguments) = arguments(&fields.map()?) else {
                    self.respond(command, code::PRECONDITION_FAILED, |_| {});
                    return Some(None);
                };
                StreamAsk::Create { stream: QueueName::new(&stream), arguments }
            }
            key::DELETE => StreamAsk::Delete { stream: QueueName::new(fields.string()?) },
            key::METADATA => {
                let streams = fields.array(|fields| fields.string().map(QueueName::new))?;
                StreamAsk::Find { streams }
            }
            key::ROUTE => {
                let (key, exchange) = (fields.string()?, fields.string()?);
                StreamAsk::Route { exchange: ExchangeName::new(exchange), key: RoutingKey::new(key.as_bytes()) }
            }
            key::PARTITIONS => StreamAsk::Partitions { exchange: ExchangeName::new(fields.string()?) },
            key::CREATE_SUPER_STREAM => {
                let name = fields.string()?;
                let (streams, keys) = (fields.array(Fields::string)?, fields.array(Fields::string)?);
                let distinct: BTreeSet<&str> = streams.iter().copied().collect();
                let is_possible = streams.len() == keys.len()
                    && keys.iter().all(|key| key.len() <= NAME_MAX)
                    && distinct.len() == streams.len()
                    && streams.len() <= self.settings.partitions_max;
                let Some(arguments) = arguments(&fields.map()?).filter(|_| is_possible) else {
                    self.respond(command, code::PRECONDITION_FAILED, |_| {});
                    return Some(None);
                };
                let partition = |(stream, key): (&str, &str)| (QueueName::new(stream), RoutingKey::new(key.as_bytes()));
                let partitions = streams.into_iter().zip(keys).map(partition).collect();
                StreamAsk::CreateSuper { name: ExchangeName::new(name), partitions, arguments }
            }
            key::DELETE_SUPER_STREAM => StreamAsk::DeleteSuper { name: ExchangeName::new(fields.string()?) },
            _ => return None,
        }))
    }

    pub(super) fn ask(&mut self, command: Option<((u16, u32), Joins)>, ask: StreamAsk, requests: &mut Vec<Request>) {
        let number = self.next_number;
        // 0 is nobody's.
        self.next_number = number % (ROUTINE - 1) + 1;
        if let Some(((key, correlation), joins)) = command {
            self.asked = Some((number, Asked { key, correlation, joins }));
        }
        requests.push(Request::AskOfStreams { number, ask: Box::new(ask) });
    }

    fn declare_publisher(
        &mut self,
        command: (u16, u32),
        mut fields: Fields<'_>,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        let (publisher, reference, stream) = (fields.octet()?, fields.string()?, QueueName::new(fields.string()?));
        let reference: Option<Arc<str>> = (!reference.is_empty()).then(|| reference.into());
        let is_same = |other: &Publisher| reference.is_some() && other.reference == reference && other.stream == stream;
        let is_taken = self.publishers.contains_key(&publisher) || self.publishers.values().any(is_same);
        if is_taken || reference.as_ref().is_some_and(|reference| reference.len() > NAME_MAX) {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        }
        let joining = Joining::Publisher { stream: stream.clone(), reference: reference.clone() };
        let ask = StreamAsk::DeclarePublisher { publisher, stream, reference };
        self.ask(Some((command, Some((publisher, joining)))), ask, requests);
        Some(())
    }

    fn publish(&mut self, mut fields: Fields<'_>, version: u16, requests: &mut Vec<Request>) -> Option<()> {
        let publisher = fields.octet()?;
        let published = publish::read(fields, version)?;
        let Some(Publisher { id, serial, reference, .. }) = self.publishers.get(&publisher) else {
            let ids = published.parts.into_iter().flat_map(|(ids, _)| ids).chain(published.refused).collect::<Vec<_>>();
            self.refuse_messages(publisher, &ids, code::NO_PUBLISHER);
            return Some(());
        };
        let count: usize = published.parts.iter().map(|(ids, _)| ids.len()).sum();
        self.record.stream_totals.add_shared(StreamTotal::Received, (count + published.refused.len()) as u64);
        if let Some(shown) = self.record.streams.lock().publishers.get_mut(&publisher) {
            shown.published += (count + published.refused.len()) as u64;
        }
        for (ids, entries) in published.parts {
            let (publisher, reference) = (Handle { id: publisher, serial: *serial }, reference.clone());
            (self.appends, self.has_written) = (self.appends + 1, true);
            order(
                *id,
                StreamOrder::Append(Append { serial: self.appends, publisher, reference, ids, entries }),
                requests,
            );
        }
        self.refuse_messages(publisher, &published.refused, code::PRECONDITION_FAILED);
        Some(())
    }

    pub(super) fn refuse_messages(&mut self, publisher: u8, ids: &[u64], code: u16) {
        if ids.is_empty() {
            return;
        }
        if let Some(shown) = self.record.streams.lock().publishers.get_mut(&publisher) {
            shown.errored += ids.len() as u64;
        }
        self.count_refusals(code, ids.len());
        self.output.append(|out| {
            frame(out, key::PUBLISH_ERROR, 1, |out| {
                out.push(publisher);
                put_count(out, ids.len());
                for id in ids {
                    out.extend_from_slice(&id.to_be_bytes());
                    out.extend_from_slice(&code.to_be_bytes());
                }
            });
        });
    }

    fn subscribe(&mut self, command: (u16, u32), mut fields: Fields<'_>, requests: &mut Vec<Request>) -> Option<()> {
        let (subscription, stream) = (fields.octet()?, QueueName::new(fields.string()?));
        let (from, credit) = (fields.offset()?, fields.short()?);
        let is_long = fields.0.len() > PROPERTIES_MAX;
        let properties = if fields.0.is_empty() || is_long { Vec::new() } else { fields.map()? };
        if is_long {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        }
        if self.subscriptions.contains_key(&subscription) {
            self.respond(command, code::SUBSCRIPTION_EXISTS, |_| {});
            return Some(());
        }
        let find = |wanted: &str| properties.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        let (name, is_single) = (find("name"), find("single-active-consumer") == Some("true"));
        if is_single && name.is_none_or(str::is_empty) || name.is_some_and(|name| name.len() > NAME_MAX) {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        }
        let consumer = ConsumerId { connection: self.id, serial: self.next_serial, channel: 1 };
        self.next_serial += 1;
        let filters = properties.iter().filter(|(name, _)| name.starts_with("filter."));
        let request = ReadRequest {
            subscription,
            consumer,
            from,
            credit,
            values: filters.map(|(_, value)| value.as_bytes().to_vec().into()).collect(),
            match_unfiltered: find("match-unfiltered") == Some("true"),
            group: name.filter(|_| is_single).map(|name| GroupMember {
                name: name.into(),
                partition: None,
                joined: Timestamp(0),
            }),
            properties: table_of(&properties),
        };
        let own =
            request.values.iter().map(|value| size_of_val(value) + value.len()).sum::<usize>() + stream.as_str().len();
        let own = own + usize::from(is_single) * MEMBER_BYTES;
        let charged = self.subscriptions.values().map(|other| other.charge.bytes).sum();
        let Ok(charge) =
            self.settings.consumer_budget.charge_consumer(own as u64 + request.properties.memory(), charged)
        else {
            self.respond(command, code::PRECONDITION_FAILED, |_| {});
            return Some(());
        };
        let super_stream = find("super-stream").map(ExchangeName::new);
        let reader = Box::new(StreamReader {
            consumer,
            stream: stream.clone(),
            consumed: 0,
            credits: credit.into(),
            offset: 0,
            is_single,
            is_active: !is_single,
            is_asked: false,
            properties: Arc::clone(&request.properties),
        });
        let joining = Joining::Subscription { consumer, reader, charge };
        let ask = StreamAsk::Subscribe { stream, super_stream, request: Box::new(request) };
        self.ask(Some((command, Some((subscription, joining)))), ask, requests);
        Some(())
    }

    fn credit(&mut self, subscription: u8, credit: i16, requests: &mut Vec<Request>) -> Option<()> {
        match self.subscriptions.get(&subscription) {
            Some(Subscription { id, consumer, .. }) => {
                order(*id, StreamOrder::Credit { consumer: *consumer, credit }, requests);
                if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
                    shown.credits += i64::from(credit);
                }
            }
            None => {
                self.count_refusals(code::NO_SUBSCRIPTION, 1);
                self.output.append(|out| {
                    frame(out, key::CREDIT | RESPONSE, 1, |out| {
                        out.extend_from_slice(&code::NO_SUBSCRIPTION.to_be_bytes());
                        out.push(subscription);
                    });
                });
            }
        }
        Some(())
    }

    fn updated(&mut self, update: u32, from: Option<OffsetSpec>, requests: &mut Vec<Request>) -> Option<()> {
        let asked = self.subscriptions.iter_mut().find(|(_, it)| it.updates.contains(&update));
        let Some((&subscription, Subscription { id, consumer, updates, .. })) = asked else { return Some(()) };
        updates.retain(|other| *other != update);
        order(*id, StreamOrder::Acknowledged { consumer: *consumer, from }, requests);
        if let Some(shown) = self.record.streams.lock().readers.get_mut(&subscription) {
            shown.is_asked = false;
        }
        Some(())
    }
}

fn order(stream: QueueId, order: StreamOrder, requests: &mut Vec<Request>) {
    requests.push(Request::OrderOfStream { stream, order: Box::new(order) });
}

/// Arguments of a stream from those of the protocol, which are texts; none if one that is to be a number is not, or
/// they are too many.
fn arguments(pairs: &[(&str, &str)]) -> Option<FieldTable> {
    const NUMBERS: [&str; 4] =
        ["max-length-bytes", "stream-max-segment-size-bytes", "initial-cluster-size", "stream-filter-size-bytes"];
    const TEXTS: [&str; 2] = ["max-age", "queue-leader-locator"];
    if pairs.len() > ARGUMENTS_MAX {
        return None;
    }
    let mut arguments = FieldTable::default();
    for (name, value) in pairs {
        if NUMBERS.contains(name) {
            arguments.push(&format!("x-{name}"), FieldValue::I64(value.parse().ok()?));
        } else if TEXTS.contains(name) {
            arguments.push(&format!("x-{name}"), FieldValue::string(value));
        }
    }
    Some(arguments)
}
