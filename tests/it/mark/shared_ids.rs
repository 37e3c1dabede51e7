//! Keys that allow several rows with one id.

use crate::support::outbox::Outbox;
use crate::support::wait;

const PLAIN: &str = "create table outbox (like template including defaults";

#[test]
fn a_rejected_row_is_not_marked_with_a_delivered_one_that_has_its_id() {
    let partitioned = "partition by hash (aggregatetype);
        create table part partition of outbox for values with (modulus 1, remainder 0)";
    let child = "create table child (primary key (id)) inherits (outbox)";
    for (rest, second, lacks_index) in [
        (
            ", primary key (id, aggregatetype))".to_owned(),
            "outbox",
            true,
        ),
        (
            ", primary key (aggregatetype) include (id))".to_owned(),
            "outbox",
            true,
        ),
        (
            format!(", primary key (id, aggregatetype)) {partitioned}"),
            "outbox",
            false,
        ),
        (
            format!(", primary key (id, aggregatetype, type)) {partitioned}"),
            "outbox",
            true,
        ),
        (format!(", primary key (id)); {child}"), "child", false),
    ] {
        let statement = "UPDATE outbox SET sent_at = now() WHERE id = ANY (:ids)";
        let mut outbox = Outbox::new("mark")
            .allowing_codes(&[
                "event_dropped",
                "events_missing",
                "marking_incomplete",
                "verification_failed",
            ])
            .set("mark.sent.statement", statement)
            .set("mark.unsent.condition", "sent_at IS NULL")
            .set("errors.tolerance", "all");
        outbox.scene.sql(&format!(
            "alter table outbox drop seq, add sent_at timestamptz; alter table outbox rename to template;
             {PLAIN}{rest}"
        ));
        if lacks_index {
            let refused = outbox
                .run(&["check"])
                .expect(2)
                .says(&["no unique index on id"]);
            outbox.scene.sql(&refused.scripts(": marking: ")[0]);
            outbox.run(&["check"]).expect(0);
            continue;
        }
        outbox.run(&["check"]).expect(0);
        let mut walpost = outbox.start();
        let row = |table, topic| {
            format!(
                "insert into {table} (id, aggregatetype, aggregateid, type, payload)
                 values (md5('')::uuid, '{topic}', 'k', 'T', '1');"
            )
        };
        (outbox.scene).sql(&(row("outbox", "order") + &row(second, "no topic")));
        let marked = "select count(sent_at) from outbox";
        wait::until("marking reports the id", wait::SOON, || {
            assert_eq!(outbox.scene.number(marked), Some(0), "{rest}");
            (walpost.get("/status").body).contains("several outbox rows have the same id")
        });
        walpost.stop();
        assert_eq!(outbox.scene.number(marked), Some(0), "{rest}");
    }
}
