//! What crosses between nodes comes out as it went in.

use proptest::collection::vec;
use proptest::prelude::*;
use serde_reflection::{Samples, Tracer, TracerConfig};

use super::*;
use crate::model::claim::Claims;
use crate::model::entity::Destination;
use crate::model::exception::ReplyCode;
use crate::model::front_end::FrontEnd;
use crate::model::ids::{ChannelRef, ConnectionId, Timestamp};
use crate::model::message::{Envelope, Properties};
use crate::model::names::UserName;
use crate::model::request::{Ask, Mechanism, PublishRequest, RESUMED, SettleOutcome};
use crate::model::stream;

proptest! {
    #[test]
    fn noise_ends_a_connection_and_nothing_else(noise in vec(any::<u8>(), 0..200), body in 0u8..40) {
        // With a length that is right, so that the rest is looked at.
        let mut frame = vec![u8::try_from(noise.len()).unwrap_or(200).saturating_sub(body), 0, 0, 0, body, 0, 0, 0];
        frame.extend_from_slice(&noise);
        let mut client = RemoteClient::new(&Arc::default());
        client.receive(&frame, Timestamp(0), &mut Vec::new());
        let mut session = RemoteSession::new(ConnectionId(1));
        session.meet(Timestamp(0), &mut Vec::new());
        let _ = session.receive(&frame, Timestamp(0), &mut Vec::new());
    }
}

proptest! {
    #[test]
    fn bodies_cross_a_pipe_whole_and_large_pieces_are_not_copied(
        bodies in vec(vec(prop_oneof![1usize..3, 3995usize..4005, Just(4088usize), Just(40_000usize)], 1..5), 1..5),
        at_once in 1usize..6,
    ) {
        let piece = |(number, length): (u8, &usize)| Bytes::from(vec![number; *length]);
        let bodies: Vec<Vec<Bytes>> = bodies.iter().map(|lengths| (1..).zip(lengths).map(piece).collect()).collect();
        let (mut output, mut frames, mut found) = (Output::default(), Frames::default(), Vec::new());
        let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::parse(&[0, 0]).unwrap(), b"");
        let channel = ChannelRef { connection: ConnectionId(1), serial: 1, number: 1 };
        let publish = PublishRequest { channel, message, mandatory: false, sequence: None, transactional: false };
        let request = Request::Publish(publish);
        bodies.iter().for_each(|body| append(&mut output, &Telling::Request(&request), Some(body)));
        while !output.is_empty() {
            frames.add_pieces(std::iter::from_fn(|| output.take_piece()).take(at_once).collect());
            while let Some(Told::Request(Request::Publish(mut publish))) = frames.next().unwrap() {
                found.push(publish.message.take_large_body().unwrap());
            }
        }
        prop_assert_eq!((found.len(), frames.waiting()), (bodies.len(), 0));
        for (sent, found) in bodies.iter().zip(found) {
            prop_assert!(sent.concat() == found.concat());
            let is_shared = |large: &Bytes| found.iter().any(|piece| piece.as_ptr() == large.as_ptr());
            prop_assert!(sent.iter().filter(|piece| piece.len() >= 4088).all(is_shared));
        }
    }
}

#[test]
fn frames_come_whole_however_they_are_cut() {
    let (mut output, mut bytes) = (Output::default(), Vec::new());
    for number in 0..3 {
        append(&mut output, &Telling::Request(&Request::Sync { number }), None);
    }
    let drained: Result<(), ()> = output.drain(|slices| {
        slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        Ok(slices.iter().map(|slice| slice.len()).sum())
    });
    drained.unwrap();
    for cut in 0..=bytes.len() {
        let (mut frames, mut numbers) = (Frames::default(), Vec::new());
        for part in [&bytes[..cut], &bytes[cut..]] {
            frames.add(part);
            while let Some(told) = frames.next().unwrap() {
                let Told::Request(Request::Sync { number }) = told else { panic!("{told:?}") };
                numbers.push(number);
            }
        }
        assert_eq!(numbers, [0, 1, 2]);
    }
}

/// What was published and not confirmed may be much: the next node that leads gets it as fast as it takes it.
#[test]
fn no_more_waits_for_another_node_than_from_a_client() {
    use crate::model::ids::ChannelRef;
    use crate::model::message::{Envelope, Message, Properties};
    use crate::model::request::PublishRequest;
    const BODY: usize = 100 * 1024;
    let channel = ChannelRef { connection: ConnectionId(1), serial: 1, number: 1 };
    let mut session = RemoteSession::new(ConnectionId(1));
    session.meet(Timestamp(0), &mut Vec::new());
    let mut requests = vec![Request::OpenChannel(channel)];
    requests.extend((1..=100).map(|sequence| {
        let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), &vec![7; BODY]);
        let (mandatory, transactional) = (false, false);
        Request::Publish(PublishRequest { channel, message, mandatory, sequence: Some(sequence), transactional })
    }));
    session.submit(&mut requests, Timestamp(0));
    session.part(&mut Vec::new());
    session.meet(Timestamp(1), &mut Vec::new());
    assert!(session.output().len() < BODY, "nothing is published before everybody has its consumers again");
    let mut answer = Output::default();
    append(&mut answer, &Event::Synced { number: RESUMED }, None);
    answer
        .drain(|slices| session.receive(&slices[0], Timestamp(1), &mut Vec::new()).map(|()| slices[0].len()))
        .unwrap();
    let (mut all, mut pieces) = (0, 0);
    loop {
        let waiting = session.output().len();
        assert!(waiting < 1024 * 1024 + 2 * BODY, "{waiting} bytes wait");
        (all, pieces) = (all + waiting, pieces + 1);
        session.output().drain(|slices| Ok::<_, ()>(slices.iter().map(|slice| slice.len()).sum())).unwrap();
        if !session.can_go_on() {
            break;
        }
        assert!(!session.takes_requests(), "what it had comes first");
        session.go_on(Timestamp(1));
    }
    assert!(all > 100 * BODY && pieces > 5, "{all} bytes in {pieces} pieces");
    assert!(session.takes_requests());
}

#[test]
fn neither_a_removal_is_repeated_nor_a_publish_that_it_has_overtaken() {
    use crate::model::request::{Answer, PublishRequest};
    let channel = ChannelRef { connection: ConnectionId(1), serial: 1, number: 1 };
    let publish = |sequence| {
        let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), b"");
        Request::Publish(PublishRequest {
            channel,
            message,
            mandatory: false,
            sequence: Some(sequence),
            transactional: false,
        })
    };
    let answer = Event::Answer { channel, answer: Answer::Done };
    let confirm = Event::Confirm { channel, first: 1, last: 1, confirmed: true };
    for (heard, is_closed) in [(vec![&confirm], true), (vec![&answer], true), (vec![&answer, &confirm], false)] {
        let (mut session, mut output, mut events) =
            (RemoteSession::new(ConnectionId(1)), Output::default(), Vec::new());
        session.meet(Timestamp(0), &mut events);
        let ask = Ask::DeleteExchange { exchange: "x".into(), if_unused: false };
        session
            .submit(&mut vec![Request::OpenChannel(channel), publish(1), Request::Ask { channel, ask }], Timestamp(0));
        heard.iter().for_each(|event| append(&mut output, *event, None));
        session.receive(&output.take_piece().unwrap(), Timestamp(0), &mut events).unwrap();
        session.submit(&mut vec![publish(2)], Timestamp(0));
        session.part(&mut events);
        session.meet(Timestamp(1), &mut events);
        assert_eq!(matches!(events.last(), Some(Event::ForceClose { .. })), is_closed, "{heard:?}");
    }
}

#[test]
fn a_vhost_that_was_only_asked_for_is_not_among_what_a_client_had() {
    let mut session = RemoteSession::new(ConnectionId(1));
    session.meet(Timestamp(0), &mut Vec::new());
    session.submit(&mut vec![Request::OpenVhost(crate::model::names::VhostName::new("/"))], Timestamp(0));
    session.part(&mut Vec::new());
    session.meet(Timestamp(1), &mut Vec::new());
    let mut answer = Output::default();
    append(&mut answer, &Event::Synced { number: RESUMED }, None);
    session.receive(&answer.take_piece().unwrap(), Timestamp(1), &mut Vec::new()).unwrap();
    let (mut leader, mut requests) = (RemoteClient::new(&Arc::default()), Vec::new());
    while let Some(piece) = session.output().take_piece() {
        leader.receive(&piece, Timestamp(1), &mut requests);
    }
    assert!(matches!(requests[..], [Request::Sync { number: RESUMED }, Request::OpenVhost(_)]), "{requests:?}");
}

#[test]
fn offsets_that_came_during_a_sync_are_asked_for_behind_it() {
    let store = |number| {
        let ask = stream::StreamAsk::StoreOffset { stream: "s".into(), reference: "r".into(), offset: 0 };
        Request::AskOfStreams { number, ask: Box::new(ask) }
    };
    let mut session = RemoteSession::new(ConnectionId(1));
    session.meet(Timestamp(0), &mut Vec::new());
    for numbers in [1..2000, 2000..4000] {
        session.submit(&mut numbers.map(store).collect(), Timestamp(0));
    }
    for number in [1, 2] {
        assert!(session.wants_sync());
        let mut answer = Output::default();
        append(&mut answer, &Event::Synced { number }, None);
        session.receive(&answer.take_piece().unwrap(), Timestamp(0), &mut Vec::new()).unwrap();
    }
    assert!(!session.wants_sync());
}

/// What nodes tell each other in the versions that `server/cluster/hello.rs` names, as types.
const FORMAT: &str = include_str!("format.json");

#[test]
fn nodes_of_two_releases_understand_each_other() {
    let mut tracer = Tracer::new(TracerConfig::default().record_samples_for_structs(true));
    let mut samples = Samples::new();
    let properties = Properties::parse(&[0, 0]).unwrap();
    let message = Message::new(&mut Vec::new(), Envelope::default(), &properties, b"");
    tracer.trace_value(&mut samples, &message).unwrap();
    tracer.trace_type::<Told>(&samples).unwrap();
    tracer.trace_type::<Event>(&samples).unwrap();
    tracer.trace_type::<Claims>(&samples).unwrap();
    // Of what is within others, one variant is seen: each of these has several.
    tracer.trace_type::<Request>(&samples).unwrap();
    tracer.trace_type::<Ask>(&samples).unwrap();
    tracer.trace_type::<Answer>(&samples).unwrap();
    tracer.trace_type::<Mechanism>(&samples).unwrap();
    tracer.trace_type::<ConnectionState>(&samples).unwrap();
    tracer.trace_type::<ReplyCode>(&samples).unwrap();
    tracer.trace_type::<Destination>(&samples).unwrap();
    tracer.trace_type::<stream::StreamAsk>(&samples).unwrap();
    tracer.trace_type::<StreamOrder>(&samples).unwrap();
    tracer.trace_type::<StreamEvent>(&samples).unwrap();
    tracer.trace_type::<stream::StreamAnswer>(&samples).unwrap();
    tracer.trace_type::<stream::StreamQuestion>(&samples).unwrap();
    tracer.trace_type::<stream::StreamRefusal>(&samples).unwrap();
    tracer.trace_type::<stream::OffsetSpec>(&samples).unwrap();
    tracer.trace_type::<stream::Turn>(&samples).unwrap();
    tracer.trace_type::<SettleOutcome>(&samples).unwrap();
    tracer.trace_type::<Result<UserName, String>>(&samples).unwrap();
    let format = serde_json::to_string_pretty(&tracer.registry().unwrap()).unwrap() + "\n";
    // What belongs into the file.
    println!("{format}");
    assert!(
        format == FORMAT,
        "a node of this build and one of the last release would take each other's frames for something else: have this one speak both \
         forms, raise NEWEST in server/cluster/hello.rs, and put the new form, which is above, into format.json"
    );
}

mod replays {
    use super::*;
    use crate::model::request::Answer;

    const CHANNEL: ChannelRef = ChannelRef { connection: ConnectionId(1), serial: 1, number: 1 };

    /// With a transaction that is open since 0.
    fn session() -> RemoteSession {
        let mut session = RemoteSession::new(ConnectionId(1));
        session.meet(Timestamp(0), &mut Vec::new());
        let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), b"");
        let publish =
            PublishRequest { channel: CHANNEL, message, mandatory: false, sequence: Some(1), transactional: true };
        session.submit(&mut vec![Request::OpenChannel(CHANNEL), Request::Publish(publish)], Timestamp(0));
        session
    }

    fn commit(session: &mut RemoteSession, now: u64) {
        let ask = Ask::Commit { settlements: Vec::new() };
        session.submit(&mut vec![Request::Ask { channel: CHANNEL, ask }], Timestamp(now));
    }

    fn hear(session: &mut RemoteSession, event: &Event) {
        let mut said = Output::default();
        append(&mut said, event, None);
        session.receive(&said.take_piece().unwrap(), Timestamp(0), &mut Vec::new()).unwrap();
    }

    /// Whether the publish comes to the next node that leads as one of a transaction, and whether a commit does; none if the
    /// connection is closed.
    fn told_again(session: &mut RemoteSession, now: u64) -> Option<(bool, bool)> {
        let (mut events, mut requests) = (Vec::new(), Vec::new());
        session.part(&mut events);
        session.meet(Timestamp(now), &mut events);
        hear(session, &Event::Synced { number: RESUMED });
        let mut leader = RemoteClient::new(&Arc::default());
        while let Some(piece) = session.output().take_piece() {
            leader.receive(&piece, Timestamp(now), &mut requests);
        }
        let publish = requests.iter().find_map(|it| if let Request::Publish(it) = it { Some(it) } else { None })?;
        Some((publish.transactional, matches!(requests.last(), Some(Request::Ask { .. }))))
    }

    #[test]
    fn a_recover_is_answered_before_the_next_node_delivers_and_is_not_asked_of_it() {
        let (mut session, mut events) = (session(), Vec::new());
        let ask = Ask::Recover { settlements: Vec::new() };
        session.submit(&mut vec![Request::Ask { channel: CHANNEL, ask }], Timestamp(0));
        session.part(&mut events);
        assert!(matches!(events[..], [Event::Answer { channel: CHANNEL, answer: Answer::Done }]), "{events:?}");
        assert_eq!(told_again(&mut session, 0), Some((true, false)));
    }

    #[test]
    fn the_age_of_a_transaction_counts_from_its_commit() {
        let mut session = session();
        assert_eq!(told_again(&mut session, 100_000), Some((true, false)));
        commit(&mut session, 200_000);
        assert_eq!(told_again(&mut session, 201_000), Some((true, true)));
        assert_eq!(told_again(&mut session, 300_000), None);
    }

    #[test]
    fn it_is_not_routed_anew_without_what_its_channel_has_removed_since() {
        let (deletion, purge) =
            (Ask::DeleteExchange { exchange: "x".into(), if_unused: false }, Ask::PurgeQueue { queue: "q".into() });
        for (asks, expected) in
            [(vec![&purge], Some((true, false))), (vec![&deletion], None), (vec![&deletion, &purge], None)]
        {
            let mut session = session();
            for ask in asks.into_iter().cloned() {
                session.submit(&mut vec![Request::Ask { channel: CHANNEL, ask }], Timestamp(0));
                hear(&mut session, &Event::Answer { channel: CHANNEL, answer: Answer::Done });
            }
            assert_eq!(told_again(&mut session, 1), expected);
        }
    }

    #[test]
    fn channels_come_back_side_by_side() {
        let mut session = RemoteSession::new(ConnectionId(1));
        session.meet(Timestamp(0), &mut Vec::new());
        let channels = [1, 2, 3].map(|number| ChannelRef { serial: number.into(), number, ..CHANNEL });
        for channel in channels {
            let ask = Ask::ChannelPrefetch { limit: 1 };
            session.submit(&mut vec![Request::OpenChannel(channel), Request::Ask { channel, ask }], Timestamp(0));
            hear(&mut session, &Event::Answer { channel, answer: Answer::Done });
        }
        session.part(&mut Vec::new());
        session.meet(Timestamp(0), &mut Vec::new());
        let (mut leader, mut requests) = (RemoteClient::new(&Arc::default()), Vec::new());
        for channel in channels.into_iter().rev() {
            while let Some(piece) = session.output().take_piece() {
                leader.receive(&piece, Timestamp(0), &mut requests);
            }
            assert!(matches!(requests[..], [.., Request::Ask { .. }, Request::Ask { .. }, Request::Ask { .. }]));
            hear(&mut session, &Event::Answer { channel, answer: Answer::Done });
        }
        hear(&mut session, &Event::Synced { number: RESUMED });
        assert!(session.is_current());
    }

    #[test]
    fn referrals_of_readers_that_are_gone_do_not_pile_up() {
        use crate::model::ids::{ConsumerId, QueueId};
        use crate::model::stream::{Referral, Referred};
        let mut session = session();
        for serial in 100..1100 {
            let referral =
                Referral { from: 0, to: 1, credit: 1, values: Vec::new(), match_unfiltered: false, last_chunk: 0 };
            let consumer = ConsumerId { connection: CHANNEL.connection, serial, channel: 1 };
            hear(
                &mut session,
                &Event::Referred(Box::new(Referred { stream: QueueId(1), name: "s".into(), consumer, referral })),
            );
        }
        let (mut leader, mut requests) = (RemoteClient::new(&Arc::default()), Vec::new());
        while let Some(piece) = session.output().take_piece() {
            leader.receive(&piece, Timestamp(0), &mut requests);
        }
        assert!(requests.iter().filter(|request| matches!(request, Request::Progress { .. })).count() > 990);
    }

    #[test]
    fn a_node_that_takes_no_answers_is_not_heard() {
        let mut leader = RemoteClient::new(&Arc::default());
        leader.output().append_shared(&vec![0; 16 << 20].into());
        assert!(!leader.wants_input());
        leader.output().take_piece();
        assert!(leader.wants_input());
    }

    #[test]
    fn a_broker_that_tells_no_incarnations_voids_those_from_before() {
        let mut session = session();
        let told = crate::model::request::Incarnations { user: Some(7), newest_queue: None };
        hear(&mut session, &Event::Incarnations(told));
        hear(&mut session, &Event::LoggedIn);
        told_again(&mut session, 1);
        assert_eq!(session.incarnations(), told);
        hear(&mut session, &Event::LoggedIn);
        assert_eq!(session.incarnations().user, None);
    }

    #[test]
    fn what_is_committed_and_not_confirmed_waits_for_no_other_commit() {
        let mut session = session();
        commit(&mut session, 0);
        hear(&mut session, &Event::Answer { channel: CHANNEL, answer: Answer::Done });
        assert_eq!(told_again(&mut session, 1), Some((false, false)));
    }
}

mod receipts {
    use super::*;
    use crate::model::ids::{ConsumerId, MessageIndex, QueueId};
    use crate::model::request::{Answer, ConsumeRequest, Settlement};

    const CHANNEL: ChannelRef = ChannelRef { connection: ConnectionId(1), serial: 1, number: 1 };
    const CONSUMER: ConsumerId = ConsumerId { connection: ConnectionId(1), channel: 1, serial: 2 };
    const NOW: Timestamp = Timestamp(0);

    /// With a consumer that makes no acknowledgements.
    fn session() -> RemoteSession {
        let mut session = RemoteSession::new(ConnectionId(1));
        session.meet(NOW, &mut Vec::new());
        let ask = Ask::Consume(ConsumeRequest {
            consumer: CONSUMER,
            queue: "q".into(),
            tag: "t".into(),
            prefetch: 0,
            no_ack: true,
            exclusive: false,
            arguments: FieldTable::default(),
            resumes: false,
        });
        session.submit(&mut vec![Request::OpenChannel(CHANNEL), Request::Ask { channel: CHANNEL, ask }], NOW);
        let mut said = Output::default();
        append(&mut said, &Event::Answer { channel: CHANNEL, answer: Answer::Done }, None);
        session.receive(&said.take_piece().unwrap(), NOW, &mut Vec::new()).unwrap();
        session
    }

    fn first_acknowledged() -> Vec<Settlement> {
        let (indexes, outcome) = (vec![MessageIndex(1)], SettleOutcome::Ack);
        vec![Settlement { queue: QueueId(1), consumer: CONSUMER, indexes, outcome }]
    }

    /// What the next leader would hear that the client has had.
    fn claimed(session: &RemoteSession) -> Vec<MessageIndex> {
        session
            .claim(1, std::iter::empty())
            .into_iter()
            .flat_map(|claim| claim.held)
            .flat_map(|held| held.indexes)
            .collect()
    }

    #[test]
    fn they_are_told_and_claimed_also_before_the_next_leader_knows_all() {
        let mut session = session();
        session.part(&mut Vec::new());
        session.meet(NOW, &mut Vec::new());
        let before = session.output().len();
        session.send_receipts(first_acknowledged(), NOW);
        assert!(!session.is_current() && session.output().len() > before);
        assert_eq!(claimed(&session), [MessageIndex(1)]);
    }

    #[test]
    fn what_a_commit_settles_is_claimed_whether_that_is_under_way_or_waits() {
        for waits in [false, true] {
            let mut session = session();
            if waits {
                session.part(&mut Vec::new());
            }
            let ask = Ask::Commit { settlements: first_acknowledged() };
            session.submit(&mut vec![Request::Ask { channel: CHANNEL, ask }], NOW);
            assert!(session.has_settled());
            assert_eq!(claimed(&session), [MessageIndex(1)]);
        }
    }
}

#[test]
fn a_transaction_takes_room_only_above_its_limit() {
    let channel = ChannelRef { connection: ConnectionId(1), serial: 1, number: 1 };
    let mut session = RemoteSession::new(ConnectionId(1));
    session.meet(Timestamp(0), &mut Vec::new());
    let message = Message::new(&mut Vec::new(), Envelope::default(), &Properties::default(), &vec![7; 1 << 20]);
    let submit = |session: &mut RemoteSession, request| {
        session.submit(&mut vec![request], Timestamp(0));
        session.output().drain(|slices| Ok::<_, ()>(slices.iter().map(|slice| slice.len()).sum())).unwrap();
    };
    submit(&mut session, Request::OpenChannel(channel));
    for sequence in 1..=40 {
        let (message, sequence) = (message.clone(), Some(sequence));
        let publish = PublishRequest { channel, message, mandatory: false, sequence, transactional: true };
        submit(&mut session, Request::Publish(publish));
        assert_eq!(
            (session.limit_transactions(Some(0)), session.takes_requests()),
            (sequence >= Some(32), sequence < Some(32))
        );
        assert_eq!((session.limit_transactions(None), session.takes_requests()), (sequence >= Some(32), true));
    }
    assert!(!session.limit_transactions(Some(41 << 20)) && session.limit_transactions(Some(40 << 20)));
    session.limit_transactions(None);
    submit(&mut session, Request::Ask { channel, ask: Ask::Rollback });
    assert!(!session.limit_transactions(Some(0)) && session.takes_requests());
}
