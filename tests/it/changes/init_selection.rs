//! What `walpost init --change-events` leaves out, and when its topics are compacted.

use std::fs;

use serde_json::{Value, json};

use super::json;
use crate::commands::init::{PASSWORD, file, fresh, init, start, url};
use crate::support::command::{Finished, run_with};
use crate::support::plain::plain;
use crate::support::terminal::Terminal;
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, cleanup, kafka, postgres as server};

const SCHEMA: [&str; 5] = [
    "--change-events",
    "--schema",
    "public",
    "--install",
    "--force",
];
const COMPACTION: &str = "topic.creation.default.cleanup.policy";

fn read_file(scene: &Scene) -> Value {
    serde_json::from_str(&fs::read_to_string(file(scene)).unwrap()).unwrap()
}

fn set(scene: &Scene, property: &str, value: &str) {
    let mut connector = read_file(scene);
    connector["config"][property] = value.into();
    fs::write(file(scene), connector.to_string()).unwrap();
}

/// The words of the printed options, as a shell reads them.
fn pasted(refused: &Finished, option: &str) -> Vec<String> {
    let text = refused.text();
    let line = text
        .lines()
        .find(|line| line.trim().starts_with(option))
        .unwrap();
    let script = format!("printf '%s\\n' {line}");
    let output = plain("bash").args(["-c", &script]).output().unwrap();
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

fn init_with(scene: &Scene, options: &[String]) -> Finished {
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    init(scene, &[&SCHEMA[..], &options].concat())
}

#[test]
fn the_pasted_options_and_settings_work_with_any_name() {
    let mut scene = fresh();
    scene.sql(
        r#"create table users (id int primary key, "API key, (old) ${x} " text, "resetToken" text, token_count int, ssn text);
           insert into users values (1, 'a', 'b', 2, 'c');
           create table "it's a, (join) $table" (a int); create table links (a int) partition by list (a);
           create table links_1 partition of links default;
           create table invites (token text primary key); insert into invites values ('d')"#,
    );
    init(
        &scene,
        &[&SCHEMA[..], &["--exclude", "public.users.snn"]].concat(),
    )
    .expect(2)
    .says(&["no selected table or column"]);
    init(
        &scene,
        &["--change-events", "--table", "users", "--exclude", "users"],
    )
    .expect(2)
    .says(&["every table is left out"]);
    let mut options = vec!["--yes".to_owned(), "--exclude=users.ssn".to_owned()];
    options.extend(pasted(&init_with(&scene, &options).expect(2), "--exclude"));
    let refused = init_with(&scene, &options)
        .expect(2)
        .says(&["public.invites.token", "--exclude public.invites"]);
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(0));
    options.extend(pasted(&refused, "--publish-column"));
    let done = init_with(&scene, &options).expect(0);
    assert!(!done.stderr.contains("warning"), "{done:#?}");
    scene.sql(r#"delete from "it's a, (join) $table"; delete from links"#);

    let mut walpost = start(&scene);
    let mut tail = scene.follow(&[&format!("{}.changes.public.users", scene.name)]);
    assert_eq!(
        json(&tail.at_least(1)[0].value)["after"],
        json!({"id": 1, "token_count": 2})
    );
    walpost.stop();

    options.extend(pasted(&done, "--publish-column"));
    init_with(&scene, &options).expect(0);
    scene.sql("update users set token_count = 3");
    let mut walpost = start(&scene).allowing_codes(&["rows_changed_without_events"]);
    let row = json!({"id": 1, "API key, (old) ${x} ": "a", "token_count": 3});
    assert_eq!(json(&tail.at_least(2)[1].value)["after"], row);
    walpost.stop();
}

/// Runs `init --for` on the file that `init` has written.
fn prepare(scene: &Scene) -> Finished {
    let (url, path) = (url(scene, server::USER), file(scene));
    let arguments = [
        "init",
        "--for",
        path.to_str().unwrap(),
        "--url",
        &url,
        "--yes",
    ];
    run_with(
        &arguments,
        &[
            PASSWORD,
            ("CONNECT_OFFSET_STORAGE_TOPIC", &scene.offset_topic()),
        ],
    )
}

#[test]
fn a_later_partition_of_an_excluded_table_stays_out() {
    let mut scene = fresh();
    scene.sql(
        "create table orders (id int primary key);
         create table logins (id int primary key, name text) partition by list (id)",
    );
    init_with(&scene, &["--exclude=public.logins".to_owned()]).expect(0);
    let mut walpost = start(&scene);
    scene.sql("create table later partition of logins default; insert into logins values (1, 'a')");
    prepare(&scene).expect(0).says(&["already has everything"]);
    scene.sql("insert into orders values (1)");
    scene
        .follow(&[&format!("{}.changes.public.orders", scene.name)])
        .at_least(1);
    walpost.stop();
    assert_eq!(
        scene.number("select count(*) from pg_publication_rel"),
        Some(1)
    );
}

#[test]
fn a_later_table_is_added_once_the_file_decides_on_its_credentials() {
    let mut scene = fresh();
    scene.sql("create table orders (id int primary key)");
    init(&scene, &SCHEMA).expect(0);
    scene.sql("create table oauth (id int primary key, access_token text); create table invites (token text primary key)");
    let refused = prepare(&scene)
        .expect(2)
        .says(&["nothing was changed", "public.invites.token"]);
    let line = pasted(&refused, "column.exclude.list").concat();
    let (property, value) = line.split_once('=').unwrap();
    set(&scene, property, value);
    const ACCEPT_LIST: &str = "column.rule.mismatch.accept.list";
    prepare(&scene)
        .expect(2)
        .says(&[&format!("{ACCEPT_LIST}=public.invites.token")]);
    assert_eq!(
        scene.number("select count(*) from pg_publication_rel"),
        Some(1)
    );

    set(&scene, ACCEPT_LIST, "public.invites.token");
    prepare(&scene).expect(0);
    let mut walpost = start(&scene);
    scene.sql("insert into oauth values (1, 'a')");
    let mut tail = scene.follow(&[&format!("{}.changes.public.oauth", scene.name)]);
    assert_eq!(json(&tail.at_least(1)[0].value)["after"], json!({"id": 1}));
    walpost.stop();
}

#[test]
fn a_terminal_is_asked_about_tables_without_a_key_and_credentials_in_a_key() {
    let mut scene = fresh();
    scene.sql(
        "create table links (a int); create table invites (token text primary key);
         create table pins (pin text primary key, secret text)",
    );
    let (url, kafka, path) = (
        url(&scene, server::USER),
        scene.kafka.bootstrap(),
        file(&scene),
    );
    let mut arguments = vec!["init", "--url", &url, "--bootstrap-servers", &kafka];
    arguments.extend(["--output", path.to_str().unwrap()]);
    arguments.extend(SCHEMA);
    let mut terminal = Terminal::start_with(&cleanup::folder("asked"), &arguments, 0, &[PASSWORD]);
    terminal.answer("Leave out public.links", "");
    terminal.answer("Column public.invites.token", "");
    terminal.answer("Column public.pins.pin", "2");
    assert!(terminal.wait().success(), "{}", terminal.screen());
    assert_eq!(
        scene.number("select count(*) from pg_publication_rel"),
        Some(1)
    );
    assert_eq!(
        read_file(&scene)["config"]["column.exclude.list"],
        "public.pins.secret"
    );
}

#[test]
fn a_topic_that_gets_records_without_a_key_is_not_compacted() {
    let mut scene = fresh();
    scene.sql(
        "do $$ begin for n in 1..9 loop
           execute format('create table t%s (id int primary key); insert into t%1$s values (1)', n);
         end loop; end $$;
         create table log as select 1 as n; alter table log replica identity full;
         create table t_later (id int primary key)",
    );
    init(&scene, &SCHEMA).expect(0);
    let topic = |scene: &Scene, table: &str| format!("{}.changes.public.{table}", scene.name);
    let mut walpost = start(&scene).allowing_codes(&["records_at_risk"]);
    scene
        .follow(&[&topic(&scene, "log"), &topic(&scene, "t1")])
        .at_least(2);
    walpost.stop();

    set(&scene, "skipped.operations", "none");
    let mut walpost = start(&scene).allowing_codes(&["rows_changed_without_events"]);
    scene.sql("insert into t_later values (1); truncate t_later");
    scene.follow(&[&topic(&scene, "t_later")]).at_least(2);
    walpost.stop();
    scene
        .kafka
        .wait_setting(&topic(&scene, "t1"), "cleanup.policy", "compact");
    for table in ["log", "t_later"] {
        scene
            .kafka
            .wait_setting(&topic(&scene, table), "cleanup.policy", "delete");
        scene
            .kafka
            .wait_setting(&topic(&scene, table), "retention.ms", "-1");
    }
}

#[test]
fn the_file_has_compaction_only_if_kafka_lets_the_worker_create_such_a_topic() {
    let authority = Authority::new();
    let cluster = Kafka::start(&kafka::Options {
        secure: Some(kafka::Secure {
            protocol: "SASL_PLAINTEXT",
            authority: &authority,
            client_certificates: false,
        }),
        acls: true,
        ..kafka::Options::default()
    });
    let mut scene = Scene::bare("init", Postgres::private(&[]), cluster);
    scene.sql("create table orders (id int primary key)");
    let worker = cleanup::folder("acl").join("worker.properties");
    let properties = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\n\
         sasl.username={}\nsasl.password={}\n",
        scene.kafka.secure_bootstrap(),
        kafka::USER,
        kafka::PASSWORD
    );
    fs::write(&worker, properties).unwrap();
    let (url, path) = (url(&scene, server::USER), file(&scene));
    let mut arguments = vec!["init", "--url", &url, "-w", worker.to_str().unwrap()];
    arguments.extend(["--output", path.to_str().unwrap()]);
    arguments.extend(SCHEMA);
    run_with(&arguments, &[PASSWORD]).says(&["does not ask for compacted topics"]);
    assert_eq!(read_file(&scene)["config"][COMPACTION], Value::Null);

    let prefix = format!("{}.changes.", scene.name);
    scene.kafka.allow(&[
        "--operation",
        "Create",
        "--topic",
        &prefix,
        "--resource-pattern-type",
        "prefixed",
    ]);
    run_with(&arguments, &[PASSWORD]);
    assert_eq!(read_file(&scene)["config"][COMPACTION], "compact");
    assert!(
        !scene
            .kafka
            .topics()
            .keys()
            .any(|topic| topic.starts_with(&prefix))
    );
}
