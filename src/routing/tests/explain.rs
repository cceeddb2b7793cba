//! Why a binding is followed, or is not.

use super::*;
use crate::routing::explain::{followed, why, why_not};

fn reason(kind: ExchangeKind, binding: &Binding, key: &str, headers: &FieldTable) -> String {
    let mut encoded = Vec::new();
    headers.encode(&mut encoded);
    let facts = Facts { headers: encoded.get(4..), ..Facts::default() };
    let exchange = exchange("x", kind);
    let binding = Arc::new(binding.clone());
    match followed(&exchange, &[Arc::clone(&binding)], key.as_bytes(), &facts)[..] {
        [true] => why(kind, &binding, key.as_bytes()),
        _ => why_not(exchange.kind, &[binding], key.as_bytes(), &facts).remove(0),
    }
}

#[test]
fn topics_tell_the_word_that_differs() {
    for (pattern, key, expected) in [
        ("orders.#", "orders.new", "orders.# matches orders.new"),
        ("*.sent", "orders.new", "word 2 is new, not sent"),
        ("orders.*", "orders", "orders has 1 words, orders.* asks for 2"),
        ("orders.*", "orders.a.b", "orders.a.b has 3 words, orders.* asks for 2"),
        ("a.#.b.c", "a.b", "a.b has 2 words, a.#.b.c asks for 3 or more"),
        ("a.#.b", "a.c.d", "what follows the # of a.#.b is not in a.c.d"),
        ("a", "", "empty has 0 words, a asks for 1"),
    ] {
        assert_eq!(reason(ExchangeKind::Topic, &to_queue("x", "q", pattern), key, &FieldTable::default()), expected);
    }
}

#[test]
fn headers_tell_the_one_that_differs() {
    let asks = table(&[("a", FieldValue::string("1")), ("n", FieldValue::I64(5))]);
    let binding = |arguments| binding("x", Destination::Queue("q".into()), "", arguments);
    let reason =
        |headers: &[(&str, FieldValue)]| reason(ExchangeKind::Headers, &binding(asks.clone()), "", &table(headers));
    let (a, n) = (("a", FieldValue::string("1")), ("n", FieldValue::I32(5)));
    assert_eq!(reason(&[a.clone(), n.clone()]), "the headers are as it asks");
    assert_eq!(reason(std::slice::from_ref(&a)), "there is no header n");
    assert_eq!(reason(&[("a", FieldValue::string("2")), n]), "the header a is 2, not 1");
}

#[test]
fn of_several_a_hash_follows_the_one_that_routing_does() {
    let mut routing = all_kinds();
    let bindings: Vec<Arc<Binding>> =
        (0..10).map(|id| Arc::new(to_queue("x-consistent-hash", &format!("q{id}"), "1"))).collect();
    bindings.iter().for_each(|binding| _ = routing.bind(binding));
    for key in 0..50u64 {
        let key = key.to_string();
        let hash = exchange("x-consistent-hash", ExchangeKind::ConsistentHash);
        let is_followed = followed(&hash, &bindings, key.as_bytes(), &Facts::default());
        let mut targets = Targets::default();
        routing.route(b"x-consistent-hash", &[key.as_bytes()], &Facts::default(), &mut targets).unwrap();
        let at = is_followed.iter().position(|followed| *followed).unwrap();
        assert_eq!(targets.queues(), [target(at as u64)]);
        assert_eq!(is_followed.iter().filter(|followed| **followed).count(), 1);
    }
}
