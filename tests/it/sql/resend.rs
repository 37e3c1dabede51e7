//! `outbox_resend`: an event is sent again.

use crate::sql::file;
use crate::support::{Kafka, Postgres, Scene, Walpost};

/// Whoever asks is told of versions and repetitions by headers.
pub(crate) const PLACEMENT: &str =
    "type:header:eventType,version:header:version,resend:header:resend";

/// The tables of `outbox.sql` as they were before an event could be sent again.
const EARLIER: [(&str, &str); 2] = [
    (
        "outbox.sql",
        "create table outbox (
             id uuid not null default gen_random_uuid(), aggregatetype varchar(200) not null,
             aggregateid varchar(255) not null, type varchar(255) not null, payload jsonb,
             created_at timestamptz not null default now(), primary key (id))",
    ),
    (
        "outbox_partitioned.sql",
        "create table outbox (
             id uuid not null default gen_random_uuid(), aggregatetype varchar(200) not null,
             aggregateid varchar(255) not null, type varchar(255) not null, payload jsonb,
             created_at timestamptz not null default now(), primary key (id, created_at))
             partition by range (created_at)",
    ),
];

pub(crate) fn scene(files: &[&str]) -> Scene {
    let mut scene = Scene::bare("kit", Postgres::shared(), Kafka::shared());
    for name in files {
        scene.sql(&file(name));
    }
    scene
}

/// Three versions of one order.
const EVENTS: &str = "
    insert into outbox (aggregatetype, aggregateid, type, payload, version)
    select 'order', '4711', 'T', jsonb_build_object('n', n), n from generate_series(1, 3) n";

#[test]
fn an_event_sent_again_arrives_in_the_order_asked_for_and_says_so() {
    for outbox in ["outbox.sql", "outbox_partitioned.sql"] {
        let mut scene = scene(&[outbox]);
        let connector = scene
            .connector()
            .router("table.fields.additional.placement", PLACEMENT);
        let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
        walpost.wait_streaming();
        scene.sql(EVENTS);
        scene.sql("select outbox_resend(id) from outbox order by version desc");
        let mut tail = scene.tail("order");
        let records = tail.exactly(6);
        let seen = |name: &str| -> Vec<_> {
            let headers = records.iter().map(|record| record.header(name));
            headers.map(Option::unwrap_or_default).collect()
        };
        assert_eq!(seen("version"), ["1", "2", "3", "3", "2", "1"]);
        assert_eq!(seen("resend"), ["", "", "", "true", "true", "true"]);
        let ids = seen("id");
        assert_eq!(ids[..3], [ids[5], ids[4], ids[3]], "the same events");
        assert_eq!(records[2].value, records[3].value);
        walpost.stop();
    }
}

#[test]
fn a_table_of_earlier_days_gets_the_columns_and_keeps_its_own() {
    for (name, earlier) in EARLIER {
        let mut scene = scene(&[]);
        scene.sql(earlier);
        scene.sql("alter table outbox add column \"my Tenant\" text");
        scene.sql(
            "alter table outbox add column twice text generated always as (type || type) stored",
        );
        for _ in 0..2 {
            scene.sql(&file(name));
        }
        scene.sql(EVENTS);
        scene.sql(
            "update outbox set \"my Tenant\" = 'acme', created_at = now() - interval '1 hour'",
        );
        scene.sql("set search_path = ''; select public.outbox_resend(id) from public.outbox");
        let kept = "select count(*) from public.outbox
            where \"my Tenant\" = 'acme' and twice = 'TT' and resend and created_at > now() - interval '1 minute'";
        assert_eq!(scene.number(kept), Some(3), "{name}");
    }
}

#[test]
fn of_two_who_send_an_event_again_one_does() {
    let mut scene = scene(&["outbox.sql"]);
    scene.sql(EVENTS);
    let again = "select count(outbox_resend(id)) from outbox where version = 2";
    let mut other = scene.connect();
    scene.sql("begin");
    assert_eq!(scene.number(again), Some(1));
    let late = std::thread::spawn(move || other.query_one(again, &[]).unwrap().get::<_, i64>(0));
    scene.wait_blocked(1);
    scene.sql("commit");
    assert_eq!(late.join().unwrap(), 0);
    let unknown = "select count(outbox_resend(gen_random_uuid()))";
    assert_eq!(scene.number(unknown), Some(0));
}

#[test]
fn both_outboxes_have_the_same_function() {
    let function = |name| {
        let text = file(name);
        let start = text.find("-- Sends an event again").unwrap();
        let length = text[start..].find("\nDO $$").unwrap();
        text[start..start + length].to_owned()
    };
    assert_eq!(function("outbox.sql"), function("outbox_partitioned.sql"));
}
