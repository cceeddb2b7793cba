//! Channels and consumers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::broker::Registered;
use crate::model::consumer::ConsumerView;
use crate::model::entity::{Queue, QueueType};
use crate::model::ids::{ConnectionId, QueueId};
use crate::model::names::{UserName, VhostName};
use crate::model::statistics::{ChannelNumber, ChannelRecord, ConnectionFacts, QueueNumber};

use super::super::answer::{Answer, Failure};
use super::super::call::Call;
use super::super::fields::table_to_json;
use super::super::history::Subject;
use super::super::identity::check_owner;
use super::super::listing::{self, Listing};
use super::super::rates::{CHANNEL, Rates, channel_row};
use super::super::turns::{Extent, InTurn};

/// A channel with what its connection is.
struct Open {
    facts: Arc<ConnectionFacts>,
    record: Arc<ChannelRecord>,
    name: String,
}

fn open_channels(call: &Call, chosen: impl Fn(&ConnectionFacts) -> bool) -> Vec<Open> {
    let mut found = Vec::new();
    for connection in call.management.broker.registry.all() {
        let facts = connection.record.facts.lock().clone();
        if !call.identity.may_see(facts.user.as_ref()) || !chosen(&facts) {
            continue;
        }
        let facts = Arc::new(facts);
        found.extend(connection.record.channels().into_iter().map(|record| Open {
            name: format!("{} ({})", facts.name, record.number),
            facts: Arc::clone(&facts),
            record,
        }));
    }
    found
}

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let open = open_channels(&call, |_| true);
    answer(&call, open).await
}

pub(crate) async fn of_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let (name, _) = call.vhost(0)?;
    let open = open_channels(&call, |facts| facts.vhost.as_ref() == Some(&name));
    answer(&call, open).await
}

pub(crate) async fn of_connection(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let connection = super::connections::find(&call, call.name(0))?;
    check_owner(&call.identity, connection.record.facts.lock().user.as_ref())?;
    let open = open_channels(&call, |facts| &*facts.name == call.name(0));
    answer(&call, open).await
}

async fn answer(call: &InTurn, items: Vec<Open>) -> Result<Answer, Failure> {
    let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
    let listing = Listing { items, name: |open| open.name.as_str() };
    let later = call.clone();
    listing.answer(&call.query, move |open| Value::Object(render(&later, &rates, open))).await
}

fn render(call: &Call, rates: &Rates, open: &Open) -> Map<String, Value> {
    use ChannelNumber as Number;
    let statistics = &open.record.statistics;
    let get = |number| statistics.get(number);
    let facts = &open.facts;
    let text = |name: &Option<VhostName>| name.as_ref().map_or("", VhostName::as_str).to_owned();
    let user = facts.user.as_ref().map_or("", UserName::as_str);
    let mode = get(Number::Mode);
    let mut map = Map::new();
    let mut put = |key: &str, value: Value| _ = map.insert(key.to_owned(), value);
    put("acks_uncommitted", get(Number::AcksUncommitted).into());
    put("cached_segments", 0.into());
    put("confirm", (mode == 1).into());
    put(
        "connection_details",
        json!({"name": &*facts.name, "peer_host": facts.peer_host, "peer_port": facts.peer_port}),
    );
    put("consumer_count", get(Number::Consumers).into());
    put("garbage_collection", super::nodes::garbage_collection());
    put("messages_unacknowledged", get(Number::Unacked).into());
    put("messages_uncommitted", get(Number::Uncommitted).into());
    put("messages_unconfirmed", get(Number::Unconfirmed).into());
    put("name", open.name.as_str().into());
    put("node", call.node_of(facts).into());
    put("number", open.record.number.into());
    put("pending_raft_commands", 0.into());
    put("prefetch_count", get(Number::Prefetch).into());
    put("global_prefetch_count", get(Number::GlobalPrefetch).into());
    put("reductions", 0.into());
    put("reductions_details", json!({"rate": 0.0}));
    put("state", "running".into());
    put("transactional", (mode == 2).into());
    put("user", user.into());
    put("user_who_performed_action", user.into());
    put("vhost", text(&facts.vhost).into());
    let row = channel_row(&statistics.snapshot());
    if !call.query.is_true("disable_stats") {
        let stats = rates.message_stats(Subject::Channel(&open.name), CHANNEL, &row);
        if !stats.is_empty() {
            map.insert("message_stats".into(), Value::Object(stats));
        }
    }
    map
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Part).await?;
    let name = call.name(0).to_owned();
    let all: Vec<Registered> = call.management.broker.registry.all();
    let (connection, record) = all
        .into_iter()
        .find_map(|connection| {
            let prefix = Arc::clone(&connection.record.facts.lock().name);
            let number = name.strip_prefix(&*prefix)?.strip_prefix(" (")?.strip_suffix(')')?.parse().ok()?;
            let record = connection.record.channel(number)?;
            Some((connection, record))
        })
        .ok_or_else(Failure::not_found)?;
    let facts = Arc::new(connection.record.facts.lock().clone());
    check_owner(&call.identity, facts.user.as_ref())?;
    let mut map = {
        let rates = Rates::new(&call.management.history, &call.query, call.management.now())?;
        render(&call, &rates, &Open { facts, record: Arc::clone(&record), name })
    };
    let consumers = consumers_where(&call, |Consumer { view, .. }| {
        view.consumer.connection == connection.id && view.consumer.channel == record.number
    });
    // What went to which exchange, and came from which queue, is not counted.
    map.insert("deliveries".into(), json!([]));
    map.insert("publishes".into(), json!([]));
    with_consumers(&call, map, consumers.await)
}

/// A queue or a channel, with its `consumer_details`.
pub(super) fn with_consumers(
    call: &InTurn,
    map: Map<String, Value>,
    consumers: Vec<Consumer>,
) -> Result<Answer, Failure> {
    let later = call.clone();
    listing::one_with(map, ("consumer_details", consumers.into_iter().map(move |it| it.render(&later))), &call.query)
}

pub(crate) async fn consumers(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    call.list(consumers_where(&call, |_| true).await, Consumer::render).await
}

pub(crate) async fn consumers_of_vhost(call: Call) -> Result<Answer, Failure> {
    let call = call.in_turn(Extent::Whole).await?;
    let (name, _) = call.vhost(0)?;
    call.list(consumers_where(&call, |it| it.queue.vhost == name).await, Consumer::render).await
}

/// The consumers that the caller may see and `chosen` picks.
async fn consumers_where(call: &Call, chosen: impl Fn(&Consumer) -> bool) -> Vec<Consumer> {
    let mut queues = BTreeMap::new();
    for (_, vhost) in call.topology.vhosts() {
        let consumed = vhost.queues.values().filter(|queue| queue.statistics.numbers.get(QueueNumber::Consumers) > 0);
        queues.extend(consumed.map(|queue| (queue.id, Arc::clone(queue))));
    }
    let ids: Vec<QueueId> = queues.keys().copied().collect();
    let mut found = Consumer::all(call, &queues, call.management.broker.consumers_of(&ids).await);
    found.retain(|it| chosen(it) && call.identity.may_see(it.facts.user.as_ref()));
    found
}

/// One with its connection and its queue, before it is shown.
pub(super) struct Consumer {
    facts: Arc<ConnectionFacts>,
    queue: Arc<Queue>,
    view: ConsumerView,
}

impl Consumer {
    /// Those whose connections are still there.
    pub(super) fn all(
        call: &Call,
        queues: &BTreeMap<QueueId, Arc<Queue>>,
        views: Vec<(QueueId, ConsumerView)>,
    ) -> Vec<Self> {
        let facts_of =
            |id: &ConnectionId| Some(Arc::new(call.management.broker.registry.get(*id)?.record.facts.lock().clone()));
        let mut owners = BTreeMap::new();
        let found = views.into_iter().filter_map(|(queue, view)| {
            let facts = owners.entry(view.consumer.connection).or_insert_with_key(facts_of).clone()?;
            Some(Self { facts, queue: Arc::clone(queues.get(&queue)?), view })
        });
        found.collect()
    }

    fn render(&self, call: &Call) -> Value {
        let Self { facts, queue, view } = self;
        let status = match (view.active, view.has_room) {
            (false, _) => "waiting",
            (true, _) if queue.options.single_active_consumer => "single_active",
            (true, false) if queue.options.quorum.is_none() && queue.options.stream.is_none() => "blocked",
            (true, _) => "up",
        };
        let number = view.consumer.channel;
        let mut shown = json!({
            "arguments": table_to_json(&view.arguments),
            "ack_required": !view.no_ack,
            "active": view.active,
            "activity_status": status,
            "channel_details": {
                "connection_name": &*facts.name,
                "name": format!("{} ({number})", facts.name),
                "node": call.node_of(facts),
                "number": number,
                "peer_host": facts.peer_host,
                "peer_port": facts.peer_port,
                "user": facts.user.as_ref().map_or("", UserName::as_str),
            },
            "consumer_tag": view.tag.as_str(),
            "exclusive": view.exclusive,
            "messages_unacknowledged": view.unacked,
            "prefetch_count": view.prefetch,
            "queue": {"name": queue.name.as_str(), "vhost": queue.vhost.as_str()},
        });
        if let Value::Object(map) = &mut shown {
            let timeout = view.timeout_ms.or(call.management.settings.consumer_timeout_ms);
            // A stream takes nothing back.
            let timeout = timeout.filter(|_| queue.queue_type() != QueueType::Stream);
            map.insert("consumer_timeout".into(), timeout.map_or_else(|| 0.into(), Value::from));
            if let Some(position) = view.position {
                map.insert("next_offset".into(), position.next.into());
                map.insert("offset_lag".into(), position.lag.into());
            }
        }
        shown
    }
}
