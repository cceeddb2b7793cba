//! What applies when one policy has changed, found from what did before: asking all of them for each queue would take seconds.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Policies, Policy, PolicyKind, Target};
use crate::model::policy::AppliedPolicy;

const KINDS: [PolicyKind; 2] = [PolicyKind::Regular, PolicyKind::Operator];

/// A policy that was set or removed.
pub(in crate::broker) struct PolicyChange<'a> {
    after: &'a Policies,
    kind: PolicyKind,
    old: Option<&'a Policy>,
    /// Its place now.
    new: Option<usize>,
    /// Of all, by kind and name.
    places: OnceCell<[BTreeMap<&'a str, usize>; 2]>,
}

impl<'a> PolicyChange<'a> {
    pub(in crate::broker) fn new(after: &'a Policies, kind: PolicyKind, name: &str, old: Option<&'a Policy>) -> Self {
        let new = after.of(kind).iter().position(|policy| policy.name == name);
        Self { after, kind, old, new, places: OnceCell::new() }
    }

    /// Whether it can make a difference for a thing.
    pub(in crate::broker) fn concerns(&self, target: Target, name: &str) -> bool {
        self.old.is_some_and(|old| old.matches(target, name)) || self.new_for(target, name).is_some()
    }

    /// As [`Policies::applied`], for a thing to which that applied `before`.
    pub(in crate::broker) fn applied(
        &self,
        target: Target,
        name: &str,
        before: Option<&AppliedPolicy>,
    ) -> Option<Arc<AppliedPolicy>> {
        let winners = before.map_or([None; 2], |it| [it.policy.as_deref(), it.operator_policy.as_deref()]);
        self.after.of_pair([0, 1].map(|at| {
            let (list, is_changed) = (self.after.of(KINDS[at]), KINDS[at] == self.kind);
            let new = if is_changed { self.new_for(target, name) } else { None };
            let other = match self.old.filter(|old| is_changed && Some(old.name.as_str()) == winners[at]) {
                // None above it has matched.
                Some(old) => (list.partition_point(|policy| policy.rank() < old.rank())..new.unwrap_or(list.len()))
                    .find(|place| list[*place].matches(target, name)),
                None => winners[at].map(|winner| self.places()[at][winner]),
            };
            other.into_iter().chain(new).min()
        }))
    }

    fn new_for(&self, target: Target, name: &str) -> Option<usize> {
        self.new.filter(|place| self.after.of(self.kind)[*place].matches(target, name))
    }

    fn places(&self) -> &[BTreeMap<&'a str, usize>; 2] {
        let after = self.after;
        self.places.get_or_init(|| KINDS.map(|kind| after.of(kind).iter().map(|it| &*it.name).zip(0..).collect()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::entity::QueueType;
    use crate::model::random::Random;

    #[test]
    fn the_same_applies_as_if_all_were_asked() {
        let (mut random, mut policies, target) =
            (Random::new(1), Policies::default(), Target::Queue(QueueType::Classic));
        let mut below = |bound: u64| usize::try_from(random.next_bits() % bound).unwrap();
        for step in 0..3000 {
            let (before, kind, name) = (policies.clone(), KINDS[below(2)], below(5).to_string());
            policies.remove(kind, &name);
            if let Some(pattern) = ["a", "b", "c", "."].get(below(6)) {
                let value = json!({"pattern": pattern, "priority": below(3), "definition": {"max-length": step}});
                policies.set(kind, Policy::parse(kind, &name, &value).unwrap());
            }
            let change = PolicyChange::new(&policies, kind, &name, before.get(kind, &name).map(|old| &**old));
            for queue in ["a", "ab", "bc", "d"] {
                let (old, new) = (before.applied(target, queue), policies.applied(target, queue));
                assert_eq!(change.applied(target, queue, old.as_deref()), new, "step {step}");
                // However long a stored policy is, it is in memory once.
                assert!(new.iter().zip(policies.applied(target, queue)).all(|(one, other)| Arc::ptr_eq(one, &other)));
                assert!(change.concerns(target, queue) || old == new, "step {step}");
            }
        }
    }
}
