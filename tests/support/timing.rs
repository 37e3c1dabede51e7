//! Appends each test's elapsed and CPU seconds to the file that `WALPOST_TEST_TIMES` names.
//!
//! The test harness gives each test a thread with the test's name. CPU time is that of this thread, and of
//! the walpost processes and private servers that it has seen end. The shared servers' time is not included.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use super::usage;

struct Account {
    test: Option<String>,
    children: Cell<Duration>,
}

thread_local! {
    static ACCOUNT: Account = Account {
        test: std::thread::current().name().map(str::to_owned),
        children: Cell::default(),
    };
}

impl Drop for Account {
    fn drop(&mut self) {
        let (Some(test), Some(path)) = (&self.test, std::env::var_os("WALPOST_TEST_TIMES")) else {
            return;
        };
        let elapsed = usage::thread_age().as_secs_f32();
        let cpu = (usage::thread_cpu() + self.children.get()).as_secs_f32();
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        // One write, so that the lines of concurrent tests do not mix.
        let line = format!("{elapsed:.2}\t{cpu:.2}\t{test}\n");
        file.write_all(line.as_bytes()).unwrap();
    }
}

/// Has the calling test recorded when it ends.
pub(super) fn record() {
    charge(Duration::ZERO);
}

/// `Child::try_wait`, which charges a child that has ended to the calling test.
pub(super) fn try_wait(child: &mut Child) -> Option<ExitStatus> {
    let used = usage::cpu_with_children(child.id());
    let status = child.try_wait().expect("the child is ours")?;
    charge(used);
    Some(status)
}

fn charge(cpu: Duration) {
    // Servers are also dropped while a thread's locals are destroyed.
    let _ = ACCOUNT.try_with(|account| account.children.update(|sum| sum + cpu));
}
