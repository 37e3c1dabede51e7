//! The possible losses that only the offset remembers, each raised by a connector of its own.

use std::path::Path;

use serde_json::{Value, json};

use super::change_events::{offset, wait_stored};
use super::doubts::create_slot;
use super::fixtures::{Stored, embedded};
use super::lineage::create_outbox;
use super::replay::{self, step};
use super::scenario::wait_body;
use crate::changes;
use crate::support::outbox::insert;
use crate::support::postgres::Shutdown;
use crate::support::verification::wait_for;
use crate::support::{Connector, Scene, Walpost, consumer};

pub(super) const FILE: &str = "losses.json";

const MEMBER: &str = "walpost_losses";

/// The stored kind of each loss, which also names its connector, and its text in the status.
const LOSSES: [(&str, &str); 6] = [
    (
        "deleted_before_publication",
        "rows of public.late may have been deleted before it was published",
    ),
    (
        "unknown_table",
        "the changes of public.parts_1 are skipped: it has the columns of public.parts",
    ),
    ("skipped_events", "1 event skipped"),
    (
        "lost_dead_letters",
        "1 pending dead letter deleted by Kafka",
    ),
    ("lost_offset", "offset was lost"),
    ("unproven", "rows of public.outbox may have been deleted"),
];

/// Names the connector whose horizon has an open cause with the OID of its table.
const OPEN_CAUSE: &str = "open_cause";

fn connector(scene: &Scene, kind: &str) -> Connector {
    let name = format!("{}_{kind}", scene.name);
    let outbox = scene.connector();
    let tolerant = outbox
        .clone()
        .set("errors.tolerance", "all")
        .router("route.by.field", "type");
    let connector = match kind {
        "deleted_before_publication" => outbox.set("table.include.list", "public.late"),
        "unknown_table" => changes::connector(scene).set("table.include.list", "public.parts"),
        "skipped_events" => tolerant,
        "lost_dead_letters" => tolerant.set("errors.deadletterqueue.topic.name", &dlq(scene)),
        "lost_offset" => outbox.set("snapshot.existing.slot", "stream"),
        OPEN_CAUSE => outbox
            .set("table.include.list", "public.outbox.*")
            .set("publication.autocreate.mode", "disabled"),
        _ => outbox,
    };
    connector
        .named(&name)
        .set("slot.name", &name)
        .set("publication.name", &name)
}

fn dlq(scene: &Scene) -> String {
    format!("{}-dlq", scene.name)
}

fn create_tables(scene: &mut Scene, release: &Path) {
    create_outbox(scene, release);
    let name = &scene.name;
    let sql = format!(
        "create table parts (id int primary key) partition by list (id);
         create publication {name}_unknown_table for table parts;
         create publication {name}_skipped_events for table outbox;
         create publication {name}_lost_dead_letters for table outbox;
         create publication {name}_lost_offset for table outbox;
         create publication {name}_unproven for table outbox;
         create publication {name}_{OPEN_CAUSE} for table outbox"
    );
    step(scene, 2, &sql);
}

fn create_late_table(scene: &mut Scene) {
    step(scene, 3, "create table late (like outbox including all)");
}

fn spawn(scene: &Scene, kind: &str) -> Walpost {
    let waits = kind == "deleted_before_publication";
    let worker = scene.worker().set("table.wait.enabled", &waits.to_string());
    Walpost::start(&worker, &[&connector(scene, kind)]).allowing_any_warning()
}

/// Readiness is not awaited, because an unpublished outbox table prevents it.
fn start(scene: &Scene, kind: &str) -> Walpost {
    let mut walpost = spawn(scene, kind);
    wait_for(&mut walpost, |status| status["state"] == "streaming");
    walpost
}

/// Postgres reports the statistics of an idle session only after ten seconds.
fn insert_and_delete(scene: &mut Scene, table: &str) {
    scene.sql(&format!("{}; delete from {table}", insert(table, [2])));
    scene.sql("select pg_stat_force_next_flush()");
}

/// No topic can have "?" in its name.
fn write_poison(scene: &mut Scene) {
    scene.sql(
        "insert into outbox (aggregatetype, aggregateid, type) values ('order', 'k', '?');
         delete from outbox where type = '?'",
    );
}

/// Without Postgres, the connector cannot store its offset again before it reads it.
fn remove_offset(scene: &mut Scene, walpost: &mut Walpost, name: &str) {
    scene.postgres.stop(Shutdown::Fast);
    wait_for(walpost, |status| status["state"] != "streaming");
    let key = json!([name, { "server": scene.name }]).to_string();
    consumer::write(&scene.kafka.bootstrap(), &scene.offset_topic(), &key, None);
    scene.postgres.start();
    scene.reconnect();
}

/// Returns the process that is about to raise the loss.
fn provoke(scene: &mut Scene, kind: &str) -> Walpost {
    let name = connector(scene, kind).name;
    if kind == "deleted_before_publication" {
        // With a publication, the connector would create its slot while it waits, and lose nothing.
        let waiting = connector(scene, kind).set("publication.autocreate.mode", "disabled");
        let worker = scene.worker().set("table.wait.enabled", "true");
        let mut walpost = Walpost::start(&worker, &[&waiting]).allowing_any_warning();
        wait_stored(scene, "walpost_table_wait");
        walpost.stop();
        create_late_table(scene);
        insert_and_delete(scene, "late");
        return start(scene, kind);
    }
    let mut walpost = start(scene, kind);
    match kind {
        "unknown_table" => {
            walpost.stop();
            scene.sql(
                "create table parts_1 partition of parts for values in (1);
                 insert into parts values (1); drop table parts_1",
            );
            walpost = start(scene, kind);
        }
        "skipped_events" => write_poison(scene),
        "lost_dead_letters" => {
            write_poison(scene);
            wait_for(&mut walpost, |status| {
                status["dead_letters"]["pending"] == 1
            });
            scene.kafka.delete_records(&dlq(scene), 0, -1);
        }
        "lost_offset" => {
            walpost.stop();
            walpost = start(scene, kind);
            remove_offset(scene, &mut walpost, &name);
        }
        "unproven" => {
            scene.sql(&format!("alter publication {name} drop table outbox"));
            insert_and_delete(scene, "outbox");
            scene.sql(&format!("alter publication {name} add table outbox"));
            walpost.check_catalog();
        }
        _ => panic!("nothing raises {kind}"),
    }
    walpost
}

pub(super) fn record(release: &Path) {
    let mut scene = replay::begin();
    create_tables(&mut scene, release);
    for (kind, text) in LOSSES {
        let mut walpost = provoke(&mut scene, kind);
        wait_body(&mut walpost, "/status", text);
        wait_stored(&scene, &format!(r#"\"kind\":\"{kind}"#));
        walpost.stop();
    }
    start(&scene, OPEN_CAUSE).stop();
    scene.sql("create table outbox2 (like outbox including all)");
    let mut walpost = start(&scene, OPEN_CAUSE);
    wait_stored(&scene, OPEN_CAUSE);
    walpost.stop();
    assert!(embedded(&offset(&scene), "walpost_horizon")[OPEN_CAUSE]["oids"].is_array());
    Stored::collect(&mut scene, &[], false).write(&release.join(FILE));
}

/// The entry of this kind in an offset, with its time and count.
fn entry(offset: &Value, kind: &str) -> Option<Value> {
    embedded(offset, MEMBER)
        .as_array()?
        .iter()
        .find(|entry| entry["loss"]["kind"] == kind)
        .cloned()
}

#[test]
fn each_lasting_loss_of_every_release_is_still_reported() {
    for file in replay::recordings(FILE) {
        let mut scene = replay::restore(&file, |scene| {
            create_tables(scene, file.parent().unwrap());
            create_late_table(scene);
            let waiting = connector(scene, "deleted_before_publication").name;
            scene.sql(&format!("create publication {waiting} for table late"));
            for (kind, _) in LOSSES {
                create_slot(scene, &connector(scene, kind));
            }
            create_slot(scene, &connector(scene, OPEN_CAUSE));
        });
        let recorded = Stored::read(&file).offsets();
        for (kind, text) in LOSSES {
            let position = scene.position();
            let mut walpost = start(&scene, kind);
            wait_body(&mut walpost, "/status", text);
            let name = connector(&scene, kind).name;
            replay::wait_confirmed(&mut scene, &name, position);
            walpost.stop();
            // A loss that this build had raised by itself would have another time.
            let expected = recorded.iter().rev().find_map(|offset| entry(offset, kind));
            assert_eq!(entry(&offset(&scene), kind), Some(expected.unwrap()));
        }
        // Only the stored OID shows that the cause concerns a table that this server lacks.
        let mut walpost = start(&scene, OPEN_CAUSE);
        wait_body(&mut walpost, "/status", "its table is gone");
        walpost.stop();
    }
}
