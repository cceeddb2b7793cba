//! How fast a member gets what it lacks: fast enough to gain on what clients add, and beyond that only as far as they leave room.

use std::time::Duration;

use super::leader::FLYING_MAX;

/// Bytes that are read for a member at once, while nothing is proposed.
const PIECE: u64 = 1 << 20;
/// A member gets so many times what was added meanwhile, on top of the usual piece: or it would never gain.
const GAIN: u64 = 3;
/// Beside busy clients a piece is followed by so many times as long a rest as it took to read.
const REST: f64 = 6.0;
/// Far less than what it takes for a piece to count as lost.
const REST_MAX: Duration = Duration::from_millis(50);

/// Bytes of the next piece, when so many were added to what the member lacks since the last one.
pub(super) fn piece_bytes(added: u64) -> usize {
    (PIECE + added.saturating_mul(GAIN).min(FLYING_MAX)) as usize
}

/// How long a piece of entries waits that `took` so long to read, when so many bytes were `proposed` since the one before. A small one is
/// the last, and the next flush would make it not so; a large one says that the member has to hurry to gain at all.
pub(super) fn rest(bytes: u64, took: Duration, proposed: u64) -> Duration {
    if !(PIECE / 2..4 * PIECE).contains(&bytes) {
        return Duration::ZERO;
    }
    let busy = (2.0 * proposed as f64 / PIECE as f64).min(1.0);
    took.mul_f64(REST * busy).min(REST_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_usual_piece_rests_and_only_as_far_as_clients_are_busy() {
        for (bytes, took_ms, proposed, rest_ms) in [
            (PIECE, 4, 0, 0),
            (PIECE, 4, PIECE / 4, 12),
            (PIECE, 4, 100 * PIECE, 24),
            (PIECE, 4000, PIECE, 50),
            (PIECE / 4, 4, PIECE, 0),
            (piece_bytes(PIECE) as u64, 4, PIECE, 0),
        ] {
            assert_eq!(rest(bytes, Duration::from_millis(took_ms), proposed), Duration::from_millis(rest_ms));
        }
    }
}
