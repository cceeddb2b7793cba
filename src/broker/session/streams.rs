//! What clients of the stream protocol ask for by names: streams, super streams, publishers, readers.

use std::collections::HashSet;
use std::sync::Arc;

use crate::model::entity::{
    Binding, Comparison, Destination, Exchange, ExchangeKind, Queue, QueueType, queue_arguments_difference,
};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::{ChannelRef, ConsumerId, QueueId};
use crate::model::names::{ExchangeName, QueueName, RoutingKey, VhostName};
use crate::model::request::{Answer, DeclareQueue, Event};
use crate::model::statistics::StreamTotal;
use crate::model::stream::{Progress, ROUTINE, StreamAnswer, StreamAsk, StreamEvent, StreamOrder, StreamRefusal};
use crate::model::table::{FieldTable, FieldValue};

use super::super::auth::{Access, ResourceKind};
use super::super::authority::Authority;
use super::super::envelope::Envelope;
use super::super::journal::Held;
use super::super::metadata::{Existed, NewQueue, Operation, Refusal};
use super::super::origins;
use super::super::outbox::Spent;
use super::super::topology::VhostTopology;
use super::{Session, SessionChannel};

/// Says of an exchange that it is a super stream.
const SUPER_STREAM: &str = "x-super-stream";
/// A binding's place among those of a super stream.
const PARTITION_ORDER: &str = "x-stream-partition-order";
/// Bytes of memory that an order takes on its way, besides what it carries.
const ORDER_COST: usize = 192;
/// Bytes of small orders that are paid for together.
const UNPAID_MAX: usize = 64 * 1024;
/// Bytes of the arguments of all partitions of a super stream: each has its own copy.
const ARGUMENT_BYTES_MAX: usize = 1 << 20;

/// The answer, if it is known now.
type Outcome = Result<Option<StreamAnswer>, StreamRefusal>;

/// Offsets that could not be stored. The log hears of those together that have come together, and under credit like all else.
#[derive(Default)]
pub(super) struct Ignored {
    runs: Vec<origins::Run>,
    /// Bytes of credit that they have not cost yet.
    unpaid: usize,
}

impl Session {
    pub(super) fn ask_of_streams(&mut self, number: u32, ask: StreamAsk, events: &mut Vec<Event>) {
        let made_or_deleted = match &ask {
            StreamAsk::Create { stream, .. } | StreamAsk::Delete { stream } => Some(stream.to_string()),
            StreamAsk::CreateSuper { name, .. } | StreamAsk::DeleteSuper { name } => Some(name.to_string()),
            _ => None,
        };
        if made_or_deleted.is_some() {
            self.note_ignored();
        }
        let answer = match self.carry_out(number, ask, events) {
            Ok(None) => return,
            Ok(Some(answer)) => answer,
            // To a client that is as good as done.
            Err(refusal @ (StreamRefusal::Exists | StreamRefusal::NoStream))
                if made_or_deleted.as_ref().is_some_and(|name| self.broker.common.uncommitted.any_of(name)) =>
            {
                return self.answer_durably(number, StreamAnswer::Refused(refusal));
            }
            Err(refusal) => StreamAnswer::Refused(refusal),
        };
        events.push(Event::Stream(Box::new(StreamEvent::Answer { number, answer })));
    }

    pub(super) fn order_of_stream(&mut self, stream: QueueId, order: Box<StreamOrder>) {
        let cost = match &*order {
            StreamOrder::Append(append) => ORDER_COST + append.entries.cost() + size_of_val(&append.ids[..]),
            StreamOrder::StoreOffset { reference, .. } => self.unanswered(reference.len()),
            StreamOrder::Credit { .. } => self.unanswered(0),
            _ => 0,
        };
        self.gathered += cost;
        let (connection, shard) = (self.connection, self.shard_of(stream));
        self.batch(shard).push_costly(Envelope::Order { connection, queue: stream, order }, cost);
    }

    /// The credit for an order that carries so many bytes, and for whose answer nobody waits: nothing else keeps those from piling up. One
    /// pays for many, since credit that is to return hurries the log.
    fn unanswered(&mut self, bytes: usize) -> usize {
        self.unpaid += ORDER_COST + bytes;
        if self.unpaid < UNPAID_MAX { 0 } else { std::mem::take(&mut self.unpaid) }
    }

    /// The node of the client has delivered from its own replica.
    pub(super) fn note_progress(&mut self, stream: QueueId, consumer: ConsumerId, progress: Progress) {
        self.broker.registry.stream_totals.add_shared(StreamTotal::DeliveredByReplicas, progress.messages);
        self.order_of_stream(stream, Box::new(StreamOrder::Progress { consumer, progress }));
    }

    fn carry_out(&mut self, number: u32, ask: StreamAsk, events: &mut Vec<Event>) -> Outcome {
        match ask {
            StreamAsk::Create { stream, arguments } => self.create_stream(number, stream, arguments),
            StreamAsk::Delete { stream } => {
                self.may(Access::Configure, ResourceKind::Queue, stream.as_str())?;
                self.stream(&stream)?;
                self.delete_streams(number, &[stream])
            }
            StreamAsk::CreateSuper { name, partitions, arguments } => {
                self.create_super_stream(number, &name, &partitions, &arguments)
            }
            StreamAsk::DeleteSuper { name } => self.delete_super_stream(number, &name),
            StreamAsk::DeclarePublisher { publisher, stream, reference } => {
                self.may(Access::Write, ResourceKind::Queue, stream.as_str())?;
                let order = StreamOrder::DeclarePublisher { number, publisher, reference };
                self.order_by_name(&stream, order)
            }
            StreamAsk::Subscribe { stream, super_stream, mut request } => {
                self.may(Access::Read, ResourceKind::Queue, stream.as_str())?;
                if let (Some(group), Some(exchange)) = (&mut request.group, &super_stream) {
                    let partitions = self.partitions(exchange).unwrap_or_default();
                    group.partition = partitions.iter().position(|partition| *partition == stream);
                }
                self.order_by_name(&stream, StreamOrder::Subscribe { number, request })
            }
            StreamAsk::StoreOffset { stream, reference, offset } => {
                self.store_offset(&stream, StreamOrder::StoreOffset { number, reference, offset });
                Ok(None)
            }
            StreamAsk::Ask { stream, question } => {
                self.may(Access::Read, ResourceKind::Queue, stream.as_str())?;
                self.order_by_name(&stream, StreamOrder::Ask { number, question })
            }
            StreamAsk::CheckAgain { .. } if number == ROUTINE && matches!(self.authority, Authority::Remote(_)) => {
                Ok(None)
            }
            StreamAsk::CheckAgain { stream, publishers, readers } => {
                events.extend(self.check_again(stream, &publishers, &readers));
                Ok(None)
            }
            StreamAsk::Find { streams } => {
                let found = |stream: QueueName| {
                    let refusal = self.see(&stream).err();
                    (stream, refusal)
                };
                Ok(Some(StreamAnswer::Found(streams.into_iter().map(found).collect())))
            }
            StreamAsk::Flush => Ok(self.answer_behind_shards(number)),
            StreamAsk::Route { exchange, key } => self.route_in_super_stream(&exchange, &key),
            StreamAsk::Partitions { exchange } => {
                let partitions = self.partitions(&exchange).ok_or(StreamRefusal::NoStream)?;
                let may = |access| self.may(access, ResourceKind::Exchange, exchange.as_str()).is_ok();
                if !(may(Access::Read) || may(Access::Write) || partitions.iter().any(|it| self.see(it).is_ok())) {
                    return Err(StreamRefusal::NotAllowed);
                }
                Ok(Some(StreamAnswer::Names(partitions.iter().map(QueueName::to_string).collect())))
            }
        }
    }

    /// Nobody hears of it, whatever becomes of it.
    fn store_offset(&mut self, stream: &QueueName, order: StreamOrder) {
        let may = self.may(Access::Read, ResourceKind::Queue, stream.as_str()).is_ok();
        if let Some(id) = self.stream(stream).ok().filter(|_| may).map(|stream| stream.id) {
            self.order_of_stream(id, Box::new(order));
        } else if !self.has_question() {
            origins::note_order(&mut self.ignored.runs, self.connection, QueueId::NONE, &order);
            self.ignored.unpaid += ORDER_COST;
        }
    }

    /// Has the log know of them, before whatever this connection does next that would make them count.
    pub(super) fn note_ignored(&mut self) {
        if self.ignored.runs.is_empty() {
            return;
        }
        let mut held = Held::default();
        if self.ignored.unpaid >= UNPAID_MAX {
            let bytes = std::mem::take(&mut self.ignored.unpaid);
            self.outbox.spend_publish_credit(bytes);
            held.credit.push(Arc::new(Spent::new(Arc::clone(&self.outbox), bytes)));
        }
        self.broker.note_origins(std::mem::take(&mut self.ignored.runs), held, self.now);
    }

    /// Ends publishers and readers of a stream if the user may not have all of them any more. What the client is told then.
    fn check_again(&mut self, id: QueueId, publishers: &[u8], readers: &[ConsumerId]) -> Option<Event> {
        let stream = self.vhost().ok()?.names.get(&id)?.clone();
        let may = |access| self.may_use(access, ResourceKind::Queue, stream.as_str()).unwrap_or(false);
        let may_stay = (publishers.is_empty() || may(Access::Write)) && (readers.is_empty() || may(Access::Read));
        if may_stay || self.has_question() {
            return None;
        }
        let user = self.user().map_or("", |user| user.as_str());
        tracing::info!(user, stream = stream.as_str(), "publishers and readers ended: no access any more");
        let publishers = publishers.iter().map(|&publisher| StreamOrder::DeletePublisher { publisher });
        for order in publishers.chain(readers.iter().map(|&consumer| StreamOrder::Unsubscribe { consumer })) {
            self.order_of_stream(id, Box::new(order));
        }
        Some(Event::Stream(Box::new(StreamEvent::Gone { stream, id })))
    }

    fn may(&self, access: Access, kind: ResourceKind, name: &str) -> Result<(), StreamRefusal> {
        self.check(access, kind, name).map_err(|exception| refusal_of(&exception))
    }

    fn stream(&self, name: &QueueName) -> Result<Arc<Queue>, StreamRefusal> {
        let queue = self.vhost().ok().and_then(|vhost| vhost.queues.get(name).cloned());
        queue.filter(|queue| queue.queue_type() == QueueType::Stream).ok_or(StreamRefusal::NoStream)
    }

    /// Whether there is a stream with this name that the user may know of.
    fn see(&self, name: &QueueName) -> Result<(), StreamRefusal> {
        let may_read = self.may_use(Access::Read, ResourceKind::Queue, name.as_str()).unwrap_or(false);
        if !may_read && !self.may_use(Access::Write, ResourceKind::Queue, name.as_str()).unwrap_or(false) {
            return Err(StreamRefusal::NotAllowed);
        }
        self.stream(name).map(|_| ())
    }

    fn order_by_name(&mut self, name: &QueueName, order: StreamOrder) -> Outcome {
        let stream = self.stream(name)?.id;
        self.order_of_stream(stream, Box::new(order));
        Ok(None)
    }

    /// Answers once the definitions so far are on the disk.
    fn answer_durably(&self, number: u32, answer: StreamAnswer) {
        self.broker.tell_durably(&self.outbox, Event::Stream(Box::new(StreamEvent::Answer { number, answer })));
    }

    /// Who is told of what is a part of something: nobody.
    fn nobody(&self) -> ChannelRef {
        ChannelRef { connection: self.connection, serial: 0, number: 1 }
    }

    fn create_stream(&mut self, number: u32, stream: QueueName, arguments: FieldTable) -> Outcome {
        self.may(Access::Configure, ResourceKind::Queue, stream.as_str())?;
        self.add_stream(&stream, &arguments)?;
        self.answer_durably(number, StreamAnswer::Done);
        Ok(None)
    }

    fn add_stream(&mut self, stream: &QueueName, arguments: &FieldTable) -> Result<(), StreamRefusal> {
        let declare = declaration(stream, arguments);
        self.check_new_name(stream.as_str())?;
        let existing = self.vhost().ok().and_then(|vhost| vhost.queues.get(stream).cloned());
        if let Some(existing) = existing {
            let difference = queue_arguments_difference(Comparison::Full, &existing.arguments, &declare.arguments);
            let Some((argument, difference)) = difference else { return Err(StreamRefusal::Exists) };
            self.explain(stream.as_str(), &format!("it is there with another {argument}: {difference}"));
            return Err(StreamRefusal::Precondition);
        }
        let nobody = self.nobody();
        self.declare_queue(nobody, declare).map(|_| ()).map_err(|exception| self.refuse_stream(stream, &exception))
    }

    fn refuse_stream(&self, stream: &QueueName, exception: &Exception) -> StreamRefusal {
        self.explain(stream.as_str(), &exception.to_string());
        refusal_of(exception)
    }

    fn check_new_name(&self, name: &str) -> Result<(), StreamRefusal> {
        if (1..=255).contains(&name.len()) && !name.starts_with("amq.") {
            return Ok(());
        }
        self.explain(
            &name.chars().take(255).collect::<String>(),
            "a name has 1 to 255 bytes, and does not begin with amq.",
        );
        Err(StreamRefusal::Precondition)
    }

    /// The answers of the stream protocol have a number and no room for words: these go to the log.
    fn explain(&self, stream: &str, reason: &str) {
        let user = self.user().map_or("", |user| user.as_str());
        tracing::warn!(stream, peer = %self.peer, user, reason, "a stream was not made");
    }

    /// Deletes streams, and answers when they are gone for good.
    fn delete_streams(&mut self, number: u32, streams: &[QueueName]) -> Outcome {
        let nobody = self.nobody();
        for stream in streams {
            self.delete_queue(nobody, stream, false, false).map_err(|exception| refusal_of(&exception))?;
        }
        Ok(self.answer_behind_shards(number))
    }

    /// Answers once all is on the disk that shards were sent: now, if that is nothing.
    fn answer_behind_shards(&mut self, number: u32) -> Option<StreamAnswer> {
        let channel = ChannelRef { connection: self.connection, serial: number, number: 1 };
        self.channels.insert(number, SessionChannel { closing: true, ..SessionChannel::default() });
        // The front end hears of it under this number.
        self.join_with(channel, Answer::ChannelClosed, Envelope::JoinDurably)?;
        self.channels.remove(&number);
        Some(StreamAnswer::Done)
    }

    fn create_super_stream(
        &mut self,
        number: u32,
        name: &ExchangeName,
        partitions: &[(QueueName, RoutingKey)],
        arguments: &FieldTable,
    ) -> Outcome {
        // All is checked before anything is made.
        self.may(Access::Configure, ResourceKind::Exchange, name.as_str())?;
        self.may(Access::Read, ResourceKind::Exchange, name.as_str())?;
        for (stream, _) in partitions {
            self.may(Access::Configure, ResourceKind::Queue, stream.as_str())?;
            self.may(Access::Write, ResourceKind::Queue, stream.as_str())?;
        }
        let vhost = Arc::clone(self.vhost().map_err(|exception| refusal_of(&exception))?);
        let mut names = HashSet::new();
        let is_there =
            |(stream, _): &(QueueName, RoutingKey)| vhost.queues.contains_key(stream) || !names.insert(stream.clone());
        if vhost.exchanges.contains_key(name) || partitions.iter().any(is_there) {
            return Err(StreamRefusal::Exists);
        }
        self.check_new_name(name.as_str())?;
        let mut encoded = Vec::new();
        arguments.encode(&mut encoded);
        if encoded.len() * partitions.len() > ARGUMENT_BYTES_MAX {
            self.explain(
                name.as_str(),
                &format!("the arguments of all partitions have more than {ARGUMENT_BYTES_MAX} bytes"),
            );
            return Err(StreamRefusal::Precondition);
        }
        let vhost = self.login().map_err(|exception| refusal_of(&exception))?.vhost.clone();
        let partition = |(order, (stream, key)): (i64, &(QueueName, RoutingKey))| {
            let binding = Binding {
                source: name.clone(),
                destination: Destination::Queue(stream.clone()),
                key: key.clone(),
                arguments: FieldTable(vec![(PARTITION_ORDER.into(), FieldValue::I64(order))]),
            };
            Ok((self.new_partition(stream, arguments, &vhost)?, binding))
        };
        let partitions = (0..).zip(partitions).map(partition).collect::<Result<_, _>>()?;
        self.add_super_stream(vhost, name, partitions)?;
        self.answer_durably(number, StreamAnswer::Done);
        Ok(None)
    }

    /// Checks a stream that is to be made with others.
    fn new_partition(
        &self,
        stream: &QueueName,
        arguments: &FieldTable,
        vhost: &VhostName,
    ) -> Result<NewQueue, StreamRefusal> {
        self.check_new_name(stream.as_str())?;
        let declare = declaration(stream, arguments);
        self.check_new(&declare, QueueType::Stream, vhost)
            .map_err(|exception| self.refuse_stream(stream, &exception))?;
        Ok(self.new_queue(&declare, vhost))
    }

    /// With one change of the definitions: clients spread their messages by the number of partitions, so neither they nor a crash are to
    /// find some of them.
    fn add_super_stream(
        &mut self,
        vhost: VhostName,
        name: &ExchangeName,
        partitions: Vec<(NewQueue, Binding)>,
    ) -> Result<(), StreamRefusal> {
        let exchange = Exchange {
            name: name.clone(),
            kind: ExchangeKind::Direct,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: FieldTable(vec![(SUPER_STREAM.into(), FieldValue::Bool(true))]),
            alternate: None,
        };
        let (limits, count) = (self.limits(), partitions.len() as u64);
        let bounds = [limits.of_exchanges(), limits.of_queues()];
        let outcome = self.broker.apply(Operation::AddSuperStream { vhost, exchange, partitions, bounds });
        self.refresh();
        match outcome {
            Ok(Existed::No) => {
                self.count_created(count);
                Ok(())
            }
            Ok(Existed::Yes) => Err(StreamRefusal::Exists),
            Err(Refusal::LimitOfAll(max) | Refusal::LimitOfVhost(max)) => {
                self.explain(
                    name.as_str(),
                    &format!("with it there would be more than {max} queues or exchanges, which is the limit"),
                );
                Err(StreamRefusal::Precondition)
            }
            Err(refusal @ (Refusal::MemoryOfAll(_) | Refusal::MemoryOfVhost(_))) => {
                self.explain(name.as_str(), &refusal.to_string());
                Err(StreamRefusal::Precondition)
            }
            Err(_) => Err(StreamRefusal::NoStream),
        }
    }

    fn delete_super_stream(&mut self, number: u32, name: &ExchangeName) -> Outcome {
        self.may(Access::Configure, ResourceKind::Exchange, name.as_str())?;
        let partitions = self.partitions(name).ok_or(StreamRefusal::NoStream)?;
        partitions.iter().try_for_each(|stream| self.may(Access::Configure, ResourceKind::Queue, stream.as_str()))?;
        let is_super = |vhost: &VhostTopology| {
            let exchange = vhost.exchanges.get(name);
            exchange.is_some_and(|exchange| exchange.arguments.find(SUPER_STREAM) == Some(&FieldValue::Bool(true)))
        };
        if !self.vhost().is_ok_and(|vhost| is_super(vhost)) {
            return Err(StreamRefusal::NoStream);
        }
        let nobody = self.nobody();
        self.delete_exchange(nobody, name, false).map_err(|exception| refusal_of(&exception))?;
        self.delete_streams(number, &partitions)
    }

    /// The streams bound to an exchange, in their order; none when there is no such exchange.
    fn partitions(&self, exchange: &ExchangeName) -> Option<Vec<QueueName>> {
        let login = self.login().ok()?;
        self.vhost().ok()?.exchanges.get(exchange)?;
        let bindings = self.broker.bindings_from(&login.vhost, Some(exchange));
        let mut partitions: Vec<(i64, QueueName)> = bindings
            .iter()
            .filter_map(|binding| {
                let Destination::Queue(queue) = &binding.destination else { return None };
                self.stream(queue).ok()?;
                let order = binding.arguments.find(PARTITION_ORDER).and_then(|order| {
                    // As forms and Terraform write it.
                    let FieldValue::LongString(text) = order else { return order.as_integer() };
                    std::str::from_utf8(text).ok()?.parse().ok()
                });
                Some((order.unwrap_or(i64::MAX), queue.clone()))
            })
            .collect();
        partitions.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.as_str().cmp(b.1.as_str())));
        partitions.dedup();
        Some(partitions.into_iter().map(|(_, stream)| stream).collect())
    }

    fn route_in_super_stream(&self, exchange: &ExchangeName, key: &RoutingKey) -> Outcome {
        self.may(Access::Write, ResourceKind::Exchange, exchange.as_str())?;
        let vhost = self.vhost().map_err(|exception| refusal_of(&exception))?;
        if !vhost.exchanges.contains_key(exchange) {
            return Err(StreamRefusal::NoStream);
        }
        let names = vhost.queues_for(exchange, key.as_bytes()).into_iter().filter_map(|id| vhost.names.get(&id));
        let names: Vec<&QueueName> = names.filter(|name| self.stream(name).is_ok()).collect();
        names.iter().try_for_each(|name| self.may(Access::Write, ResourceKind::Queue, name.as_str()))?;
        Ok(Some(StreamAnswer::Names(names.into_iter().map(QueueName::to_string).collect())))
    }
}

fn declaration(stream: &QueueName, arguments: &FieldTable) -> DeclareQueue {
    let mut arguments = arguments.clone();
    arguments.0.retain(|(key, _)| &**key != "x-queue-type");
    arguments.push("x-queue-type", FieldValue::string(QueueType::Stream.name()));
    DeclareQueue {
        queue: stream.clone(),
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        arguments,
    }
}

fn refusal_of(exception: &Exception) -> StreamRefusal {
    match exception.code {
        ReplyCode::AccessRefused | ReplyCode::NotAllowed => StreamRefusal::NotAllowed,
        ReplyCode::NotFound => StreamRefusal::NoStream,
        _ => StreamRefusal::Precondition,
    }
}
