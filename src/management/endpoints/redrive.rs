//! Sending dead letters back: jobs, and what one would do.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::{Map, Value};

use crate::broker::VhostTopology;
use crate::model::browse::{Browse, Section, Spot};
use crate::model::entity::Queue;
use crate::model::ids::QueueId;
use crate::model::names::{ExchangeName, QueueName, RoutingKey, VhostName};
use crate::model::request::Ask;
use crate::model::statistics::QueueNumber;

use super::super::answer::{Answer, Content, Failure};
use super::super::call::{Call, boolean};
use super::super::filter::Filter;
use super::super::redrives::{Job, State, To};
use super::super::walk::{Cursor, Walk};
use super::exchanges::begin;

/// Messages a second, unless the caller says otherwise.
const RATE: u64 = 1_000;
const RATE_MAX: u64 = 10_000;
/// Messages that a dry run looks at, and for how long, in milliseconds.
const LOOKED_AT_MAX: u64 = 100_000;
const LOOK_MS: u64 = 10_000;

/// 401 unless the caller may read the queue, and write to where its messages go.
async fn check(call: &Call, vhost: &VhostName, queue: &QueueName, to: &To) -> Result<(), Failure> {
    let writes = match to {
        To::Origin | To::Queue(_) => (ExchangeName::new(""), None),
        To::Exchange(name, key) => (name.clone(), key.as_ref().map(|key| RoutingKey::new(key.as_bytes()))),
    };
    let ask = Ask::CheckAccess { reads: queue.clone(), writes: Some(writes) };
    let asked = begin(call, vhost)?.ask(ask).await;
    asked.map(|_| ()).map_err(|exception| Failure::not_authorised(exception.reply_text()))
}

fn number(object: &Map<String, Value>, key: &str, most: u64) -> Result<Option<u64>, Failure> {
    match object.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => value
            .as_u64()
            .filter(|number| (1..=most).contains(number))
            .map(Some)
            .ok_or_else(|| Failure::bad_request(format!("{key} has to be a number from 1 to {most}"))),
    }
}

pub(crate) async fn begin_job(call: Call) -> Result<Answer, Failure> {
    let (vhost, found) = call.visible_vhost(0)?;
    let queue = Arc::clone(found.queues.get(call.name(1)).ok_or_else(Failure::not_found)?);
    let object = call.object_with(&["to"])?;
    // Without a misspelt one, all messages would be moved.
    let known = ["to", "filter", "limit", "rate", "dry_run"];
    if let Some(key) = object.keys().find(|key| !known.contains(&key.as_str())) {
        return Err(Failure::bad_request(format!("a redrive has {}, and no '{key}'", known.join(", "))));
    }
    let to = To::parse(&object["to"]).ok_or_else(|| {
        Failure::bad_request("to has to be \"origin\", {\"queue\": NAME} or {\"exchange\": NAME, \"routing_key\": KEY}")
    })?;
    match &to {
        To::Queue(name) if *name == queue.name => return Err(Failure::bad_request("the messages are in that queue")),
        To::Queue(name) if !found.queues.contains_key(name) => return Err(Failure::missing("queue_not_found")),
        To::Exchange(name, _) if !name.as_str().is_empty() && !found.exchanges.contains_key(name) => {
            return Err(Failure::missing("exchange_not_found"));
        }
        To::Origin | To::Queue(_) | To::Exchange(..) => {}
    }
    check(&call, &vhost, &queue.name, &to).await?;
    if queue.exclusive.is_some() {
        return Err(Failure::bad_request("the queue is exclusive: only its connection takes messages from it"));
    }
    let now_ms = call.management.now().0;
    let user = call.identity.acting_user();
    let look = Browse { section: Section::Ready, from: Spot::FIRST, skip: 0, count: 1 };
    let look = call.management.broker.browse(queue.id, look).await.ok_or_else(Failure::not_found)?;
    let mut job = Job {
        id: 0,
        vhost,
        queue: queue.name.clone(),
        queue_id: queue.id,
        to,
        filter: Filter::parse(object.get("filter"))?,
        state: State::Running,
        rate: number(&object, "rate", RATE_MAX)?.unwrap_or(RATE),
        limit: number(&object, "limit", u64::MAX)?,
        user: user.as_str().to_owned(),
        has_account: call.topology.user(&user).is_some(),
        started: now_ms,
        ended: None,
        through: look.last_index,
        looked_at: 0,
        moved: 0,
        in_doubt: 0,
        skipped: 0,
        failed: 0,
        went_to: BTreeMap::new(),
        log: Vec::new(),
    };
    if object.get("dry_run").map_or(Ok(false), boolean)? || call.query.has_safeguard("dry_run") {
        return dry_run(&call, job, &queue).await;
    }
    job.say(now_ms, &format!("started by {user}"));
    let job = call.management.begin_redrive(job).map_err(Failure::unavailable)?;
    // After a crash it is to go on.
    call.management.broker.wait_until_durable().await;
    Ok(Answer::with(StatusCode::CREATED, Content::Json(job.to_json())))
}

/// Goes through the queue as the job would, and moves nothing.
async fn dry_run(call: &Call, mut job: Job, queue: &Queue) -> Result<Answer, Failure> {
    let (_, vhost) = call.vhost(0)?;
    let began = call.management.now().0;
    let mut walk = Walk { queue: queue.id, cursor: Cursor::first_ready(), skip: 0 };
    job.state = State::DryRun;
    let mut rooms = Rooms::default();
    'looks: loop {
        let _turn = call.management.looks.turn().await;
        let Some(part) = walk.go_on(&call.management).await? else { break };
        let now_ms = call.management.now().0;
        for seen in part {
            let chosen = job.looked_at - job.skipped - job.failed;
            if job.limit.is_some_and(|limit| chosen >= limit) {
                break 'looks;
            }
            walk.pass_by(&seen);
            if seen.index > job.through {
                if walk.pass_newer(job.looked_at) {
                    break;
                }
                continue;
            }
            if let Some(mut chosen) = job.choose(&seen, vhost, queue.id, now_ms) {
                chosen.queues.retain(|queue| rooms.take(vhost, *queue, seen.message.body_length() as u64));
                if chosen.queues.is_empty() {
                    job.failed += 1;
                    job.say(now_ms, "a queue has no room for all of them");
                }
                job.count(&chosen.queues, vhost);
            }
        }
        if job.looked_at >= LOOKED_AT_MAX || now_ms.saturating_sub(began) >= LOOK_MS {
            job.say(now_ms, "there are more messages than a dry run looks at");
            break;
        }
    }
    job.ended = Some(call.management.now().0);
    Ok(Answer::json(job.to_json()))
}

/// How many messages, and bytes of them, queues still take.
#[derive(Default)]
struct Rooms(BTreeMap<QueueId, (u64, u64)>);

impl Rooms {
    /// Whether a queue has room for another message, which takes it.
    fn take(&mut self, vhost: &VhostTopology, queue: QueueId, bytes: u64) -> bool {
        let room = self.0.entry(queue).or_insert_with(|| {
            let queue = vhost.names.get(&queue).and_then(|name| vhost.queues.get(name));
            let left = |most: Option<u64>, used| most.map_or(u64::MAX, |most| most.saturating_sub(used));
            queue.map_or((0, 0), |queue| {
                let numbers = &queue.statistics.numbers;
                let messages = left(queue.options.max_length, numbers.get(QueueNumber::Ready));
                (messages, left(queue.options.max_length_bytes, numbers.get(QueueNumber::ReadyBytes)))
            })
        });
        let is_there = room.0 > 0 && room.1 >= bytes;
        if is_there {
            *room = (room.0 - 1, room.1 - bytes);
        }
        is_there
    }
}

pub(crate) async fn list(call: Call) -> Result<Answer, Failure> {
    let jobs = call.management.redrives.list().into_iter();
    let own = jobs.filter(|job| is_shown(&call, job));
    Ok(Answer::json(own.map(|job| job.to_json()).collect()))
}

/// Administrators see all jobs, and may end them: the places for those are the same for all vhosts.
fn is_shown(call: &Call, job: &Job) -> bool {
    call.identity.sees_vhost(&job.vhost)
}

/// The job that the path names, if the caller may see it.
fn find(call: &Call) -> Result<Job, Failure> {
    let job = call.name(0).parse().ok().and_then(|id| call.management.redrives.get(id));
    job.filter(|job| is_shown(call, job)).ok_or_else(Failure::not_found)
}

pub(crate) async fn get(call: Call) -> Result<Answer, Failure> {
    Ok(Answer::json(find(&call)?.to_json()))
}

pub(crate) async fn change(call: Call) -> Result<Answer, Failure> {
    let job = find(&call)?;
    let object = call.object()?;
    let rate = number(&object, "rate", RATE_MAX)?;
    let state = match object.get("state").map(|state| state.as_str().and_then(State::from_name)) {
        None => None,
        Some(Some(state @ (State::Running | State::Paused | State::Cancelled))) => Some(state),
        Some(_) => return Err(Failure::bad_request("state has to be running, paused or cancelled")),
    };
    if !(call.identity.is_administrator() && state == Some(State::Cancelled)) {
        check(&call, &job.vhost, &job.queue, &job.to).await?;
    }
    let (now_ms, user) = (call.management.now().0, call.identity.acting_user());
    let changed = call.management.change_redrive(job.id, |job| {
        job.rate = rate.unwrap_or(job.rate);
        if let Some(state) = state.filter(|state| *state != job.state) {
            let text = format!("{} by {user}", state.name());
            job.state = state;
            if state.is_end() { job.end(state, now_ms, &text) } else { job.say(now_ms, &text) }
        }
    });
    changed.ok_or_else(|| Failure::bad_request(format!("the job has ended: {}", job.state.name())))?;
    call.management.broker.wait_until_durable().await;
    Ok(Answer::done())
}
