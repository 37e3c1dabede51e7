//! Tables and the publication: the application keeps working, and `check` names what will surprise.

use super::{connector, json, scene, summary, tail, topic};
use crate::support::command::{Finished, run_files};
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, wait};

const NO_IDENTITY: &str = "has no usable replica identity";
const LATE: &str = "so rows may be missing from Kafka";
const AUTOSET: &str = "replica.identity.autoset.values";
const LOG: &str = "create table log (id int, line text); insert into log values (1, 'a')";

fn check(scene: &Scene, connector: &Connector) -> Finished {
    run_files(&["check"], &scene.worker(), &[connector])
}

fn spawn(scene: &Scene, connector: &Connector) -> Walpost {
    Walpost::start(&scene.worker(), &[connector])
}

fn start(scene: &Scene, connector: &Connector) -> Walpost {
    let mut walpost = spawn(scene, connector);
    walpost.wait_streaming();
    walpost
}

/// Debezium's defaults: no list, and `publication.autocreate.mode=all_tables`.
fn every_table(scene: &Scene) -> Connector {
    (connector(scene).without("table.include.list")).without("publication.autocreate.mode")
}

fn create_topics(scene: &Scene, tables: &[&str]) {
    for table in tables {
        scene.kafka.create_topic(&topic(scene, table), 1, &[]);
    }
}

fn create_publication(scene: &mut Scene, definition: &str) {
    let sql = format!("create publication \"{}\" {definition}", scene.name);
    scene.sql(&sql);
}

fn text(scene: &mut Scene, sql: &str) -> String {
    let row = scene.client().query_one(sql, &[]).unwrap();
    row.get::<_, Option<String>>(0).unwrap_or_default()
}

fn published(scene: &mut Scene) -> String {
    let sql =
        "select string_agg(prrelid::regclass::text, ' ' order by prrelid) from pg_publication_rel";
    text(scene, sql)
}

/// The publication's operations, and `*` for `FOR ALL TABLES`.
fn operations(scene: &mut Scene) -> String {
    let sql = "select concat(case when pubinsert then 'c' end, case when pubupdate then 'u' end, \
        case when pubdelete then 'd' end, case when pubtruncate then 't' end, \
        case when puballtables then '*' end) from pg_publication";
    text(scene, sql)
}

/// `relreplident` of each table, oldest first.
fn identities(scene: &mut Scene) -> String {
    let sql = "select string_agg(relreplident::text, '' order by oid) from pg_class \
        where relkind in ('r', 'p') and relnamespace = 'public'::regnamespace";
    text(scene, sql)
}

/// Runs the statements that the failures advise, and returns how many failures had some.
fn follow_advice(scene: &mut Scene, checked: &Finished) -> usize {
    let scripts = checked.scripts("FAIL ");
    scripts.iter().for_each(|script| scene.sql(script));
    scripts.len()
}

fn assert_unchanged(scene: &mut Scene) {
    let count = "select (select count(*) from pg_publication) + \
        (select count(*) from pg_replication_slots where database = current_database())";
    assert_eq!(scene.number(count), Some(0));
}

#[test]
fn a_table_without_an_identity_is_rejected_before_anything_changes() {
    let mut scene = scene("identity");
    scene.sql(LOG);
    scene.sql(
        "create table \"Coded\" (code text not null unique, other int unique);
         create table silent (id int primary key); alter table silent replica identity nothing;
         create table deferred (id int primary key deferrable);
         create table parts (id int primary key) partition by range (id);
         create table part partition of parts default; alter table part replica identity nothing;
         create table loose (id int) partition by range (id);
         create table loose_1 partition of loose default",
    );
    let connector = every_table(&scene)
        .set("snapshot.mode", "no_data")
        .set("message.key.columns", "public.deferred:id");
    let autoset = connector.clone().set(AUTOSET, "public.orders:FULL");
    spawn(&scene, &autoset).expect_exit(2, &[NO_IDENTITY, "public.log"]);
    assert_unchanged(&mut scene);
    assert_eq!(identities(&mut scene), "dddnddndd");

    let checked = check(&scene, &connector).expect(2);
    assert_eq!(follow_advice(&mut scene, &checked), 5, "{checked:#?}");
    checked.says(&[
        "partition of public.loose has no",
        "or give each partition an identity",
    ]);
    let connector = connector.set("table.exclude.list", "public.loose");
    let checked = check(&scene, &connector).expect(2);
    assert_eq!(follow_advice(&mut scene, &checked), 1, "{checked:#?}");
    assert_eq!(identities(&mut scene), "dfidfdddf");

    let mut walpost = start(&scene, &connector);
    assert_eq!(operations(&mut scene), "cudt");
    scene.sql("create table loose_2 partition of loose for values from (0) to (9)");
    for table in ["log", "\"Coded\"", "silent", "deferred", "parts", "loose"] {
        scene.sql(&format!("delete from {table}"));
    }
    walpost.allow(NO_IDENTITY);
    walpost.stop();
}

#[test]
fn partitions_with_their_own_keys_are_published_one_by_one() {
    let mut scene = Scene::bare("own_keys", Postgres::shared(), Kafka::shared());
    scene.sql(
        "create table parts (id int not null) partition by list (id);
         create table part_1 partition of parts (primary key (id)) for values in (1);
         insert into parts values (1);
         create table spatial_ref_sys (srid int)",
    );
    create_topics(&scene, &["part_1", "part_2"]);
    let connector = every_table(&scene);
    let via_root = connector.clone().set("publish.via.partition.root", "true");
    let step_first = "without publish.via.partition.root. If you do not need it";
    spawn(&scene, &via_root).expect_exit(2, &[NO_IDENTITY, step_first]);
    let warnings = check(&scene, &connector).expect(0).warnings();
    assert!(!warnings.contains("null key"), "{warnings}");
    start(&scene, &connector).stop();

    // The application can change the new partition, because the publication does not have it.
    scene.sql(
        "create table part_2 partition of parts for values in (2);
         insert into parts values (2); update parts set id = id",
    );
    let mut walpost = spawn(&scene, &connector).allowing(NO_IDENTITY);
    walpost.wait_complaint(&["public.part_2", NO_IDENTITY]);
    assert_eq!(summary(tail(&scene, "part_1").at_least(2)), "r1 u1");
    walpost.stop();
    scene.sql("alter table part_2 add primary key (id)");
    let mut walpost = start(&scene, &connector);
    assert_eq!(summary(tail(&scene, "part_2").at_least(1)), "r2");
    scene.sql("delete from parts where id = 2");
    assert_eq!(summary(tail(&scene, "part_2").exactly(3)), "r2 d2 -2");
    walpost.stop();
    let members = scene.number("select count(*) from pg_publication_rel");
    assert_eq!(members, Some(2));
}

#[test]
fn the_topics_of_many_tables_are_created_together_and_an_empty_table_gets_none() {
    let mut scene = Scene::bare("many_topics", Postgres::shared(), Kafka::shared());
    scene.sql("create table empty (id int primary key)");
    for number in 0..10 {
        scene.sql(&format!(
            "create table t{number} (id int primary key); insert into t{number} values (1)"
        ));
    }
    create_topics(&scene, &["t0"]);
    let connector = every_table(&scene)
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "9");
    // The usual path reports what the shortcut cannot do.
    spawn(&scene, &connector).expect_exit(2, &["public.t1", "replication.factor=9"]);
    let connector = connector
        .set("topic.creation.default.replication.factor", "1")
        .set("topic.creation.groups", "wide")
        .set("topic.creation.wide.include", ".*t9")
        .set("topic.creation.wide.partitions", "2");
    let mut walpost = start(&scene, &connector).allowing("the last snapshot did not finish");
    let line = walpost.wait_log("creating the missing topics");
    assert!(line.contains(r#""count":9,"#), "{line}");
    assert!(!walpost.log().contains("created the topic"));
    let topics = scene.kafka.topics();
    let partitions = ["t8", "t9", "empty"].map(|it| topics.get(&topic(&scene, it)).copied());
    assert_eq!(partitions, [Some(1), Some(2), None]);
    assert_eq!(summary(tail(&scene, "t9").exactly(1)), "r1");
    walpost.stop();
}

#[test]
fn later_tables_are_added_only_with_an_identity_and_stop_no_other() {
    let mut scene = Scene::bare("later", Postgres::shared(), Kafka::shared());
    create_topics(&scene, &["orders", "log"]);
    let connector = every_table(&scene);
    let mut walpost = start(&scene, &connector).allowing(NO_IDENTITY);
    scene.sql(&format!(
        "{LOG}; {}; insert into orders values (1)",
        super::ORDERS
    ));
    walpost.check_catalog();
    walpost.wait_complaint(&["public.log", NO_IDENTITY]);
    walpost.wait_log("incremental snapshot completed");
    walpost.wait_readiness(503);
    assert_eq!(
        (published(&mut scene), operations(&mut scene)),
        ("orders".into(), "cudt".into())
    );
    scene.sql("update log set line = 'b'; insert into orders values (2)");
    let mut orders = tail(&scene, "orders");
    assert_eq!(summary(orders.at_least(2)), "r1 c2");
    walpost.stop();

    // A restart does not stop either.
    let mut walpost = walpost.again().allowing(NO_IDENTITY);
    scene.sql("delete from orders where id = 2");
    assert_eq!(summary(orders.at_least(4)), "r1 c2 d2 -2");
    walpost.wait_readiness(503);
    walpost.stop();

    let checked = check(&scene, &connector).expect(2);
    assert_eq!(follow_advice(&mut scene, &checked), 1);
    let always = connector.set("snapshot.mode", "always");
    scene.sql("insert into orders values (3); delete from orders where id = 3");
    let mut walpost = spawn(&scene, &always);
    assert_eq!(
        json(&tail(&scene, "log").at_least(1)[0].value)["after"]["line"],
        "b"
    );
    assert_eq!(summary(orders.at_least(8)), "r1 c2 d2 -2 c3 d3 -3 r1");
    walpost.wait_ready();
    walpost.stop();
}

#[test]
fn without_updates_and_deletes_a_table_needs_no_identity() {
    let mut scene = scene("skipped");
    let skipping = connector(&scene).set("skipped.operations", "u,d");
    // The create of a key change comes from an update.
    check(&scene, &skipping).says(&["publish = 'insert, update, truncate'"]);
    scene.sql(LOG);
    create_topics(&scene, &["log"]);
    let mut walpost = start(&scene, &skipping.set("table.include.list", "public.*"));
    assert_eq!(
        (operations(&mut scene), identities(&mut scene)),
        ("ct".into(), "dd".into())
    );
    scene.sql("update log set line = 'b'; delete from log; insert into log values (2)");
    assert_eq!(summary(tail(&scene, "log").at_least(2)), "r c");
    walpost.stop();
}

#[test]
fn a_missing_operation_is_a_mismatch_whose_remedy_breaks_no_other_table() {
    let mut scene = scene("mismatch");
    scene.sql(LOG);
    create_publication(
        &mut scene,
        "for table orders, log with (publish = 'insert')",
    );
    let connector = connector(&scene).set("publication.autocreate.mode", "disabled");
    let missing = "does not publish update, delete";
    spawn(&scene, &connector).expect_exit(2, &[missing, "skipped.operations=u,d,t"]);
    check(
        &scene,
        &connector.clone().set("skipped.operations", "u,d,t"),
    )
    .expect(0);
    let tolerant = connector
        .clone()
        .set("publication.mismatch.strategy", "warn");
    let mut walpost = start(&scene, &tolerant).allowing(missing);
    walpost.wait_complaint(&[missing]);
    scene.sql("insert into orders values (1)");
    assert_eq!(summary(tail(&scene, "orders").at_least(1)), "c1");
    walpost.stop();

    for _ in ["identity of log", "operations"] {
        let checked = check(&scene, &connector).expect(2);
        assert_eq!(follow_advice(&mut scene, &checked), 1);
        scene.sql("update log set line = 'b'");
    }
    check(&scene, &connector).expect(0);
    assert_eq!(operations(&mut scene), "cudt");

    scene.sql(&format!("drop publication \"{}\"", scene.name));
    create_publication(&mut scene, "for all tables with (publish = 'insert')");
    let checked = check(&scene, &connector).says(&["a publication that names its tables"]);
    assert_eq!(follow_advice(&mut scene, &checked), 0);
}

#[test]
fn debeziums_publication_keeps_working_and_a_longer_list_is_reported() {
    let mut scene = scene("all");
    scene.sql(LOG);
    create_topics(&scene, &["log"]);
    create_publication(&mut scene, "for all tables");
    let connector = connector(&scene).without("publication.autocreate.mode");
    let mut walpost = start(&scene, &connector);
    scene.sql("insert into orders values (1)");
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();

    let connector = connector.without("table.include.list");
    let mut walpost = start(&scene, &connector)
        .allowing(NO_IDENTITY)
        .allowing(LATE);
    walpost.wait_complaint(&["public.log", LATE, "no primary key"]);
    walpost.wait_complaint(&["public.log", NO_IDENTITY, "REPLICA IDENTITY FULL"]);
    scene.sql("insert into log values (2)");
    assert_eq!(summary(tail(&scene, "log").at_least(1)), "c");
    walpost.wait_ready();
    walpost.stop();
    assert_eq!(
        (operations(&mut scene), identities(&mut scene)),
        ("cudt*".into(), "dd".into())
    );
}

#[test]
fn without_a_list_a_publication_with_chosen_tables_is_not_extended() {
    let mut scene = scene("chosen");
    scene.sql("create table salaries (id int primary key)");
    create_publication(&mut scene, "for table orders");
    let lacks = "does not contain public.salaries";
    let mut walpost = start(&scene, &every_table(&scene)).allowing(lacks);
    walpost.wait_complaint(&[lacks]);
    walpost.stop();
    assert_eq!(published(&mut scene), "orders");
}

#[test]
fn autoset_changes_only_what_differs_and_yields_to_the_application() {
    let mut scene = scene("autoset");
    scene.sql(LOG);
    scene.sql(
        "create table parts (id int primary key, code int not null, constraint by_code unique (code, id))
             partition by range (id);
         create table part partition of parts default",
    );
    create_topics(&scene, &["log"]);
    let values = "public.log.*:full, public.parts:INDEX BY_CODE, public.orders:DEFAULT";
    let connector = every_table(&scene).set(AUTOSET, values);
    check(&scene, &connector)
        .expect(0)
        .says(&["\"log\" REPLICA IDENTITY FULL"]);
    assert_eq!(identities(&mut scene), "dddd");
    let mut walpost = start(&scene, &connector).allowing(LATE);
    assert_eq!(identities(&mut scene), "dfii");
    scene.sql("update log set line = 'b'; create table log_2 as select 1 as id");
    assert_eq!(
        json(&tail(&scene, "log").at_least(2)[1].value)["before"]["line"],
        "a"
    );
    walpost.check_catalog();
    walpost.wait_complaint(&["public.log_2", LATE]);
    walpost.stop();
    assert_eq!(
        walpost.log().matches("changed a replica identity").count(),
        4
    );

    let mut application = scene.connect();
    application
        .batch_execute("begin; table orders; table log")
        .unwrap();
    let connector = connector.set(AUTOSET, "public.(log|orders):FULL");
    let mut walpost = spawn(&scene, &connector).allowing(AUTOSET).allowing(LATE);
    walpost.wait_complaint(&[AUTOSET, "orders", "lock timeout"]);
    scene.sql("insert into orders values (1)");
    assert_eq!(summary(tail(&scene, "orders").at_least(1)), "c1");
    walpost.wait_readiness(503);
    application.batch_execute("commit").unwrap();
    walpost.check_catalog();
    wait::until("the identity", wait::SOON, || {
        identities(&mut scene) == "ffiif"
    });
    walpost.wait_ready();
    walpost.stop();
}

#[test]
fn autoset_makes_no_statement_of_the_application_fail() {
    let mut scene = Scene::bare("unsafe", Postgres::at_least(15, &[]), Kafka::shared());
    scene.sql(
        "create table nothing (id int primary key);
         create table keyless (id int); alter table keyless replica identity full;
         create table nullable (id int primary key, code int constraint by_code unique);
         create table listed (id int primary key, secret text);
         create table filtered (id int primary key, n int); alter table filtered replica identity full;
         create table twice (id int primary key);
         create publication others for table listed (id), filtered where (n > 0)",
    );
    let values = "public.(nothing|twice):NOTHING,public.(keyless|filtered):DEFAULT,\
        public.nullable:INDEX by_code,public.(listed|twice):FULL";
    let connector = every_table(&scene).set(AUTOSET, values);
    let checked = check(&scene, &connector).expect(2);
    for (table, reason) in [
        ("nothing", "no column would identify"),
        ("keyless", "no column would identify"),
        ("nullable", "no valid index \"by_code\""),
        ("listed", "\"others\", because its column list"),
        ("filtered", "\"others\", because its row filter"),
        ("twice", "different identities"),
    ] {
        let subject = format!("not applied to public.{table}:");
        let says = |line: &str| line.contains(&subject) && line.contains(reason);
        assert!(
            checked.findings().lines().any(says),
            "{table}: {checked:#?}"
        );
    }

    // With a slot, the connector runs, and still alters none of them.
    create_publication(&mut scene, "for all tables");
    let slot = format!(
        "select pg_create_logical_replication_slot('{}', 'pgoutput')",
        scene.name
    );
    scene.sql(&slot);
    let mut walpost = spawn(&scene, &connector).allowing_codes(&[
        "existing_rows_unverified",
        "publication_mismatch",
        "snapshot_repeated",
        "table_not_published",
    ]);
    walpost.wait_complaint(&["not applied to public.listed"]);
    walpost.wait_readiness(503);
    walpost.stop();
    assert_eq!(identities(&mut scene), "dfddfd");

    let malformed = connector.clone().set(AUTOSET, "public.a:INDEX,(:FULL");
    check(&scene, &malformed)
        .expect(2)
        .says(&["is not of the form", "not a Java regular"]);
    let outbox = scene.connector().set(AUTOSET, "public.outbox:FULL");
    check(&scene, &outbox)
        .expect(2)
        .says(&["without change.events=true"]);
}

#[test]
fn a_generated_column_rules_out_the_full_identity_on_postgres_18() {
    let mut scene = Scene::bare("generated", Postgres::at_least(18, &[]), Kafka::shared());
    scene.sql("create table sums (a int, b int generated always as (a * 2) stored)");
    let connector = every_table(&scene);
    let checked = check(&scene, &connector).expect(2).says(&["nor generated"]);
    assert_eq!(follow_advice(&mut scene, &checked), 0);
    let connector = connector
        .set(AUTOSET, "public.sums:FULL")
        .set("publication.autocreate.mode", "filtered");
    check(&scene, &connector)
        .expect(2)
        .says(&["a generated column that is not published"]);

    create_publication(&mut scene, "with (publish_generated_columns = stored)");
    start(&scene, &connector).stop();
    assert_eq!(published(&mut scene), "sums");
    scene.sql("insert into sums values (1); update sums set a = 2");
}

#[test]
fn check_names_what_will_surprise_consumers() {
    let postgres = Postgres::private(&[("max_slot_wal_keep_size", "1MB")]);
    let mut scene = Scene::bare("surprises", postgres, Kafka::shared());
    scene.sql(
        "create table plain (id int primary key, code varchar(20)); alter table plain replica identity full;
         create table small (id int primary key, note text); insert into small values (1, 'a');
         create table docs (id int primary key, body text, hidden text);
         alter table docs alter body set storage external;
         insert into docs select id, repeat('x', 500000) from generate_series(1, 4) id;
         create table log (id int); alter table log replica identity full",
    );
    let connector = super::with_placeholder(every_table(&scene))
        .set("message.key.columns", "public.plain:code")
        .set("column.rule.mismatch.strategy", "fail")
        .set("column.exclude.list", "public.docs.hidden");
    let checked = check(&scene, &connector).expect(0).warns(&[
        "change events of public.log have a null key",
        "instead of it in public.docs (body) Compaction",
        "MB, and max_slot_wal_keep_size is 1 MB",
    ]);
    let checked = checked.says(&["is stored in public.small (note);", &topic(&scene, "docs")]);
    for word in ["outbox", "cleanup", "verif", "recovery", "router"] {
        assert!(!checked.stdout.contains(word), "{word}: {checked:#?}");
    }

    // Only `log`, which is empty, is then read while the slot retains WAL.
    let incremental = connector.clone().set("snapshot.method", "incremental");
    check(&scene, &incremental)
        .expect(0)
        .says(&["cannot be read incrementally reads about 0 MB"]);
    let hidden_key = incremental
        .set("message.key.columns", "public.docs:body")
        .set(AUTOSET, "public.docs:FULL")
        .set("column.exclude.list", "public.docs.id");
    check(&scene, &hidden_key).warns(&["cannot be read incrementally"]);

    create_topics(&scene, &["plain", "small", "docs", "log"]);
    scene.sql("truncate docs");
    let connector = connector
        .set(AUTOSET, "public.(plain|docs):FULL")
        .set("message.key.columns", "public.plain:code;public.log:id")
        .set("message.prefix.exclude.list", ".*");
    assert_eq!(check(&scene, &connector).expect(0).warnings(), "");

    let rekeyed = (connector.without("message.key.columns"))
        .set("transforms", "unwrap,key")
        .set(
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set(
            "transforms.key.type",
            "org.apache.kafka.connect.transforms.ValueToKey",
        )
        .set("transforms.key.fields", "id");
    assert!(
        !check(&scene, &rekeyed)
            .expect(0)
            .warnings()
            .contains("null key")
    );
}

#[test]
fn an_include_list_must_match_and_skipped_updates_hide_key_changes() {
    let mut scene = scene("listed");
    let misspelt = connector(&scene).set("table.include.list", "orders");
    let checked = check(&scene, &misspelt)
        .expect(2)
        .says(&["the whole of schema.table"]);
    assert!(!checked.stdout.contains("outbox"), "{checked:#?}");
    create_publication(
        &mut scene,
        "for table orders with (publish = 'insert, delete')",
    );
    let connector = connector(&scene).set("skipped.operations", "u,t");
    check(&scene, &connector)
        .expect(0)
        .warns(&["a change of a row's key gives no records"]);
    let checked = check(&scene, &connector).warns(&["does not publish truncates"]);
    checked.says(&["SET (publish = 'insert, delete, truncate')"]);
}

#[test]
fn only_a_routed_table_gets_the_routers_checks() {
    let mut scene = scene("mixed");
    scene.sql("create table outbox (id uuid primary key, aggregatetype text, aggregateid text)");
    let connector = super::with_placeholder(scene.connector())
        .set("change.events", "true")
        .set("table.include.list", "public.orders,public.outbox")
        .set("predicates", "outbox")
        .set(
            "predicates.outbox.type",
            "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
        )
        .set("predicates.outbox.pattern", ".*outbox")
        .router("predicate", "outbox");
    let checked = check(&scene, &connector)
        .expect(2)
        .says(&["\"payload\" of public.outbox"]);
    assert!(
        !checked.stdout.contains("of public.orders, but"),
        "{checked:#?}"
    );
    scene.sql("alter table outbox add payload jsonb");
    let checked = check(&scene, &connector)
        .expect(0)
        .warns(&["public.orders (note)"]);
    assert!(!checked.warnings().contains("outbox"), "{checked:#?}");
}

#[test]
fn a_role_without_privileges_gets_statements_for_the_owner() {
    let mut scene = scene("role");
    let role = scene.name.clone();
    scene.sql(&format!(
        "create role \"{role}\" login replication password 'not-the-owner'"
    ));
    let connector = connector(&scene)
        .set("database.user", &role)
        .set("database.password", "not-the-owner")
        .set(AUTOSET, "public.orders:FULL");
    let checked = check(&scene, &connector).expect(2);
    assert_eq!(follow_advice(&mut scene, &checked), 3, "{checked:#?}");
    check(&scene, &connector).expect(0);
    start(&scene, &connector).stop();
}
