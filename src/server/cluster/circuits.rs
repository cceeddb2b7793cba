//! The circuits of one end of a trunk: bytes go from their pipes into segments, each circuit in its turn and under its credit, and from
//! segments into their pipes. Whoever has the other end of such a pipe has a connection to the other node. Nothing here waits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::model::hash::IdMap;
use crate::relay::trunk::{Credit, Frame, HEAD, READ_WORTH, UNREAD_MAX, Unread};
use crate::relay::{BadFrame, SEGMENT_MAX};

use super::super::pipe::Pipe;

/// Bytes that a circuit sends in one turn while others wait for theirs. One that has no more than that does not wait for those that have.
const TURN: usize = 16 * 1024;
/// Bytes of the frames of one turn besides its data: one of each kind.
const HEADS: usize = 5 * HEAD;
/// Bytes that a segment may have however little room there is.
const SEGMENT_MIN: usize = 4 * 1024;

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Circuits {
    all: IdMap<u64, Circuit>,
    /// Numbers that this end has given.
    opened: u64,
    credit: Credit,
    stirred: Arc<Stirred>,
    /// Those that were taken from there, in the order of their turns; and those that have had one, and need more.
    rung: VecDeque<u64>,
    busy: VecDeque<u64>,
    segment: Vec<u8>,
}

/// Circuits at whose pipes something has happened.
#[derive(Default)]
pub(super) struct Stirred {
    circuits: Mutex<Vec<u64>>,
    pub(super) some: Notify,
}

/// What the pipe of one circuit wakes.
struct Bell {
    circuit: u64,
    /// It has a turn coming.
    has_rung: AtomicBool,
    stirred: Arc<Stirred>,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.has_rung.swap(true, Ordering::AcqRel) {
            self.stirred.circuits.lock().push(self.circuit);
            self.stirred.some.notify_one();
        }
    }
}

struct Circuit {
    pipe: Pipe,
    bell: Arc<Bell>,
    /// The other end knows of it.
    is_known: bool,
    unread: Unread,
    /// Bytes that were put into the pipe, and that the other end does not know to be read.
    untold: usize,
    /// Of what this end has said.
    has_ended: bool,
    has_closed: bool,
    /// By the other end.
    is_closed: bool,
}

impl Circuits {
    pub(super) fn stirred(&self) -> Arc<Stirred> {
        Arc::clone(&self.stirred)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// What is written to the other end of this pipe comes out at the other node.
    pub(super) fn open(&mut self, pipe: Pipe) {
        self.opened += 1;
        self.add(self.opened, pipe).is_known = false;
    }

    fn add(&mut self, number: u64, pipe: Pipe) -> &mut Circuit {
        let bell = Arc::new(Bell { circuit: number, has_rung: AtomicBool::new(false), stirred: self.stirred() });
        bell.wake_by_ref();
        self.all.entry(number).or_insert(Circuit {
            pipe,
            bell,
            is_known: true,
            unread: Unread::default(),
            untold: 0,
            has_ended: false,
            has_closed: false,
            is_closed: false,
        })
    }

    /// What there is to say now, as far as it fits a segment, and about so many bytes.
    pub(super) fn next_segment(&mut self, room: usize) -> Option<Bytes> {
        if room == 0 {
            return None;
        }
        let most = room.clamp(SEGMENT_MIN, SEGMENT_MAX);
        let turn = TURN.min(most / 4);
        self.segment.clear();
        self.segment.reserve_exact(SEGMENT_MAX);
        self.rung.extend(self.stirred.circuits.lock().drain(..));
        // Half of it is for the busy ones, however many others there are.
        while self.segment.len() < if self.busy.is_empty() { most - HEADS - turn } else { most / 2 }
            && let Some(number) = self.rung.pop_front()
        {
            let has_little = self.all.get(&number).is_some_and(|circuit| circuit.pipe.unread() <= turn);
            self.give_turn(number, if has_little { turn } else { 0 });
        }
        while let Some(room) = (most - HEADS).checked_sub(self.segment.len()).filter(|room| *room > 0)
            && let Some(number) = self.busy.pop_front()
        {
            self.give_turn(number, if self.busy.is_empty() { room } else { room.min(turn) });
        }
        match self.segment.len() {
            0 => None,
            // It is kept until it is acknowledged, and counted by its length.
            length if length < SEGMENT_MAX / 2 => Some(Bytes::copy_from_slice(&self.segment)),
            _ => Some(std::mem::take(&mut self.segment).into()),
        }
    }

    fn give_turn(&mut self, number: u64, room: usize) {
        let Some(circuit) = self.all.get_mut(&number) else { return };
        let has_more = circuit.take_turn(room, &mut self.credit, &mut self.segment);
        if circuit.is_over() {
            self.all.remove(&number);
        } else if has_more && !circuit.bell.has_rung.swap(true, Ordering::AcqRel) {
            self.busy.push_back(number);
        }
    }

    /// Does what the other end says. The pipes of circuits that it opens go to `accept`.
    ///
    /// # Errors
    ///
    /// No trunk says that.
    pub(super) fn receive(&mut self, mut segment: &[u8], accept: &mut impl FnMut(Pipe)) -> Result<(), BadFrame> {
        while !segment.is_empty() {
            let (number, frame) = Frame::read(&mut segment)?;
            match (frame, self.all.get_mut(&number)) {
                (Frame::Open, None) => {
                    let (near, far) = Pipe::pair();
                    self.add(number, far);
                    accept(near);
                }
                (Frame::Open, Some(_)) => return Err(BadFrame),
                // It was on its way when this end closed the circuit.
                (_, None) => {}
                (Frame::Data(data), Some(circuit)) => circuit.put(data)?,
                (Frame::Read(bytes), Some(circuit)) => {
                    self.credit.note_read(&mut circuit.unread, bytes)?;
                    circuit.bell.wake_by_ref();
                }
                (Frame::End, Some(circuit)) => circuit.pipe.shut(),
                (Frame::Close, Some(circuit)) => {
                    self.credit.note_closed(&mut circuit.unread);
                    circuit.is_closed = true;
                    circuit.pipe.abandon();
                    circuit.bell.wake_by_ref();
                }
            }
        }
        Ok(())
    }

    /// Tells all whether the trunk has a connection.
    pub(super) fn set_reachable(&self, is_reachable: bool) {
        self.all.values().for_each(|circuit| circuit.pipe.set_reachable(is_reachable));
    }

    /// Ends them as a network does that fails. Dropped, they end as if the other node had closed each.
    pub(super) fn reset(self) {
        self.all.into_values().for_each(|circuit| circuit.pipe.reset());
    }
}

impl Circuit {
    fn is_over(&self) -> bool {
        self.has_closed && self.is_closed
    }

    fn put(&mut self, data: &[u8]) -> Result<(), BadFrame> {
        if self.has_closed {
            return Ok(());
        }
        self.untold += data.len();
        if self.untold > UNREAD_MAX {
            return Err(BadFrame);
        }
        self.pipe.put(Bytes::copy_from_slice(data));
        Ok(())
    }

    /// Says what there is to say, with so many bytes of data at most. Whether it needs another turn that no bell would tell of.
    fn take_turn(&mut self, room: usize, credit: &mut Credit, segment: &mut Vec<u8>) -> bool {
        // Before the pipe is looked at: whatever happens there from now on rings again.
        self.bell.has_rung.swap(false, Ordering::AcqRel);
        let (number, waker) = (self.bell.circuit, Waker::from(Arc::clone(&self.bell)));
        if !std::mem::replace(&mut self.is_known, true) {
            Frame::Open.write(number, segment);
        }
        let mut has_more = false;
        if !self.has_ended && !self.is_closed {
            let room = room.min(credit.left(&self.unread));
            let length =
                Frame::write_data(number, segment, |data| self.has_ended = self.pipe.move_to(data, room, &waker));
            credit.spend(&mut self.unread, length);
            // Without credit it is the other end that rings.
            has_more = length == room && credit.left(&self.unread) > 0 && !self.has_ended;
            if self.has_ended {
                Frame::End.write(number, segment);
            }
        }
        if !self.has_closed {
            match self.pipe.collect_read(READ_WORTH, &waker) {
                Some(0) => {}
                Some(bytes) => {
                    self.untold -= bytes;
                    Frame::Read(bytes).write(number, segment);
                }
                None => {
                    self.has_closed = true;
                    Frame::Close.write(number, segment);
                }
            }
        }
        has_more
    }
}

#[cfg(test)]
mod tests;
