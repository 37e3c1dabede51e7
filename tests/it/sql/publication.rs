//! `publication.sql` after a reset that drops the tables and leaves the publication, as Flyway's `clean` does.

use super::{file, resend};
use crate::support::outbox::Outbox;
use crate::support::{Postgres, Scene, random};

const CLEAN: &str = "drop schema public cascade; create schema public";

/// The publication's operations, options and tables.
fn definition(scene: &mut Scene) -> String {
    let sql = "select concat_ws(' ', p::text, (select string_agg(tablename, ' ' order by tablename)
               from pg_publication_tables t where t.pubname = p.pubname)) from pg_publication p";
    scene.client().query_one(sql, &[]).unwrap().get(0)
}

fn published_outboxes(scene: &mut Scene) -> Option<i64> {
    scene.number("select count(*) from pg_publication_tables where tablename = 'outbox'")
}

#[test]
fn an_empty_publication_of_inserts_gets_the_table() {
    let mut scene = resend::scene(&[]);
    scene.sql("create publication dbz_publication with (publish = 'insert')");
    for table in ["outbox_partitioned.sql", "outbox.sql"] {
        scene.sql(CLEAN);
        for name in [table, "publication.sql", "publication.sql"] {
            scene.sql(&file(name));
        }
        assert_eq!(published_outboxes(&mut scene), Some(1), "{table}");
    }
}

#[test]
fn only_a_table_with_a_key_gets_updates_in_a_new_or_refilled_publication() {
    let mut scene = resend::scene(&[]);
    let leaf = "partition by list (id); create table leaf partition of outbox";
    for (table, has_key) in [
        ("(id int primary key)".to_owned(), true),
        (format!("(id int primary key) {leaf} default"), true),
        (format!("(id int) {leaf} (primary key (id)) default"), false),
        ("(id int)".to_owned(), false),
        ("(id int primary key deferrable)".to_owned(), false),
        (
            "(id int primary key); alter table outbox replica identity nothing".to_owned(),
            false,
        ),
        (
            "(id int primary key); create table child () inherits (outbox)".to_owned(),
            false,
        ),
        (
            "(id int, g int generated always as (1) stored primary key)".to_owned(),
            scene.postgres.major() < 18,
        ),
    ] {
        for earlier in [
            "",
            "create publication dbz_publication with (publish = 'insert, update')",
        ] {
            scene.sql(&format!(
                "{CLEAN}; drop publication if exists dbz_publication; create table outbox {table}; {earlier}"
            ));
            scene.sql(&file("publication.sql"));
            assert_eq!(published_outboxes(&mut scene), Some(1), "{table}");
            let updates = scene.number("select count(*) from pg_publication where pubupdate");
            assert_eq!(updates, Some(has_key.into()), "{table}; {earlier}");
            scene
                .sql("insert into outbox values (1); update outbox set id = 2; delete from outbox");
        }
    }
}

#[test]
fn any_other_publication_is_unchanged_and_updates_and_deletes_still_work() {
    let mut scene = resend::scene(&[]);
    // Without a replica identity, a publication of updates or deletes would make them fail.
    scene.sql("create table outbox (id int); create table other (id int); create schema empty");
    let mut publications = vec![
        "",
        "with (publish = 'insert, delete')",
        "with (publish = 'insert, truncate')",
        "with (publish = '')",
        "for table other with (publish = 'insert')",
        "for all tables with (publish = 'insert')",
    ];
    if scene.postgres.major() >= 15 {
        publications.push("for tables in schema empty with (publish = 'insert')");
    }
    for publication in publications {
        scene.sql(&format!("create publication dbz_publication {publication}"));
        let before = definition(&mut scene);
        scene.sql(&file("publication.sql"));
        assert_eq!(definition(&mut scene), before, "{publication}");
        scene.sql("insert into outbox values (1); update outbox set id = 2; delete from outbox");
        scene.sql("drop publication dbz_publication");
    }
}

#[test]
fn a_publication_of_another_role_does_not_fail_the_migration() {
    let mut scene = resend::scene(&["outbox.sql"]);
    let role = random::name("migrator");
    scene.sql(&format!(
        "create publication dbz_publication with (publish = 'insert');
         create role {role}; alter table outbox owner to {role}; set role {role}"
    ));
    scene.sql(&file("publication.sql"));
    assert_eq!(published_outboxes(&mut scene), Some(0));
}

/// A connector that has delivered event 1 through the file's publication, and cannot alter it.
fn delivering() -> Outbox {
    let mut outbox = Outbox::on("clean", Postgres::shared(), "outbox.sql")
        .set("publication.name", "dbz_publication")
        .set("publication.autocreate.mode", "disabled");
    outbox.scene.sql(&file("publication.sql"));
    outbox.deliver(1..=1);
    outbox
}

#[test]
fn a_connector_resumes_if_one_migration_has_the_table_and_the_publication() {
    let mut outbox = delivering();
    outbox.scene.sql(CLEAN);
    outbox
        .scene
        .sql(&(file("outbox.sql") + &file("publication.sql")));
    outbox.insert([2]);
    outbox.deliver(3..=3);
    outbox.assert_exactly(1..=3);
}

#[test]
fn after_separate_migrations_a_connector_delivers_and_its_advice_publishes_the_seed_data() {
    let mut outbox = delivering().allowing_codes(&[
        "events_missing",
        "recovery_may_be_incomplete",
        "recovery_rejected",
        "rows_deleted_before_publication",
        "table_published_late",
    ]);
    // Each migration has its own transaction, and event 2 is seed data.
    outbox.scene.sql(CLEAN);
    outbox.scene.sql(&file("outbox.sql"));
    outbox.insert([2]);
    outbox.scene.sql(&file("publication.sql"));

    let mut walpost = outbox.start();
    walpost.wait_complaint(&["entered the publication late", "verify --all --repair"]);
    outbox.insert([3]);
    outbox.catch_up();
    outbox.assert_exactly([1, 3]);
    outbox.run(&["verify", "--all", "--repair"]).expect(0);
    outbox.assert_exactly(1..=3);
    walpost.stop();
}
