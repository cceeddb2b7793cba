//! Who reads an answer that lasts. Its request was checked once, and what it may see changes.

use crate::broker::Credentials;
use crate::model::ids::Timestamp;

use super::Management;
use super::answer::Failure;
use super::call::Call;
use super::identity::{Identity, RequestOrigin, credentials};

/// The time from one login to the next, at least, however soon the word of a service ends.
const LOGIN_PAUSE_MS: u64 = 2_000;
/// So many logins in a row may get no answer: a short outage of the service takes nothing away, and a long one gives nothing for good.
const UNANSWERED_MAX: u8 = 3;

/// See the module's documentation.
pub(crate) struct Subscriber {
    pub(crate) identity: Identity,
    /// What it logs in with again, where a service has to say who it is.
    login: Option<Credentials>,
    logged_in_at: Timestamp,
    /// Logins since the last one that was answered.
    unanswered: u8,
}

impl Subscriber {
    pub(crate) fn of(call: &Call) -> Self {
        let origin = call.peer.map_or(RequestOrigin::LocalSocket, RequestOrigin::Network);
        let login =
            call.identity.vouched_ms().and_then(|_| credentials(&call.headers, origin.address()).ok().flatten());
        Self { identity: call.identity.clone(), login, logged_in_at: call.management.now(), unanswered: 0 }
    }

    /// Has the permissions of now. Whether it may go on.
    pub(crate) async fn renew(&mut self, management: &Management) -> bool {
        let (topology, now) = (management.broker.topology(), management.now());
        let is_due = self.identity.vouched_ms().is_some_and(|ms| now >= self.logged_in_at.plus(ms.max(LOGIN_PAUSE_MS)));
        let identity = match self.login.as_ref().filter(|_| is_due) {
            Some(credentials) => {
                let identified = management.log_in(credentials.clone(), &topology).await;
                // After the answer, which may take longer than it holds.
                self.logged_in_at = management.now();
                if identified.as_ref().is_err_and(Failure::is_unavailable) {
                    self.unanswered += 1;
                    return self.unanswered <= UNANSWERED_MAX;
                }
                self.unanswered = 0;
                identified.ok()
            }
            None => self.identity.as_of_now(&topology, now),
        };
        identity.map(|identity| self.identity = identity).is_some()
    }
}
