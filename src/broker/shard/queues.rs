//! The queues of a shard and what is asked of them: made, adopted, configured, commanded, removed; and their answers.

use std::mem;
use std::sync::Arc;

use crate::model::entity::{Queue, QueueOptions, QueueType};
use crate::model::exception::Exception;
use crate::model::hash::IdMap;
use crate::model::ids::{ChannelRef, ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::names::UserName;
use crate::model::request::{Answer, Ask, Event, Internal, SettleOutcome};
use crate::queue::{Command, Durability, Effect, Fifo, QueueCounts, Refusal, Reply};

use super::super::envelope::Asker;
use super::super::link::{Link, LinkGate};
use super::super::memos;
use super::super::topology::Topology;
use super::{Marks, OwnedQueue, Removed, Shard, UnackedShare, note_held, numbers, watch};

/// How a queue ends, once it does.
#[derive(Default)]
pub(super) struct Leaving {
    /// Who wanted it.
    pub(super) user: Option<UserName>,
    pub(super) answer: Option<(Reply, Option<Asker>)>,
    pub(super) effects: Vec<Effect>,
}

impl Shard {
    /// Comes before any turn that could route to it: what a shard sends to itself passes its inbox.
    pub(in crate::broker) fn create(&mut self, queue: Arc<Queue>, now: Timestamp) {
        if queue.queue_type() == QueueType::Stream {
            return self.create_stream(queue);
        }
        let durability = match (queue.options.quorum, queue.durable) {
            (Some(_), _) => Durability::Whole,
            (None, true) => Durability::Durable,
            // Its messages are to live as long as it does, which is longer than a leader.
            (None, false) if self.common.is_shared => Durability::Whole,
            (None, false) => Durability::Transient,
        };
        let machine = Fifo::new(Arc::new(queue.options.clone()), durability, now);
        self.adopt(queue, machine);
    }

    /// Answers who has declared it, in the order of the inbox.
    pub(super) fn created(&mut self, queue: &Arc<Queue>, ask: Option<ChannelRef>) {
        if let Some(channel) = ask {
            let answer = Answer::QueueDeclared { queue: queue.name.clone(), ready: 0, consumers: 0 };
            self.answer(queue, channel.connection, Event::Answer { channel, answer });
        }
    }

    pub(super) fn adopt(&mut self, queue: Arc<Queue>, machine: Fifo) {
        let (id, is_over) = (queue.id, machine.is_over());
        for holder in machine.holders() {
            self.claimed.entry(holder.connection).or_default().note_holder(holder, id);
        }
        let marked = machine.delivered_through();
        let has_marks =
            queue.options.quorum.is_some() || self.common.is_shared && machine.durability() != Durability::Transient;
        let owned = OwnedQueue {
            marked,
            marks: has_marks.then(|| Box::new(Marks::new(machine.next_index() - 1, marked))),
            publishers: queue.options.quorum.map(|_| Box::default()),
            last_record: machine.next_index() - 1,
            recording: false,
            recorded: queue.durable || machine.next_index() > 1 || machine.has_memos(),
            has_memos: machine.has_memos(),
            waiting: Vec::new(),
            moving: Vec::new(),
            alarm: None,
            disconnected: Vec::new(),
            turn: 0,
            held: 0,
            unacked: UnackedShare::default(),
            delivered_contents: 0,
            dying: 0,
            has_new_letters: false,
            leaving: None,
            definition: queue,
            machine,
        };
        self.queues.insert(id, Box::new(owned));
        self.dirty.push(id);
        if is_over {
            // Before a settlement that is told again makes it drop anything.
            self.gather_if_resuming(id);
        }
    }

    pub(super) fn command(
        &mut self,
        queue: QueueId,
        command: Command,
        ask: Option<Asker>,
        now: Timestamp,
        topology: &Topology,
    ) {
        if matches!(command, Command::Subscribe(_)) {
            self.gather_if_resuming(queue);
        }
        let Some(owned) = self.queues.get_mut(&queue) else {
            return self.command_stream(queue, command, ask, now, topology);
        };
        if owned.leaving.is_some() {
            // Who asks is answered when it is gone, unless he goes first: a client that comes back asks again. For others there is nothing left to do.
            if let Some(link) = ask.as_ref().and_then(|asker| self.links.get_mut(&asker.channel.connection)) {
                link.holdings.note_queue(queue);
            }
            return owned.waiting.extend(ask.map(|asker| (command, Some(asker))));
        }
        let channel = ask.as_ref().map(|asker| asker.channel);
        note_holder(&mut self.links, &command, queue);
        let mut rejecter = None;
        if let Command::Settle { consumer, indexes, outcome } = &command {
            self.work += indexes.len().saturating_sub(1);
            rejecter = matches!(outcome, SettleOutcome::Reject | SettleOutcome::Fail).then_some(consumer.connection);
        }
        let again = matches!(command, Command::Get { .. }).then(|| command.clone());
        let before = watch::before(&command, topology, |watched| owned.machine.consumers_such(|id| watched.has(id)));
        let mut gate = LinkGate::new(&mut self.links, &mut self.resumed, queue);
        let reply = owned.machine.apply(now, command, &mut gate, &mut self.effects);
        if let (Reply::Later, Some(command)) = (&reply, again) {
            owned.waiting.push((command, ask));
            return self.after(queue, now, topology);
        }
        if matches!(reply, Reply::Subscribed) && self.common.is_shared && memos::notes_consumers(&owned.definition) {
            owned.recorded = true;
            owned.machine.note_consumed();
        }
        let (deleted, definition) = (matches!(reply, Reply::Deleted(_)), Arc::clone(&owned.definition));
        if deleted && let Some(leaving) = self.begin_leaving(queue, now, topology) {
            leaving.answer = Some((reply, ask));
            let user = self.user_of(channel);
            if let Some(before) = before {
                self.note_consumers(&definition, &before, deleted);
            }
            return self.remove(queue, user);
        }
        if topology.has_tracing
            && let (Reply::Got { message, redelivered, .. }, Some(channel)) = (&reply, channel)
        {
            self.trace(queue, (channel.connection, channel.number), (message, *redelivered), now, topology);
        }
        if matches!(reply, Reply::Purged(_)) {
            self.forget_refused(queue);
        }
        self.reply(&definition, reply, ask);
        let rejecter =
            rejecter.filter(|_| self.effects.iter().any(|effect| matches!(effect, Effect::DeadLetter { .. })));
        self.after(queue, now, topology);
        rejecter.inspect(|connection| self.note_rejection(queue, *connection));
        if let Some(before) = before {
            self.note_consumers(&definition, &before, deleted);
        }
        if deleted {
            self.remove(queue, self.user_of(channel));
        }
    }

    /// Sends the letters of what has died as a queue was deleted. While any are under way nobody is told of its end, which is not in the log.
    fn begin_leaving(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) -> Option<&mut Leaving> {
        let ends = self.effects.extract_if(.., |effect| matches!(effect, Effect::ConsumerCancelled { .. }));
        let mut effects: Vec<Effect> = ends.collect();
        self.after(queue, now, topology);
        let owned = self.queues.get_mut(&queue).expect("its end is yet to be carried out");
        if owned.dying == 0 {
            self.effects.append(&mut effects);
            return None;
        }
        Some(owned.leaving.insert(Box::new(Leaving { effects, ..Leaving::default() })))
    }

    /// Gives a queue what was read for it, and goes on with what has waited for that.
    pub(super) fn loaded(&mut self, queue: QueueId, loaded: Command, now: Timestamp, topology: &Topology) {
        self.take_loaded(queue, loaded, now, topology);
        self.ask_again(queue, now, topology);
        self.move_again(queue, now, topology);
        self.pageable.insert(queue);
    }

    /// Asks a queue again what had to wait for a part of the log.
    pub(super) fn ask_again(&mut self, queue: QueueId, now: Timestamp, topology: &Topology) {
        let waiting = self.queues.get_mut(&queue).map(|owned| mem::take(&mut owned.waiting)).unwrap_or_default();
        for (command, ask) in waiting {
            self.command(queue, command, ask, now, topology);
        }
    }

    /// The askers are gone.
    pub(super) fn forget_waiting(&mut self, queue: QueueId, gone: impl Fn(ChannelRef) -> bool) {
        if let Some(owned) = self.queues.get_mut(&queue) {
            owned.waiting.retain(|(_, ask)| !ask.as_ref().is_some_and(|asker| gone(asker.channel)));
        }
    }

    pub(super) fn redefine(&mut self, queues: Vec<(Arc<Queue>, Arc<QueueOptions>)>, now: Timestamp) {
        self.work += queues.len();
        for (queue, options) in queues {
            if let Some(owned) = self.queues.get_mut(&queue.id) {
                owned.machine.prepare_for(now, options);
                owned.definition = queue;
            } else if let Some(owned) = self.streams.get_mut(&queue.id) {
                owned.definition = queue;
            }
        }
    }

    pub(super) fn missing(&mut self, ask: Option<Asker>) {
        let Some(Asker { channel, ask }) = ask else { return };
        if matches!(*ask, Ask::DeleteQueue { .. }) {
            // Whoever has deleted it may not have heard so yet.
            self.tell_durably(channel.connection, Event::Answer { channel, answer: Answer::Messages(0) });
        } else {
            // The session looks for the queue again and finds it gone.
            self.tell(channel.connection, Event::Internal(Internal::AskAgain { channel, ask }));
        }
    }

    pub(super) fn reply(&mut self, queue: &Queue, reply: Reply, ask: Option<Asker>) {
        let Some(asker) = ask else { return };
        let (channel, name, vhost) = (asker.channel, &queue.name, &queue.vhost);
        let answer = match reply {
            Reply::None
            | Reply::Full
            | Reply::Overflowed
            | Reply::Subscribed
            | Reply::Cancelled
            | Reply::Kept { .. }
            | Reply::Later => Ok(Answer::Done),
            Reply::Reading(offset) => Ok(Answer::Reading(offset)),
            Reply::NotFound => return self.missing(Some(asker)),
            Reply::Refused(Refusal::ExclusiveUse) => {
                Err(Exception::access_refused(format!("queue '{name}' in vhost '{vhost}' in exclusive use")))
            }
            Reply::Got { index, redelivered, message, ready } => {
                Ok(Answer::Got { queue: queue.id, index, redelivered, message, ready })
            }
            Reply::Empty => Ok(Answer::Empty),
            Reply::Purged(count) | Reply::Deleted(count) => Ok(Answer::Messages(count)),
            Reply::InUse => Err(Exception::precondition_failed(format!("queue '{name}' in vhost '{vhost}' in use"))),
            Reply::NotEmpty => {
                Err(Exception::precondition_failed(format!("queue '{name}' in vhost '{vhost}' not empty")))
            }
            Reply::Counts(QueueCounts { ready, consumers, .. }) => {
                assert!(matches!(*asker.ask, Ask::DeclareQueue(_)), "who declares is told of the queue");
                Ok(Answer::QueueDeclared { queue: name.clone(), ready, consumers })
            }
        };
        match answer {
            Ok(answer @ (Answer::Messages(_) | Answer::QueueDeclared { .. })) => {
                self.answer(queue, channel.connection, Event::Answer { channel, answer });
            }
            // What is handed out of a quorum queue is noted before anybody has it.
            Ok(answer @ Answer::Got { .. }) if queue.options.quorum.is_some() || self.common.is_shared => {
                self.tell_in_order(channel.connection, Event::Answer { channel, answer });
            }
            // The reader goes on from this offset with the next node that leads: that one has to have all before it.
            Ok(answer @ Answer::Reading(_)) if self.common.is_shared => {
                self.tell_in_order(channel.connection, Event::Answer { channel, answer });
            }
            // The next node that leads would cancel a consumer whose queue it does not have.
            Ok(answer) if self.common.is_shared && self.common.uncommitted.any_of(name.as_str()) => {
                self.tell_in_order(channel.connection, Event::Answer { channel, answer });
            }
            Ok(answer) => self.tell(channel.connection, Event::Answer { channel, answer }),
            Err(exception) => self.tell(channel.connection, Event::Exception { channel: Some(channel), exception }),
        }
    }

    /// Removes a queue that has ended, as soon as no letter of a message that died in it is under way.
    pub(super) fn remove(&mut self, queue: QueueId, user: Option<UserName>) {
        if let Some(owned) = self.queues.get_mut(&queue).filter(|owned| owned.dying > 0) {
            owned.leaving.get_or_insert_default().user = user;
            return;
        }
        let Some(mut owned) = self.queues.remove(&queue) else { return };
        self.common.unacked.count(&mut owned.unacked, 0);
        self.shedding.forget(&owned);
        self.publishing.forget_queue(&owned);
        owned.disconnected.iter().for_each(|(_, connection)| _ = self.disconnected.remove(&(*connection, queue)));
        for (_, ask) in owned.waiting {
            self.missing(ask);
        }
        self.forget_refused(queue);
        self.forget_paging(queue);
        self.abandoned.remove(&queue);
        if let Some(at) = owned.alarm {
            self.alarms.remove(&(at, queue));
        }
        note_held(&mut self.held, owned.held, 0);
        // The sum over removed queues takes up what is to be seen now.
        numbers::publish_counters(&owned.definition, owned.machine.tally());
        let (recorded, has_memos) = (owned.recorded, owned.has_memos);
        self.output.removed.push(Removed { queue: owned.definition, user, recorded, has_memos });
    }
}

/// Notes who may come to have something in the queue by this command.
fn note_holder(links: &mut IdMap<ConnectionId, Link>, command: &Command, queue: QueueId) {
    if let Command::Subscribe(subscription) = command {
        note_consumer(links, subscription.consumer, queue);
    } else if let Command::Get { holder, .. } = command
        && let Some(link) = links.get_mut(&holder.connection)
    {
        link.holdings.note_holder(*holder, queue);
    }
}

pub(super) fn note_consumer(links: &mut IdMap<ConnectionId, Link>, consumer: ConsumerId, queue: QueueId) {
    if let Some(link) = links.get_mut(&consumer.connection) {
        link.holdings.note_holder(consumer, queue);
        link.consumers.insert(consumer, queue);
    }
}
