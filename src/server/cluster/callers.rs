//! Places for the connections of HTTP that other nodes pass on to the one that leads. Each listener of each node has its own, as it
//! has there: a crowd at one of them keeps nobody from another, and no probe from a Unix socket.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::super::admission::{Admission, Descriptors, Places};
use super::super::http;
use super::hello::Purpose;

/// See the module's documentation.
pub(super) struct Callers {
    places: Places,
    /// As at the start: a limit that was lower for a while is not to hold for good.
    descriptors: Descriptors,
    /// By the number of the node, and whether it is for its Unix socket.
    listeners: Mutex<BTreeMap<(u16, bool), Arc<Admission>>>,
}

impl Callers {
    /// `places` are those of one node's port.
    pub(super) fn new(places: Places) -> Self {
        let descriptors = Descriptors::of_process();
        Self { places: places.passed_on(descriptors), descriptors, listeners: Mutex::default() }
    }

    pub(super) fn of(&self, node: u16, purpose: Purpose) -> Arc<Admission> {
        let is_local = purpose == Purpose::Local;
        let new =
            || if is_local { http::local_admission(self.descriptors) } else { Admission::new("http", self.places) };
        Arc::clone(self.listeners.lock().entry((node, is_local)).or_insert_with(new))
    }
}
