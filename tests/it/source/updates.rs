//! Rows that their own transaction updates.

use crate::support::consumer::numbers;
use crate::support::{Scene, Walpost};

const LIMIT: &str = "outbox.transaction.buffer.bytes";

/// As an ORM does it: inserts the events `from` to `to` without a payload, and sets the payloads afterwards.
fn in_two_steps(from: i64, to: i64) -> String {
    format!(
        "insert into outbox (aggregatetype, aggregateid, type)
         select 'order', 'k', n::text from generate_series({from}, {to}) n;
         update outbox set payload = jsonb_build_object('n', type::int, 'pad', repeat('x', 500))
         where payload is null"
    )
}

/// The transaction of 5,000 rows is larger than the usual read buffer.
#[test]
fn a_row_is_published_as_its_transaction_has_committed_it() {
    let mut scene = Scene::new("updates");
    let mut walpost = scene.start();
    scene.sql(&in_two_steps(1, 5_000));
    scene.sql(&format!(
        "{}; update outbox set id = gen_random_uuid() where type = '5001';
         update outbox set payload = null",
        in_two_steps(5_001, 5_002)
    ));
    let expected: Vec<i64> = (1..=5_002).collect();
    assert_eq!(numbers(scene.tail("order").exactly(5_002)), expected);
    walpost.stop();
}

#[test]
fn an_update_beyond_the_limit_stops_until_the_limit_is_raised() {
    for exactly_once in [false, true] {
        let mut scene = Scene::new("updates");
        let worker = scene.worker_for(exactly_once);
        let connector = scene.connector().set(LIMIT, "10000");
        let mut walpost = Walpost::start(&worker, &[&connector]);
        walpost.wait_streaming();
        // Neither many inserts nor many updates of older rows stop it.
        scene.events("old", "k", 1, 1_000);
        scene.sql(
            r#"insert into outbox (aggregatetype, payload) values ('old', '{"n": 1001}');
               update outbox set type = 'U' where (payload->>'n')::int <= 1000"#,
        );
        scene.tail("old").exactly(1_001);

        scene.sql(&in_two_steps(1, 100));
        let words = ["public.outbox", &format!("{LIMIT}=160000")];
        walpost.expect_exit(4, &words);
        walpost.again().expect_exit(4, &words);

        let raised = connector.set(LIMIT, "160000");
        let mut walpost = Walpost::start(&worker, &[&raised]);
        let end = scene.position();
        scene.wait_confirmed(end);
        walpost.stop();
        let records = scene.records("order");
        let unmerged = if exactly_once { 0 } else { 100 };
        let expected: Vec<i64> = (1..=100).collect();
        assert_eq!(numbers(&records[unmerged..]), expected);
    }
}
