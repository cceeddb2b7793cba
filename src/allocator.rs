//! The allocator, mimalloc, and when it takes memory back and returns it to the system.

pub use mimalloc::MiMalloc as Allocator;
use mimalloc::sys::mi_option_purge_delay;

/// Has memory that was freed go back to the system after this time and not mimalloc's second. MIMALLOC_PURGE_DELAY wins, if it is in the
/// environment.
pub fn keep_freed_memory(ms: u16) {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mi_option_purge_delay, ms.into());
    }
}

/// Takes back what this thread has allocated and others have freed. By itself mimalloc does that only now and then, at allocations that
/// find no room at once: late, on a thread that does little else than read large messages for others.
pub(crate) fn reclaim() {
    mimalloc::collect(false);
}

/// The same, and gives what is free back to the system now. By itself mimalloc does that only while this thread goes on allocating.
pub(crate) fn release() {
    mimalloc::collect(true);
}
