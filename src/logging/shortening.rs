//! Lines that are too long: peers choose names and reasons, some of them before any login.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Bytes of a line that is left as it is.
const LINE_MAX: usize = 8192;
/// Bytes that are kept of each quoted value of a longer one.
const VALUE_MAX: usize = 1024;
/// Bytes of the longest escape behind its backslash, as in `\u{10ffff}`.
const ESCAPE_MAX: usize = 9;

/// A line of text or JSON with its long values cut, so that the fields behind them are kept and JSON stays that. Text that is still too
/// long is cut as well.
pub(super) fn shortened(line: &str) -> Cow<'_, str> {
    if line.len() <= LINE_MAX {
        return Cow::Borrowed(line);
    }
    let (mut short, mut rest) = (String::new(), line);
    while let Some((before, quoted)) = rest.split_once('"') {
        let (value, behind) = quoted.split_at(value_length(quoted));
        short.extend([before, "\""]);
        push_cut(&mut short, value, VALUE_MAX);
        rest = behind.strip_prefix('"').inspect(|_| short.push('"')).unwrap_or(behind);
    }
    short.push_str(rest);
    let mut kept = String::new();
    push_cut(&mut kept, &short, LINE_MAX);
    Cow::Owned(kept)
}

/// Bytes up to the closing quote, or all.
fn value_length(quoted: &str) -> usize {
    let mut is_escaped = false;
    let is_end = |byte: u8| {
        let was_escaped = std::mem::take(&mut is_escaped);
        is_escaped = byte == b'\\' && !was_escaped;
        byte == b'"' && !was_escaped
    };
    quoted.bytes().position(is_end).unwrap_or(quoted.len())
}

fn push_cut(line: &mut String, text: &str, bytes_max: usize) {
    if text.len() <= bytes_max {
        return line.push_str(text);
    }
    let mut kept = (0..=bytes_max).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    // Never within an escape.
    if let Some(last) = kept.rfind('\\').filter(|last| kept.len() - last <= ESCAPE_MAX) {
        kept = kept[..last].trim_end_matches('\\');
    }
    // Writing to a string does not fail.
    let _ = write!(line, "{kept}... ({} bytes more)", text.len() - kept.len());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn what_follows_a_long_value_is_kept() {
        let line = format!("WARN refused user={:?} peer=::1", "u".repeat(10_000));
        assert_eq!(
            shortened(&line),
            format!("WARN refused user=\"{}... (8976 bytes more)\" peer=::1", "u".repeat(1024))
        );
        assert_eq!(shortened(&line[..LINE_MAX]), &line[..LINE_MAX]);
    }

    proptest! {
        #[test]
        fn no_line_is_long(piece in r#"["\\aü ]{1,12}"#) {
            prop_assert!(shortened(&piece.repeat(20_000)).len() < LINE_MAX + 40);
        }

        #[test]
        fn json_stays_that(before in "a{0,12}", piece in r#"["\\aü\x01\n]{1,12}"#) {
            let name = before + &piece.repeat(9000);
            let line = json!({"a": name, "b": name, "peer": "::1"}).to_string();
            let short: Value = serde_json::from_str(&shortened(&line)).unwrap();
            prop_assert_eq!(&short["peer"], "::1");
            prop_assert!(name.starts_with(short["b"].as_str().unwrap().split_once("...").unwrap().0));
        }
    }
}
