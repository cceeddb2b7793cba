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

/// Takes back what this thread has allocated and others have freed. By itself mimalloc does that later: with 43 requests of 9 MB at
/// once the broker peaks at 94 to 103 MiB without this, and at 73 to 81 with it (`test_bounds.py` of the management API's cases).
pub(crate) fn reclaim() {
    mimalloc::collect(false);
}

/// The same, and gives what is free back to the system now. By itself mimalloc does that only while this thread goes on allocating.
pub(crate) fn release() {
    mimalloc::collect(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_delay_that_is_set() {
        assert_eq!(mimalloc::option_get(mi_option_purge_delay), 1000, "what mimalloc begins with");
        keep_freed_memory(50);
        assert_eq!(mimalloc::option_get(mi_option_purge_delay), 50);
    }
}
