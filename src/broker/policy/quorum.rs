//! What quorum queues do by their arguments and policies. Which of the two counts differs from key to key, and partly from
//! classic queues.

use serde_json::{Map, Value};

use crate::model::entity::{
    DeadLetterStrategy, DelayedRetry, Overflow, QueueOptions, QuorumOptions, RetriedReturns, RetryBackoff,
};
use crate::model::table::{FieldTable, FieldValue};

/// Where exponential delays stop growing unless a maximum is named: an hour.
const BACKOFF_MAX_MS: u64 = 3_600_000;

/// Adds to the options that it has in common with classic queues what a quorum queue does besides.
pub(super) fn complete(options: &mut QueueOptions, arguments: &FieldTable, definition: &Map<String, Value>) {
    let said = Said { arguments, definition };
    options.overflow = match said.policy_or_argument("overflow").map(Overflow::from_name) {
        Some(Overflow::RejectPublish) => Overflow::RejectPublish,
        Some(Overflow::DropHead | Overflow::RejectPublishDlx) | None => Overflow::DropHead,
    };
    options.consumer_timeout_ms = said.smaller("consumer-timeout").or(options.consumer_timeout_ms);
    let is_kept = options.overflow == Overflow::RejectPublish && options.dead_letter.is_some();
    let strategy = said.argument("dead-letter-strategy").or_else(|| said.policy("dead-letter-strategy"));
    options.quorum = Some(QuorumOptions {
        delivery_limit: said.delivery_limit(),
        dead_letter_strategy: match strategy {
            Some("at-least-once") if is_kept => DeadLetterStrategy::AtLeastOnce,
            _ => DeadLetterStrategy::AtMostOnce,
        },
        delayed_retry: said.delayed_retry(),
        disconnected_timeout_ms: said.smaller("consumer-disconnected-timeout").unwrap_or(0),
    });
}

/// The smaller of two delivery limits, where a negative one is none.
pub(super) fn smaller_limit(a: i64, b: i64) -> i64 {
    if a < 0 || b < 0 { a.max(b) } else { a.min(b) }
}

/// What is said of a queue, by keys of policies.
struct Said<'a> {
    arguments: &'a FieldTable,
    definition: &'a Map<String, Value>,
}

impl<'a> Said<'a> {
    fn value(&self, key: &str) -> Option<&'a FieldValue> {
        self.arguments.0.iter().find(|(name, _)| name.strip_prefix("x-") == Some(key)).map(|(_, value)| value)
    }

    fn argument(&self, key: &str) -> Option<&'a str> {
        self.value(key).and_then(FieldValue::as_str)
    }

    fn policy(&self, key: &str) -> Option<&'a str> {
        self.definition.get(key).and_then(Value::as_str)
    }

    fn policy_or_argument(&self, key: &str) -> Option<&'a str> {
        self.policy(key).or_else(|| self.argument(key))
    }

    fn smaller(&self, key: &str) -> Option<u64> {
        let argument = self.value(key).and_then(FieldValue::as_integer).and_then(|number| u64::try_from(number).ok());
        let policy = self.definition.get(key).and_then(Value::as_u64);
        argument.into_iter().chain(policy).min()
    }

    fn delivery_limit(&self) -> Option<u32> {
        let argument = self.value("delivery-limit").and_then(FieldValue::as_integer);
        let policy = self.definition.get("delivery-limit").and_then(Value::as_i64);
        match argument.into_iter().chain(policy).reduce(smaller_limit) {
            None => Some(QuorumOptions::DELIVERY_LIMIT),
            Some(limit) => (limit >= 0).then(|| u32::try_from(limit).unwrap_or(u32::MAX)),
        }
    }

    /// The kind of retry is the policy's, and the waits are the smaller ones: they may come from different places.
    fn delayed_retry(&self) -> Option<DelayedRetry> {
        let of = match self.policy_or_argument("delayed-retry-type")? {
            "all" => RetriedReturns::All,
            "failed" => RetriedReturns::Failed,
            "returned" => RetriedReturns::Returned,
            _ => return None,
        };
        let min_ms = self.smaller("delayed-retry-min")?;
        let backoff = match self.policy_or_argument("delayed-retry-backoff") {
            Some("exponential") => RetryBackoff::Exponential,
            _ => RetryBackoff::Linear,
        };
        // Without a maximum RabbitMQ's delays do not grow; who asks for ours wants them to.
        let usual_max_ms = if backoff == RetryBackoff::Exponential { min_ms.max(BACKOFF_MAX_MS) } else { min_ms };
        let max_ms = self.smaller("delayed-retry-max").unwrap_or(usual_max_ms);
        let jitter = self.definition.get("delayed-retry-jitter").and_then(Value::as_bool);
        let jitter = jitter.unwrap_or(self.value("delayed-retry-jitter") == Some(&FieldValue::Bool(true)));
        Some(DelayedRetry { of, min_ms: min_ms.min(max_ms), max_ms, backoff, jitter })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{Policies, Policy, PolicyKind, Target, options_of};
    use super::*;
    use crate::broker::tests::settings;
    use crate::model::entity::QueueType;

    /// What a quorum queue does with these arguments and under these policies.
    fn options(arguments: &[(&str, FieldValue)], regular: Value, operator: Value) -> QueueOptions {
        let mut policies = Policies::default();
        for (kind, definition) in [(PolicyKind::Regular, regular), (PolicyKind::Operator, operator)] {
            if !definition.is_null() {
                let value = json!({"pattern": "", "definition": definition});
                policies.set(kind, Policy::parse(kind, "p", &value).unwrap());
            }
        }
        let mut table = FieldTable::default();
        table.push("x-queue-type", FieldValue::string("quorum"));
        arguments.iter().for_each(|(name, value)| table.push(name, value.clone()));
        let applied = policies.applied(Target::Queue(QueueType::Quorum), "q");
        options_of(&table, false, applied.as_deref(), &settings(1))
    }

    fn retry(of: RetriedReturns, min_ms: u64, max_ms: u64) -> Option<DelayedRetry> {
        Some(DelayedRetry { of, min_ms, max_ms, backoff: RetryBackoff::Linear, jitter: false })
    }

    /// The example that was recorded of RabbitMQ.
    #[test]
    fn two_policies_come_to_one() {
        let regular = json!({
            "max-length": 20, "message-ttl": 5000, "overflow": "drop-head", "delivery-limit": 9,
            "delayed-retry-type": "all", "delayed-retry-min": 100, "delayed-retry-max": 5000,
        });
        let operator = json!({
            "max-length": 10, "message-ttl": 7000, "overflow": "reject-publish", "delivery-limit": 4,
            "delayed-retry-type": "failed", "delayed-retry-min": 200, "delayed-retry-max": 900,
        });
        let expected = QueueOptions {
            max_length: Some(10),
            message_ttl_ms: Some(5000),
            overflow: Overflow::RejectPublish,
            quorum: Some(QuorumOptions {
                disconnected_timeout_ms: 0,
                delivery_limit: Some(4),
                delayed_retry: retry(RetriedReturns::Failed, 200, 900),
                ..QuorumOptions::default()
            }),
            ..QueueOptions::default()
        };
        assert_eq!(options(&[], regular, operator), expected);
    }

    #[test]
    fn exponential_delays_grow_without_a_maximum() {
        let policy = json!({"delayed-retry-type": "all", "delayed-retry-min": 5});
        let exponential = [("x-delayed-retry-backoff", FieldValue::string("exponential"))];
        for (arguments, max_ms) in [(&[][..], 5), (&exponential, BACKOFF_MAX_MS)] {
            let rules = options(arguments, policy.clone(), Value::Null).quorum.unwrap();
            assert_eq!(rules.delayed_retry.unwrap().max_ms, max_ms);
        }
    }

    #[test]
    fn delivery_limits() {
        // Argument, policy, operator policy; none is 20, and a negative one is no limit unless there is another.
        let cases = [
            ([None, None, None], Some(20)),
            ([Some(5), None, None], Some(5)),
            ([Some(-1), None, None], None),
            ([None, Some(-1), None], None),
            ([Some(5), Some(7), None], Some(5)),
            ([Some(50), Some(7), None], Some(7)),
            ([Some(5), Some(-1), None], Some(5)),
            ([Some(-1), Some(7), Some(9)], Some(7)),
            ([Some(-3), Some(-2), Some(-1)], None),
            ([None, Some(-1), Some(9)], Some(9)),
            ([Some(1 << 40), None, None], Some(u32::MAX)),
        ];
        for ([argument, regular, operator], expected) in cases {
            let arguments = argument.map(|limit| ("x-delivery-limit", FieldValue::I64(limit)));
            let policy = |limit: Option<i64>| limit.map_or(Value::Null, |limit| json!({"delivery-limit": limit}));
            let found = options(arguments.as_slice(), policy(regular), policy(operator));
            assert_eq!(found.quorum.unwrap().delivery_limit, expected, "{argument:?} {regular:?} {operator:?}");
        }
    }

    #[test]
    fn dead_letters_are_kept_where_publishers_can_be_refused() {
        let text = |name, text| (name, FieldValue::string(text));
        let kept = text("x-dead-letter-strategy", "at-least-once");
        let letters = text("x-dead-letter-exchange", "x");
        let refuses = text("x-overflow", "reject-publish");
        let strategy = |arguments: &[(&str, FieldValue)], policy: Value| {
            options(arguments, policy, Value::Null).quorum.unwrap().dead_letter_strategy
        };
        let (once, twice) = (DeadLetterStrategy::AtMostOnce, DeadLetterStrategy::AtLeastOnce);
        let all = [kept.clone(), letters.clone(), refuses.clone()];
        assert_eq!(strategy(&all, Value::Null), twice);
        assert_eq!(strategy(&[kept.clone(), letters.clone()], Value::Null), once);
        assert_eq!(strategy(&[kept.clone(), refuses.clone()], Value::Null), once);
        assert_eq!(strategy(&all, json!({"overflow": "drop-head"})), once, "the policy's overflow counts");
        assert_eq!(strategy(&all, json!({"dead-letter-strategy": "at-most-once"})), twice, "the argument counts");
        let policy =
            json!({"dead-letter-strategy": "at-least-once", "dead-letter-exchange": "x", "overflow": "reject-publish"});
        assert_eq!(strategy(&[], policy), twice);
    }

    #[test]
    fn overflow_is_the_policys() {
        let overflow = |argument: &str, policy: Value| {
            options(&[("x-overflow", FieldValue::string(argument))], policy, Value::Null).overflow
        };
        assert_eq!(overflow("drop-head", json!({"overflow": "reject-publish"})), Overflow::RejectPublish);
        assert_eq!(overflow("reject-publish", json!({"max-length": 5})), Overflow::RejectPublish);
        assert_eq!(overflow("reject-publish", json!({"overflow": "reject-publish-dlx"})), Overflow::DropHead);
        assert_eq!(overflow("reject-publish-dlx", Value::Null), Overflow::DropHead);
    }

    #[test]
    fn retries_of_arguments_and_policies() {
        let retried = |kind: &str, min: i64, max: Option<i64>| {
            let mut arguments =
                vec![("x-delayed-retry-type", FieldValue::string(kind)), ("x-delayed-retry-min", FieldValue::I64(min))];
            arguments.extend(max.map(|max| ("x-delayed-retry-max", FieldValue::I64(max))));
            arguments
        };
        let found = |arguments: &[(&str, FieldValue)], policy: Value| {
            options(arguments, policy, Value::Null).quorum.unwrap().delayed_retry
        };
        use RetriedReturns::{All, Failed, Returned};
        assert_eq!(found(&retried("all", 10, None), Value::Null), retry(All, 10, 10), "it does not grow");
        assert_eq!(found(&retried("returned", 10, Some(50)), Value::Null), retry(Returned, 10, 50));
        assert_eq!(found(&retried("disabled", 10, Some(50)), Value::Null), None);
        let disabled = json!({"delayed-retry-type": "disabled"});
        assert_eq!(found(&retried("all", 10, None), disabled), None);
        let failed = json!({"delayed-retry-type": "failed", "delayed-retry-min": 20, "delayed-retry-max": 30});
        assert_eq!(found(&retried("all", 10, Some(50)), failed.clone()), retry(Failed, 10, 30));
        assert_eq!(found(&retried("all", 40, None), failed.clone()), retry(Failed, 20, 30));
        let shorter = json!({"delayed-retry-max": 5});
        assert_eq!(found(&retried("all", 10, Some(50)), shorter), retry(All, 5, 5), "never above the maximum");
        let arguments = [
            ("x-delayed-retry-backoff", FieldValue::string("exponential")),
            ("x-delayed-retry-jitter", FieldValue::Bool(true)),
        ];
        let expected = retry(Failed, 20, 30).map(|linear| DelayedRetry {
            backoff: RetryBackoff::Exponential,
            jitter: true,
            ..linear
        });
        assert_eq!(found(&arguments, failed.clone()), expected);
        let mut plain = failed;
        plain["delayed-retry-backoff"] = "linear".into();
        plain["delayed-retry-jitter"] = false.into();
        assert_eq!(found(&arguments, plain), retry(Failed, 20, 30), "the policy counts");
    }

    #[test]
    fn the_time_for_an_acknowledgement() {
        let timeout = |argument: Option<i64>, policy: Option<i64>, configured| {
            let mut options = QueueOptions { consumer_timeout_ms: configured, ..QueueOptions::default() };
            let mut arguments = FieldTable::default();
            argument.iter().for_each(|timeout| arguments.push("x-consumer-timeout", FieldValue::I64(*timeout)));
            let definition =
                policy.map(|timeout| ("consumer-timeout".to_owned(), timeout.into())).into_iter().collect();
            complete(&mut options, &arguments, &definition);
            options.consumer_timeout_ms
        };
        assert_eq!(timeout(None, None, Some(9)), Some(9));
        assert_eq!(timeout(Some(50), None, Some(9)), Some(50), "also a longer one");
        assert_eq!(timeout(Some(50), Some(40), Some(9)), Some(40));
        assert_eq!(timeout(Some(0), Some(40), None), Some(0));
    }
}
