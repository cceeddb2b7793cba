//! What a stream keeps under names: up to where its publishers' messages have come, and offsets of consumers. The log has each as an
//! entry that takes the place of the one before.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use crate::model::stream::TrackedKind as Kind;

/// Publishers that a stream remembers, and as many offsets of consumers; with more, those that were used longest ago are forgotten.
const NAMES_MAX: usize = 4096;
/// Bytes that a name takes besides its own.
const NAME_COST: usize = 240;

/// One of them, with its number in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracked {
    pub number: u64,
    pub kind: Kind,
    pub name: Arc<str>,
    pub value: u64,
}

#[derive(Debug)]
struct Noted {
    value: u64,
    /// In the log; 0 is not there.
    number: u64,
    has_changed: bool,
    /// When it was set last, see [`Tracking::by_use`].
    used: u64,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Tracking {
    /// The number of the next entry; they begin at 1.
    next: u64,
    known: BTreeMap<(Kind, Arc<str>), Noted>,
    /// The names by the number of their last use.
    by_use: BTreeMap<(Kind, u64), Arc<str>>,
    uses: u64,
    /// Some of them may be forgotten again.
    changed: Vec<(Kind, Arc<str>)>,
    /// Entries that are needed no more.
    ended: Vec<u64>,
    sequences: usize,
    /// Bytes of the names.
    names: usize,
}

impl Tracking {
    /// What the log had, ascending.
    pub(super) fn recovered(next: u64, found: Vec<Tracked>) -> Self {
        let mut tracking = Self {
            next: next.max(1),
            known: BTreeMap::new(),
            by_use: BTreeMap::new(),
            uses: 0,
            changed: Vec::new(),
            ended: Vec::new(),
            sequences: 0,
            names: 0,
        };
        for Tracked { number, kind, name, value } in found {
            let noted = Noted { value, number, has_changed: false, used: tracking.note_use(kind, &name) };
            let length = name.len();
            match tracking.known.insert((kind, name), noted) {
                Some(before) => {
                    tracking.by_use.remove(&(kind, before.used));
                    tracking.ended.push(before.number);
                }
                None => {
                    tracking.sequences += usize::from(kind == Kind::Sequence);
                    tracking.names += length;
                }
            }
        }
        tracking
    }

    pub(super) fn get(&self, kind: Kind, name: &Arc<str>) -> Option<u64> {
        // No key is made for that.
        self.known.get(&(kind, Arc::clone(name))).map(|noted| noted.value)
    }

    /// Whether there was room for it: otherwise the oldest one was forgotten.
    pub(super) fn set(&mut self, kind: Kind, name: &Arc<str>, value: u64) -> bool {
        let key = (kind, Arc::clone(name));
        let mut has_room = true;
        if !self.known.contains_key(&key) {
            has_room = self.has_room(kind);
            if !has_room {
                self.forget_oldest(kind);
            }
            self.sequences += usize::from(kind == Kind::Sequence);
            self.names += name.len();
            self.known.insert(key.clone(), Noted { value, number: 0, has_changed: false, used: 0 });
        }
        let used = self.note_use(kind, name);
        if let Some(noted) = self.known.get_mut(&key) {
            self.by_use.remove(&(kind, noted.used));
            (noted.value, noted.used) = (value, used);
            if !std::mem::replace(&mut noted.has_changed, true) {
                self.changed.push(key);
            }
        }
        has_room
    }

    fn has_room(&self, kind: Kind) -> bool {
        match kind {
            Kind::Sequence => self.sequences < NAMES_MAX,
            Kind::Offset => self.known.len() - self.sequences < NAMES_MAX,
        }
    }

    /// Whether there would be one name more if this one were set.
    pub(super) fn grows_by(&self, kind: Kind, name: &Arc<str>) -> bool {
        self.has_room(kind) && self.get(kind, name).is_none()
    }

    /// The number of this use; they begin at 1.
    fn note_use(&mut self, kind: Kind, name: &Arc<str>) -> u64 {
        self.uses += 1;
        self.by_use.insert((kind, self.uses), Arc::clone(name));
        self.uses
    }

    fn forget_oldest(&mut self, kind: Kind) {
        let (oldest, name) = self.by_use.range((kind, 0)..(kind, u64::MAX)).next().expect("there are many of the kind");
        let (oldest, key) = (*oldest, (kind, Arc::clone(name)));
        self.by_use.remove(&oldest);
        self.names -= key.1.len();
        self.sequences -= usize::from(kind == Kind::Sequence);
        if let Some(noted) = self.known.remove(&key).filter(|noted| noted.number != 0) {
            self.ended.push(noted.number);
        }
    }

    /// Bytes of memory that all of it takes, about.
    pub(super) fn memory(&self) -> u64 {
        (self.names + self.known.len() * NAME_COST) as u64
    }

    /// Moves out what the log is to get, and the numbers of entries that are needed no more.
    pub(super) fn take(&mut self) -> (Vec<Tracked>, Vec<u64>) {
        let mut made = Vec::with_capacity(self.changed.len());
        for key in std::mem::take(&mut self.changed) {
            let Some(noted) = self.known.get_mut(&key).filter(|noted| noted.has_changed) else { continue };
            if noted.number != 0 {
                self.ended.push(noted.number);
            }
            (noted.number, noted.has_changed) = (self.next, false);
            self.next += 1;
            let (kind, name) = key;
            made.push(Tracked { number: noted.number, kind, name, value: noted.value });
        }
        (made, std::mem::take(&mut self.ended))
    }

    /// The number of an entry of another kind in the same log.
    pub(super) fn next_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Whether that log has ever had an entry.
    pub(super) fn has_log(&self) -> bool {
        self.next > 1
    }

    /// All that is kept.
    pub(super) fn all(&self) -> impl Iterator<Item = (Kind, &str, u64)> {
        self.known.iter().map(|((kind, name), noted)| (*kind, &**name, noted.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_has_the_last_of_each() {
        let mut tracking = Tracking::recovered(1, Vec::new());
        let (mut log, a, b): (BTreeMap<u64, Tracked>, Arc<str>, Arc<str>) = (BTreeMap::new(), "a".into(), "b".into());
        for (name, value) in [(&a, 5), (&b, 6), (&a, 3), (&a, 9)] {
            tracking.set(Kind::Offset, name, value);
            let (made, ended) = tracking.take();
            log.extend(made.into_iter().map(|tracked| (tracked.number, tracked)));
            ended.iter().for_each(|number| assert!(log.remove(number).is_some()));
        }
        assert_eq!(log.len(), 2);
        let tracking = Tracking::recovered(5, log.into_values().collect());
        assert_eq!((tracking.get(Kind::Offset, &a), tracking.get(Kind::Offset, &b)), (Some(9), Some(6)));
        assert_eq!(tracking.get(Kind::Sequence, &a), None);
    }

    #[test]
    fn there_is_room_for_so_many() {
        let mut tracking = Tracking::recovered(1, Vec::new());
        for number in 0..2 * NAMES_MAX as u64 {
            assert_eq!(tracking.set(Kind::Sequence, &format!("{number}").into(), number), number < NAMES_MAX as u64);
            tracking.take();
        }
        assert_eq!(tracking.all().count(), NAMES_MAX);
        assert_eq!(tracking.get(Kind::Sequence, &"0".into()), None, "the oldest was forgotten");
        let taken = (0..2 * NAMES_MAX).filter(|n| tracking.set(Kind::Offset, &format!("{n}").into(), 1)).count();
        assert_eq!(taken, NAMES_MAX);
        assert_eq!(tracking.all().count(), 2 * NAMES_MAX);
        assert!(tracking.memory() < 2 << 20);
        // The first is forgotten, and comes again before the log has heard of it.
        tracking.set(Kind::Offset, &"0".into(), 2);
        assert_eq!((tracking.take().0.len(), tracking.by_use.len()), (NAMES_MAX, tracking.known.len()));
        assert_eq!(tracking.get(Kind::Offset, &format!("{NAMES_MAX}").into()), None, "the oldest was forgotten");
    }
}
