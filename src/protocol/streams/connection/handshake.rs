//! Greeting, login, tuning and the opening of a virtual host; and a login that is repeated.

use std::sync::Arc;

use super::super::wire::{Fields, RESPONSE, code, key, put_count, put_map, put_string};
use super::{Connection, State, table_of};
use crate::model::ids::Timestamp;
use crate::model::names::VhostName;
use crate::model::request::{Mechanism, Request};
use crate::model::statistics::ConnectionState;
use crate::protocol::heartbeats::Heartbeats;
use crate::protocol::login;

impl Connection {
    /// Before anybody has logged in. None ends the connection, as everywhere below.
    pub(super) fn greet(
        &mut self,
        (key, version): (u16, u16),
        mut fields: Fields<'_>,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        let correlation = fields.long()?;
        match (key, version) {
            (key::PEER_PROPERTIES, 1) => {
                let properties = fields.map()?;
                if let Some((_, name)) = properties.iter().rfind(|(key, _)| *key == "connection_name") {
                    self.client_name = Some((*name).to_owned());
                }
                self.record.facts.lock().client_properties = table_of(&properties);
                let settings = Arc::clone(&self.settings);
                let own: Vec<(&str, &str)> =
                    settings.server_properties.iter().map(|(name, value)| (&**name, &**value)).collect();
                self.respond((key, correlation), code::OK, |out| put_map(out, &own));
            }
            (key::SASL_HANDSHAKE, 1) => {
                let mechanisms: Vec<String> = self.mechanisms().into_iter().map(str::to_owned).collect();
                self.respond((key, correlation), code::OK, |out| {
                    put_count(out, mechanisms.len());
                    mechanisms.iter().for_each(|mechanism| put_string(out, mechanism));
                });
            }
            (key::SASL_AUTHENTICATE, 1) => {
                let (mechanism, response) = (fields.string()?, fields.bytes()?);
                if !self.mechanisms().contains(&mechanism) {
                    self.respond((key, correlation), code::NO_MECHANISM, |_| {});
                    self.reason = Some(format!("unknown authentication mechanism '{mechanism}'"));
                    self.state = State::Closed;
                    return Some(());
                }
                let parsed = login::parse(mechanism, &self.mechanisms(), response, self.external.as_ref()).ok()?;
                if let Mechanism::Password { user, .. } = &parsed {
                    self.user = Some(user.clone());
                }
                mechanism.clone_into(&mut self.mechanism);
                self.record.facts.lock().mechanism.clone_from(&self.mechanism);
                self.awaited = (key, correlation);
                self.state = State::LoggingIn;
                requests.push(Request::Login { mechanism: parsed });
            }
            _ => return None,
        }
        Some(())
    }

    fn mechanisms(&self) -> Vec<&str> {
        let offered = self.settings.mechanisms.iter().map(String::as_str);
        offered.filter(|mechanism| *mechanism != "EXTERNAL" || self.external.is_some()).collect()
    }

    pub(super) fn tuned(&mut self, key: u16, mut fields: Fields<'_>, now: Timestamp) -> Option<()> {
        if key & !RESPONSE != key::TUNE {
            return None;
        }
        let (frame_max, heartbeat) = (fields.long()?, fields.long()?);
        // 0 is no limit.
        let limit = |max: u32| if max == 0 { u32::MAX } else { max };
        self.frame_max = limit(frame_max).min(limit(self.settings.frame_max));
        self.heartbeats = Heartbeats::every(u64::from(heartbeat) * 1000, now);
        let mut facts = self.record.facts.lock();
        (facts.frame_max, facts.heartbeat) = (self.frame_max, u16::try_from(heartbeat).unwrap_or(u16::MAX));
        facts.state = ConnectionState::Opening;
        drop(facts);
        self.state = State::Opening;
        Some(())
    }

    pub(super) fn open(
        &mut self,
        (key, version): (u16, u16),
        mut fields: Fields<'_>,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        if (key, version) != (key::OPEN, 1) {
            return None;
        }
        self.awaited = (key, fields.long()?);
        requests.push(Request::OpenVhost(VhostName::new(fields.string()?)));
        self.state = State::OpeningVhost;
        Some(())
    }

    pub(super) fn authenticate_again(
        &mut self,
        command: (u16, u32),
        mut fields: Fields<'_>,
        now: Timestamp,
        requests: &mut Vec<Request>,
    ) -> Option<()> {
        let (mechanism, response) = (fields.string()?, fields.bytes()?);
        // All its publishers and subscriptions are checked again.
        (self.awaited, self.is_tired) = (command, true);
        if mechanism != self.mechanism {
            self.refuse_slowly(code::OTHER_MECHANISM, "another mechanism than before", now);
            return Some(());
        }
        match login::parse(mechanism, &self.mechanisms(), response, self.external.as_ref()).ok()? {
            Mechanism::Password { user, password, .. } if self.user.as_ref() == Some(&user) => {
                self.is_renewing = true;
                requests.push(Request::UpdateSecret(password));
                self.check_again(requests);
            }
            Mechanism::Password { .. } => {
                self.respond(command, code::OTHER_USER, |_| {});
                self.state = State::Closed;
            }
            Mechanism::Anonymous | Mechanism::Known { .. } | Mechanism::External { .. } => {
                self.respond(command, code::OK, |_| {});
                self.check_again(requests);
            }
        }
        Some(())
    }
}
