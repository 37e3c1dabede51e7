//! Appends each test's elapsed and CPU seconds to the file that `WALPOST_TEST_TIMES` names.
//!
//! The test harness gives each test a thread with the test's name. CPU time is that of this thread, and of
//! the walpost processes and private servers that it has seen end. Further lines have the CPU time that each
//! shared server has used since its previous line.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;
use std::process::{Child, ExitStatus};
use std::sync::Mutex;
use std::time::Duration;

use super::usage;

struct Account {
    test: Option<String>,
    children: Cell<Duration>,
}

struct SharedServer {
    name: &'static str,
    pid: u32,
    reported: Duration,
}

static SHARED_SERVERS: Mutex<Vec<SharedServer>> = Mutex::new(Vec::new());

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
        let mut lines = format!("{elapsed:.2}\t{cpu:.2}\t{test}\n");
        for server in SHARED_SERVERS.lock().unwrap().iter_mut() {
            let used = usage::cpu_of_server(server.pid).saturating_sub(server.reported);
            server.reported += used;
            lines += &format!("0\t{:.2}\tshared {}\n", used.as_secs_f32(), server.name);
        }
        // One write, so that the lines of concurrent tests do not mix.
        file.write_all(lines.as_bytes()).unwrap();
    }
}

/// Has the CPU time of a server recorded that outlives the calling test.
pub(super) fn record_shared(name: &'static str, pid: u32) {
    SHARED_SERVERS.lock().unwrap().push(SharedServer {
        name,
        pid,
        reported: Duration::ZERO,
    });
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
