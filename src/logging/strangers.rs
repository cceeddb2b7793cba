//! Lines about connections that have not logged in. Anybody can cause thousands a second, which would push all else out of the log's files.
//!
//! Such a line is known by its fields: it names a `peer`, and no `user` unless that one's login is refused.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::layer::{Context, Filter};

use crate::model::source::network_of;

const WINDOW: Duration = Duration::from_secs(60);
/// Lines in that time about one source, so that it does not hide the others; and about all.
const OF_SOURCE: u32 = 100;
const OF_ALL: u32 = 1000;

/// Lets no more of them through than that. In place of the next one comes a line that says so.
pub(super) struct Strangers<F> {
    budget: Mutex<Budget>,
    /// Writes that line: events do not come through from within a filter.
    tell: F,
}

impl<F: Fn(&str)> Strangers<F> {
    pub(super) fn new(tell: F) -> Self {
        Self { budget: Mutex::default(), tell }
    }
}

impl<S, F: Fn(&str)> Filter<S> for Strangers<F> {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    // With these two the levels alone say which places in the code are skipped at no cost. The library asserts that no event is refused
    // of a place that is always wanted.
    fn callsite_enabled(&self, place: &'static Metadata<'static>) -> Interest {
        if may_be_limited(place) { Interest::sometimes() } else { Interest::always() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    #[expect(clippy::disallowed_methods, reason = "the lines have their time from the same source")]
    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        if !may_be_limited(event.metadata()) {
            return true;
        }
        let mut about = About::default();
        event.record(&mut about);
        let Some(source) = about.source.filter(|_| about.is_refusal || !about.has_user) else { return true };
        let spent = self.budget.lock().spend(source, Instant::now());
        if let Err(Some(whose)) = &spent {
            (self.tell)(&format!(
                "lines about connections {whose} that have not logged in are left out for up to a minute"
            ));
        }
        spent.is_ok()
    }
}

/// Who asks for more than `info` wants all.
fn may_be_limited(place: &Metadata<'_>) -> bool {
    *place.level() <= Level::INFO && place.fields().field("peer").is_some()
}

/// What the fields of a line say.
#[derive(Default)]
struct About {
    source: Option<IpAddr>,
    has_user: bool,
    is_refusal: bool,
}

impl Visit for About {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.has_user |= field.name() == "user" && !value.is_empty();
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "peer" {
            let peer = format!("{value:?}");
            let address = peer.parse().or_else(|_| peer.parse().map(|it: SocketAddr| it.ip()));
            self.source = address.ok().map(|it: IpAddr| it.to_canonical());
        } else if field.name() == "message" {
            self.is_refusal = format!("{value:?}").ends_with("login refused");
        }
    }
}

#[derive(Default)]
struct Budget {
    since: Option<Instant>,
    /// These two count the first line that is left out as well. No more sources are here than lines were let through.
    all: u32,
    by_source: HashMap<IpAddr, u32>,
}

impl Budget {
    /// Takes one line. The first that is refused comes with whose lines are.
    fn spend(&mut self, source: IpAddr, now: Instant) -> Result<(), Option<String>> {
        if self.since.is_none_or(|since| now.duration_since(since) >= WINDOW) {
            *self = Self { since: Some(now), ..Self::default() };
        }
        if self.all >= OF_ALL {
            let is_first = std::mem::replace(&mut self.all, OF_ALL + 1) == OF_ALL;
            return Err(is_first.then(|| "from anywhere".to_owned()));
        }
        let source = network_of(source);
        let own = self.by_source.entry(source).or_default();
        if *own >= OF_SOURCE {
            let is_first = std::mem::replace(own, OF_SOURCE + 1) == OF_SOURCE;
            return Err(is_first.then(|| format!("from {source}")));
        }
        (*own, self.all) = (*own + 1, self.all + 1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn one_source_hides_no_other_and_all_have_a_limit_until_the_minute_is_over() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        let source = |number: u32| IpAddr::from((0x0a00_0000 + number).to_be_bytes());
        assert!((0..OF_SOURCE).all(|_| budget.spend(source(0), now).is_ok()));
        assert_eq!(budget.spend(source(0), now), Err(Some("from 10.0.0.0".to_owned())));
        assert_eq!(budget.spend(source(0), now), Err(None));
        assert!((1..=OF_ALL - OF_SOURCE).all(|number| budget.spend(source(number), now).is_ok()));
        assert_eq!(budget.spend(source(5000), now), Err(Some("from anywhere".to_owned())));
        assert_eq!(budget.spend(source(5001), now), Err(None));
        assert_eq!(budget.by_source.len() as u32, OF_ALL - OF_SOURCE + 1);
        assert_eq!(budget.spend(source(0), now + WINDOW), Ok(()));
        let neighbour = |host: u32| IpAddr::from((u128::from(host) | 0x2001_0db8 << 96).to_be_bytes());
        assert!((0..OF_SOURCE).all(|host| budget.spend(neighbour(host), now + WINDOW).is_ok()));
        assert_eq!(budget.spend(neighbour(OF_SOURCE), now + WINDOW), Err(Some("from 2001:db8::".to_owned())));
    }
}
