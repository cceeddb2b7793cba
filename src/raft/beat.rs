//! What each node tells each other one every 100 ms, and whenever it has another leader.
//!
//! ```text
//! sent u64, echo u64, past and LEADS u8, leader u16, fresh u8 (earlier releases end before it)
//! ```

use bytes::Buf;

use super::Past;

/// Beside the node's past.
const LEADS: u8 = 0x80;

/// What a node says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub past: Past,
    /// Its broker lets clients in.
    pub leads: bool,
    /// Whom it follows, or itself; 0 is nobody.
    pub leader: u16,
    /// Its clients have nothing to claim: none has spoken with a leader yet, or they end with this process.
    pub is_fresh: bool,
}

/// See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// By the clock of who sends it.
    pub(super) sent_ms: u64,
    /// That of the latest beat which it has heard of who gets it.
    pub(super) echo_ms: u64,
    pub status: Status,
}

impl Beat {
    /// How far the clock of who has sent it is ahead of that which says `now_ms`; negative when it is behind. None unless it echoes one of the last
    /// second: it may have lain in a socket for as long as a process has stood still.
    #[must_use]
    pub fn ahead_ms(&self, now_ms: u64) -> Option<i64> {
        (self.echo_ms != 0 && now_ms.abs_diff(self.echo_ms) < 1000)
            .then(|| self.sent_ms.wrapping_sub(now_ms).cast_signed())
    }

    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let Status { past, leads, leader, is_fresh } = self.status;
        let mut bytes = [self.sent_ms.to_le_bytes(), self.echo_ms.to_le_bytes()].concat();
        bytes.push(past as u8 | if leads { LEADS } else { 0 });
        bytes.extend_from_slice(&leader.to_le_bytes());
        bytes.push(u8::from(is_fresh));
        bytes
    }

    /// None if it is too short.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        let (sent_ms, echo_ms) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let (state, leader) = (bytes.try_get_u8().ok()?, bytes.try_get_u16_le().ok()?);
        let past = [Past::Nothing, Past::Founded].into_iter().find(|past| *past as u8 == state & !LEADS);
        let (past, leads, is_fresh) = (past.unwrap_or(Past::Written), state & LEADS != 0, bytes.first() == Some(&1));
        Some(Self { sent_ms, echo_ms, status: Status { past, leads, leader, is_fresh } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_beat_has_the_bytes_that_earlier_releases_read() {
        let status = Status { past: Past::Founded, leads: true, leader: 0x0403, is_fresh: true };
        let (beat, bytes) =
            (Beat { sent_ms: 1, echo_ms: 2, status }, b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x81\x03\x04\x01");
        assert_eq!((beat.bytes(), Beat::read(bytes), Beat::read(&bytes[..18])), (bytes.to_vec(), Some(beat), None));
        assert!(!Beat::read(&bytes[..19]).unwrap().status.is_fresh);
    }
}
