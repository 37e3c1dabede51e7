//! `guards.sql`: illegal transitions are refused, and a change without its event is found.

use crate::sql::file;
use crate::sql::resend::{PLACEMENT, scene};
use crate::support::{Kafka, Postgres, Scene, Walpost, random};

const ORDERS: &str = "
    create table orders (id text primary key, status text, sku text default 'A', qty int default 1);
    create constraint trigger orders_expect after insert or update of status or delete on orders
        deferrable initially deferred for each row execute function outbox_expect('order', 'id');";

/// One event of an order.
fn event(id: &str) -> String {
    format!("insert into outbox (aggregatetype, aggregateid, type) values ('order', '{id}', 'T');")
}

/// The SQLSTATE; empty when it succeeds.
pub(super) fn outcome(scene: &mut Scene, sql: &str) -> String {
    let result = scene.client().batch_execute(sql);
    result.err().map_or_else(String::new, |error| {
        error.code().expect("the server's answer").code().to_owned()
    })
}

/// What was reported, as `type key table operation`, in order.
fn reports(scene: &mut Scene) -> Vec<String> {
    let reported =
        "select concat_ws(' ', type, aggregateid, payload ->> 'table', payload ->> 'operation')
                    from public.outbox where aggregatetype = 'missing-event' order by 1";
    let rows = scene.client().query(reported, &[]).unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn only_listed_transitions_are_possible() {
    let mut scene = scene(&["guards.sql"]);
    scene.sql(
        "create type state as enum ('CREATED', 'APPROVED', 'CANCELLED', 'RETURNED');
         create table loan (id int primary key, status state, note text);
         create trigger loan_states before update of status on loan for each row
             execute function state_guard('status', 'CREATED>APPROVED', 'CREATED>CANCELLED', 'APPROVED>RETURNED');
         insert into loan values (1, 'CREATED')",
    );
    for (state, code) in [
        ("'RETURNED'", "WP002"),
        ("'APPROVED'", ""),
        ("'APPROVED'", ""),
        ("'CREATED'", "WP002"),
        ("null", "WP002"),
        ("'RETURNED'", ""),
        ("'APPROVED'", "WP002"),
        ("'RETURNED'", ""),
    ] {
        let update = format!("update loan set status = {state}, note = 'x'");
        assert_eq!(outcome(&mut scene, &update), code, "{state}");
    }
    let upsert = "insert into loan values (1, 'CREATED') on conflict (id) do update set status = excluded.status";
    assert_eq!(outcome(&mut scene, upsert), "WP002");
}

#[test]
fn of_two_writers_the_second_is_held_to_what_the_first_left() {
    let mut scene = scene(&["guards.sql"]);
    scene.sql(
        "create table loan (status text);
         create trigger loan_states before update of status on loan for each row
             execute function state_guard('status', 'CREATED>APPROVED', 'CREATED>CANCELLED');
         insert into loan values ('CREATED')",
    );
    scene.sql("begin; update loan set status = 'CANCELLED'");
    let mut other = scene.connect();
    let late = std::thread::spawn(move || {
        let error = other.execute("update loan set status = 'APPROVED'", &[]);
        error.unwrap_err().code().unwrap().code().to_owned()
    });
    scene.wait_blocked(1);
    scene.sql("commit");
    assert_eq!(late.join().unwrap(), "WP002");
}

/// Five orders, one written without an event: it is reported, found in Kafka, and the event sent
/// after all. The outbox has identifiers of its own.
#[test]
fn an_order_without_its_event_is_reported_in_kafka() {
    let mut scene = scene(&["outbox.sql", "guards.sql", "guards.sql"]);
    scene.sql("alter table outbox alter column id type text");
    scene.sql(ORDERS);
    let connector = scene
        .connector()
        .router("table.fields.additional.placement", PLACEMENT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    walpost.wait_streaming();
    for id in ["O-1001", "O-1002", "O-1003", "O-1004", "O-1005"] {
        let event = if id == "O-1004" {
            String::new()
        } else {
            event(id)
        };
        scene.sql(&format!(
            "begin; insert into orders values ('{id}', 'CONFIRMED'); {event} commit"
        ));
    }
    let mut tail = scene.tail("missing-event");
    let [report] = tail.exactly(1) else {
        unreachable!()
    };
    assert_eq!(report.key_text(), "O-1004");
    assert_eq!(
        report.value_text(),
        r#"{"table": "orders", "operation": "INSERT"}"#
    );
    assert_eq!(report.header("eventType"), Some("order"));

    let repair = "insert into outbox (id, aggregatetype, aggregateid, type, payload, resend)
        select 'E-' || id || '-RESEND', 'order', id, 'OrderConfirmed',
               jsonb_build_object('orderId', id, 'status', status, 'sku', sku, 'qty', qty), true
        from orders where id = 'O-1004' and status = 'CONFIRMED' for update
        on conflict do nothing";
    scene.sql(repair);
    scene.sql(repair);
    let mut tail = scene.tail("order");
    let records = tail.exactly(5);
    let resent: Vec<_> = records
        .iter()
        .filter(|record| record.header("resend") == Some("true"))
        .map(|record| record.header("id").unwrap())
        .collect();
    assert_eq!(resent, ["E-O-1004-RESEND"]);
    walpost.stop();
}

#[test]
fn each_aggregate_is_reported_once_a_transaction_and_only_for_a_change() {
    for outbox in ["outbox.sql", "outbox_partitioned.sql"] {
        let mut scene = scene(&[outbox, "guards.sql"]);
        scene.sql(ORDERS);
        scene.sql(&format!("begin; insert into orders values ('1', 'A'), ('2', 'A'); update orders set status = 'B'; {} commit", event("1")));
        assert_eq!(reports(&mut scene), ["order 2 orders INSERT"]);
        scene.sql("truncate outbox; update orders set status = 'B'; update orders set qty = 2");
        assert!(reports(&mut scene).is_empty());
        let undone = event("1");
        scene.sql(&format!(
            "begin; delete from orders where id = '1'; savepoint s; {undone} rollback to s; commit"
        ));
        assert_eq!(reports(&mut scene), ["order 1 orders DELETE"]);
        scene.sql("begin; delete from orders; rollback");
        scene.sql("set session_replication_role = replica; delete from orders");
        assert_eq!(
            reports(&mut scene).len(),
            1,
            "not what a subscription brings"
        );
    }
}

#[test]
fn a_commit_without_the_event_can_be_refused() {
    let mut scene = scene(&["outbox.sql", "guards.sql"]);
    scene.sql(ORDERS);
    scene.sql(
        "create constraint trigger strict after insert on orders deferrable initially deferred
         for each row execute function outbox_expect('order', 'id', 'refuse')",
    );
    let insert = "begin; insert into orders values ('1', 'A');";
    let told = event("1");
    assert_eq!(
        outcome(&mut scene, &format!("{insert} commit")),
        "WP003",
        "a report is no event"
    );
    assert_eq!(outcome(&mut scene, &format!("{insert} {told} commit")), "");
    assert!(reports(&mut scene).is_empty());
}

/// Whoever writes without the event may have no right on the outbox, and another one in mind.
#[test]
fn a_writer_who_knows_nothing_of_the_outbox_is_found_and_gains_nothing() {
    let mut scene = scene(&["outbox.sql", "guards.sql"]);
    scene.sql(ORDERS);
    let role = random::name("stranger");
    scene.sql(&format!(
        "create role {role}; grant select, insert on orders to {role};
         create schema theirs authorization {role}; set role {role}; set search_path = theirs;
         create temp table outbox (aggregatetype text, aggregateid text, created_at timestamptz default now());
         begin; insert into outbox values ('order', '1'); insert into public.orders values ('1', 'A'); commit;
         create table own (id text)"
    ));
    let bind = "create trigger own after insert on own for each row execute function public.outbox_expect('order', 'id')";
    assert_eq!(outcome(&mut scene, bind), "42501");
    scene.sql("reset role");
    assert_eq!(reports(&mut scene), ["order 1 orders INSERT"]);
}

/// The key is found in the event as its writer has put it there, whatever types the two columns have.
#[test]
fn a_key_is_known_by_its_text_in_columns_of_any_type() {
    for (column, own, key) in [
        ("varchar(255)", "char(8)", "O-1"),
        ("uuid", "uuid", "6f1a5b0e-7f5e-4b1e-9d2f-3c8a5d6e7f80"),
        ("bigint", "int", "17"),
    ] {
        let mut scene = scene(&["outbox.sql", "guards.sql"]);
        scene.sql(&format!(
            "alter table outbox alter aggregateid type {column} using null;
             create table orders (id {own} primary key, status text);
             create constraint trigger orders_expect after insert on orders deferrable initially deferred
             for each row execute function outbox_expect('order', 'id')"
        ));
        let insert = format!("begin; insert into orders values ('{key}', 'A');");
        // A driver reads the blanks of a char(n), and writes them into the event.
        for told in [key.to_owned(), format!("{key:8}")] {
            scene.sql(&format!(
                "{insert} {} commit; delete from orders",
                event(&told)
            ));
        }
        assert!(reports(&mut scene).is_empty(), "{column} {own}");
        scene.sql(&format!("{insert} commit"));
        assert_eq!(reports(&mut scene), [format!("order {key} orders INSERT")]);
    }
}

#[test]
fn an_old_event_sent_again_tells_nothing_of_a_new_change() {
    let mut scene = scene(&["outbox.sql", "guards.sql"]);
    scene.sql(ORDERS);
    scene.sql(&format!(
        "begin; insert into orders values ('1', 'A'); {} commit",
        event("1")
    ));
    scene
        .sql("begin; update orders set status = 'B'; select outbox_resend(id) from outbox; commit");
    assert_eq!(reports(&mut scene), ["order 1 orders UPDATE"]);
}

/// It would take every key for an empty one.
#[test]
fn a_key_that_triggers_do_not_see_is_refused() {
    let mut scene = Scene::bare("kit", Postgres::at_least(18, &[]), Kafka::shared());
    for name in ["outbox.sql", "guards.sql"] {
        scene.sql(&file(name));
    }
    scene.sql(
        "create table orders (number int, id text generated always as ('O-' || number));
         create trigger expect after insert on orders for each row execute function outbox_expect('order', 'id')",
    );
    assert_eq!(
        outcome(&mut scene, "insert into orders values (1)"),
        "22023"
    );
}
