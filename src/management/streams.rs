//! Who follows answers of the API: a bounded number in all and of each user, each with a share of the time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Management;

const STREAMS_MAX: usize = 64;
const STREAMS_OF_USER_MAX: usize = 8;
/// Batches come this often at most, in milliseconds.
const BATCH_MS: u64 = 1_000;
/// All streams together take one part in so many of the time of one processor.
const SHARE: u64 = 10;
/// Batches of a stream of which one may take far longer than the one before it, and is not paid for.
const FORGIVING: u32 = 16;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Streams {
    by_user: Mutex<BTreeMap<String, usize>>,
}

/// The place of a stream, given back when it ends.
pub(super) struct Place {
    management: Arc<Management>,
    user: String,
}

/// What the batches of one stream cost. A thread that had no processor for a moment is not to cost its reader minutes, and topics that are cheap
/// and dear in turns are not to be free.
#[derive(Debug, Default)]
pub(super) struct Cost {
    before_ms: u64,
    /// Batches until another one is forgiven.
    owed: u32,
}

impl Cost {
    /// The milliseconds that count of a batch that took so many.
    pub(super) fn of(&mut self, took_ms: u64) -> u64 {
        let before_ms = std::mem::replace(&mut self.before_ms, took_ms);
        self.owed = self.owed.saturating_sub(1);
        if self.owed > 0 || took_ms <= (2 * before_ms).max(BATCH_MS / SHARE) {
            return took_ms;
        }
        self.owed = FORGIVING;
        before_ms
    }
}

impl Streams {
    fn enter(&self, user: &str) -> Result<(), String> {
        let mut by_user = self.by_user.lock();
        if by_user.values().sum::<usize>() >= STREAMS_MAX {
            return Err(format!("there are {STREAMS_MAX} streams of events already"));
        }
        let own = by_user.entry(user.to_owned()).or_default();
        if *own >= STREAMS_OF_USER_MAX {
            return Err(format!("{user} has {STREAMS_OF_USER_MAX} streams of events already"));
        }
        *own += 1;
        Ok(())
    }

    fn leave(&self, user: &str) {
        let mut by_user = self.by_user.lock();
        if let Some(own) = by_user.get_mut(user) {
            *own -= 1;
            if *own == 0 {
                by_user.remove(user);
            }
        }
    }

    /// Milliseconds until the next batch of a stream whose last one took so long to make.
    pub(super) fn pause_ms(&self, took_ms: u64) -> u64 {
        let streams = self.by_user.lock().values().sum::<usize>() as u64;
        (took_ms * SHARE * streams.max(1)).max(BATCH_MS)
    }
}

impl Place {
    /// A place for another stream of this user. Why there is none, else.
    pub(super) fn take(management: &Arc<Management>, user: &str) -> Result<Self, String> {
        management.streams.enter(user)?;
        Ok(Self { management: Arc::clone(management), user: user.to_owned() })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.management.streams.leave(&self.user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_batch_in_sixteen_may_be_slow_for_nothing() {
        let counted = |took: &[u64]| {
            let mut cost = Cost::default();
            took.iter().map(|ms| cost.of(*ms)).collect::<Vec<_>>()
        };
        assert_eq!(counted(&[5, 20, 3000, 5]), [5, 20, 20, 5]);
        assert_eq!(counted(&[900, 900, 900]), [0, 900, 900]);
        assert_eq!(counted(&[0, 900].repeat(16)).iter().sum::<u64>(), 14 * 900);
    }

    #[test]
    fn places_are_few_and_come_back() {
        let streams = Streams::default();
        (0..STREAMS_OF_USER_MAX).for_each(|_| streams.enter("ann").unwrap());
        assert_eq!(streams.enter("ann").unwrap_err(), "ann has 8 streams of events already");
        for number in STREAMS_OF_USER_MAX..STREAMS_MAX {
            streams.enter(&format!("user {number}")).unwrap();
        }
        assert_eq!(streams.enter("bob").unwrap_err(), "there are 64 streams of events already");
        assert_eq!((streams.pause_ms(0), streams.pause_ms(10)), (BATCH_MS, 6_400));
        streams.leave("ann");
        streams.enter("bob").unwrap();
        streams.leave("bob");
        assert!(!streams.by_user.lock().contains_key("bob"));
    }
}
