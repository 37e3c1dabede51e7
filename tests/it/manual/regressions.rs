//! `tests/regressions.md` lists reported failure modes, and names an existing test for each.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

/// The groups of the list that are answered, and how many faults each has; labels run from 1.
const COMPLETE: [(char, usize); 8] = [
    ('a', 10),
    ('b', 5),
    ('c', 3),
    ('d', 14),
    ('e', 11),
    ('f', 10),
    ('g', 9),
    ('h', 10),
];

/// Label and named tests of each row of the page's tables.
fn rows(page: &str) -> Vec<(String, Vec<String>)> {
    let cells = page
        .lines()
        .filter_map(|line| line.strip_prefix("| O-"))
        .map(|line| line.split('|').collect::<Vec<_>>());
    cells
        .map(|cells| {
            let [label, behaviour, tests, ""] = cells[..] else {
                panic!("not label, behaviour and tests: {cells:?}");
            };
            assert!(behaviour.trim().len() > 20, "O-{label} tells what happens");
            let named = tests.split('`').skip(1).step_by(2).map(str::to_owned);
            (format!("O-{}", label.trim()), named.collect())
        })
        .collect()
}

/// The tests of this binary, as it lists them itself.
fn own_tests() -> BTreeSet<String> {
    let output = Command::new(std::env::current_exe().unwrap())
        .arg("--list")
        .output()
        .unwrap();
    let list = String::from_utf8(output.stdout).unwrap();
    list.lines()
        .filter_map(|line| line.strip_suffix(": test"))
        .map(|name| format!("it::{name}"))
        .collect()
}

#[test]
fn every_known_fault_has_its_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(root.join("tests/regressions.md")).unwrap();
    let unit_tests = crate::manual::references::sources(&root.join("src"));
    let own = own_tests();
    let mut found: BTreeMap<String, usize> = BTreeMap::new();
    for (label, tests) in rows(&page) {
        assert!(!tests.is_empty(), "{label} names no test");
        for name in tests {
            let exists = if name.starts_with("it::") {
                own.contains(&name)
            } else {
                let function = name.rsplit("::").next().unwrap_or_default();
                unit_tests.contains(&format!("fn {function}("))
            };
            assert!(exists, "{label} names {name}, which is no test");
        }
        *found.entry(label).or_default() += 1;
    }
    for (group, count) in COMPLETE {
        for number in 1..=count {
            let label = format!("O-{group}{number}");
            assert_eq!(found.get(&label), Some(&1), "rows for {label}");
        }
    }
}
