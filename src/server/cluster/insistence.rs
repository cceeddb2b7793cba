//! Clients that a stand-in has turned away, and that come back for the same thing. Libraries with several addresses take the first
//! that lets them in, and would never get to the side that has a leader: so this node lets them in no more for a while.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::model::ids::Timestamp;
use crate::model::names::UserName;

/// How long they are kept away: libraries try again within seconds.
const SHUNNED_MS: u64 = 30_000;
/// Refusals that are remembered, and likewise sources that are kept away. With more, all are forgotten.
const KEPT_MAX: usize = 4096;

/// As much as is known of which application a connection is of.
pub(super) type Source = (IpAddr, Option<UserName>);

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Insistence {
    /// When a source was first told a refusal, by the checksum of its text.
    refused: BTreeMap<(Source, u32), Timestamp>,
    /// Until when.
    shunned: BTreeMap<Source, Timestamp>,
}

impl Insistence {
    /// A connection that began then is closed with this text. Whether its source is shunned from now on.
    pub(super) fn note(&mut self, source: &Source, text: &str, began: Timestamp, now: Timestamp) -> bool {
        if self.refused.len().max(self.shunned.len()) == KEPT_MAX {
            *self = Self::default();
        }
        let first = *self.refused.entry((source.clone(), crc32c::crc32c(text.as_bytes()))).or_insert(now);
        let insists = first < now && first <= began && !self.shuns(source, now);
        if insists {
            self.shunned.insert(source.clone(), now.plus(SHUNNED_MS));
        }
        insists
    }

    pub(super) fn shuns(&self, source: &Source, now: Timestamp) -> bool {
        self.shunned.get(source).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(user: &str) -> Source {
        (IpAddr::from([10, 0, 0, 1]), Some(user.into()))
    }

    #[test]
    fn only_who_comes_back_for_the_same_thing_is_shunned_and_only_for_a_while() {
        let (mut insistence, app) = (Insistence::default(), source("app"));
        let mut note = |source, text, began, now| insistence.note(source, text, Timestamp(began), Timestamp(now));
        assert!(!note(&app, "publish", 0, 10));
        assert!(!note(&app, "publish", 5, 15), "it had not heard of the first");
        assert!(!note(&app, "bind", 20, 30));
        let other = source("other");
        assert!(!note(&other, "publish", 20, 30));
        assert!(note(&app, "publish", 20, 30));
        assert!(insistence.shuns(&app, Timestamp(29 + SHUNNED_MS)) && !insistence.shuns(&other, Timestamp(31)));
        assert!(!insistence.shuns(&app, Timestamp(30 + SHUNNED_MS)));
    }

    #[test]
    fn refusals_take_no_more_room_than_they_have() {
        let mut insistence = Insistence::default();
        for number in 0..3 * KEPT_MAX {
            insistence.note(&source("app"), &number.to_string(), Timestamp(0), Timestamp(1));
            assert!(insistence.refused.len() <= KEPT_MAX);
        }
    }
}
