//! Clients that do not read, or stop in the middle of a message, while memory is short. Neither what waits for their sockets nor what
//! they have begun can be paged out, so enough of them would keep the alarm going for ever. RabbitMQ closes the first kind whatever memory
//! there is, and with that every consumer that takes its time over a message.

use std::io;
use std::time::Duration;

use crate::model::ids::Timestamp;
use crate::model::output::Output;

use super::clock::Clock;
use super::stream::Stream;

/// How often it is asked whether memory is short, as long as nothing moves.
pub(super) const LOOK_MS: u64 = 1000;
/// Fewer bytes of unfinished messages are about what a connection takes anyway.
pub(super) const UNFINISHED_MIN: usize = 32 * 1024;

/// Of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTimeout {
    limit: Option<Duration>,
    output: Standstill,
    input: Standstill,
    /// Bytes of unfinished messages, as they were last told.
    unfinished: usize,
}

/// How long something has not moved while memory was short.
#[derive(Clone, Copy, Debug, Default)]
struct Standstill {
    /// There while something waits.
    next_look: Option<Timestamp>,
    /// Every look from this one on has found memory short.
    short_since: Option<Timestamp>,
}

impl Standstill {
    fn has_lasted(&mut self, limit: Duration, now: Timestamp, is_memory_short: impl FnOnce() -> bool) -> bool {
        if now < *self.next_look.get_or_insert_with(|| now.plus(LOOK_MS)) {
            return false;
        }
        self.next_look = Some(now.plus(LOOK_MS));
        self.short_since = self.short_since.or(Some(now)).filter(|_| is_memory_short());
        self.short_since.is_some_and(|since| Duration::from_millis(now.0 - since.0) >= limit)
    }
}

impl SendTimeout {
    /// Without a limit nobody is closed.
    pub(super) fn new(limit: Option<Duration>) -> Self {
        Self { limit, output: Standstill::default(), input: Standstill::default(), unfinished: 0 }
    }

    /// Writes an output as far as it is taken, as [`Stream::send`] does; and finds out whether any is, when that matters.
    pub(super) fn send(&self, stream: &mut Stream, output: &mut Output, clock: Clock) -> io::Result<()> {
        let Standstill { next_look, short_since } = self.output;
        let matters = short_since.is_some() && next_look.is_some_and(|look| look <= clock.now());
        if matters { stream.send_unasked(output) } else { stream.send(output) }
    }

    /// What waited is gone.
    pub(super) fn note_drained(&mut self) {
        self.output = Standstill::default();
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
        if self.output.has_lasted(limit, now(), is_memory_short) {
            return Err(io::Error::other(format!(
                "the client has read nothing in {limit:?} of a memory alarm, and {left} bytes wait for it (memory.send_timeout)"
            )));
        }
        Ok(())
    }

    /// The rest is awaited of messages of which so many bytes have come: while the socket is not read, only of those that the client has
    /// stranded behind its other publishes.
    ///
    /// # Errors
    ///
    /// They have got no further for too long a time of short memory.
    pub(super) fn note_unfinished(
        &mut self,
        bytes: usize,
        now: impl FnOnce() -> Timestamp,
        is_memory_short: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        if std::mem::replace(&mut self.unfinished, bytes) != bytes {
            self.input = Standstill::default();
        }
        let Some(limit) = self.limit.filter(|_| bytes >= UNFINISHED_MIN) else { return Ok(()) };
        if self.input.has_lasted(limit, now(), is_memory_short) {
            return Err(io::Error::other(format!(
                "{bytes} bytes of a message have come, and no more of it in {limit:?} of a memory alarm (memory.send_timeout)"
            )));
        }
        Ok(())
    }

    /// When it wants to be told again, although nothing has happened to the socket.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.output.next_look.into_iter().chain(self.input.next_look).min()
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

    #[test]
    fn a_message_may_take_as_long_as_it_gets_further_or_is_not_read() {
        // In each second `m`ore comes, the socket is `u`nread, the message is `t`iny, or it stands while memory is short or ample.
        for (seconds, closed) in [
            ("!!!!!!", Some(4)),
            ("..........", None),
            ("!!!!.!!!.!!!", None),
            ("!!!!m!!!m!!!!", Some(12)),
            ("!!!uuuuuu!!!!u", None),
            ("tttttttt", None),
        ] {
            let (mut timeout, mut come) = (SendTimeout::new(Some(Duration::from_secs(3))), UNFINISHED_MIN);
            let found = seconds.chars().zip(0..).position(|(what, second)| {
                come += usize::from(what == 'm');
                let bytes = [('u', 0), ('t', UNFINISHED_MIN - 1)].into_iter().find(|it| it.0 == what);
                let outcome =
                    timeout.note_unfinished(bytes.map_or(come, |it| it.1), || Timestamp(second * 1000), || what != '.');
                assert_eq!(timeout.deadline().is_some(), bytes.is_none());
                outcome.is_err()
            });
            assert_eq!(found, closed, "{seconds}");
        }
    }
}
