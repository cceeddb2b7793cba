//! Random work on a stream and its log, against a plain list of what was published.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::model::entity::StreamOptions;
use crate::model::ids::MessageIndex;
use crate::model::message::{Body, Envelope, Properties};
use crate::model::names::ConsumerTag;
use crate::model::request::Delivery;
use crate::model::table::{FieldTable, FieldValue};

/// What happens next.
#[derive(Clone, Debug)]
enum Step {
    Publish(u8),
    /// The turn ends.
    Seal,
    /// The log can read the oldest so many percent.
    Flush(u8),
    /// One of the reads that are under way comes back.
    Answer(u8),
    Subscribe(OffsetSpec, u16),
    /// A consumer settles some of what it has.
    Settle(u8, u8),
    Cancel(u8),
    PageOut,
    /// Connections may take so many deliveries more.
    Credit(u8),
    Wait(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let spec = prop_oneof![
        Just(OffsetSpec::First),
        Just(OffsetSpec::Last),
        Just(OffsetSpec::Next),
        (0u64..300).prop_map(OffsetSpec::At),
        (0u64..600).prop_map(|time| OffsetSpec::Since(Timestamp(time))),
        (0u64..600).prop_map(OffsetSpec::Ago),
    ];
    prop_oneof![
        6 => (1u8..8).prop_map(Step::Publish),
        6 => Just(Step::Seal),
        2 => any::<u8>().prop_map(Step::Flush),
        6 => any::<u8>().prop_map(Step::Answer),
        1 => (spec, 1u16..9).prop_map(|(spec, prefetch)| Step::Subscribe(spec, prefetch)),
        6 => (any::<u8>(), 1u8..9).prop_map(|(reader, count)| Step::Settle(reader, count)),
        1 => any::<u8>().prop_map(Step::Cancel),
        1 => Just(Step::PageOut),
        3 => any::<u8>().prop_map(Step::Credit),
        3 => (1u8..20).prop_map(Step::Wait),
    ]
}

/// Admits deliveries as long as there is credit.
#[derive(Default)]
struct Limited {
    credit: u32,
    spent: i64,
    settled: i64,
    has_replica: bool,
}

impl Gate for Limited {
    fn admits(&mut self, _: ConsumerId) -> bool {
        self.credit > 0
    }

    fn has_replica(&self, _: ConsumerId) -> bool {
        self.has_replica
    }

    fn spend(&mut self, _: ConsumerId, _: usize, _: AckMode) {
        self.credit -= 1;
        self.spent += 1;
    }

    fn settled(&mut self, _: ConsumerId, count: usize) {
        self.settled += i64::try_from(count).unwrap();
    }
}

/// A consumer as its client sees it.
struct Client {
    id: ConsumerId,
    prefetch: u16,
    /// The next offset it should get, once it is known.
    next: Option<u64>,
    held: Vec<MessageIndex>,
}

struct World {
    stream: Stream,
    options: Arc<QueueOptions>,
    now: Timestamp,
    gate: Limited,
    /// All chunks that were ever written.
    log: Vec<Arc<Chunk>>,
    readable: u64,
    asked: Vec<Wanted>,
    clients: Vec<Client>,
    next_client: u32,
    published: u64,
}

fn message(number: u64) -> Message {
    Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), &number.to_le_bytes())
}

fn number_of(message: &Message) -> u64 {
    let Body::Inline(body) = message.body() else { panic!("a small body") };
    u64::from_le_bytes(body.try_into().unwrap())
}

fn arguments(spec: OffsetSpec) -> FieldTable {
    let value = match spec {
        OffsetSpec::First => FieldValue::string("first"),
        OffsetSpec::Last => FieldValue::string("last"),
        OffsetSpec::Next => FieldValue::string("next"),
        OffsetSpec::At(offset) => FieldValue::I64(offset.try_into().unwrap()),
        OffsetSpec::Since(time) => FieldValue::Timestamp(time.0 / 1000),
        OffsetSpec::Ago(ms) => FieldValue::string(&format!("{}s", ms / 1000 + 1)),
    };
    FieldTable(vec![(OFFSET.into(), value)])
}

impl World {
    fn new(options: QueueOptions) -> Self {
        let options = Arc::new(options);
        Self {
            stream: Stream::new(QueueName::new("s"), Arc::clone(&options)),
            options,
            now: Timestamp(0),
            gate: Limited { credit: 5, ..Limited::default() },
            log: Vec::new(),
            readable: 0,
            asked: Vec::new(),
            clients: Vec::new(),
            next_client: 0,
            published: 0,
        }
    }

    fn step(&mut self, step: &Step) {
        let mut effects = Vec::new();
        match *step {
            Step::Publish(count) => {
                for _ in 0..count {
                    self.stream.take(message(self.published));
                    self.published += 1;
                }
            }
            Step::Seal => self.seal(),
            Step::Flush(percent) => {
                let end = self.log.last().map_or(0, |chunk| chunk.end());
                self.readable = self.readable.max(end * u64::from(percent) / 255);
                // Whole chunks.
                let ends = self.log.iter().map(|chunk| chunk.end()).filter(|end| *end <= self.readable);
                self.readable = ends.max().unwrap_or(0);
                self.stream.flushed(self.readable);
            }
            Step::Answer(which) => self.answer(which),
            Step::Subscribe(spec, prefetch) => self.subscribe(spec, prefetch, &mut effects),
            Step::Settle(which, count) => {
                if let Some(at) = usize::from(which).checked_rem(self.clients.len()) {
                    let client = &mut self.clients[at];
                    let indexes: Vec<MessageIndex> =
                        client.held.drain(..usize::from(count).min(client.held.len())).collect();
                    let settle = Command::Settle { consumer: client.id, indexes, outcome: SettleOutcome::Ack };
                    self.stream.apply(self.now, settle, &mut self.gate, &mut effects);
                }
            }
            Step::Cancel(which) => {
                if let Some(at) = usize::from(which).checked_rem(self.clients.len()) {
                    let client = self.clients.remove(at);
                    self.stream.apply(self.now, Command::Cancel(client.id), &mut self.gate, &mut effects);
                    assert!(effects.is_empty());
                    let settle =
                        Command::Settle { consumer: client.id, indexes: client.held, outcome: SettleOutcome::Requeue };
                    self.stream.apply(self.now, settle, &mut self.gate, &mut effects);
                }
            }
            Step::PageOut => self.stream.page_out(),
            Step::Credit(more) => {
                self.gate.credit += u32::from(more % 16);
                self.stream.apply(self.now, Command::Resume(ConnectionId(1)), &mut self.gate, &mut effects);
            }
            Step::Wait(ms) => self.now = self.now.plus(ms.into()),
        }
        while !self.stream.serve_round(&mut 3, &mut self.gate, &mut effects) {}
        self.asked.extend(self.stream.take_wanted());
        self.deliver(effects);
    }

    fn seal(&mut self) {
        while let Some(chunk) = self.stream.seal(self.now) {
            self.stream.note_written(chunk.end(), chunk.bytes());
            self.log.push(chunk);
        }
        self.stream.drop_old(self.now);
    }

    fn answer(&mut self, which: u8) {
        let Some(at) = usize::from(which).checked_rem(self.asked.len()) else { return };
        let (first, _) = self.stream.offsets();
        let there: Vec<&Arc<Chunk>> =
            self.log.iter().filter(|chunk| chunk.end() <= self.readable && chunk.first() >= first).collect();
        let found = match self.asked.remove(at) {
            Wanted::Chunks { from } => {
                let chunks = there.into_iter().filter(|chunk| chunk.end() > from).take(3).cloned().collect();
                Found::Chunks { from, chunks }
            }
            Wanted::Since { consumer, time, from, to } => {
                let since = there.into_iter().find(|chunk| chunk.time() >= time && chunk.first() >= from);
                Found::Since { consumer, time, offset: since.map_or(to, |chunk| chunk.first()).min(to) }
            }
            Wanted::Start { .. } => unreachable!("nobody asks here"),
        };
        assert_eq!(self.stream.found(found), 0, "nothing is lost");
    }

    fn subscribe(&mut self, spec: OffsetSpec, prefetch: u16, effects: &mut Vec<Effect>) {
        self.next_client += 1;
        let id = ConsumerId { connection: ConnectionId(1), serial: self.next_client, channel: 1 };
        let (first, end) = self.stream.offsets();
        let since = |time: Timestamp| {
            let mut chunks = self.log.iter().filter(|chunk| chunk.first() >= first);
            chunks.find(|chunk| chunk.time() >= time).map_or(end, |chunk| chunk.first())
        };
        let next = match spec {
            OffsetSpec::First => first,
            OffsetSpec::Last => self.log.last().map_or(0, |chunk| chunk.first()),
            OffsetSpec::Next => end,
            OffsetSpec::At(offset) => offset.max(first),
            OffsetSpec::Since(time) => since(Timestamp(time.0 / 1000 * 1000)),
            OffsetSpec::Ago(ms) => since(Timestamp(self.now.0.saturating_sub((ms / 1000 + 1) * 1000))),
        };
        self.clients.push(Client { id, prefetch, next: Some(next), held: Vec::new() });
        let subscription = Subscription {
            consumer: id,
            tag: ConsumerTag::new("c"),
            prefetch,
            no_ack: false,
            exclusive: false,
            priority: 0,
            timeout_ms: None,
            arguments: arguments(spec),
        };
        self.stream.apply(self.now, Command::Subscribe(subscription), &mut self.gate, effects);
    }

    fn deliver(&mut self, effects: Vec<Effect>) {
        let (first, _) = self.stream.offsets();
        for effect in effects {
            let Effect::Deliver(delivery) = effect else { panic!("{effect:?}") };
            let client = self.clients.iter_mut().find(|client| client.id == delivery.consumer).unwrap();
            let offset = delivery.index.0 - 1;
            assert_eq!(number_of(&delivery.message), offset, "each message has its offset");
            assert!(!delivery.redelivered && delivery.is_of_stream);
            let expected = client.next.unwrap();
            assert!(
                offset == expected || expected < first && offset >= expected && offset <= first,
                "{offset} after {expected}"
            );
            client.next = Some(offset + 1);
            client.held.push(delivery.index);
            assert!(client.held.len() <= usize::from(client.prefetch));
        }
    }

    /// All that is wanted is answered, and everybody takes all there is.
    fn drain(&mut self) {
        self.step(&Step::Seal);
        self.gate.credit = u32::MAX / 2;
        for _ in 0..100_000 {
            let (_, end) = self.stream.offsets();
            if self.clients.iter().all(|client| client.next.unwrap() >= end) {
                break;
            }
            self.step(&Step::Credit(0));
            self.step(&Step::Answer(0));
            for client in 0..self.clients.len() {
                self.step(&Step::Settle(client.try_into().unwrap(), 200));
            }
        }
        let (first, end) = self.stream.offsets();
        assert_eq!(end, self.published);
        assert!(first <= end);
        assert!(self.clients.iter().all(|client| client.next.unwrap() >= end), "everybody gets to the end");
        let held: usize = self.clients.iter().map(|client| client.held.len()).sum();
        assert_eq!(self.gate.spent - self.gate.settled, i64::try_from(held).unwrap());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn readers_get_all_from_where_they_begin(
        steps in vec(step(), 1..150),
        limits in prop_oneof![Just((None, None)), Just((Some(160), None)), Just((None, Some(60)))],
    ) {
        let stream = Some(StreamOptions { max_age_ms: limits.1, segment_bytes: 40 });
        let mut world = World::new(QueueOptions { max_length_bytes: limits.0, stream, ..QueueOptions::default() });
        steps.iter().for_each(|step| world.step(step));
        world.drain();
        // The same after a restart.
        let (first, end) = world.stream.offsets();
        let mut pieces: Vec<Piece> = Vec::new();
        for chunk in world.log.iter().filter(|chunk| chunk.first() >= first) {
            pieces.push(Piece { end: chunk.end(), bytes: chunk.bytes(), since: chunk.time() });
        }
        let recovered = RecoveredStream { next: end, first, pieces, ..RecoveredStream::default() };
        world.stream = Stream::recovered(QueueName::new("s"), Arc::clone(&world.options), recovered);
        (world.readable, world.gate) = (end, Limited::default());
        world.asked.clear();
        world.clients.clear();
        for spec in [OffsetSpec::First, OffsetSpec::Last, OffsetSpec::At(end / 2), OffsetSpec::Since(Timestamp(0))] {
            world.step(&Step::Subscribe(spec, 5));
        }
        world.step(&Step::Publish(3));
        world.drain();
    }
}

#[test]
fn what_the_log_has_lost_is_told_and_passed_over() {
    let mut world = World::new(QueueOptions { stream: Some(StreamOptions::default()), ..QueueOptions::default() });
    for _ in 0..3 {
        world.step(&Step::Publish(5));
        world.step(&Step::Seal);
    }
    world.readable = 15;
    world.stream.flushed(15);
    world.stream.page_out();
    assert_eq!(world.stream.memory(), 0);
    world.step(&Step::Subscribe(OffsetSpec::First, 100));
    assert_eq!(world.asked, [Wanted::Chunks { from: 0 }]);
    let mut effects = Vec::new();
    let chunks = vec![Arc::clone(&world.log[1])];
    assert_eq!(world.stream.found(Found::Chunks { from: 0, chunks }), 5);
    world.stream.serve_round(&mut 100, &mut world.gate, &mut effects);
    let offsets: Vec<u64> = effects
        .iter()
        .map(|effect| if let Effect::Deliver(delivery) = effect { delivery.index.0 - 1 } else { panic!("{effect:?}") })
        .collect();
    assert_eq!(offsets, [5, 6, 7, 8, 9]);
}

#[test]
fn a_stream_is_deleted_as_asked() {
    let mut world = World::new(QueueOptions { stream: Some(StreamOptions::default()), ..QueueOptions::default() });
    let delete = |world: &mut World, if_unused, if_empty| {
        let (now, mut effects) = (world.now, Vec::new());
        let reply = world.stream.apply(now, Command::Delete { if_unused, if_empty }, &mut world.gate, &mut effects);
        (reply, effects.len())
    };
    world.step(&Step::Publish(2));
    world.step(&Step::Subscribe(OffsetSpec::Next, 1));
    assert!(matches!(delete(&mut world, true, false), (Reply::InUse, 0)));
    assert!(matches!(delete(&mut world, false, true), (Reply::NotEmpty, 0)));
    assert!(matches!(delete(&mut world, false, false), (Reply::Deleted(2), 1)));
}

/// Clients of the stream protocol.
mod protocol {
    use super::*;
    use crate::model::ids::QueueId;
    use crate::model::stream::{
        Append, Entries, FilterValues, GroupMember, Handle, Progress, ReadRequest, Referred, StreamAnswer, StreamEvent,
        StreamOrder, StreamQuestion, StreamRefusal,
    };

    const PUBLISHER: Handle = Handle { id: 3, serial: 1 };
    const SUBSCRIPTION: Handle = Handle { id: 7, serial: 1 };

    struct Protocol {
        stream: Stream,
        gate: Limited,
        now: Timestamp,
        /// All chunks, as a replica has them.
        log: Vec<Arc<Chunk>>,
    }

    impl Protocol {
        fn new() -> Self {
            let options = QueueOptions { stream: Some(StreamOptions::default()), ..QueueOptions::default() };
            let gate = Limited { credit: 1000, ..Limited::default() };
            Self {
                stream: Stream::new(QueueName::new("s"), Arc::new(options)),
                gate,
                now: Timestamp(1),
                log: Vec::new(),
            }
        }

        fn order(&mut self, connection: u64, order: StreamOrder) -> Vec<(u64, StreamEvent)> {
            let mut effects = Vec::new();
            let by = (ConnectionId(connection), QueueId(9));
            self.stream.order(by, order, self.now, &mut self.gate, &mut effects);
            assert!(effects.is_empty());
            self.told()
        }

        fn told(&mut self) -> Vec<(u64, StreamEvent)> {
            self.stream.take_told().into_iter().map(|(connection, event)| (connection.0, event)).collect()
        }

        fn end_turn(&mut self) -> Vec<(u64, StreamEvent)> {
            self.log.extend(std::iter::from_fn(|| self.stream.seal(self.now)));
            while !self.stream.serve_round(&mut 3, &mut self.gate, &mut Vec::new()) {}
            self.told()
        }

        fn publish(&mut self, reference: Option<&str>, ids: &[u64]) {
            let bytes: Vec<u8> = ids.iter().flat_map(|id| [0, 0, 0, 1, *id as u8]).collect();
            let count = ids.len();
            let values = FilterValues { has_unfiltered: true, ..FilterValues::default() };
            let entries = Entries { bytes: bytes.into(), count: count as u16, messages: count as u32, values };
            let append = Append {
                serial: 1,
                publisher: PUBLISHER,
                reference: reference.map(Arc::from),
                ids: ids.to_vec(),
                entries,
            };
            let told = self.order(1, StreamOrder::Append(append));
            assert_eq!(told, [(1, StreamEvent::Confirmed { serial: 1, publisher: PUBLISHER, ids: ids.to_vec() })]);
        }

        fn subscribe(&mut self, connection: u64, group: Option<GroupMember>, credit: u16) -> Vec<(u64, StreamEvent)> {
            let request = request(connection, group, credit);
            let mut told = self.order(connection, StreamOrder::Subscribe { number: 5, request: Box::new(request) });
            let answer = StreamAnswer::Joined(QueueId(9));
            assert!(matches!(told.remove(0).1, StreamEvent::Placed { from: OffsetSpec::At(_), .. }));
            assert_eq!(told.remove(0), (connection, StreamEvent::Answer { number: 5, answer }));
            told
        }
    }

    fn request(connection: u64, group: Option<GroupMember>, credit: u16) -> ReadRequest {
        ReadRequest {
            subscription: 7,
            consumer: consumer(connection),
            from: OffsetSpec::First,
            credit,
            values: Vec::new(),
            match_unfiltered: false,
            group,
            properties: FieldTable::default().into(),
        }
    }

    fn consumer(connection: u64) -> ConsumerId {
        ConsumerId { connection: ConnectionId(connection), serial: 1, channel: 1 }
    }

    fn chunks(told: &[(u64, StreamEvent)]) -> Vec<(u64, u64, Vec<u8>)> {
        let chunk = |(connection, event): &(u64, StreamEvent)| match event {
            StreamEvent::Chunk { chunk, .. } => {
                let bytes: Vec<u8> = chunk.pieces.iter().flat_map(|piece| piece.to_vec()).collect();
                (*connection, chunk.first, bytes.chunks(5).map(|entry| entry[4]).collect())
            }
            other => panic!("{other:?}"),
        };
        told.iter().map(chunk).collect()
    }

    #[test]
    fn a_filter_is_applied_at_the_end_of_the_turn_to_the_values_of_all_publishes() {
        for wanted in b"abcdefghx".chunks(1) {
            let mut world = Protocol::new();
            for values in [b"fga", b"bch", b"ade"] {
                let values = values.chunks(1).collect();
                let entries = Entries { bytes: vec![0, 0, 0, 1, 7].into(), count: 1, messages: 1, values };
                let append = Append { serial: 1, publisher: PUBLISHER, reference: None, ids: vec![1], entries };
                world.order(1, StreamOrder::Append(append));
            }
            let request = Box::new(ReadRequest { values: vec![wanted.to_vec().into()], ..request(2, None, 0) });
            world.order(2, StreamOrder::Subscribe { number: 1, request });
            world.end_turn();
            assert_eq!(world.order(2, StreamOrder::Credit { consumer: consumer(2), credit: 1 }), []);
            assert_eq!(chunks(&world.end_turn()).len(), usize::from(wanted != b"x"));
        }
    }

    #[test]
    fn chunks_are_delivered_as_long_as_there_is_credit() {
        let mut world = Protocol::new();
        for ids in [[1, 2], [3, 4], [5, 6]] {
            world.publish(None, &ids);
            world.end_turn();
        }
        let told = world.subscribe(2, None, 2);
        assert_eq!(chunks(&told), [(2, 0, vec![1, 2]), (2, 2, vec![3, 4])]);
        let told = world.order(2, StreamOrder::Credit { consumer: consumer(2), credit: 1 });
        assert_eq!(chunks(&told), [(2, 4, vec![5, 6])]);
    }

    /// Three chunks of two messages that only the log has, and one in memory.
    fn with_replica() -> Protocol {
        let mut world = Protocol::new();
        world.gate.has_replica = true;
        for ids in [[1, 2], [3, 4], [5, 6], [7, 8]] {
            world.publish(None, &ids);
            world.end_turn();
        }
        world.stream.flushed(6);
        world.stream.page_out();
        world
    }

    impl Protocol {
        fn referral(&mut self) -> Referral {
            let [(_, referral)] = self.stream.take_referred().try_into().unwrap();
            referral
        }

        fn replica(&self, has: &[usize]) -> VecDeque<Arc<Chunk>> {
            has.iter().map(|at| Arc::clone(&self.log[*at])).collect()
        }

        fn progress(&mut self, progress: Progress) {
            assert_eq!(self.order(2, StreamOrder::Progress { consumer: consumer(2), progress }), []);
        }

        /// The reader's node has these chunks. Where those begin that it delivers.
        fn read_there(&mut self, referral: &Referral, has: &[usize]) -> Vec<u64> {
            let (deliveries, progress) = chunks_for(referral, &mut self.replica(has));
            self.progress(progress);
            deliveries.iter().map(|chunk| chunk.first).collect()
        }

        fn apply(&mut self, command: Command) {
            self.stream.apply(self.now, command, &mut self.gate, &mut Vec::new());
            self.end_turn();
        }
    }

    #[test]
    fn a_reader_that_is_behind_reads_its_own_replica_with_its_credit() {
        let mut world = with_replica();
        assert_eq!(world.subscribe(2, None, 2), []);
        let first = world.referral();
        assert_eq!((first.from, first.to, first.credit), (0, 6, 2));
        assert_eq!(world.order(2, StreamOrder::Credit { consumer: consumer(2), credit: 2 }), []);
        assert_eq!(world.stream.take_referred(), [], "one at a time");
        assert_eq!((world.read_there(&first, &[0, 1, 2, 3]), world.end_turn()), (vec![0, 2], Vec::new()));
        let second = world.referral();
        assert_eq!((second.from, second.credit, world.read_there(&second, &[2, 3])), (4, 2, vec![4]));
        assert_eq!(chunks(&world.end_turn()), [(2, 6, vec![7, 8])]);
        // Nobody has asked for that.
        world.progress(Progress { next: 2, last: 1, deliveries: 1, messages: 2, bytes: 10 });
        assert_eq!((world.stream.lag(), world.stream.tally().delivered, world.stream.take_wanted().count()), (0, 8, 0));
    }

    #[test]
    fn what_a_replica_lacks_is_read_where_the_stream_is() {
        let mut world = with_replica();
        world.subscribe(2, None, 9);
        for (has, got) in [(&[0, 2][..], &[0][..]), (&[2], &[])] {
            let referral = world.referral();
            assert_eq!(world.read_there(&referral, has), got, "nothing is passed over");
            world.end_turn();
        }
        assert_eq!(world.stream.take_wanted().collect::<Vec<_>>(), [Wanted::Chunks { from: 2 }]);
        world.stream.found(Found::Chunks { from: 2, chunks: world.log[1..3].to_vec() });
        assert_eq!(chunks(&world.end_turn()), [(2, 2, vec![3, 4]), (2, 4, vec![5, 6]), (2, 6, vec![7, 8])]);
    }

    #[test]
    fn what_is_referred_counts_against_the_limits_of_a_connection_until_it_is_answered() {
        let (mut world, consumer) = (with_replica(), consumer(2));
        let (tag, arguments) = (ConsumerTag::new("t"), arguments(OffsetSpec::At(1)));
        let (no_ack, exclusive, priority, timeout_ms) = (false, false, 0, None);
        world.gate.credit = 4;
        let subscription =
            Subscription { consumer, tag, prefetch: 5, no_ack, exclusive, priority, timeout_ms, arguments };
        world.apply(Command::Subscribe(subscription));
        let referred = Referred { stream: QueueId(9), name: "s".into(), consumer, referral: world.referral() };
        assert_eq!((referred.referral.credit, world.gate.spent, world.stream.views(|_| true)[0].unacked), (4, 4, 0));
        let indexes = |(deliveries, progress): (Vec<Delivery>, Progress)| {
            (deliveries.iter().map(|delivery| delivery.index.0).collect::<Vec<_>>(), progress)
        };
        let mut replica = world.replica(&[0, 1, 2]);
        let (got, progress) = indexes(messages_for(&referred, &mut replica));
        assert_eq!((got, progress.next, replica.len()), (vec![2, 3, 4, 5], 5, 1), "half a chunk stays");
        let (got, progress) = indexes(messages_for(&referred, &mut world.replica(&[0])));
        world.apply(Command::Cancel(consumer));
        world.progress(progress);
        assert_eq!((got, world.gate.settled), (vec![2], 3));
        world.apply(Command::Settle { consumer, indexes: vec![MessageIndex(2)], outcome: SettleOutcome::Ack });
        assert_eq!((world.gate.settled, world.stream.readers.len()), (4, 0));
    }

    #[test]
    fn a_replica_passes_over_what_a_filter_does_not_want() {
        let world = with_replica();
        for (value, match_unfiltered, wanted) in [("a", false, (0, 0)), ("a", true, (3, 5)), ("", false, (3, 5))] {
            let (values, match_unfiltered) = filter::Filter::new(vec![value.into()], match_unfiltered).unwrap().parts();
            let referral = Referral { from: 1, to: 6, credit: 9, values, match_unfiltered, last_chunk: 0 };
            let (chunks, of_chunks) = chunks_for(&referral, &mut world.replica(&[0, 1, 2, 3]));
            let referred = Referred { stream: QueueId(9), name: "s".into(), consumer: consumer(2), referral };
            let (messages, of_messages) = messages_for(&referred, &mut world.replica(&[0, 1, 2, 3]));
            assert_eq!(((chunks.len(), messages.len()), of_chunks.next, of_messages.next), (wanted, 6, 6));
        }
    }

    #[test]
    fn what_a_publisher_sends_again_is_there_once() {
        let mut world = Protocol::new();
        world.publish(Some("p"), &[1, 2]);
        world.publish(Some("p"), &[2, 3]);
        world.publish(Some("p"), &[1, 3]);
        world.publish(Some("q"), &[1]);
        world.publish(None, &[1]);
        world.end_turn();
        assert_eq!(chunks(&world.subscribe(2, None, 9)), [(2, 0, vec![1, 2, 3, 1, 1])]);
        let question = StreamQuestion::Sequence("p".into());
        let told = world.order(1, StreamOrder::Ask { number: 1, question });
        assert_eq!(told, [(1, StreamEvent::Answer { number: 1, answer: StreamAnswer::Number(3) })]);
        let (tracked, ended) = world.stream.take_tracked();
        assert_eq!((tracked.len(), ended.len()), (2, 0));
    }

    #[test]
    fn offsets_are_kept_under_names() {
        let mut world = Protocol::new();
        let ask = |world: &mut Protocol| {
            let question = StreamQuestion::Offset("a".into());
            world.order(1, StreamOrder::Ask { number: 1, question })
        };
        let answer = |answer| vec![(1, StreamEvent::Answer { number: 1, answer })];
        assert_eq!(ask(&mut world), answer(StreamAnswer::Refused(StreamRefusal::NoOffset)));
        assert_eq!(world.order(1, StreamOrder::StoreOffset { number: 1, reference: "a".into(), offset: 6 }), []);
        assert_eq!(ask(&mut world), answer(StreamAnswer::Number(6)));
    }

    /// As RabbitMQ did it, recorded: three members and a stream that is the second of its super stream.
    #[test]
    fn members_of_a_group_take_turns() {
        let mut world = Protocol::new();
        world.publish(None, &[1]);
        world.end_turn();
        let member = || Some(GroupMember { name: "g".into(), partition: Some(1), joined: Timestamp(0) });
        let activity =
            |connection, is_active| (connection, StreamEvent::Activity { subscription: SUBSCRIPTION, is_active });
        let acknowledged = |connection| StreamOrder::Acknowledged { consumer: consumer(connection), from: None };
        assert_eq!(world.subscribe(1, member(), 5), [activity(1, true)]);
        assert_eq!(chunks(&world.order(1, acknowledged(1))), [(1, 0, vec![1])]);
        // Now there are two, and it is the second one's turn.
        assert_eq!(world.subscribe(2, member(), 5), [activity(1, false)]);
        assert_eq!(world.order(1, acknowledged(1)), [activity(2, true)]);
        world.publish(None, &[2]);
        assert_eq!(world.end_turn(), []);
        let from = Some(OffsetSpec::At(1));
        let told = world.order(2, StreamOrder::Acknowledged { consumer: consumer(2), from });
        assert!(matches!(told[0], (2, StreamEvent::Placed { from: OffsetSpec::At(1), .. })));
        assert_eq!(chunks(&told[1..]), [(2, 1, vec![2])]);
        assert_eq!(world.subscribe(3, member(), 5), []);
        // Who is gone is not asked.
        let down = Command::ConnectionDown(ConnectionId(2));
        world.stream.apply(world.now, down, &mut world.gate, &mut Vec::new());
        assert_eq!(world.told(), [activity(3, true)]);
        world.now = Timestamp(70_000);
        world.stream.apply(world.now, Command::Tick, &mut world.gate, &mut Vec::new());
        assert_eq!(world.told(), [(3, StreamEvent::Overdue { subscription: SUBSCRIPTION }), activity(1, true)]);
        assert_eq!(world.stream.lag(), 0, "nobody is behind as long as it is not their turn");
    }

    #[test]
    fn members_that_come_back_keep_their_turns_unless_they_are_late() {
        use crate::model::stream::{Attachment, ReaderState, Turn};
        let back = |world: &mut Protocol, member: u64, turn| {
            let group = Some(GroupMember { name: "g".into(), partition: None, joined: Timestamp(member) });
            let readers = [(1, ReaderState { turn, ..request(member, group, 5).into() })].into();
            world.order(member, StreamOrder::Resume(Attachment { name: "s".into(), publishers: [].into(), readers }))
        };
        let regroup = |world: &mut Protocol| world.order(2, StreamOrder::Regroup { consumer: consumer(2) });
        let acknowledge = |world: &mut Protocol, member| {
            world.order(member, StreamOrder::Acknowledged { consumer: consumer(member), from: None })
        };
        let activity = |member, is_active| (member, StreamEvent::Activity { subscription: SUBSCRIPTION, is_active });
        let mut world = Protocol::new();
        assert_eq!([back(&mut world, 2, Turn::Waiting), back(&mut world, 3, Turn::Waiting)].concat(), []);
        world.stream.apply(world.now, Command::ConnectionDown(ConnectionId(3)), &mut world.gate, &mut Vec::new());
        assert_eq!([world.told(), back(&mut world, 1, Turn::Active), regroup(&mut world)].concat(), []);

        let mut world = Protocol::new();
        back(&mut world, 2, Turn::Waiting);
        assert_eq!(regroup(&mut world), [activity(2, true)]);
        assert_eq!(back(&mut world, 1, Turn::Active), [activity(1, false)]);
        assert_eq!(acknowledge(&mut world, 2), []);
        assert_eq!(back(&mut world, 3, Turn::Beginning(Timestamp(0))), [], "it answers before it hears the opposite");
        assert_eq!(acknowledge(&mut world, 3), [activity(3, false)]);
        assert_eq!(acknowledge(&mut world, 3), []);
        assert_eq!(acknowledge(&mut world, 1), [activity(2, false)]);
        assert_eq!(acknowledge(&mut world, 2), [activity(1, true)]);
    }

    #[test]
    fn a_reader_that_comes_back_without_an_offset_is_told_one() {
        use crate::model::stream::Attachment;
        for from in [OffsetSpec::Next, OffsetSpec::At(9)] {
            let mut world = Protocol::new();
            world.publish(None, &[1, 2]);
            world.end_turn();
            let readers = [(1, ReadRequest { from, ..request(2, None, 0) }.into())].into();
            let told =
                world.order(2, StreamOrder::Resume(Attachment { name: "s".into(), publishers: [].into(), readers }));
            assert!(matches!(told[..], [(2, StreamEvent::Placed { from: OffsetSpec::At(2), .. })]), "{told:?}");
        }
    }

    #[test]
    fn a_look_at_a_stream_leaves_its_count_of_memory_right() {
        let mut world = Protocol::new();
        world.publish(None, &[1, 2]);
        world.end_turn();
        assert_eq!(world.stream.recent(1).1.len(), 1);
        world.stream.flushed(2);
        world.stream.page_out();
        assert_eq!(world.stream.memory(), 0);
    }

    #[test]
    fn chunks_that_a_filter_turns_down_are_passed_in_several_turns() {
        let mut world = Protocol::new();
        for _ in 0..5000 {
            world.publish(None, &[1]);
            world.end_turn();
        }
        assert!(world.stream.memory() > 5000 * size_of::<Chunk>() as u64, "small chunks count for what they take");
        let request = ReadRequest { values: vec!["a".into()], ..request(2, None, 1) };
        world.order(2, StreamOrder::Subscribe { number: 5, request: Box::new(request) });
        assert!(!world.stream.serve_round(&mut 1000, &mut world.gate, &mut Vec::new()));
        assert_eq!(world.stream.lag(), 4000, "as many as the round has work for");
        assert_eq!((world.end_turn(), world.stream.lag()), (Vec::new(), 0));
    }

    #[test]
    fn both_kinds_of_clients_read_what_the_other_writes() {
        let mut world = Protocol::new();
        world.stream.take(message(0));
        world.publish(None, &[1]);
        world.stream.take(message(2));
        world.end_turn();
        let told = world.subscribe(2, None, 9);
        assert_eq!(told.len(), 3, "each kind has chunks of its own");
        let subscription = Subscription {
            consumer: consumer(3),
            tag: ConsumerTag::new("c"),
            prefetch: 10,
            no_ack: false,
            exclusive: false,
            priority: 0,
            timeout_ms: None,
            arguments: arguments(OffsetSpec::First),
        };
        let mut effects = Vec::new();
        world.stream.apply(world.now, Command::Subscribe(subscription), &mut world.gate, &mut effects);
        assert!(world.stream.serve_round(&mut 100, &mut world.gate, &mut effects));
        assert_eq!(effects.len(), 3);
        assert_eq!(world.stream.recent(0).1.len(), 3);
        assert!(world.stream.memory() > 0);
        world.stream.flushed(3);
        world.stream.page_out();
        assert_eq!(world.stream.memory(), 0, "both forms are counted");
    }
}

/// A stream that has so many messages on the disk, and readers at these offsets who take one at a time.
fn read_at(next: u64, offsets: impl IntoIterator<Item = u64>) -> Stream {
    let mut stream =
        Stream::recovered(QueueName::new("s"), Arc::default(), RecoveredStream { next, ..RecoveredStream::default() });
    let mut world = World::new(QueueOptions::default());
    offsets.into_iter().for_each(|offset| world.subscribe(OffsetSpec::At(offset), 1, &mut Vec::new()));
    stream.readers = world.stream.readers;
    stream
}

#[test]
fn a_stream_goes_on_behind_what_was_dropped_and_never_came() {
    let found = RecoveredStream { next: 5, first: 9, ..RecoveredStream::default() };
    assert_eq!(Stream::recovered(QueueName::new("s"), Arc::default(), found).offsets(), (9, 9));
}

fn large_chunk(offset: u64) -> Arc<Chunk> {
    let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), &vec![0; 1 << 20]);
    Arc::new(Chunk::new(offset, Timestamp(0), Content::Messages(vec![message])))
}

#[test]
fn what_one_reader_finds_lost_does_not_move_another_that_is_before_it() {
    let mut stream = read_at(100, [3, 50]);
    assert_eq!(stream.found(Found::Chunks { from: 50, chunks: vec![large_chunk(52)] }), 2);
    assert!(stream.readers.iter().filter_map(Reader::offset).eq([3, 52]));
}

#[test]
fn an_empty_answer_says_nothing_of_what_has_left_memory_since_the_question() {
    let mut stream = read_at(100, [50]);
    stream.serve_round(&mut 100, &mut Limited { credit: 1, ..Limited::default() }, &mut Vec::new());
    assert_eq!(stream.take_wanted().count(), 1);
    stream.end = 200;
    assert_eq!(stream.found(Found::Chunks { from: 50, chunks: Vec::new() }), 50);
    assert!(stream.readers.iter().filter_map(Reader::offset).eq([100]));
}

#[test]
fn a_gap_in_a_replica_is_no_loss() {
    let mut stream = Stream { is_replica: true, ..read_at(100, [3]) };
    assert_eq!(stream.found(Found::Chunks { from: 3, chunks: vec![large_chunk(52)] }), 0);
    assert!(stream.readers.iter().filter_map(Reader::offset).eq([52]));
}

#[test]
fn more_readers_than_reads_take_turns() {
    let (offsets, mut asked) = ((0..6).map(|reader| reader * 100_000), VecDeque::new());
    let mut stream = read_at(1_000_000, offsets.clone());
    for _ in 0..20 {
        stream.serve_round(&mut 1000, &mut Limited { credit: 100, ..Limited::default() }, &mut Vec::new());
        for reader in stream.readers.iter_mut() {
            if let Pace::Messages { unsettled, .. } = &mut reader.pace {
                *unsettled = 0;
            }
        }
        asked.extend(stream.take_wanted());
        let Some(Wanted::Chunks { from }) = asked.pop_front() else { panic!("they want chunks") };
        let chunk = Chunk::new(from, Timestamp(0), Content::Messages(vec![message(from)]));
        stream.found(Found::Chunks { from, chunks: vec![Arc::new(chunk)] });
    }
    assert!(stream.readers.iter().filter_map(Reader::offset).zip(offsets).all(|(now, before)| now > before + 1));
}

#[test]
fn a_reader_that_stands_still_leaves_memory_to_those_ahead() {
    let mut stream = read_at(100, [0, 30]);
    stream.found(Found::Chunks { from: 0, chunks: (0..33).map(large_chunk).collect() });
    stream.trim_loaded();
    assert!(stream.loaded_memory <= LOADED_BYTES && [0, 30, 32].iter().all(|offset| stream.find(*offset).is_some()));
}

#[test]
fn nothing_is_read_for_readers_that_cannot_take_it() {
    let mut stream = read_at(10_000, [0, 9000]);
    for (credit, reads) in [(0, 0), (1, 2)] {
        stream.serve_round(&mut 100, &mut Limited { credit, ..Limited::default() }, &mut Vec::new());
        assert_eq!(stream.take_wanted().count(), reads);
    }
}

#[test]
fn what_a_filter_turns_down_is_work_of_the_round() {
    let mut stream = read_at(100, [0, 0]);
    stream.readers.iter_mut().for_each(|reader| reader.filter = filter::Filter::new(vec!["a".into()], false));
    let chunk = Chunk::new(0, Timestamp(0), Content::Messages((0..100).map(message).collect()));
    stream.found(Found::Chunks { from: 0, chunks: vec![Arc::new(chunk)] });
    assert!(!stream.serve_round(&mut 100, &mut Limited { credit: 1, ..Limited::default() }, &mut Vec::new()));
    assert!(stream.readers.iter().filter_map(Reader::offset).eq([0, 100]));
}

#[test]
fn readers_whose_connections_take_nothing_are_no_work() {
    let mut stream = read_at(100, [0, 0]);
    let wants_all = || filter::Filter::new(vec!["a".into()], true);
    stream.readers.iter_mut().for_each(|reader| reader.filter = wants_all());
    let chunk = Chunk::new(0, Timestamp(0), Content::Messages((0..100).map(message).collect()));
    stream.found(Found::Chunks { from: 0, chunks: vec![Arc::new(chunk)] });
    let mut left = 100;
    assert!(stream.serve_round(&mut left, &mut Limited::default(), &mut Vec::new()));
    assert_eq!(left, 100);
}

#[test]
fn chunks_in_which_readers_stand_are_the_last_to_go_and_have_a_bound() {
    for (readers, kept) in [(24, 24), (40, 31)] {
        let mut stream = read_at(100, (0..readers).map(|reader| 2 * reader));
        stream.found(Found::Chunks { from: 0, chunks: (0..80).map(large_chunk).collect() });
        stream.trim_loaded();
        assert!(stream.loaded.keys().copied().eq((0..kept).map(|reader| 2 * reader)), "{:?}", stream.loaded.keys());
    }
}

#[test]
fn a_reader_of_amqp_takes_few_of_very_many_small_messages_and_the_chunk_stays() {
    let mut stream = read_at(250_000, [100_000]);
    let packed = Packed { pieces: vec![vec![0; 1_000_000].into()], messages: 250_000, ..Packed::default() };
    let chunks = vec![Arc::new(Chunk::new(0, Timestamp(0), Content::Packed(packed)))];
    stream.found(Found::Chunks { from: 0, chunks });
    let mut effects = Vec::new();
    assert!(stream.serve_round(&mut 100, &mut Limited { credit: 9, ..Limited::default() }, &mut effects));
    assert!(matches!(effects[..], [Effect::Deliver(Delivery { index: MessageIndex(100_001), .. })]));
    assert!((1_000_000..1_100_000).contains(&stream.memory()), "{}", stream.memory());
}

#[test]
fn readers_are_found_by_their_ids_when_others_have_gone() {
    let mut stream = read_at(100, 0..9);
    let ids: Vec<ConsumerId> = stream.readers.iter().map(|reader| reader.id).collect();
    [2, 5, 8, 1].into_iter().for_each(|gone| stream.cancel(ids[gone], Timestamp(0)));
    let offsets: Vec<_> = ids.iter().map(|id| stream.readers[stream.readers.place_of(*id)?].offset()).collect();
    assert_eq!(offsets, [Some(0), None, None, Some(3), Some(4), None, Some(6), Some(7), None]);
    assert!(stream.views(|_| true).iter().map(|view| view.consumer).eq([0, 3, 4, 6, 7].map(|left| ids[left])));
    assert_eq!(stream.counts().consumers, 5);
}

#[test]
fn the_log_looks_for_few_times_at_once_and_not_for_readers_that_have_gone() {
    let mut world = World::new(QueueOptions { stream: Some(StreamOptions::default()), ..QueueOptions::default() });
    [Step::Publish(1), Step::Seal, Step::Flush(255), Step::PageOut].iter().for_each(|step| world.step(step));
    for _ in 0..100 {
        world.step(&Step::Subscribe(OffsetSpec::Since(Timestamp(0)), 1));
        world.step(&Step::Cancel(0));
    }
    world.step(&Step::Subscribe(OffsetSpec::Since(Timestamp(0)), 1));
    assert_eq!(world.asked.len(), SEARCHES_MAX);
    world.drain();
}

#[test]
fn values_that_are_decoded_and_left_out_are_work_of_the_round() {
    // An empty body, and a footer of 16,000 nulls.
    let message = [&b"\0\x53\x75\xa0\0\0\x53\x78\xd0\0\0\x3e\x84\0\0\x3e\x80"[..], &[0x40; 16_000]].concat();
    let entry = [&u32::try_from(message.len()).unwrap().to_be_bytes()[..], &message].concat();
    let packed = Packed { pieces: vec![entry.repeat(2).into()], messages: 2, ..Packed::default() };
    let (mut stream, mut effects) = (read_at(2, [0; 100]), Vec::new());
    stream
        .found(Found::Chunks { from: 0, chunks: vec![Arc::new(Chunk::new(0, Timestamp(0), Content::Packed(packed)))] });
    assert!(!stream.serve_round(&mut 1000, &mut Limited { credit: 100, ..Limited::default() }, &mut effects));
    assert_eq!(effects.len(), 2);
}
