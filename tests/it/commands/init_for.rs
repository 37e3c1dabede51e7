//! `walpost init --for`, with files that were written for Debezium. The manual's procedures use those of `init`.

use std::fs;

use super::init::{PASSWORD, file, fresh, init, url};
use crate::changes;
use crate::support::command::{Finished, no_secret, run_files, run_with};
use crate::support::connector::write_files;
use crate::support::postgres::{self as server, USER};
use crate::support::terminal::Terminal;
use crate::support::{Connector, Kafka, Postgres, Scene, Walpost, Worker, cleanup, ports, wait};

pub(super) const MODE: &str = "publication.autocreate.mode";
const LIST: &str = "table.include.list";

pub(super) fn arguments(worker: &Worker, connector: &Connector, url: &str) -> Vec<String> {
    let mut arguments = write_files(worker, &[connector]);
    arguments.insert(2, "--for".to_owned());
    arguments.insert(0, "init".to_owned());
    arguments.extend(["--url".to_owned(), url.to_owned()]);
    arguments
}

pub(super) fn prepare_at(
    worker: &Worker,
    connector: &Connector,
    url: &str,
    more: &[&str],
) -> Finished {
    let arguments = arguments(worker, connector, url);
    let mut arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    arguments.extend(more);
    let finished = run_with(&arguments, &[PASSWORD]);
    no_secret(&finished.text());
    assert!(!finished.text().contains("SCRAM-SHA-256$"), "{finished:?}");
    finished
}

pub(crate) fn prepare(scene: &Scene, connector: &Connector, more: &[&str]) -> Finished {
    prepare_at(&scene.worker(), connector, &url(scene, USER), more)
}

pub(super) fn without_kafka(scene: &Scene) -> Worker {
    scene
        .worker()
        .set("bootstrap.servers", &format!("127.0.0.1:{}", ports::free()))
}

/// The tables that the scene's publication names; `None` if it does not exist.
pub(crate) fn members(scene: &mut Scene) -> Option<String> {
    let sql = "select array_to_string(array(select prrelid::regclass::text from pg_publication_rel
               where prpubid = p.oid order by prrelid::regclass::text collate \"C\"), ' ')
               from pg_publication p where pubname = current_database()";
    let row = scene.client().query_opt(sql, &[]).unwrap();
    row.map(|row| row.get(0))
}

fn has_role(scene: &mut Scene, role: &str) -> bool {
    let sql = "select from pg_roles where rolname = $1";
    scene.client().query_opt(sql, &[&role]).unwrap().is_some()
}

#[test]
fn a_database_gets_the_role_privileges_and_publication_once() {
    let mut scene = changes::scene("init_for");
    scene.sql(
        r#"create schema "Sa""les"; create table "Sa""les"."It ems" (id int primary key);
           create table parts (id int primary key) partition by range (id);
           create table parts_1 partition of parts default; create table private (id int primary key);
           insert into orders values (1, 'old'); insert into parts values (2)"#,
    );
    let role = format!("{} \"Reader\"", scene.name);
    let connector = changes::connector(&scene)
        .set("database.user", &role)
        .set("database.password", "${env:PGPASSWORD}")
        .set("database.hostname", "localhost")
        .set(MODE, "disabled")
        .set(LIST, r#"public\.(orders|parts),Sa"les\..*"#);

    let printed = prepare(&scene, &connector, &["--print-sql"]).expect(0);
    assert!(!has_role(&mut scene, &role) && members(&mut scene).is_none());
    scene.sql(&printed.stdout.replace("COMMIT;", "ROLLBACK;"));
    printed.says(&["CREATE ROLE", "CREATE PUBLICATION", "without a password"]);

    prepare(&scene, &connector, &[]).expect(0).says(&[
        "created role",
        "no row filters or column lists",
        "a topic of its own",
    ]);
    assert_eq!(
        members(&mut scene).unwrap(),
        r#""Sa""les"."It ems" orders parts"#
    );
    assert_eq!(
        scene.number("select count(relacl) from pg_class where relname = 'private'"),
        Some(0)
    );
    prepare(&scene, &connector, &[])
        .expect(0)
        .says(&["already has everything"]);
    assert_eq!(
        prepare(&scene, &connector, &["--print-sql"])
            .expect(0)
            .stdout,
        ""
    );

    // An existing role keeps its password.
    prepare(
        &scene,
        &connector.clone().set("database.password", "planted-other"),
        &[],
    )
    .expect(2)
    .says(&["still to do"]);
    let connector = connector
        .set("database.password", server::PASSWORD)
        .set(LIST, r"public\.(orders|parts)");
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]);
    assert_eq!(
        changes::summary(changes::tail(&scene, "orders").at_least(1)),
        "r1"
    );
    assert_eq!(
        changes::summary(changes::tail(&scene, "parts_1").at_least(1)),
        "r2"
    );
    walpost.stop();
}

#[test]
fn every_mode_gets_its_tables_and_keeps_filters_and_other_tables() {
    let mut scene = Scene::bare("init_for", Postgres::shared_at_least(15), Kafka::shared());
    scene.sql(changes::ORDERS);
    scene.sql("create table items (id int primary key); create table others (id int primary key)");
    let name = scene.name.clone();
    let both = changes::connector(&scene).set(LIST, "public.orders,public.items");
    for mode in ["all_tables", "filtered", "disabled", "no_tables"] {
        let connector = both.clone().set(MODE, mode);
        prepare(&scene, &connector, &[]).expect(0);
        assert_eq!(members(&mut scene).unwrap(), "items orders", "{mode}");
        scene.sql(&format!(
            "alter publication {name} set table orders (id) where (id > 5), others"
        ));
        prepare(&scene, &connector, &[])
            .expect(0)
            .says(&["added public.items"]);
        assert_eq!(
            members(&mut scene).unwrap(),
            "items orders others",
            "{mode}"
        );
        let restricted = "select count(*) from pg_publication_rel where prqual is not null and prattrs is not null";
        assert_eq!(scene.number(restricted), Some(1), "{mode}");
        scene.sql(&format!("drop publication {name}"));
    }

    let disabled = both.set(MODE, "disabled");
    prepare(&scene, &disabled.clone().without(LIST), &[])
        .expect(2)
        .says(&["leaves the choice of tables"]);
    // It may be another subscriber's.
    scene.sql(&format!("create publication {name} for table others"));
    prepare(&scene, &disabled, &[])
        .expect(2)
        .says(&["does not contain public.orders"]);
    assert_eq!(members(&mut scene).unwrap(), "others");
    scene.sql(&format!(
        "drop publication {name}; create publication {name} for all tables"
    ));
    prepare(&scene, &disabled, &[])
        .expect(0)
        .says(&["already has everything"]);
}

#[test]
fn a_missing_or_keyless_table_is_reported_and_no_statement_of_the_application_fails() {
    let mut scene = changes::scene("init_for");
    scene.sql("create table keyless (n int); create table items (id int primary key); insert into keyless values (1)");
    let with = |scene: &Scene, list: &str| changes::connector(scene).set(LIST, list);
    prepare(&scene, &with(&scene, "public.absent"), &[])
        .expect(2)
        .says(&["nothing was changed", "matches table.include.list"]);
    prepare(&scene, &with(&scene, "public.orders,public.keyless"), &[])
        .expect(2)
        .says(&["nothing was changed", "replica identity"]);
    assert_eq!(members(&mut scene), None);
    prepare(&scene, &with(&scene, "public.orders,public.itmes"), &[])
        .expect(2)
        .says(&["\"public.itmes\" in table.include.list matches no table"]);

    scene.sql("select pg_create_logical_replication_slot(current_database(), 'pgoutput')");
    let all = with(&scene, r"public\..*");
    // The offset may record a lost filter.
    prepare_at(&without_kafka(&scene), &all, &url(&scene, USER), &[])
        .expect(5)
        .says(&["nothing was changed", "stored offset"]);
    prepare(&scene, &all, &[])
        .expect(2)
        .says(&["public.keyless has no usable replica identity"]);
    assert_eq!(members(&mut scene).unwrap(), "items orders");
    scene.sql("update keyless set n = 2");
    prepare(
        &scene,
        &all.set("replica.identity.autoset.values", "public.keyless:FULL"),
        &[],
    )
    .expect(0);
    assert_eq!(members(&mut scene).unwrap(), "items keyless orders");
    scene.sql("update keyless set n = 3");

    scene.sql(&format!("drop publication {}", scene.name));
    prepare(&scene, &with(&scene, "public.orders"), &[])
        .expect(2)
        .says(&["cannot read one that is newer than itself", "--start-over"]);
    assert_eq!(members(&mut scene), None);
}

#[test]
fn an_outbox_without_recovery_is_told_how_to_publish_the_rows_of_an_added_table() {
    let mut scene = Scene::new("init_for");
    scene.start().stop();
    scene.sql(
        "create table second (like outbox including defaults including identity);
         insert into second (aggregatetype, aggregateid, payload) values ('order', 'k', '{}')",
    );
    let connector = scene.connector().set(LIST, "public.outbox,public.second");
    prepare(&scene, &connector, &[])
        .expect(0)
        .says(&["walpost recover"]);
    run_files(&["recover"], &scene.worker(), &[&connector]).expect(0);
    assert_eq!(scene.records("order").len(), 1);
    scene.sql("delete from second");
}

#[test]
fn only_the_database_of_the_file_is_changed() {
    let mut scene = changes::scene("init_for");
    let namesake = Postgres::private(&[]);
    namesake.create_database(&scene.name);
    let mut client = namesake.connect(&scene.name);
    client.batch_execute(changes::ORDERS).unwrap();
    let worker = scene.worker();
    let own = url(&scene, USER);
    let elsewhere = format!(
        "postgresql://{USER}@127.0.0.1:{}/{}",
        namesake.port(),
        scene.name
    );
    let connector = changes::connector(&scene);
    let with_new_role = connector.clone().set("database.user", &scene.name);
    for connector in [&connector, &with_new_role] {
        for url in [&elsewhere, &own.replace(&scene.name, "postgres")] {
            prepare_at(&worker, connector, url, &[])
                .expect(2)
                .says(&["nothing was changed", "is another database"]);
        }
    }
    let unreachable = connector.set("database.port", &ports::free().to_string());
    prepare(&scene, &unreachable, &[])
        .expect(2)
        .says(&["may be another database"]);
    assert!(
        client
            .query("select from pg_publication", &[])
            .unwrap()
            .is_empty()
    );
    assert_eq!(members(&mut scene), None);

    // As for psql, the variables name the server, here by its socket.
    let files = write_files(&worker, &[&with_new_role]);
    let port = scene.postgres.port().to_string();
    let socket = scene.postgres.socket_folder().to_str().unwrap();
    let variables = [("PGHOST", socket), ("PGPORT", &port), ("PGUSER", USER)];
    let arguments = ["init", "-w", &files[1], "--for", &files[2]];
    run_with(&arguments, &[]).expect(2).says(&["give --url"]);
    run_with(&arguments, &variables)
        .expect(0)
        .says(&["created role"]);
    run_with(&arguments, &[])
        .expect(0)
        .says(&["already has everything"]);
}

#[test]
fn what_needs_a_password_or_a_superuser_is_left_with_its_statements() {
    let mut scene = changes::scene("init_for");
    let name = scene.name.clone();
    let owner = format!("{name}_owner");
    scene.sql(&format!(
        "create role {owner} login createrole password '{}'; alter table orders owner to {owner};
         grant create on database {name} to {owner}",
        server::PASSWORD
    ));
    let (worker, as_owner) = (scene.worker(), url(&scene, &owner));
    let connector = changes::connector(&scene).set("database.user", &name);
    let unknown = connector.clone().set("database.password", "${env:ABSENT}");
    prepare_at(&worker, &unknown, &as_owner, &[])
        .expect(2)
        .says(&["its password is not known", "CREATE ROLE"]);
    assert!(!has_role(&mut scene, &name));
    assert_eq!(members(&mut scene).unwrap(), "orders");

    let left = prepare_at(&worker, &connector, &as_owner, &[]).expect(2);
    let statements = Vec::from_iter(left.stderr.lines().filter(|line| line.ends_with(';')));
    assert_eq!(
        statements.concat().trim(),
        format!("ALTER ROLE \"{name}\" REPLICATION;")
    );
    scene.sql(statements[0]);
    prepare_at(&worker, &connector, &as_owner, &[]).expect(0);
    prepare_at(&worker, &unknown, &as_owner, &[])
        .expect(0)
        .says(&["was not tested"]);

    // A role that owns nothing can still print the statements.
    scene.sql("create table items (id int primary key)");
    let both = connector.set(LIST, "public.orders,public.items");
    let as_reader = url(&scene, &name);
    prepare_at(&worker, &both, &as_reader, &[])
        .expect(2)
        .says(&["may not alter it"]);
    let script = prepare_at(&worker, &both, &as_reader, &["--print-sql"])
        .expect(0)
        .stdout;
    scene.sql(&script);
    prepare_at(&worker, &both, &as_reader, &[])
        .expect(0)
        .says(&["already has everything"]);
}

#[test]
fn a_marking_statement_gets_only_its_columns() {
    let mut scene = Scene::new("init_for");
    scene.sql(r#"alter table outbox add "Sent" timestamptz"#);
    let name = scene.name.clone();
    let statement = r#"UPDATE public.outbox SET "Sent" = now() WHERE id = ANY (:ids)"#;
    let connector = scene
        .connector()
        .set("database.user", &name)
        .set("mark.sent.statement", statement);
    prepare(&scene, &connector, &[]).expect(0);
    let writable = format!(
        "select count(*) from pg_attribute where attrelid = 'outbox'::regclass
         and has_column_privilege('{name}', attrelid, attnum, 'update')"
    );
    assert_eq!(scene.number(&writable), Some(1));
    prepare(&scene, &connector, &[])
        .expect(0)
        .says(&["already has everything"]);
}

#[test]
fn a_sink_several_connectors_and_options_for_a_new_file_are_rejected() {
    let mut scene = Scene::new("init_for");
    let address = format!(
        "jdbc:postgresql://127.0.0.1:{}/{}",
        scene.postgres.port(),
        scene.name
    );
    let sink = [
        ("topics", "orders"),
        ("connection.url", &address),
        ("connection.username", USER),
        ("apply.statement", "SELECT :key"),
    ];
    prepare(
        &scene,
        &Connector::new("view", &sink),
        &["--start-over", "--yes"],
    )
    .expect(2)
    .says(&["is a sink", "#start-over"]);

    let first = scene.connector();
    let second = first
        .clone()
        .named("b")
        .set("slot.name", "b")
        .set("topic.prefix", "b");
    let several = cleanup::folder("init_for").join("all.json");
    fs::write(&several, format!("[{}, {}]", first.json(), second.json())).unwrap();
    let files = write_files(&scene.worker(), &[]);
    run_with(
        &["init", "-w", &files[1], "--for", several.to_str().unwrap()],
        &[],
    )
    .expect(2)
    .says(&["has 2 connectors"]);
    prepare(&scene, &first.clone().set("slot.name", "No slot"), &[])
        .expect(2)
        .says(&["cannot load", "slot.name"]);
    for option in [
        &["--force"][..],
        &["--table", "outbox"],
        &["--topic", "orders"],
    ] {
        prepare(&scene, &first, option)
            .expect(2)
            .says(&["cannot be used with"]);
    }
    run_with(&["init", "--start-over"], &[])
        .expect(2)
        .says(&["needs --for"]);
    assert_eq!(members(&mut scene), None);
}

#[test]
fn force_does_not_rename_a_connector_and_its_step_adds_the_table() {
    let mut scene = fresh();
    scene.sql("create table orders (id int primary key); create table items (id int primary key)");
    let one = [
        "--change-events",
        "--install",
        "--force",
        "--table",
        "orders",
    ];
    let two = [&one[..], &["--table", "items"]].concat();
    init(&scene, &one).expect(0);
    let written = fs::read_to_string(file(&scene)).unwrap();
    let refused = init(&scene, &two)
        .expect(2)
        .says(&["nothing was changed", "table.include.list"]);
    assert_eq!(fs::read_to_string(file(&scene)).unwrap(), written);
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(1));

    let edited = written.replace("\"public.orders\"", "\"public.orders,public.items\"");
    fs::write(file(&scene), &edited).unwrap();
    let step = refused
        .stderr
        .lines()
        .find(|line| line.contains(" init --for "))
        .unwrap();
    let words = Vec::from_iter(
        step.split_whitespace()
            .skip(1)
            .map(|word| word.trim_matches('\'')),
    );
    run_with(&words, &[PASSWORD])
        .expect(0)
        .says(&["added public.items"]);

    // A file that does not load here still has its name.
    let three = [
        "--change-events",
        "--install",
        "--force",
        "--table",
        "items",
    ];
    fs::write(file(&scene), edited.replace("127.0.0.1", "${env:ABSENT}")).unwrap();
    init(&scene, &three)
        .expect(2)
        .says(&["--force would replace"]);
    fs::write(
        file(&scene),
        edited.replace(&format!("\"{}\"", scene.name), "\"postgres\""),
    )
    .unwrap();
    init(&scene, &three).expect(0);
}

/// The connector's role can neither alter the publication nor read a new table.
fn restricted(scene: &Scene, connector: Connector, list: &str) -> Connector {
    connector
        .set("database.user", &scene.name)
        .set(MODE, "disabled")
        .set(LIST, list)
}

#[test]
fn a_running_process_gets_no_table_for_which_it_lacks_a_rule() {
    const EXCLUDE: &str = "column.exclude.list";
    const REFUSAL: [&str; 3] = ["nothing was changed", "public.t_2", "stop that process"];
    let mut scene = changes::scene("init_for");
    let name = scene.name.clone();
    let running = restricted(
        &scene,
        changes::connector(&scene),
        "public.orders,public.t_.*",
    );
    prepare(&scene, &running, &[]).expect(0);
    let mut walpost = Walpost::start(&scene.worker(), &[&running]).allowing_codes(&[
        "incremental_snapshot_failed",
        "name_unmatched",
        "postgres_privilege_missing",
        "publication_mismatch",
        "rows_changed_without_events",
        "table_not_published",
        "table_published_late",
        "table_withheld",
    ]);
    walpost.wait_streaming();

    // Its lists do not select this table.
    scene.sql("create table named (id int primary key, ssn text)");
    let named = running
        .clone()
        .set(LIST, "public.named,public.orders,public.t_.*")
        .set(EXCLUDE, "public.named.ssn");
    prepare(&scene, &named, &[]).expect(0);
    // It has the same rules for this one.
    scene.sql("create table t_1 (id int primary key)");
    prepare(&scene, &running, &[]).expect(0);

    scene.sql(
        "create table t_2 (id int primary key, ssn text); insert into t_2 values (1, 'hidden')",
    );
    let edited = running.set(EXCLUDE, "public.t_2.ssn");
    let also_by_name = edited
        .clone()
        .set(LIST, "public.orders,public.t_.*,public.t_2");
    for connector in [&edited, &also_by_name] {
        prepare(&scene, connector, &[]).expect(2).says(&REFUSAL);
    }
    prepare(&scene, &edited, &["--print-sql"])
        .expect(0)
        .says(&["do not run these statements yet"]);
    assert_eq!(members(&mut scene).unwrap(), "named orders t_1");
    // Only the privilege is missing now.
    scene.sql(&format!("alter publication {name} add table t_2"));
    prepare(&scene, &edited, &[]).expect(2).says(&REFUSAL);
    let granted = "select count(relacl) from pg_class where relname = 't_2'";
    assert_eq!(scene.number(granted), Some(0));

    walpost.stop();
    wait::until("the walsender has exited", wait::SOON, || {
        scene.walsender().is_none()
    });
    // A start holds this lock during its snapshot.
    let key = "hashtext('walpost'), hashtext(current_database())";
    scene.sql(&format!("select pg_advisory_lock({key})"));
    prepare(&scene, &edited, &[]).expect(2).says(&REFUSAL);
    scene.sql(&format!("select pg_advisory_unlock({key})"));
    prepare(&scene, &edited, &[]).expect(0);
    assert_eq!(scene.number(granted), Some(1));
}

#[test]
fn a_running_outbox_connector_gets_no_table_for_which_it_lacks_a_rule() {
    let mut scene = Scene::new("init_for");
    let running = restricted(&scene, scene.connector(), "public.outbox.*");
    prepare(&scene, &running, &[]).expect(0);
    let mut walpost = Walpost::start(&scene.worker(), &[&running])
        .allowing_codes(&["table_not_published", "table_published_late"]);
    walpost.wait_streaming();
    scene.sql("create table second (like outbox including all)");
    let named = running
        .clone()
        .set(LIST, "public.outbox.*,public.second")
        .set("column.exclude.list", "public.second.type");
    prepare(&scene, &named, &[]).expect(0);

    scene.sql("create table outbox_2 (like outbox including all)");
    let edited = running.set("column.exclude.list", "public.outbox_2.type");
    prepare(&scene, &edited, &[])
        .expect(2)
        .says(&["could publish public.outbox_2"]);
    assert_eq!(members(&mut scene).unwrap(), "outbox second");
    walpost.stop();
}

#[test]
fn an_outbox_gets_the_publication_of_install_unless_its_file_needs_updates() {
    let mut scene = Scene::new("init_for");
    let drop = format!("drop publication if exists {}", scene.name);
    let count = "select count(*) from pg_publication where pubinsert and pubviaroot and";
    scene.sql(&drop);
    let connector = scene.connector();
    prepare(&scene, &connector, &[]).expect(0);
    let without_deletes = format!("{count} pubupdate and not (pubdelete or pubtruncate)");
    assert_eq!(scene.number(&without_deletes), Some(1));

    scene.sql(&drop);
    let strict = connector
        .set("transforms", "outbox")
        .set(
            "transforms.outbox.type",
            "io.debezium.transforms.outbox.EventRouter",
        )
        .set("transforms.outbox.table.op.invalid.behavior", "fatal");
    prepare(&scene, &strict, &[]).expect(0);
    assert_eq!(scene.number(&format!("{count} pubdelete")), Some(1));
}

#[test]
fn force_writes_no_second_connector_beside_the_file_with_the_default_name() {
    let mut scene = fresh();
    scene.sql(&crate::support::scene::file("outbox.sql"));
    scene.sql("create table orders (id int primary key); create table items (id int primary key)");
    let folder = cleanup::folder("init_for");
    let (url, kafka) = (url(&scene, USER), scene.kafka.bootstrap());
    let init_here = |options: &[&str], succeeds: bool| {
        let usual = [
            "init",
            "--url",
            &url,
            "--bootstrap-servers",
            &kafka,
            "--install",
            "-y",
        ];
        let arguments = [&usual[..], options].concat();
        let mut terminal = Terminal::start_with(&folder, &arguments, 0, &[PASSWORD]);
        assert_eq!(terminal.wait().success(), succeeds, "{}", terminal.screen());
        terminal.screen().contains(" init --for ")
    };
    let one = ["--change-events", "--table", "orders"];
    let two = [&one[..], &["--table", "items"]].concat();
    assert!(!init_here(&["--force"], true));
    assert!(!init_here(&[&one[..], &["--force"]].concat(), true));

    scene.sql("create table second (like outbox including all)");
    let files = fs::read_dir(&folder).unwrap().count();
    assert!(init_here(&["--table", "second", "--force"], false));
    assert!(init_here(&[&two[..], &["--force"]].concat(), false));
    assert_eq!(fs::read_dir(&folder).unwrap().count(), files);
    assert_eq!(scene.number("select count(*) from pg_publication"), Some(2));
    assert!(init_here(&two, true));
}
