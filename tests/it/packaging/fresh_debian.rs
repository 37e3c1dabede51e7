//! The README's commands on a fresh Debian 13, for an ordinary user with `sudo`.

use std::env;

use crate::support::command::binary;
use crate::support::plain::plain;
use crate::support::{cleanup, weight};

/// Runs what `make dev` runs before the build. The programs of this run then take the place of that build.
#[test]
fn the_installed_packages_deliver_the_first_event() {
    weight::heavy();
    let tests = env::current_exe().unwrap().canonicalize().unwrap();
    let walpost = binary().canonicalize().unwrap();
    let script = format!(
        "tests/install-beside true
         WALPOST_BIN={} {} --exact packaging::make_dev::the_guide_works_until_ctrl_c_removes_everything",
        quoted(walpost.to_str().unwrap()),
        quoted(tests.to_str().unwrap()),
    );
    let output = plain(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fresh-debian"))
        .arg(cleanup::folder("debian"))
        .arg(script)
        .args([tests, walpost])
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains(" 1 passed"),
        "{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
