//! A client of the stream protocol, as its front end speaks for it: one publisher, some readers, and offsets that it stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::chronicle::STREAM;
use super::oracle::{Number, Oracle};
use super::tally::{Across, Seen};
use super::{Dice, Mood};
use crate::model::ids::{ConnectionId, ConsumerId, QueueId, Timestamp};
use crate::model::request::Request;
use crate::model::stream::{
    Append, ChunkDelivery, GroupMember, Handle, OffsetSpec, ReadRequest, StreamAnswer, StreamAsk, StreamEvent,
    StreamOrder, StreamQuestion, StreamRefusal,
};
use crate::model::table::FieldTable;

/// These subscriptions are members of a group each, as of that partition. In the second, members that come take the turn from others.
pub(super) const GROUPS: [u8; 2] = [0, 1];
const PLAIN: u8 = 2;
/// This one reads the whole stream in the end.
const AUDITOR: u8 = 3;

#[derive(Clone, Copy, Debug)]
enum Asked {
    Create,
    Publisher,
    Subscribe,
    Offset { name: usize, least: u64 },
    Flush,
}

#[derive(Clone, Copy, Debug)]
enum Place {
    At(u64),
    /// At the end, which was `least` or more. It has to get all that was published after `since`, which the next answer sets.
    Next {
        least: u64,
        since: Option<Number>,
    },
}

#[derive(Debug)]
struct Reader {
    consumer: ConsumerId,
    place: Place,
    credit: u16,
    /// The term in which it said that it is active, unless it was told otherwise since.
    active: Option<u64>,
    /// What it has yet to acknowledge.
    told: Option<bool>,
}

#[derive(Debug, Default)]
pub(super) struct Streamer {
    /// To be sent.
    pub(super) requests: Vec<Request>,
    /// Of the leader that it speaks with.
    pub(super) term: u64,
    /// Its vhost.
    pub(super) is_open: bool,
    has_created: bool,
    stream: Option<QueueId>,
    reference: Option<Arc<str>>,
    number: u32,
    appends: u64,
    /// By serial. Here and in `asked`, with the term in which it was sent.
    owed: BTreeMap<u64, (Vec<Number>, u64)>,
    asked: Option<(Asked, u64)>,
    readers: BTreeMap<u8, Reader>,
}

impl Streamer {
    pub(super) fn act(&mut self, id: ConnectionId, mood: Mood, dice: &mut Dice, oracle: &mut Oracle) {
        for _ in 0..dice.below(3) {
            match mood {
                // The front end reads nothing while it waits for an answer.
                _ if !self.is_open || self.asked.is_some() => return,
                _ if self.stream.is_none() => self.begin(id, dice),
                Mood::Idle => return,
                Mood::Busy => self.work(id, dice, oracle),
                Mood::Reading => self.browse(id, dice, oracle),
                Mood::Draining => self.drain(id, dice, oracle),
            }
        }
    }

    fn begin(&mut self, id: ConnectionId, dice: &mut Dice) {
        let stream = STREAM.into();
        if !self.has_created {
            return self.ask(Some(Asked::Create), StreamAsk::Create { stream, arguments: FieldTable::default() });
        }
        let reference = dice.one_in(3).then(|| id.0.to_string().into());
        self.reference.clone_from(&reference);
        self.ask(Some(Asked::Publisher), StreamAsk::DeclarePublisher { publisher: 0, stream, reference });
    }

    fn work(&mut self, id: ConnectionId, dice: &mut Dice, oracle: &mut Oracle) {
        let slot = dice.pick(&[GROUPS[0], GROUPS[1], PLAIN]);
        match dice.below(32) {
            0..=4 => {
                let (ids, entries) = oracle.chronicle.publish(id, dice.pick(&[1, 1, 3]));
                self.appends += 1;
                self.owed.insert(self.appends, (ids.clone(), self.term));
                let (publisher, reference) = (Handle { id: 0, serial: 1 }, self.reference.clone());
                self.order(StreamOrder::Append(Append { serial: self.appends, publisher, reference, ids, entries }));
            }
            5..=9 => {
                let Some((name, offset)) = oracle.chronicle.store(id) else { return };
                let reference = name.to_string().into();
                self.ask(None, StreamAsk::StoreOffset { stream: STREAM.into(), reference, offset });
            }
            10..=12 => self.ask_for_offset(id, oracle),
            _ if !self.readers.contains_key(&slot) => self.subscribe(id, slot, start(dice, oracle)),
            13 => {
                let consumer = self.readers.remove(&slot).unwrap().consumer;
                self.order(StreamOrder::Unsubscribe { consumer });
                self.ask(Some(Asked::Flush), StreamAsk::Flush);
            }
            _ => self.read_on(slot, dice.pick(&[1, 3, 8]), dice, oracle),
        }
    }

    fn browse(&mut self, id: ConnectionId, dice: &mut Dice, oracle: &mut Oracle) {
        match dice.below(200) {
            0 => self.work(id, dice, oracle),
            _ if !self.readers.contains_key(&PLAIN) => self.subscribe(id, PLAIN, start(dice, oracle)),
            1..=6 => {
                let consumer = self.readers.remove(&PLAIN).unwrap().consumer;
                self.order(StreamOrder::Unsubscribe { consumer });
            }
            _ => self.read_on(PLAIN, 1, dice, oracle),
        }
    }

    fn drain(&mut self, id: ConnectionId, dice: &mut Dice, oracle: &Oracle) {
        (0..=AUDITOR).for_each(|slot| self.read_on(slot, 100, dice, oracle));
        if !self.readers.contains_key(&AUDITOR) {
            self.subscribe(id, AUDITOR, (OffsetSpec::First, Place::At(0)));
        } else if self.readers.values().any(|it| matches!(it.place, Place::Next { since: None, .. })) {
            self.ask_for_offset(id, oracle);
        }
    }

    fn ask_for_offset(&mut self, id: ConnectionId, oracle: &Oracle) {
        let (name, least) = oracle.chronicle.least_offset(id);
        let question = StreamQuestion::Offset(name.to_string().into());
        self.ask(Some(Asked::Offset { name, least }), StreamAsk::Ask { stream: STREAM.into(), question });
    }

    fn subscribe(&mut self, connection: ConnectionId, subscription: u8, (from, place): (OffsetSpec, Place)) {
        let (consumer, credit) = (ConsumerId { connection, serial: self.number, channel: 1 }, 2);
        let (name, partition) = (subscription.to_string().into(), Some(subscription.into()));
        let group = GROUPS.contains(&subscription).then_some(GroupMember { name, partition, joined: Timestamp(0) });
        let active = group.is_none().then_some(self.term);
        self.readers.insert(subscription, Reader { consumer, place, credit, active, told: None });
        let (values, match_unfiltered, properties) = Default::default();
        let request = ReadRequest { subscription, consumer, from, credit, values, match_unfiltered, group, properties };
        let ask = StreamAsk::Subscribe { stream: STREAM.into(), super_stream: None, request: Box::new(request) };
        self.ask(Some(Asked::Subscribe), ask);
    }

    /// A reader answers what it was told, or gives credit: only when all is used, so that it gets stuck if a leader has lost some.
    fn read_on(&mut self, slot: u8, credit: u8, dice: &mut Dice, oracle: &Oracle) {
        let Some(reader) = self.readers.get_mut(&slot) else { return };
        let consumer = reader.consumer;
        if let Some(is_active) = reader.told.take() {
            let (from, place) = (is_active && !dice.one_in(4)).then(|| start(dice, oracle)).unzip();
            (reader.active, reader.place) = (is_active.then_some(self.term), place.unwrap_or(reader.place));
            self.order(StreamOrder::Acknowledged { consumer, from });
        } else if reader.credit == 0 {
            reader.credit = credit.into();
            self.order(StreamOrder::Credit { consumer, credit: credit.into() });
        }
    }

    fn ask(&mut self, asked: Option<Asked>, ask: StreamAsk) {
        (self.number, self.asked) = (self.number + 1, asked.map(|asked| (asked, self.term)));
        self.requests.push(Request::AskOfStreams { number: self.number, ask: Box::new(ask) });
    }

    fn order(&mut self, order: StreamOrder) {
        self.requests.push(Request::OrderOfStream { stream: self.stream.unwrap(), order: Box::new(order) });
    }

    /// Whether its connection goes on.
    pub(super) fn hear(&mut self, event: StreamEvent, oracle: &mut Oracle) -> bool {
        let term = self.term;
        match event {
            StreamEvent::Answer { number, answer } => self.answered(number, answer, oracle),
            StreamEvent::Confirmed { serial, ids, .. } => {
                let Some((owed, sent)) = self.owed.remove(&serial) else { panic!("{ids:?} are confirmed twice") };
                assert_eq!(ids, owed, "others are confirmed than were sent");
                oracle.chronicle.confirm(&ids);
                oracle.tally.note_across(Across::Append { is_named: self.reference.is_some() }, sent, term);
            }
            StreamEvent::Chunk { subscription, chunk, cost } => {
                self.requests.push(Request::DeliveriesSent { bytes: cost });
                let Some(reader) = self.reader(subscription) else { return true };
                let Some(began) = reader.active else { panic!("a member that is not active gets a chunk: {reader:?}") };
                oracle.tally.note_across(Across::Reader { is_member: GROUPS.contains(&subscription.id) }, began, term);
                reader.take(&chunk, oracle);
            }
            StreamEvent::Activity { subscription, is_active } => {
                let Some(reader) = self.reader(subscription) else { return true };
                let is_news = reader.told.is_none() && reader.active.is_some() != is_active;
                assert!(is_news, "a member is told {is_active} out of turn: {reader:?}");
                (reader.active, reader.told) = (None, Some(is_active));
                oracle.tally.note(Seen::Turn { is_active });
            }
            StreamEvent::Overdue { subscription } => return self.reader(subscription).is_none(),
            StreamEvent::Placed { .. } | StreamEvent::Referred { .. } | StreamEvent::Nodes(_) => {}
            StreamEvent::Lost { .. } | StreamEvent::Gone { .. } => panic!("nobody has deleted the stream: {event:?}"),
        }
        true
    }

    pub(super) fn answered(&mut self, number: u32, answer: StreamAnswer, oracle: &mut Oracle) {
        let (asked, sent) = self.asked.take().filter(|_| number == self.number).expect("what is answered was asked");
        oracle.tally.note_across(Across::Question, sent, self.term);
        match (asked, answer) {
            (Asked::Create, StreamAnswer::Done | StreamAnswer::Refused(StreamRefusal::Exists)) => {
                self.has_created = true
            }
            (Asked::Publisher | Asked::Subscribe, StreamAnswer::Joined(id)) => {
                assert_eq!(*self.stream.get_or_insert(id), id)
            }
            (Asked::Offset { name, least }, StreamAnswer::Number(offset)) => {
                oracle.chronicle.see_offset(name, least, offset)
            }
            (Asked::Offset { name, least }, StreamAnswer::Refused(StreamRefusal::NoOffset)) => {
                oracle.chronicle.see_offset(name, least, 0)
            }
            (Asked::Flush, StreamAnswer::Done) => assert!(self.owed.is_empty(), "an end overtakes confirms: {self:?}"),
            (asked, answer) => panic!("{answer:?} is no answer to {asked:?}"),
        }
        for reader in self.readers.values_mut() {
            if let Place::Next { since, .. } = &mut reader.place {
                since.get_or_insert_with(|| oracle.chronicle.last());
            }
        }
    }

    /// Unless it has ended while this was on its way.
    fn reader(&mut self, handle: Handle) -> Option<&mut Reader> {
        self.readers.get_mut(&handle.id).filter(|reader| reader.consumer.serial == handle.serial)
    }

    /// None if it is no member of that group.
    pub(super) fn is_active_in(&self, group: u8) -> Option<bool> {
        self.readers.get(&group).map(|reader| reader.active.is_some())
    }

    /// Whether it has all that it asked for, of a stream that ends there.
    pub(super) fn is_content(&self, end: u64, oracle: &Oracle) -> bool {
        let has_read = |reader: &Reader| match reader.place {
            _ if reader.active.is_none() => reader.told.is_none(),
            Place::At(next) => next == end,
            Place::Next { since, .. } => since.is_some_and(|since| oracle.chronicle.newest_before(end) <= since),
        };
        let waits = self.asked.is_some() || !self.owed.is_empty();
        !waits && self.readers.contains_key(&AUDITOR) && self.readers.values().all(has_read)
    }
}

impl Reader {
    fn take(&mut self, chunk: &ChunkDelivery, oracle: &mut Oracle) {
        let offsets = chunk.first..chunk.first + u64::from(chunk.messages);
        assert!(self.credit > 0, "a chunk comes without credit: {self:?}");
        let follows = match self.place {
            Place::At(next) => offsets.contains(&next),
            Place::Next { least, since } => {
                least <= chunk.first && since.is_none_or(|since| oracle.chronicle.newest_before(chunk.first) <= since)
            }
        };
        assert!(follows, "a gap or a repeat: {offsets:?} for {self:?}");
        (self.place, self.credit) = (Place::At(offsets.end), self.credit - 1);
        oracle.chronicle.see(chunk);
    }
}

fn start(dice: &mut Dice, oracle: &Oracle) -> (OffsetSpec, Place) {
    let least = oracle.chronicle.end();
    let (offset, next) = (dice.up_to(least + 1) - 1, (OffsetSpec::Next, Place::Next { least, since: None }));
    dice.pick(&[(OffsetSpec::First, Place::At(0)), (OffsetSpec::At(offset), Place::At(offset)), next, next])
}
