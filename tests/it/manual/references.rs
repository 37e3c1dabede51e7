//! What the documents name exists.

use std::fs;
use std::path::{Path, PathBuf};

use super::create_table;
use crate::kit::tiers::listed_tests;
use crate::sql::resend::scene;
use crate::support::manual::{run_psql_sample, snippet};

/// `tests/guarantees.md` names, for each promise, the tests that break without it.
#[test]
fn every_test_that_a_guarantee_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("tests/guarantees.md")).unwrap();
    let sources = sources(&root.join("src")) + &sources(&root.join("tests"));
    let mut named: Vec<&str> = page
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|text| text.contains("::") && !text.ends_with("::"))
        .collect();
    assert!(named.len() > 40, "the page names its tests");
    let own = listed_tests();
    named.retain(|name| {
        if let Some(path) = name.strip_prefix("it::") {
            return !own
                .lines()
                .any(|line| line.strip_suffix(": test") == Some(path));
        }
        let function = name.rsplit("::").next().unwrap();
        !sources.contains(&format!("fn {function}("))
    });
    assert!(named.is_empty(), "these are not tests: {named:#?}");
}

/// The text of all Rust files below `folder`.
fn sources(folder: &Path) -> String {
    let files = rust_files(folder).into_iter();
    files
        .map(|file| fs::read_to_string(file).unwrap())
        .collect()
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// Each SQL sample works, and does what its page says.
#[test]
fn the_sql_samples_of_the_inbox_and_outbox_pages_work() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = [
        "docs/inbox.md",
        "docs/outbox-reference.md",
        "docs/outbox.md",
    ]
    .map(|page| fs::read_to_string(root.join(page)).unwrap())
    .concat();
    let blocks = page.split("```sql\n").skip(1);
    let blocks: Vec<&str> = blocks.filter_map(|rest| rest.split("```").next()).collect();
    let mut scene = scene(&["outbox.sql", "cleanup.sql", "guards.sql"]);
    let create_inbox = snippet("docs/inbox.md", "walpost sql inbox |");
    run_psql_sample(&create_inbox.replace("psql billing", "psql"), &scene);
    scene.sql(&create_table("docs/inbox.md", "payment"));
    // The reference adds `seq` to an older table.
    scene.sql(
        "alter table outbox drop seq;
         create table orders (id text primary key, status text);
         insert into outbox (aggregatetype, aggregateid, type, version) values ('order', '4711', 'T', 1)",
    );
    // The first once more: an event that comes twice. Procedures that commit have to stand alone.
    for statement in blocks
        .iter()
        .chain(&blocks[..1])
        .flat_map(|block| block.split(';'))
    {
        scene.sql(statement);
    }
    for (count, expected) in [
        ("select sum(amount)::bigint from payment", 30),
        (
            "select count(*) from outbox where type = 'PaymentBooked'",
            1,
        ),
        ("select count(*) from charge", 1),
        ("select count(*) from inbox where consumer = 'view'", 2),
        (
            "select version from inbox_aggregate where aggregate = '4712'",
            17,
        ),
        ("select count(*) from outbox where resend", 1),
        (
            "select count(*) from pg_trigger where tgrelid = 'orders'::regclass",
            2,
        ),
    ] {
        assert_eq!(scene.number(count), Some(expected), "{count}");
    }
}
