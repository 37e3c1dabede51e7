//! The offset rows of three sinks: one merges a grown topic, one has ended that merge, and one was reset. The second
//! has a waiting event whose payload is JSON's `null`.

use std::path::Path;

use crate::changes::JSON_CONVERTER;
use crate::sink::{UNTYPED_EFFECT, Writer, sink};
use crate::support::command::run_files;
use crate::support::{Connector, Scene, Walpost, wait};
use crate::upgrade::fixtures::Stored;
use crate::upgrade::{replay, scenario};

pub(crate) const FILE: &str = "sink-rows.json";

/// A sink with its own statement, which it would otherwise have to confirm.
fn named(scene: &Scene, name: &str) -> Connector {
    let statement = UNTYPED_EFFECT.replace(":key", &format!("'{name}'"));
    sink(scene, &statement).named(name)
}

/// Runs the sink until a query counts a row.
fn run_until(scene: &mut Scene, sink: &Connector, rows: &str) {
    let mut walpost = Walpost::start(&scene.worker(), &[sink]).allowing_any_warning();
    wait::until(rows, wait::SOON, || {
        scene.number(&format!("select count(*) from {rows}")) > Some(0)
    });
    walpost.stop();
}

fn growth_row(sink: &str, text: &str) -> String {
    format!(
        "inbox where consumer = '__walpost.offsets:{sink}' and event_id like '%:growth'
         and convert_from(digest, 'UTF8') like '%{text}%'"
    )
}

pub(crate) fn record(release: &Path) {
    let mut scene = replay::begin();
    scenario::install(&mut scene, release, "outbox.sql");
    scene.sql(crate::sink::VIEW);
    let writer = Writer::new(&scene, 2);
    writer.send("A1", r#""A""#, 1, "{}");
    writer.send("A3", r#""A""#, 3, "null");
    writer.flush();
    let merging = named(&scene, "merging");
    let merged = named(&scene, "merged")
        .set("apply.versions", "delta")
        .set("key.converter", JSON_CONVERTER)
        .set("key.converter.schemas.enable", "false");
    let reset = named(&scene, "reset");
    run_until(&mut scene, &merging, "effect where key = 'merging'");
    run_until(&mut scene, &merged, "inbox_waiting");
    run_until(&mut scene, &reset, "effect where key = 'reset'");
    run_files(&["offsets", "reset"], &scene.worker(), &[&reset]).expect(0);

    let topic = scene.topic("loan");
    scene.kafka.grow_topic(&topic, 3);
    wait::until("the partitions exist", wait::SOON, || {
        scene.kafka.topics()[&topic] == 3
    });
    run_until(&mut scene, &merging, &growth_row("merging", "until_ms"));
    run_until(&mut scene, &merged, &growth_row("merged", "until_ms"));
    // Skips the minutes in which a producer may still use the old partition count.
    scene.sql(
        "update inbox set digest = convert_to(
             jsonb_set(convert_from(digest, 'UTF8')::jsonb, '{merge,until_ms}', '0')::text, 'UTF8')
         where consumer like '%:merged' and event_id like '%:growth'",
    );
    let ended = growth_row("merged", r#""merge":null"#);
    run_until(&mut scene, &merged, &ended);
    let tables = ["inbox", "inbox_aggregate", "inbox_waiting"];
    Stored::collect(&mut scene, &tables, false).write(&release.join(FILE));
}
