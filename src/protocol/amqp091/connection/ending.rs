//! The end that a client asks for. It overtakes nothing that was sent before it, but what an alarm holds back: that may last for hours,
//! and a client has to be able to leave.

use super::super::channel::{Channel, Kept};
use super::{Connection, OUTPUT_MAX, Phase, SILENCE_MS, State, connection_close_ok};
use crate::model::front_end::Stage;
use crate::model::ids::Timestamp;
use crate::model::request::Request;

impl Connection {
    /// Has the broker end the connection, if its client has asked for that and nothing has to come first.
    pub(super) fn end_if_drained(&mut self, now: Timestamp, requests: &mut Vec<Request>) {
        if self.state != State::Draining {
            return;
        }
        self.ask_behind_publishes(now, requests);
        let open = || self.channels.values().filter(|channel| channel.phase == Phase::Open);
        if open().any(|channel| self.comes_first(channel)) {
            return;
        }
        let dropped = open().flat_map(|channel| &channel.kept).filter(|kept| kept.is_publish()).count();
        if dropped > 0 {
            self.reason =
                Some(format!("closed by its client during an alarm; publishes that waited and are dropped: {dropped}"));
        }
        self.state = State::Ending;
        self.drop_channels();
        requests.push(Request::CloseConnection);
    }

    /// So that the client hears what is returned or refused of them.
    fn ask_behind_publishes(&mut self, now: Timestamp, requests: &mut Vec<Request>) {
        let unasked = self.channels.values().filter(|channel| channel.has_published && channel.takes_publishes());
        for number in unasked.map(|channel| channel.number()).collect::<Vec<_>>() {
            self.with_channel(number, now, requests, |channel, turn| {
                channel.proceed(turn, None);
                Ok(())
            });
        }
    }

    fn comes_first(&self, channel: &Channel) -> bool {
        let is_handled_soon = |kept: &Kept| !(self.blocked && kept.is_publish());
        // With a full disk the answer may never come.
        channel.kept.front().map_or_else(|| channel.is_waiting() && !self.is_alarmed(), is_handled_soon)
    }

    #[must_use]
    pub fn stage(&self) -> Stage {
        match self.state {
            State::Header | State::Starting | State::LoggingIn | State::Tuning | State::Opening => Stage::Handshake,
            State::OpeningVhost | State::Running | State::Draining | State::Ending => Stage::Open,
            State::Ended | State::Closing | State::Silent | State::Closed => Stage::Over,
        }
    }

    /// The broker has ended it.
    pub(super) fn on_closed(&mut self, now: Timestamp) {
        if self.state == State::Ending {
            self.send(0, &connection_close_ok());
            self.state = State::Ended;
            // Large deliveries in front of it have a second for each MiB.
            let reading_ms = self.output.len().saturating_sub(OUTPUT_MAX) / 1024;
            self.deadline = Some(now.plus(SILENCE_MS + reading_ms as u64));
        }
    }
}
