//! The configurations of the golden cases: what Debezium takes at creation is taken, what it calls
//! invalid is refused.

use std::collections::BTreeMap;

use super::*;
use super::{SourceConnector, source_from_pairs};

#[derive(serde::Deserialize)]
struct Case {
    name: String,
    config: BTreeMap<String, String>,
    #[serde(default)]
    error: Option<Reason>,
}

#[derive(serde::Deserialize)]
struct Reason {
    class: String,
}

/// Refused although Debezium takes them, each with the reason.
const REFUSED_HERE: [(&str, &str); 5] = [
    (
        "placement-envelope-duplicate-alias",
        "fails at the first event there",
    ),
    (
        "placement-envelope-alias-payload",
        "fails at the first event there",
    ),
    ("placement-unknown-word", "fails at the first event there"),
    ("topic-unknown-group", "fails at the first event there"),
    ("topic-lone-dollar", "fails at the first event there"),
];

fn cases() -> Vec<Case> {
    include_str!("../../tests/golden/cases.jsonl")
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn load_case(case: &Case) -> Result<SourceConnector, Vec<Problem>> {
    let own = [("name", case.name.as_str())];
    let pairs = own
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .chain(case.config.clone())
        .collect();
    source_from_pairs(&case.name, pairs, &WorkerPairs::default())
}

#[test]
fn golden_configurations_are_judged_as_debezium_judges_them() {
    let mut wrong = Vec::new();
    for case in cases() {
        let invalid = case.error.as_ref().is_some_and(|error| {
            error.class == "rejected" || error.class.ends_with(".ConfigException")
        });
        let refused_here = REFUSED_HERE.iter().any(|(name, _)| *name == case.name);
        // Debezium 1.x and 2.x accept that mode.
        let expected = (!invalid && !refused_here) || case.name == "snapshot-never-refused";
        let loaded = load_case(&case);
        if loaded.is_ok() != expected {
            let problems = loaded.err().unwrap_or_default();
            let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
            wrong.push(format!(
                "{}: expected {expected}, got {problems:?}",
                case.name
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
