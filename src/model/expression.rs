//! Regular expressions that callers send: what is wrong with one, and what it costs. A few hundred bytes can be compiled to gigabytes, and
//! the library limits only each of their parts, so the cost is estimated before.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use fancy_regex::{CompileError, Error, Expr, Regex, RegexBuilder};

/// Bytes of a pattern, at most: to estimate is to parse.
const TEXT_MAX: usize = 64 << 10;
/// Bytes of memory for the pattern of a policy, and for the filters of one request together.
pub const MEMORY_MAX: u64 = 16 << 20;
/// Bytes of memory above which a pattern [is large](is_large).
const SMALL_MAX: u64 = 256 << 10;
/// Steps back that a filter may take before a name counts as no match.
const BACKTRACKS_MAX: usize = 10_000;
/// Parts that counted repetitions may add to a pattern. It may run through all of them between two steps back.
const COPIES_MAX: u64 = 4096;

// Bytes of memory. `tests/management/cases/test_bounds.py` holds them to what the process grows by.
/// Of the smallest automaton. What none can do, such as looking around, divides a pattern into several.
const AUTOMATON: u64 = 16 << 10;
/// Of a state, such as that for a byte.
const STATE: u64 = 128;
/// Of a class with few ranges in UTF-8, such as `[^a]`.
const NARROW_CLASS: u64 = 1 << 10;
/// Of `\d` and `\s`.
const SPARSE_CLASS: u64 = 8 << 10;
/// Of one such as `\w`, with the letters of all scripts.
const WIDE_CLASS: u64 = 56 << 10;

/// About how many bytes of memory a pattern takes when it is compiled.
///
/// # Errors
///
/// It cannot be parsed, or would take more than `memory_max`.
pub fn memory_of(pattern: &str, memory_max: u64) -> Result<u64, PatternFault> {
    let refuse = |reason: &str| PatternFault { reason: reason.to_owned(), place: pattern.chars().count() };
    if pattern.len() > TEXT_MAX {
        return Err(refuse(TOO_LARGE));
    }
    let tree = Expr::parse_tree(pattern).map_err(|error| PatternFault::of(pattern, &error))?;
    if !is_plain(&tree.expr, Within::default()) {
        return Err(refuse(NOT_PLAIN));
    }
    if unrolled(&tree.expr, |_| 1) > pattern.len() as u64 + COPIES_MAX {
        return Err(refuse(TOO_LARGE));
    }
    // While it runs, each state has places for each group.
    let memory = AUTOMATON + unrolled(&tree.expr, memory_of_part) / 4 * (4 + groups_of(&tree.expr));
    if memory > memory_max { Err(refuse(TOO_LARGE)) } else { Ok(memory) }
}

/// Whether a pattern takes so much memory that those who compile such have to take turns.
#[must_use]
pub fn is_large(pattern: &str) -> bool {
    memory_of(pattern, SMALL_MAX).is_err_and(|fault| fault.is_of_cost())
}

const TOO_LARGE: &str = "regular expression is too large";
const NOT_PLAIN: &str = "subroutine calls, conditions, back references within groups and repetitions within a repeated look-around are not supported";

/// What a part of a pattern lies in.
#[derive(Clone, Copy, Default)]
struct Within {
    group: bool,
    repetition: bool,
    repeated_look: bool,
}

/// Whether a part has nothing that multiplies with each level: copies of other parts, or passes over a name at each of its characters. The
/// parser limits the depth.
fn is_plain(part: &Expr, mut within: Within) -> bool {
    match part {
        Expr::Group(_) => within.group = true,
        Expr::LookAround(..) => (within.group, within.repeated_look) = (true, within.repetition),
        Expr::Repeat { hi: 2.., .. } if within.repeated_look => return false,
        Expr::Repeat { hi, .. } => within.repetition |= *hi > 1,
        Expr::Backref { .. } => return !within.group,
        Expr::Empty | Expr::Any { .. } | Expr::Assertion(_) | Expr::GeneralNewline { .. } | Expr::KeepOut => {}
        Expr::Literal { .. } | Expr::LiteralBytes { .. } | Expr::Delegate { .. } => {}
        Expr::Concat(_) | Expr::Alt(_) | Expr::AtomicGroup(_) => {}
        _ => return false,
    }
    part.children_iter().all(|child| is_plain(child, within))
}

fn groups_of(part: &Expr) -> u64 {
    u64::from(matches!(part, Expr::Group(_))) + part.children_iter().map(groups_of).sum::<u64>()
}

/// The sum over a part and all within it, where a counted repetition is as many copies.
fn unrolled(part: &Expr, weight: fn(&Expr) -> u64) -> u64 {
    let once = part.children_iter().map(|child| unrolled(child, weight)).fold(weight(part), u64::saturating_add);
    let Expr::Repeat { lo, hi, .. } = *part else { return once };
    let copies = if hi == usize::MAX { lo } else { hi.max(lo) };
    once.saturating_mul(copies.max(1) as u64)
}

/// Without what is within it.
fn memory_of_part(part: &Expr) -> u64 {
    match part {
        Expr::Literal { val, casei } => (STATE << u8::from(*casei)) * val.len() as u64,
        Expr::Delegate { inner, .. } => memory_of_class(inner),
        Expr::Any { .. } | Expr::Assertion(_) => NARROW_CLASS,
        Expr::Empty | Expr::Concat(_) | Expr::Alt(_) | Expr::Group(_) | Expr::Repeat { .. } => STATE,
        _ => 2 * AUTOMATON,
    }
}

fn memory_of_class(class: &str) -> u64 {
    let of_pair = |pair: &[u8]| match pair {
        [b'\\', b'd' | b'D' | b's' | b'S'] => SPARSE_CLASS,
        // A range that ends beyond ASCII may have all letters, each with its other cases.
        [b'\\', b'a'..=b'z' | b'A'..=b'Z'] | [b'-', 0x80..=0xff] => WIDE_CLASS,
        _ => STATE / 4,
    };
    NARROW_CLASS + class.as_bytes().windows(2).map(of_pair).sum::<u64>()
}

/// Compiles a filter for names, and takes its memory off the bytes that are `left` of [`MEMORY_MAX`].
///
/// # Errors
///
/// It is no regular expression, or too large.
pub fn filter(pattern: &str, left: &mut u64) -> Result<Regex, PatternFault> {
    *left -= memory_of(pattern, *left)?;
    RegexBuilder::new(pattern)
        .backtrack_limit(BACKTRACKS_MAX)
        .build()
        .map_err(|error| PatternFault::of(pattern, &error))
}

/// Patterns that were compiled lately, as long as they are in use: virtual hosts mostly have the same policies, and a node that begins
/// to lead needs all of them at once.
#[derive(Debug, Default)]
pub struct Compiled(BTreeMap<Box<str>, Weak<Regex>>);

impl Compiled {
    /// So many are remembered, of up to so many bytes.
    const COUNT_MAX: usize = 256;
    const TEXT_MAX: usize = 1024;

    /// Compiles a pattern, unless it is among them.
    ///
    /// # Errors
    ///
    /// It is no regular expression.
    pub fn get(&mut self, pattern: &str) -> Result<Arc<Regex>, PatternFault> {
        if let Some(regex) = self.0.get(pattern).and_then(Weak::upgrade) {
            return Ok(regex);
        }
        let regex = Arc::new(Regex::new(pattern).map_err(|error| PatternFault::of(pattern, &error))?);
        if self.0.len() == Self::COUNT_MAX {
            self.0.clear();
        }
        if pattern.len() <= Self::TEXT_MAX {
            self.0.insert(pattern.into(), Arc::downgrade(&regex));
        }
        Ok(regex)
    }
}

/// Why a pattern is no regular expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatternFault {
    /// In one line.
    pub reason: String,
    /// Characters of the pattern up to where it was noticed.
    pub place: usize,
}

impl PatternFault {
    /// Reads what the library says of `pattern`.
    #[must_use]
    pub fn of(pattern: &str, error: &Error) -> Self {
        let whole = pattern.chars().count();
        match error {
            Error::ParseError(at, kind) => {
                let before = pattern.get(..*at).unwrap_or(pattern);
                Self { reason: kind.to_string(), place: before.chars().count() }
            }
            Error::CompileError(kind) => match &**kind {
                CompileError::InnerError(error) => match error.syntax_error() {
                    Some(error) => Self::of_drawing(&error.to_string(), whole),
                    None => Self { reason: one_line(&error.to_string()), place: whole },
                },
                kind => Self { reason: one_line(&kind.to_string()), place: whole },
            },
            error => Self { reason: one_line(&error.to_string()), place: whole },
        }
    }

    /// Whether nothing but its cost is known to speak against the pattern.
    #[must_use]
    pub fn is_of_cost(&self) -> bool {
        [TOO_LARGE, NOT_PLAIN].contains(&self.reason.as_str())
    }

    /// Of an error that draws the pattern, with carets below the place, and says the reason last.
    fn of_drawing(drawing: &str, whole: usize) -> Self {
        const INDENT: usize = 4;
        let carets = drawing.lines().find(|line| line.contains('^') && line.trim().chars().all(|mark| mark == '^'));
        let place = carets.map_or(whole, |line| line.len().saturating_sub(INDENT));
        let reason = drawing.lines().rev().find_map(|line| line.strip_prefix("error: "));
        Self { reason: reason.map_or_else(|| one_line(drawing), str::to_owned), place: place.min(whole) }
    }
}

impl fmt::Display for PatternFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at position {}", self.reason, self.place)
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_in_use_is_compiled_once_and_little_is_kept_for_that() {
        let mut compiled = Compiled::default();
        for number in 0..=Compiled::COUNT_MAX {
            let [first, second] = [(); 2].map(|()| compiled.get(&number.to_string()).unwrap());
            assert!(Arc::ptr_eq(&first, &second) && Arc::strong_count(&first) == 2);
        }
        compiled.get(&"a".repeat(Compiled::TEXT_MAX + 1)).unwrap();
        assert_eq!(compiled.0.len(), 1);
    }

    #[test]
    fn usual_filters_are_compiled_and_costly_ones_are_not() {
        let names: Vec<_> = (0..300).map(|number| format!(r"^orders\.eu\.{number}$")).collect();
        for usual in [
            "",
            r"^(?!amq\.).*",
            r"^((?!tmp).)*$",
            r"^[\w.-]{1,100}$",
            r"(?i)^[\w-]{36}$",
            r"^[a-z0-9.]{1,255}$",
            r"(\d+)-\1\b",
            &names.join("|"),
        ] {
            assert_eq!(filter(usual, &mut { MEMORY_MAX }).err(), None, "{usual}");
        }
        let (looks, long) = (r"(?=a+b)".repeat(600), "a".repeat(TEXT_MAX + 1));
        let calls = [
            r"(a\g<1>?\g<1>?)",
            r"(?<n>a)\g<n>",
            r"(?P<n>a)(?P>n)",
            r"a\g<0>?",
            r"(a)(\1{9})",
            r"(a)(?<=\1+)",
            "(a)(?(1)b|c)",
        ];
        for costly in calls.into_iter().chain([
            r"\w{300}",
            "(?:a{0}){9999}",
            "(?:(?=.*).)*",
            "((a{999}){999}){999,}",
            &looks,
            &long,
            &"()".repeat(999),
        ]) {
            assert!(memory_of(costly, MEMORY_MAX).unwrap_err().is_of_cost(), "{costly}");
        }
        let mut left = MEMORY_MAX;
        assert_eq!([(); 2].map(|()| filter(r"\w{150}", &mut left).is_ok()), [true, false]);
    }

    #[test]
    fn the_reason_and_the_place_are_told_in_one_line() {
        for (pattern, reason, places) in [
            ("(a", "parenthesis", 0..=2),
            ("ab[", "class", 2..=3),
            ("*a", "repe", 0..=1),
            ("ab[z-a]", "range", 3..=7),
            ("ä\\", "ackslash", 1..=2),
        ] {
            let error = Regex::new(pattern).unwrap_err();
            let fault = PatternFault::of(pattern, &error);
            assert!(fault.reason.contains(reason) && !fault.reason.contains('\n'), "{pattern}: {fault}");
            assert!(places.contains(&fault.place), "{pattern}: {fault}");
        }
    }
}
