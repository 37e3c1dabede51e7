//! `walpost check` names each part that an installed cleanup has lost, and its steps restore that part.

use serde_json::Value;

use super::init::PASSWORD;
use crate::manual::read;
use crate::support::outbox::{Outbox, insert};
use crate::support::plain::plain;
use crate::support::{postgres as server, scene};

/// The warning about the cleanup, if there is one.
fn warning(outbox: &Outbox) -> Option<Value> {
    let report = outbox.json(&["check"], 0);
    let findings = report["checks"].as_array().unwrap();
    findings
        .iter()
        .filter(|finding| finding["subject"] == "cleanup")
        .find(|finding| !finding["steps"].as_array().unwrap().is_empty())
        .cloned()
}

fn paste_steps(outbox: &mut Outbox, finding: &Value) {
    for step in finding["steps"].as_array().unwrap() {
        let text = step["text"].as_str().unwrap();
        if step["kind"] == "sql" {
            outbox.scene.sql(text);
            continue;
        }
        let output = plain("bash")
            .args(["-o", "pipefail", "-c", text])
            .envs([PASSWORD, ("PGUSER", server::USER)])
            .output()
            .unwrap();
        assert!(output.status.success(), "{text}: {output:?}");
    }
}

/// After `damage`, `check` names exactly the `parts`, and after its steps `procedure` deletes old rows.
fn assert_restored(outbox: &mut Outbox, damage: &str, parts: &str, procedure: &str) {
    outbox.scene.sql(damage);
    let finding = warning(outbox).unwrap_or_else(|| panic!("no warning after {damage}"));
    let message = finding["message"].as_str().unwrap();
    assert!(message.contains(&format!(" lacks {parts}. ")), "{message}");
    paste_steps(outbox, &finding);
    assert_eq!(warning(outbox), None, "{damage}");

    outbox.scene.sql(&insert("outbox", [1]));
    outbox.scene.sql(&format!("call {procedure}('0')"));
    assert_eq!(outbox.scene.number("select count(*) from outbox"), Some(0));
}

#[test]
fn each_missing_part_is_named_and_restored_in_any_schema() {
    const SCHEMA: &str = r#""Bob's $x""#;
    let mut outbox = Outbox::new("parts").set("table.include.list", "Bob.*[.]outbox");
    outbox.scene.sql(&format!(
        "drop table outbox; create schema {SCHEMA}; set search_path = {SCHEMA}"
    ));
    outbox.scene.sql(&scene::file("outbox.sql"));
    outbox.scene.sql(&scene::file("cleanup.sql"));
    assert_eq!(warning(&outbox), None);
    let procedure = "outbox_delete_older_than";
    for part in [
        "table walpost_cleanup",
        "index outbox_created_at_aggregateid",
        "procedure outbox_delete_older_than",
        "function outbox_drop_partitions_older_than",
        "function outbox_record_cutoff",
        "function outbox_record_deletes",
    ] {
        assert_restored(&mut outbox, &format!("drop {part}"), part, procedure);
    }
    for (damage, parts) in [
        (
            "alter table walpost_cleanup drop deleted",
            "column walpost_cleanup.deleted",
        ),
        (
            "alter table walpost_cleanup drop singleton",
            "column walpost_cleanup.singleton, the primary key of walpost_cleanup",
        ),
        (
            "alter table outbox drop created_at",
            "column outbox.created_at, index outbox_created_at_aggregateid",
        ),
        (
            "drop routine outbox_delete_older_than, outbox_drop_partitions_older_than",
            "procedure outbox_delete_older_than, function outbox_drop_partitions_older_than",
        ),
    ] {
        assert_restored(&mut outbox, damage, parts, procedure);
    }
}

#[test]
fn routines_in_another_schema_and_a_lost_privilege_are_restored() {
    let mut outbox = Outbox::new("parts");
    let role = outbox.scene.name.clone();
    outbox
        .scene
        .sql("create schema jobs; set search_path = jobs, public");
    outbox.scene.sql(&scene::file("cleanup.sql"));
    outbox.scene.sql(&format!(
        "create role {role} login replication password '{}'; grant select on outbox to {role};
         create publication {role} for table outbox",
        server::PASSWORD
    ));
    outbox = outbox
        .set("database.user", &role)
        .set("publication.autocreate.mode", "disabled");
    assert_eq!(warning(&outbox), None);
    for (damage, part) in [
        (
            "drop function outbox_record_cutoff",
            "function outbox_record_cutoff",
        ),
        (
            "revoke select on walpost_cleanup from public",
            "the SELECT privilege on walpost_cleanup",
        ),
    ] {
        assert_restored(&mut outbox, damage, part, "jobs.outbox_delete_older_than");
    }
}

#[test]
fn neither_an_earlier_release_nor_the_index_of_the_guards_is_an_incomplete_cleanup() {
    let mut outbox = Outbox::new("parts");
    for release in ["4929990", "b6df2ad", "4f747ce4", "e350fbc7", "bc0ea161"] {
        let file = read(format!("tests/releases/{release}/sql/cleanup.sql"));
        outbox.scene.sql(&file);
        assert_eq!(warning(&outbox), None, "{release}");
    }
    outbox
        .scene
        .sql("drop schema public cascade; create schema public");
    outbox.scene.sql(&scene::file("outbox.sql"));
    outbox.scene.sql(&scene::file("guards.sql"));
    assert_eq!(warning(&outbox), None);
}

#[test]
fn the_proposed_cleanup_has_the_age_of_the_guide_and_works_in_another_schema() {
    let guide = read("docs/publish-from-your-application.md");
    let (_, rest) = guide.split_once("--cleanup ").unwrap();
    let (days, _) = rest.split_once('d').unwrap();

    let mut outbox = Outbox::new("parts").set("table.include.list", "Sales.outbox");
    outbox.insert([1]);
    outbox
        .scene
        .sql(r#"create schema "Sales"; alter table outbox set schema "Sales""#);
    let finding = warning(&outbox).unwrap();
    let call = finding["steps"][1]["text"].as_str().unwrap();
    assert!(
        call.ends_with(&format!("(interval '{days} days');")),
        "{call}"
    );
    paste_steps(&mut outbox, &finding);
    assert_eq!(warning(&outbox), None);
}
