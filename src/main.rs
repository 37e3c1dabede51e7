//! The `walpost` binary. Its commands are in the library, so that they can use private items. The
//! allocator is here, because it replaces `malloc` in every program that links it.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay`, which the crate does not export.
const PURGE_DELAY: c_int = 15;

/// How long the allocator keeps free pages. This exceeds the time between two reads of a backlog, each of
/// which would otherwise fault its buffers in again.
const PURGE_DELAY_MS: c_long = 100;

#[expect(unsafe_code, reason = "the mimalloc crate has no options")]
// SAFETY: the signatures are those of mimalloc.h, and both functions ignore an unknown option.
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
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
