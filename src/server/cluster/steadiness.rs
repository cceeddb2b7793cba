//! Whether the way to another node can be counted on. That it carries beats right now says too little: one that loses large packets does so after
//! each new connection, and a firewall, or a certificate that does no more, may let the connection be that is there and take no other, which the next change of the leader needs.
//! The first is found by flap damping, the second by probes. Elections and the log go by neither; who is chosen to lead does, and what operators are told.

/// A way that is lost twice within this time flaps.
const FLAP_MS: u64 = 60_000;
/// Losses within this time are one: a node that ceases to lead judges anew who is there.
const SAME_MS: u64 = 2_000;
/// It flaps no more when it has worked for so long: longer than a connection lasts on which nothing comes.
const HOLD_MS: u64 = 6_000;
/// Probes in a row that find no way, from which on there is none.
const FAILED_PROBES: u8 = 2;
/// Between two probes that try certificates of which there is no doubt. Each costs both sides a signature: milliseconds, with RSA of 4,096 bits.
const HANDSHAKE_MS: u64 = 60_000;

/// Of the way to one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Steadiness {
    /// That has answered last. The next one begins with a clean record.
    process: u64,
    /// Since when it answers, in milliseconds.
    answers_since: Option<u64>,
    /// When it has last ceased to.
    lost_at: Option<u64>,
    flaps: bool,
    failed_probes: u8,
    /// Until when probes need not try the certificates, in milliseconds.
    trusted_until: u64,
}

impl Steadiness {
    /// To be told with each beat which process of the node answers, if any.
    pub(super) fn look(&mut self, answering: Option<u64>, now_ms: u64) {
        let Some(process) = answering else {
            if self.answers_since.take().is_some() && self.lost_at.is_none_or(|before| now_ms >= before + SAME_MS) {
                self.flaps |= self.lost_at.replace(now_ms).is_some_and(|before| now_ms < before + FLAP_MS);
            }
            return;
        };
        if process != self.process {
            *self = Self { process, ..Self::default() };
        }
        self.flaps &= now_ms < *self.answers_since.get_or_insert(now_ms) + HOLD_MS;
    }

    /// Whether a new connection could be made.
    pub(super) fn note_probe(&mut self, has_connected: bool) {
        self.failed_probes = if has_connected { 0 } else { self.failed_probes.saturating_add(1) };
    }

    /// Whether the probe that begins now is to try the certificates. A doubt that comes while it does so is for the next one.
    pub(super) fn begin_probe(&mut self, now_ms: u64) -> bool {
        let is_due = self.failed_probes > 0 || now_ms >= self.trusted_until;
        if is_due {
            self.trusted_until = now_ms + HANDSHAKE_MS;
        }
        is_due
    }

    /// Has the next probe try the certificates.
    pub(super) fn doubt(&mut self) {
        self.trusted_until = 0;
    }

    pub(super) fn flaps(&self) -> bool {
        self.flaps
    }

    /// Whether it takes no new connections.
    pub(super) fn is_shut(&self) -> bool {
        self.failed_probes >= FAILED_PROBES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In each second a process answers (its number) or none does, or a probe `f`ails or `s`ucceeds. Where the way is unsteady.
    fn unsteady(seconds: &str) -> String {
        let mut way = Steadiness::default();
        let second = |(number, what): (u64, char)| {
            match what {
                'f' | 's' => way.note_probe(what == 's'),
                _ => way.look(what.to_digit(10).map(u64::from), number * 1000),
            }
            if way.flaps() || way.is_shut() { 'u' } else { '.' }
        };
        (0..).zip(seconds.chars()).map(second).collect()
    }

    #[test]
    fn a_way_that_fails_again_has_to_work_for_a_while() {
        for (seconds, expected) in [
            ("11--11", "......"),
            ("1-1-1111111", "...uuuuuuu."),
            ("1-1-11111-11111", "...uuuuuuuuuuuu"),
            ("1-2-3-4", "......."),
            ("1-1-2", "...u."),
            ("1fsff1s", "....uu."),
        ] {
            assert_eq!(unsteady(seconds), expected, "{seconds}");
        }
        assert!(!unsteady(&format!("1-{}-1", "1".repeat(60))).contains('u'));
        let mut way = Steadiness::default();
        [(Some(1), 0), (None, 1000), (Some(1), 1100), (None, 1500)].into_iter().for_each(|(it, ms)| way.look(it, ms));
        assert!(!way.flaps(), "that is how a leader finds that it is cut off");
    }

    #[test]
    fn certificates_are_tried_once_a_minute_and_whenever_there_is_a_doubt() {
        let mut way = Steadiness::default();
        assert_eq!(
            [0, 1, HANDSHAKE_MS - 1, HANDSHAKE_MS].map(|now_ms| way.begin_probe(now_ms)),
            [true, false, false, true]
        );
        let twice = |way: &mut Steadiness| [(); 2].map(|()| way.begin_probe(HANDSHAKE_MS));
        way.doubt();
        way.note_probe(true);
        assert_eq!(twice(&mut way), [true, false]);
        way.note_probe(false);
        assert_eq!(twice(&mut way), [true, true]);
    }
}
