//! queue.declare, delete and purge.

use std::sync::Arc;

use crate::model::entity::{
    ArgumentError, Comparison, Queue, QueueType, check_queue_arguments, queue_arguments_difference,
};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::ChannelRef;
use crate::model::names::{QueueName, REPLY_TO, VhostName};
use crate::model::request::{Answer, Ask, DeclareQueue};
use crate::model::statistics::ChurnNumber;
use crate::model::table::{FieldTable, FieldValue};
use crate::queue::Command;

use super::super::auth::{Access, ResourceKind};
use super::super::envelope::Envelope;
use super::super::metadata::{Existed, NewQueue, Operation};
use super::super::replies::token_of;
use super::Session;
use super::bindings::sorted;
use super::refusals::refused;

/// The longest prefix of generated names a client may choose.
const NAME_PREFIX_MAX: usize = 64;

impl Session {
    pub(super) fn declare_queue(
        &mut self,
        channel: ChannelRef,
        mut declare: DeclareQueue,
    ) -> Result<Option<Answer>, Exception> {
        if let Some(answer) = self.declare_reply_queue(&declare)? {
            return Ok(Some(answer));
        }
        if declare.passive {
            return self.inspect_queue(channel, declare);
        }
        let asked = declare.clone();
        let prefix = take_name_prefix(&mut declare.arguments)?;
        let chosen = self.choose_type(&mut declare);
        declare.durable &= !declare.exclusive;
        let vhost = self.login()?.vhost.clone();
        if declare.queue.as_str().is_empty() {
            let queue_type = chosen.clone()?;
            if queue_type != QueueType::Classic {
                let module = queue_type.module_name();
                let text = format!("Cannot declare a server-named queue for type {module}");
                return Err(Exception::precondition_failed(text));
            }
            let prefix = prefix.as_deref().unwrap_or("amq.gen");
            declare.queue = QueueName::new(&self.random.name(prefix));
        } else if declare.queue.as_str().starts_with("amq.") {
            let text = format!("queue name '{}' contains reserved prefix 'amq.*'", declare.queue);
            return Err(Exception::access_refused(text));
        }
        self.check(Access::Configure, ResourceKind::Queue, declare.queue.as_str())?;
        // Who may not declare it is told so, whatever is wrong with the rest.
        let queue_type = chosen?;
        if let Some(existing) = self.vhost()?.queues.get(&declare.queue).cloned() {
            self.check_equivalence(&existing, &declare, queue_type)?;
            self.broker.registry.churn.add_shared(ChurnNumber::QueuesDeclared, 1);
            self.broker.declared_again(&existing);
            return self.touch(channel, &existing, asked);
        }
        self.check_dead_letter_access(&declare, &vhost)?;
        self.check_new(&declare, queue_type, &vhost)?;
        self.create_queue(channel, declare)
    }

    /// A declaration of the reply-to pseudo queue only asks whether the requester is there.
    fn declare_reply_queue(&self, declare: &DeclareQueue) -> Result<Option<Answer>, Exception> {
        let name = declare.queue.as_str();
        let instance = token_of(name.as_bytes());
        if name != REPLY_TO && instance.is_none() {
            return Ok(None);
        }
        if instance.is_none_or(|token| self.broker.common.replies.contains(token)) {
            let consumers = u64::from(instance.is_some());
            return Ok(Some(Answer::QueueDeclared { queue: declare.queue.clone(), ready: 0, consumers }));
        }
        Err(Exception::no_queue(name, &self.login()?.vhost))
    }

    fn inspect_queue(&mut self, channel: ChannelRef, declare: DeclareQueue) -> Result<Option<Answer>, Exception> {
        self.check_any(ResourceKind::Queue, declare.queue.as_str())?;
        let queue = self.usable_queue(&declare.queue)?;
        self.touch(channel, &queue, declare)
    }

    /// Answers the declaration of a queue that is there. A stand-in knows of most no more than how many messages its disk has.
    fn touch(&mut self, channel: ChannelRef, queue: &Queue, asked: DeclareQueue) -> Result<Option<Answer>, Exception> {
        match self.broker.recalled.as_ref().and_then(|recalled| recalled.messages(queue)) {
            Some(ready) => Ok(Some(Answer::QueueDeclared { queue: queue.name.clone(), ready, consumers: 0 })),
            None => self.command(channel, queue.id, Command::Touch, Ask::DeclareQueue(asked)),
        }
    }

    /// The queue type the arguments ask for, or the default one where the flags allow it.
    fn choose_type(&self, declare: &mut DeclareQueue) -> Result<QueueType, Exception> {
        let (name, vhost) = (&declare.queue, &self.login()?.vhost);
        let Some(value) = declare.arguments.find("x-queue-type") else {
            let of_vhost = self.vhost()?.metadata.default_queue_type;
            let default = of_vhost.unwrap_or(self.broker.settings.default_queue_type);
            if default == QueueType::Classic {
                return Ok(default);
            }
            let fits = declare.durable && !declare.exclusive && !declare.auto_delete;
            let chosen = if fits { default } else { QueueType::Classic };
            declare.arguments.push("x-queue-type", FieldValue::string(chosen.name()));
            return Ok(chosen);
        };
        let chosen = match value.as_str() {
            None => Err(format!("{{unacceptable_type,{}}}", value.type_name())),
            Some(text) => QueueType::from_argument(text).ok_or_else(|| format!("\"unsupported queue type '{text}'\"")),
        };
        chosen.map_err(|reason| {
            Exception::precondition_failed(ArgumentError::Invalid { name: "x-queue-type", reason }.text(name, vhost))
        })
    }

    /// Whether a declaration is one of the queue that is there.
    fn check_equivalence(
        &self,
        existing: &Queue,
        declare: &DeclareQueue,
        queue_type: QueueType,
    ) -> Result<(), Exception> {
        let across_types = existing.queue_type() == QueueType::Quorum && queue_type == QueueType::Classic;
        let comparison = if across_types && self.broker.settings.relaxed_redeclaration {
            Comparison::AcrossTypes
        } else {
            self.check_properties(existing, declare)?;
            Comparison::Full
        };
        if let Some((argument, difference)) =
            queue_arguments_difference(comparison, &existing.arguments, &declare.arguments)
        {
            return Err(inequivalent(argument, existing, &difference));
        }
        Ok(())
    }

    /// Whether a declaration has the properties of the queue that is there.
    fn check_properties(&self, existing: &Queue, declare: &DeclareQueue) -> Result<(), Exception> {
        let owner = existing.exclusive;
        if owner.is_some_and(|owner| owner != self.connection) || owner.is_some() != declare.exclusive {
            return Err(Exception::queue_locked(&existing.name, &existing.vhost));
        }
        let flags = [
            ("durable", declare.durable, existing.durable),
            ("auto_delete", declare.auto_delete, existing.auto_delete),
        ];
        match flags.into_iter().find(|(_, received, current)| received != current) {
            Some((flag, received, current)) => {
                let difference = format!("received '{received}' but current is '{current}'");
                Err(inequivalent(flag, existing, &difference))
            }
            None => Ok(()),
        }
    }

    fn check_dead_letter_access(&self, declare: &DeclareQueue, vhost: &VhostName) -> Result<(), Exception> {
        let Some(value) = declare.arguments.find("x-dead-letter-exchange") else { return Ok(()) };
        let Some(exchange) = value.as_str() else {
            return Err(Exception::precondition_failed(format!(
                "invalid type '{}' for arg 'x-dead-letter-exchange' in queue '{}' in vhost '{vhost}'",
                value.type_name(),
                declare.queue
            )));
        };
        self.check(Access::Read, ResourceKind::Queue, declare.queue.as_str())?;
        self.check(Access::Write, ResourceKind::Exchange, exchange)
    }

    /// Checks everything about a new queue.
    pub(super) fn check_new(
        &self,
        declare: &DeclareQueue,
        queue_type: QueueType,
        vhost: &VhostName,
    ) -> Result<(), Exception> {
        let (name, settings) = (&declare.queue, &self.broker.settings);
        check_queue_arguments(queue_type, &declare.arguments)
            .map_err(|error| Exception::precondition_failed(error.text(name, vhost)))?;
        match queue_type {
            QueueType::Classic => {}
            QueueType::Quorum | QueueType::Stream => check_shared_properties(declare, vhost)?,
        }
        if !settings.transient_nonexclusive_queues && !declare.durable && !declare.exclusive {
            let text = "Feature `transient_nonexcl_queues` is deprecated.\nBy default, this feature is not permitted \
                        anymore.\nSet compatibility.transient_nonexclusive_queues = true to permit it.";
            return Err(Exception::new(ReplyCode::InternalError, text));
        }
        Ok(())
    }

    fn create_queue(&mut self, channel: ChannelRef, declare: DeclareQueue) -> Result<Option<Answer>, Exception> {
        let vhost = self.login()?.vhost.clone();
        let limits = self.limits();
        // The session must be known to the shard, and what it sent before must be there before the queue.
        (0..self.broker.shard_count()).for_each(|shard| self.attach(shard));
        // Driven as well, not only pushed: the batches are empty afterwards, and nobody else would wake those shards.
        self.flush(self.now);
        let queue = self.new_queue(&declare, &vhost);
        let bounds = limits.of_queues();
        let outcome =
            self.broker.apply(Operation::AddQueue { queue, asker: (!self.imports).then_some(channel), bounds });
        self.refresh();
        match outcome {
            Ok(Existed::No) => {
                self.count_created(1);
                Ok(self.imports.then_some(Answer::QueueDeclared { queue: declare.queue, ready: 0, consumers: 0 }))
            }
            // Somebody has declared it since the snapshot was taken.
            Ok(Existed::Yes) => self.declare_queue(channel, declare),
            Err(refusal) => Err(refused(refusal, ResourceKind::Queue, declare.queue.as_str(), &vhost)),
        }
    }

    pub(super) fn new_queue(&self, declare: &DeclareQueue, vhost: &VhostName) -> NewQueue {
        NewQueue {
            vhost: vhost.clone(),
            name: declare.queue.clone(),
            durable: declare.durable,
            exclusive: declare.exclusive.then_some(self.connection),
            auto_delete: declare.auto_delete,
            arguments: sorted(declare.arguments.clone()),
        }
    }

    pub(super) fn count_created(&self, queues: u64) {
        self.broker.registry.churn.add_shared(ChurnNumber::QueuesDeclared, queues);
        self.broker.registry.churn.add_shared(ChurnNumber::QueuesCreated, queues);
    }

    /// Introduces the session to a shard.
    fn attach(&mut self, shard: u16) {
        let _ = self.batch(shard);
    }

    pub(super) fn delete_queue(
        &mut self,
        channel: ChannelRef,
        name: &QueueName,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<Option<Answer>, Exception> {
        self.check(Access::Configure, ResourceKind::Queue, name.as_str())?;
        if !self.vhost()?.queues.contains_key(name) {
            return Ok(self.unchanged(channel, name.as_str(), Answer::Messages(0)));
        }
        let queue = self.usable_queue(name)?;
        let ask = Ask::DeleteQueue { queue: name.clone(), if_unused, if_empty };
        self.command(channel, queue.id, Command::Delete { if_unused, if_empty }, ask)
    }

    pub(super) fn purge_queue(&mut self, channel: ChannelRef, name: &QueueName) -> Result<Option<Answer>, Exception> {
        self.check(Access::Read, ResourceKind::Queue, name.as_str())?;
        let queue = self.usable_queue(name)?;
        if queue.queue_type() == QueueType::Stream {
            return Err(not_of_streams("queue.purge not supported by stream queues", &queue));
        }
        self.command(channel, queue.id, Command::Purge, Ask::PurgeQueue { queue: name.clone() })
    }

    /// The queues that only this connection can use.
    pub(super) fn exclusive_queues(&self) -> Vec<Arc<Queue>> {
        let Some(login) = &self.login else { return Vec::new() };
        self.broker.metadata.lock().exclusive_queues(&login.vhost, self.connection)
    }

    /// Deletes those.
    pub(super) fn delete_exclusive_queues(&mut self) {
        self.delete_all(self.exclusive_queues());
    }

    /// The same if it has them from the time of another leader, and was not let in again. Only when its node says that it has ended:
    /// a link that breaks so early is made anew.
    pub(super) fn delete_former_exclusive_queues(&mut self) {
        if self.resumes && self.login.is_none() && self.closing.is_none() {
            self.delete_all(self.broker.exclusive_queues_anywhere(self.connection));
        }
    }

    fn delete_all(&mut self, queues: Vec<Arc<Queue>>) {
        for queue in queues {
            let command = Command::Delete { if_unused: false, if_empty: false };
            self.send(self.shard_of(queue.id), Envelope::Command { queue: queue.id, command, ask: None });
        }
    }
}

/// 540 for what streams do not do.
pub(super) fn not_of_streams(what: &str, queue: &Queue) -> Exception {
    let Queue { name, vhost, .. } = queue;
    Exception::new(ReplyCode::NotImplemented, format!("{what} queue '{name}' in vhost '{vhost}'"))
}

fn inequivalent(argument: &str, existing: &Queue, difference: &str) -> Exception {
    let Queue { name, vhost, .. } = existing;
    Exception::precondition_failed(format!(
        "inequivalent arg '{argument}' for queue '{name}' in vhost '{vhost}': {difference}"
    ))
}

/// Quorum queues and streams are durable, and for everybody.
fn check_shared_properties(declare: &DeclareQueue, vhost: &VhostName) -> Result<(), Exception> {
    let refused = [
        ("auto-delete", declare.auto_delete),
        ("exclusive-owner", declare.exclusive),
        ("non-durable", !declare.durable),
    ];
    match refused.into_iter().find(|(_, is_so)| *is_so) {
        Some((property, _)) => Err(Exception::precondition_failed(format!(
            "invalid property '{property}' for queue '{}' in vhost '{vhost}'",
            declare.queue
        ))),
        None => Ok(()),
    }
}

/// Removes `x-name-prefix`, the prefix of a generated name.
fn take_name_prefix(arguments: &mut FieldTable) -> Result<Option<String>, Exception> {
    let prefix = arguments.find("x-name-prefix").and_then(FieldValue::as_str).map(str::to_owned);
    arguments.0.retain(|(key, _)| &**key != "x-name-prefix");
    match prefix {
        Some(prefix) if prefix.len() > NAME_PREFIX_MAX => {
            Err(Exception::precondition_failed(format!("Queue name prefix '{prefix}' exceeds the 64-byte limit")))
        }
        prefix => Ok(prefix),
    }
}
