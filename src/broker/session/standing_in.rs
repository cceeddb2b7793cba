//! What a stand-in does for clients, and what it turns away: all that writes, and all that would mislead if other nodes had gone on.
//!
//! The client's node tells its client of that only when no node has come to lead in time, and otherwise asks there. The texts are RabbitMQ's.

use crate::model::entity::{Destination, Queue, QueueType};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::QueueId;
use crate::model::names::{ExchangeName, QueueName, REPLY_TO};
use crate::model::request::{Ask, BindingRequest, ConsumeRequest, DeclareExchange, DeclareQueue, Request};
use crate::model::stream::{OffsetSpec, StreamAsk, StreamOrder, StreamQuestion};

use super::super::NO_LEADER;
use super::super::auth::{Access, ResourceKind};
use super::Session;
use super::bindings::binding_of;

const PUBLISH: &str = "publish";
const MAKE: &str = "make a stream";
const READ: &str = "read a stream that this node is not sure of";
const READ_NEXT: &str = "read a stream from `next`, as consumers do that name no offset";
const TAKE_TURNS: &str = "be a single active consumer";

/// What this node knows of a queue or an exchange.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    Missing,
    /// Until somebody deletes it.
    Lasting,
    /// Whether it is there is not committed, or it may have ended by itself where a node leads.
    Uncertain,
}

impl Session {
    /// What a request needs a node for that leads, if it has no answer of its own that could say so.
    pub(super) fn needs_leader(&self, request: &Request) -> Option<&'static str> {
        match request {
            Request::Publish(_) => Some(PUBLISH),
            Request::Ask { ask: Ask::Commit { .. }, .. } => Some("commit a transaction"),
            Request::Settle(settlement) => unless(self.has_replica(settlement.queue, None), READ),
            Request::Ask { ask: Ask::ReadOn { request, stream, .. }, .. } => {
                unless(self.has_replica(*stream, Some(&request.queue)), READ)
            }
            // It would be cancelled, although this node may only be behind.
            Request::Ask { ask: Ask::Consume(request), .. } if request.resumes => {
                unless(self.replica(&request.queue).is_some(), READ)
            }
            Request::AskOfStreams { ask, .. } => self.ask_needs_leader(ask),
            Request::OrderOfStream { stream, order } => self.order_needs_leader(*stream, order),
            Request::Ask { .. }
            | Request::Login { .. }
            | Request::OpenVhost(_)
            | Request::UpdateSecret(_)
            | Request::CheckConsumer { .. }
            | Request::OpenChannel(_)
            | Request::CloseChannel(_)
            | Request::CloseConnection
            | Request::DeliveriesSent { .. }
            | Request::Sync { .. }
            | Request::Progress { .. } => None,
        }
    }

    /// Lets pass what any broker answers without changing anything.
    ///
    /// # Errors
    ///
    /// 541 for the rest. 403 comes first: whoever may not use a name is not to find out here whether it is taken.
    pub(super) fn check_without_leader(&self, ask: &Ask) -> Result<(), Exception> {
        let vhost = &self.login()?.vhost;
        let text = match ask {
            Ask::DeclareQueue(declare) => return self.check_queue_declaration(declare),
            Ask::DeclareExchange(declare) => return self.check_exchange_declaration(declare),
            Ask::Consume(request) => return self.check_reading(request),
            Ask::Get { queue, .. } => {
                format!("Cannot get a message from queue 'queue '{queue}' in vhost '{vhost}'': noproc")
            }
            Ask::PurgeQueue { queue } => format!("failed to purge queue '{queue}' in vhost '{vhost}' due to a timeout"),
            Ask::DeleteQueue { .. } => "The operation to delete the queue from the metadata store timed out".to_owned(),
            Ask::DeleteExchange { exchange, .. } => {
                format!("failed to delete exchange '{exchange}' in vhost '{vhost}' due to a timeout")
            }
            Ask::Bind(request) if self.check_binding_access(request).map(|()| self.is_bound_for_good(request))? => {
                return Ok(());
            }
            Ask::Bind(_) => "Could not add binding due to timeout".to_owned(),
            Ask::Unbind(_) => "Could not remove binding due to timeout".to_owned(),
            Ask::Commit { .. } => unreachable!("it was turned away"),
            Ask::ReadOn { .. }
            | Ask::CheckAccess { .. }
            | Ask::Cancel { .. }
            | Ask::ChannelPrefetch { .. }
            | Ask::Recover { .. }
            | Ask::Rollback
            | Ask::Proceed => return Ok(()),
        };
        Err(timed_out(text))
    }

    fn check_queue_declaration(&self, declare: &DeclareQueue) -> Result<(), Exception> {
        let name = &declare.queue;
        if !self.is_turned_away(self.know_queue(name), (ResourceKind::Queue, name.as_str()), declare.passive)? {
            return Ok(());
        }
        let kind = adjective(QueueType::of(&declare.arguments));
        let (vhost, node) = (&self.login()?.vhost, &self.broker.settings.node_name);
        Err(timed_out(format!(
            "Could not declare {kind}queue '{name}' in vhost '{vhost}' on node '{node}' because the metadata store operation timed out"
        )))
    }

    fn check_exchange_declaration(&self, declare: &DeclareExchange) -> Result<(), Exception> {
        let name = &declare.exchange;
        if !self.is_turned_away(self.know_exchange(name), (ResourceKind::Exchange, name.as_str()), declare.passive)? {
            return Ok(());
        }
        let vhost = &self.login()?.vhost;
        Err(timed_out(format!(
            "failed to declare exchange '{name}' in vhost '{vhost}' because the operation timed out"
        )))
    }

    /// Of a declaration.
    fn is_turned_away(
        &self,
        known: Known,
        (kind, name): (ResourceKind, &str),
        passive: bool,
    ) -> Result<bool, Exception> {
        match (known, passive) {
            (Known::Lasting, _) | (Known::Missing, true) => Ok(false),
            (Known::Uncertain, true) => self.check_any(kind, name).map(|()| true),
            // Permissions are for the name that it would get.
            (Known::Missing | Known::Uncertain, false) if name.is_empty() => Ok(true),
            (Known::Missing | Known::Uncertain, false) => self.check(Access::Configure, kind, name).map(|()| true),
        }
    }

    fn check_reading(&self, request: &ConsumeRequest) -> Result<(), Exception> {
        let name = &request.queue;
        // Where the stream ends only those know who may have gone on.
        let wants_next = OffsetSpec::of(&request.arguments) == Ok(OffsetSpec::Next);
        if self.replica(name).is_some() && !wants_next {
            return Ok(());
        }
        let kind = self.vhost()?.queues.get(name).map_or("", |queue| adjective(queue.queue_type()));
        let vhost = &self.login()?.vhost;
        if name.as_str() != REPLY_TO {
            self.check(Access::Read, ResourceKind::Queue, name.as_str())?;
            if self.know_queue(name) == Known::Missing {
                // Not 404: this node may be behind, and the client may have had its declaration answered by one that led.
                return Err(timed_out(format!("{NO_LEADER}, and this one knows no queue '{name}' in vhost '{vhost}'")));
            }
        }
        if self.replica(name).is_some() {
            return Err(timed_out(format!("{NO_LEADER}, and it takes one to {READ_NEXT}")));
        }
        Err(timed_out(format!("failed consuming from {kind}queue '{name}' in vhost '{vhost}': noproc")))
    }

    fn ask_needs_leader(&self, ask: &StreamAsk) -> Option<&'static str> {
        let is_certain = |name: &QueueName| self.know_queue(name) != Known::Uncertain;
        let may_make = |kind, name: &str| self.check(Access::Configure, kind, name).is_ok();
        match ask {
            // That it is there already, which others are not to find out by how long they wait.
            StreamAsk::Create { stream, .. } => {
                unless(may_make(ResourceKind::Queue, stream.as_str()) && self.replica(stream).is_some(), MAKE)
            }
            StreamAsk::CreateSuper { name, .. } => unless(
                may_make(ResourceKind::Exchange, name.as_str()) && self.know_exchange(name) == Known::Lasting,
                MAKE,
            ),
            StreamAsk::Subscribe { request, .. } if request.group.is_some() => Some(TAKE_TURNS),
            StreamAsk::Subscribe { request, .. } if request.from == OffsetSpec::Next => Some(READ_NEXT),
            StreamAsk::Subscribe { stream, .. } | StreamAsk::Ask { stream, question: StreamQuestion::Statistics } => {
                unless(is_certain(stream), READ)
            }
            StreamAsk::Find { streams } => unless(streams.iter().all(is_certain), READ),
            StreamAsk::Route { exchange, .. } | StreamAsk::Partitions { exchange } => unless(
                self.know_exchange(exchange) != Known::Uncertain && !self.broker.common.uncommitted.any_of_routes(),
                READ,
            ),
            StreamAsk::CheckAgain { .. } | StreamAsk::Flush => None,
            // By an old number a publisher would have new messages taken for repeated ones.
            StreamAsk::Ask { question: StreamQuestion::Sequence(_), .. } | StreamAsk::DeclarePublisher { .. } => {
                Some(PUBLISH)
            }
            StreamAsk::Ask { question: StreamQuestion::Offset(_) | StreamQuestion::Resolve(_), .. }
            | StreamAsk::StoreOffset { .. } => Some("store an offset, or ask for one"),
            StreamAsk::Delete { .. } | StreamAsk::DeleteSuper { .. } => Some("delete a stream"),
        }
    }

    fn order_needs_leader(&self, stream: QueueId, order: &StreamOrder) -> Option<&'static str> {
        match order {
            StreamOrder::Resume(had) if had.readers.values().any(|it| it.request.group.is_some()) => Some(TAKE_TURNS),
            StreamOrder::Resume(had) => unless(self.has_replica(stream, Some(&had.name)), READ),
            StreamOrder::Credit { .. } | StreamOrder::Unsubscribe { .. } | StreamOrder::DeletePublisher { .. } => None,
            StreamOrder::Acknowledged { .. } | StreamOrder::Regroup { .. } => Some(TAKE_TURNS),
            StreamOrder::Append(_) => Some(PUBLISH),
            StreamOrder::DeclarePublisher { .. }
            | StreamOrder::Subscribe { .. }
            | StreamOrder::Progress { .. }
            | StreamOrder::StoreOffset { .. }
            | StreamOrder::Ask { .. }
            | StreamOrder::Holds { .. } => Some("do what no client asks for"),
        }
    }

    /// Whether a binding is there until somebody removes it, or one of its ends.
    fn is_bound_for_good(&self, request: &BindingRequest) -> bool {
        let destination = match &request.destination {
            Destination::Queue(name) => self.know_queue(name),
            Destination::Exchange(name) => self.know_exchange(name),
        };
        let is_there = |vhost| self.broker.metadata.lock().has_binding(vhost, &binding_of(request.clone()));
        [self.know_exchange(&request.source), destination] == [Known::Lasting; 2]
            && !self.broker.common.uncommitted.any_of_routes()
            && self.login().is_ok_and(|login| is_there(&login.vhost))
    }

    fn know_queue(&self, name: &QueueName) -> Known {
        let lasts = |it: &Queue| it.durable && !it.auto_delete && it.options.expires_ms.is_none();
        self.know(name.as_str(), self.vhost().ok().and_then(|vhost| vhost.queues.get(name)).map(|it| lasts(it)))
    }

    fn know_exchange(&self, name: &ExchangeName) -> Known {
        let exchange = self.vhost().ok().and_then(|vhost| vhost.exchanges.get(name));
        self.know(name.as_str(), exchange.map(|it| it.durable && !it.auto_delete))
    }

    fn know(&self, name: &str, lasts: Option<bool>) -> Known {
        match lasts {
            _ if self.broker.common.uncommitted.any_of(name) => Known::Uncertain,
            None => Known::Missing,
            Some(true) => Known::Lasting,
            Some(false) => Known::Uncertain,
        }
    }

    /// The stream with this name, if it can be read here.
    fn replica(&self, name: &QueueName) -> Option<QueueId> {
        let queue = self.vhost().ok()?.queues.get(name)?;
        (queue.queue_type() == QueueType::Stream && self.know_queue(name) == Known::Lasting).then_some(queue.id)
    }

    /// The name is the client's word: a leader that was deposed may have given the same id to another stream.
    fn has_replica(&self, stream: QueueId, name: Option<&QueueName>) -> bool {
        let name = name.or_else(|| self.vhost().ok()?.names.get(&stream));
        name.and_then(|name| self.replica(name)) == Some(stream)
    }
}

fn unless(can: bool, what: &'static str) -> Option<&'static str> {
    (!can).then_some(what)
}

fn adjective(queue_type: QueueType) -> &'static str {
    if queue_type == QueueType::Quorum { "quorum " } else { "" }
}

fn timed_out(text: String) -> Exception {
    Exception::new(ReplyCode::InternalError, text)
}
