//! A connection of the stream protocol as its driver sees it.

use super::Connection;
use crate::model::front_end::{FrontEnd, Stage, Status};
use crate::model::ids::Timestamp;
use crate::model::output::Output;
use crate::model::request::{Event, Request};

impl FrontEnd for Connection {
    fn receive<'a>(&mut self, input: &'a [u8], now: Timestamp, requests: &mut Vec<Request>) -> &'a [u8] {
        self.receive(input, now, requests)
    }

    fn keep_input(&mut self, rest: &[u8]) {
        self.keep_input(rest);
    }

    fn can_go_on(&self) -> bool {
        self.can_go_on()
    }

    fn go_on(&mut self, _: Timestamp, _: &mut Vec<Request>) -> Vec<u8> {
        self.take_held()
    }

    fn handle(&mut self, event: Event, now: Timestamp, _: &mut Vec<Request>) {
        self.handle(event, now);
    }

    fn take_leave(&mut self, event: Event, now: Timestamp, _: &mut Vec<Request>) {
        self.handle(event, now);
    }

    fn flush(&mut self, _: Timestamp, _: &mut Vec<Request>) {
        self.rest();
    }

    fn output(&mut self) -> &mut Output {
        self.output()
    }

    fn note_written(&mut self, bytes: usize) {
        self.note_written(bytes);
    }

    fn return_credit(&mut self, worth: usize, requests: &mut Vec<Request>) {
        self.return_credit(worth, requests);
    }

    fn set_requests_max(&mut self, requests_max: usize) {
        self.set_requests_max(requests_max);
    }

    fn stage(&self) -> Stage {
        self.stage()
    }

    fn status(&self) -> Status {
        self.status()
    }

    fn wants_input(&self) -> bool {
        self.wants_input()
    }

    fn is_alarmed(&self) -> bool {
        self.is_alarmed()
    }

    fn unfinished(&self) -> usize {
        self.unfinished()
    }

    fn note_deaf(&mut self) {
        self.note_deaf();
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.deadline()
    }

    fn tick(&mut self, now: Timestamp) {
        self.tick(now);
    }

    fn connection_name(&self) -> Option<String> {
        self.client_name()
    }

    fn take_reason(&mut self) -> Option<String> {
        self.take_reason()
    }
}
