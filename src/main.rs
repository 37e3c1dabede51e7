//! The `walpost` binary. Its commands are in the library, so that they can use private items. The
//! allocator is here, because it replaces `malloc` in every program that links it.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_option_purge_delay, mi_option_set_default};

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
            mimalloc::collect(false);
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

/// How long the allocator keeps free pages. This exceeds the time between two reads of a backlog, each of
/// which would otherwise fault its buffers in again.
const PURGE_DELAY_MS: c_long = 100;

#[expect(unsafe_code, reason = "only the C interface sets a default")]
fn set_default_purge_delay() {
    // SAFETY: this takes no pointer, and runs before another thread uses the option.
    unsafe { mi_option_set_default(mi_option_purge_delay, PURGE_DELAY_MS) }
}

/// mimalloc replaces glibc's other functions, but lacks this one, which the library calls.
#[expect(unsafe_code, reason = "it replaces a function of the C library")]
// SAFETY: the signature is that of malloc.h, and no other part of the program defines the name.
#[unsafe(no_mangle)]
extern "C" fn malloc_trim(_padding: usize) -> c_int {
    mimalloc::collect(true);
    1
}

fn main() -> ! {
    set_default_purge_delay();
    walpost::main()
}

/// mimalloc reads its variables when it is loaded, so the test runs itself again.
#[test]
fn the_variable_overrides_the_purge_delay() {
    if std::env::var("MIMALLOC_PURGE_DELAY").as_deref() == Ok("77") {
        set_default_purge_delay();
        return assert_eq!(mimalloc::option_get(mi_option_purge_delay), 77);
    }
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    let output = again.env("MIMALLOC_PURGE_DELAY", "77").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
