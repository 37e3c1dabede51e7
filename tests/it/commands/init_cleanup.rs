//! `walpost init --cleanup`, and the schedules that it and the manual print.

use super::init::{PASSWORD, file, fresh, init, url};
use super::init_owner::{assert_owns_all, database_of_app};
use crate::manual::read;
use crate::support::command::run;
use crate::support::plain::plain;
use crate::support::terminal::Terminal;
use crate::support::{Scene, cleanup, postgres as server, scene};

const INSTALL: [&str; 3] = ["--install", "--cleanup", "7d"];

const OFFER: &str = "a cleanup of rows older than 7 days [Y/n]";

const ROUTINES: &str =
    "select count(*) from pg_proc where proname ~ '^(outbox_delete_older_than|cleanup_)'";

/// Imitates pg_cron's functions and their privileges. They return the job's command.
const PG_CRON: &str = "create schema if not exists cron;
    create or replace function cron.schedule(text, text, text) returns text language sql as 'select $3';
    create or replace function cron.schedule_in_database(text, text, text, text) returns text
    language sql as 'select $3 where $4 = current_database()';
    revoke all on function cron.schedule_in_database from public";

/// The rest of the line that begins with `start`.
fn after<'a>(text: &'a str, start: &str) -> &'a str {
    let found = text.lines().find_map(|it| it.trim().strip_prefix(start));
    found.unwrap_or_else(|| panic!("no {start:?} in {text}"))
}

/// The filled-in `recipe_cleanup.sql` in the output of `init`.
pub(crate) fn printed_recipe(output: &str) -> &str {
    const END: &str = "\n$recipe$;\n";
    &output[output.find("-- Cleanup for").unwrap()..output.find(END).unwrap() + END.len()]
}

/// `init` as `role` on a terminal, where it gets the `answers`. Returns the screen.
fn init_on_terminal(scene: &Scene, role: &str, options: &[&str], answers: &[[&str; 2]]) -> String {
    let (url, kafka) = (url(scene, role), scene.kafka.bootstrap());
    let file = file(scene).with_extension(format!("{role}.json"));
    let mut arguments = vec!["init", "--url", &url, "--bootstrap-servers", &kafka];
    arguments.extend(["--force", "--output", file.to_str().unwrap()]);
    arguments.extend(options);
    let mut terminal = Terminal::start_with(&cleanup::folder("offer"), &arguments, 0, &[PASSWORD]);
    for [question, answer] in answers {
        terminal.answer(question, answer);
    }
    assert!(terminal.wait().success(), "{}", terminal.screen());
    terminal.final_screen()
}

/// Runs a program, which must delete a row of eight days and keep one of six.
fn assert_cleans(scene: &mut Scene, table: &str, words: &[&str]) {
    scene.sql(&format!(
        "truncate {table};
         insert into {table} (aggregatetype, aggregateid, type, created_at)
         select 'order', n, 'T', now() - n * interval '1 day' from unnest(array[6, 8]) n"
    ));
    let output = plain(words[0])
        .args(&words[1..])
        .envs([PASSWORD])
        .output()
        .unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
    let left = format!("select sum(aggregateid::int) from {table}");
    assert_eq!(scene.number(&left), Some(6), "{words:?}");
}

pub(super) fn assert_both_schedules_clean(scene: &mut Scene, table: &str, text: &str) {
    let line = after(text, "0 * * * * ");
    assert!(!line.replace("\\%", "").contains('%'), "{line}");
    assert_cleans(scene, table, &["sh", "-c", &line.replace("\\%", "%")]);

    let command = schedule_with_pg_cron(scene, server::USER, text);
    let url = url(scene, server::USER);
    assert_cleans(scene, table, &["psql", &url, "-c", &command]);
}

/// Runs the grants in `text`, and then schedules its job as `role`. Returns the job's command.
fn schedule_with_pg_cron(scene: &mut Scene, role: &str, text: &str) -> String {
    scene.sql(PG_CRON);
    for line in text.lines().map(str::trim) {
        if line.starts_with("GRANT ") && line.contains(" cron") {
            scene.sql(line);
        }
    }
    scene.sql(&format!("set role {role}"));
    let schedule = format!("SELECT cron.{}", after(text, "SELECT cron."));
    let row = scene.client().query_one(schedule.as_str(), &[]).unwrap();
    scene.sql("reset role; drop schema cron cascade");
    row.get(0)
}

#[test]
fn an_owner_who_is_no_superuser_can_schedule_the_job_with_pg_cron() {
    let mut scene = fresh();
    scene.sql(&format!(
        "create role owner login replication password '{}'; alter database {} owner to owner",
        server::PASSWORD,
        scene.name
    ));
    let options = [&INSTALL[..], &["--user", "owner", "--force"]].concat();
    let elsewhere = init(&scene, &options).expect(0).stdout;
    scene.sql(PG_CRON);
    let here = init(&scene, &options).expect(0).stdout;
    for text in [&elsewhere, &here] {
        let command = schedule_with_pg_cron(&mut scene, "owner", text);
        let url = url(&scene, "owner");
        assert_cleans(&mut scene, "outbox", &["psql", &url, "-c", &command]);
    }
    assert!(!here.contains("schedule_in_database"), "{here}");
}

#[test]
fn a_new_outbox_gets_a_cleanup_that_its_role_cannot_run() {
    let mut scene = database_of_app();
    let done = init(&scene, &INSTALL).expect(0);
    let first = done
        .says(&["role app owns the outbox", "postgresql://app@"])
        .stdout;
    assert_owns_all(&mut scene, "app");
    assert_both_schedules_clean(&mut scene, "outbox", &first);
    let may_delete = "select has_table_privilege('walpost', 'outbox', 'DELETE')::int::bigint";
    assert_eq!(scene.number(may_delete), Some(0));

    // The second run has nothing to install, and reuses the connector's role.
    let second = init(&scene, &["--force", "--cleanup", "7d"])
        .expect(0)
        .stdout;
    assert_eq!(after(&second, "0 * "), after(&first, "0 * "));
}

#[test]
fn a_partitioned_outbox_in_another_schema_gets_it_only_with_install() {
    const SCHEMA: &str = r#""Bob's 5% $x""#;
    let mut scene = fresh();
    scene.sql(&format!(
        "create schema {SCHEMA}; set search_path = {SCHEMA}"
    ));
    scene.sql(&scene::file("outbox_partitioned.sql"));
    init(&scene, &["--cleanup", "7d"])
        .expect(2)
        .says(&["--install", "walpost sql cleanup"]);
    let done = init(&scene, &INSTALL).expect(0).says(&[
        "outbox_drop_partitions_older_than",
        "outbox_create_partitions",
    ]);
    assert_both_schedules_clean(&mut scene, &format!("{SCHEMA}.outbox"), &done.stdout);
}

#[test]
fn a_polled_or_undated_table_is_rejected_and_nothing_is_changed() {
    let mut scene = fresh();
    scene.sql(r#"create schema "a\b""#);
    let polled = ["--delete-sent", "--topic", "orders"];
    for (table, options, problem) in [
        (
            "events",
            &[][..],
            "ALTER TABLE public.events ADD created_at",
        ),
        ("events", &polled[..], "would also delete the unsent rows"),
        ("outbox", &[][..], "a timestamp created_at"),
        ("outbox", &polled[..], "would also delete the unsent rows"),
        (r#""a\b".outbox"#, &[][..], "backslashes"),
    ] {
        scene.sql(&format!(
            "create table {table}
             (id uuid primary key, aggregatetype text, aggregateid text, type text, payload jsonb)"
        ));
        init(&scene, &[&INSTALL[..], options].concat())
            .expect(2)
            .says(&[problem, "recipe_cleanup"]);
        assert_eq!(scene.number("select count(*) from pg_publication"), Some(0));
        assert!(!file(&scene).exists());
        scene.sql(&format!("drop table {table}"));
    }
}

#[test]
fn a_table_with_other_names_gets_its_file_and_a_filled_in_recipe() {
    const TABLE: &str = r#""Bob's 5%"."$$ ""your_time"" events""#;
    let mut scene = fresh();
    scene.sql(&format!(
        r#"create schema "Bob's 5%";
           create table {TABLE} (id uuid primary key default gen_random_uuid(), aggregatetype text,
               aggregateid text, type text, payload jsonb, created_at timestamptz default now())"#
    ));
    let done = init(&scene, &INSTALL).expect(0).says(&[
        "init has installed no cleanup",
        "column created_at",
        "creates no index",
        "records no cutoff",
    ]);
    assert!(file(&scene).exists());
    assert_eq!(scene.number(ROUTINES), Some(0));
    scene.sql(printed_recipe(&done.stdout));
    assert_both_schedules_clean(&mut scene, TABLE, &done.stdout);
}

#[test]
fn the_option_restores_what_a_migration_has_dropped() {
    let mut scene = fresh();
    init(&scene, &INSTALL).expect(0);
    scene.sql("drop table walpost_cleanup");
    let done = init(&scene, &[&INSTALL[..], &["--force"]].concat()).expect(0);
    assert_both_schedules_clean(&mut scene, "outbox", &done.stdout);
}

#[test]
fn a_terminal_is_offered_the_cleanup_and_yes_alone_installs_none() {
    let mut scene = fresh();
    for option in ["--yes", "--install"] {
        let screen = init_on_terminal(&scene, server::USER, &[option], &[]);
        assert!(!screen.contains(OFFER), "{screen}");
    }
    init_on_terminal(&scene, server::USER, &[], &[[OFFER, "n"]]);
    assert_eq!(scene.number(ROUTINES), Some(0));

    // This role could not install it.
    scene.sql(&format!(
        "create role reader login replication password '{}'; grant select on outbox to reader",
        server::PASSWORD
    ));
    let reader = init_on_terminal(&scene, "reader", &[], &[]);
    assert!(!reader.contains(OFFER), "{reader}");

    let answers = [[OFFER, ""], ["cleanup routines [Y/n]", ""]];
    let screen = init_on_terminal(&scene, server::USER, &[], &answers);
    assert!(screen.contains("Inserts into the outbox wait"), "{screen}");
    assert_both_schedules_clean(&mut scene, "outbox", &screen);
    let again = init_on_terminal(&scene, server::USER, &[], &[]);
    assert!(!again.contains(OFFER), "{again}");
}

#[test]
fn a_terminal_is_offered_the_recipe_for_a_table_with_other_names() {
    let mut scene = fresh();
    scene.sql(&scene::file("outbox.sql"));
    scene.sql("alter table outbox rename to shop_outbox");
    let answers = [[OFFER, ""], ["[Y/n]", ""]];
    let screen = init_on_terminal(&scene, server::USER, &[], &answers).replace('\r', "");
    scene.sql(printed_recipe(&screen));
    assert_both_schedules_clean(&mut scene, "shop_outbox", &screen);
    let again = init_on_terminal(&scene, server::USER, &[], &[]);
    assert!(!again.contains(OFFER), "{again}");
}

#[test]
fn debeziums_table_is_cleaned_once_it_has_the_advised_column() {
    let mut scene = fresh();
    scene.sql(
        "create table outbox (id uuid primary key default gen_random_uuid(),
             aggregatetype text, aggregateid text, type text, payload jsonb)",
    );
    let rejection = init(&scene, &INSTALL).expect(2).text();
    let advice = rejection
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("ALTER "));
    let statement = advice.unwrap_or_else(|| panic!("no statement in {rejection}"));
    assert!(
        read("docs/outbox-reference.md")
            .contains(statement.replace("public.", "").trim_end_matches(';'))
    );
    scene.sql(statement);
    let done = init(&scene, &INSTALL).expect(0);
    assert_both_schedules_clean(&mut scene, "outbox", &done.stdout);
}

#[test]
fn the_schedules_of_the_manual_work_with_the_printed_sql() {
    let mut scene = fresh();
    let printed = run(&["init", "--print-sql", "--cleanup", "7d"]).expect(0);
    scene.sql(&printed.says(&["older_than('7 days')"]).stdout);
    let page = (read("docs/outbox.md") + &read("docs/outbox-reference.md"))
        .replace("postgresql://owner@db/shop", &url(&scene, server::USER))
        .replace("'shop'", &format!("'{}'", scene.name));
    scene.sql("create role owner");
    schedule_with_pg_cron(&mut scene, "owner", &page);
    assert_both_schedules_clean(&mut scene, "outbox", &page);
    let cron_job: Vec<&str> = serde_json::from_str(after(&page, "command: ")).unwrap();
    assert_cleans(&mut scene, "outbox", &cron_job);
}
