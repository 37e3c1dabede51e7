//! What real Debezium wrote, and what the binary writes for the same SQL.
//!
//! `WALPOST_GOLDEN=types-,key-` runs the cases whose names contain one of the words;
//! `WALPOST_GOLDEN_JOBS` sets how many run side by side.

mod case;
mod placeholders;
mod run;

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::support::{Kafka, Postgres, kafka};

use case::Case;
use run::{Failure, Stage};

/// The version that the cases were recorded on; an older one lacks MERGE, column lists and the like.
const RECORDED: u32 = 15;

fn file(name: &str) -> String {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The second column of each case in a list of tab-separated columns.
fn list(name: &str) -> BTreeMap<String, String> {
    file(name)
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| {
            let mut columns = line.split('\t').map(str::trim);
            let mut next = || columns.next().unwrap_or_default().to_owned();
            (next(), next())
        })
        .collect()
}

fn cases() -> Vec<Case> {
    let filter = std::env::var("WALPOST_GOLDEN").unwrap_or_default();
    let words: Vec<&str> = filter.split(',').filter(|word| !word.is_empty()).collect();
    let parse = |line: &str| serde_json::from_str::<serde_json::Value>(line).expect("JSON");
    let corrected: Vec<_> = file("corrected.jsonl").lines().map(parse).collect();
    let files = [
        "cases.jsonl",
        "own.jsonl",
        "changes.jsonl",
        "own-changes.jsonl",
    ];
    (files.map(file).concat())
        .lines()
        .map(|line| {
            let mut case = parse(line);
            replace_nulls_as_debezium(&mut case);
            if case["volatile"] == true {
                case["config"]["change.events"] = "true".into();
                if case["config"]["include.unknown.datatypes"].is_null() {
                    case["config"]["include.unknown.datatypes"] = "false".into();
                }
                // Debezium takes no snapshot after a migration.
                case["config"]["migration.strategy"] = "report".into();
            }
            // Debezium does not read omitted values from the table.
            if case["config"]["change.events"] == "true"
                && case["config"]["unavailable.value.placeholder"].is_null()
            {
                case["config"]["unavailable.value.placeholder"] =
                    "__debezium_unavailable_value".into();
            }
            if let Some(ours) = corrected.iter().find(|ours| ours["name"] == case["name"]) {
                for member in ["outcome", "records"] {
                    case[member] = ours[member].clone();
                }
            }
            serde_json::from_value::<Case>(case).expect("a case")
        })
        .filter(|case| words.is_empty() || words.iter().any(|word| case.name.contains(word)))
        .collect()
}

/// Sets what makes walpost replace NULL with a column's default wherever Debezium does.
fn replace_nulls_as_debezium(case: &mut serde_json::Value) {
    const OPTION: &str = "replace.null.with.default";
    const CLASSES: [&str; 10] = [
        "JsonConverter",
        "EventRouter",
        "ExtractNewRecordState",
        "HeaderFrom$Value",
        "ReplaceField$Value",
        "ExtractField$Value",
        "SetSchemaMetadata$Value",
        "MaskField$Value",
        "TimestampConverter$Value",
        "Flatten$Value",
    ];
    let config = case["config"].as_object_mut().unwrap();
    for (name, class) in config.clone() {
        let class = class.as_str().unwrap_or_default().trim();
        if !CLASSES.iter().any(|known| class.ends_with(known)) {
            continue;
        }
        let option = match name.strip_suffix(".type") {
            Some(prefix) if name.starts_with("transforms.") => format!("{prefix}.{OPTION}"),
            _ if name.starts_with("value.converter") => format!("{name}.{OPTION}"),
            _ => continue,
        };
        config.entry(option).or_insert("true".into());
    }
}

/// The case with the schemas of many expanded documents, which every sample has.
const INFERRED_SCHEMAS: &str = "own-exp-json1";

/// The unit tests replay the outbox cases without servers, so a small sample covers their live path.
#[test]
fn a_sample_of_the_cases_is_written_as_debezium_wrote_it() {
    play(15, 6);
}

/// No unit test replays change events.
#[test]
fn all_cases_of_change_events_are_written_as_debezium_wrote_them() {
    play(usize::MAX, 1);
}

#[test]
fn every_case_is_written_as_debezium_wrote_it() {
    play(1, 1);
}

/// Plays every `outbox_step`th case of the outbox and every `change_step`th of change events. Each
/// gives what Debezium gave, but for those that wait (`waiting.txt`); a listed case must not pass. A
/// case of `differences.txt`, or of `live-differences.txt` for what only shows between servers, runs
/// with the property that brings Debezium's behaviour back, and waits if there is none.
fn play(outbox_step: usize, change_step: usize) {
    let mut waiting = list("waiting.txt");
    let mut differences = list("differences.txt");
    for (name, properties) in list("live-differences.txt") {
        match properties.as_str() {
            "-" => waiting.insert(name, properties),
            _ => differences.insert(name, properties),
        };
    }
    let all = cases();
    let names: HashSet<&str> = all.iter().map(|case| case.name.as_str()).collect();
    if std::env::var_os("WALPOST_GOLDEN").is_none() {
        for name in waiting.keys().chain(differences.keys()) {
            assert!(names.contains(name.as_str()), "{name} is no case");
        }
    }
    let (changes, outbox): (Vec<Case>, Vec<Case>) =
        (all.into_iter()).partition(|case| case.config.contains_key("change.events"));
    let needs_services = list("needs-services.txt");
    let outbox = outbox.into_iter().enumerate().filter(|(index, case)| {
        index.is_multiple_of(outbox_step)
            || needs_services.contains_key(&case.name)
            || case.name == INFERRED_SCHEMAS
    });
    let mut all: Vec<Case> = (outbox.map(|(_, case)| case))
        .chain(changes.into_iter().step_by(change_step))
        .collect();
    let postgres = Postgres::for_many_databases();
    if postgres.major() < 14 {
        // It accepts logical messages, but does not send them.
        all.retain(|case| !format!("{:?}", (&case.before, &case.steps)).contains("emit_message"));
    }
    // The cases have fixed topic names, which other tests use too.
    let kafka = Kafka::start(&kafka::Options::default());
    let older = postgres.major() < RECORDED;
    let next = AtomicUsize::new(0);
    let played = Mutex::new(Vec::new());
    let work = || {
        let mut stage = Stage::new(Arc::clone(&postgres), Arc::clone(&kafka));
        while let Some(case) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
            let properties = differences.get(&case.name).map_or("", String::as_str);
            let result = stage.play(case, properties);
            played.lock().unwrap().push((case, result));
        }
    };
    let jobs = std::env::var("WALPOST_GOLDEN_JOBS").map_or(4, |jobs| jobs.parse().unwrap());
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let records = run::records(&kafka, &all);
    let mut failures = BTreeMap::new();
    for (case, result) in played.into_inner().unwrap() {
        let result = result.and_then(|played| run::verify(case, &records, played));
        let failure = match (result, waiting.contains_key(&case.name)) {
            (Ok(()), true) => "passes: take it from the list".to_owned(),
            (Err(Failure::Sql(_)), _) if older => continue,
            (Err(Failure::Sql(text) | Failure::Different(text)), false) => text,
            (Ok(()), false) | (Err(_), true) => continue,
        };
        failures.insert(&case.name, failure);
    }
    let report: Vec<String> = failures
        .iter()
        .map(|(name, failure)| format!("{name}: {failure}\n"))
        .collect();
    assert!(
        failures.is_empty(),
        "{} of {} cases:\n{}",
        failures.len(),
        all.len(),
        report.concat()
    );
}
