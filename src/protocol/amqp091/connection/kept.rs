//! What a connection keeps of its input: frames of channels that wait for an answer or for the end of an alarm, and bytes
//! that came while there was no credit.

use std::mem;

use super::super::channel::{Channel, Kept, take_off};
use super::super::codec::{BodyPiece, Frame};
use super::super::method;
use super::super::read_ahead::{KEPT_MAX, KEPT_MIN};
use super::{Connection, OUTPUT_MAX, Phase, State};
use crate::model::ids::Timestamp;
use crate::model::request::Request;

impl Connection {
    /// Keeps what `receive` has left over, until the broker takes more requests.
    pub fn keep_input(&mut self, rest: &[u8]) {
        self.held.extend_from_slice(rest);
    }

    /// Whether there is something to be done by `go_on` before the socket is read, and it can be done.
    #[must_use]
    pub fn can_go_on(&self) -> bool {
        let has_frames = self.has_frames() && self.output.uncredited() < OUTPUT_MAX;
        has_frames || self.is_secret_due() || !self.held.is_empty() && self.state != State::Header && self.wants_input()
    }

    /// Handles frames that were kept for want of credit, as far as they make requests to be handled at once. Returns input
    /// that was kept and is to be received before any other, once no frames are left; to be called while `can_go_on`.
    pub fn go_on(&mut self, now: Timestamp, requests: &mut Vec<Request>) -> Vec<u8> {
        self.update_secret_if_due(requests);
        self.replay_held_back(now, requests);
        if self.has_frames() || !self.wants_input() { Vec::new() } else { mem::take(&mut self.held) }
    }

    /// Bytes of messages and of a frame that have come in part, and of what has come between the parts of a message and waits.
    #[must_use]
    pub fn unfinished(&self) -> usize {
        self.decoder.gathered() + if self.assembling > 0 { self.assembling + self.kept } else { 0 }
    }

    /// Bytes of messages that cannot be finished during an alarm: the publishes of other channels have taken all the room for what waits.
    /// None if they are less than any blocked client may hold: libraries that mix frames do no wrong.
    #[must_use]
    pub fn stranded(&self) -> usize {
        if self.blocked && self.kept >= self.kept_max() && self.assembling > KEPT_MAX { self.assembling } else { 0 }
    }

    /// The rest of a message is not read for now. During an alarm the client is told that it is blocked, as it would be at its end.
    pub fn note_held_up(&mut self) {
        if self.is_alarmed() && !self.blocked && self.state == State::Running {
            self.block();
        }
    }

    /// Gives back the room that channels have needed once.
    pub fn trim(&mut self) {
        self.channels.values_mut().for_each(|channel| channel.trim());
    }

    /// Bytes of frames above which no more input is taken.
    pub(super) fn kept_max(&self) -> usize {
        if self.permit.is_none() { KEPT_MIN } else { KEPT_MAX }
    }

    /// To be called when what is kept has changed.
    pub(super) fn adjust_permit(&mut self) {
        if self.kept < KEPT_MIN {
            self.permit = None;
        } else if self.permit.is_none() {
            self.permit = self.settings.read_ahead.permit();
        }
    }

    /// Whether frames are held back by something else than an alarm.
    fn has_frames(&self) -> bool {
        let publishes =
            |number| self.channels.get(number).and_then(|channel| channel.kept.front()).is_some_and(Kept::is_publish);
        self.held_back.iter().any(|number| !(self.blocked && publishes(number)))
    }

    /// Handles the frames a channel kept while it waited, until it waits again.
    pub(super) fn replay(&mut self, number: u16, now: Timestamp, requests: &mut Vec<Request>) {
        loop {
            let Some(channel) = self.channels.get_mut(&number) else { return };
            if channel.phase != Phase::Open {
                return self.discard_kept(number, now, requests);
            }
            if channel.is_waiting() {
                return;
            }
            let is_publish = channel.kept.front().is_some_and(Kept::is_publish);
            // A few bytes can ask for a message of any size.
            let is_enough = requests.len() >= self.requests_max || self.output.uncredited() >= OUTPUT_MAX;
            if self.blocked && is_publish || is_enough && !channel.kept.is_empty() {
                return self.hold_back(number);
            }
            let Some(kept) = channel.kept.pop_front() else { return };
            take_off(&mut self.kept, kept.cost());
            channel.kept_others -= usize::from(kept.is_other_method());
            self.adjust_permit();
            self.with_channel(number, now, requests, |channel, turn| channel.frame(turn, &kept.frame(number)));
        }
    }

    /// Takes what a channel that is closing has kept as if it came now: a close among it wants its answer, and a message may go on behind it.
    pub(super) fn discard_kept(&mut self, number: u16, now: Timestamp, requests: &mut Vec<Request>) {
        let Some(channel) = self.channels.get_mut(&number) else { return };
        let all = mem::take(&mut channel.kept);
        channel.kept_others = 0;
        take_off(&mut self.kept, all.iter().map(Kept::cost).sum());
        self.adjust_permit();
        all.iter().for_each(|kept| self.on_closing_channel(number, &kept.frame(number), now, requests));
    }

    pub(super) fn hold_back(&mut self, number: u16) {
        if !self.held_back.contains(&number) {
            self.held_back.push(number);
        }
    }

    pub(super) fn replay_held_back(&mut self, now: Timestamp, requests: &mut Vec<Request>) {
        for number in mem::take(&mut self.held_back) {
            self.replay(number, now, requests);
        }
    }
}

/// Whether a channel that waits for no answer keeps the frame: behind others; of a blocked connection, publishes and what
/// follows one on its channel. Acknowledgements overtake publishes, so that consumers go on; but no other method, such as a rollback.
pub(super) fn keeps(channel: &Channel, frame: &Frame<'_>, blocked: bool) -> bool {
    if !blocked {
        return !channel.kept.is_empty();
    }
    const PUBLISH: (u16, u16) = (60, 40);
    const SETTLEMENTS: [(u16, u16); 3] = [(60, 80), (60, 90), (60, 120)];
    match *frame {
        Frame::Method { payload, .. } if SETTLEMENTS.contains(&method::ids(payload)) => channel.kept_others > 0,
        Frame::Method { payload, .. } => !channel.kept.is_empty() || method::ids(payload) == PUBLISH,
        Frame::Header { .. } | Frame::Body { .. } | Frame::Heartbeat { .. } | Frame::Unknown { .. } => {
            !channel.kept.is_empty()
        }
    }
}

impl Kept {
    pub(super) fn is_publish(&self) -> bool {
        matches!(self, Self::Method(payload) if method::ids(payload) == (60, 40))
    }

    /// Whether it is a method, and no publish.
    pub(super) fn is_other_method(&self) -> bool {
        matches!(self, Self::Method(_)) && !self.is_publish()
    }

    fn frame(&self, number: u16) -> Frame<'_> {
        match self {
            Self::Method(payload) => Frame::Method { channel: number, payload },
            Self::Header(payload) => Frame::Header { channel: number, payload },
            Self::Body { piece, left, end } => {
                let body = BodyPiece { piece, start: false, left: *left, end: *end };
                Frame::Body { channel: number, body }
            }
        }
    }

    pub(super) fn body(body: &BodyPiece<'_>) -> Self {
        Self::Body { piece: body.piece.into(), left: body.left, end: body.end }
    }

    /// Bytes it holds, bookkeeping included.
    pub(super) fn cost(&self) -> usize {
        let (Self::Method(bytes) | Self::Header(bytes) | Self::Body { piece: bytes, .. }) = self;
        bytes.len() + 32
    }
}
