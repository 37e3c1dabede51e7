//! `tests/select`, which decides the tests that each `make` target runs, and the bounds on those of `.ci/run`.

use std::collections::BTreeSet;
use std::fs::{self, File};

use crate::support::cleanup;
use crate::support::manual::read;
use crate::support::plain::plain;

/// `.ci/run` must stay within its time, so this number may fall but never rises.
const MOST_TESTS_IN_CI: usize = 674;

const LIST: &str =
    "a::one: test\na::one_more: test\nb::c::two: test\nbc::three: test\n\n4 tests, 0 benchmarks\n";
const TIERS: &str = "[quick]\n# A comment\na::one  # another\n\n[extended]\nb\n";

fn select(tiers: &str, tier: &str, words: &str) -> Result<String, String> {
    select_from(LIST, tiers, tier, words)
}

fn select_from(list: &str, tiers: &str, tier: &str, words: &str) -> Result<String, String> {
    let directory = cleanup::folder("tiers");
    fs::write(directory.join("tiers"), tiers).unwrap();
    fs::write(directory.join("list"), list).unwrap();
    let output = plain(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/select"))
        .args([tier, "tiers"])
        .env("TESTS", words)
        .stdin(File::open(directory.join("list")).unwrap())
        .current_dir(directory)
        .output()
        .unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn each_test_is_in_one_tier() {
    let from_windows = format!("\u{feff}{}", TIERS.replace('\n', "\r\n"));
    for (tier, words, expected) in [
        ("quick", "", "a::one\n"),
        ("extended", "", "b::c::two\n"),
        ("weekly", "", "a::one_more\nbc::three\n"),
        ("all", "", "a::one\na::one_more\nb::c::two\nbc::three\n"),
        ("weekly", "bc three", "bc::three\n"),
    ] {
        assert_eq!(select(TIERS, tier, words).unwrap(), expected);
        assert_eq!(select(&from_windows, tier, words).unwrap(), expected);
    }
}

#[test]
fn a_wrong_entry_or_an_empty_selection_is_an_error() {
    for (tiers, expected) in [
        ("[quick]\nb\na::on", "a::on in tiers matches no test"),
        ("[quick]\nb\n[extended]\nb", "b is listed twice"),
        ("[quick]\na::one\n[extended]\na", "a::one is listed twice"),
        ("a\n[quick]\nb", "line 1 must be one name"),
        ("[quick]\na b", "line 2 must be one name"),
        ("[quick] a\nb", "line 1 must be one name"),
        ("[extended]\na", "no test is selected"),
    ] {
        let error = select(tiers, "quick", "").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = select(TIERS, "quick", "one two").unwrap_err();
    assert!(error.contains("two in TESTS matches no test"), "{error}");
}

/// The tests of this binary, as it lists them itself.
pub(crate) fn listed_tests() -> String {
    let listed = plain(std::env::current_exe().unwrap())
        .arg("--list")
        .output()
        .unwrap();
    String::from_utf8(listed.stdout).unwrap()
}

fn tests_in_ci() -> BTreeSet<String> {
    let list = listed_tests();
    let tiers = read("tests/tiers.txt");
    ["quick", "extended"]
        .map(|tier| select_from(&list, &tiers, tier, "").unwrap())
        .concat()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_number_of_tests_in_ci_does_not_rise() {
    let count = tests_in_ci().len();
    assert!(
        count <= MOST_TESTS_IN_CI,
        "{count} tests exceed {MOST_TESTS_IN_CI}: let a new test replace or absorb another"
    );
}

#[test]
fn a_guarantee_with_process_tests_has_one_in_ci() {
    let in_ci = tests_in_ci();
    let page = read("tests/guarantees.md");
    let only_weekly: Vec<&str> = page
        .lines()
        .filter(|line| line.starts_with('|') && line.contains("`it::"))
        .filter(|line| {
            !line
                .split('`')
                .filter_map(|text| text.strip_prefix("it::"))
                .any(|test| in_ci.contains(test))
        })
        .collect();
    assert!(only_weekly.is_empty(), "{only_weekly:#?}");
}

#[test]
fn a_test_that_hangs_ends_the_run_with_its_name() {
    // The harness reports a test only after a minute, so a script stands in for it.
    let harness = "echo 'test a::slow has been running for over 60 seconds'
                   echo 'test a::slow ... ok'
                   echo 'test a::hangs has been running for over 60 seconds'
                   exec sleep 600";
    let output = plain(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/time-limit"))
        .args(["sh", "-c", harness])
        .env("TEST_SECONDS", "63")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        String::from_utf8(output.stdout).unwrap().lines().last(),
        Some("test a::hangs ... exceeded the time limit of 63 s, so the run ends: FAILED")
    );
}
