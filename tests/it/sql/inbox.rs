//! `inbox.sql`: each event takes effect once in each consumer, in the order of its versions.

use std::sync::Barrier;

use postgres::{Client, GenericClient, IsolationLevel};

use crate::sql::file;
use crate::sql::resend::scene;
use crate::support::{Scene, random};

/// What a consumer knows of an event.
#[derive(Debug, Clone, Copy)]
struct Event<'a> {
    id: &'a str,
    body: &'a str,
    version: Option<i64>,
}

const fn event<'a>(id: &'a str, version: i64) -> Event<'a> {
    let version = Some(version);
    Event {
        id,
        body: "{}",
        version,
    }
}

/// The ids to apply now, or the SQLSTATE.
fn accept(
    client: &mut impl GenericClient,
    aggregate: &str,
    event: Event<'_>,
) -> Result<Vec<String>, String> {
    let call = "select event_id from inbox_accept('billing', $1, $2, $3, $4)";
    ids(client.query(call, &[&event.id, &event.body, &aggregate, &event.version]))
}

fn ids(rows: Result<Vec<postgres::Row>, postgres::Error>) -> Result<Vec<String>, String> {
    let code = |error: postgres::Error| {
        error
            .code()
            .map_or_else(|| error.to_string(), |code| code.code().to_owned())
    };
    Ok(rows.map_err(code)?.iter().map(|row| row.get(0)).collect())
}

fn due(scene: &mut Scene, aggregate: &str) -> Vec<String> {
    let call = "select event_id from inbox_accept('billing', null, aggregate => $1)";
    ids(scene.client().query(call, &[&aggregate])).unwrap()
}

fn repair(client: &mut Client, observed: Option<i64>, version: i64) -> bool {
    let call = "select inbox_repair('billing', 'A', $1, $2)";
    let answer = client.query_one(call, &[&observed, &version]);
    answer.unwrap().get(0)
}

fn refused(code: &str) -> Result<Vec<String>, String> {
    Err(code.to_owned())
}

fn apply(ids: &[&str]) -> Result<Vec<String>, String> {
    Ok(ids.iter().map(|id| (*id).to_owned()).collect())
}

#[test]
fn an_event_takes_effect_once_and_not_after_a_rollback() {
    let mut scene = scene(&["inbox.sql", "inbox.sql"]);
    let paid = Event {
        id: "E1",
        body: "{\"amount\": 10}",
        version: None,
    };
    let client = scene.client();
    let mut handler = client.transaction().unwrap();
    assert_eq!(accept(&mut handler, "A", paid), apply(&["E1"]));
    handler.rollback().unwrap();
    assert_eq!(
        accept(client, "A", paid),
        apply(&["E1"]),
        "the rollback left nothing"
    );
    assert_eq!(accept(client, "A", paid), apply(&[]), "a repetition");
    for body in ["{\"amount\": 11}", ""] {
        assert_eq!(
            accept(client, "A", Event { body, ..paid }),
            refused("WP001")
        );
    }
    let other = "select event_id from inbox_accept('shipping', 'E1', 'anything')";
    assert_eq!(
        scene.client().query(other, &[]).unwrap().len(),
        1,
        "another consumer"
    );
    scene.sql("delete from inbox where consumer = 'billing'");
    assert_eq!(
        accept(scene.client(), "A", paid),
        apply(&["E1"]),
        "forgotten on purpose"
    );
}

#[test]
fn versions_are_applied_in_order_and_gaps_are_waited_for() {
    let mut scene = scene(&["inbox.sql"]);
    let client = scene.client();
    let mut take = |id, version| accept(client, "A", event(id, version));
    assert_eq!(take("E3", 3), apply(&[]));
    assert_eq!(take("E2", 2), apply(&[]));
    assert_eq!(take("E2", 2), apply(&[]), "waits already");
    assert_eq!(
        take("X2", 2),
        refused("WP001"),
        "another event waits with that version"
    );
    assert_eq!(take("E5", 5), apply(&[]));
    assert_eq!(take("E1", 1), apply(&["E1", "E2", "E3"]));
    assert_eq!(take("E3", 3), apply(&[]));
    assert_eq!(
        take("X3", 3),
        refused("WP001"),
        "another event has that version"
    );
    assert_eq!(
        take("X1", 1),
        apply(&[]),
        "too late, and who had version 1 is not remembered"
    );
    assert_eq!(take("E0", 0), refused("22023"));
    assert_eq!(take("E4", 4), apply(&["E4", "E5"]));
    assert_eq!(scene.number("select count(*) from inbox_waiting"), Some(0));
    assert_eq!(scene.number("select count(*) from inbox"), Some(6));
    scene.sql("delete from inbox");
    let client = scene.client();
    assert_eq!(
        accept(client, "A", event("E5", 5)),
        apply(&[]),
        "versions outlive the inbox's memory"
    );
}

#[test]
fn a_snapshot_skips_versions_and_what_it_overtook_is_dropped() {
    let mut scene = scene(&["inbox.sql"]);
    let client = scene.client();
    for (id, version) in [("E2", 2), ("E4", 4), ("E6", 6)] {
        assert_eq!(accept(client, "A", event(id, version)), apply(&[]));
    }
    let mut snapshot = |id: &str, version: i64| {
        let call = "select event_id from inbox_accept('billing', $1, '{}', 'A', $2, true)";
        ids(client.query(call, &[&id, &version]))
    };
    assert_eq!(
        snapshot("S4", 4),
        refused("WP001"),
        "E4 waits with that version"
    );
    assert_eq!(snapshot("S3", 3), apply(&["S3", "E4"]));
    assert_eq!(snapshot("S1", 1), apply(&[]));
    assert_eq!(
        snapshot("S9", i64::MAX),
        apply(&["S9"]),
        "the last version there is"
    );
    assert_eq!(accept(client, "A", event("E6", 6)), apply(&[]));
    assert_eq!(scene.number("select count(*) from inbox_waiting"), Some(0));
}

#[test]
fn a_repair_sets_the_version_only_where_nothing_has_moved() {
    let mut scene = scene(&["inbox.sql"]);
    for (id, version) in [("E1", 1), ("E2", 2)] {
        accept(scene.client(), "A", event(id, version)).unwrap();
    }
    assert!(!repair(scene.client(), Some(1), 3), "it has moved on");
    assert!(repair(scene.client(), Some(2), 3));
    let client = scene.client();
    assert_eq!(accept(client, "A", event("E3", 3)), apply(&[]), "too late");
    let changed = Event {
        body: "[]",
        ..event("E3", 3)
    };
    assert_eq!(accept(client, "A", changed), refused("WP001"));
    assert_eq!(accept(client, "A", event("E4", 4)), apply(&["E4"]));
    assert!(!repair(scene.client(), None, 3), "older");
    accept(scene.client(), "A", event("E6", 6)).unwrap();
    assert!(repair(scene.client(), None, 5));
    assert_eq!(due(&mut scene, "A"), ["E6"]);
    assert!(due(&mut scene, "A").is_empty());
    scene.sql("do $$ begin assert inbox_repair('billing', 'never seen', 0, 7); end $$");
}

/// An aggregate that was not there when the repair began, and is still where it was seen.
#[test]
fn a_repair_waits_for_an_aggregate_that_comes_in_this_moment() {
    let mut scene = scene(&["inbox.sql"]);
    for (came, observed, mended) in [(3, Some(0), true), (1, None, true), (1, Some(0), false)] {
        scene.sql("truncate inbox, inbox_aggregate, inbox_waiting");
        let mut first = scene.connect();
        let mut second = scene.connect();
        let mut handler = first.transaction().unwrap();
        accept(&mut handler, "A", event("E", came)).unwrap();
        let late = std::thread::spawn(move || repair(&mut second, observed, 2));
        scene.wait_blocked(1);
        handler.commit().unwrap();
        assert_eq!(late.join().unwrap(), mended, "{came} {observed:?}");
    }
}

#[test]
fn what_cannot_be_kept_apart_is_refused() {
    let mut scene = scene(&["inbox.sql"]);
    for call in [
        "null, 'E1'",
        "'billing', null",
        "'billing', null, '{}', 'A'",
        "'billing', 'E1', '{}', null, 1",
        "'billing', 'E1', '{}', 'A', -1",
        "'billing', repeat('x', 3000)",
    ] {
        let rows = scene
            .client()
            .query(&format!("select event_id from inbox_accept({call})"), &[]);
        assert_eq!(ids(rows), refused("22023"), "{call}");
    }
}

#[test]
fn a_second_session_with_the_event_waits_for_the_first() {
    let mut scene = scene(&["inbox.sql"]);
    for (version, isolation, first_commits, outcome) in [
        (None, IsolationLevel::ReadCommitted, true, apply(&[])),
        (None, IsolationLevel::ReadCommitted, false, apply(&["E"])),
        (Some(1), IsolationLevel::ReadCommitted, true, apply(&[])),
        (Some(1), IsolationLevel::ReadCommitted, false, apply(&["E"])),
        (None, IsolationLevel::RepeatableRead, true, refused("40001")),
        (
            Some(1),
            IsolationLevel::RepeatableRead,
            true,
            refused("40001"),
        ),
        (
            Some(1),
            IsolationLevel::Serializable,
            true,
            refused("40001"),
        ),
    ] {
        scene.sql("truncate inbox, inbox_aggregate");
        let event = Event {
            id: "E",
            body: "{}",
            version,
        };
        let mut second = scene.connect();
        let mut first = scene.connect();
        let mut handler = first.transaction().unwrap();
        assert_eq!(accept(&mut handler, "A", event), apply(&["E"]));
        let late = std::thread::spawn(move || {
            let mut handler = second
                .build_transaction()
                .isolation_level(isolation)
                .start()
                .unwrap();
            let rows = accept(&mut handler, "A", event);
            handler.commit().unwrap();
            rows
        });
        scene.wait_blocked(1);
        if first_commits {
            handler.commit().unwrap();
        } else {
            handler.rollback().unwrap();
        }
        assert_eq!(
            late.join().unwrap(),
            outcome,
            "{version:?} {isolation:?} {first_commits}"
        );
    }
}

/// An event that came too early while another session brings the one that it waits for.
#[test]
fn an_event_that_begins_to_wait_in_this_moment_is_not_forgotten() {
    let mut scene = scene(&["inbox.sql"]);
    for (isolation, outcome) in [
        (IsolationLevel::ReadCommitted, apply(&["E1", "E2"])),
        (IsolationLevel::RepeatableRead, refused("40001")),
    ] {
        scene.sql("truncate inbox, inbox_aggregate, inbox_waiting; insert into inbox_aggregate values ('billing', 'A', 0)");
        let mut second = scene.connect();
        let mut first = scene.connect();
        let mut early = first.transaction().unwrap();
        assert_eq!(accept(&mut early, "A", event("E2", 2)), apply(&[]));
        let late = std::thread::spawn(move || {
            let mut handler = second
                .build_transaction()
                .isolation_level(isolation)
                .start()
                .unwrap();
            accept(&mut handler, "A", event("E1", 1))
        });
        scene.wait_blocked(1);
        early.commit().unwrap();
        assert_eq!(late.join().unwrap(), outcome);
    }
}

/// Every session delivers every event, in an order of its own, and rolls some of it back.
#[test]
fn many_sessions_apply_each_event_once_and_in_order() {
    const SESSIONS: usize = 4;
    const AGGREGATES: i64 = 5;
    const VERSIONS: i64 = 30;
    let mut scene = scene(&["inbox.sql"]);
    scene.sql("create table effect (place bigserial, aggregate text, event_id text)");
    let start = Barrier::new(SESSIONS);
    let session = |name: String, mut client: Client| {
        let mut random = random::generator(&name);
        let mut events: Vec<(i64, i64)> = (1..=AGGREGATES)
            .flat_map(|aggregate| (1..=VERSIONS).map(move |version| (aggregate, version)))
            .collect();
        random.shuffle(&mut events);
        start.wait();
        while let Some((aggregate, version)) = events.pop() {
            let (aggregate, id) = (aggregate.to_string(), format!("{aggregate}-{version}"));
            let mut handler = client.transaction().unwrap();
            for due in accept(&mut handler, &aggregate, event(&id, version)).unwrap() {
                let effect = "insert into effect (aggregate, event_id) values ($1, $2)";
                handler.execute(effect, &[&aggregate, &due]).unwrap();
            }
            if random.u8(..) < 60 {
                handler.rollback().unwrap();
                events.insert(0, (aggregate.parse().unwrap(), version));
            } else {
                handler.commit().unwrap();
            }
        }
    };
    std::thread::scope(|scope| {
        for number in 0..SESSIONS {
            let (name, client) = (format!("inbox {number}"), scene.connect());
            scope.spawn(|| session(name, client));
        }
    });
    let in_order = "select count(*) from (
        select event_id, aggregate || '-' || row_number() over (partition by aggregate order by place) as expected
        from effect) e where event_id = expected";
    assert_eq!(scene.number(in_order), Some(AGGREGATES * VERSIONS));
    assert_eq!(
        scene.number("select count(*) from effect"),
        Some(AGGREGATES * VERSIONS)
    );
}

/// Random batches: new events, known ones, gaps, two that claim one version, events without one.
#[test]
fn many_at_once_are_accepted_as_one_after_the_other() {
    const KNOWS: &str = "select array_agg(row_to_json(r) order by r::text)::text from (
        select event_id, digest, null, null from inbox where consumer = $1
        union all select aggregate, null, version, event_id from inbox_aggregate where consumer = $1
        union all select aggregate, event::bytea, version, event_id from inbox_waiting where consumer = $1) r";
    let mut scene = scene(&["inbox.sql"]);
    let mut random = random::generator("inbox batches");
    let client = scene.client();
    let mut reached = [0_i64; 3];
    let mut outcomes = [0; 2];
    for _ in 0..400 {
        let snapshot = random.u8(..) < 30;
        let wild = random.bool();
        let events: Vec<_> = (0..random.usize(1..8))
            .map(|_| {
                let aggregate = random.usize(..reached.len());
                reached[aggregate] += 1;
                let version = match random.u8(..8) {
                    0 if wild => reached[aggregate] - random.i64(1..5),
                    1 if wild => reached[aggregate] + random.i64(1..3),
                    _ => reached[aggregate],
                };
                match random.u8(..20) {
                    0 => serde_json::json!({"id": format!("E{}", random.u8(..)), "event": {}}),
                    1 if wild => {
                        serde_json::json!({"id": format!("E{aggregate}"), "event": version})
                    }
                    _ => serde_json::json!({
                        "id": format!("{aggregate}-{version}"), "event": {"of": aggregate},
                        "key": aggregate.to_string(), "version": version,
                    }),
                }
            })
            .collect();
        let events = serde_json::Value::Array(events).to_string();
        let mut accepted = |consumer: &str, call: &str| {
            let mut handler = client.transaction().unwrap();
            let rows = handler.query(call, &[&events, &snapshot]);
            let rows = rows.map(|rows| {
                let row = |row: &postgres::Row| -> (i64, String, Option<i64>) {
                    (row.get(0), row.get(1), row.get(2))
                };
                rows.iter().map(row).collect::<Vec<_>>()
            });
            match rows {
                Ok(_) => handler.commit().unwrap(),
                Err(_) => handler.rollback().unwrap(),
            }
            let knows: Option<String> = client.query_one(KNOWS, &[&consumer]).unwrap().get(0);
            (rows.map_err(|error| error.code().cloned()), knows)
        };
        let each = accepted(
            "each",
            "select place, due.event_id, due.version
             from jsonb_array_elements($1::text::jsonb) with ordinality as elements (e, place),
                  lateral inbox_accept('each', e->>'id', (e->'event')::text, e->>'key', (e->>'version')::bigint, $2) as due",
        );
        let all = accepted(
            "all",
            "select place, event_id, version from inbox_accept_all('all', $1::text::jsonb, $2)",
        );
        assert_eq!(all, each, "{events}, snapshot {snapshot}");
        outcomes[usize::from(all.0.is_ok())] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
    let late = "select event_id from inbox_accept_all('all', '[{\"id\": \"late\", \"key\": \"end\", \"version\": 9}]')";
    scene.sql("select inbox_repair('all', 'end', null, 9223372036854775807)");
    assert_eq!(
        ids(scene.client().query(late, &[])),
        apply(&[]),
        "the last version there is"
    );
}

/// The consumer commits its offset next.
#[test]
fn what_was_accepted_survives_a_crash() {
    let mut scene = scene(&["inbox.sql"]);
    for accept in [
        "inbox_accept('billing', 'E1')",
        "inbox_accept_all('billing', '[{\"id\": \"E2\"}]')",
    ] {
        scene.sql(&format!(
            "set synchronous_commit = off;
             begin; select {accept};
             do $$ begin assert current_setting('synchronous_commit') = 'on'; end $$; commit;
             do $$ begin assert current_setting('synchronous_commit') = 'off'; end $$"
        ));
    }
}

/// With the rights that the file's head names, whatever the search path, from any collation.
#[test]
fn a_consumer_needs_no_right_but_those_that_are_named() {
    let mut scene = scene(&["inbox.sql"]);
    let role = random::name("billing");
    let text = file("inbox.sql");
    let grant = text
        .lines()
        .find_map(|line| line.strip_prefix("--   GRANT"))
        .unwrap();
    let grant = grant.replace("billing", &role);
    scene.sql(&format!(
        "create role {role}; grant {grant} set role {role}; set search_path = ''"
    ));
    scene.sql(
        "do $$ begin
             assert (select count(*) = 0 from public.inbox_accept('c', 'E2' collate \"POSIX\", '', 'A', 2));
             assert (select count(*) = 2 from public.inbox_accept('c', 'E1', '', 'A' collate \"POSIX\", 1));
             assert (select count(*) = 0 from public.inbox_accept('c', 'E1' collate \"POSIX\", '', 'A', 1));
             assert public.inbox_repair('c', 'A' collate \"POSIX\", 2, 5);
         end $$",
    );
}

/// Plans are made when a session meets its first event, and kept.
#[test]
fn a_session_that_began_with_empty_tables_keeps_to_the_indexes() {
    let mut scene = scene(&["inbox.sql"]);
    scene.sql("vacuum analyze");
    scene.sql("begin");
    for version in (1..=9).rev() {
        scene.sql(&format!(
            "select inbox_accept('c', a || '-{version}', '', a::text, {version}) from generate_series(1, 20) a"
        ));
    }
    let read = "select sum(seq_tup_read)::bigint from pg_stat_xact_user_tables where relname like 'inbox%'";
    assert_eq!(scene.number(read), Some(0));
    let fetched = "select (sum(idx_tup_fetch) < 20000)::int::bigint from pg_stat_xact_user_tables
                   where relname like 'inbox%'";
    assert_eq!(scene.number(fetched), Some(1));
}

/// A consumer that is new since the last ANALYZE seems to have hardly any aggregates.
#[test]
fn a_batch_looks_at_nothing_but_its_own_aggregates() {
    let mut scene = scene(&["inbox.sql"]);
    let fill =
        "insert into inbox_aggregate select 'CONSUMER', a, 1, 'E' from generate_series(1, 20000) a";
    scene.sql(&fill.replace("CONSUMER", "known"));
    scene.sql("analyze inbox_aggregate");
    scene.sql(&fill.replace("CONSUMER", "new"));
    scene.sql(
        "begin;
         select inbox_accept_all('new', jsonb_agg(jsonb_build_object(
             'id', 'E-' || a, 'key', a::text, 'version', 2)))
         from generate_series(1, 100) a",
    );
    let fetched = "select sum(idx_tup_fetch)::bigint from pg_stat_xact_user_tables
                   where relname = 'inbox_aggregate'";
    let fetched = scene.number(fetched).unwrap();
    assert!((100..2000).contains(&fetched), "{fetched}");
}

#[test]
fn cleaning_up_forgets_old_events_of_one_consumer() {
    let mut scene = scene(&["inbox.sql"]);
    scene.sql(
        "select inbox_accept(consumer, n::text) from unnest('{billing,shipping}'::text[]) consumer, generate_series(1, 30) n;
         update inbox set applied_at = now() - interval '9 days' where event_id::int <= 25",
    );
    scene.sql("call inbox_delete_older_than('billing', interval '8 days', 10)");
    for (consumer, left) in [("billing", 5), ("shipping", 30)] {
        let count = format!("select count(*) from inbox where consumer = '{consumer}'");
        assert_eq!(scene.number(&count), Some(left));
    }
}

/// What commits has to name its table, since it cannot have a search_path.
#[test]
fn cleaning_up_stays_in_its_own_schema() {
    let mut scene = scene(&["outbox.sql", "cleanup.sql", "inbox.sql"]);
    scene.sql("create schema theirs; set search_path = theirs");
    for name in ["outbox.sql", "cleanup.sql", "inbox.sql"] {
        scene.sql(&file(name));
    }
    scene.sql("set search_path = public");
    for schema in ["public", "theirs"] {
        scene.sql(&format!(
            "insert into {schema}.inbox (consumer, event_id, applied_at) values ('billing', 'E', now() - interval '9 days');
             insert into {schema}.outbox (id, aggregatetype, aggregateid, type, payload, created_at)
             values (gen_random_uuid(), 'order', '1', 'x', '{{}}', now() - interval '9 days')"
        ));
    }
    scene.sql("call theirs.inbox_delete_older_than('billing', interval '8 days')");
    scene.sql("call theirs.outbox_delete_older_than(interval '8 days')");
    // The functions may stand elsewhere than the table.
    scene.sql("create schema tools; set search_path = tools, theirs");
    for name in ["cleanup.sql", "guards.sql"] {
        scene.sql(&file(name));
    }
    scene.sql("set search_path = public");
    scene.sql("call tools.outbox_delete_older_than('8 days')");
    for (schema, left) in [("public", 1), ("theirs", 0)] {
        for table in ["inbox", "outbox"] {
            let count = format!("select count(*) from {schema}.{table}");
            assert_eq!(scene.number(&count), Some(left), "{schema}.{table}");
        }
    }
}

#[test]
fn after_a_repair_the_next_event_releases_those_that_waited() {
    let mut scene = scene(&["inbox.sql"]);
    for (id, version) in [("E16", 16), ("E18", 18)] {
        accept(scene.client(), "A", event(id, version)).unwrap();
    }
    assert!(repair(scene.client(), None, 17));
    assert_eq!(
        scene.number("select min(version) from inbox_waiting"),
        Some(18)
    );
    assert_eq!(
        accept(scene.client(), "A", event("E19", 19)),
        apply(&["E18", "E19"])
    );
}

#[test]
fn installing_again_does_not_wait_for_a_consumer_s_transaction() {
    let mut scene = scene(&["inbox.sql"]);
    let mut consumer = scene.connect();
    consumer
        .batch_execute("begin; select inbox_accept('billing', 'E1', 'x', 'A', 1)")
        .unwrap();
    scene.sql("set lock_timeout = '5s'");
    scene
        .client()
        .batch_execute(&crate::sql::file("inbox.sql"))
        .expect("no lock conflicts with a writer");
}
