//! Going through the messages of a queue in parts that keep nobody waiting, without changing anything. What is in the log only is
//! read from there.

use std::sync::{Arc, OnceLock};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::broker::Broker;
use crate::model::browse::{Browse, Section, Seen, Spot};
use crate::model::entity::Queue;
use crate::model::ids::{QueueId, Timestamp};
use crate::model::message::Message;

use super::Management;
use super::answer::Failure;

/// Messages that a shard shows at once.
const AT_ONCE: usize = 256;
/// Newer messages that are passed among the returned ones: each gets another place with each return, so consumers can keep that lane going.
const NEWER_MAX: u64 = 100_000;
/// Likewise of a stream, whose chunks are read whole for that.
const OF_STREAM_AT_ONCE: usize = 8192;
/// Bytes that are read from the disk at once, about.
const READ_AT_ONCE: usize = 4 << 20;
/// Requests that look at messages at a time.
const LOOKS_MAX: usize = 2;

/// Turns to look at messages: each look reads its own copies of them, and one may be as large as a message can be.
pub struct Looks(Semaphore);

impl Default for Looks {
    fn default() -> Self {
        Self(Semaphore::new(LOOKS_MAX))
    }
}

impl Looks {
    /// To be kept for as long as what is read.
    pub(crate) async fn turn(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("it is never closed")
    }
}

/// Where a look is, and how far from the head of the queue that was when the looks began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) section: Section,
    pub(crate) spot: Spot,
    pub(crate) position: u64,
}

impl Cursor {
    pub(crate) fn first(section: Section) -> Self {
        Self { section, spot: Spot::FIRST, position: 0 }
    }

    /// Before the first of the ready messages.
    pub(crate) fn first_ready() -> Self {
        Self::first(Section::Ready)
    }

    pub(crate) fn text(self) -> String {
        let section = match self.section {
            Section::Ready => "r",
            Section::Unacked => "u",
        };
        format!("{section}.{}.{}.{}", self.spot.lane, self.spot.at, self.position)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('.');
        let section = match parts.next()? {
            "r" => Section::Ready,
            "u" => Section::Unacked,
            _ => return None,
        };
        let lane = parts.next()?.parse().ok().filter(|lane| *lane <= Spot::RETURNS)?;
        let (at, position) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        parts.next().is_none().then_some(Self { section, spot: Spot { lane, at }, position })
    }
}

/// A walk through the messages of a queue, in parts that keep nobody waiting.
pub(crate) struct Walk {
    pub(crate) queue: QueueId,
    pub(crate) cursor: Cursor,
    /// Messages to pass over first.
    pub(crate) skip: u64,
}

impl Walk {
    /// The next messages; none at the end. There may be none in a part before that.
    pub(crate) async fn go_on(&mut self, management: &Arc<Management>) -> Result<Option<Vec<Seen>>, Failure> {
        let Cursor { section, spot: from, .. } = self.cursor;
        let browse = Browse { section, from, skip: self.skip, count: AT_ONCE };
        let found = management.broker.browse(self.queue, browse).await.ok_or_else(Failure::not_found)?;
        self.skip -= found.skipped;
        self.cursor.position += found.skipped;
        match found.next {
            _ if !found.seen.is_empty() => self.read(management, found.seen).await.map(Some),
            Some(next) => {
                self.cursor.spot = next;
                Ok(Some(Vec::new()))
            }
            None => Ok(None),
        }
    }

    /// Goes behind a message. Where it was, counted from the head.
    pub(crate) fn pass_by(&mut self, seen: &Seen) -> u64 {
        let position = self.cursor.position;
        self.cursor.position += 1;
        self.cursor.spot = Spot { at: seen.spot.at + 1, ..seen.spot };
        position
    }

    /// Leaves out what is left of the lane, if that is all newer than the message that was passed last; whether it is. Returned messages
    /// are in the order of their returns: their lane is left only behind [`NEWER_MAX`] beside the `older` ones that were passed. At the end of
    /// the last lane nothing is left.
    pub(crate) fn pass_newer(&mut self, older: u64) -> bool {
        let spot = &mut self.cursor.spot;
        if spot.lane == Spot::RETURNS && self.cursor.position.saturating_sub(older) < NEWER_MAX {
            return false;
        }
        *spot = match spot.lane.checked_sub(1) {
            Some(lane) => Spot { lane, at: 0 },
            None => Spot { lane: 0, at: u64::MAX },
        };
        true
    }

    /// The first of these messages, whole: those in memory, or as many as are read at once.
    async fn read(&mut self, management: &Arc<Management>, mut seen: Vec<Seen>) -> Result<Vec<Seen>, Failure> {
        let whole = seen.iter().take_while(|seen| !seen.message.is_stub()).count();
        if whole > 0 {
            seen.truncate(whole);
            return Ok(seen);
        }
        let mut bytes = 0;
        let fitting = seen.iter().take_while(|seen| {
            bytes += seen.message.cost();
            bytes <= READ_AT_ONCE
        });
        let count = fitting.count().max(1);
        seen.truncate(count);
        let (queue, last) = (self.queue, seen[count - 1].spot);
        let seen = read_log(management, move |broker| broker.read_stubs(queue, seen)).await?;
        if seen.is_empty() {
            self.cursor.spot = Spot { at: last.at + 1, ..last };
        }
        Ok(seen)
    }
}

/// Reads messages of a stream from an offset on, and where to go on; none when the log has nothing more.
pub(crate) async fn read_stream(
    management: &Arc<Management>,
    stream: &Queue,
    from: u64,
) -> Result<Option<(Vec<(u64, Message)>, u64)>, Failure> {
    let id = stream.id;
    let chunks = read_log(management, move |broker| broker.read_chunks(id, from)).await?;
    let Some(last) = chunks.last() else { return Ok(None) };
    let messages = chunks.iter().flat_map(|chunk| chunk.messages_from(stream.name.as_str(), from));
    let mut messages: Vec<_> =
        messages.take(OF_STREAM_AT_ONCE + 1).map(|(offset, message)| (offset, message.into_owned())).collect();
    let next = messages.get(OF_STREAM_AT_ONCE).map_or_else(|| last.end(), |(offset, _)| *offset);
    messages.truncate(OF_STREAM_AT_ONCE);
    Ok(Some((messages, next)))
}

/// Where messages begin that a stream has had since a time, as far as the log can read it: before `to`.
pub(crate) async fn offset_since(
    management: &Arc<Management>,
    stream: QueueId,
    time: Timestamp,
    to: u64,
) -> Result<u64, Failure> {
    read_log(management, move |broker| broker.offset_since(stream, time, to)).await
}

/// Does what waits for the disk where nobody waits for it.
async fn read_log<T: Default + Send + Sync + 'static, E: ToString>(
    management: &Arc<Management>,
    read: impl FnOnce(&Broker) -> Result<T, E> + Send + 'static,
) -> Result<T, Failure> {
    let found = Arc::new(OnceLock::new());
    let (broker, place) = (Arc::clone(&management.broker), Arc::clone(&found));
    // It is set nowhere else.
    let work = move || _ = place.set(read(&broker).map_err(|error| error.to_string()));
    management.node.work(Box::new(work)).await.map_err(Failure::unavailable)?;
    let read = Arc::into_inner(found).and_then(OnceLock::into_inner).unwrap_or_else(|| Ok(T::default()));
    read.map_err(Failure::unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_comes_back_as_it_was() {
        for section in [Section::Ready, Section::Unacked] {
            let cursor = Cursor { section, spot: Spot { lane: 255, at: u64::MAX }, position: 7 };
            assert_eq!(Cursor::parse(&cursor.text()), Some(cursor));
        }
        for bad in ["", "r", "r.1.2", "x.1.2.3", "r.257.1.1", "r.1.2.3.4", "r.-1.2.3", "r.1.18446744073709551616.3"] {
            assert_eq!(Cursor::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn returns_that_keep_coming_do_not_keep_a_walk_going() {
        let mut walk = Walk { queue: QueueId(1), cursor: Cursor::first_ready(), skip: 0 };
        walk.cursor.position = 7 + NEWER_MAX - 1;
        assert_eq!((walk.pass_newer(7), walk.cursor.spot.lane), (false, Spot::RETURNS));
        walk.cursor.position += 1;
        assert_eq!((walk.pass_newer(7), walk.cursor.spot.lane), (true, Spot::RETURNS - 1));
    }
}
