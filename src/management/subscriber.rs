//! Who reads an answer that lasts. Its request was checked once, and what it may see changes.

use axum::http::HeaderMap;

use crate::model::ids::Timestamp;

use super::Management;
use super::call::Call;
use super::identity::{Identity, RequestOrigin};

/// The time from one login to the next, at least, however soon the word of a service ends.
const LOGIN_PAUSE_MS: u64 = 2_000;

/// See the module's documentation.
pub(crate) struct Subscriber {
    pub(crate) identity: Identity,
    /// What it logs in with again, where a service has to say who it is.
    login: Option<(HeaderMap, RequestOrigin)>,
    logged_in_at: Timestamp,
}

impl Subscriber {
    pub(crate) fn of(call: &Call) -> Self {
        let origin = call.peer.map_or(RequestOrigin::LocalSocket, RequestOrigin::Network);
        let login = call.identity.vouched_ms().map(|_| (call.headers.clone(), origin));
        Self { identity: call.identity.clone(), login, logged_in_at: call.management.now() }
    }

    /// Has the permissions of now. Whether it may go on: a service that does not answer has taken nothing away.
    pub(crate) async fn renew(&mut self, management: &Management) -> bool {
        let (topology, now) = (management.broker.topology(), management.now());
        let is_due = self.identity.vouched_ms().is_some_and(|ms| now >= self.logged_in_at.plus(ms.max(LOGIN_PAUSE_MS)));
        let identity = match self.login.as_ref().filter(|_| is_due) {
            Some((headers, origin)) => {
                let identified = management.identify(headers, *origin, &topology).await;
                // After the answer, which may take longer than it holds.
                self.logged_in_at = management.now();
                match identified {
                    Err(failure) if failure.is_unavailable() => return true,
                    identified => identified.ok(),
                }
            }
            None => self.identity.as_of_now(&topology, now),
        };
        identity.map(|identity| self.identity = identity).is_some()
    }
}
