//! Rows that their own transaction updates.

use crate::support::connector::write_files;
use crate::support::consumer::numbers;
use crate::support::sources::{start, variant};
use crate::support::{Kafka, Postgres, Scene, Walpost};

const LIMIT: &str = "outbox.transaction.buffer.bytes";

/// As an ORM does it: inserts the events `from` to `to` as drafts, and sets their payloads afterwards.
fn in_two_steps(from: i64, to: i64) -> String {
    format!(
        r#"insert into outbox (aggregatetype, aggregateid, type, payload)
           select 'order', 'k', n::text, '{{"n": 0}}' from generate_series({from}, {to}) n;
           update outbox set payload = jsonb_build_object('n', type::int, 'pad', repeat('x', 500))
           where payload->>'n' = '0'"#
    )
}

/// Only the root has a full replica identity. The transaction of 2,000 rows is larger than the usual read buffer.
#[test]
fn a_row_is_published_as_its_transaction_has_committed_it() {
    let mut scene = Scene::bare("updates", Postgres::shared(), Kafka::shared());
    let name = scene.name.clone();
    scene.sql(&format!(
        "create table outbox (
             id uuid default gen_random_uuid(), day int default 1, aggregatetype text, aggregateid text,
             type text, payload jsonb, primary key (id, day)
         ) partition by list (day);
         create table outbox_1 partition of outbox for values in (1);
         alter table outbox replica identity full;
         create publication {name}_root for table outbox with (publish_via_partition_root);
         create publication {name}_leaf for table outbox"
    ));
    let connectors = ["root", "leaf"]
        .map(|name| variant(&scene, name).set("publication.autocreate.mode", "disabled"));
    let mut walpost = start(&scene, &connectors);
    scene.sql(&in_two_steps(1, 2_000));
    scene.sql(&format!(
        "{}; update outbox set id = gen_random_uuid() where type = '2001';
         update outbox set payload = null",
        in_two_steps(2_001, 2_002)
    ));
    // The partition is described in the middle of the transaction.
    scene.sql(&format!(
        "create table outbox_2 partition of outbox for values in (2);
         {}; alter table outbox alter day set default 2; {}",
        in_two_steps(2_003, 2_003),
        in_two_steps(2_004, 2_004)
    ));
    let expected: Vec<i64> = (1..=2_004).collect();
    for topic in ["root", "leaf"] {
        assert_eq!(numbers(scene.tail(topic).exactly(2_004)), expected);
    }
    walpost.stop();
}

/// The events 1 to 100, of which 90 is poison. The last update omits a large payload, and another is rolled back.
fn large_transaction() -> String {
    format!(
        r#"begin; {};
           insert into outbox (aggregatetype, aggregateid, type, payload) values ('no topic', 'k', '90', '{{"n": 0}}');
           {};
           savepoint undone; update outbox set payload = '{{"n": -1}}'; rollback to undone;
           update outbox set payload = payload || (
               select jsonb_build_object('pad', string_agg(md5(n::text), '')) from generate_series(1, 500) n
           ) where type = '1';
           update outbox set aggregateid = 'k';
           commit"#,
        in_two_steps(1, 89),
        in_two_steps(91, 100)
    )
}

#[test]
fn a_transaction_above_the_buffer_is_spilled_and_resumes_inside() {
    for exactly_once in [false, true] {
        let mut scene = Scene::new("updates");
        let name = scene.name.clone();
        scene.sql(&format!(
            "create publication {name} for table outbox, other"
        ));
        let worker = scene.worker_for(exactly_once);
        let connector = scene
            .connector()
            .set("publication.autocreate.mode", "disabled")
            .set("transaction.max.records", "30")
            .set(LIMIT, "10000");
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("spill");
        let environment = [("TMPDIR", directory.to_str().unwrap())];
        let mut walpost = Walpost::start_files(write_files(&worker, &[&connector]), &environment);
        walpost.wait_streaming();
        // The rows of another table need no file.
        scene.sql(
            r#"insert into outbox (aggregatetype, payload) values ('old', '{"n": 7}');
               insert into other (note) select repeat('x', 100) from generate_series(1, 1000);
               update outbox set payload = '{"n": 1}'"#,
        );
        assert_eq!(numbers(scene.tail("old").exactly(1)), [1]);

        let mut expected = Vec::new();
        if exactly_once {
            std::fs::create_dir(&directory).unwrap();
            // The log cannot be written either.
            walpost.fill_disk(true);
            scene.sql(&large_transaction());
            walpost.expect_exit(2, &[]);
            walpost.again().expect_exit(4, &["no topic"]);
            assert!(!scene.records("order").is_empty(), "stopped inside");
        } else {
            scene.sql(&large_transaction());
            walpost.expect_exit(2, &["transaction_spill_failed", environment[0].1]);
            std::fs::create_dir(&directory).unwrap();
            // Like Debezium and 0.10.0, this run stores an offset after rows that lack their updates.
            let unmerged = connector.clone().set("skipped.operations", "u");
            let mut walpost = walpost.again_with(write_files(&worker, &[&unmerged]));
            walpost.expect_exit(4, &["no topic"]);
            expected.resize(89, 0);
        }

        let tolerant = connector.set("errors.tolerance", "all");
        let mut walpost = walpost.again_with(write_files(&worker, &[&tolerant]));
        walpost.allow_codes(&["poison_event"]);
        let end = scene.position();
        scene.wait_confirmed(end);
        walpost.stop();
        expected.extend((1..=100).filter(|n| *n != 90));
        assert_eq!(numbers(&scene.records("order")), expected);
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);
    }
}
