//! Queues that end with their client, in the [histories with routes](super::routes): an exclusive one, which gets each message for the classic
//! queue, and an auto-delete one that it consumes from. They are there as long as the client is, whichever node leads, and not much longer.

use std::collections::BTreeMap;

use super::audit::queue_id;
use super::guest::Door;
use super::oracle::{Kind, Number, Oracle};
use super::routes::{EXCHANGE, binding};
use super::tally::Seen;
use super::{World, watch};
use crate::model::ids::{ConnectionId, ConsumerId};
use crate::model::request::{Answer, Ask, ConsumeRequest, DeclareQueue};
use crate::model::table::FieldTable;

/// That of no other consumer.
const SERIAL: u32 = 1 << 20;

/// What a client asks next: the first four once, the others in turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    #[default]
    DeclareExclusive,
    Bind,
    DeclareAutoDelete,
    Consume,
    CountMessages,
    CountConsumers,
}

#[derive(Debug, Default)]
struct Tenant {
    next: Step,
    /// In which its first step was answered.
    term: u64,
    /// The last message when its binding was answered.
    since: Number,
    /// How many of those behind it were confirmed when it asked.
    confirmed: u64,
    /// An answer of its auto-delete queue has come behind that to its consumer: so the log knows that there was one.
    has_consumed: bool,
}

/// Of all clients that have begun.
#[derive(Debug, Default)]
pub(super) struct Tenants(BTreeMap<ConnectionId, Tenant>);

fn exclusive_of(client: ConnectionId) -> String {
    format!("exclusive {}", client.0)
}

fn auto_delete_of(client: ConnectionId) -> String {
    format!("auto-delete {}", client.0)
}

impl Oracle {
    fn tenant(&mut self, client: ConnectionId) -> &mut Tenant {
        self.routes.as_mut().unwrap().tenants.0.entry(client).or_default()
    }

    /// The next request of a client about its own queues. None of them may be refused.
    pub(super) fn rent(&mut self, client: ConnectionId) -> Ask {
        let Tenant { next, since, .. } = *self.tenant(client);
        watch(0, &(client, next));
        let due = self.all().filter(|(number, it)| *number > since && it.kind == Kind::Classic && it.fate.is_confirmed);
        self.tenant(client).confirmed = due.count() as u64;
        let declaration = |exclusive: bool| {
            let queue = if exclusive { exclusive_of(client) } else { auto_delete_of(client) };
            let (queue, passive, arguments) = (queue.as_str().into(), next > Step::Consume, FieldTable::default());
            let auto_delete = !exclusive;
            Ask::DeclareQueue(DeclareQueue { queue, passive, durable: false, exclusive, auto_delete, arguments })
        };
        match next {
            Step::DeclareExclusive | Step::CountMessages => declaration(true),
            Step::DeclareAutoDelete | Step::CountConsumers => declaration(false),
            Step::Bind => binding(EXCHANGE, &exclusive_of(client), Kind::Classic.name()),
            Step::Consume => Ask::Consume(ConsumeRequest {
                consumer: ConsumerId { connection: client, serial: SERIAL, channel: 1 },
                queue: auto_delete_of(client).as_str().into(),
                tag: "tenant".into(),
                prefetch: 1,
                no_ack: false,
                exclusive: true,
                arguments: FieldTable::default(),
                resumes: false,
            }),
        }
    }

    /// The leader of that term has answered it.
    pub(super) fn rented(&mut self, client: ConnectionId, term: u64, answer: &Answer) {
        let (last, all) = (self.last(), self.all().filter(|(_, it)| it.kind == Kind::Classic).count() as u64);
        let tenant = self.tenant(client);
        tenant.next = match (tenant.next, answer) {
            (Step::DeclareExclusive, Answer::QueueDeclared { .. }) => {
                tenant.term = term;
                Step::Bind
            }
            (Step::Bind, Answer::Done) => {
                tenant.since = last;
                Step::DeclareAutoDelete
            }
            (Step::DeclareAutoDelete, Answer::QueueDeclared { .. }) => Step::Consume,
            (Step::Consume, Answer::Done) => Step::CountMessages,
            (Step::CountConsumers, Answer::QueueDeclared { consumers: 1, .. }) => {
                tenant.has_consumed = true;
                Step::CountMessages
            }
            (Step::CountMessages, Answer::QueueDeclared { ready, .. }) => {
                assert!(
                    (tenant.confirmed..=all).contains(ready),
                    "an exclusive queue has {ready} messages: {tenant:?}"
                );
                Step::CountConsumers
            }
            (step, answer) => panic!("{answer:?} is no answer to {step:?} of {client:?}"),
        };
        if tenant.next > Step::CountMessages && tenant.term != term {
            self.tally.note(Seen::KeptOwnQueues);
        }
    }
}

impl World {
    /// A leader is about to wait no longer for consumers, which it does ten times as long where it is no simulation. Those who have an
    /// auto-delete queue and are not back would lose it: they go.
    pub(super) fn evict_late_tenants(&mut self) {
        for at in 0..self.machines.len() {
            let Some((routes, process)) = self.oracle.routes.as_ref().zip(self.machines[at].process.as_ref()) else {
                continue;
            };
            let tenant = routes.tenants.0.get(&process.guest.client.id);
            if tenant.is_some_and(|tenant| tenant.next >= Step::Consume) && process.guest.is_returning() {
                self.change_guest(at, Door::Amqp);
            }
        }
    }

    /// Whether the leader has no such queue any more whose client is gone. An auto-delete one needs to have had its consumer.
    pub(super) fn are_queues_vacated(&self) -> bool {
        let Some(house) = self.leader().and_then(|at| self.house(at)) else { return false };
        let is_there = |client| {
            self.machines.iter().filter_map(|it| it.process.as_ref()).any(|process| process.guest.client.id == client)
        };
        let has = |queue: String| queue_id(&house.broker, &queue).is_some();
        self.oracle.routes.as_ref().unwrap().tenants.0.iter().all(|(&client, tenant)| {
            is_there(client) || !(has(exclusive_of(client)) || tenant.has_consumed && has(auto_delete_of(client)))
        })
    }
}
