//! A round as what has changed since the one before, for other nodes: what stays the same takes a few bytes altogether.

use std::borrow::Cow;
use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::rows::FIELDS_MAX;
use super::subject::Round;

/// One step through the round before, from its first subject to its last.
#[derive(Debug, Serialize, Deserialize)]
enum Change<'a> {
    /// So many subjects are as they were.
    Same(usize),
    /// So many are gone, or come elsewhere.
    Gone(usize),
    /// One has other values.
    Values(Cow<'a, [u64]>),
    /// The key and the values of one that it does not have here.
    New(&'a [u8], Cow<'a, [u64]>),
}

impl Round {
    /// What [`Self::after`] makes this of, given the round before. That may be empty.
    #[must_use]
    pub fn changes_since(&self, before: &Self) -> Vec<u8> {
        let (mut changes, mut next, mut places) = (Vec::new(), 0, None);
        let all_places = || (0..before.len()).map(|place| (before.get(place).0, place)).collect::<HashMap<_, _>>();
        for (key, values) in (0..self.len()).map(|place| self.get(place)) {
            // Mostly all is in the same order.
            if next == before.len() || before.get(next).0 != key {
                let Some(&place) = places.get_or_insert_with(all_places).get(key).filter(|place| **place > next) else {
                    changes.push(Change::New(key, values.into()));
                    continue;
                };
                changes.push(Change::Gone(place - next));
                next = place;
            }
            match (changes.last_mut(), before.get(next).1 == values) {
                (Some(Change::Same(count)), true) => *count += 1,
                (_, true) => changes.push(Change::Same(1)),
                (_, false) => changes.push(Change::Values(values.into())),
            }
            next += 1;
        }
        postcard::to_vec(&changes).expect("numbers and bytes can be written")
    }

    /// The round that follows this one with these changes. None if they are none of this round.
    #[must_use]
    pub fn after(&self, changes: &[u8]) -> Option<Self> {
        let (mut round, mut before) = (Self::new(), (0..self.len()).map(|place| self.get(place)));
        let mut add = |(key, values): (&[u8], &[u64])| {
            (!key.is_empty() && values.len() <= FIELDS_MAX).then(|| round.add_by_key(key, values))
        };
        for change in postcard::from_bytes::<Vec<Change<'_>>>(changes).ok()? {
            match change {
                Change::Same(count) => (0..count).try_for_each(|_| add(before.next()?)),
                Change::Gone(count) => before.nth(count.checked_sub(1)?).map(drop),
                Change::Values(values) => add((before.next()?.0, &values)),
                Change::New(key, values) => add((key, &values)),
            }?;
        }
        Some(round)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::Subject;
    use super::*;

    fn round(subjects: impl IntoIterator<Item = (u32, u64)>) -> Round {
        let mut round = Round::new();
        subjects.into_iter().for_each(|(name, value)| round.add(Subject::Vhost(&name.to_string()), &[value, 7]));
        round
    }

    proptest! {
        #[test]
        fn any_round_follows_from_any_other(before in vec((0..12u32, 0..2u64), 0..12), now in vec((0..12u32, 0..2u64), 0..12)) {
            let (before, now) = (round(before), round(now));
            prop_assert_eq!(before.after(&now.changes_since(&before)), Some(now));
        }

        #[test]
        fn noise_makes_no_more_subjects_than_there_were_and_it_has_bytes(noise in vec(prop_oneof![0..5u8, any::<u8>()], 0..30)) {
            let after = round((0..3).map(|name| (name, 0))).after(&noise);
            prop_assert!(after.is_none_or(|after| after.len() <= 3 + noise.len() / 3));
        }
    }

    #[test]
    fn what_is_idle_takes_no_bytes() {
        let before = round((0..10_000).map(|name| (name, 0)));
        let now = round((1..10_001).filter(|name| *name != 70).map(|name| (name, u64::from(name == 5000))));
        assert!(now.changes_since(&before).len() < 40);
    }
}
