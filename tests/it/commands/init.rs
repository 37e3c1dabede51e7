//! `walpost init`: what it writes passes `check` and delivers, whatever the database is like.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use super::init_cleanup::assert_both_schedules_clean;
use crate::support::cleanup::{self, Service};
use crate::support::command::{Finished, no_secret, run, run_with};
use crate::support::kafka::Options;
use crate::support::manual::snippet;
use crate::support::plain::plain;
use crate::support::terminal::Terminal;
use crate::support::tls::Authority;
use crate::support::{Kafka, Postgres, Scene, Walpost, postgres as server, wait};
use crate::tls::secured_postgres;

pub(crate) const PASSWORD: (&str, &str) = ("PGPASSWORD", server::PASSWORD);
/// Other tests have the usual port.
const LISTENERS: (&str, &str) = ("CONNECT_LISTENERS", "http://127.0.0.1:0");

/// A scene whose server has no role `walpost`.
pub(crate) fn fresh() -> Scene {
    Scene::bare("init", Postgres::private(&[]), Kafka::shared())
}

pub(crate) fn url(scene: &Scene, login: &str) -> String {
    format!(
        "postgresql://{login}@127.0.0.1:{}/{}",
        scene.postgres.port(),
        scene.name
    )
}

pub(crate) fn file(scene: &Scene) -> PathBuf {
    cleanup::run_folder()
        .join(&scene.name)
        .with_extension("json")
}

/// `walpost init` for the scene, with the password in a variable.
pub(crate) fn init(scene: &Scene, more: &[&str]) -> Finished {
    let (url, file) = (url(scene, server::USER), file(scene));
    let kafka = scene.kafka.bootstrap();
    let mut arguments = vec!["init", "--url", &url, "--bootstrap-servers", &kafka];
    arguments.extend(["--output", file.to_str().unwrap()]);
    arguments.extend(more);
    run_with(&arguments, &[PASSWORD])
}

/// Runs the file, which must pass `check`.
pub(crate) fn start(scene: &Scene) -> Walpost {
    let path = file(scene);
    let path = path.to_str().unwrap();
    run_with(&["check", path], &[PASSWORD]).expect(0);
    start_with(scene, vec![path.to_owned()])
}

/// Starts `walpost run ARGUMENTS` with the scene's own offsets topic, and waits until it streams.
pub(crate) fn start_with(scene: &Scene, arguments: Vec<String>) -> Walpost {
    let topic = scene.offset_topic();
    let variables = [
        PASSWORD,
        LISTENERS,
        ("CONNECT_OFFSET_STORAGE_TOPIC", &topic),
        ("CONNECT_OFFSET_STORAGE_PARTITIONS", "1"),
    ];
    let mut walpost = Walpost::start_files(arguments, &variables);
    walpost.wait_streaming();
    walpost
}

/// The file passes `check`, and `run` publishes what `insert` writes; `{type}` in it is the topic's end.
/// Returns the header `eventType`.
fn delivers(scene: &mut Scene, insert: &str) -> Option<String> {
    let walpost = start(scene);
    scene.sql(&insert.replace("{type}", &scene.name));
    expect_event(scene, walpost)
}

/// Stops `walpost` after its only event, and returns the header `eventType`.
fn expect_event(scene: &Scene, mut walpost: Walpost) -> Option<String> {
    let topic = format!("outbox.event.{}", scene.name);
    let mut tail = scene.follow(&[&topic]);
    let record = &tail.exactly(1)[0];
    assert_eq!(record.key_text(), "4711");
    walpost.stop();
    record.header("eventType").map(str::to_owned)
}

const INSERT: &str = "insert into outbox (aggregatetype, aggregateid, type, payload)
    values ('{type}', '4711', 'T', '{}')";

#[test]
fn a_database_without_an_outbox_gets_one_when_told_to() {
    let mut scene = fresh();
    let tables = "select count(*) from pg_class where relname = 'outbox'";
    init(&scene, &[]).expect(2).says(&["--install"]);
    assert_eq!(scene.number(tables), Some(0), "nobody said yes");
    init(&scene, &["--install"])
        .expect(0)
        .says(&["walpost run --keep-running", "walpost check"])
        .says(&[
            "wrote the password of role walpost",
            ".secret; do not commit this file",
        ]);
    let written = fs::read_to_string(file(&scene)).unwrap();
    no_secret(&written);
    assert!(
        written.contains(r#""offset.gap.strategy": "recover""#),
        "{written}"
    );
    assert!(
        written.contains("\"database.user\": \"walpost\""),
        "{written}"
    );
    let secret = file(&scene).with_extension("secret");
    assert_eq!(
        fs::metadata(secret).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(delivers(&mut scene, INSERT).as_deref(), Some("T"));
    // The file and its role suffice to recover from a lost slot.
    scene.sql(&crate::sql::file("cleanup.sql"));
    crate::support::wait::until("the slot is dropped", crate::support::wait::SOON, || {
        let sql = "select pg_drop_replication_slot(slot_name) from pg_replication_slots \
                   where database = current_database()";
        scene.client().batch_execute(sql).is_ok()
    });
    scene.sql(&INSERT.replace("{type}", &scene.name));
    let (path, topic) = (file(&scene), scene.offset_topic());
    let variables = [PASSWORD, ("CONNECT_OFFSET_STORAGE_TOPIC", &topic)];
    run_with(&["check", path.to_str().unwrap()], &variables)
        .expect(0)
        .says(&["would recover 1 row"]);
    scene.sql("select pg_create_logical_replication_slot('debezium', 'pgoutput')");
    init(&scene, &[]).expect(2).says(&["--force"]);
    init(&scene, &["--force"]).expect(0).says(&["found slot"]);
}

/// Partitioned, in another schema, with names that need quotes.
#[test]
fn an_outbox_with_other_column_names_is_read_as_it_is() {
    let mut scene = Scene::bare("init", Postgres::shared(), Kafka::shared());
    scene.sql(
        "create schema \"Sales\";
         create table \"Sales\".\"Events\" (\"EventId\" uuid default gen_random_uuid(),
             \"Aggregate_Type\" text, \"AggregateId\" text, \"EventType\" text, \"Data\" jsonb)
             partition by list (\"EventType\");
         create table \"Sales\".rest partition of \"Sales\".\"Events\" default",
    );
    init(&scene, &[]).expect(0).says(&["Sales.Events"]);
    let written = fs::read_to_string(file(&scene)).unwrap();
    assert!(written.contains("${env:PGPASSWORD}"), "{written}");
    let event_type = delivers(
        &mut scene,
        "insert into \"Sales\".\"Events\" (\"Aggregate_Type\", \"AggregateId\", \"EventType\", \"Data\")
         values ('{type}', '4711', 'T', '{}')",
    );
    assert_eq!(event_type.as_deref(), Some("T"));
    // The connector's own slot does not change its records.
    init(&scene, &["--force"]).expect(0).says(&["found slot"]);
    assert_eq!(fs::read_to_string(file(&scene)).unwrap(), written);
}

#[test]
fn of_several_outboxes_one_has_to_be_named() {
    let mut scene = Scene::new("init");
    scene.sql("create schema billing; create table billing.outbox (like outbox including all)");
    init(&scene, &[])
        .expect(2)
        .says(&["billing.outbox", "public.outbox", "--table"]);
    init(&scene, &["--table", "public.nothing"])
        .expect(2)
        .says(&["public.nothing"]);
    init(&scene, &["--table", "other"])
        .expect(2)
        .says(&["--payload-column", "--topic"]);
    init(&scene, &["--table", "public.outbox"]).expect(0);
    delivers(&mut scene, INSERT);
    // The other one is read by itself, from a slot of its own.
    let other = ["--table", "billing.outbox", "--force"];
    init(&scene, &other)
        .expect(2)
        .says(&["--force would replace"]);
    fs::remove_file(file(&scene)).unwrap();
    init(&scene, &other).expect(0);
    let written = fs::read_to_string(file(&scene)).unwrap();
    let name = format!("{}.billing.outbox", scene.name);
    let slot = format!("{}_billing_outbox", scene.name);
    assert!(
        written.contains(&name) && written.contains(&slot),
        "{written}"
    );
}

/// Which of two outboxes a slot is read for, nothing in the database says.
#[test]
fn a_slot_is_not_taken_for_another_outbox() {
    let mut scene = Scene::new("init");
    scene.sql("create schema billing; create table billing.outbox (like outbox including all)");
    let slot = format!("{}_outbox", scene.name);
    scene.sql("create publication every for all tables");
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
    ));
    let table = ["--table", "billing.outbox"];
    init(&scene, &table).expect(2).says(&[&slot, "--slot"]);
    let new = format!("{}_new", scene.name);
    init(&scene, &[&table[..], &["--slot", &new]].concat()).expect(0);
}

/// Its password is known to whoever has it. The connector does not stay the administrator for that.
#[test]
fn a_role_that_is_there_already_is_left_alone() {
    let mut scene = fresh();
    scene.sql("create role walpost login");
    init(&scene, &["--install"]).expect(0);
    let written = fs::read_to_string(file(&scene)).unwrap();
    assert!(
        written.contains("\"database.user\": \"walpost_2\""),
        "{written}"
    );
    delivers(&mut scene, INSERT);
}

/// The migration's role keeps its privileges when the migration runs again, which a second role would not.
#[test]
fn the_role_of_a_migration_gets_a_password_and_survives_a_clean() {
    let mut scene = fresh();
    let migration = run(&["init", "--print-sql"]).expect(0).stdout;
    scene.sql(&migration);
    // As after a migration whose user may not grant that.
    scene.sql("alter role walpost noreplication");
    init(&scene, &["--install"]).expect(0);
    let roles = "select count(*) from pg_roles where rolname ~ '^walpost'";
    assert_eq!(scene.number(roles), Some(1));
    scene.sql("drop schema public cascade; create schema public");
    scene.sql(&migration);
    delivers(&mut scene, INSERT);
}

/// What was written while nobody read arrives, too: the slot remembers.
#[test]
fn the_slot_and_publication_of_debezium_are_taken_over() {
    let mut scene = Scene::new("init");
    let slot = format!("debezium_{}", scene.name);
    scene.sql("create publication theirs for all tables");
    scene.sql(&format!(
        "select pg_create_logical_replication_slot('{slot}', 'pgoutput')"
    ));
    init(&scene, &[]).expect(0).says(&["found slot", &slot]);
    let written = fs::read_to_string(file(&scene)).unwrap();
    assert!(
        written.contains(&slot) && written.contains("\"theirs\""),
        "{written}"
    );
    scene.sql(&INSERT.replace("{type}", &scene.name));
    let walpost = start(&scene);
    assert_eq!(expect_event(&scene, walpost), None);
    for replaces in [&["--slot", &slot][..], &["--slot", "new", "--no-marker"]] {
        let arguments = [&["--force"], replaces].concat();
        init(&scene, &arguments)
            .expect(0)
            .says(&["column type is not sent"]);
        assert!(
            !fs::read_to_string(file(&scene))
                .unwrap()
                .contains("eventType")
        );
    }
}

#[test]
fn what_a_role_may_not_do_is_said_and_the_file_is_written() {
    let mut scene = Scene::new("init");
    let role = scene.name.clone();
    scene.sql(&format!(
        "create role {role} login password 'planted-role-password'"
    ));
    let login = format!("{role}:planted-role-password");
    let (url, path) = (url(&scene, &login), file(&scene));
    let kafka = scene.kafka.bootstrap();
    let arguments = [
        "init",
        "--url",
        &url,
        "--bootstrap-servers",
        &kafka,
        "--output",
    ];
    let refused = run(&[&arguments[..], &[path.to_str().unwrap()]].concat()).expect(2);
    let checked = run(&["check", path.to_str().unwrap()]).expect(2);
    let changes = cleanup::folder("init").join("changes.json");
    let options = [
        changes.to_str().unwrap(),
        "--change-events",
        "--table",
        "public.outbox",
    ];
    let for_changes = run(&[&arguments[..], &options].concat()).expect(2);
    for done in [refused, checked, for_changes] {
        let text = done.unwrapped();
        for part in [
            "log in to",
            "LOGIN REPLICATION",
            "GRANT USAGE ON SCHEMA",
            "GRANT SELECT",
            "CREATE PUBLICATION",
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part}: {text}");
        }
        assert!(
            text.matches("with Kafka needs SELECT").count() <= 1,
            "{text}"
        );
    }
    no_secret(&fs::read_to_string(&path).unwrap());
    scene.sql(&format!(
        "alter role {role} replication; grant select on outbox to {role};
         create publication dbz_publication for table outbox"
    ));
    delivers(&mut scene, INSERT);
}

#[test]
fn an_invalid_slot_name_is_rejected_before_anything_is_changed() {
    let mut scene = Scene::new("init");
    for mode in [&[][..], &["--change-events", "--table", "public.outbox"]] {
        init(&scene, &[mode, &["--install", "--slot", "od d$"]].concat())
            .expect(2)
            .says(&[
                "nothing was changed: --slot is invalid",
                "lower-case letters",
            ]);
        assert!(!file(&scene).exists());
        assert_eq!(scene.number("select count(*) from pg_publication"), Some(0));
    }
}

#[test]
fn without_a_terminal_the_missing_options_are_named() {
    run(&["init"])
        .expect(2)
        .says(&["--url", "--bootstrap-servers", "--yes"]);
    let folder = cleanup::folder("init");
    let output = folder.join("a.json");
    let output = output.to_str().unwrap();
    let nobody = [
        "init",
        "--yes",
        "--host",
        "127.0.0.1",
        "--port",
        "1",
        "--output",
        output,
    ];
    run(&nobody).expect(5).says(&["127.0.0.1:1"]);
    assert!(
        fs::read_dir(folder).unwrap().next().is_none(),
        "nothing is written"
    );
    run(&["init", "--print-sql"])
        .expect(0)
        .says(&["CREATE TABLE IF NOT EXISTS outbox"]);
}

#[test]
fn a_kafka_out_of_reach_is_told_and_the_file_written() {
    let mut scene = Scene::new("init");
    let (url, path) = (url(&scene, server::USER), file(&scene));
    let path = path.to_str().unwrap();
    let arguments = [
        "--bootstrap-servers",
        "127.0.0.1:1",
        "--output",
        path,
        "--url",
        &url,
    ];
    let words = [&["init"], &arguments[..]].concat();
    run_with(&words, &[PASSWORD])
        .expect(0)
        .says(&["Kafka cannot be reached"]);
    run_with(&["validate", path], &[PASSWORD]).expect(0);
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(0));
}

#[test]
fn at_a_terminal_each_question_has_an_answer_to_start_from() {
    let mut scene = fresh();
    let folder = cleanup::folder("init");
    let mut terminal = Terminal::start(&folder, &["init"]);
    let wrong = url(&scene, "nobody");
    terminal.answer("Database", &wrong);
    terminal.answer("Password of nobody", "");
    terminal.answer("Database", &url(&scene, server::USER));
    terminal.answer("Password of postgres", server::PASSWORD);
    terminal.answer(
        "bootstrap servers [localhost:9092]",
        &scene.kafka.bootstrap(),
    );
    terminal.answer(&format!("File to write [{}.json]", scene.name), "");
    terminal.answer("cleanup of rows older than 7 days [Y/n]", "");
    terminal.answer("[Y/n]", "what?");
    terminal.answer("[Y/n]", "");
    let ended = terminal.wait();
    let screen = terminal.screen();
    assert!(ended.success(), "{screen}");
    no_secret(&screen);
    assert!(screen.contains("walpost sql outbox"), "{screen}");
    assert!(!screen.contains("CREATE TABLE"), "{screen}");
    for name in ["json", "secret"] {
        let name = format!("{}.{name}", scene.name);
        fs::rename(folder.join(&name), cleanup::run_folder().join(&name)).unwrap();
    }
    // The secret is named by where it was.
    let written = fs::read_to_string(file(&scene)).unwrap();
    let here = cleanup::run_folder().display().to_string();
    fs::write(
        file(&scene),
        written.replace(&folder.display().to_string(), &here),
    )
    .unwrap();
    delivers(&mut scene, INSERT);
}

/// The arguments of the README's `walpost COMMAND …`, without the line's comment.
fn readme_arguments(command: &str, placeholder: &str, value: &str) -> Vec<String> {
    let line = snippet("README.md", &format!("walpost {command} "));
    line.split_whitespace()
        .skip(2)
        .take_while(|word| *word != "#")
        .map(|word| word.replace(placeholder, value))
        .collect()
}

#[test]
fn the_readmes_commands_deliver_an_event_and_install_the_cleanup() {
    let mut scene = fresh();
    let database = format!("127.0.0.1:{}/{}", scene.postgres.port(), scene.name);
    let options = readme_arguments("init", "localhost/shop", &database);
    let mut arguments = vec!["init"];
    arguments.extend(options.iter().map(String::as_str));
    let path = file(&scene);
    let mut terminal = Terminal::start_with(path.parent().unwrap(), &arguments, 0, &[PASSWORD]);
    terminal.answer("bootstrap servers", &scene.kafka.bootstrap());
    terminal.answer(&format!("File to write [{}.json]", scene.name), "");
    terminal.answer("[Y/n]", "");
    assert!(terminal.wait().success(), "{}", terminal.screen());

    let topic = scene.offset_topic();
    let variables = [LISTENERS, ("CONNECT_OFFSET_STORAGE_TOPIC", &topic)];
    let files = readme_arguments("run", "shop.json", path.to_str().unwrap());
    let mut walpost = Walpost::start_files(files, &variables);
    walpost.wait_streaming();
    scene.sql(&INSERT.replace("{type}", &scene.name));
    assert_eq!(expect_event(&scene, walpost).as_deref(), Some("T"));
    assert_both_schedules_clean(&mut scene, "outbox", &terminal.final_screen());
}

/// Each printed command is run as it stands.
#[test]
fn the_sample_shows_an_order_in_its_read_model() {
    // Topics of a name that others have, too.
    let kafka: Arc<Kafka> = Kafka::start(&Options::default());
    let scene = Scene::bare("sample", Postgres::private(&[]), kafka);
    let folder = cleanup::folder("sample");
    let said = plain(crate::support::command::binary())
        .args([
            "init",
            "--sample",
            "--yes",
            "--url",
            &url(&scene, server::USER),
        ])
        .args(["--bootstrap-servers", &scene.kafka.bootstrap()])
        .env(PASSWORD.0, PASSWORD.1)
        .current_dir(&folder)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8(said.stdout).unwrap();
    assert!(
        said.status.success(),
        "{text}{}",
        String::from_utf8_lossy(&said.stderr)
    );
    let commands: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("  "))
        .collect();
    let [start, order] = commands[..] else {
        panic!("two commands: {text}");
    };
    let shell = |command: &str| {
        let mut shell = plain("bash");
        shell
            .args(["-c", command])
            .current_dir(&folder)
            .stdin(Stdio::null());
        shell
    };
    let log = fs::File::create(folder.join("log")).unwrap();
    let mut both = Service::start(
        shell(&format!("exec {start}"))
            .env(LISTENERS.0, LISTENERS.1)
            .stderr(log),
        "KILL",
    );
    let shown = shell(order).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let log = fs::read_to_string(folder.join("log")).unwrap();
    assert!(
        shown.status.success() && text(&shown.stdout).contains("placed"),
        "{}{}{log}",
        text(&shown.stdout),
        text(&shown.stderr)
    );
    no_secret(&log);
    both.signal(cleanup::Signal::TERM);
    assert!(both.wait("walpost", wait::SOON).success());
}

/// Since Postgres 16 a role can pass on its own REPLICATION attribute; before, only a superuser can.
#[test]
fn an_owner_without_superuser_gets_a_dedicated_role_or_a_warning() {
    for postgres in [Postgres::private(&[]), Postgres::at_least(17, &[])] {
        let mut scene = Scene::bare("init", postgres, Kafka::shared());
        scene.sql(&format!(
            "create role admin login createrole createdb replication password '{}';
             alter database {} owner to admin",
            server::PASSWORD,
            scene.name
        ));
        let done = init(&scene, &["--user", "admin", "--install"]).expect(0);
        let dedicated = scene.postgres.major() >= 16;
        let written = fs::read_to_string(file(&scene)).unwrap();
        assert_eq!(written.contains("\"walpost\""), dedicated, "{written}");
        assert_eq!(done.text().contains("your own credentials"), !dedicated);
        delivers(
            &mut scene,
            "insert into outbox (aggregatetype, aggregateid, type, payload)
             values ('{type}', '4711', 'T', '1')",
        );

        let role_sql = |role| crate::sql::file("role.sql").replace("walpost", role);
        scene.sql("alter role admin noreplication; set role admin");
        scene.sql(&role_sql("stock"));
        scene.sql("create role rds_replication");
        scene.sql(&role_sql("on_rds"));
        let granted = "select 1::bigint where pg_has_role('on_rds', 'rds_replication', 'MEMBER')
                       and has_table_privilege('stock', 'outbox', 'SELECT')";
        assert_eq!(scene.number(granted), Some(1));
    }
}

#[test]
fn restrictions_of_the_url_and_of_psql_variables_apply_and_are_written() {
    let authority = Authority::new();
    let identity = authority.sign("localhost", "localhost");
    let postgres = secured_postgres(&authority, &identity, "host all all all scram-sha-256");
    let scene = Scene::bare("init", postgres, Kafka::shared());
    let (kafka, file) = (scene.kafka.bootstrap(), file(&scene));
    let init = |query: &str, variable: (&str, &str)| {
        let url = url(&scene, server::USER) + query;
        let mut arguments = vec!["init", "--url", &url, "--bootstrap-servers", &kafka];
        arguments.extend(["--install", "--output", file.to_str().unwrap()]);
        run_with(&arguments, &[PASSWORD, variable])
    };
    let md5 = ("PGREQUIREAUTH", "md5");
    init("", md5).expect(2).says(&["method is scram-sha-256"]);
    init("?channel_binding=require&require_auth=scram-sha-256", md5).expect(0);
    let written = fs::read_to_string(&file).unwrap();
    for line in [
        r#""database.channelBinding": "require""#,
        r#""database.requireAuth": "!"#,
    ] {
        assert!(written.contains(line), "{written}");
    }
    run_with(&["check", file.to_str().unwrap()], &[]).expect(0);
}
