//! What things of a list have to be like, as the query `where` says it: `jobs type:quorum messages_ready>1000 consumers:0`.
//!
//! Words stand between spaces, and all of them have to fit. One without an operator is a part of the name. Others begin with a
//! dotted path. A space inside a value is written as `%20`.

use serde_json::Value;

use super::call::{Query, decode};

/// Words that are looked at.
const WORDS_MAX: usize = 20;
/// The longer ones first.
const OPERATORS: [(&str, Operator); 6] = [
    (">=", Operator::AtLeast),
    ("<=", Operator::AtMost),
    (":", Operator::Like),
    ("=", Operator::Equal),
    (">", Operator::Above),
    ("<", Operator::Below),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    AtLeast,
    AtMost,
    /// A part of a text, in any case of letters; the same number; anything at all where no value is given.
    Like,
    Equal,
    Above,
    Below,
}

struct Condition {
    path: String,
    operator: Operator,
    value: String,
    /// The value, if it is one.
    number: Option<f64>,
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Conditions {
    /// Parts of the name, in small letters.
    names: Vec<String>,
    others: Vec<Condition>,
}

impl Conditions {
    pub(super) fn of(query: &Query) -> Self {
        let mut conditions = Self::default();
        for word in query.get("where").unwrap_or_default().split_whitespace().take(WORDS_MAX) {
            match Condition::read(word) {
                Some(condition) => conditions.others.push(condition),
                None => conditions.names.push(decode(word).to_lowercase()),
            }
        }
        conditions
    }

    /// Whether a thing of this name fits. `field` may tell one field; `whole` is asked only where it does not.
    pub(super) fn fit(&self, name: &str, field: impl Fn(&str) -> Option<Value>, whole: impl FnOnce() -> Value) -> bool {
        let name = name.to_lowercase();
        if !self.names.iter().all(|part| name.contains(part.as_str())) {
            return false;
        }
        let mut others = Vec::new();
        for condition in &self.others {
            match field(&condition.path).filter(|_| !condition.is_about_presence()) {
                Some(value) if condition.fits(Some(&value)) => {}
                Some(_) => return false,
                None => others.push(condition),
            }
        }
        if others.is_empty() {
            return true;
        }
        let item = whole();
        let at = |path: &str| path.split('.').try_fold(&item, |value, key| value.get(key));
        others.iter().all(|condition| condition.fits(at(&condition.path)))
    }
}

impl Condition {
    fn read(word: &str) -> Option<Self> {
        let at = word.find([':', '=', '<', '>']).filter(|at| *at > 0)?;
        let (path, rest) = word.split_at(at);
        let (text, operator) = OPERATORS.iter().find(|(text, _)| rest.starts_with(text))?;
        let value = decode(&rest[text.len()..]);
        let number = value.parse().ok();
        Some(Self { path: path.to_owned(), operator: *operator, value, number })
    }

    /// Whether any value will do.
    fn is_about_presence(&self) -> bool {
        self.operator == Operator::Like && self.value.is_empty()
    }

    fn fits(&self, found: Option<&Value>) -> bool {
        let found = found.filter(|value| !value.is_null());
        if self.is_about_presence() {
            return found.is_some();
        }
        // What has not been counted yet is 0.
        let number = found.map_or(Some(0.0), Value::as_f64);
        if let (Some(number), Some(wanted)) = (number, self.number) {
            return match self.operator {
                Operator::AtLeast => number >= wanted,
                Operator::AtMost => number <= wanted,
                Operator::Like | Operator::Equal => (number - wanted).abs() < f64::EPSILON,
                Operator::Above => number > wanted,
                Operator::Below => number < wanted,
            };
        }
        let Some(found) = found else { return false };
        let text = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
        match self.operator {
            Operator::Like => text.to_lowercase().contains(&self.value.to_lowercase()),
            Operator::Equal => text == self.value,
            Operator::AtLeast | Operator::AtMost | Operator::Above | Operator::Below => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_words_have_to_fit() {
        let item = json!({
            "type": "quorum", "ready": 1000, "policy": null, "durable": true, "stats": {"in": {"rate": 2.5}},
            "arguments": {"x-dead-letter-exchange": "", "x-overflow": "Drop Head"},
        });
        let fits = |words: &str| {
            let query = format!("where={}", words.replace('%', "%25").replace(' ', "+"));
            let conditions = Conditions::of(&Query::parse(&query));
            let whole = conditions.fit("Jobs.created", |_| None, || item.clone());
            let one = |path: &str| (!path.contains('.')).then(|| item.get(path).cloned().unwrap_or_default());
            assert_eq!(conditions.fit("Jobs.created", one, || item.clone()), whole, "{words}");
            whole
        };
        for words in [
            "",
            "jobs created",
            "jobs type:Quor ready>999 ready>=1000 ready<1001 ready<=1000 ready:1000 ready=1000",
            "stats.in.rate>2",
            "stats.out.rate:0 stats.out.rate<1",
            "arguments.x-dead-letter-exchange: arguments.x-overflow:drop%20head",
            "type=quorum durable:true",
        ] {
            assert!(fits(words), "{words}");
        }
        for words in [
            "mail",
            "jobs type:classic",
            "ready>1000",
            "policy:",
            "policy:a",
            "type=Quorum",
            "type>a",
            "none:x",
            "jobs mail",
        ] {
            assert!(!fits(words), "{words}");
        }
    }
}
