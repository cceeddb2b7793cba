//! The broker of another node, as the node sees it where the client is. It keeps what the next node that leads has to know: who the
//! client is, its channels and consumers, what was published and not confirmed, what was settled and may not be in the log.

mod standing_in;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;

use super::channel::{Channel, settlements_of};
use super::kept::{Kept, KeptPool};
use super::returns::Returns;
use super::streams::Streams;
use super::{BadFrame, Bodies, Frames, Incoming, News, StreamNews, Telling, append};
use crate::model::claim::{Claim, Held};
use crate::model::ids::{ConnectionId, ConsumerId, MessageIndex, QueueId, Timestamp};
use crate::model::names::{UserName, VhostName};
use crate::model::output::Output;
use crate::model::request::{
    Answer, Ask, ConsumeRequest, Delivery, Event, Incarnations, Mechanism, RESUMED, Request, SENT_AWAY, SettleOutcome,
    Settlement, UNASKED,
};
use crate::model::statistics::{ConnectionRecord, Protocol};
use crate::model::stream::{ChunkDelivery, Progress, Referred, StreamAnswer, StreamEvent, StreamOrder};
use crate::model::table::FieldValue;
use standing_in::StandingIn;

/// Bytes for the other node that may wait before the client is not heard.
const OUTPUT_MAX: usize = 1024 * 1024;
/// The same for the broker of this very node: it is not far, and all that waits is in memory twice.
const OWN_OUTPUT_MAX: usize = 128 * 1024;
/// Deliveries settled since it was known that all settlements are in the log: from here on that is asked.
const SETTLED_MIN: usize = 1024;
/// The same after this time, however few they are.
const SETTLED_MS: u64 = 1000;
/// With so many the client is not heard.
const SETTLED_MAX: usize = 1024 * 1024;
/// Consumers that have timed out and are remembered.
const TIMED_OUT_MAX: usize = 1024;
/// How long after it was sent first a publish is sent again. So long it is known whether the queues have it.
const AGAIN_MS: u64 = 30_000;
/// The argument of a consumer that says where in a stream it begins. Other queues refuse it.
const OFFSET: &str = "x-stream-offset";

/// Whose broker it is that leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leading {
    ThisNode,
    Other,
    /// One that takes the last numbers of a channel for no frame.
    EarlierRelease,
    /// The client speaks with the stand-in of this node.
    Nobody,
}

/// What is told to a node that begins to lead.
#[derive(Debug)]
enum Step {
    Tell(Request),
    /// Its answer is for nobody else, and awaited.
    Ask(Request),
}

impl Step {
    fn awaited(&self) -> Option<Awaited> {
        match self {
            Self::Tell(_) => None,
            Self::Ask(Request::Ask { channel, .. }) => Some(Awaited::Channel(channel.serial)),
            Self::Ask(Request::OpenVhost(_)) => Some(Awaited::Vhost),
            Self::Ask(Request::Sync { .. }) => Some(Awaited::Others),
            Self::Ask(_) => Some(Awaited::Login),
        }
    }
}

/// Whose answer it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    Login,
    Vhost,
    Channel(u32),
    /// The consumers of all other connections.
    Others,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct RemoteSession {
    connection: ConnectionId,
    /// What the front end counts.
    record: Arc<ConnectionRecord>,
    leading: Leading,
    standing_in: StandingIn,
    frames: Frames,
    output: Output,
    /// There is a node that leads.
    is_linked: bool,
    /// It has said something.
    has_heard: bool,
    /// There was another one before.
    resumes: bool,
    /// It knows all, and hears what comes.
    is_current: bool,
    login: Option<Mechanism>,
    incarnations: Incarnations,
    /// This broker keeps them up to date. One of an earlier release does not.
    hears_incarnations: bool,
    is_logged_in: bool,
    vhost: Option<VhostName>,
    is_open: bool,
    secret: Option<Vec<u8>>,
    channels: BTreeMap<u32, Channel>,
    streams: Streams,
    /// The publishes of all of them.
    kept: Kept,
    /// Consumers that have got something, by serial, and the queue it came from.
    readers: BTreeMap<u32, QueueId>,
    /// The latest of them.
    last_reader: u32,
    /// Consumers of streams, by serial, and the offset that each gets next once that is known.
    offsets: BTreeMap<u32, Option<u64>>,
    /// What this node is to deliver itself: one for each of those at most.
    referrals: VecDeque<Box<Referred>>,
    /// Consumers from which a queue has taken back what they left unanswered, the latest last.
    timed_out: VecDeque<ConsumerId>,
    /// The highest serial of those that had no room there any more. Any consumer up to it that has ended may be one of them.
    timed_out_through: Option<u32>,
    settled: VecDeque<Settlement>,
    settled_count: usize,
    returns: Returns,
    /// The number of the `Sync` that is under way, and how many of the settlements and of the stored offsets it covers.
    syncing: Option<(u64, usize, usize)>,
    last_sync: (u64, Timestamp),
    /// What came while nobody heard it.
    waiting: Vec<Request>,
    steps: VecDeque<Step>,
    /// One answer, or one for each of several channels.
    awaited: BTreeSet<Awaited>,
    may_own_queues: bool,
    is_closing: bool,
}

impl RemoteSession {
    #[must_use]
    pub fn new(connection: ConnectionId) -> Self {
        Self {
            connection,
            record: Arc::default(),
            leading: Leading::Other,
            standing_in: StandingIn::default(),
            frames: Frames::default(),
            output: Output::default(),
            is_linked: false,
            has_heard: false,
            resumes: false,
            is_current: false,
            login: None,
            incarnations: Incarnations::default(),
            hears_incarnations: false,
            is_logged_in: false,
            vhost: None,
            is_open: false,
            secret: None,
            channels: BTreeMap::new(),
            streams: Streams::default(),
            kept: Kept::default(),
            readers: BTreeMap::new(),
            last_reader: 0,
            offsets: BTreeMap::new(),
            referrals: VecDeque::new(),
            timed_out: VecDeque::new(),
            timed_out_through: None,
            settled: VecDeque::new(),
            settled_count: 0,
            returns: Returns::default(),
            syncing: None,
            last_sync: (0, Timestamp(0)),
            waiting: Vec::new(),
            steps: VecDeque::new(),
            awaited: BTreeSet::new(),
            may_own_queues: false,
            is_closing: false,
        }
    }

    /// The same; what it keeps is counted with what others do, and what comes for several of them may be there once.
    #[must_use]
    pub fn sharing(self, pool: &KeptPool, bodies: Arc<dyn Bodies>) -> Self {
        Self { kept: Kept::in_pool(pool), frames: Frames { bodies: Some(bodies), ..self.frames }, ..self }
    }

    /// The same for a front end that has this record.
    #[must_use]
    pub fn with_record(self, record: &Arc<ConnectionRecord>) -> Self {
        Self { record: Arc::clone(record), ..self }
    }

    /// To be called before [`Self::meet`], with the deliveries that the client holds.
    pub fn set_leading(
        &mut self,
        leading: Leading,
        deliveries: impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)>,
    ) {
        self.leading = leading;
        self.count_unsettled(deliveries);
    }

    fn has_room_in_output(&self) -> bool {
        self.output.len()
            < if matches!(self.leading, Leading::ThisNode | Leading::Nobody) { OWN_OUTPUT_MAX } else { OUTPUT_MAX }
    }

    /// As whom the client has logged in, if it has said a name.
    #[must_use]
    pub fn user(&self) -> Option<&UserName> {
        match self.login.as_ref().filter(|_| self.is_logged_in)? {
            Mechanism::Password { user, .. } | Mechanism::Known { user } => Some(user),
            Mechanism::External { user } => user.as_ref().ok(),
            Mechanism::Anonymous => None,
        }
    }

    /// What the next broker is to be given with the client.
    #[must_use]
    pub fn incarnations(&self) -> Incarnations {
        self.incarnations
    }

    /// Bytes for the other node.
    pub fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// Whether some node knows the client's name to be right.
    #[must_use]
    pub fn is_logged_in(&self) -> bool {
        self.is_logged_in
    }

    /// Whether the client has settled something that the log may not know of, also by a commit that is not answered.
    #[must_use]
    pub fn has_settled(&self) -> bool {
        !self.settled.is_empty() || self.later_settlements().next().is_some()
    }

    /// Whether the client has ever declared an exclusive queue. A node that begins to lead without knowing of the client deletes those.
    #[must_use]
    pub fn may_own_queues(&self) -> bool {
        self.may_own_queues
    }

    /// Whether a channel waits for an answer: what the client has sent behind that waits, too.
    #[must_use]
    pub fn awaits_answer(&self) -> bool {
        self.channels.values().any(|channel| channel.asked.is_some())
    }

    /// Whether the client may be heard.
    #[must_use]
    pub fn takes_requests(&self) -> bool {
        self.takes_all_but_publishes() && self.kept.has_room()
    }

    /// If open transactions have more bytes than that, their publishes take room like others. Whether that changes [`Self::takes_requests`].
    pub fn limit_transactions(&mut self, bytes_max: Option<u64>) -> bool {
        let had_room = self.kept.has_room();
        let all = || self.channels.values().map(|channel| channel.publishes.uncommitted()).sum::<usize>();
        self.kept.doubt(bytes_max.and_then(|max| Some(all()).filter(|all| *all as u64 > max)).unwrap_or(0));
        had_room != self.kept.has_room()
    }

    /// Whether this node keeps so much for its clients that a large read may find no room for most of what it has.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.kept.is_crowded()
    }

    /// Like [`Self::takes_requests`], while an alarm holds its publishes back: its acknowledgements may be what ends that.
    #[must_use]
    pub fn takes_all_but_publishes(&self) -> bool {
        self.is_current && self.has_room_in_output() && self.settled_count < SETTLED_MAX
    }

    /// Passes requests on, in order; as long as nobody leads they wait.
    pub fn submit(&mut self, requests: &mut Vec<Request>, now: Timestamp) {
        if !self.is_current {
            return self.waiting.append(requests);
        }
        for mut request in requests.drain(..) {
            self.note(&mut request, now);
            self.tell(&request);
        }
        self.sync_if_due(now);
    }

    /// Acknowledges what a client that makes no acknowledgements has been given, before the requests are submitted that came with it. Until
    /// then it stays in its queue: so it is neither lost with the node that leads, nor delivered again by the next one.
    pub fn send_receipts(&mut self, receipts: Vec<Settlement>, now: Timestamp) {
        // At once, never among what waits: the end of their channel may be there.
        for mut request in receipts.into_iter().map(Request::Settle) {
            self.note(&mut request, now);
            self.tell(&request);
            self.sync_if_due(now);
        }
    }

    /// Asks whether the log has what was settled, and the offsets that were stored.
    pub fn sync_if_due(&mut self, now: Timestamp) {
        // Twice, so that there is room for more of them until the answer is there.
        let (offsets, returns) = (self.streams.unsynced(), 2 * self.returns.len());
        let is_due = self.settled_count + offsets + returns >= SETTLED_MIN || now >= self.last_sync.1.plus(SETTLED_MS);
        if self.is_current && self.syncing.is_none() && self.settled.len() + offsets + returns > 0 && is_due {
            let number = self.last_sync.0 + 1;
            (self.last_sync, self.syncing) = ((number, now), Some((number, self.settled.len(), offsets)));
            self.tell(&Request::Sync { number });
        }
    }

    /// Whether [`Self::sync_if_due`] is to be called now and then although the client is silent: old offsets cannot be stored again, and
    /// old returns are not to be counted by rules that have changed since.
    #[must_use]
    pub fn wants_sync(&self) -> bool {
        self.streams.unsynced() + self.returns.len() > 0
    }

    fn synced(&mut self, number: u64, now: Timestamp) {
        if let Some((_, settlements, offsets)) = self.syncing.take_if(|(awaited, ..)| *awaited == number) {
            self.settled_count -= self.settled.drain(..settlements).map(|it| it.indexes.len()).sum::<usize>();
            self.streams.synced(offsets, &mut self.kept);
            self.returns.synced(number);
            // What has come meanwhile may be so much that the client is not heard, and asks for nothing.
            self.sync_if_due(now);
        }
    }

    /// Says that this node is about to close the connection.
    pub fn note_sent_away(&mut self) {
        if self.is_linked && !self.is_closing {
            self.tell(&Request::Sync { number: SENT_AWAY });
        }
    }

    /// Says that the client is gone, unless it has said so itself: an end without a word is that of this node.
    pub fn leave(&mut self) {
        if self.is_linked && !mem::replace(&mut self.is_closing, true) {
            self.tell(&Request::CloseConnection);
        }
    }

    /// All that a broker is told of a client that was closed before it had a link to that one.
    #[must_use]
    pub fn last_words() -> Output {
        let mut output = Output::default();
        append(&mut output, &Telling::Request(&Request::CloseConnection), None);
        output
    }

    /// Whether listings lack more than the latest numbers, since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.streams.take_changed()
    }

    /// Gives back memory that a busy time has left behind.
    pub fn trim(&mut self) {
        let lists = self.channels.values_mut().flat_map(|channel| [&mut channel.publishes, &mut channel.unasked]);
        lists.for_each(|publishes| publishes.trim());
        self.settled.shrink_to(2 * self.settled.len());
        self.steps.shrink_to(2 * self.steps.len());
        self.referrals.shrink_to(2 * self.referrals.len());
        self.frames.trim();
    }

    /// Tells what listings show.
    pub fn tell_news(&mut self) {
        if self.is_linked {
            let record = &*self.record;
            let news = News::of(record);
            append(&mut self.output, &Telling::News(&news), None);
            if record.facts.lock().protocol == Protocol::Stream {
                append(&mut self.output, &Telling::StreamNews(&StreamNews::take(record)), None);
            }
        }
    }

    /// Handles what the other node has sent.
    ///
    /// # Errors
    ///
    /// It is nothing that a node of this broker sends.
    pub fn receive(&mut self, input: &[u8], now: Timestamp, events: &mut Vec<Event>) -> Result<(), BadFrame> {
        self.frames.add(input);
        while let Some(event) = self.frames.next()? {
            self.hear(event, now, events);
        }
        Ok(())
    }

    /// Keeps input for [`Self::receive`] that may be referred to instead of copied.
    pub fn keep_pieces(&mut self, pieces: VecDeque<Bytes>) {
        self.frames.add_pieces(pieces);
    }

    /// The frame that the other node has begun to send.
    #[must_use]
    pub fn incoming(&self) -> Option<Incoming> {
        self.frames.lengths().map(|(length, body)| Incoming { number: self.frames.count, length: length + body })
    }

    /// Whether [`Self::take_referral`] has something to do.
    #[must_use]
    pub fn has_referral(&self) -> bool {
        !self.referrals.is_empty()
    }

    /// The next reader of a stream that this node is to deliver to. That is to be answered before anything else is done here.
    pub fn take_referral(&mut self) -> Option<Box<Referred>> {
        while let Some(referred) = self.referrals.pop_front() {
            let serial = referred.consumer.serial;
            if self.offsets.contains_key(&serial) || self.streams.handle_of(serial).is_some() {
                return Some(referred);
            }
            self.tell_progress(&referred, Progress::none(&referred.referral));
        }
        None
    }

    /// Those of readers that have ended go before the list grows: a client that reads nothing can make any number.
    fn add_referral(&mut self, referred: Box<Referred>) {
        if self.referrals.len() == self.referrals.capacity() {
            self.referrals = std::iter::from_fn(|| self.take_referral()).collect();
            self.referrals.reserve(self.referrals.len());
        }
        self.referrals.push_back(referred);
    }

    /// Passes on what this node has read for a referral: to the client, and how far that is to the other node.
    pub fn answer_referral(&mut self, referred: &Referred, read: (Vec<Delivery>, Progress), events: &mut Vec<Event>) {
        let (deliveries, progress) = read;
        self.tell_progress(referred, progress);
        for delivery in deliveries {
            self.note_delivery(referred.stream, &delivery);
            events.push(Event::Deliver { queue: referred.stream, delivery });
        }
    }

    /// The same for a client of the stream protocol.
    pub fn answer_referral_in_chunks(
        &mut self,
        referred: &Referred,
        (chunks, progress): (Vec<ChunkDelivery>, Progress),
        now: Timestamp,
        events: &mut Vec<Event>,
    ) {
        self.tell_progress(referred, progress);
        let subscription =
            self.streams.handle_of(referred.consumer.serial).expect("nothing was done since it was taken");
        for chunk in chunks {
            // The node that leads has spent no credit on it.
            let event = StreamEvent::Chunk { subscription, chunk, cost: 0 };
            self.streams.hear(&event, now, &mut self.kept);
            events.push(Event::Stream(Box::new(event)));
        }
    }

    fn hear_of_streams(&mut self, event: &StreamEvent, now: Timestamp) {
        self.streams.hear(event, now, &mut self.kept);
        if let StreamEvent::Referred { referred, last_chunk } = event {
            let mut referred = referred.clone();
            referred.referral.last_chunk = *last_chunk;
            self.add_referral(referred);
        } else if let StreamEvent::Activity { subscription, .. } = event
            && let Some(place) = self.referrals.iter().position(|it| it.consumer.serial == subscription.serial)
            && let Some(referred) = self.referrals.remove(place)
        {
            // Nothing comes behind the word that its turn is over.
            self.tell_progress(&referred, Progress::none(&referred.referral));
        }
    }

    /// At once, never among what waits: it would mean something else to the next node that leads.
    fn tell_progress(&mut self, referred: &Referred, progress: Progress) {
        self.tell(&Request::Progress { stream: referred.stream, consumer: referred.consumer, progress });
    }

    fn note_delivery(&mut self, queue: QueueId, delivery: &Delivery) {
        let serial = delivery.consumer.serial;
        if delivery.is_of_stream {
            // Its index is one above its offset.
            self.offsets.insert(serial, Some(delivery.index.0));
        } else if delivery.redelivered {
            self.returns.note_redelivery((queue, delivery.index), &delivery.message, delivery.consumer.channel);
        }
        if mem::replace(&mut self.last_reader, serial) != serial {
            self.readers.insert(serial, queue);
        }
    }

    /// The node that led is gone.
    pub fn part(&mut self, events: &mut Vec<Event>) {
        self.frames.clear();
        self.output = Output::default();
        (self.is_linked, self.is_current, self.awaited, self.syncing) = (false, false, BTreeSet::new(), None);
        self.steps.clear();
        self.referrals.clear();
        self.resumes = true;
        for channel in self.channels.values_mut() {
            // What it gives back is among the returns: that may have been done, and somebody else may have the message.
            if let Some(Ask::Commit { settlements }) = &mut channel.asked {
                settlements
                    .retain(|settlement| matches!(settlement.outcome, SettleOutcome::Ack | SettleOutcome::Reject));
            }
            // So nothing is left of this. The next node would answer behind its deliveries, which would be given back for that.
            if channel.asked.take_if(|ask| matches!(ask, Ask::Recover { .. })).is_some() && !self.is_closing {
                events.push(Event::Answer { channel: channel.reference, answer: Answer::Done });
            }
        }
        // A client takes close-ok for the word that all before it has arrived: where that is in doubt, it comes from the next node.
        // Not where its number is that of another by now, after an error: queues know channels by their numbers.
        let numbers: BTreeMap<u16, u32> =
            self.channels.iter().map(|(serial, it)| (it.reference.number, *serial)).collect();
        let is_replaced = |it: &Channel| numbers[&it.reference.number] != it.reference.serial;
        let is_done = |it: &Channel| it.is_closing && (it.oldest().is_none() || is_replaced(it));
        let done: Vec<u32> = self.channels.iter().filter(|(_, it)| is_done(it)).map(|(serial, _)| *serial).collect();
        for serial in done {
            if let Some(channel) = self.remove(serial).filter(|_| !self.is_closing) {
                events.push(Event::Answer { channel: channel.reference, answer: Answer::ChannelClosed });
            }
        }
        if self.is_over() {
            events.push(Event::ConnectionClosed);
        }
    }

    /// Whether the connection is being closed, and has nothing that the next node has to hear.
    fn is_over(&self) -> bool {
        self.is_closing && self.settled.is_empty() && self.channels.values().all(|channel| channel.oldest().is_none())
    }

    /// Whether a node that leads knows all, and hears what comes.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// What the client has, which deliveries it holds being given: also those that it has settled, unless the log is known to
    /// have that. `term` is the one of the node that knows of it. None if it goes.
    #[must_use]
    pub fn claim(
        &self,
        term: u64,
        deliveries: impl Iterator<Item = (QueueId, ConsumerId, MessageIndex)>,
    ) -> Option<Claim> {
        if self.is_over() {
            return None;
        }
        let mut held: BTreeMap<(QueueId, ConsumerId), Vec<MessageIndex>> = BTreeMap::new();
        for (queue, consumer, index) in deliveries {
            held.entry((queue, consumer)).or_default().push(index);
        }
        // Who was the one that is served comes back as that, also when it holds nothing.
        for ConsumeRequest { consumer, .. } in self.channels.values().flat_map(Channel::resumed) {
            if let Some(queue) = self.readers.get(&consumer.serial) {
                held.entry((*queue, *consumer)).or_default();
            }
        }
        for Settlement { queue, consumer, indexes, .. } in self.settled.iter().chain(self.later_settlements()) {
            held.entry((*queue, *consumer)).or_default().extend(indexes);
        }
        let returning: BTreeSet<ConsumerId> =
            self.channels.values().flat_map(Channel::resumed).map(|it| it.consumer).collect();
        let is_known = |holder: &ConsumerId| returning.contains(holder) || self.channels.contains_key(&holder.serial);
        let may_hold = |holder: &ConsumerId| {
            !self.timed_out.contains(holder) && (is_known(holder) || Some(holder.serial) > self.timed_out_through)
        };
        held.retain(|(_, holder), _| may_hold(holder));
        let held = held.into_iter().map(|((queue, consumer), indexes)| {
            // Also one that has ended: a queue with a single active consumer would wait for it.
            let by_get = !returning.contains(&consumer);
            Held { queue, consumer, by_get, indexes }
        });
        let returned = self.returns.iter().filter(|(_, holder)| may_hold(holder)).map(|(returned, _)| returned);
        Some(Claim { connection: self.connection, term, held: held.collect(), returned: returned.collect() })
    }

    /// There is a node that leads: tells it all that it has to know.
    pub fn meet(&mut self, now: Timestamp, events: &mut Vec<Event>) {
        (self.is_linked, self.has_heard, self.standing_in.refusal) = (true, false, None);
        self.hears_incarnations = false;
        if self.resumes {
            self.record.count_anew();
        }
        let objection = self.why_not_again(now);
        self.standing_in.is_detached = self.leading == Leading::Nobody;
        if let Some(text) = objection {
            return events.push(Event::ForceClose { text });
        }
        let step = |is_done: bool| if is_done { Step::Ask } else { Step::Tell };
        let login = self.login.clone().map(|mechanism| step(self.is_logged_in)(Request::Login { mechanism }));
        let vhost = self.vhost.clone().map(|vhost| step(self.is_open)(Request::OpenVhost(vhost)));
        // Limits refuse nothing that a client says it had. What it has only asked for comes once the others are counted.
        let (vhost, wanted) = if self.is_open || !self.channels.is_empty() { (vhost, None) } else { (None, vhost) };
        let secret = self.secret.clone().map(|secret| Step::Tell(Request::UpdateSecret(secret)));
        self.steps.extend(login.into_iter().chain(vhost).chain(secret));
        let open = |channel: &Channel| Step::Tell(Request::OpenChannel(channel.reference));
        self.steps.extend(self.channels.values().filter(|channel| !channel.is_opening()).map(open));
        self.steps.extend(self.settled.iter().cloned().map(|settlement| Step::Tell(Request::Settle(settlement))));
        let mut asks = Vec::new();
        for channel @ Channel { reference, prefetch, .. } in self.channels.values() {
            let ask = |ask| Request::Ask { channel: *reference, ask };
            let prefetch = prefetch.map(|limit| Step::Ask(ask(Ask::ChannelPrefetch { limit })));
            let (offsets, standing_in) = (&self.offsets, &self.standing_in);
            let consumers = channel.resumed().map(|request| resumed(request, offsets.get(&request.consumer.serial)));
            let consumers = consumers.map(|request| Step::Ask(ask(standing_in.ask_for(request))));
            let former = channel.asks_of_former_reply().into_iter().flatten().map(|it| Step::Ask(ask(it)));
            asks.extend(prefetch.into_iter().chain(former).chain(consumers).enumerate());
        }
        // The first of each channel, then the second: each round is one trip, and all clients of the cluster wait for the last.
        asks.sort_by_key(|(round, _)| *round);
        self.steps.extend(asks.into_iter().map(|(_, step)| step));
        self.steps.extend(self.streams.had().map(Step::Tell));
        self.steps.extend(self.resumes.then_some(Step::Ask(Request::Sync { number: RESUMED })));
        self.steps.extend(wanted);
        self.steps.extend(self.channels.values().filter(|channel| channel.is_opening()).map(open));
        for channel in self.channels.values() {
            let last = channel.resumed_last().filter(|request| !self.offsets.contains_key(&request.consumer.serial));
            let ask = |request: &ConsumeRequest| Request::Ask {
                channel: channel.reference,
                ask: Ask::Consume(request.clone()),
            };
            self.steps.extend(last.map(ask).map(Step::Ask));
        }
        self.steps.extend(self.streams.under_way().into_iter().map(Step::Tell));
        for Channel { reference, publishes, unasked, asked, is_closing, .. } in self.channels.values() {
            // Who asks for confirms does so from some publish on.
            let publishes = unasked.iter().chain(publishes.iter()).cloned();
            self.steps.extend(publishes.map(|publish| Step::Tell(Request::Publish(publish))));
            self.steps.extend(asked.clone().map(|ask| Step::Tell(Request::Ask { channel: *reference, ask })));
            self.steps
                .extend((*is_closing && !self.is_closing).then_some(Step::Tell(Request::CloseChannel(*reference))));
        }
        self.steps.extend(self.is_closing.then_some(Step::Tell(Request::CloseConnection)));
        self.go_on(now);
    }

    /// Why what is under way cannot be told to another node: it might happen twice.
    fn why_not_again(&self, now: Timestamp) -> Option<String> {
        let oldest = self.channels.values().filter_map(Channel::oldest).chain(self.streams.oldest()).min();
        if oldest.is_some_and(|oldest| now > oldest.plus(AGAIN_MS)) {
            return Some("no node led for too long to say what became of the last publishes".to_owned());
        }
        let doubt = self.channels.values().find_map(Channel::doubt).or_else(|| self.streams.doubt());
        // A stand-in has done nothing.
        let doubt = doubt.filter(|_| !self.is_detached())?;
        Some(format!("another node leads, and it is not known whether the one before has {doubt}"))
    }

    /// Whether there is more to tell to a node that begins to lead, and room for it.
    #[must_use]
    pub fn can_go_on(&self) -> bool {
        let may_follow = |step: &Step| match (self.awaited.first(), step.awaited()) {
            (Some(Awaited::Channel(_)), Some(channel @ Awaited::Channel(_))) => !self.awaited.contains(&channel),
            (first, _) => first.is_none(),
        };
        self.steps.front().is_some_and(may_follow) && self.has_room_in_output()
    }

    /// Tells the next of what has to be told, until an answer is awaited or much is on its way; at last what came meanwhile. To be
    /// called whenever [`Self::can_go_on`].
    pub fn go_on(&mut self, now: Timestamp) {
        while self.can_go_on()
            && let Some(step) = self.steps.pop_front()
        {
            let (Step::Tell(request) | Step::Ask(request)) = &step;
            self.tell(request);
            self.awaited.extend(step.awaited());
        }
        if self.steps.is_empty() && self.awaited.is_empty() && !self.is_current {
            self.is_current = true;
            let mut waiting = mem::take(&mut self.waiting);
            self.submit(&mut waiting, now);
        }
    }

    fn tell(&mut self, request: &Request) {
        if let Request::Publish(publish) = request {
            let mut publish = publish.clone();
            if let Some(body) = publish.message.take_large_body() {
                return append(&mut self.output, &Telling::Request(&Request::Publish(publish)), Some(&body));
            }
        } else if let Request::OrderOfStream { order, .. } = request
            && let StreamOrder::Append(it) = &**order
        {
            return append(&mut self.output, &Telling::Request(request), Some(std::slice::from_ref(&it.entries.bytes)));
        }
        append(&mut self.output, &Telling::Request(request), None);
    }

    /// Keeps what the next node has to know of a request.
    fn note(&mut self, request: &mut Request, now: Timestamp) {
        match request {
            Request::Login { mechanism } => self.login = Some(mechanism.clone()),
            Request::OpenVhost(vhost) => self.vhost = Some(vhost.clone()),
            Request::UpdateSecret(secret) => self.secret = Some(secret.clone()),
            Request::OpenChannel(reference) => {
                let channel = Channel::new(*reference, self.record.channel(reference.number));
                self.channels.insert(reference.serial, channel);
            }
            Request::Publish(publish) => {
                let Some(channel) = self.channels.get_mut(&publish.channel.serial) else { return };
                let bytes = match publish.sequence {
                    Some(sequence) => channel.publishes.keep(publish, sequence, now),
                    None => {
                        let sequence = channel.next_unasked;
                        (channel.next_unasked, publish.sequence) = (sequence + 1, Some(sequence));
                        channel.unasked.keep(publish, sequence, now)
                    }
                };
                self.kept.add(bytes);
            }
            Request::Settle(settlement) => self.note_settlement(settlement),
            Request::Ask { channel, ask } => {
                let Some(channel) = self.channels.get_mut(&channel.serial) else { return };
                settlements_of(ask).iter().for_each(|it| self.returns.note(it, self.last_sync.0));
                if matches!(ask, Ask::Rollback) {
                    self.kept.remove(channel.publishes.clear());
                } else if matches!(ask, Ask::Commit { .. }) {
                    channel.publishes.note_sent(now);
                }
                self.may_own_queues |= matches!(ask, Ask::DeclareQueue(queue) if queue.exclusive && !queue.passive);
                channel.note_removal(ask);
                channel.asked = Some(ask.clone());
            }
            Request::CloseChannel(reference) => {
                let Some(channel) = self.channels.get_mut(&reference.serial) else { return };
                channel.tell_last_numbers(self.leading, &mut self.output);
                self.kept.remove(channel.close());
            }
            Request::CloseConnection => {
                self.is_closing = true;
                for channel in self.channels.values_mut() {
                    channel.tell_last_numbers(self.leading, &mut self.output);
                }
                self.kept.remove(self.channels.values_mut().map(Channel::close).sum());
            }
            Request::CheckConsumer { .. } | Request::DeliveriesSent { .. } | Request::Sync { .. } => {}
            Request::AskOfStreams { number, ask } => self.streams.note_ask(*number, ask, now, &mut self.kept),
            Request::OrderOfStream { stream, order } => self.streams.note_order(*stream, order, now, &mut self.kept),
            Request::Progress { .. } => unreachable!("no front end says that"),
        }
    }

    fn note_settlement(&mut self, settlement: &Settlement) {
        self.returns.note(settlement, self.last_sync.0);
        // What is given back may be somebody else's by now.
        if matches!(settlement.outcome, SettleOutcome::Ack | SettleOutcome::Reject) {
            self.settled_count += settlement.indexes.len();
            self.settled.push_back(settlement.clone());
        }
    }

    /// What the next leader says to something that it is told first.
    fn hear_awaited(&mut self, event: Event, now: Timestamp, events: &mut Vec<Event>) {
        if matches!(event, Event::LoginRefused | Event::Exception { channel: None, .. }) {
            let why = if let Event::Exception { exception, .. } = event {
                format!(": {}", exception.text)
            } else {
                String::new()
            };
            let text = format!("the user may not log in any more{why}");
            return events.push(Event::ForceClose { text });
        }
        if let Event::Exception { channel: Some(channel), .. } = event {
            self.fail(channel.serial);
            events.push(event);
        }
        self.go_on(now);
    }

    fn hear(&mut self, event: Event, now: Timestamp, events: &mut Vec<Event>) {
        if self.leading == Leading::Nobody && self.standing_in.holds_back(&event) {
            return;
        }
        // A node with an alarm says so first of all. Until then that of the one before holds.
        if !mem::replace(&mut self.has_heard, true) && !matches!(event, Event::Blocked { .. }) {
            events.push(Event::Unblocked);
        }
        if matches!(event, Event::LoggedIn) && !self.hears_incarnations {
            self.incarnations = Incarnations::default();
        }
        if self.take_awaited(&event) {
            return self.hear_awaited(event, now, events);
        }
        match &event {
            Event::LoggedIn => self.is_logged_in = true,
            Event::KnownByName => return self.forget_password(),
            Event::Incarnations(told) => {
                (self.incarnations, self.hears_incarnations) = (*told, true);
                return;
            }
            Event::Reads { consumer, stream, since } => return self.note_reader(*consumer, *stream, *since),
            Event::VhostOpened => self.is_open = true,
            Event::SecretUpdated => {
                if let (Some(Mechanism::Password { password, .. }), Some(secret)) =
                    (&mut self.login, self.secret.take())
                {
                    *password = secret;
                }
            }
            Event::Answer { channel, answer: Answer::ChannelClosed } => {
                self.remove(channel.serial);
                // Clients of the stream protocol have no channels, and hear so of what has waited for all shards.
                self.streams.answered(channel.serial, &StreamAnswer::Done);
            }
            Event::Answer { channel, answer } => self.answered(channel.serial, answer),
            Event::Exception { channel: Some(channel), .. } | Event::PublishRefused { channel, .. } => {
                self.fail(channel.serial)
            }
            Event::ConnectionClosed => {
                (self.settled, self.settled_count, self.syncing) = (VecDeque::new(), 0, None);
                self.channels.keys().copied().collect::<Vec<_>>().into_iter().for_each(|serial| self.fail(serial));
            }
            Event::Confirm { channel, first, last, .. } => {
                if !self.confirmed(channel.serial, (*first, *last)) {
                    return;
                }
            }
            Event::ConsumerCancelled { consumer, .. } => self.forget(*consumer),
            Event::ConsumerTimeout { consumer, ended: Some(_), .. } => self.time_out(*consumer),
            Event::Synced { number } => return self.synced(*number, now),
            Event::Stream(event) => self.hear_of_streams(event, now),
            Event::Deliver { queue, delivery } => self.note_delivery(*queue, delivery),
            Event::Referred(referred) => return self.add_referral(referred.clone()),
            Event::Routed { channel, sequence, .. } => return self.returned(channel.serial, *sequence),
            Event::LoginRefused
            | Event::Return { .. }
            | Event::Exception { .. }
            | Event::ConsumerTimeout { .. }
            | Event::Blocked { .. }
            | Event::Unblocked
            | Event::Shutdown { .. }
            | Event::ForceClose { .. }
            | Event::Internal(_) => {}
        }
        events.push(event);
    }

    fn forget_password(&mut self) {
        if let Some(Mechanism::Password { user, .. }) = &self.login {
            self.login = Some(Mechanism::Known { user: user.clone() });
        }
    }

    /// Whether an event is the answer to what was asked on behalf of nobody. It is awaited no more then.
    fn take_awaited(&mut self, event: &Event) -> bool {
        let of = match event {
            Event::LoggedIn | Event::LoginRefused => Some(Awaited::Login),
            Event::VhostOpened => Some(Awaited::Vhost),
            Event::Synced { number: RESUMED } => Some(Awaited::Others),
            Event::Exception { channel: None, .. } => {
                self.awaited.first().copied().filter(|awaited| *awaited != Awaited::Others)
            }
            Event::Answer { channel, .. } | Event::Exception { channel: Some(channel), .. } => {
                Some(Awaited::Channel(channel.serial))
            }
            _ => None,
        };
        of.is_some_and(|of| self.awaited.remove(&of))
    }

    /// Publishes are in their queues. Whether the client awaits to hear that.
    fn confirmed(&mut self, serial: u32, (first, last): (u64, u64)) -> bool {
        if let Some(channel) = self.channels.get_mut(&serial) {
            self.kept.remove(channel.confirmed(first, last));
        }
        first & UNASKED == 0
    }

    fn returned(&mut self, serial: u32, sequence: u64) {
        if let Some(channel) = self.channels.get_mut(&serial) {
            channel.publishes_with(sequence).note_returned(sequence);
        }
    }

    /// What a channel asked is done.
    fn answered(&mut self, serial: u32, answer: &Answer) {
        let Some(channel) = self.channels.get_mut(&serial) else { return };
        channel.is_admitted = true;
        if let Answer::Got { queue, index, redelivered: true, message, .. } = answer {
            self.returns.note_redelivery((*queue, *index), message, channel.reference.number);
        }
        match channel.asked.take() {
            Some(Ask::Consume(mut request)) => {
                if let Answer::Reading(offset) = answer {
                    if request.prefetch == 0 {
                        // It keeps what its channel had at this moment.
                        request.prefetch = channel.prefetch.unwrap_or_default();
                    }
                    self.offsets.insert(request.consumer.serial, *offset);
                }
                channel
                    .consumers
                    .insert(request.consumer.serial, Box::new(ConsumeRequest { resumes: true, ..request }));
            }
            Some(Ask::Cancel { consumer, .. }) => self.forget(consumer),
            Some(Ask::Commit { .. }) => self.kept.add(channel.publishes.note_committed()),
            Some(Ask::ChannelPrefetch { limit }) => channel.prefetch = Some(limit),
            None
            | Some(
                Ask::DeclareExchange(_)
                | Ask::DeleteExchange { .. }
                | Ask::DeclareQueue(_)
                | Ask::DeleteQueue { .. }
                | Ask::PurgeQueue { .. }
                | Ask::CheckAccess { .. }
                | Ask::Bind(_)
                | Ask::Unbind(_)
                | Ask::Get { .. }
                | Ask::Recover { .. }
                | Ask::Rollback
                | Ask::Proceed
                | Ask::ReadOn { .. },
            ) => {}
        }
    }

    /// The node that leads takes nothing more of a channel.
    fn fail(&mut self, serial: u32) {
        let Some(channel) = self.channels.get_mut(&serial) else { return };
        (channel.asked, channel.has_failed) = (None, true);
        if channel.is_closing {
            self.kept.remove(channel.close());
        }
    }

    fn time_out(&mut self, consumer: ConsumerId) {
        self.forget(consumer);
        if self.timed_out.len() == TIMED_OUT_MAX {
            self.timed_out_through = self.timed_out_through.max(self.timed_out.pop_front().map(|it| it.serial));
        }
        self.timed_out.push_back(consumer);
    }

    /// Settlements that the next broker hears when it has the consumers: those of requests that are not answered, or that no node has heard yet.
    fn later_settlements(&self) -> impl Iterator<Item = &Settlement> {
        let asked = self.channels.values().filter_map(|channel| channel.asked.as_ref()).flat_map(settlements_of);
        asked.chain(self.waiting.iter().flat_map(|request| match request {
            Request::Settle(settlement) => std::slice::from_ref(settlement),
            Request::Ask { ask, .. } => settlements_of(ask),
            _ => &[],
        }))
    }

    fn forget(&mut self, consumer: ConsumerId) {
        self.readers.remove(&consumer.serial);
        self.offsets.remove(&consumer.serial);
        let own = self.channels.values_mut().filter(|channel| channel.reference.number == consumer.channel);
        own.for_each(|channel| channel.forget(consumer));
    }

    fn remove(&mut self, serial: u32) -> Option<Channel> {
        let mut channel = self.channels.remove(&serial)?;
        self.returns.forget_channel(channel.reference.number);
        self.kept.remove(channel.publishes.clear() + channel.unasked.clear());
        for serial in channel.consumers.keys() {
            self.readers.remove(serial);
            self.offsets.remove(serial);
        }
        Some(channel)
    }
}

/// What the next node gets of a consumer: in a stream it goes on where it was.
fn resumed(request: &ConsumeRequest, offset: Option<&Option<u64>>) -> ConsumeRequest {
    let mut request = request.clone();
    if let Some(Some(offset)) = offset {
        begin_at(&mut request, FieldValue::I64(i64::try_from(*offset).unwrap_or(i64::MAX)));
    }
    request
}

fn begin_at(reader: &mut ConsumeRequest, place: FieldValue) {
    reader.arguments.0.retain(|(key, _)| **key != *OFFSET);
    reader.arguments.push(OFFSET, place);
}
