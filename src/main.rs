//! The `walpost` binary. Its commands are in the library, so that they can use private items. The
//! allocator is here, because it replaces `malloc` in every program that links it.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// mimalloc takes back the blocks that other threads have freed only with every hundredth slow allocation,
/// which retains 60 MB behind records of 1 MB. This one takes them back before each large allocation.
struct Allocator;

const LARGE_BYTES: usize = 256 << 10;

#[expect(unsafe_code, reason = "an allocator is unsafe by definition")]
// SAFETY: each method passes its arguments to the same method of mimalloc.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() >= LARGE_BYTES {
            mi_collect(false);
        }
        // SAFETY: see above.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: see above.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: see above.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// `mi_option_purge_delay`, which the crate does not export.
const PURGE_DELAY: c_int = 15;

/// How long the allocator keeps free pages. This exceeds the time between two reads of a backlog, each of
/// which would otherwise fault its buffers in again.
const PURGE_DELAY_MS: c_long = 100;

#[expect(unsafe_code, reason = "the mimalloc crate has no options")]
// SAFETY: the signatures are those of mimalloc.h, and an unknown option is ignored.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
}

/// mimalloc replaces glibc's other functions, but lacks this one, which the library calls.
#[expect(unsafe_code, reason = "it replaces a function of the C library")]
// SAFETY: the signature is that of malloc.h, and no other part of the program defines the name.
#[unsafe(no_mangle)]
extern "C" fn malloc_trim(_padding: usize) -> c_int {
    mi_collect(true);
    1
}

fn main() -> ! {
    mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS);
    walpost::main()
}

/// mimalloc reads its variables when it is loaded, so the test runs itself again.
#[test]
fn the_option_is_the_purge_delay_and_its_variable_wins() {
    if std::env::var("MIMALLOC_PURGE_DELAY").as_deref() == Ok("77") {
        mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS);
        return assert_eq!(mi_option_get(PURGE_DELAY), 77);
    }
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    let output = again.env("MIMALLOC_PURGE_DELAY", "77").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
