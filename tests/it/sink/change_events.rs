//! A sink reports the traps of Debezium's format, and its advice gets past them.

use crate::changes::{self, JSON_CONVERTER};
use crate::sink::sink;
use crate::support::command::{run, run_files};
use crate::support::scene::file;
use crate::support::{Connector, Scene, Walpost, wait};

const PLACEHOLDER: &str = "__debezium_unavailable_value";
const REMEDY: &str = "Make apply.statement keep the old value";

/// A table for each form of the placeholder, with its column's type and a large value.
const FORMS: [(&str, &str, &str); 6] = [
    ("texts", "text", "repeat('x', 5000)"),
    ("bytes", "bytea", "repeat('x', 5000)::bytea"),
    ("maps", "hstore", "hstore('a', repeat('x', 5000))"),
    ("words", "text[]", "array[repeat('x', 5000)]"),
    ("numbers", "int[]", "array_fill(1, array[5000])"),
    ("ids", "uuid[]", "array_fill(gen_random_uuid(), array[500])"),
];

fn scene(stem: &str) -> Scene {
    let mut scene = changes::scene(stem);
    scene.sql(&file("inbox.sql"));
    scene
}

fn sink_of(scene: &Scene, table: &str, statement: &str) -> Connector {
    sink(scene, statement)
        .named(&format!("{}-{table}", scene.name))
        .set("topics", &changes::topic(scene, table))
}

/// `converters` configures the source and the sinks alike.
pub(crate) fn assert_check_finds_each_placeholder(
    is_unwrapped: bool,
    converters: impl Fn(Connector) -> Connector,
) {
    let mut scene = scene("toast");
    scene.sql("create extension hstore");
    for (table, kind, value) in FORMS {
        scene.sql(&format!(
            "create table {table} (id int primary key, n int, large {kind});
             alter table {table} alter large set storage external;
             insert into {table} values (1, 0, {value})"
        ));
        let topic = changes::topic(&scene, table);
        scene.kafka.create_topic(&topic, 1, &[]);
    }
    let mut source = changes::with_placeholder(changes::connector(&scene))
        .set("table.include.list", "public.[a-z]+s");
    if is_unwrapped {
        source = source
            .set("transforms", "unwrap")
            .set("transforms.unwrap.type", "ExtractNewRecordState");
    }
    let mut walpost = Walpost::start(&scene.worker(), &[&converters(source)]);
    walpost.wait_streaming();
    scene.sql(&format!(
        "insert into orders values (1, 'what does \"{PLACEHOLDER}\" mean?')"
    ));
    for (table, ..) in FORMS {
        scene.sql(&format!("update {table} set n = 1"));
    }
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();

    let reading = |table: &str| converters(sink_of(&scene, table, "select :payload"));
    let stopping = FORMS.map(|(table, ..)| reading(table));
    let aware = format!("select :payload -- ignores {PLACEHOLDER}");
    let quiet = [
        reading("orders"),
        reading("texts")
            .named("aware")
            .set("apply.statement", &aware),
        reading("texts")
            .named("ids")
            .set("apply.statement", "select :id"),
    ];
    for (sinks, exit_code) in [(&stopping[..], 4), (&quiet[..], 0)] {
        for sink in sinks {
            let checked = run_files(&["check"], &scene.worker(), &[sink]).expect(exit_code);
            let report = checked.findings();
            assert!(!report.contains("not checked"), "{report}");
            assert_eq!(report.contains(REMEDY), exit_code == 4, "{report}");
        }
    }
}

#[test]
fn check_finds_each_placeholder_in_an_envelope() {
    assert_check_finds_each_placeholder(false, |connector| connector);
}

#[test]
fn check_finds_each_placeholder_in_an_unwrapped_row() {
    assert_check_finds_each_placeholder(true, |connector| {
        connector
            .set("value.converter", JSON_CONVERTER)
            .set("value.converter.schemas.enable", "true")
    });
}

#[test]
fn a_sink_stops_before_it_stores_the_placeholder_until_its_advice_is_followed() {
    const COPY: &str =
        "insert into copy select (:payload->'after'->>'id')::int, :payload->'after'->>'note'
        on conflict (id) do update set note = excluded.note";
    let mut scene = scene("toast");
    scene.sql(
        "alter table orders add n int, alter note set storage external;
         insert into orders values (1, repeat('x', 5000), 0);
         create table copy (id int primary key, note text)",
    );
    let wait_for_copy = |scene: &mut Scene, condition: &str| {
        let count = format!("select count(*) from copy where {condition}");
        wait::until(condition, wait::SOON, || scene.number(&count) == Some(1));
    };
    let source = changes::with_placeholder(changes::connector(&scene));
    let copy = sink_of(&scene, "orders", COPY);
    let mut walpost = Walpost::start(&scene.worker(), &[&source]);
    walpost.wait_streaming();
    scene.sql("update orders set n = 1; insert into orders values (2)");
    let position = scene.position();
    scene.wait_confirmed(position);
    walpost.stop();
    Walpost::start(&scene.worker(), &[&copy]).expect_exit(4, &[REMEDY]);
    wait_for_copy(&mut scene, "length(note) = 5000");

    let keeping =
        format!("case excluded.note when '{PLACEHOLDER}' then copy.note else excluded.note end");
    let copy = copy.set("apply.statement", &COPY.replace("excluded.note", &keeping));
    let mut walpost = Walpost::start(&scene.worker(), &[&copy]);
    wait_for_copy(&mut scene, "id = 2");
    wait_for_copy(&mut scene, "length(note) = 5000");
    walpost.stop();
}

#[test]
fn a_sink_that_stops_at_a_numeric_date_names_the_mode_for_text() {
    const ADVICE: &str = "time.precision.mode=isostring";
    const COLUMNS: [(&str, &str); 4] = [
        ("date", "2024-01-15"),
        ("date", "1969-01-01"),
        ("timestamp", "2024-01-15 03:04:05.678901"),
        ("time", "03:04:05.678901"),
    ];
    let mut scene = scene("dates");
    let mut casts = Vec::new();
    for (at, (kind, value)) in COLUMNS.iter().enumerate() {
        scene.sql(&format!(
            "alter table orders add c{at} {kind} default '{value}'"
        ));
        casts.push(format!("(:payload->'after'->>'c{at}')::{kind}"));
    }
    scene.sql("create table copy (like orders); insert into orders values (1)");
    let statement = format!(
        "insert into copy select (:payload->'after'->>'id')::int, null, {}",
        casts.join(", ")
    );
    let (worker, source) = (scene.worker(), changes::connector(&scene));
    let copy = sink_of(&scene, "orders", &statement);
    let mut walpost = Walpost::start(&worker, &[&source]);
    walpost.wait_streaming();
    walpost.stop();
    Walpost::start(&worker, &[&copy]).expect_exit(4, &[ADVICE]);
    for (at, cast) in casts.iter().enumerate().skip(1) {
        let name = format!("{}-{at}", scene.name);
        let casting = sink_of(&scene, "orders", &format!("select {cast}")).named(&name);
        Walpost::start(&worker, &[&casting]).expect_exit(4, &[ADVICE]);
    }

    let skip = format!("{}=latest", copy.get("topics"));
    let files = crate::support::connector::write_files(&worker, &[&copy]);
    let mut arguments = vec!["offsets", "set"];
    arguments.extend(files.iter().map(String::as_str));
    arguments.push(&skip);
    run(&arguments).expect(0);
    let source = source.set_lines(ADVICE);
    let mut walpost = Walpost::start(&worker, &[&source, &copy]);
    walpost.wait_ready();
    let url = format!("http://127.0.0.1:{}", walpost.port());
    run(&[
        "snapshot",
        &source.name,
        "--table",
        "public.orders",
        "--url",
        &url,
    ])
    .expect(0);
    let equal = "select count(*) from (table orders intersect table copy) equal";
    wait::until("the row is copied", wait::SOON, || {
        scene.number(equal) == Some(1)
    });
    walpost.stop();
}
