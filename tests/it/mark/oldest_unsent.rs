//! The age of the oldest unsent row.

use crate::support::outbox::Outbox;
use crate::support::wait;

const METRIC: &str = "walpost_oldest_unsent_seconds";

#[test]
fn a_skipped_row_has_an_age_once_an_index_finds_it() {
    let mut outbox = Outbox::new("unsent")
        .allowing_codes(&["event_dropped"])
        .set(
            "mark.sent.statement",
            "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)",
        )
        .set("mark.unsent.condition", "sent_at IS NULL -- or never")
        .set("errors.tolerance", "all");
    let database = outbox.scene.name.clone();
    outbox.scene.sql(&format!(
        "alter database {database} set timezone = 'Asia/Tokyo'; set timezone = 'Asia/Tokyo';
         alter table outbox add sent_at timestamptz, drop created_at, add written timestamp,
             drop constraint outbox_aggregatetype_check;
         create index on outbox (written, sent_at);
         insert into outbox (aggregatetype, aggregateid, type, payload, written, sent_at)
         values ('not a topic', 'k', 'T', '1', now() - interval '1 hour', null),
                ('order', 'k', 'T', '1', now() - interval '2 hours', now())"
    ));
    for (time, reason) in [
        (None, "no known timestamp column"),
        (Some("written"), "finds the unsent rows"),
    ] {
        if let Some(column) = time {
            outbox = outbox.set("outbox.time.column", column);
        }
        let mut walpost = outbox.start();
        walpost.wait_log(reason);
        assert_eq!(walpost.metrics().get(METRIC, &[]), None);
        walpost.stop();
    }

    outbox.scene.sql(
        "drop index outbox_written_sent_at_idx; create index on outbox (written);
         create index on outbox (id) where sent_at is null",
    );
    let mut walpost = outbox.start();
    wait::until("the age is reported", wait::SOON, || {
        walpost.metrics().get(METRIC, &[]).is_some()
    });
    let status = walpost.get("/status").json();
    let age = status["connectors"][0]["marking"]["oldest_unsent_seconds"].as_u64();
    assert!((3_600..4_000).contains(&age.unwrap()), "{status}");
    outbox.scene.sql("update outbox set sent_at = now()");
    wait::until("no row is unsent", wait::SOON, || {
        walpost.metrics().get(METRIC, &[]) == Some(0.0)
    });
    walpost.stop();
}
