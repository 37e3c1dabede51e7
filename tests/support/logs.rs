//! Keeps the logs of a failed test, which the end of the run would otherwise delete.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::{io, panic, thread};

use super::cleanup;

thread_local! {
    /// The logs of the processes that this thread has started or uses.
    static LOGS: RefCell<BTreeSet<PathBuf>> = const { RefCell::new(BTreeSet::new()) };
}

/// Opens a log in the run's directory for appending, and [registers](register) it.
pub(crate) fn open(path: &Path) -> File {
    register(path);
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .unwrap()
}

/// Keeps a copy of this log if the calling thread panics.
pub(super) fn register(path: &Path) {
    static HOOK: Once = Once::new();
    // A hook runs before the unwinding, which deletes the directories of private servers.
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            previous(info);
            let logs = LOGS.try_with(RefCell::take).unwrap_or_default();
            if !logs.is_empty() {
                match copy(&logs) {
                    Ok(directory) => eprintln!("logs are kept in {}", directory.display()),
                    Err(error) => eprintln!("cannot keep the logs: {error}"),
                }
            }
        }));
    });
    LOGS.with_borrow_mut(|logs| logs.insert(path.to_owned()));
}

/// Where the logs of a failed test go: beside the run's directory.
pub(crate) fn directory_of(test: &str) -> PathBuf {
    let failures = cleanup::run_folder().with_extension("failed");
    failures.join(test.replace("::", "."))
}

fn copy(logs: &BTreeSet<PathBuf>) -> io::Result<PathBuf> {
    let directory = directory_of(thread::current().name().unwrap_or("unnamed"));
    fs::create_dir_all(&directory)?;
    // A private server that the test has dropped has no log any more.
    for log in logs.iter().filter(|log| log.exists()) {
        let name = log.strip_prefix(cleanup::run_folder()).unwrap_or(log);
        fs::copy(
            log,
            directory.join(name.to_string_lossy().replace('/', ".")),
        )?;
    }
    Ok(directory)
}
