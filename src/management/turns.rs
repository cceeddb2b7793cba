//! How many costly requests are worked on at once. A list keeps a note of all that it is to show, and the definitions of its moment, until its
//! client has taken it.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::model::names::UserName;

use super::answer::Failure;
use super::by_user::ByUser;
use super::call::Call;

/// How long a request waits for its turn, in milliseconds.
const PATIENCE_MS: u64 = 15_000;

/// What somebody looks at does not wait for downloads.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Extent {
    /// A page, or what one queue, exchange, connection or channel has.
    Part,
    Whole,
    /// Either, for a stream of events. A user has no more of those than turns.
    Followed,
    /// Messages that are taken from a queue, as long as they are few bytes.
    Messages,
    /// Messages, or the bindings on a route, that may be megabytes. Their text is in memory until it is sent.
    Payloads,
    /// Metrics of single objects, for this address: who scrapes need not log in.
    Scrape(Option<IpAddr>),
    /// A policy whose pattern is large when it is compiled.
    Pattern,
}

impl Extent {
    /// For each user: whoever reads slowly holds up nobody else.
    fn at_once(self) -> usize {
        match self {
            Self::Pattern => 1,
            Self::Payloads => 2,
            Self::Part | Self::Whole | Self::Followed | Self::Messages | Self::Scrape(_) => 8,
        }
    }

    /// Why a request has got no turn.
    fn refusal(self, user: &UserName) -> String {
        let (count, seconds) = (self.at_once(), PATIENCE_MS / 1000);
        if self == Self::Pattern {
            return format!(
                "{user} sets one policy with a large pattern at a time, and this one has waited {seconds} s"
            );
        }
        let who = if matches!(self, Self::Scrape(_)) { "an address" } else { user.as_str() };
        format!(
            "{who} is sent {count} such answers at a time, and this one has waited {seconds} s for earlier ones to be read"
        )
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Turns(ByUser<(UserName, Extent), Semaphore>);

/// The turns that a request has, until the last of its answer is sent.
#[derive(Clone, Default)]
pub(crate) struct HeldTurns(Arc<Mutex<Vec<OwnedSemaphorePermit>>>);

/// A request whose turn it is, shared with what makes the rest of its answer.
#[derive(Clone)]
pub(super) struct InTurn(Arc<Call>);

impl Deref for InTurn {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.0
    }
}

impl Turns {
    fn line(&self, of: (UserName, Extent)) -> Arc<Semaphore> {
        self.0.get(&of, || Semaphore::new(of.1.at_once()))
    }
}

impl Call {
    /// Takes the turn of a list. `extent` is what it asks for, unless that is a page.
    ///
    /// # Errors
    ///
    /// As [`Self::take_turn`].
    pub(super) async fn in_turn(mut self, extent: Extent) -> Result<InTurn, Failure> {
        let extent = self.query.get("page").map_or(extent, |_| Extent::Part);
        self.take_turn(if self.is_followed { Extent::Followed } else { extent }).await?;
        Ok(InTurn(Arc::new(self)))
    }

    /// Whether it has got a turn without waiting.
    pub(super) fn take_free_turn(&self, extent: Extent) -> bool {
        let turn = self.management.turns.line((self.identity.acting_user(), extent)).try_acquire_owned();
        turn.map(|turn| self.turns.0.lock().push(turn)).is_ok()
    }

    /// Waits for a turn, and has the definitions of that moment.
    ///
    /// # Errors
    ///
    /// 503 if that takes too long; 401 if the caller may not ask that any more.
    pub(super) async fn take_turn(&mut self, extent: Extent) -> Result<(), Failure> {
        if !self.take_free_turn(extent) {
            // Each in the line would keep those of another moment.
            self.topology = Arc::default();
            self.wait_for_turn(extent).await?;
        }
        self.topology = self.management.broker.topology();
        self.identity =
            self.identity.as_of_now(&self.topology, self.management.now()).ok_or_else(Failure::wrong_credentials)?;
        self.guard.check(&self.identity, &self.names, &self.topology)
    }

    async fn wait_for_turn(&self, extent: Extent) -> Result<(), Failure> {
        let user = self.identity.acting_user();
        let line = self.management.turns.line((user.clone(), extent));
        tokio::select! {
            biased;
            turn = line.acquire_owned() => {
                self.turns.0.lock().push(turn.expect("it is never closed"));
                Ok(())
            }
            () = self.management.node.pause(PATIENCE_MS) => Err(Failure::unavailable(extent.refusal(&user))),
        }
    }
}
