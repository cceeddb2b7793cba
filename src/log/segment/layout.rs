//! Which entries of a WAL file can stay where they are when it becomes part of a segment, and which are better copied.
//!
//! What stays are stretches of the file, long enough to be worth a read and with little in them that is of no use to whoever
//! reads them. The rest is copied: entries that lie alone among those of other logs, and those whose payload is elsewhere. Of
//! a payload that several entries have nothing is copied but references to it.

use std::collections::BTreeMap;

use super::{CHUNK_BYTES, CHUNK_ENTRIES, ChunkPlace, ChunkSummary, Part, SHARED_MIN};
use crate::log::entry::{LogId, RecordKind};
use crate::log::wal::Record;

/// The longest piece of other things within a stretch.
const GAP_MAX: u64 = 16 * 1024;
/// Bytes of other things that a short stretch may have.
const WASTE_MIN: u64 = 8 * 1024;
/// So many entries of one class are not worth mixing with others.
const CLASS_ENTRIES: u16 = 16;

/// What becomes of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Fate {
    Stays,
    /// Nobody wants it any more.
    Dead,
    Copied,
}

/// An entry in a WAL file.
#[derive(Clone, Copy, Debug)]
struct Lying {
    log: LogId,
    index: u64,
    at: u64,
    /// One more than that of the entry of its log that lies before it.
    turn: u32,
    length: u32,
    /// Bytes of the file that are there for it alone: others may have its payload, too.
    weight: u32,
    cost: u32,
    deadline: u64,
    class: u8,
    transient: bool,
    fate: Fate,
}

impl Lying {
    fn new(record: &Record, fate: Fate) -> Self {
        let (head, length) = (&record.header.head, record.header.length as u32);
        Self {
            log: head.log,
            index: head.index,
            at: record.at,
            turn: 0,
            length,
            weight: length,
            cost: head.cost,
            deadline: head.deadline,
            class: head.class,
            transient: head.transient,
            fate,
        }
    }

    fn end(&self) -> u64 {
        self.at + u64::from(self.length)
    }
}

/// A payload in a WAL file that entries have besides the one in whose record it is.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct SharedPayload {
    /// Where in the file it begins.
    pub(in crate::log) at: u64,
    /// Live entries that have it.
    pub(in crate::log) sharers: u32,
    length: u32,
    /// The live entry in whose record it is, as a place in the list of entries.
    home: Option<usize>,
}

/// The entries of a WAL file, in order.
#[derive(Debug, Default)]
pub(in crate::log) struct Entries {
    all: Vec<Lying>,
    /// Ascending by place.
    shared: Vec<SharedPayload>,
}

impl Entries {
    pub(in crate::log) fn push(&mut self, record: &Record, fate: Fate) {
        if record.header.kind == RecordKind::Again && record.payload.len() >= SHARED_MIN {
            self.share(record);
        }
        self.all.push(Lying::new(record, fate));
    }

    /// Notes an entry whose payload is in an earlier record: the last one that has any.
    fn share(&mut self, record: &Record) {
        if self.shared.last().is_none_or(|last| last.at != record.payload_at) {
            let has_payload = |entry: &&Lying| (entry.at..entry.end()).contains(&record.payload_at);
            let home = self.all.last().filter(has_payload).filter(|entry| entry.fate == Fate::Stays);
            self.shared.push(SharedPayload {
                at: record.payload_at,
                sharers: u32::from(home.is_some()),
                length: record.payload.len() as u32,
                home: home.map(|_| self.all.len() - 1),
            });
        }
        if let Some(shared) = self.shared.last_mut() {
            shared.sharers += 1;
        }
    }
}

/// What stays, and what does not.
#[derive(Debug, Default)]
pub(in crate::log) struct Layout {
    /// Ascending by log, and by index.
    pub(in crate::log) staying: BTreeMap<LogId, Vec<ChunkSummary>>,
    /// Ascending.
    pub(in crate::log) copied: BTreeMap<LogId, Vec<u64>>,
    /// Payloads that entries refer to, ascending.
    pub(in crate::log) shared: Vec<SharedPayload>,
    /// Bytes of the entries that stay, and of payloads that are referred to.
    pub(in crate::log) bytes: u64,
}

impl Layout {
    /// Stretches with fewer than `least` bytes of entries are copied.
    pub(in crate::log) fn of(entries: Entries, least: u64) -> Self {
        let Entries { all: mut entries, shared } = entries;
        let mut layout = Self::default();
        for SharedPayload { length, sharers, home, .. } in &shared {
            match home.map(|home| &mut entries[home]) {
                Some(home) => home.weight = home.length - length + length.div_ceil(*sharers),
                None => layout.bytes += u64::from(*length),
            }
        }
        layout.shared = shared;
        entries.sort_by_key(|entry| entry.log);
        entries.iter_mut().zip(0..).for_each(|(entry, turn)| entry.turn = turn);
        entries.sort_by_key(|entry| (entry.log, entry.index));
        entries.dedup_by_key(|entry| (entry.log, entry.index));
        for entries in entries.chunk_by(|a, b| a.log == b.log) {
            layout.log(entries, least);
        }
        layout
    }

    fn log(&mut self, entries: &[Lying], least: u64) {
        let mut open: Option<Stretch> = None;
        for (place, entry) in entries.iter().enumerate() {
            // Whoever reads a stretch expects its entries in their order, dead ones too. A node of a cluster may have some twice, and
            // later ones before earlier ones.
            if place > 0 && entry.turn != entries[place - 1].turn + 1 {
                self.close(open.take(), entries, least);
            }
            match entry.fate {
                Fate::Dead => {}
                Fate::Copied => {
                    self.close(open.take(), entries, least);
                    self.copied.entry(entry.log).or_default().push(entry.index);
                }
                Fate::Stays => match open.as_mut().filter(|open| open.takes(entry, place)) {
                    Some(open) => open.add(entry, place),
                    None => self.close(open.replace(Stretch::new(entry, place)), entries, least),
                },
            }
        }
        self.close(open, entries, least);
    }

    fn close(&mut self, stretch: Option<Stretch>, entries: &[Lying], least: u64) {
        let Some(stretch) = stretch else { return };
        let entries = &entries[stretch.from..=stretch.to];
        let log = entries[0].log;
        if stretch.bytes >= least {
            self.bytes += stretch.bytes;
            self.staying.entry(log).or_default().push(stretch.summary());
        } else {
            let alive = || entries.iter().filter(|entry| entry.fate == Fate::Stays);
            self.copied.entry(log).or_default().extend(alive().map(|entry| entry.index));
            let shared = alive().filter(|entry| entry.weight < entry.length);
            self.bytes += shared.map(|entry| u64::from(entry.length)).sum::<u64>();
        }
    }
}

/// Entries of a log that lie behind each other, dead ones among them; it begins and ends with one that lives.
struct Stretch {
    /// Places in the list of the log's entries.
    from: usize,
    to: usize,
    first: Lying,
    last: Lying,
    /// Of those that live.
    bytes: u64,
    /// Bytes of payloads that are there for entries elsewhere.
    others: u64,
    cost: u64,
    deadline: u64,
    mixed: bool,
    transient: bool,
}

impl Stretch {
    fn new(entry: &Lying, place: usize) -> Self {
        Self {
            from: place,
            to: place,
            first: *entry,
            last: *entry,
            bytes: u64::from(entry.length),
            others: u64::from(entry.length - entry.weight),
            cost: u64::from(entry.cost),
            deadline: entry.deadline,
            mixed: false,
            transient: entry.transient,
        }
    }

    fn takes(&self, entry: &Lying, place: usize) -> bool {
        let Some(gap) = entry.at.checked_sub(self.last.end()) else { return false };
        let waste = self.last.end() - self.first.at - self.bytes + gap;
        let settled_class = !self.mixed && self.first.class != entry.class && self.count() >= CLASS_ENTRIES;
        gap <= GAP_MAX
            && waste <= self.bytes.max(WASTE_MIN)
            && place - self.from < CHUNK_ENTRIES
            && entry.end() - self.first.at <= CHUNK_BYTES as u64
            && !settled_class
    }

    fn add(&mut self, entry: &Lying, place: usize) {
        self.to = place;
        self.last = *entry;
        self.bytes += u64::from(entry.length);
        self.others += u64::from(entry.length - entry.weight);
        self.cost += u64::from(entry.cost);
        self.deadline = self.deadline.min(entry.deadline);
        self.mixed |= self.first.class != entry.class;
        self.transient |= entry.transient;
    }

    fn count(&self) -> u16 {
        (self.to - self.from + 1) as u16
    }

    fn summary(&self) -> ChunkSummary {
        let length = self.last.end() - self.first.at;
        let place = ChunkPlace {
            first: self.first.index,
            last: self.last.index,
            offset: self.first.at,
            length: u32::try_from(length).unwrap_or(u32::MAX),
            weight: u32::try_from(length - self.others).unwrap_or(u32::MAX),
            referred: 0,
            count: self.count(),
            part: Part::Wal,
        };
        let (cost, deadline, class) = (self.cost, self.deadline, self.first.class);
        ChunkSummary { place, cost, deadline, class, mixed: self.mixed, transient: self.transient }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first and last index and the count of each stretch of a file with these entries, of which those below 0 are dead.
    fn stretches(indexes: &[i64]) -> Vec<(u64, u64, u16)> {
        let lying = |(index, at): (&i64, u64)| Lying {
            log: LogId(1),
            index: index.unsigned_abs(),
            at: at * 100,
            turn: 0,
            length: 100,
            weight: 100,
            cost: 1,
            deadline: u64::MAX,
            class: 0,
            transient: false,
            fate: if *index < 0 { Fate::Dead } else { Fate::Stays },
        };
        let entries = Entries { all: indexes.iter().zip(0..).map(lying).collect(), shared: Vec::new() };
        let staying = Layout::of(entries, 0).staying.into_values().flatten();
        staying.map(|chunk| (chunk.place.first, chunk.place.last, chunk.place.count)).collect()
    }

    #[test]
    fn a_stretch_counts_what_lies_in_it_in_order() {
        assert_eq!(stretches(&[1, -2, 3]), [(1, 3, 3)]);
        assert_eq!(stretches(&[1, 3, -2]), [(1, 1, 1), (3, 3, 1)]);
        assert_eq!(stretches(&[1, -3, 2, 4]), [(1, 1, 1), (2, 2, 1), (4, 4, 1)]);
        assert_eq!(stretches(&[3, 1, 2, 3, 4, 5]), [(1, 2, 2), (3, 3, 1), (4, 5, 2)]);
    }
}
