//! The kit's column `seq` orders a recovery if the file names it, and `init` and `check` warn if nothing does.

use super::known_limits::initialized;
use crate::commands::init::init;
use crate::manual::samples::sample;
use crate::support::outbox::{Outbox, insert};
use crate::support::{Kafka, Postgres, Scene, scene, wait};

const WARNING: &str = "stops if a key has missing events of several transactions";

fn unversioned(n: i64) -> String {
    format!(
        r#"insert into outbox (aggregatetype, aggregateid, type, payload)
           values ('order', 'k0', 'T', '{{"n": {n}}}')"#
    )
}

#[test]
fn a_transaction_that_began_first_and_inserted_last_is_recovered_last() {
    let server = || Postgres::private(&[]);
    for outbox in [
        initialized(server(), Kafka::shared())
            .with_faults()
            .set("verify.interval.ms", "0"),
        Outbox::on("sequence", server(), "outbox.sql").with_faults(),
        Outbox::on("sequence", server(), "outbox_partitioned.sql").with_faults(),
    ] {
        let mut outbox = outbox.set("outbox.sequence.column", "seq");
        outbox.deliver(3..=3);
        wait::until("the slot is dropped", wait::SOON, || {
            let sql = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
            outbox.scene.client().batch_execute(sql).is_ok()
        });
        let mut slow = outbox.scene.connect();
        slow.batch_execute("begin; select txid_current()").unwrap();
        outbox.scene.sql(&unversioned(6));
        slow.batch_execute(&(unversioned(9) + "; commit")).unwrap();
        outbox.run(&["recover"]).expect(0);
        outbox.assert_exactly([3, 6, 9]);
        for record in outbox.scene.records("order") {
            assert_eq!(record.header("seq"), None);
        }
    }
}

#[test]
fn init_and_check_warn_until_a_remedy_is_applied() {
    let mut scene = Scene::bare("sequence", Postgres::private(&[]), Kafka::shared());
    scene.sql(&scene::file("../tests/releases/783552e/sql/outbox.sql"));
    init(&scene, &["--install"])
        .expect(0)
        .says(&[WARNING, "track_commit_timestamp"]);
    let mut outbox = Outbox::with(scene.connector(), scene);
    let warning = |outbox: &Outbox| {
        let report = outbox.run(&["check"]).expect(0).findings();
        let line = report.lines().find(|it| it.contains("recovery order"));
        line.unwrap_or_default().to_owned()
    };
    assert!(warning(&outbox).contains("no row shows"));
    outbox.insert(1..=6);
    assert_eq!(warning(&outbox), "", "versions order the rows");
    outbox.scene.sql(&insert("outbox", [6]));
    assert!(warning(&outbox).contains("NULL or repeated"));
    (outbox.scene).sql(&format!("delete from outbox; {}", unversioned(1)));
    assert!(warning(&outbox).contains("NULL or repeated"));
    outbox.scene.sql("alter table outbox drop version");
    let advice = warning(&outbox);
    assert!(advice.contains("no version column"), "{advice}");
    outbox
        .scene
        .sql("alter table outbox add seq bigserial; alter table outbox alter seq drop not null");
    assert!(warning(&outbox).contains("outbox.sequence.column=seq"));
    outbox = outbox.set("outbox.sequence.column", "seq");
    assert_eq!(warning(&outbox), "", "the named sequence orders the rows");
    outbox
        .scene
        .sql("alter table outbox alter seq drop default");
    (outbox.scene).sql("insert into outbox (aggregatetype, aggregateid, type) values (1, 1, 1)");
    assert!(warning(&outbox).contains("has NULL in its sequence column"));
    outbox.connector = outbox.connector.without("outbox.sequence.column");
    for statement in sample("docs/postgres.md", "sql").trim().lines() {
        outbox.scene.sql(statement);
    }
    (outbox.scene.postgres).restart(crate::support::postgres::Shutdown::Fast);
    assert_eq!(warning(&outbox), "", "commit timestamps order the rows");
}
