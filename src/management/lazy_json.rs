//! JSON that is written as it is taken. As values, a list takes ten to a hundred times its text, and that may be more than all that it
//! tells of.

use std::fmt;
use std::io;
use std::iter::once;

use serde_json::{Map, Value};

/// Bytes from which on a piece of text is complete; and the parts that it has at most, as what is little text may have been much work.
const PIECE: usize = 32 * 1024;
const PIECE_PARTS: usize = 64;

enum Part {
    Sign(&'static str),
    Text(Vec<u8>),
    Value(Value),
}

/// Its items are pieces of its text.
pub(crate) struct LazyJson(Box<dyn Iterator<Item = Part> + Send>);

impl LazyJson {
    /// Of one value that may be large.
    pub(crate) fn of(value: &Value) -> Self {
        let mut text = JsonList::default();
        text.push(value);
        Self(Box::new(text.pieces.into_iter().map(Part::Text)))
    }

    pub(crate) fn array(items: impl Iterator<Item = Value> + Send + 'static) -> Self {
        Self::enclosing("[", items.map(|item| once(Part::Value(item))), "]")
    }

    /// The fields of `map`; each of `lists` is in the place of the one with its name, or else at the end.
    pub(crate) fn object(map: Map<String, Value>, lists: Vec<(&str, Self)>) -> Self {
        let mut fields: Vec<_> =
            map.into_iter().map(|(name, value)| (name, Self(Box::new(once(Part::Value(value)))))).collect();
        for (name, list) in lists {
            match fields.iter_mut().find(|(other, _)| other == name) {
                Some((_, value)) => *value = list,
                None => fields.push((name.to_owned(), list)),
            }
        }
        let field =
            |(name, value): (String, Self)| [Part::Value(name.into()), Part::Sign(":")].into_iter().chain(value.0);
        Self::enclosing("{", fields.into_iter().map(field), "}")
    }

    fn enclosing<I: Iterator<Item = Part> + Send + 'static>(
        open: &'static str,
        items: impl Iterator<Item = I> + Send + 'static,
        close: &'static str,
    ) -> Self {
        let parts =
            items.enumerate().flat_map(|(at, item)| once(Part::Sign(if at == 0 { "" } else { "," })).chain(item));
        Self(Box::new(once(Part::Sign(open)).chain(parts).chain(once(Part::Sign(close)))))
    }

    /// Its text.
    ///
    /// # Errors
    ///
    /// That has more than `bytes_max`: the same JSON once more.
    pub(crate) async fn whole(mut self, bytes_max: usize) -> Result<Vec<u8>, Self> {
        let mut text = Vec::new();
        while let Some(piece) = self.next() {
            if !text.is_empty() {
                tokio::task::yield_now().await;
            }
            text.extend(piece);
            if text.len() > bytes_max {
                return Err(Self(Box::new(once(Part::Text(text)).chain(self.0))));
            }
        }
        Ok(text)
    }
}

impl Iterator for LazyJson {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut piece = Vec::new();
        for part in self.0.by_ref().take(PIECE_PARTS) {
            match part {
                Part::Sign(sign) => piece.extend_from_slice(sign.as_bytes()),
                Part::Text(text) => piece.extend(text),
                Part::Value(value) => serde_json::to_writer(&mut piece, &value).expect("a vector takes any value"),
            }
            if piece.len() >= PIECE {
                break;
            }
        }
        (!piece.is_empty()).then_some(piece)
    }
}

impl fmt::Debug for LazyJson {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LazyJson")
    }
}

/// An array that is text from the start, for what has to be looked at before anything is answered.
#[derive(Debug, Default)]
pub(crate) struct JsonList {
    /// Without its brackets. All but the last are complete.
    pieces: Vec<Vec<u8>>,
    count: u64,
}

impl JsonList {
    pub(crate) fn push(&mut self, value: &Value) {
        let comma: &[u8] = if self.count > 0 { b"," } else { b"" };
        self.count += 1;
        io::Write::write_all(self, comma).expect("it takes all");
        serde_json::to_writer(self, value).expect("it takes all");
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn bytes(&self) -> usize {
        self.pieces.split_last().map_or(0, |(last, others)| others.len() * PIECE + last.len())
    }
}

impl io::Write for JsonList {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pieces.last().is_none_or(|last| last.len() == PIECE) {
            self.pieces.push(Vec::with_capacity(PIECE));
        }
        let last = self.pieces.last_mut().expect("there is one now");
        let length = bytes.len().min(PIECE - last.len());
        last.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<JsonList> for LazyJson {
    fn from(list: JsonList) -> Self {
        Self::enclosing("[", once(list.pieces.into_iter().map(Part::Text)), "]")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn it_is_the_text_of_its_values_wherever_it_is_interrupted() {
        let numbers = |count: u64| LazyJson::array((0..count).map(Value::from));
        let expected = json!({"a\"": 1, "b": (0..500).collect::<Vec<_>>(), "c": {}, "d": []}).to_string().into_bytes();
        for bytes_max in [0, 300, expected.len() - 1, expected.len()] {
            let Value::Object(map) = json!({"a\"": 1, "b": null, "c": {}}) else { unreachable!() };
            let text = LazyJson::object(map, vec![("d", numbers(0)), ("b", numbers(500))]).whole(bytes_max).await;
            assert_eq!(text.is_ok(), bytes_max == expected.len());
            assert_eq!(text.unwrap_or_else(|rest| rest.flatten().collect()), expected);
        }
    }

    #[test]
    fn a_list_is_cut_anywhere() {
        let (mut list, values) = (JsonList::default(), [0, PIECE - 5, 1, 3 * PIECE].map(|it| json!("x".repeat(it))));
        values.iter().for_each(|value| list.push(value));
        let expected = json!(values).to_string().into_bytes();
        assert_eq!((list.count(), list.bytes()), (4, expected.len() - 2));
        assert!(LazyJson::from(list).flatten().eq(expected));
    }

    #[test]
    fn pieces_are_short_and_little_work() {
        let first = |item: Value| LazyJson::array(std::iter::repeat(item)).next().unwrap().len();
        assert!(first("x".repeat(10_000).into()) < PIECE + 10_003);
        assert!(first(0.into()) <= PIECE_PARTS);
    }
}
