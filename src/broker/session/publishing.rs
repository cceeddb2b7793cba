//! Publishing: permission, route, and an envelope for each shard. The hot path is a repeated address whose route is
//! cached; properties that the broker must look at take the long way.

use std::sync::{Arc, OnceLock};
use std::vec::Drain;

use smallvec::SmallVec;

use crate::model::entity::{EXPIRY_MAX_MS, Exchange, ExchangeKind};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::{ChannelRef, QueueId};
use crate::model::message::{Envelope as Address, Message, Properties};
use crate::model::names::{ExchangeName, QueueName, REPLY_TO, RoutingKey, VhostName};
use crate::model::narrow::narrow;
use crate::model::random::Random;
use crate::model::request::{Answer, Event, PublishRequest, Request, Settlement};
use crate::model::statistics::{ChannelNumber, ExchangeNumber, ExchangeStatistics};
use crate::model::table::{FieldTable, FieldValue};
use crate::queue::{DeathHistory, Publish, PublishOrigin};
use crate::routing::Facts;

use super::super::auth::{Access, ResourceKind};
use super::super::authority::Authority;
use super::super::envelope::{Envelope, Recipients, by_shard};
use super::super::firehose::{self, TracePlace};
use super::super::replies::{requesters_of, token_of};
use super::routes::{Found, Route, Routed};
use super::transaction::{Commit, Transaction};
use super::{Session, SessionChannel};

/// Bytes of a held publish besides the message's cost: itself, and its envelope when the transaction commits.
const HELD_COST: u64 = 256;

/// Bytes of credit for a transaction's publishes that are sent before everybody else has a turn.
const COMMIT_BYTES: usize = 1024 * 1024;

/// Publish credit, in bytes, for each queue but the first that a message goes to: its place in the queue, and its record.
const RECIPIENT_COST: usize = 128;

/// Entries of a file of the log, at most. A queue costs as much in the log's index as in credit for each file that it has something in.
const FILE_ENTRIES: usize = 64 * 1024;

/// What the check of a key against a topic permission counts as: a pattern does not tell what it has taken.
const COMPARISONS_OF_CHECK: usize = 1024;

/// A publish of an open transaction: routed when it was published, sent when it commits.
pub(super) struct HeldPublish {
    route: Route,
    publish: Publish,
    mandatory: bool,
}

impl HeldPublish {
    /// Bytes of memory that it takes, and may leave in the log's index: no alarm stops a commit. The more queues it goes to, the fewer
    /// entries of each share a place there.
    pub(super) fn memory(&self) -> u64 {
        let queues = self.route.queues;
        self.publish.memory() + HELD_COST + (queues * RECIPIENT_COST * queues.min(FILE_ENTRIES) / FILE_ENTRIES) as u64
    }

    /// Its route, which other publishes may share.
    pub(super) fn route(&self) -> &Route {
        &self.route
    }
}

/// What the properties of a publish ask of the broker.
struct Prepared {
    message: Message,
    expiration_ms: Option<u64>,
    /// From the headers CC and BCC.
    more_keys: Vec<Vec<u8>>,
    /// Remembers the keys of BCC, should the message die.
    deaths: Option<Arc<DeathHistory>>,
}

impl Session {
    /// Takes publishes from the front as long as there is nothing to do for them but to add them to a run: they ask nothing of the broker,
    /// and their route is known and ends in one queue. Most are such; `publish` would do the same, and move each from call to call.
    pub(super) fn publish_runs(&mut self, requests: &mut Drain<'_, Request>) {
        if self.topology.has_tracing || matches!(self.authority, Authority::Remote(_)) {
            return;
        }
        let mut open = None;
        while let Some(Request::Publish(next)) = requests.as_slice().first()
            && !(next.transactional || next.message.has_publishing_properties())
            && (open == Some(next.channel.serial)
                || self.channels.get(&next.channel.serial).is_some_and(|state| !state.failed))
            && let Some(route) = self.cache.find(&next.message)
            && let [(shard, Recipients::One(queue))] = route.recipients[..]
            && let batch = &mut self.batches[usize::from(shard)]
            && batch.is_attached
        {
            open = Some(next.channel.serial);
            let cost = next.message.cost();
            self.run.count(&route.exchange, 1);
            let Some(Request::Publish(request)) = requests.next() else { unreachable!("it was looked at") };
            batch.append(queue, publish_of(request, None, None), cost);
            self.count_published(cost);
        }
    }

    pub(super) fn publish(&mut self, request: PublishRequest, events: &mut Vec<Event>) {
        let channel = request.channel;
        if self.channels.get(&channel.serial).is_none_or(|state| state.failed) {
            return;
        }
        let known = if request.message.has_publishing_properties() { None } else { self.cache.find(&request.message) };
        let outcome = match known.map(Arc::clone) {
            Some(route) => {
                if self.topology.has_tracing {
                    self.trace(channel, &request.message, &[], &route.recipients);
                }
                if !request.transactional {
                    return self.enqueue(request, None, None, &route, events);
                }
                self.keep(request, None, None, route)
            }
            None => self.publish_slowly(request, events),
        };
        if let Err(exception) = outcome {
            if let Some(state) = self.channels.get_mut(&channel.serial) {
                state.failed = true;
            }
            events.push(Event::PublishRefused { channel, exception });
        }
    }

    fn publish_slowly(&mut self, mut request: PublishRequest, events: &mut Vec<Event>) -> Result<(), Exception> {
        if self.cache.checked(request.message.exchange()).is_none() {
            self.check_exchange(&request.message)?;
        }
        let prepared = self.prepare(request.channel, request.message)?;
        request.message = prepared.message;
        self.check_topics(&request.message, &prepared.more_keys)?;
        let lot = self.lot_of(&request);
        let route = self.route(&request.message, &prepared.more_keys, prepared.expiration_ms, lot)?;
        if self.topology.has_tracing {
            self.trace(request.channel, &request.message, &prepared.more_keys, &route.recipients);
        }
        if request.transactional {
            return self.keep(request, prepared.expiration_ms, prepared.deaths, route.into());
        }
        self.enqueue(request, prepared.expiration_ms, prepared.deaths, &route, events);
        Ok(())
    }

    /// Keeps a publish until its transaction commits.
    fn keep(
        &mut self,
        request: PublishRequest,
        expiration_ms: Option<u64>,
        deaths: Option<Arc<DeathHistory>>,
        route: Route,
    ) -> Result<(), Exception> {
        let PublishRequest { channel, mandatory, .. } = request;
        let publish = publish_of(request, expiration_ms, deaths);
        let copied = publish.message.cost() * self.further_streams(&route);
        let Some(state) = self.channels.get_mut(&channel.serial) else { return Ok(()) };
        let held = HeldPublish { route, publish, mandatory };
        let transaction = state.transaction.get_or_insert_with(|| Transaction::new(&self.held_bytes));
        let added = transaction.add(held, copied as u64, state.may_be_within_transaction);
        added.map_err(|text| Exception::new(ReplyCode::ResourceError, text))
    }

    fn check_exchange(&mut self, message: &Message) -> Result<(), Exception> {
        let name = String::from_utf8_lossy(message.exchange());
        self.check(Access::Write, ResourceKind::Exchange, &name)?;
        let exchange = self.vhost()?.exchanges.get(name.as_ref());
        match exchange {
            None => Err(Exception::no_exchange(name, &self.login()?.vhost)),
            Some(exchange) => {
                refuse_internal(exchange, &self.login()?.vhost)?;
                let statistics = self.vhost()?.exchange_statistics.get(name.as_ref()).cloned().unwrap_or_default();
                self.cache.keep_checked(message.exchange(), statistics);
                Ok(())
            }
        }
    }

    /// Whether messages of a queue may be read and, if an exchange is named, be published there: with this routing key, or
    /// with any.
    pub(super) fn check_access(
        &self,
        reads: &QueueName,
        writes: Option<&(ExchangeName, Option<RoutingKey>)>,
    ) -> Result<Option<Answer>, Exception> {
        self.check(Access::Read, ResourceKind::Queue, reads.as_str())?;
        let Some((name, key)) = writes else { return Ok(Some(Answer::Done)) };
        self.check(Access::Write, ResourceKind::Exchange, name.as_str())?;
        if let Some(exchange) = self.vhost()?.exchanges.get(name) {
            refuse_internal(exchange, &self.login()?.vhost)?;
            match key {
                Some(key) => self.check_topic(Access::Write, exchange, key.as_bytes())?,
                None => self.check_any_topic(exchange)?,
            }
        }
        Ok(Some(Answer::Done))
    }

    /// 403 if only some routing keys of a topic exchange are allowed, or it is not known which.
    fn check_any_topic(&self, exchange: &Exchange) -> Result<(), Exception> {
        let login = self.login()?;
        let place = (login.vhost.clone(), exchange.name.clone());
        let is_free =
            matches!(self.authority, Authority::Internal) && !login.user.topic_permissions.contains_key(&place);
        if exchange.kind != ExchangeKind::Topic || is_free {
            return Ok(());
        }
        let text = format!("topic permissions hold for exchange '{}': a routing key has to be named", exchange.name);
        Err(Exception::access_refused(text))
    }

    /// All keys of a publish to a topic exchange must be allowed.
    fn check_topics(&self, message: &Message, more_keys: &[Vec<u8>]) -> Result<(), Exception> {
        if !self.checks_topics()? {
            return Ok(());
        }
        let name = String::from_utf8_lossy(message.exchange());
        let Some(exchange) = self.vhost()?.exchanges.get(name.as_ref()) else { return Ok(()) };
        let mut keys = std::iter::once(message.routing_key()).chain(more_keys.iter().map(Vec::as_slice));
        keys.try_for_each(|key| self.check_topic(Access::Write, exchange, key))
    }

    /// Looks at reply-to, expiration, CC and BCC, and user-id, in RabbitMQ's order.
    fn prepare(&mut self, channel: ChannelRef, message: Message) -> Result<Prepared, Exception> {
        if !message.has_publishing_properties() {
            return Ok(Prepared { message, expiration_ms: None, more_keys: Vec::new(), deaths: None });
        }
        let properties = message.properties();
        let reply_to = self.reply_to(channel, &properties)?;
        let expiration_ms = properties.expiration.map(expiration).transpose()?;
        let mut headers = None;
        let mut more_keys = Vec::new();
        let mut deaths = None;
        if properties.headers.is_some_and(|raw| contains(raw, b"CC")) {
            let mut table =
                properties.header_table().map_err(|error| Exception::new(ReplyCode::SyntaxError, error.to_string()))?;
            more_keys.extend(keys_of(&table, "CC")?);
            let blind_keys = keys_of(&table, "BCC")?;
            if table.find("BCC").is_some() {
                let keys = blind_keys.iter().map(|key| RoutingKey::new(key)).collect();
                deaths = Some(Arc::new(DeathHistory::published_blindly(keys)));
                more_keys.extend(blind_keys);
                table.0.retain(|(key, _)| &**key != "BCC");
                let mut encoded = Vec::new();
                table.encode(&mut encoded);
                headers = Some(encoded);
            }
        }
        self.check_user_id(&properties)?;
        if reply_to.is_none() && headers.is_none() {
            return Ok(Prepared { message, expiration_ms, more_keys, deaths });
        }
        let mut encoded = Vec::new();
        let changed = Properties {
            reply_to: reply_to.as_deref().map(str::as_bytes).or(properties.reply_to),
            headers: headers.as_ref().and_then(|table| table.get(4..)).or(properties.headers),
            ..properties
        };
        changed.encode(&mut encoded);
        let changed = Properties { raw: &encoded, ..changed };
        let address = Address { exchange: message.exchange(), routing_key: message.routing_key() };
        let message = message.rewritten(&mut self.scratch, address, &changed);
        Ok(Prepared { message, expiration_ms, more_keys, deaths })
    }

    /// The name under which replies reach this channel, for a request that names the pseudo queue.
    fn reply_to(&self, channel: ChannelRef, properties: &Properties<'_>) -> Result<Option<String>, Exception> {
        if properties.reply_to != Some(REPLY_TO.as_bytes()) {
            return Ok(None);
        }
        let state = self.channels.get(&channel.serial);
        match state.and_then(|state| state.reply.as_ref().map(|(token, _)| token).or(state.former_reply.as_ref())) {
            Some(token) => Ok(Some(format!("{REPLY_TO}.{token}"))),
            None => Err(Exception::precondition_failed("fast reply consumer does not exist")),
        }
    }

    fn check_user_id(&self, properties: &Properties<'_>) -> Result<(), Exception> {
        let Some(claimed) = properties.user_id else { return Ok(()) };
        let login = self.login()?;
        if claimed == login.user.name.as_str().as_bytes() || login.user.is_impersonator() {
            return Ok(());
        }
        Err(Exception::precondition_failed(format!(
            "user_id property set to '{}' but authenticated user was '{}'",
            String::from_utf8_lossy(claimed),
            login.user.name
        )))
    }

    /// Random bits for the exchanges that choose by chance. The next node that leads draws the same for a publish that it gets again:
    /// only the queue that has it already knows it.
    fn lot_of(&mut self, request: &PublishRequest) -> u64 {
        let Some(sequence) = request.sequence else { return self.random.next_bits() };
        Random::new(!self.seed ^ u64::from(request.channel.serial).rotate_right(24) ^ sequence).next_bits()
    }

    /// Finds the queues, and keeps the answer when it depends on the address alone.
    fn route(
        &mut self,
        message: &Message,
        more_keys: &[Vec<u8>],
        expiration_ms: Option<u64>,
        lot: u64,
    ) -> Result<Routed, Exception> {
        let mut targets = std::mem::take(&mut self.targets);
        targets.clear_for(1 + more_keys.len());
        let mut keys: SmallVec<&[u8], 4> = SmallVec::from([message.routing_key()]);
        keys.extend(more_keys.iter().map(Vec::as_slice));
        let properties = message.properties();
        let facts = Facts { node: self.connection.node(), ..Facts::new(&properties, lot) };
        let routed = self.vhost()?.routing.route(message.exchange(), &keys, &facts, &mut targets);
        if routed.is_err() {
            let name = String::from_utf8_lossy(message.exchange());
            return Err(Exception::no_exchange(name, &self.login()?.vhost));
        }
        let checks = if self.checks_topics()? { keys.len() } else { 0 };
        self.count_comparisons(targets.comparisons + checks * COMPARISONS_OF_CHECK);
        if targets.is_given_up() {
            return Err(Exception::precondition_failed(
                "invalid message: the keys in CC and BCC take too long to route, publish it with fewer or shorter ones",
            ));
        }
        let queues = targets.queues();
        let exchange =
            Arc::clone(self.cache.checked(message.exchange()).expect("it is checked before it is routed to"));
        let found = Found {
            recipients: by_shard(queues),
            copies: OnceLock::new(),
            streams: OnceLock::new(),
            queues: queues.len(),
            requesters: requesters_of(message.exchange(), &keys),
            exchange,
        };
        let is_kept = targets.cacheable && more_keys.is_empty() && token_of(message.routing_key()).is_none();
        let routed = if is_kept { Routed::Kept(self.cache.keep(message, found)) } else { Routed::Once(found) };
        for exchange in std::mem::take(&mut targets.histories) {
            self.remember(exchange, message, expiration_ms)?;
        }
        self.targets = targets;
        Ok(routed)
    }

    fn remember(
        &mut self,
        exchange: ExchangeName,
        message: &Message,
        expiration_ms: Option<u64>,
    ) -> Result<(), Exception> {
        let length =
            self.vhost()?.exchanges.get(&exchange).and_then(|exchange| {
                exchange.arguments.find("x-recent-history-length").and_then(FieldValue::as_integer)
            });
        let length = length.and_then(|length| u32::try_from(length.min(u32::MAX.into())).ok()).unwrap_or(20);
        let mut message = message.clone();
        self.broker.common.vouch_for(&mut message);
        let publish = Publish { message, expiration_ms, origin: PublishOrigin::Untracked, deaths: None };
        let vhost = self.login()?.vhost.clone();
        let cost = publish.message.cost();
        self.gathered += cost;
        let all_mib = self.broker.limits().history_mib;
        self.batch(0).push_costly(Envelope::Remember { vhost, exchange, publish, length, all_mib }, cost);
        Ok(())
    }

    fn enqueue(
        &mut self,
        request: PublishRequest,
        expiration_ms: Option<u64>,
        deaths: Option<Arc<DeathHistory>>,
        route: &Found,
        events: &mut Vec<Event>,
    ) {
        let PublishRequest { channel, mandatory, .. } = request;
        self.deliver_to(channel, publish_of(request, expiration_ms, deaths), mandatory, route, events);
    }

    fn deliver_to(
        &mut self,
        channel: ChannelRef,
        publish: Publish,
        mandatory: bool,
        route: &Found,
        events: &mut Vec<Event>,
    ) {
        let Found { recipients, queues, requesters, exchange, .. } = route;
        requesters.iter().for_each(|token| self.broker.common.replies.deliver(token, &publish.message));
        self.run.count(exchange, queues + requesters.len());
        if recipients.is_empty() && !requesters.is_empty() {
            // A reply counts as routed, whether or not somebody waits.
            if let PublishOrigin::Channel { sequence, .. } = publish.origin {
                events.push(Event::Routed { channel, sequence, verdicts: 0 });
            }
            return;
        }
        let Some((last, others)) = recipients.split_last() else {
            self.count_unroutable(channel, exchange, mandatory);
            return self.unroutable(channel, publish, mandatory, events);
        };
        let copies = self.copies_for(route, &publish);
        let verdicts = recipients.len().max(copies.len());
        if verdicts > 1
            && let PublishOrigin::Channel { sequence, .. } = publish.origin
        {
            let verdicts = narrow(verdicts, "a verdict for each queue at most");
            events.push(Event::Routed { channel, sequence, verdicts });
        }
        if !copies.is_empty() {
            return self.begin_copies(publish, copies);
        }
        for recipients in others {
            self.send_publish(recipients, publish.clone());
        }
        // Each shard's part costs one copy as it is, and each further recipient a little.
        let unpaid = self.further_streams(route).saturating_sub(others.len());
        let copied = unpaid * publish.message.cost().saturating_sub(RECIPIENT_COST);
        self.send_publish_costing(last, publish, copied);
    }

    fn unroutable(&mut self, channel: ChannelRef, publish: Publish, mandatory: bool, events: &mut Vec<Event>) {
        if mandatory {
            events.push(Event::Return { channel, message: publish.message.clone() });
        }
        if self.broker.common.uncommitted.any_of_routes() {
            if let PublishOrigin::Channel { sequence, .. } = publish.origin
                && mandatory
                && self.connection.is_relayed()
            {
                events.push(Event::Routed { channel, sequence, verdicts: 1 });
            }
            // As for a queue that has just been deleted: confirm and commit wait for the log, under credit.
            self.send_publish(&(0, Recipients::One(QueueId::NONE)), publish);
        } else if let PublishOrigin::Channel { sequence, .. } = publish.origin {
            events.push(Event::Routed { channel, sequence, verdicts: 0 });
        }
    }

    fn count_unroutable(&self, channel: ChannelRef, exchange: &ExchangeStatistics, mandatory: bool) {
        let (of_channel, of_exchange) = if mandatory {
            (ChannelNumber::ReturnedUnroutable, ExchangeNumber::ReturnedUnroutable)
        } else {
            (ChannelNumber::DroppedUnroutable, ExchangeNumber::DroppedUnroutable)
        };
        exchange.add_shared(of_exchange, 1);
        if let Some(record) = self.record.channel(channel.number) {
            record.statistics.add(of_channel, 1);
        }
    }

    pub(super) fn send_publish(&mut self, recipients: &(u16, Recipients), publish: Publish) {
        self.send_publish_costing(recipients, publish, 0);
    }

    /// For so many bytes of credit more.
    fn send_publish_costing(&mut self, (shard, recipients): &(u16, Recipients), publish: Publish, more: usize) {
        let cost = publish.message.cost() + (recipients.len() - 1) * RECIPIENT_COST + more;
        self.batch(*shard).publish(recipients, publish, cost);
        self.count_published(cost);
    }

    #[inline]
    fn count_published(&mut self, cost: usize) {
        self.gathered += cost;
        self.costliest = cost.max(self.costliest - self.costliest / 16);
    }

    /// Copies a publish for the trace exchange, where tracing is on.
    fn trace(&mut self, channel: ChannelRef, message: &Message, more_keys: &[Vec<u8>], routed: &[(u16, Recipients)]) {
        let (Some(vhost), Some(login)) = (self.vhost.clone(), &self.login) else { return };
        if !vhost.tracing || !firehose::is_traced(message) {
            return;
        }
        let routed = routed.iter().flat_map(|(_, recipients)| recipients.iter());
        let names = routed.filter_map(|queue| vhost.names.get(&queue));
        let queues = names.map(|name| FieldValue::string(name.as_str())).collect();
        let (node, connection) = (&*self.topology.news.node, &*self.record);
        let place = TracePlace { node, vhost: &login.vhost, connection, channel: channel.number };
        let copy = firehose::published(message, more_keys, queues, place);
        for recipients in firehose::targets(&vhost, &copy.message, self.random.next_bits()) {
            self.send_publish(&recipients, copy.clone());
        }
    }

    fn commit_one(&mut self, channel: ChannelRef, held: HeldPublish, events: &mut Vec<Event>) {
        if held.mandatory && self.has_lost_its_queues(&held.route) {
            self.run.count(&held.route.exchange, 0);
            self.count_unroutable(channel, &held.route.exchange, true);
            return self.unroutable(channel, held.publish, true, events);
        }
        self.deliver_to(channel, held.publish, held.mandatory, &held.route, events);
    }

    /// Whether a route of some time ago leads nowhere now.
    fn has_lost_its_queues(&self, route: &Found) -> bool {
        let mut queues = route.recipients.iter().flat_map(|(_, recipients)| recipients.iter());
        let are_gone = self.vhost.as_ref().is_some_and(|vhost| queues.all(|queue| vhost.names.get(&queue).is_none()));
        are_gone && route.requesters.is_empty()
    }

    /// Begins to send what a transaction held. Requests wait until all of it is sent.
    pub(super) fn begin_commit(&mut self, channel: ChannelRef, settlements: Vec<Settlement>) {
        assert!(self.committing.is_none(), "requests wait for the end of a commit");
        let mut held = self.channels.get_mut(&channel.serial).and_then(SessionChannel::end_transaction);
        let publishes = held.as_mut().map(Transaction::take_publishes).unwrap_or_default().into_iter();
        let _earmark = self.broker.headroom().earmark(held.as_ref().map_or(0, Transaction::written_bytes));
        self.committing = Some(Commit { channel, publishes, settlements, held, _earmark });
    }

    /// Sends some of what the transaction held that commits, as far as there is credit for it.
    pub(super) fn go_on_committing(&mut self, events: &mut Vec<Event>) {
        let Some(mut commit) = self.committing.take() else { return };
        // Replies, and what has no queue or has lost them, are gathered for no shard.
        let (begun, mut taken) = (self.gathered, 0);
        while (self.gathered - begun).max(taken) < COMMIT_BYTES && self.copies.is_none() && self.has_credit() {
            let Some(held) = commit.publishes.next() else { return self.end_commit(commit, events) };
            let recipients = held.route.queues + held.route.requesters.len();
            taken += held.publish.message.cost() + recipients.saturating_sub(1) * RECIPIENT_COST;
            self.commit_one(commit.channel, held, events);
        }
        self.committing = Some(commit);
    }

    pub(super) fn roll_back(&mut self, channel: ChannelRef) -> Answer {
        /// The front end may have put back all deliveries of the channel, and a client can ask for that again and again.
        const COMPARISONS: usize = 2048;
        if let Some(state) = self.channels.get_mut(&channel.serial) {
            state.end_transaction();
        }
        self.count_comparisons(COMPARISONS);
        Answer::Done
    }

    /// Sends the rest of a commit at once: nobody is there any more to wait for.
    pub(super) fn commit_all(&mut self) {
        let Some(commit) = self.committing.take() else { return };
        let mut events = Vec::new();
        for held in commit.publishes {
            // Nor to return anything to, so it is not looked whether the queues are still there.
            self.deliver_to(commit.channel, held.publish, held.mandatory, &held.route, &mut events);
            events.clear();
        }
        commit.settlements.into_iter().for_each(|settlement| self.settle(settlement));
    }

    /// The log is to have the publishes first: a crash between the two may double what a client passes on, and not lose it. Shards
    /// answer a join when the journal has their turn; only behind a delivery that waits for the disk this does, too.
    fn end_commit(&mut self, commit: Commit, events: &mut Vec<Event>) {
        let Commit { channel, settlements, held, .. } = commit;
        let may_overtake = held.is_some() && !settlements.is_empty() && self.broker.shard_count() > 1;
        if may_overtake && self.join_with(channel, Answer::Done, Envelope::Join).is_none() {
            self.settling.insert(channel.serial, settlements);
        } else {
            self.settle_commit(channel, settlements, events);
        }
    }

    /// What commits have yet to settle does not wait any longer: it would go back to its queues with the connection.
    pub(super) fn settle_commits(&mut self) {
        std::mem::take(&mut self.settling).into_values().flatten().for_each(|settlement| self.settle(settlement));
    }

    pub(super) fn settle_commit(&mut self, channel: ChannelRef, settlements: Vec<Settlement>, events: &mut Vec<Event>) {
        settlements.into_iter().for_each(|settlement| self.settle(settlement));
        if let Some(answer) = self.join_with(channel, Answer::Done, Envelope::JoinDurably) {
            events.push(Event::Answer { channel, answer });
        }
    }
}

/// Only bindings lead to an internal exchange.
fn refuse_internal(exchange: &Exchange, vhost: &VhostName) -> Result<(), Exception> {
    if !exchange.internal {
        return Ok(());
    }
    let text = format!("cannot publish to internal exchange '{}' in vhost '{vhost}'", exchange.name);
    Err(Exception::access_refused(text))
}

#[inline]
fn publish_of(request: PublishRequest, expiration_ms: Option<u64>, deaths: Option<Arc<DeathHistory>>) -> Publish {
    let PublishRequest { channel, message, sequence, .. } = request;
    let origin =
        sequence.map_or(PublishOrigin::Unconfirmed(channel), |sequence| PublishOrigin::Channel { channel, sequence });
    Publish { message, expiration_ms, origin, deaths }
}

/// Milliseconds in the text of an expiration property.
fn expiration(text: &[u8]) -> Result<u64, Exception> {
    let shown = String::from_utf8_lossy(text);
    let unsigned = shown.strip_prefix(['-', '+']).unwrap_or(&shown);
    let end = unsigned.find(|c: char| !c.is_ascii_digit()).unwrap_or(unsigned.len());
    let (digits, leftover) = unsigned.split_at(end);
    let reason = match digits.parse::<i64>() {
        _ if digits.is_empty() => "no_integer".to_owned(),
        _ if !leftover.is_empty() => format!("{{leftover_string,\"{leftover}\"}}"),
        Ok(value) if shown.starts_with('-') && value > 0 => format!("{{value_negative,-{value}}}"),
        Ok(value) if value <= EXPIRY_MAX_MS => return Ok(value.unsigned_abs()),
        _ => format!("{{value_too_large,{digits}}}"),
    };
    Err(Exception::precondition_failed(format!("invalid expiration '{shown}': {reason}")))
}

/// The keys in CC and BCC; none of a header that is refused.
pub(super) fn more_keys(properties: &Properties<'_>) -> Vec<Vec<u8>> {
    let table = properties.headers.filter(|raw| contains(raw, b"CC")).and_then(|_| properties.header_table().ok());
    table
        .iter()
        .flat_map(|table| ["CC", "BCC"].map(|name| keys_of(table, name).unwrap_or_default()))
        .flatten()
        .collect()
}

/// The keys in a CC or BCC header: the strings of its array.
fn keys_of(headers: &FieldTable, name: &str) -> Result<Vec<Vec<u8>>, Exception> {
    match headers.find(name) {
        None => Ok(Vec::new()),
        Some(FieldValue::Array(values)) => Ok(values
            .iter()
            .filter_map(|value| match value {
                FieldValue::LongString(key) => Some(key.to_vec()),
                _ => None,
            })
            .collect()),
        Some(other) => Err(Exception::precondition_failed(format!(
            "invalid message: {{unacceptable_type_in_header,\"{name}\",{}}}",
            other.type_name()
        ))),
    }
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}
