//! Conversations with RabbitMQ 4.3, recorded, and what hostile clients may send.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::{Advertised, Connection, StreamSettings};
use crate::model::front_end::Status;
use crate::model::ids::{ConnectionId, QueueId, Timestamp};
use crate::model::names::QueueName;
use crate::model::request::{Event, Request};
use crate::model::statistics::{ConnectionRecord, ConnectionState};
use crate::model::stream::{ChunkDelivery, Handle, StreamAnswer, StreamAsk, StreamEvent, StreamOrder};

const NOW: Timestamp = Timestamp(1000);

fn settings() -> Arc<StreamSettings> {
    Arc::new(StreamSettings {
        frame_max: 1 << 20,
        heartbeat: 60,
        handshake_timeout_ms: 10_000,
        mechanisms: vec!["PLAIN".to_owned(), "AMQPLAIN".to_owned()],
        server_properties: vec![("product".to_owned(), "RabbitMQ".to_owned())],
        advertised: Advertised::default(),
        advertised_tls: Advertised::default(),
        partitions_max: 1000,
        consumer_budget: super::Budget::default(),
        nodes: None,
    })
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

struct Client {
    connection: Connection,
    requests: Vec<Request>,
}

impl Client {
    fn new() -> Self {
        let address = ("localhost".to_owned(), 5552);
        Self { connection: Connection::new(settings(), ConnectionId(1), address, NOW), requests: Vec::new() }
    }

    /// A client that has logged in and opened a vhost.
    fn open() -> Self {
        let mut client = Self::opening();
        client.hears(Event::VhostOpened);
        client.requests.clear();
        client
    }

    /// One that has asked for that.
    fn opening() -> Self {
        let mut client = Self::new();
        client.says("00000043001100010000000100000003000770726f64756374000973747265616d726566000776657273696f6e000131000f636f6e6e656374696f6e5f6e616d65000472656331");
        client.says("000000080012000100000002");
        client.says("0000001f00130001000000030005504c41494e0000000c006775657374006775657374");
        client.hears(Event::LoggedIn);
        client.says("0000000c80140001001000000000003c");
        client.says("0000000e0015000100000004000473726566");
        client
    }

    /// Sends bytes, and returns what comes back.
    fn says(&mut self, hex: &str) -> String {
        self.sends(&bytes(hex))
    }

    fn sends(&mut self, input: &[u8]) -> String {
        self.connection.rest();
        let rest = self.connection.receive(input, NOW, &mut self.requests).to_vec();
        self.connection.keep_input(&rest);
        self.said()
    }

    /// Takes what it has kept, if it wants more.
    fn goes_on(&mut self) -> String {
        self.connection.rest();
        let held = if self.connection.can_go_on() { self.connection.take_held() } else { Vec::new() };
        self.sends(&held)
    }

    fn hears(&mut self, event: Event) -> String {
        self.connection.handle(event, NOW);
        self.said()
    }

    fn told(&mut self, event: StreamEvent) -> String {
        self.hears(Event::Stream(Box::new(event)))
    }

    fn said(&mut self) -> String {
        let mut said = Vec::new();
        let drained: Result<(), ()> = self.connection.output().drain(|slices| {
            slices.iter().for_each(|slice| said.extend_from_slice(slice));
            Ok(slices.iter().map(|slice| slice.len()).sum())
        });
        drained.unwrap();
        said.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The number under which the last request is answered.
    fn asked(&mut self) -> (u32, StreamAsk) {
        let Some(Request::AskOfStreams { number, ask }) = self.requests.pop() else { panic!("{:?}", self.requests) };
        (number, *ask)
    }

    fn answered(&mut self, answer: StreamAnswer) -> String {
        let (number, _) = self.asked();
        self.told(StreamEvent::Answer { number, answer })
    }
}

/// The chunk of the recorded session.
fn recorded_chunk(entries: bytes::Bytes) -> ChunkDelivery {
    ChunkDelivery {
        last_chunk: 0,
        first: 0,
        time: Timestamp(0x0000_01a2_2d2f_a94a),
        count: 3,
        messages: 3,
        checksum: 0x31ee_74b4,
        pieces: vec![entries],
    }
}

#[test]
fn a_session_as_recorded() {
    let mut client = Client::new();
    client.says("00000043001100010000000100000003000770726f64756374000973747265616d726566000776657273696f6e000131000f636f6e6e656374696f6e5f6e616d65000472656331");
    assert_eq!(client.connection.client_name().as_deref(), Some("rec1"));
    assert_eq!(
        client.says("000000080012000100000002"),
        "0000001f801200010000000200010000000200 05504c41494e0008414d51504c41494e".replace(' ', "")
    );
    assert_eq!(client.says("0000001f00130001000000030005504c41494e0000000c006775657374006775657374"), "");
    assert!(matches!(client.requests.pop(), Some(Request::Login { .. })));
    assert_eq!(client.hears(Event::LoggedIn), "0000000a801300010000000300010000000c00140001001000000000003c");
    client.says("0000000c80140001001000000000003c");
    client.says("0000000e0015000100000004000473726566");
    assert!(matches!(client.requests.pop(), Some(Request::OpenVhost(_))));
    assert_eq!(
        client.hears(Event::VhostOpened),
        "000000418015000100000004000100000002000f616476657274697365645f686f737400096c6f63616c686f7374000f616476657274697365645f706f7274000435353532"
    );
    let versions = client.says("00000018001b00010000000500000002000800010001000200010002");
    assert_eq!(
        versions,
        "00000086801b000100000005000100000014000100010001000200010002000500010001000600010001000700010001000900010001000a00010001000b00010001000c00010001000d00010001000e00010001000f00010001001600010001001700010001001800010001001900010001001c00010001001d00010001001e00010001001f00010001"
    );
    client.says("0000004e000d000100000006000372656300000002001471756575652d6c65616465722d6c6f6361746f72000c636c69656e742d6c6f63616c0014696e697469616c2d636c75737465722d73697a65000131");
    assert_eq!(client.answered(StreamAnswer::Done), "0000000a800d0001000000060001");
    client.says("0000001800010001000000070100087772697465722d310003726563");
    assert_eq!(client.answered(StreamAnswer::Joined(QueueId(5))), "0000000a80010001000000070001");
    client.says("000000380002000101000000030000000000000001000000036f6e6500000000000000020000000374776f0000000000000003000000057468726565");
    let Some(Request::OrderOfStream { stream: QueueId(5), order }) = client.requests.pop() else { panic!() };
    let StreamOrder::Append(append) = *order else { panic!("{order:?}") };
    assert_eq!((append.ids.as_slice(), append.reference.as_deref()), (&[1, 2, 3][..], Some("writer-1")));
    assert_eq!(
        client.told(StreamEvent::Confirmed { serial: 1, publisher: append.publisher, ids: append.ids }),
        "00000021000300010100000003000000000000000100000000000000020000000000000003"
    );
    client.says("0000001200070001000000080700037265630001000a");
    assert_eq!(client.answered(StreamAnswer::Joined(QueueId(5))), "0000000a80070001000000080001");
    let chunk = recorded_chunk(append.entries.bytes);
    // RabbitMQ says besides how long the trailer is that it leaves out.
    assert_eq!(
        client.told(StreamEvent::Chunk { subscription: Handle { id: 7, serial: 1 }, cost: chunk.cost(), chunk }),
        "0000004c00080001075000000300000003000001a22d2fa94a0000000000000001000000000000000031ee74b4000000170000000000000000000000036f6e650000000374776f000000057468726565"
    );
    client.says("0000000700090001070001");
    let credit = client.requests.pop();
    assert!(
        matches!(credit, Some(Request::OrderOfStream { order, .. }) if matches!(*order, StreamOrder::Credit { credit: 1, .. }))
    );
    client.says("00000016000a0001000361707000037265630000000000000002");
    assert!(matches!(client.asked().1, StreamAsk::StoreOffset { offset: 2, .. }));
    client.says("00000012000b00010000000900036170700003726563");
    assert_eq!(client.answered(StreamAnswer::Number(2)), "00000012800b00010000000900010000000000000002");
    client.says("00000017000f00010000000b00000002000372656300046e6f7065");
    let found = vec![
        (QueueName::new("rec"), None),
        (QueueName::new("nope"), Some(crate::model::stream::StreamRefusal::NoStream)),
    ];
    assert_eq!(
        client.answered(StreamAnswer::Found(found)),
        "0000003c800f00010000000b00000001000000096c6f63616c686f7374000015b0000000020003726563000100000000000000046e6f70650002ffff00000000"
    );
    assert_eq!(client.says("00000009000c00010000000d07"), "");
    assert_eq!(client.answered(StreamAnswer::Done), "0000000a800c00010000000d0001");
    assert_eq!(client.says("00000009000600010000000e01"), "0000000a800600010000000e0001");
    assert_eq!(client.says("0000000e0016000100000010000100024f4b"), "0000000a80160001000000100001");
    assert_eq!(client.connection.status(), Status::Closed);
}

#[test]
fn refusals_as_recorded() {
    let mut client = Client::open();
    assert_eq!(client.says("0000000700090001090001"), "0000000780090001000409", "credit for no subscription");
    assert_eq!(
        client.says("00000016000200014d0000000100000000000000050000000178"),
        "00000013000400014d0000000100000000000000050012"
    );
    assert_eq!(client.says("0000000400170001"), "", "a heartbeat");
    let gone = StreamEvent::Gone { stream: QueueName::new("v2"), id: QueueId(5) };
    assert_eq!(client.told(gone), "0000000a00100001000600027632");
    // A command that there is not, and one that only the server sends.
    for frame in ["00000008006300010000000a", "0000000400080001"] {
        let mut client = Client::open();
        assert_eq!(client.says(frame), "0000001900160001 00000001000d000d756e6b6e6f776e206672616d65".replace(' ', ""));
        assert_eq!(client.connection.status(), Status::Open);
        client.says("0000000a8016000100000001 0001".replace(' ', "").as_str());
        assert_eq!(client.connection.status(), Status::Closed);
    }
    assert!(client.says("7fffffff0002").contains("6672616d6520746f6f206c61726765"), "frame too large");
}

const DECLARE_PUBLISHER: &str = "0000001800010001000000070100087772697465722d310003726563";
const PUBLISH: &str = "000000180002000101000000010000000000000001000000036f6e65";

#[test]
fn commands_are_carried_out_one_after_the_other() {
    let mut client = Client::open();
    assert_eq!(client.says(&format!("{DECLARE_PUBLISHER}{PUBLISH}")), "");
    assert_eq!(client.requests.len(), 1, "the publish waits for its publisher");
    assert_eq!(client.answered(StreamAnswer::Joined(QueueId(5))), "0000000a80010001000000070001");
    assert_eq!(client.goes_on(), "");
    assert!(matches!(client.requests.pop(), Some(Request::OrderOfStream { stream: QueueId(5), .. })));
}

#[test]
fn an_alarm_holds_up_publishes_and_what_comes_behind_them() {
    // Whole, and in two reads that part anywhere.
    for cut in (0..PUBLISH.len()).step_by(2) {
        let mut client = Client::open();
        client.says(DECLARE_PUBLISHER);
        client.answered(StreamAnswer::Joined(QueueId(5)));
        client.hears(Event::Blocked { reason: "low on disk".into() });
        assert_eq!(client.says("0000000700090001090001"), "0000000780090001000409", "others are answered");
        client.says(&PUBLISH[..cut]);
        client.says(&PUBLISH[cut..]);
        assert!(client.requests.is_empty() && !client.connection.wants_input(), "{cut}");
        client.hears(Event::Unblocked);
        client.goes_on();
        assert!(matches!(client.requests.pop(), Some(Request::OrderOfStream { stream: QueueId(5), .. })));
    }
}

#[test]
fn a_publisher_that_an_alarm_holds_up_is_shown_so_and_written_to_lest_it_has_left() {
    let (mut client, record) = (Client::open(), Arc::new(ConnectionRecord::default()));
    client.connection = client.connection.with_record(&record);
    let state = || record.facts.lock().state;
    client.says(DECLARE_PUBLISHER);
    client.answered(StreamAnswer::Joined(QueueId(5)));
    client.hears(Event::Blocked { reason: "low on disk".into() });
    client.says(PUBLISH);
    assert_eq!(state(), ConnectionState::Blocked);
    for ms in [2000, 4000] {
        assert_eq!(client.connection.deadline(), Some(NOW.plus(ms)));
        client.connection.tick(NOW.plus(ms));
        assert_eq!(client.goes_on(), "0000000400170001");
    }
    client.hears(Event::Unblocked);
    assert_eq!(state(), ConnectionState::Running);
    assert!(client.connection.deadline() > Some(NOW.plus(6000)));
}

#[test]
fn nobody_gets_in_without_a_login() {
    for frame in
        ["0000000e0015000100000004000473726566", "00000013000d0001000000060003726563000000000000", "414d515000000901"]
    {
        let mut client = Client::new();
        assert_eq!(client.says(frame), "");
        assert_eq!(client.connection.status(), Status::Closed);
        assert!(client.requests.is_empty());
    }
    let mut client = Client::new();
    client.says("0000001f00130001000000030005504c41494e0000000c006775657374006775657374");
    assert_eq!(client.hears(Event::LoginRefused), "");
    assert_eq!(client.connection.deadline(), Some(NOW.plus(3000)), "who guesses waits");
    client.connection.tick(NOW.plus(3000));
    assert_eq!(client.said(), "0000000a80130001000000030008");
    assert_eq!(client.connection.status(), Status::Closed);
}

proptest! {
    /// However frames are cut, the same comes of them.
    #[test]
    fn frames_come_in_pieces(cuts in vec(1usize..40, 0..12)) {
        let all = bytes("0000000700090001090001 00000016000200014d0000000100000000000000050000000178 0000000400170001 0000000700090001080001".replace(' ', "").as_str());
        let whole = Client::open().sends(&all);
        let mut client = Client::open();
        let (mut said, mut rest) = (String::new(), &all[..]);
        for cut in cuts {
            let (now, later) = rest.split_at(cut.min(rest.len()));
            said += &client.sends(now);
            rest = later;
        }
        said += &client.sends(rest);
        prop_assert_eq!(said, whole);
    }

    #[test]
    fn noise_closes_a_connection_and_nothing_else(key in 0u16..40, version in 0u16..3, noise in vec(any::<u8>(), 0..80)) {
        let mut frame = (u32::try_from(noise.len()).unwrap() + 4).to_be_bytes().to_vec();
        frame.extend_from_slice(&key.to_be_bytes());
        frame.extend_from_slice(&version.to_be_bytes());
        frame.extend_from_slice(&noise);
        for mut client in [Client::new(), Client::open()] {
            client.sends(&frame);
            client.sends(&frame);
        }
    }
}

#[test]
fn nothing_is_delivered_to_a_subscription_that_is_not_there() {
    let (time, pieces) = (NOW, vec![vec![0, 0, 0, 1, 7].into()]);
    let chunk = ChunkDelivery { first: 0, last_chunk: 0, time, count: 1, messages: 1, checksum: 0, pieces };
    let (mut client, cost) = (Client::open(), chunk.cost());
    let hears = |client: &mut Client, serial| {
        let said =
            client.told(StreamEvent::Chunk { subscription: Handle { id: 7, serial }, chunk: chunk.clone(), cost });
        client.connection.return_credit(1, &mut client.requests);
        assert!(matches!(client.requests.pop(), Some(Request::DeliveriesSent { bytes }) if bytes == cost));
        !said.is_empty()
    };
    assert!(!hears(&mut client, 1));
    // Nor to the next one with its number.
    for _ in 0..2 {
        client.says("00000009000c00010000000907");
        client.says("0000001200070001000000080700037265630001000a");
        client.answered(StreamAnswer::Joined(QueueId(5)));
    }
    assert!(!hears(&mut client, 1) && hears(&mut client, 2));
}

#[test]
fn a_publisher_gets_no_confirms_of_the_one_that_had_its_number() {
    let mut client = Client::open();
    client.says(DECLARE_PUBLISHER);
    client.answered(StreamAnswer::Joined(QueueId(5)));
    client.says(PUBLISH);
    let Some(Request::OrderOfStream { order, .. }) = client.requests.pop() else { panic!() };
    let StreamOrder::Append(append) = *order else { panic!("{order:?}") };
    let confirmed = || StreamEvent::Confirmed { serial: 1, publisher: append.publisher, ids: append.ids.clone() };
    client.told(StreamEvent::Gone { stream: QueueName::new("rec"), id: QueueId(5) });
    assert_ne!(client.told(confirmed()), "", "the client may want to know");
    client.says(DECLARE_PUBLISHER);
    assert_eq!(client.told(confirmed()), "");
    client.answered(StreamAnswer::Joined(QueueId(5)));
    assert_eq!(client.told(confirmed()), "");
}

#[test]
fn a_publish_that_was_let_in_before_an_alarm_is_finished() {
    let mut client = Client::open();
    client.says(DECLARE_PUBLISHER);
    client.answered(StreamAnswer::Joined(QueueId(5)));
    client.says(&PUBLISH[..20]);
    client.hears(Event::Blocked { reason: "low on memory".into() });
    client.says(&PUBLISH[20..]);
    assert!(matches!(client.requests.pop(), Some(Request::OrderOfStream { stream: QueueId(5), .. })));
}

#[test]
fn an_end_is_answered_when_what_was_written_before_is_there() {
    const STORE_OFFSET: &str = "00000016000a0001000361707000037265630000000000000002";
    for (written, end, answer, status) in [
        (PUBLISH, "00000009000600010000000901", "0000000a80060001000000090001", Status::Open),
        (STORE_OFFSET, "0000000e0016000100000010000100024f4b", "0000000a80160001000000100001", Status::Closed),
    ] {
        let mut client = Client::open();
        client.says(DECLARE_PUBLISHER);
        client.answered(StreamAnswer::Joined(QueueId(5)));
        assert_eq!(client.says(&format!("{written}{end}")), "");
        let (number, StreamAsk::Flush) = client.asked() else { panic!("it does not wait") };
        assert_eq!(client.told(StreamEvent::Answer { number, answer: StreamAnswer::Done }), answer);
        assert_eq!(client.connection.status(), status);
    }
}

#[test]
fn logins_that_are_repeated_at_once_are_answered_one_after_the_other() {
    let mut client = Client::open();
    let login =
        |number: u8| format!("0000001f00130001000000{number:02x}0005504c41494e0000000c006775657374006775657374");
    assert_eq!(client.says(&(login(5) + &login(6))), "");
    for number in [5, 6] {
        assert_eq!(client.goes_on(), "");
        assert!(matches!(std::mem::take(&mut client.requests)[..], [Request::UpdateSecret(_)]));
        assert_eq!(client.hears(Event::SecretUpdated), format!("0000000a80130001000000{number:02x}0001"));
    }
}

#[test]
fn a_connection_that_was_closed_is_not_opened_by_an_answer_on_its_way() {
    let mut client = Client::opening();
    client.hears(Event::ForceClose { text: "closed by an operator".into() });
    assert_eq!(client.hears(Event::VhostOpened), "");
}
