//! Bodies that were one when their message was published, and come back once for each queue or connection: from the log, or from the node that
//! leads. They are known again by their bytes, and so are in memory once, however many clients get them and do not read.

use std::hash::BuildHasher as _;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use hashbrown::DefaultHashBuilder;
use parking_lot::Mutex;

use crate::relay::Bodies;

/// Smaller ones are not looked for: each connection may have so many bytes of deliveries in any case.
const SHARED_MIN: usize = 64 * 1024;
/// Bodies that are known at a time, at most. Of two that come to one place the earlier is not known when it comes again.
const PLACES: usize = 4096;

/// See the module's documentation.
#[derive(Debug)]
pub struct SharedBodies {
    /// With a seed of its own: no publisher can aim at a place.
    hasher: DefaultHashBuilder,
    /// They keep no body alive.
    places: Vec<Mutex<Weak<Bytes>>>,
}

struct Body(Arc<Bytes>);

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Default for SharedBodies {
    fn default() -> Self {
        Self { hasher: DefaultHashBuilder::default(), places: (0..PLACES).map(|_| Mutex::default()).collect() }
    }
}

impl SharedBodies {
    /// The same bytes as somebody has them already, or as `own` gives them.
    pub(super) fn share(&self, body: &[u8], own: impl FnOnce() -> Bytes) -> Bytes {
        if body.len() < SHARED_MIN {
            return own();
        }
        let place = &self.places[self.hasher.hash_one(body) as usize % self.places.len()];
        let known = place.lock().upgrade();
        Bytes::from_owner(Body(known.filter(|known| **known == body).unwrap_or_else(|| {
            let new = Arc::new(own());
            *place.lock() = Arc::downgrade(&new);
            new
        })))
    }
}

impl Bodies for SharedBodies {
    fn keep(&self, body: &[u8]) -> Bytes {
        self.share(body, || Bytes::copy_from_slice(body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_there_once_as_long_as_somebody_has_it_and_is_never_taken_for_another() {
        let bodies = SharedBodies { places: vec![Mutex::default()], ..SharedBodies::default() };
        let (one, mut other) = (vec![1; SHARED_MIN], vec![1; SHARED_MIN]);
        other[SHARED_MIN / 2] = 2;
        let [first, second, third] = [&one, &one, &other].map(|body| bodies.keep(body));
        assert_eq!(first.as_ptr(), second.as_ptr());
        assert!(second == one && third == other);
        drop(third);
        assert!(bodies.places[0].lock().upgrade().is_none());
    }
}
