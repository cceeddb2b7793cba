//! What AMQP consumers say of where they begin: `x-stream-offset`.

use crate::model::entity::{age_ms, render};
use crate::model::ids::Timestamp;
use crate::model::stream::OffsetSpec;
use crate::model::table::{FieldTable, FieldValue};

/// The argument that says it, and the header of each delivery that tells where it stands.
pub const OFFSET: &str = "x-stream-offset";

impl OffsetSpec {
    /// What a consumer's arguments say; [`Self::Next`] where they say nothing.
    ///
    /// # Errors
    ///
    /// RabbitMQ's text for a value that says nothing.
    pub fn of(arguments: &FieldTable) -> Result<Self, String> {
        let Some(value) = arguments.find(OFFSET) else { return Ok(Self::Next) };
        if let Some(offset) = value.as_integer() {
            return Ok(u64::try_from(offset).map_or(Self::First, Self::At));
        }
        let refused = |value: String| Err(format!("{{invalid_stream_offset_arg,{{{value}}}}}"));
        match value {
            FieldValue::Timestamp(seconds) => Ok(Self::Since(Timestamp(seconds.saturating_mul(1000)))),
            FieldValue::LongString(text) | FieldValue::Binary(text) => match &text[..] {
                b"first" => Ok(Self::First),
                b"last" => Ok(Self::Last),
                b"next" => Ok(Self::Next),
                other => match std::str::from_utf8(other).ok().and_then(age_ms) {
                    Some(ms) => Ok(Self::Ago(ms)),
                    None => refused(format!("longstr,<<\"{}\">>", String::from_utf8_lossy(text))),
                },
            },
            other => refused(format!("{},{}", other.type_name(), render(other))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn specifications() {
        let of = |value: FieldValue| OffsetSpec::of(&FieldTable(vec![(OFFSET.into(), value)]));
        let text = |text| of(FieldValue::string(text));
        assert_eq!(OffsetSpec::of(&FieldTable::default()), Ok(OffsetSpec::Next));
        assert_eq!(text("first"), Ok(OffsetSpec::First));
        assert_eq!(text("last"), Ok(OffsetSpec::Last));
        assert_eq!(text("next"), Ok(OffsetSpec::Next));
        assert_eq!(text("1h"), Ok(OffsetSpec::Ago(3_600_000)));
        assert_eq!(of(FieldValue::I64(5)), Ok(OffsetSpec::At(5)));
        assert_eq!(of(FieldValue::I32(-1)), Ok(OffsetSpec::First));
        assert_eq!(of(FieldValue::Timestamp(7)), Ok(OffsetSpec::Since(Timestamp(7000))));
        for refused in ["5", "abc", "", "0s"] {
            let expected = format!("{{invalid_stream_offset_arg,{{longstr,<<\"{refused}\">>}}}}");
            assert_eq!(text(refused), Err(expected));
        }
        assert_eq!(of(FieldValue::Bool(true)), Err("{invalid_stream_offset_arg,{bool,true}}".to_owned()));
    }
}
