//! The panic hook belongs to the whole process, so its test runs in a child.

use std::io::Read as _;
use std::process::Stdio;
use std::time::Duration;

use super::queue::{flush_log, write_log};
use super::subscriber::queue_logs;
use crate::test_support::cleanup::Service;
use crate::test_support::plain::plain;
use crate::test_support::wait;

#[test]
#[ignore = "the child process of the next test"]
fn panics_behind_a_long_line() {
    queue_logs().unwrap();
    write_log(&vec![b'\n'; 1 << 20]);
    assert!(std::thread::spawn(|| panic!("planted")).join().is_err());
    flush_log(Duration::from_secs(5));
}

#[test]
fn a_panic_is_logged_and_does_not_wait_for_a_blocked_log() {
    for is_read in [true, false] {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut child = Service::start(
            plain(std::env::current_exe().unwrap())
                .args(["--ignored", "--nocapture", "panic_tests::panics_behind"])
                .stdout(Stdio::null())
                .stderr(writer),
            "KILL",
        );
        if is_read {
            let mut log = String::new();
            reader.read_to_string(&mut log).unwrap();
            assert!(log.contains("panicked at") && log.contains("planted"));
            assert!(log.contains("code=\"panic\""));
        }
        assert!(child.wait("the exit", wait::SOON).success());
    }
}
