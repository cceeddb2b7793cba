//! What definitions say of queues that their type does not know: arguments are left out, policies do not apply.

use crate::broker::VhostTopology;
use crate::broker::policy::Policy;
use crate::model::entity::{QueueType, is_argument_known_to};
use crate::model::table::FieldTable;

use super::item::shown;

/// Takes out of a queue's arguments those that only queues of other types have, as older releases allowed them. What is said
/// of that; None if there is none.
pub(super) fn take_foreign_arguments(kind: QueueType, arguments: &mut FieldTable) -> Option<String> {
    let mut foreign = Vec::new();
    arguments.0.retain(|(name, _)| {
        let is_foreign = name.strip_prefix("x-").is_some_and(|key| is_argument_known_to(key, kind) == Some(false));
        foreign.extend(is_foreign.then(|| name.to_string()));
        !is_foreign
    });
    let instead = if foreign.iter().any(|name| name == "x-consumer-timeout") {
        "; queues.consumer_timeout is one for all queues"
    } else {
        ""
    };
    (!foreign.is_empty()).then(|| {
        format!(
            "without {}, which queues of type '{}' do not have: programs that declare it so are refused (406){instead}",
            quoted(&foreign),
            kind.name()
        )
    })
}

/// What is said of a policy that matches queues and is not for them, for the sake of the first such queue: those of a vhost,
/// and `more` by type and name.
pub(in crate::management) fn policy_remark<'a>(
    policy: &Policy,
    vhost: Option<&'a VhostTopology>,
    more: impl Iterator<Item = (QueueType, &'a str)>,
) -> Option<String> {
    let there = vhost.into_iter().flat_map(|vhost| vhost.queues.iter());
    let there = there.map(|(name, queue)| (queue.queue_type(), name.as_str()));
    there.chain(more).find_map(|(kind, name)| {
        let keys = policy.keys_against(kind, name);
        (!keys.is_empty()).then(|| {
            format!(
                "it matches queue '{}' and does not apply to it, because of {}, which queues of type '{}' do not have: put the \
                 rest into a policy of its own",
                shown(name),
                quoted(&keys),
                kind.name()
            )
        })
    })
}

fn quoted(names: &[impl AsRef<str>]) -> String {
    names.iter().map(|name| format!("'{}'", shown(name.as_ref()))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::broker::policy::PolicyKind;
    use crate::model::table::FieldValue;

    #[test]
    fn arguments_of_other_types_are_taken_out() {
        let mut arguments = FieldTable::default();
        for name in ["x-max-length", "x-consumer-timeout", "x-mine", "x-delivery-limit"] {
            arguments.push(name, FieldValue::I64(5));
        }
        let told = take_foreign_arguments(QueueType::Classic, &mut arguments).unwrap();
        assert!(told.starts_with("without 'x-consumer-timeout', 'x-delivery-limit', which queues of type 'classic' "));
        assert!(told.ends_with("; queues.consumer_timeout is one for all queues"), "{told}");
        let left: Vec<&str> = arguments.0.iter().map(|(name, _)| &**name).collect();
        assert_eq!(left, ["x-max-length", "x-mine"]);
        assert_eq!(take_foreign_arguments(QueueType::Classic, &mut arguments), None);
    }

    #[test]
    fn a_policy_that_matches_and_does_not_apply_is_told() {
        let told = |apply_to: &str, definition: serde_json::Value| {
            let value = json!({"pattern": "^a", "apply-to": apply_to, "definition": definition});
            let policy = Policy::parse(PolicyKind::Regular, "p", &value).unwrap();
            let queues = [(QueueType::Classic, "b"), (QueueType::Quorum, "a1"), (QueueType::Classic, "a2")];
            policy_remark(&policy, None, queues.into_iter())
        };
        let limited = json!({"delivery-limit": 3, "max-length": 10});
        let expected = "it matches queue 'a2' and does not apply to it, because of 'delivery-limit', which";
        assert!(told("queues", limited.clone()).is_some_and(|told| told.starts_with(expected)));
        assert_eq!(told("quorum_queues", limited), None);
        assert_eq!(told("queues", json!({"max-length": 10})), None);
    }
}
