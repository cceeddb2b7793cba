//! What is left of a group's proposals, as bytes: in the checkpoints of segments, and for members who are told it.
//!
//! ```text
//! state:   term u64, candidate u64, base term u64, base index u64, commit u64, born u64, flags u8, terms, admission, members
//! admission: only if the flags say so: 0 u64, 8 u32, index u64. Who does not know the flag takes it for members of the past.
//! outcome: base term u64, base index u64, settled u64, terms, members, logs
//! logs:    count u32, that many: log u64, through u64, delivered u64, length u32, live set in Roaring's 64-bit format
//! next:    count u32, that many: log u64, index u64; then flags u8 and bytes until deaths u64, which earlier releases neither write nor read
//! terms:   count u32, that many: term u64, index u64
//! members: index u64, length u32, that many bytes
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use roaring::RoaringTreemap;

use super::entry::LogId;
use super::group::{GroupState, Position, Promise};
use crate::model::narrow::narrow;

const BROKEN: u8 = 1;
/// The proposal that took the member in is behind the base.
const JOINING: u8 = 2;
/// Of [`NextEntries`].
const SHARES: u8 = 1;
const SERIES: u8 = 2;

/// What a group's logs are after some proposal, without their entries: for members who have the entries, and not the proposals.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    pub(super) base: Position,
    /// What is settled up to here is not in `live` any more.
    pub(super) settled: u64,
    pub(super) terms: Vec<Position>,
    pub(super) members: Bytes,
    /// All that the group has.
    pub(super) logs: BTreeMap<LogId, LogOutcome>,
}

/// What one log is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LogOutcome {
    /// It speaks of entries up to this one.
    pub(super) through: u64,
    pub(super) delivered: u64,
    pub(super) live: RoaringTreemap,
}

impl LogOutcome {
    /// Nothing lives up to this index.
    pub(super) fn dead(&self) -> u64 {
        self.live.min().map_or(self.through, |first| first.saturating_sub(1))
    }
}

/// Of each log of a group, the first entry that a member does not have. Logs that it does not know are not there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NextEntries {
    pub(super) logs: BTreeMap<LogId, u64>,
    /// It takes entries that have the payload of the one before.
    pub(super) shares: bool,
    /// See [`Self::takes_series`].
    pub(super) series: bool,
    /// Bytes that it is to get before it is told what has died.
    pub(super) until_deaths: u64,
}

impl NextEntries {
    /// For another member.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(13 + self.logs.len() * 16);
        put_length(&mut out, self.logs.len());
        for (log, next) in &self.logs {
            put(&mut out, log.0);
            put(&mut out, *next);
        }
        out.push((u8::from(self.shares) * SHARES) | (u8::from(self.series) * SERIES));
        put(&mut out, self.until_deaths);
        out
    }

    /// Reads what another member says; none when that is nothing of the kind.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let count = take_length(rest)?;
        let logs = (0..count).map(|_| Some((LogId(take(rest)?), take(rest)?))).collect::<Option<_>>()?;
        let (flags, until_deaths) = (rest.split_off_first().copied().unwrap_or(0), take(rest).unwrap_or(0));
        Some(Self { logs, shares: flags & SHARES != 0, series: flags & SERIES != 0, until_deaths })
    }

    /// Whether the member takes pieces that it has not asked for yet, and deaths among them. Earlier releases do not.
    #[must_use]
    pub fn takes_series(&self) -> bool {
        self.series
    }

    #[must_use]
    pub fn of(&self, log: LogId) -> u64 {
        self.logs.get(&log).copied().unwrap_or(1)
    }

    pub(super) fn set(&mut self, log: LogId, index: u64) {
        // Or a log without progress would look like some.
        if index != self.of(log) {
            self.logs.insert(log, index);
        }
    }
}

impl Outcome {
    #[must_use]
    pub fn base(&self) -> Position {
        self.base
    }

    #[must_use]
    pub fn members(&self) -> &Bytes {
        &self.members
    }

    #[must_use]
    pub fn terms(&self) -> &[Position] {
        &self.terms
    }
}

impl Outcome {
    /// For another member.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        [self.base.term, self.base.index, self.settled].iter().for_each(|number| put(&mut out, *number));
        put_terms(&mut out, &self.terms);
        put_members(&mut out, 0, &self.members);
        put_length(&mut out, self.logs.len());
        for (log, LogOutcome { through, delivered, live }) in &self.logs {
            [log.0, *through, *delivered].iter().for_each(|number| put(&mut out, *number));
            put_length(&mut out, live.serialized_size());
            // Writing to memory does not fail.
            let _ = live.serialize_into(&mut out);
        }
        out
    }

    /// Reads what another member or a file says; none when that is no outcome.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let base = Position { term: take(rest)?, index: take(rest)? };
        let settled = take(rest)?;
        let terms = take_terms(rest)?;
        let (_, members) = take_members(rest)?;
        let (count, mut logs) = (take_length(rest)?, BTreeMap::new());
        for _ in 0..count {
            let (log, through, delivered) = (LogId(take(rest)?), take(rest)?, take(rest)?);
            let length = take_length(rest)?;
            let (live, behind) = rest.split_at_checked(length)?;
            *rest = behind;
            let live = RoaringTreemap::deserialize_from(live).ok().filter(|_| through < u64::MAX)?;
            logs.insert(log, LogOutcome { through, delivered, live });
        }
        Some(Self { base, settled, terms, members, logs })
    }
}

impl GroupState {
    /// Those of a checkpoint: there is one list of members at most.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let (Promise { term, candidate, admission }, Position { term: base_term, index }) = (self.promise, self.base);
        [term, candidate, base_term, index, self.commit, self.born].iter().for_each(|number| put(&mut out, *number));
        let is_joining = index < admission;
        out.push((u8::from(self.is_broken) * BROKEN) | (u8::from(is_joining) * JOINING));
        put_terms(&mut out, &self.terms);
        if is_joining {
            put_members(&mut out, 0, &admission.to_le_bytes());
        }
        for (index, members) in &self.members {
            put_members(&mut out, *index, members);
        }
        out
    }

    pub(super) fn read(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let (term, candidate) = (take(rest)?, take(rest)?);
        let base = Position { term: take(rest)?, index: take(rest)? };
        let (commit, born) = (take(rest)?, take(rest)?);
        let (flags, behind) = rest.split_first()?;
        *rest = behind;
        let (is_broken, terms, mut members) = (flags & BROKEN != 0, take_terms(rest)?, Vec::new());
        let admission = if flags & JOINING == 0 { 0 } else { take(&mut &take_members(rest)?.1[..])? };
        let promise = Promise { term, candidate, admission };
        while !rest.is_empty() {
            members.push(take_members(rest)?);
        }
        Some(Self { promise, base, last: base.index, commit, terms, members, is_broken, born })
    }
}

fn put(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_length(out: &mut Vec<u8>, length: usize) {
    out.extend_from_slice(&narrow::<_, u32>(length, "what is known of a group is below 4 GiB").to_le_bytes());
}

fn put_terms(out: &mut Vec<u8>, terms: &[Position]) {
    put_length(out, terms.len());
    for start in terms {
        put(out, start.term);
        put(out, start.index);
    }
}

fn put_members(out: &mut Vec<u8>, index: u64, members: &[u8]) {
    put(out, index);
    put_length(out, members.len());
    out.extend_from_slice(members);
}

fn take(rest: &mut &[u8]) -> Option<u64> {
    let (number, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(u64::from_le_bytes(*number))
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let (number, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(u32::from_le_bytes(*number) as usize)
}

fn take_terms(rest: &mut &[u8]) -> Option<Vec<Position>> {
    let count = take_length(rest)?;
    let mut terms = Vec::with_capacity(count.min(rest.len() / 16));
    for _ in 0..count {
        terms.push(Position { term: take(rest)?, index: take(rest)? });
    }
    Some(terms)
}

fn take_members(rest: &mut &[u8]) -> Option<(u64, Bytes)> {
    let (index, length) = (take(rest)?, take_length(rest)?);
    let (members, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some((index, Bytes::copy_from_slice(members)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Segments of the time at which a node joined stay for long, and an update may be taken back.
    #[test]
    fn a_release_that_knows_of_no_admission_reads_the_rest() {
        let promise = Promise { term: 2, candidate: 0, admission: 9 };
        let state = GroupState { promise, ..GroupState::founded("members".into()) };
        let mut bytes = state.bytes();
        assert_eq!(GroupState::read(&bytes), Some(state));
        bytes[6 * size_of::<u64>()] &= !JOINING;
        let read = GroupState::read(&bytes).unwrap();
        assert_eq!((read.promise, read.present_members()), (Promise::of_term(2), &b"members"[..]));
    }
}
