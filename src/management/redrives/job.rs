//! One job: what it is to do, how far it is, and what it has to say.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::broker::moving::Chosen;
use crate::broker::{Access, Question, ResourceKind, Topology, VhostTopology};
use crate::model::browse::Seen;
use crate::model::ids::QueueId;
use crate::model::names::{ExchangeName, QueueName, UserName, VhostName};
use crate::model::table::{FieldTable, FieldValue};

use super::super::filter::Filter;

/// Lines of a job's log.
const LOG_MAX: usize = 50;
/// Queues that a job names as those to which messages went, or would go.
const QUEUES_MAX: usize = 100;

/// Where messages go.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::management) enum To {
    /// The queue in which each died first.
    Origin,
    Queue(QueueName),
    /// With a routing key instead of the message's own.
    Exchange(ExchangeName, Option<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::management) enum State {
    DryRun,
    Running,
    Paused,
    Done,
    Cancelled,
    Failed,
}

impl State {
    const NAMES: [(&'static str, Self); 6] = [
        ("dry_run", Self::DryRun),
        ("running", Self::Running),
        ("paused", Self::Paused),
        ("done", Self::Done),
        ("cancelled", Self::Cancelled),
        ("failed", Self::Failed),
    ];

    pub(in crate::management) fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, state)| *state == self).map_or("failed", |(name, _)| name)
    }

    pub(in crate::management) fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| *known == name).map(|(_, state)| *state)
    }

    /// Whether nothing more comes of the job.
    pub(in crate::management) fn is_end(self) -> bool {
        match self {
            Self::Running | Self::Paused => false,
            Self::DryRun | Self::Done | Self::Cancelled | Self::Failed => true,
        }
    }
}

/// See the module's documentation. Times are in milliseconds since the epoch.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::management) struct Job {
    /// From 1; 0 before it has begun.
    pub(in crate::management) id: u64,
    pub(in crate::management) vhost: VhostName,
    pub(in crate::management) queue: QueueName,
    /// Another queue that has the name later is not meant.
    pub(in crate::management) queue_id: QueueId,
    pub(in crate::management) to: To,
    pub(in crate::management) filter: Filter,
    pub(in crate::management) state: State,
    /// Messages a second.
    pub(in crate::management) rate: u64,
    pub(in crate::management) limit: Option<u64>,
    pub(in crate::management) user: String,
    /// The broker itself knows what the user may do: the job ends when that is not enough any more.
    pub(in crate::management) has_account: bool,
    pub(in crate::management) started: u64,
    pub(in crate::management) ended: Option<u64>,
    /// Messages that came later are not meant: those that die again would be sent back for ever.
    pub(in crate::management) through: u64,
    pub(in crate::management) looked_at: u64,
    pub(in crate::management) moved: u64,
    /// Of a job with a limit: messages that were being moved when the broker ended, or are now.
    pub(in crate::management) in_doubt: u64,
    pub(in crate::management) skipped: u64,
    pub(in crate::management) failed: u64,
    pub(in crate::management) went_to: BTreeMap<String, u64>,
    pub(in crate::management) log: Vec<(u64, String)>,
}

impl Job {
    /// Adds a line to the log, unless it is what was said last.
    pub(in crate::management) fn say(&mut self, now_ms: u64, text: &str) {
        if self.log.last().is_some_and(|(_, last)| last == text) {
            return;
        }
        if self.log.len() >= LOG_MAX {
            // The first line says who began it.
            self.log.remove(1);
        }
        self.log.push((now_ms, text.to_owned()));
    }

    pub(in crate::management) fn end(&mut self, state: State, now_ms: u64, why: &str) {
        (self.state, self.ended) = (state, Some(now_ms));
        self.say(now_ms, why);
    }

    /// Why the job may not go on: its user is gone, or may not do this any more.
    pub(super) fn forbidden(&self, topology: &Topology) -> Option<String> {
        if !self.has_account {
            return None;
        }
        let Some(user) = topology.user(&UserName::new(&self.user)) else {
            return Some(format!("user '{}' is gone, who began it", self.user));
        };
        let target = match &self.to {
            To::Origin | To::Queue(_) => "amq.default",
            To::Exchange(name, _) if name.as_str().is_empty() => "amq.default",
            To::Exchange(name, _) => name.as_str(),
        };
        let own = (ResourceKind::Queue, self.queue.as_str(), Access::Read);
        let denied = [own, (ResourceKind::Exchange, target, Access::Write)].into_iter().find(|(kind, name, access)| {
            let (vhost, kind, name, access) = (self.vhost.clone(), *kind, (*name).into(), *access);
            !user.judge(&Question::Resource { vhost, kind, name, access }).0
        });
        denied.map(|(kind, name, access)| {
            format!("user '{}' has no {} access to {} '{name}' any more", self.user, access.name(), kind.name())
        })
    }

    /// The broker was restarted: the job goes through the queue again, where what was moved is not any more.
    pub(super) fn begin_again(&mut self, now_ms: u64) {
        (self.looked_at, self.skipped, self.failed) = (0, 0, 0);
        self.say(now_ms, "the broker was restarted");
        if self.in_doubt > 0 {
            self.say(
                now_ms,
                &format!("{} more messages may have been moved: they count towards the limit", self.in_doubt),
            );
        }
    }

    /// How many more messages it may move.
    pub(super) fn left(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.moved + self.in_doubt))
    }

    /// Whether and how a message is to be moved.
    pub(in crate::management) fn choose(
        &mut self,
        seen: &Seen,
        vhost: &VhostTopology,
        source: QueueId,
        now_ms: u64,
    ) -> Option<Chosen> {
        self.looked_at += 1;
        if !self.filter.matches(&seen.message) {
            self.skipped += 1;
            return None;
        }
        let way = self.way(seen, vhost, source);
        way.inspect_err(|why| {
            self.failed += 1;
            self.say(now_ms, why);
        })
        .ok()
    }

    /// Counts a message for the queues to which it went, or would go.
    pub(in crate::management) fn count(&mut self, queues: &[QueueId], vhost: &VhostTopology) {
        for name in queues.iter().filter_map(|queue| vhost.names.get(queue)) {
            if self.went_to.len() < QUEUES_MAX || self.went_to.contains_key(name.as_str()) {
                *self.went_to.entry(name.as_str().to_owned()).or_default() += 1;
            }
        }
    }

    fn way(&self, seen: &Seen, vhost: &VhostTopology, source: QueueId) -> Result<Chosen, String> {
        let message = &seen.message;
        let properties = message.properties();
        let headers = properties.headers.and_then(|_| properties.header_table().ok()).unwrap_or_default();
        let (exchange, key) = (message.exchange().to_vec(), message.routing_key().to_vec());
        let (queues, exchange, key) = match &self.to {
            To::Queue(name) => (vec![find(vhost, name.as_str())?], exchange, key),
            To::Origin => {
                let Some(first) = headers.find("x-first-death-queue").and_then(FieldValue::as_str) else {
                    return Err(
                        "a message has never died in another queue: it has no header x-first-death-queue".into()
                    );
                };
                // As it was when it was in that queue.
                let (exchange, key) = first_address(&headers, first).unwrap_or((exchange, key));
                (vec![find(vhost, first)?], exchange, key)
            }
            To::Exchange(name, given) => {
                let key = given.as_ref().map_or(key, |given| given.clone().into_bytes());
                let queues = vhost.queues_for_message(name, &key, message);
                if queues.is_empty() {
                    let key = String::from_utf8_lossy(&key);
                    return Err(format!("exchange '{name}' has no queue for the routing key '{key}'"));
                }
                (queues, name.as_str().as_bytes().to_vec(), key)
            }
        };
        if queues.contains(&source) {
            return Err("a message would go to the queue in which it is".to_owned());
        }
        Ok(Chosen { home: seen.home(), queues, exchange, routing_key: key })
    }

    /// As it is stored.
    pub(super) fn to_stored(&self) -> Value {
        let mut value = self.to_json();
        value["queue_id"] = self.queue_id.0.into();
        value["in_doubt"] = self.in_doubt.into();
        value["has_account"] = self.has_account.into();
        value
    }

    /// As the API shows it.
    pub(in crate::management) fn to_json(&self) -> Value {
        let to = match &self.to {
            To::Origin => json!("origin"),
            To::Queue(name) => json!({"queue": name.as_str()}),
            To::Exchange(name, None) => json!({"exchange": name.as_str()}),
            To::Exchange(name, Some(key)) => json!({"exchange": name.as_str(), "routing_key": key}),
        };
        let went_to = self.went_to.iter().map(|(queue, count)| json!({"queue": queue, "count": count}));
        let log = self.log.iter().map(|(at, text)| json!({"at": at, "text": text}));
        json!({
            "id": self.id, "vhost": self.vhost.as_str(), "queue": self.queue.as_str(), "to": to,
            "filter": self.filter.to_json(), "state": self.state.name(), "rate": self.rate, "limit": self.limit,
            "user": self.user, "started": self.started, "ended": self.ended, "through": self.through,
            "looked_at": self.looked_at, "moved": self.moved, "skipped": self.skipped, "failed": self.failed,
            "queues": went_to.collect::<Vec<_>>(), "log": log.collect::<Vec<_>>(),
        })
    }

    /// Reads what was stored; none when it is no job.
    pub(super) fn from_stored(value: &Value) -> Option<Self> {
        let (number, text) = (|key: &str| value[key].as_u64(), |key: &str| value[key].as_str());
        let objects = |key: &str| value[key].as_array().cloned().unwrap_or_default().into_iter();
        let went_to =
            objects("queues").filter_map(|it| Some((it["queue"].as_str()?.to_owned(), it["count"].as_u64()?)));
        let log = objects("log").filter_map(|it| Some((it["at"].as_u64()?, it["text"].as_str()?.to_owned())));
        Some(Self {
            id: number("id")?,
            vhost: VhostName::new(text("vhost")?),
            queue: QueueName::new(text("queue")?),
            queue_id: QueueId(number("queue_id")?),
            to: To::parse(&value["to"])?,
            filter: Filter::parse(value.get("filter")).ok()?,
            state: State::from_name(text("state")?)?,
            rate: number("rate")?,
            limit: number("limit"),
            in_doubt: number("in_doubt").unwrap_or(0),
            user: text("user")?.to_owned(),
            has_account: value["has_account"] == true,
            started: number("started")?,
            ended: number("ended"),
            through: number("through")?,
            looked_at: number("looked_at")?,
            moved: number("moved")?,
            skipped: number("skipped")?,
            failed: number("failed")?,
            went_to: went_to.take(QUEUES_MAX).collect(),
            log: log.take(LOG_MAX).collect(),
        })
    }
}

impl To {
    /// Reads what a request says.
    pub(in crate::management) fn parse(value: &Value) -> Option<Self> {
        if value == "origin" {
            return Some(Self::Origin);
        }
        let text = |key: &str| value.get(key).and_then(Value::as_str).filter(|text| text.len() <= 255);
        if ["queue", "exchange", "routing_key"].into_iter().any(|key| !value[key].is_null() && text(key).is_none()) {
            return None;
        }
        match (text("queue"), text("exchange")) {
            (Some(queue), None) => Some(Self::Queue(QueueName::new(queue))),
            (None, Some(exchange)) => Some(Self::Exchange(exchange.into(), text("routing_key").map(str::to_owned))),
            _ => None,
        }
    }
}

fn find(vhost: &VhostTopology, name: &str) -> Result<QueueId, String> {
    vhost.queues.get(name).map(|queue| queue.id).ok_or_else(|| format!("there is no queue '{name}'"))
}

/// The exchange and the routing key with which a message came to the queue where it died first.
fn first_address(headers: &FieldTable, queue: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let Some(FieldValue::Array(deaths)) = headers.find("x-death") else { return None };
    let tables = deaths.iter().filter_map(|death| match death {
        FieldValue::Table(table) => Some(table),
        _ => None,
    });
    // The first death is the last one.
    let death = tables.filter(|death| death.find("queue").and_then(FieldValue::as_str) == Some(queue)).last()?;
    let exchange = death.find("exchange").and_then(FieldValue::as_str)?;
    let Some(FieldValue::Array(keys)) = death.find("routing-keys") else { return None };
    let key = keys.first().and_then(FieldValue::as_str)?;
    let fits = exchange.len() <= 255 && key.len() <= 255;
    fits.then(|| (exchange.as_bytes().to_vec(), key.as_bytes().to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> Job {
        Job {
            in_doubt: 0,
            id: 7,
            vhost: "/".into(),
            queue: "dead".into(),
            queue_id: QueueId(7),
            to: To::Exchange("x".into(), Some("a.b".to_owned())),
            filter: Filter::parse(Some(&json!({"headers": {"a": "b"}}))).unwrap(),
            state: State::Paused,
            rate: 100,
            limit: Some(5),
            user: "ann".to_owned(),
            has_account: true,
            started: 1,
            ended: None,
            through: 99,
            looked_at: 4,
            moved: 3,
            skipped: 1,
            failed: 0,
            went_to: BTreeMap::from([("q".to_owned(), 3)]),
            log: vec![(1, "started by ann".to_owned())],
        }
    }

    #[test]
    fn a_job_comes_back_as_it_was() {
        for to in [To::Origin, To::Queue("q".into()), To::Exchange("x".into(), None), job().to] {
            let job = Job { to, ..job() };
            assert_eq!(Job::from_stored(&job.to_stored()), Some(job));
        }
        let mut damaged = job().to_stored();
        damaged["state"] = json!("bogus");
        assert_eq!(Job::from_stored(&damaged), None);
    }

    #[test]
    fn a_log_keeps_its_first_line_and_the_last_ones() {
        let mut job = job();
        (0..200).for_each(|at| job.say(at, &format!("line {at}")));
        job.say(200, "line 199");
        assert_eq!((job.log.len(), job.log[0].1.as_str(), job.log[LOG_MAX - 1].0), (LOG_MAX, "started by ann", 199));
    }

    #[test]
    fn targets_are_one_of_three() {
        assert_eq!(To::parse(&json!({"exchange": "a", "routing_key": "k".repeat(256)})), None);
        for bad in
            [json!(null), json!("elsewhere"), json!({}), json!({"queue": "a", "exchange": "b"}), json!({"queue": 5})]
        {
            assert_eq!(To::parse(&bad), None, "{bad}");
        }
    }
}
