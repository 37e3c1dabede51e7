//! `walpost init --for` and a start publish no row, table or column that the file or its publication has hidden.

use super::init::{PASSWORD, file, init, start, url};
use super::init_for::{MODE, arguments, members, prepare};
use super::init_polled::property;
use crate::changes;
use crate::support::command::{Finished, run_with};
use crate::support::postgres::USER;
use crate::support::terminal::Terminal;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, cleanup, wait};

const LIST: &str = "table.include.list";
const ALL_WAYS: [&[&str]; 4] = [
    &[],
    &["--yes"],
    &["--print-sql"],
    &["--start-over", "--yes"],
];

/// The statements among the printed steps.
fn statements(finished: &Finished) -> String {
    let text = finished.text();
    let is_for_publication = |line: &&str| line.ends_with(';') && line.contains(" PUBLICATION ");
    text.lines().filter(is_for_publication).collect()
}

#[test]
fn the_filter_of_where_is_required_in_the_next_environment() {
    let mut scene = Scene::bare("init", Postgres::at_least(15, &[]), Kafka::shared());
    scene.sql("create table outbox (id serial primary key, payload text, h text, sent bool)");
    scene.kafka.create_topic(&scene.name, 1, &[]);
    let options = [
        "--install",
        "--no-key",
        "--topic",
        &scene.name,
        "--where",
        "h = 'kafka'",
    ];
    init(&scene, &options).expect(0);
    let publication = property(&scene, "publication.name").unwrap();
    let (path, url, topic) = (file(&scene), url(&scene, USER), scene.offset_topic());
    let path = path.to_str().unwrap();
    let variables = [
        PASSWORD,
        ("CONNECT_OFFSET_STORAGE_TOPIC", &topic),
        ("CONNECT_LISTENERS", "http://127.0.0.1:0"),
    ];
    let prepare = |more: &[&str]| {
        let arguments = [&["init", "--for", path, "--url", &url], more].concat();
        run_with(&arguments, &variables)
    };

    for (reset, state) in [
        (format!("drop publication {publication}"), "does not exist"),
        (
            format!("alter publication {publication} drop table outbox"),
            "does not contain the table",
        ),
    ] {
        scene.sql(&reset);
        for more in ALL_WAYS {
            let refused = prepare(more).expect(2);
            assert_eq!(refused.stdout, "");
            refused.says(&["nothing was changed", "needs a row filter", state]);
        }
        Walpost::start_files(vec![path.to_owned()], &variables)
            .expect_exit(2, &["needs a row filter"]);
        let published = "select count(*) from pg_publication_rel";
        assert_eq!(scene.number(published), Some(0));
        scene.sql(&statements(&prepare(&[])));
        prepare(&[]).expect(0);
    }

    // A migration has published every row.
    scene.sql(&format!("alter publication {publication} set table outbox"));
    prepare(&[]).expect(2).says(&["sends all of them"]);
    let refused = run_with(&["check", path], &variables).expect(2);
    scene.sql(&statements(&refused));
    let text = refused.text();
    let second = text
        .lines()
        .find_map(|line| line.trim().strip_prefix("publication.name="))
        .unwrap();
    let written = std::fs::read_to_string(path).unwrap();
    std::fs::write(path, written.replace(&publication, second)).unwrap();
    prepare(&[]).expect(0);

    let mut walpost = start(&scene);
    scene.sql(
        "insert into outbox (payload, h, sent) values ('a', 'mail', false), ('b', 'kafka', false)",
    );
    assert_eq!(scene.follow(&[&scene.name]).exactly(1)[0].value_text(), "b");
    wait::until("the row is marked", wait::SOON, || {
        scene.number("select count(*) from outbox where sent and h = 'kafka'") == Some(1)
    });
    walpost.stop();
    let marked = "select count(*) from outbox where sent";
    assert_eq!(scene.number(marked), Some(1));
}

#[test]
fn the_tables_of_a_file_that_accepts_a_mismatch_are_not_guessed() {
    let mut scene = changes::scene("init_for");
    scene.sql("create table private (id int primary key)");
    let connector = changes::connector(&scene)
        .set(LIST, "public.orders,public.private")
        .set("publication.mismatch.strategy", "warn");
    for more in ALL_WAYS {
        prepare(&scene, &connector, more)
            .expect(2)
            .says(&["nothing was changed", "which tables it leaves out"]);
    }
    assert_eq!(members(&mut scene), None);

    let steps = statements(&prepare(&scene, &connector, &[]));
    scene.sql(&steps.replace("table_name", "orders"));
    for mode in ["disabled", "all_tables", "filtered"] {
        prepare(&scene, &connector.clone().set(MODE, mode), &[]).expect(0);
        assert_eq!(members(&mut scene).unwrap(), "orders", "{mode}");
    }
}

/// A connector with its own slot that publishes every table of the scene's publication.
fn second_connector(scene: &Scene) -> Connector {
    let name = format!("{}_second", scene.name);
    changes::connector(scene)
        .named(&name)
        .set("slot.name", &name)
        .set("topic.prefix", &name)
        .set(MODE, "disabled")
        .without(LIST)
}

fn hiding_ssn(scene: &Scene, table: &str) -> Connector {
    changes::connector(scene)
        .set(LIST, &format!("public.orders,public.{table}"))
        .set("column.exclude.list", &format!("public.{table}.ssn"))
}

#[test]
fn a_table_with_hidden_columns_is_added_beside_another_slot_only_with_consent() {
    let mut scene = changes::scene("init_for");
    prepare(&scene, &changes::connector(&scene), &[]).expect(0);
    scene.sql(
        "select pg_create_logical_replication_slot(current_database() || '_second', 'pgoutput')",
    );
    scene.sql(
        "create table item (id int primary key, ssn text); create table person (like item including all);
         create table plain (id int primary key)",
    );
    let by_rule = hiding_ssn(&scene, "item");
    let by_transform = by_rule
        .clone()
        .without("column.exclude.list")
        .set("transforms", "unwrap,drop")
        .set(
            "transforms.unwrap.type",
            "io.debezium.transforms.ExtractNewRecordState",
        )
        .set(
            "transforms.drop.type",
            "org.apache.kafka.connect.transforms.ReplaceField$Value",
        )
        .set("transforms.drop.exclude", "ssn");
    for connector in [&by_rule, &by_transform] {
        for more in ALL_WAYS {
            let refused = prepare(&scene, connector, more).expect(2);
            assert_eq!(refused.stdout, "");
            refused.says(&["nothing was changed", "hidden columns of public.item"]);
        }
    }
    assert_eq!(members(&mut scene).unwrap(), "orders");
    let plain = by_transform
        .set(LIST, "public.orders,public.plain")
        .set("column.rule.absent.list", "ssn");
    prepare(&scene, &plain, &[]).expect(0);

    let refused = prepare(&scene, &by_rule, &["--yes"]);
    let step = refused
        .stderr
        .lines()
        .find(|line| line.ends_with("--accept-other-readers"))
        .unwrap();
    let words: Vec<&str> = step
        .split_whitespace()
        .skip(1)
        .map(|word| word.trim_matches('\''))
        .collect();
    run_with(&words, &[PASSWORD]).expect(0);
    assert_eq!(members(&mut scene).unwrap(), "item orders plain");

    let person = hiding_ssn(&scene, "person");
    let words = arguments(&scene.worker(), &person, &url(&scene, USER));
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    for (answer, expected) in [
        ("", "item orders plain"),
        ("yes", "item orders person plain"),
    ] {
        let folder = cleanup::folder("init_for");
        let mut terminal = Terminal::start_with(&folder, &words, 0, &[PASSWORD]);
        terminal.answer("Add the tables anyway?", answer);
        assert_eq!(terminal.wait().success(), answer == "yes");
        assert_eq!(members(&mut scene).unwrap(), expected);
    }
}

#[test]
fn a_connector_adds_a_table_with_hidden_columns_once_no_other_reader_takes_it() {
    let mut scene = changes::scene("init_for");
    let mut first = Walpost::start(&scene.worker(), &[&changes::connector(&scene)]);
    first.wait_streaming();
    first.stop();
    let unlisted = second_connector(&scene);
    let mut second = Walpost::start(&scene.worker(), &[&unlisted]).allowing_codes(&[
        "publication_mismatch",
        "slot_orphaned",
        "table_not_published",
    ]);
    second.wait_streaming();

    scene.sql("create table item (id int primary key, ssn text)");
    let edited = hiding_ssn(&scene, "item");
    let mut first = Walpost::start(&scene.worker(), &[&edited])
        .allowing_codes(&["table_not_published", "table_withheld"]);
    first.wait_complaint(&["hidden columns of public.item", "ADD TABLE"]);
    assert_eq!(members(&mut scene).unwrap(), "orders");

    second.stop();
    let listed = unlisted.set(LIST, "public.orders");
    let mut second = Walpost::start(&scene.worker(), &[&listed]);
    second.wait_streaming();
    wait::until("the table is added", wait::SOON, || {
        first.check_catalog();
        members(&mut scene).unwrap() == "item orders"
    });
    first.stop();
    second.stop();
}

#[test]
fn a_connector_that_streams_from_another_publication_needs_no_consent() {
    let mut scene = changes::scene("init_for");
    prepare(&scene, &changes::connector(&scene), &[]).expect(0);
    scene.sql("create publication other for table orders");
    let other = second_connector(&scene).set("publication.name", "other");
    let mut second =
        Walpost::start(&scene.worker(), &[&other]).allowing_codes(&["table_not_published"]);
    second.wait_streaming();
    scene.sql("create table item (id int primary key, ssn text)");
    prepare(&scene, &hiding_ssn(&scene, "item"), &[]).expect(0);
    assert_eq!(members(&mut scene).unwrap(), "item orders");
    second.stop();
}
