//! What the requests of one user share, for as long as any of them has it.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// See the module's documentation. `K` is the user, and perhaps a kind of request.
pub(super) struct ByUser<K, T>(Mutex<HashMap<K, Weak<T>>>);

impl<K, T> Default for ByUser<K, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash + Clone, T> ByUser<K, T> {
    /// What other requests have under this key, or else a `new` one.
    pub(super) fn get(&self, key: &K, new: impl FnOnce() -> T) -> Arc<T> {
        let mut all = self.0.lock();
        all.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, one| one.strong_count() > 0);
            let one = Arc::new(new());
            all.insert(key.clone(), Arc::downgrade(&one));
            one
        })
    }
}
