//! basic.consume, cancel, get, and channel-wide prefetch.

use std::sync::Arc;

use crate::model::entity::{ArgumentError, Queue, QueueType, check_integer};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::{ChannelRef, ConsumerId, QueueId, Timestamp};
use crate::model::names::{ConsumerTag, QueueName, REPLY_TO};
use crate::model::random::Random;
use crate::model::request::{Answer, Ask, ConsumeRequest, Event};
use crate::model::stream::{OffsetSpec, StreamOrder};
use crate::model::table::{FieldTable, FieldValue};
use crate::queue::stream::OFFSET;
use crate::queue::{Command, Subscription};

use super::super::auth::{Access, ResourceKind};
use super::super::envelope::Envelope;
use super::Session;
use super::queues::not_of_streams;

impl Session {
    pub(super) fn consume(
        &mut self,
        channel: ChannelRef,
        mut request: ConsumeRequest,
    ) -> Result<Option<Answer>, Exception> {
        if request.queue.as_str() == REPLY_TO {
            return self.consume_replies(channel, &request);
        }
        self.check(Access::Read, ResourceKind::Queue, request.queue.as_str())?;
        let queue = self.usable_queue(&request.queue)?;
        let (queue_type, asked) = (queue.queue_type(), Ask::Consume(request.clone()));
        if queue_type == QueueType::Stream {
            self.check_reader(channel, &mut request, &queue)?;
        }
        check_consumer_arguments(queue_type, &request.arguments)
            .map_err(|error| Exception::precondition_failed(error.text(&request.queue, &queue.vhost)))?;
        let number = |name: &str| request.arguments.find(name).and_then(FieldValue::as_integer);
        if let Some(state) = self.channels.get_mut(&channel.serial)
            && let Some(limit) = &state.limit
        {
            let limit = Arc::clone(limit);
            let shard = self.shard_of(queue.id);
            self.send(shard, Envelope::Limit { connection: self.connection, channel: channel.number, limit });
        }
        let ago = if let Ok(OffsetSpec::Ago(ms)) = OffsetSpec::of(&request.arguments) { Some(ms) } else { None };
        // A node that keeps incarnations is of a release that knows this event.
        if self.broker.is_stand_in() || ago.is_some() && self.incarnations.is_some() {
            let since = ago.map(|ms| Timestamp(self.now.0.saturating_sub(ms)));
            self.outbox.push_one(Event::Reads { consumer: request.consumer, stream: queue.id, since });
        }
        if let Some(incarnations) = self.incarnations.as_mut().filter(|it| it.newest_queue < Some(queue.id)) {
            incarnations.newest_queue = Some(queue.id);
            self.outbox.push_one(Event::Incarnations(*incarnations));
        }
        let subscription = Subscription {
            consumer: request.consumer,
            tag: request.tag,
            prefetch: request.prefetch,
            no_ack: request.no_ack,
            exclusive: request.exclusive,
            priority: number("x-priority").unwrap_or(0),
            timeout_ms: number("x-consumer-timeout").and_then(|timeout| u64::try_from(timeout).ok()),
            arguments: request.arguments,
        };
        self.command(channel, queue.id, Command::Subscribe(subscription), asked)
    }

    /// A consumer that another node had goes on, or is cancelled: its client has asked nothing that could be refused.
    pub(super) fn resume_consumer(
        &mut self,
        channel: ChannelRef,
        request: ConsumeRequest,
        events: &mut Vec<Event>,
    ) -> Result<Option<Answer>, Exception> {
        let answer = self.consume_again(channel, request, events);
        // Everybody waits as long as consumers come back: not for one about which a service is asked over and over.
        if !self.has_question() {
            self.returned_consumers = self.returned_consumers.saturating_add(1);
            self.broker.consumer_returned(self.returned_consumers);
        }
        answer
    }

    fn consume_again(
        &mut self,
        channel: ChannelRef,
        request: ConsumeRequest,
        events: &mut Vec<Event>,
    ) -> Result<Option<Answer>, Exception> {
        let (consumer, tag, name) = (request.consumer, request.tag.clone(), request.queue.clone());
        let newest = self.outbox.relay().incarnations.and_then(|former| former.newest_queue);
        let is_another = newest.is_some_and(|newest| self.usable_queue(&name).is_ok_and(|queue| queue.id > newest));
        if is_another || self.broker.common.known.as_ref().is_some_and(|known| known.is_cancelled(consumer)) {
            events.push(Event::ConsumerCancelled { consumer, tag });
            return Ok(Some(Answer::Done));
        }
        // Who comes behind the others is about to be cancelled, and is not to be refused for a successor that is exclusive.
        if !self.is_returning && self.usable_queue(&name).is_ok_and(|queue| !queue.auto_delete) {
            return Ok(Some(Answer::Done));
        }
        self.consume(channel, request).or_else(|exception| {
            if self.has_question() {
                return Err(exception);
            }
            tracing::info!(%exception, "a consumer has ended with the node that led");
            // The queue may keep the place of its single active consumer for this one.
            if let Ok(queue) = self.usable_queue(&name) {
                let envelope = Envelope::Command { queue: queue.id, command: Command::Cancel(consumer), ask: None };
                self.send(self.shard_of(queue.id), envelope);
            }
            events.push(Event::ConsumerCancelled { consumer, tag });
            Ok(Some(Answer::Done))
        })
    }

    /// The same for one that holds so many deliveries of this stream, unless its name is that of another one by now.
    pub(super) fn read_on(
        &mut self,
        channel: ChannelRef,
        request: ConsumeRequest,
        (stream, count): (QueueId, u64),
        events: &mut Vec<Event>,
    ) -> Result<Option<Answer>, Exception> {
        let consumer = request.consumer;
        if self.vhost()?.names.get(&stream) != Some(&request.queue) {
            events.push(Event::ConsumerCancelled { consumer, tag: request.tag });
            return Ok(Some(Answer::Done));
        }
        self.order_of_stream(stream, Box::new(StreamOrder::Holds { consumer, count }));
        self.resume_consumer(channel, request, events)
    }

    /// Who reads a stream says how much at once, and acknowledges.
    fn check_reader(&self, channel: ChannelRef, request: &mut ConsumeRequest, queue: &Queue) -> Result<(), Exception> {
        if request.no_ack {
            return Err(not_of_streams("automatic acknowledgement not supported by stream", queue));
        }
        if request.prefetch == 0 {
            // A limit of the whole channel is one of each consumer here.
            let limit = self.channels.get(&channel.serial).and_then(|state| state.limit.as_ref());
            request.prefetch = limit.map_or(0, |limit| limit.get());
        }
        if request.prefetch == 0 {
            let Queue { name, vhost, .. } = queue;
            return Err(Exception::precondition_failed(format!(
                "consumer prefetch count is not set for stream queue '{name}' in vhost '{vhost}'"
            )));
        }
        Ok(())
    }

    /// A consumer of direct replies: no queue, just a name under which this channel is found.
    fn consume_replies(&mut self, channel: ChannelRef, request: &ConsumeRequest) -> Result<Option<Answer>, Exception> {
        if !request.no_ack {
            return Err(Exception::precondition_failed("reply consumer cannot acknowledge"));
        }
        let Some(state) = self.channels.get_mut(&channel.serial) else { return Ok(None) };
        if state.reply.is_some() {
            return Err(Exception::precondition_failed("reply consumer already set"));
        }
        // The same when the connection goes on with another node: requests under way name it.
        let token = Random::new(self.seed.wrapping_add(u64::from(channel.serial))).name("g1");
        state.reply = Some((token.clone(), request.consumer));
        self.broker.common.replies.add(token, Arc::clone(&self.outbox), request.consumer);
        Ok(Some(Answer::Done))
    }

    pub(super) fn cancel(&mut self, channel: ChannelRef, consumer: ConsumerId) -> Result<Option<Answer>, Exception> {
        if let Some(state) = self.channels.get_mut(&channel.serial)
            && let Some((token, _)) = state.reply.take_if(|(_, replies)| *replies == consumer)
        {
            self.broker.common.replies.remove(&token);
            state.former_reply = self.is_returning.then_some(token);
            return Ok(Some(Answer::Done));
        }
        // Only the shards know which queue it consumes from.
        for shard in self.attached_shards() {
            self.send(shard, Envelope::CancelConsumer(consumer));
        }
        Ok(self.join_with(channel, Answer::Done, Envelope::Join))
    }

    /// Ends a consumer that the user may not have any more.
    pub(super) fn check_consumer(&mut self, consumer: ConsumerId, tag: &ConsumerTag, queue: &QueueName) {
        let is_allowed = || self.may_use(Access::Read, ResourceKind::Queue, queue.as_str()).unwrap_or(false);
        if queue.as_str() == REPLY_TO || is_allowed() || self.has_question() {
            return;
        }
        let user = self.user().map_or("", |user| user.as_str());
        tracing::info!(user, queue = queue.as_str(), tag = tag.as_str(), "consumer ended: no read access any more");
        for shard in self.attached_shards() {
            self.send(shard, Envelope::RevokeConsumer { consumer, tag: tag.clone() });
        }
    }

    pub(super) fn get(
        &mut self,
        channel: ChannelRef,
        name: &QueueName,
        no_ack: bool,
        holder: ConsumerId,
    ) -> Result<Option<Answer>, Exception> {
        self.check(Access::Read, ResourceKind::Queue, name.as_str())?;
        let queue = self.usable_queue(name)?;
        if queue.queue_type() == QueueType::Stream {
            return Err(not_of_streams("basic.get not supported by stream queues", &queue));
        }
        if queue.queue_type() == QueueType::Quorum && queue.options.single_active_consumer {
            let vhost = &queue.vhost;
            return Err(Exception::new(
                ReplyCode::ResourceLocked,
                format!(
                    "cannot obtain access to locked queue '{name}' in vhost '{vhost}'. basic.get operations are not \
                     supported by <<\"quorum\">> queues with single active consumer"
                ),
            ));
        }
        let ask = Ask::Get { queue: name.clone(), no_ack, holder };
        self.command(channel, queue.id, Command::Get { holder, no_ack }, ask)
    }

    pub(super) fn channel_prefetch(&mut self, channel: ChannelRef, limit: u16) -> Result<Option<Answer>, Exception> {
        let Some(state) = self.channels.get_mut(&channel.serial) else { return Ok(None) };
        let shared = Arc::clone(state.limit.get_or_insert_default());
        shared.set(limit);
        if self.is_returning {
            shared.suspend();
        }
        for shard in self.attached_shards() {
            let limit = Arc::clone(&shared);
            self.send(shard, Envelope::Limit { connection: self.connection, channel: channel.number, limit });
        }
        Ok(Some(Answer::Done))
    }

    /// All consumers are back, and what they hold counts.
    pub(super) fn resume_prefetches(&mut self) {
        let limits = self.channels.values().filter_map(|state| state.limit.as_ref());
        if limits.filter(|limit| limit.resume()).count() > 0 {
            self.attached_shards().for_each(|shard| self.send(shard, Envelope::Resume(self.connection)));
        }
    }
}

/// Arguments of consumers that only queues of some types understand.
const ARGUMENTS_OF_TYPES: [(&str, QueueType); 4] = [
    ("x-stream-offset", QueueType::Stream),
    ("x-stream-filter", QueueType::Stream),
    ("x-stream-match-unfiltered", QueueType::Stream),
    ("x-consumer-timeout", QueueType::Quorum),
];

fn check_consumer_arguments(queue_type: QueueType, arguments: &FieldTable) -> Result<(), ArgumentError> {
    if queue_type == QueueType::Stream {
        if arguments.find("x-priority").is_some() {
            return Err(ArgumentError::WrongType { name: "x-priority", queue_type });
        }
        OffsetSpec::of(arguments).map_err(|reason| ArgumentError::Invalid { name: OFFSET, reason })?;
    }
    let mut integers = vec![("x-priority", i64::MIN)];
    if queue_type == QueueType::Quorum {
        integers.push(("x-consumer-timeout", 0));
    }
    for (name, min) in integers {
        let checked = arguments.find(name).map_or(Ok(()), |value| check_integer(name, value, min, i64::MAX));
        checked.map_err(|reason| ArgumentError::Invalid { name, reason })?;
    }
    let others = ARGUMENTS_OF_TYPES.into_iter().filter(|(_, of)| *of != queue_type);
    match others.map(|(name, _)| name).find(|name| arguments.find(name).is_some()) {
        Some(name) => Err(ArgumentError::WrongType { name, queue_type }),
        None => Ok(()),
    }
}
