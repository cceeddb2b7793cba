//! Clients that do not read, while memory is short. What waits for their sockets cannot be paged out, so enough of them would keep the
//! alarm going for ever. RabbitMQ closes them whatever memory there is, and with that every consumer that takes its time over a message.

use std::io;
use std::time::Duration;

use crate::model::ids::Timestamp;
use crate::model::output::Output;

use super::clock::Clock;
use super::stream::Stream;

/// How often it is asked whether memory is short, as long as a socket takes nothing.
const LOOK_MS: u64 = 1000;

/// Of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTimeout {
    limit: Option<Duration>,
    /// There while something waits.
    next_look: Option<Timestamp>,
    /// Every look from this one on has found memory short.
    short_since: Option<Timestamp>,
}

impl SendTimeout {
    /// Without a limit nobody is closed.
    pub(super) fn new(limit: Option<Duration>) -> Self {
        Self { limit, next_look: None, short_since: None }
    }

    /// Writes an output as far as it is taken, as [`Stream::send`] does; and finds out whether any is, when that matters.
    pub(super) fn send(&self, stream: &mut Stream, output: &mut Output, clock: Clock) -> io::Result<()> {
        let matters = self.short_since.is_some() && self.next_look.is_some_and(|look| look <= clock.now());
        if matters { stream.send_unasked(output) } else { stream.send(output) }
    }

    /// What waited is gone.
    pub(super) fn note_drained(&mut self) {
        (self.next_look, self.short_since) = (None, None);
    }

    /// Of `before` bytes that waited for the socket, `left` still do.
    ///
    /// # Errors
    ///
    /// It has taken nothing for too long a time of short memory.
    pub(super) fn note_write(
        &mut self,
        (before, left): (usize, usize),
        now: impl FnOnce() -> Timestamp,
        is_memory_short: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        if left < before {
            self.note_drained();
        }
        let Some(limit) = self.limit.filter(|_| left > 0) else { return Ok(()) };
        let now = now();
        if now < *self.next_look.get_or_insert_with(|| now.plus(LOOK_MS)) {
            return Ok(());
        }
        self.next_look = Some(now.plus(LOOK_MS));
        self.short_since = self.short_since.or(Some(now)).filter(|_| is_memory_short());
        if self.short_since.is_some_and(|since| Duration::from_millis(now.0 - since.0) >= limit) {
            return Err(io::Error::other(format!(
                "the client has read nothing in {limit:?} of a memory alarm, and {left} bytes wait for it (memory.send_timeout)"
            )));
        }
        Ok(())
    }

    /// When a write is to be tried again, although the socket has not asked for one.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.next_look
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second in which a client is closed. In each it reads `s`ome or `a`ll, or does not while memory is short (`!`) or ample (`.`).
    fn closed_at(limit: Option<Duration>, seconds: &str) -> Option<usize> {
        let mut timeout = SendTimeout::new(limit);
        seconds.chars().zip(0..).position(|(what, second)| {
            let left = [('s', 9), ('a', 0)].into_iter().find(|it| it.0 == what).map_or(10, |it| it.1);
            let outcome = timeout.note_write((10, left), || Timestamp(second * 1000), || what != '.');
            assert_eq!(timeout.deadline().is_some(), left > 0 && limit.is_some());
            outcome.is_err()
        })
    }

    #[test]
    fn only_the_time_counts_in_which_memory_is_short_and_nothing_is_read() {
        for (seconds, closed) in [
            ("!!!!!!", Some(4)),
            ("..........", None),
            (".......!!!!", Some(10)),
            ("!!!!.!!!.!!!", None),
            ("!!!!s!!!s!!!!", Some(12)),
            ("!!!!a!!!!a", None),
        ] {
            assert_eq!(closed_at(Some(Duration::from_secs(3)), seconds), closed, "{seconds}");
        }
        assert_eq!(closed_at(None, "!!!!!!!!"), None);
    }
}
