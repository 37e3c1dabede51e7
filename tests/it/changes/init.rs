//! `walpost init --change-events`.

use std::fs;

use serde_json::json;

use super::{ORDERS, json, summary};
use crate::commands::init::{PASSWORD, file, fresh, init, start, start_with};
use crate::support::advice::paste;
use crate::support::command::run_with;
use crate::support::manual::{indented_block, run_arguments};

#[test]
fn it_installs_and_writes_what_the_named_tables_need_and_nothing_else() {
    let mut scene = fresh();
    scene.sql(&format!(
        "{ORDERS}; insert into orders values (1, 'old');
         create schema \"Sales\"; create table \"Sales\".\"Items\" (id int primary key);
         create table keyless (n int); create unlogged table scratch (id int primary key);
         create table parent (id int primary key); create table child () inherits (parent);
         select 1"
    ));
    let both = [
        "--change-events",
        "--table",
        "orders",
        "--table",
        "Sales.Items",
    ];
    let with = |more: &[&'static str]| [&both[..], more].concat();
    for (table, texts) in [
        ("keyless", ["public.keyless", "REPLICA IDENTITY FULL"]),
        ("parent", ["public.child", "replica identity"]),
        ("scratch", ["public.scratch", "unlogged"]),
        ("absent", ["absent", "no table"]),
    ] {
        let refused = init(&scene, &with(&["--install", "--table", table]));
        refused.expect(2).says(&texts);
    }
    init(&scene, &both[1..])
        .expect(2)
        .says(&["--change-events"]);
    init(&scene, &both[..1]).expect(2).says(&["--table"]);
    init(&scene, &with(&["--topic", "t"])).expect(2);
    init(&scene, &both).expect(2).says(&["--install"]);
    let sql = init(&scene, &with(&["--print-sql"])).expect(0).stdout;
    assert!(sql.contains("CREATE PUBLICATION") && !sql.contains("outbox"));
    let objects = "select (select count(*) from pg_publication)
        + (select count(*) from pg_roles where rolname ~ '^walpost(_2)?$' and rolname <> user)
        + (select count(*) from pg_class where relname ~ 'outbox')";
    assert_eq!(scene.number(objects), Some(0));
    assert!(!file(&scene).exists());

    init(&scene, &with(&["--install"])).expect(0);
    assert_eq!(scene.number(objects), Some(2));
    let written = fs::read_to_string(file(&scene)).unwrap();
    assert!(
        written.contains(r#""database.user": "walpost""#),
        "{written}"
    );
    assert!(
        written.contains(r#""snapshot.mode": "when_needed""#),
        "{written}"
    );
    let topics = ["public.orders", "Sales.Items"].map(|it| format!("{}.changes.{it}", scene.name));
    let mut walpost = start(&scene);
    scene.sql(
        "update orders set note = 'new'; delete from orders;
         insert into \"Sales\".\"Items\" values (7); insert into keyless values (1); delete from keyless",
    );
    assert_eq!(
        summary(scene.follow(&[&topics[0]]).at_least(4)),
        "r1 u1 d1 -1"
    );
    assert_eq!(summary(scene.follow(&[&topics[1]]).at_least(1)), "c7");
    scene
        .kafka
        .wait_setting(&topics[0], "cleanup.policy", "compact");
    walpost.stop();

    init(&scene, &with(&["--install", "--force"])).expect(0);
    assert_eq!(fs::read_to_string(file(&scene)).unwrap(), written);
    // Other tables must not share the slot or the offsets.
    let other = ["--change-events", "--table", "orders", "--yes", "--force"];
    scene.sql("select pg_create_logical_replication_slot('older', 'pgoutput')");
    init(&scene, &[&other[..], &["--slot", "older"]].concat())
        .expect(2)
        .says(&["\"older\" exists"]);
    fs::remove_file(file(&scene)).unwrap();
    init(&scene, &other).expect(0).says(&[
        ".changes_2.SCHEMA",
        "docs/change-events-records.md#consumers",
    ]);
    // A child is listed, because it needs a topic of its own.
    scene.sql("alter table child add primary key (id)");
    let family = ["--change-events", "--table", "parent", "--yes", "--force"];
    fs::remove_file(file(&scene)).unwrap();
    init(&scene, &[&family[..], &["--install"]].concat())
        .expect(0)
        .says(&["public.parent, public.child"]);
}

#[test]
fn a_consumer_of_its_file_gets_each_value_as_the_table_has_it() {
    let mut scene = fresh();
    scene.sql(
        "create domain label as text; create domain positions as int2vector;
         create table orders (id int primary key, total numeric(10,2), state text default 'new',
           created timestamptz default now(), due timestamp, day date, wait interval, owner name,
           label label default 'none', at pg_lsn, types oidvector, positions positions, lists oidvector[],
           password_digest text default 'hidden')",
    );
    let insert = |id| {
        format!(
            "insert into orders values ({id}, 0.8, null, null, '2020-01-02 03:04:05.678901', '2020-01-02',
               '6.669 s', 'ann', null, '0/1', '23 25', '1 2', '{{1 2}}')"
        )
    };
    scene.sql(&insert(1));
    scene.sql("create table customers (id int primary key)");
    let sample = indented_block("docs/change-events.md", "walpost init --change-events");
    let commands: Vec<&str> = sample.lines().collect();
    let [create, preview, run]: [&str; 3] = commands.try_into().unwrap();
    let options: Vec<&str> = create.split(' ').skip(2).collect();
    init(&scene, &options)
        .expect(0)
        .says(&["excludes the columns public.orders.password_digest"]);
    let path = file(&scene).display().to_string();
    run_with(&["check", &path], &[PASSWORD]).expect(0);
    let preview = preview.replace("shop.changes.json", &format!("'{path}'"));
    paste(&preview, 0)
        .expect(0)
        .says(&[".changes.public.orders"]);
    let mut walpost = start_with(&scene, run_arguments(run, &[("shop.changes.json", &path)]));
    scene.sql("select pg_logical_emit_message(true, 'another tool', 'x')");
    scene.sql(&insert(2));
    let mut tail = scene.follow(&[&format!("{}.changes.public.orders", scene.name)]);
    let mut records = tail.at_least(2).to_vec();
    records.sort_by(|a, b| a.key.cmp(&b.key));
    for (record, id) in records.iter().zip(1..) {
        let row = json!({
            "id": id, "total": "0.80", "state": null, "created": null, "due": "2020-01-02T03:04:05.678901Z",
            "day": "2020-01-02Z", "wait": "P0Y0M0DT0H0M6.669S", "owner": "ann", "label": null, "at": "MC8x",
            "types": [23, 25], "positions": [1, 2], "lists": ["MSAy"],
        });
        assert_eq!(json(&record.value)["after"], row);
    }
    walpost.stop();
    let message_topic = format!("{}.changes.message", scene.name);
    assert!(!scene.kafka.topics().contains_key(&message_topic));
}

#[test]
fn many_tables_are_published_and_granted_in_batches() {
    let mut scene = fresh();
    scene.sql(
        "create schema many; do $$ begin for n in 1..201 loop
           execute format('create table many.t%s (id int primary key)', n);
         end loop; end $$",
    );
    // The second run recognizes the publication by its comment.
    for _ in 0..2 {
        init(
            &scene,
            &[
                "--change-events",
                "--schema",
                "many",
                "--install",
                "--force",
            ],
        )
        .expect(0);
    }
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(1));
    let readable = "select count(*) from pg_publication_rel where has_table_privilege('walpost', prrelid, 'select')";
    assert_eq!(scene.number(readable), Some(201));
    let transactions = "select count(distinct xmin::text) from pg_publication_rel";
    assert_eq!(scene.number(transactions), Some(2));
}

#[test]
fn a_schema_is_selected_with_its_future_tables() {
    let mut scene = fresh();
    scene.sql(
        r#"create role shop_owner; create schema "Sales" authorization shop_owner;
           create schema sales; create table sales.keyless (n int); create table sales.log (n int);
           create unlogged table sales.scratch (n int);
           create table sales.parts (id int primary key) partition by range (id);
           create table sales.part partition of sales.parts default;
           create table orders (id int primary key)"#,
    );
    let with =
        |more: &[&'static str]| [&["--change-events", "--install", "--force"][..], more].concat();
    init(&scene, &["--schema", "Sales"])
        .expect(2)
        .says(&["--change-events"]);
    init(&scene, &with(&["--schema", "absent"]))
        .expect(2)
        .says(&["no schema"]);

    let empty = with(&["--schema", "Sales"]);
    let advice = init(&scene, &empty).expect(0).stdout;
    let written = fs::read_to_string(file(&scene)).unwrap();
    let statements: String = advice.lines().filter(|line| line.ends_with(';')).collect();
    let publication = scene
        .client()
        .query_one("select pubname::text from pg_publication", &[])
        .unwrap();
    let documented = indented_block("docs/change-events-tables.md", "GRANT SELECT")
        .replace("public.new_table", r#""Sales".documented"#)
        .replace("shop_changes", publication.get::<_, &str>(0));
    let mut walpost = start(&scene).allowing_codes(&["table_not_published"]);
    scene.sql(&format!(
        r#"set role shop_owner;
           create table "Sales".scratch as select 1 as n; delete from "Sales".scratch;
           drop table "Sales".scratch;
           create table "Sales".new_table (id int primary key, types oidvector);
           insert into "Sales".new_table values (1, '23 25'); {statements}
           create table "Sales".documented (id int primary key);
           insert into "Sales".documented values (1); {documented} reset role"#
    ));
    // The row precedes the statements, so an incremental snapshot publishes it.
    let mut tail = scene.follow(&[&format!("{}.changes.Sales.new_table", scene.name)]);
    let record = json(&tail.at_least(1)[0].value);
    assert_eq!(record["after"], json!({"id": 1, "types": [23, 25]}));
    let mut tail = scene.follow(&[&format!("{}.changes.Sales.documented", scene.name)]);
    assert_eq!(json(&tail.at_least(1)[0].value)["after"], json!({"id": 1}));
    walpost.stop();
    scene.sql(r#"drop table "Sales".documented"#);
    init(&scene, &empty).expect(0);
    assert_eq!(fs::read_to_string(file(&scene)).unwrap(), written);

    let mixed = with(&[
        "--schema", "Sales", "--schema", "sales", "--table", "orders",
    ]);
    let refused = init(&scene, &mixed).expect(2);
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(1));
    for line in refused.text().lines() {
        if line.ends_with(';') {
            scene.sql(line);
        }
    }
    scene.sql("create table sales.obsolete (id int primary key)");
    fs::remove_file(file(&scene)).unwrap();
    let finished = scene.beside_migration(
        "alter table sales.log add parent int",
        "ShareUpdateExclusiveLock",
        "alter table sales.log add foreign key (parent) references orders; drop table sales.obsolete",
        || init(&scene, &mixed),
    );
    finished.expect(0).says(&[
        "public.orders, Sales.new_table, sales.keyless, sales.log, sales.parts, future tables",
        ".changes_2.SCHEMA",
        "it is unlogged",
    ]);
}

#[test]
fn over_a_million_rows_get_the_incremental_method() {
    let mut scene = fresh();
    scene.sql(
        "create table parts (id int primary key) partition by range (id);
         create table parts_1 partition of parts for values from (0) to (10) with (autovacuum_enabled = off);
         create table parts_2 partition of parts default with (autovacuum_enabled = off)",
    );
    let arguments = [
        "--change-events",
        "--table",
        "parts",
        "--install",
        "--force",
    ];
    let path = file(&scene);
    let check = || run_with(&["check", path.to_str().unwrap()], &[PASSWORD]).expect(0);
    let advice = [
        "snapshot.method=incremental",
        "precede",
        "no source.lsn",
        "one instant",
    ];
    scene.sql("update pg_class set reltuples = 500000 where relname ~ '^parts(_.)?$'");
    init(&scene, &arguments).expect(0);
    assert!(
        !fs::read_to_string(&path)
            .unwrap()
            .contains("snapshot.method")
    );
    assert!(!check().text().contains("snapshot.method"));

    scene.sql("update pg_class set reltuples = 500001 where relname = 'parts_2'");
    check().warns(&advice);
    init(&scene, &arguments).expect(0).says(&advice);
    let written = fs::read_to_string(&path).unwrap();
    assert!(
        written.contains(r#""snapshot.method": "incremental""#),
        "{written}"
    );
    assert!(!check().warnings().contains("snapshot.method"));
}
