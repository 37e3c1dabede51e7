//! The SQL files beside tables with other layouts, and the recipes for such an outbox.

use crate::sql::file;
use crate::sql::guards::outcome;
use crate::sql::resend::scene;
use crate::support::{Scene, random};

/// Changes with every relation, column, comment and routine, except for `state_guard`.
const CATALOG: &str = "select hashtextextended(string_agg(entry, ' ' order by entry), 0) from (
    select concat(oid, relnatts, reloptions, relacl, relhastriggers, obj_description(oid, 'pg_class'))
    from pg_class where relnamespace = 'public'::regnamespace
    union all select proname::text from pg_proc
    where pronamespace = 'public'::regnamespace and proname <> 'state_guard') catalog (entry)";

#[test]
fn no_file_changes_a_table_that_it_does_not_fit() {
    const ALL: &str = "outbox outbox_partitioned cleanup guards";
    let standard = |rest: &str| {
        format!(
            "outbox (id uuid, aggregatetype text, aggregateid text, type text, payload json{rest}"
        )
    };
    let own = "outbox (id serial, topic text, created_at timestamptz, sent boolean)";
    let mut scene = scene(&[]);
    for (table, files) in [
        (own.to_owned(), ALL),
        (own.replace("topic", "aggregateid"), ALL),
        (format!("{own} partition by range (created_at)"), ALL),
        (standard(", created_at bigint)"), ALL),
        (standard(")"), "outbox_partitioned cleanup guards"),
        (standard(") partition by hash (id)"), ALL),
        (
            standard(", created_at timestamptz(3), resend boolean)"),
            "guards",
        ),
        ("inbox (consumer text, applied_at date)".to_owned(), "inbox"),
        ("reconcile_report (name text)".to_owned(), "reconcile"),
    ] {
        scene.sql(&format!(
            "drop schema public cascade; create schema public; create table {table}"
        ));
        let before = scene.number(CATALOG);
        for name in files.split(' ') {
            let messages = scene
                .postgres
                .psql(&scene.name, &file(&format!("{name}.sql")));
            assert_eq!(scene.number(CATALOG), before, "{name}, {table}");
            if name == "guards" {
                assert!(messages.contains("walpost sql recipe_guard"), "{messages}");
                assert!(!messages.contains("ERROR"), "{messages}");
                scene.sql("select 'state_guard'::regproc");
            } else {
                assert!(messages.contains("nothing was changed"), "{messages}");
            }
        }
    }
}

#[test]
fn a_released_outbox_with_renamed_columns_is_upgraded() {
    let plain = include_str!("../../releases/b6df2ad/sql/outbox.sql");
    let partitioned = include_str!("../../releases/b6df2ad/sql/outbox_partitioned.sql");
    for (name, released) in [
        ("outbox.sql", plain),
        ("outbox_partitioned.sql", partitioned),
    ] {
        let mut scene = scene(&[]);
        scene.sql(released);
        scene.sql(include_str!("../../releases/b6df2ad/sql/cleanup.sql"));
        scene.sql("alter table outbox drop type; alter table outbox rename payload to body");
        scene.sql(&file(name));
        scene.sql(&file("cleanup.sql"));
        scene.sql(
            "insert into outbox (aggregatetype, aggregateid) values ('order', 'k');
             select outbox_resend(id) from outbox",
        );
        assert_eq!(
            scene.number("select count(*) from outbox where resend"),
            Some(1)
        );
    }
}

#[test]
fn a_report_of_a_missing_event_draws_a_serial_id() {
    let mut scene = scene(&["outbox.sql", "guards.sql"]);
    scene.sql(
        "alter table outbox drop id, add id bigserial; create table orders (id int);
         create trigger expect after insert on orders for each row execute function outbox_expect('order', 'id');
         insert into orders values (7)",
    );
    assert_eq!(scene.number("select id from outbox"), Some(1));
}

fn with_own_outbox() -> Scene {
    let mut scene = scene(&[]);
    scene.sql(
        r#"create table "Events" ("Key" text, kind text, at timestamp(3), sent_at date) partition by list (kind);
           create table of_orders partition of "Events" for values in ('Order');
           create table of_others partition of "Events" default;
           create table orders (id int, status text)"#,
    );
    scene
}

fn filled_in(recipe: &str) -> String {
    file(recipe)
        .replace("your_outbox", "\"Events\"")
        .replace("your_key", "\"Key\"")
        .replace("your_type", "kind")
        .replace("your_time", "at")
        .replace("your_marker", "sent_at")
        .replace("your_table", "orders")
}

#[test]
fn the_guard_recipe_needs_an_event_of_the_same_transaction() {
    let mut scene = with_own_outbox();
    let recipe = filled_in("recipe_guard.sql");
    for (key, sqlstate) in [("NEW.wrong", "42703"), ("id", "42702")] {
        assert_eq!(
            outcome(&mut scene, &recipe.replace("NEW.id", key)),
            sqlstate
        );
    }
    scene.sql(&recipe);
    let messages = scene
        .postgres
        .psql(&scene.name, "insert into orders values (1, '')");
    assert!(
        messages.contains("WARNING:  INSERT on \"orders\" without an event"),
        "{messages}"
    );

    scene.sql(&recipe.replace(":= false", ":= true"));
    let role = random::name("writer");
    scene.sql(&format!(
        r#"create role {role}; grant all on orders to {role}; grant insert, delete on "Events" to {role};
           set role {role}"#
    ));
    let event = |key: &str, kind: &str| format!(r#"insert into "Events" values ({key}, '{kind}')"#);
    let own = event("1", "Order");
    let change = "update orders set status = status || 'x'";
    for (statements, expected) in [
        (format!("{change}; {own}"), ""),
        (change.to_owned(), "WP003"),
        (format!("{change}; {}", event("2", "Order")), "WP003"),
        (format!("{change}; {}", event("1", "Loan")), "WP003"),
        (format!("{change}; {own}; {}", event("null", "Order")), ""),
        (format!("savepoint s; {own}; release s; {change}"), ""),
        (
            format!("savepoint s; {own}; rollback to s; {change}"),
            "WP003",
        ),
        (format!(r#"{change}; {own}; delete from "Events""#), ""),
        ("update orders set status = status".to_owned(), ""),
        ("delete from orders".to_owned(), "WP003"),
        (format!("delete from orders; {own}"), ""),
    ] {
        let transaction = format!("begin; {statements}; commit");
        assert_eq!(outcome(&mut scene, &transaction), expected, "{statements}");
    }
    let removal = recipe
        .lines()
        .find_map(|line| line.strip_prefix("--   DROP"));
    scene.sql(&format!("reset role; DROP{}", removal.unwrap()));
    assert_eq!(scene.number("select count(*) from pg_trigger"), Some(0));
}

#[test]
fn the_cleanup_recipe_deletes_only_old_sent_rows() {
    let mut scene = with_own_outbox();
    let recipe = filled_in("recipe_cleanup.sql");
    assert_eq!(
        outcome(&mut scene, &recipe.replace("sent_at", "wrong")),
        "42703"
    );
    scene.sql(&recipe);
    // The rows to keep have the same `ctid`s as rows to delete.
    scene.sql(
        r#"insert into "Events" select n, 'Order', now() - interval '9 days', now() from generate_series(1, 5) n;
           insert into "Events" values ('unsent', 'Loan', now() - interval '9 days', null), ('new', 'Loan', now(), now())"#,
    );
    assert_eq!(
        outcome(&mut scene, r#"call "cleanup_Events"('-1 day')"#),
        "22023"
    );
    scene.sql(r#"call "cleanup_Events"('3 days', 2)"#);
    assert_eq!(scene.number("select count(*) from of_orders"), Some(0));
    assert_eq!(scene.number("select count(*) from of_others"), Some(2));
}
