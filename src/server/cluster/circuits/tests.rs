//! Two ends of a trunk with clients that write, read and leave as a seed says, on connections that fail at any byte.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::task::Context;

use tokio::io::Interest;

use crate::model::output::Output;
use crate::model::random::Random;
use crate::model::seeds;
use crate::relay::Resend;

use super::*;

const SEEDS: u64 = 200;
const STEPS: usize = 3000;

/// What the checks have to find.
#[derive(Clone, Copy, PartialEq)]
enum Mutation {
    None,
    /// Some bytes of a connection that was replaced are read behind its successor's beginning.
    LateBytes,
    /// A circuit does not get the turn that it has rung for.
    LostBell,
}

#[derive(Default)]
struct Side {
    resend: Resend,
    circuits: Circuits,
    /// Bytes on their way to the other one.
    wire: VecDeque<u8>,
    /// By their circuits' numbers.
    clients: Vec<Client>,
}

/// Each byte that one writes follows from its number and the position.
#[derive(Default)]
struct Client {
    /// None when it has left.
    pipe: Option<Pipe>,
    written: usize,
    read: usize,
    is_shut: bool,
    has_seen_end: bool,
}

fn byte(client: usize, position: usize) -> u8 {
    (position ^ position >> 8 ^ position >> 16).wrapping_add(client.wrapping_mul(89)).to_le_bytes()[0]
}

impl Client {
    fn of(pipe: Pipe) -> Self {
        Self { pipe: Some(pipe), ..Self::default() }
    }

    fn write(&mut self, number: usize, length: usize) {
        let Some(pipe) = self.pipe.as_ref().filter(|_| !self.is_shut) else { return };
        if pipe.poll_ready(Interest::WRITABLE, &Context::from_waker(Waker::noop())).is_ready() {
            let mut output = Output::default();
            output.append(|out| out.extend((self.written..self.written + length).map(|at| byte(number, at))));
            pipe.give(&mut output).unwrap();
            self.written += length;
        }
    }

    fn read(&mut self, number: usize, length: usize) {
        let (Some(pipe), mut buffer) = (&self.pipe, vec![0; length]) else { return };
        match pipe.try_read(&mut buffer) {
            Ok(0) => self.has_seen_end = true,
            Ok(length) => {
                assert!(
                    buffer[..length].iter().copied().eq((self.read..self.read + length).map(|at| byte(number, at)))
                );
                self.read += length;
            }
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
    }
}

#[derive(Default)]
struct World([Side; 2]);

impl World {
    fn connect(&mut self) {
        for side in &mut self.0 {
            side.wire.clear();
            side.resend.begin_connection();
        }
    }

    fn open(&mut self) {
        let (near, far) = Pipe::pair();
        self.0[0].circuits.open(far);
        self.0[0].clients.push(Client::of(near));
    }

    /// Whether a side had something to say.
    fn send(&mut self, from: usize) -> bool {
        self.send_within(from, usize::MAX)
    }

    /// The same where the way has room for so many bytes.
    fn send_within(&mut self, from: usize, room: usize) -> bool {
        let Side { resend, circuits, wire, .. } = &mut self.0[from];
        if let Some(segment) = circuits.next_segment(if resend.has_room() { room } else { 0 }) {
            assert!(segment.len() <= room.max(SEGMENT_MIN));
            resend.send(segment);
        }
        while let Some(piece) = resend.output().take_piece() {
            wire.extend(&piece[..]);
        }
        !wire.is_empty()
    }

    fn receive(&mut self, from: usize, length: usize) {
        let length = length.min(SEGMENT_MAX).min(self.0[from].wire.len());
        let bytes: Vec<u8> = self.0[from].wire.drain(..length).collect();
        let Side { resend, circuits, clients, .. } = &mut self.0[1 - from];
        resend.input()[..length].copy_from_slice(&bytes);
        resend
            .receive(length, |segment| circuits.receive(segment, &mut |pipe| clients.push(Client::of(pipe))))
            .unwrap();
    }

    /// Until nothing more crosses, with those reading all the time for whom `reads` is true.
    fn settle(&mut self, reads: impl Fn(usize) -> bool) {
        loop {
            let mut has_moved = false;
            for from in 0..2 {
                has_moved |= self.send(from);
                self.receive(from, SEGMENT_MAX);
                for (number, client) in self.0[1 - from].clients.iter_mut().enumerate().filter(|it| reads(it.0)) {
                    let before = client.read;
                    client.read(number, 50_000);
                    has_moved |= client.read > before;
                }
            }
            if !has_moved {
                return;
            }
        }
    }

    fn step(&mut self, random: &mut Random, mutation: Mutation) {
        let mut below = |bound: usize| (random.next_bits() % bound as u64) as usize;
        let (side, bits) = (below(2), below(18));
        let (length, number) = (1 + below(1 << bits), below(self.0[side].clients.len().max(1)));
        match (below(200), self.0[side].clients.get_mut(number)) {
            (0..2, _) => self.open(),
            (2..4, _) => {
                let late = std::mem::take(&mut self.0[side].wire);
                self.connect();
                self.0[side].wire.extend(late.iter().filter(|_| mutation == Mutation::LateBytes));
            }
            (4, Some(client)) => client.pipe = None,
            (5, Some(client)) => client.is_shut = client.pipe.as_ref().map(Pipe::shut).is_some(),
            (6, _) if mutation == Mutation::LostBell => self.0[side].circuits.stirred.circuits.lock().clear(),
            (6..10, _) => self.0[side].resend.beat(),
            (10..50, Some(client)) => client.write(number, length),
            (50..80, Some(client)) => client.read(number, length),
            (80..105, _) => _ = self.send(side),
            (105..120, _) => _ = self.send_within(side, length - 1),
            _ => self.receive(side, length),
        }
    }

    fn live(seed: u64, mutation: Mutation) {
        let (mut world, mut random) = (Self::default(), Random::new(seed));
        world.connect();
        (0..STEPS).for_each(|_| world.step(&mut random, mutation));
        // Those that do not read keep nothing from the others.
        for every in [2, 1] {
            world.settle(|number| number % every == 0);
            let pairs = world.0[0].clients.iter().zip(&world.0[1].clients).step_by(every);
            for (reader, writer) in
                pairs.flat_map(|(a, b)| [(a, b), (b, a)]).filter(|(reader, _)| reader.pipe.is_some())
            {
                assert_eq!(reader.read, writer.written, "seed {seed}");
                assert_eq!(reader.has_seen_end, writer.is_shut || writer.pipe.is_none(), "seed {seed}");
            }
        }
        assert_eq!(world.0[0].clients.len(), world.0[1].clients.len(), "seed {seed}");
        world.0.iter_mut().for_each(|side| side.clients.iter_mut().for_each(|client| client.pipe = None));
        world.settle(|_| false);
        for Side { circuits, .. } in &world.0 {
            assert!(circuits.is_empty() && circuits.credit.left(&Unread::default()) == UNREAD_MAX, "seed {seed}");
        }
    }
}

#[test]
fn all_that_is_written_is_read_once_whatever_becomes_of_connections() {
    seeds::run(SEEDS, |seed| World::live(seed, Mutation::None));
}

#[test]
fn bytes_of_an_earlier_connection_and_a_turn_that_is_lost_are_found() {
    for mutation in [Mutation::LateBytes, Mutation::LostBell] {
        assert!((0..SEEDS).any(|seed| std::panic::catch_unwind(|| World::live(seed, mutation)).is_err()));
    }
}

#[test]
fn circuits_that_nobody_reads_stop_their_writers_within_the_credit_and_no_other() {
    const CLIENTS: usize = 100;
    let mut world = World::default();
    world.connect();
    (0..CLIENTS).for_each(|_| world.open());
    for _ in 0..20 {
        world.0[0].clients.iter_mut().enumerate().for_each(|(number, client)| client.write(number, 100_000));
        world.settle(|number| number == CLIENTS - 1);
    }
    assert_eq!(world.0[1].clients[CLIENTS - 1].read, 20 * 100_000);
    let waiting: usize = world.0[1].circuits.all.values().map(|circuit| circuit.untold).sum();
    assert!((4 << 20..(4 << 20) + CLIENTS * (32 << 10)).contains(&waiting), "{waiting}");
}

/// With so many circuits, of which all but the first have that much to say; and what the first gets through with the next segment but one.
fn read_beside(count: usize, of_others: usize, own: usize) -> usize {
    let mut world = World::default();
    world.connect();
    (0..count).for_each(|_| world.open());
    world.settle(|_| true);
    let write = |world: &mut World, number: usize, length| world.0[0].clients[number].write(number, length);
    // One that has much is in line before those that have little, and the other way round.
    let (before, behind) = if own > TURN { (0..1, 1..count) } else { (1..count, 0..1) };
    for numbers in [before, behind] {
        numbers.for_each(|number| write(&mut world, number, if number == 0 { own } else { of_others }));
        world.send(0);
        (0..2).for_each(|_| world.receive(0, SEGMENT_MAX));
    }
    world.0[1].clients[0].read(0, own);
    world.0[1].clients[0].read
}

#[test]
fn one_with_little_to_say_does_not_wait_for_those_with_much_nor_do_these_starve() {
    assert_eq!(read_beside(200, 200_000, TURN), TURN);
    assert!(read_beside(200, TURN, 1 << 20) > SEGMENT_MAX + SEGMENT_MAX / 4);
}

#[test]
fn a_reset_comes_behind_what_has_arrived_and_not_in_place_of_an_end() {
    let mut world = World::default();
    world.connect();
    (0..2).for_each(|_| world.open());
    world.0[0].clients[0].write(0, 3);
    world.0[0].clients[1].pipe = None;
    world.settle(|_| false);
    std::mem::take(&mut world.0[1].circuits).reset();
    let read =
        |number: usize| world.0[1].clients[number].pipe.as_ref().unwrap().try_read(&mut [0; 9]).map_err(|it| it.kind());
    assert_eq!([read(0), read(0), read(1)], [Ok(3), Err(ErrorKind::ConnectionReset), Ok(0)]);
}

#[test]
fn what_no_trunk_says_is_refused() {
    let much = vec![0; UNREAD_MAX + 1];
    for frame in [Frame::Open, Frame::Read(1), Frame::Data(&much)] {
        let mut segment = Vec::new();
        [Frame::Open, frame].iter().for_each(|frame| frame.write(1, &mut segment));
        assert_eq!(Circuits::default().receive(&segment, &mut drop), Err(BadFrame));
    }
}
