//! Frames of a channel that is not open: only `channel.open` may come, and only while there is room for one more.

use amq_protocol::protocol::{AMQPClass, channel as channel_class};

use super::super::channel::{Channel, no_method};
use super::super::codec::Frame;
use super::super::method;
use super::{CHANNEL_OPEN, Connection};
use crate::model::exception::{Exception, ReplyCode};
use crate::model::ids::{ChannelRef, Timestamp};
use crate::model::request::Request;
use crate::protocol::budget::Charge;

impl Connection {
    pub(super) fn on_unopened(&mut self, number: u16, frame: &Frame<'_>, now: Timestamp, requests: &mut Vec<Request>) {
        let Frame::Method { payload, .. } = *frame else {
            return self.fail(no_method(), (0, 0), now, requests);
        };
        let ids = method::ids(payload);
        if let Err(exception) = method::check(payload) {
            return self.fail(exception, ids, now, requests);
        }
        if ids != CHANNEL_OPEN {
            let exception = Exception::new(ReplyCode::ChannelError, "expected 'channel.open'");
            return self.fail(exception, ids, now, requests);
        }
        let charge = match self.charge_channel() {
            Ok(charge) => charge,
            Err(text) => return self.fail(Exception::not_allowed(text), (0, 0), now, requests),
        };
        let serial = match self.consumers.next_serial() {
            Ok(serial) => serial,
            Err(exception) => return self.fail(exception, ids, now, requests),
        };
        let reference = ChannelRef { connection: self.id, serial, number };
        let record = self.record.open_channel(number);
        self.channels.insert(number, Box::new(Channel::new(reference, self.settings.default_prefetch, record, charge)));
        requests.push(Request::OpenChannel(reference));
        let reply = channel_class::AMQPMethod::OpenOk(channel_class::OpenOk {});
        // The broker's limits may refuse it.
        self.with_channel(number, now, requests, |channel, turn| {
            channel.proceed(turn, Some(AMQPClass::Channel(reply)));
            Ok(())
        });
    }

    /// What one more channel takes, or why there cannot be one.
    fn charge_channel(&self) -> Result<Charge, String> {
        let (open, max) = (self.channels.len(), usize::from(self.tuned.channel_max));
        if max != 0 && open >= max {
            return Err(format!("number of channels opened ({open}) has reached the negotiated channel_max ({max})"));
        }
        self.settings.channel_budget.charge_channel(open).map_err(|max| {
            format!(
                "the channels of this node may take {max} bytes (memory.channels_limit), and this connection has {open}"
            )
        })
    }
}
