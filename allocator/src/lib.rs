//! mimalloc, and what it has no safe function for. This is the only code of Warren that is `unsafe`; the rest of it
//! forbids that.

pub use mimalloc::MiMalloc as Allocator;

/// `mi_option_purge_delay` of mimalloc 2, which the bindings do not name. The test below sees that it is this one.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

/// Has memory that was freed go back to the system after this time and not mimalloc's 10 ms, in which a busy broker wants it again.
/// MIMALLOC_PURGE_DELAY wins, if it is in the environment.
pub fn keep_freed_memory(ms: u16) {
    // SAFETY: it sets a number, at any time, from any thread.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, ms.into()) }
}

/// Takes back what this thread has allocated and others have freed. By itself mimalloc does that at every hundredth allocation that
/// finds no room at once: gigabytes later, on a thread that does little else than read large messages for others.
pub fn reclaim() {
    // SAFETY: it concerns memory that is free, and can be called at any time, from any thread.
    unsafe { libmimalloc_sys::mi_collect(false) }
}

/// The same, and gives what is free back to the system now. By itself mimalloc does that only while this thread goes on allocating.
pub fn release() {
    // SAFETY: as above.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_another_thread_has_freed_is_used_again() {
        #[global_allocator]
        static ALLOCATOR: Allocator = Allocator;
        let (sender, receiver) = std::sync::mpsc::sync_channel(0);
        let other = std::thread::spawn(move || receiver.iter().map(|block: Vec<u8>| block.as_ptr().addr()).collect());
        for _ in 0..40 {
            reclaim();
            sender.send(Vec::with_capacity(8 << 20)).unwrap();
        }
        drop(sender);
        let places: std::collections::BTreeSet<usize> = other.join().unwrap();
        assert!(places.len() < 10, "{}", places.len());
    }

    #[test]
    fn it_is_the_delay_that_is_set() {
        // SAFETY: it reads a number.
        let delay = || unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) };
        assert_eq!(delay(), 10, "what mimalloc begins with");
        keep_freed_memory(50);
        assert_eq!(delay(), 50);
    }
}
