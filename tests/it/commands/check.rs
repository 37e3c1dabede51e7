//! The warnings of `walpost check`, and that their remedies end them.

use crate::sink;
use crate::support::command::{Finished, binary, run, run_files};
use crate::support::connector::write_files;
use crate::support::kafka::Options;
use crate::support::outbox::Outbox;
use crate::support::{Kafka, Postgres, Scene, Walpost, scene, wait};

/// The warnings about `subject`, which never change the exit code.
#[track_caller]
fn warnings(checked: Finished, subject: &str) -> String {
    let (report, mark) = (checked.expect(0).warnings(), format!(": {subject}: "));
    assert!(!report.contains("warning:"), "{report}");
    let lines = report.lines().filter(|line| line.contains(&mark));
    lines.collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn warns(outbox: &Outbox, subject: &str, texts: &[&str]) {
    let found = warnings(outbox.run(&["check"]), subject);
    assert!(texts.iter().all(|it| found.contains(it)), "{found:?}");
    assert!(!found.contains("secret"), "{found}");
}

/// `run` would stop at a poison event.
#[track_caller]
fn fails(outbox: &Outbox, texts: &[&str]) {
    let report = outbox.run(&["check"]).expect(4).findings();
    let start = format!("FAIL {}: events: ", outbox.connector.name);
    let found = report.lines().find(|line| line.starts_with(&start));
    let found = found.unwrap_or_else(|| panic!("{report}"));
    assert!(texts.iter().all(|it| found.contains(it)), "{found:?}");
    assert!(!found.contains("secret"), "{found}");
}

#[track_caller]
fn is_silent(outbox: &Outbox, subject: &str) {
    assert_eq!(warnings(outbox.run(&["check"]), subject), "");
}

fn wait_released(outbox: &mut Outbox) {
    wait::until("the slot is free", wait::SOON, || {
        outbox.scene.walsender().is_none()
    });
}

fn id(n: u32) -> String {
    format!("00000000-0000-4000-8000-{n:012}")
}

/// Inserts an event whose payload has at least `size` bytes.
fn insert(outbox: &mut Outbox, n: u32, route: &str, size: usize) {
    outbox.scene.sql(&format!(
        "insert into outbox (id, aggregatetype, aggregateid, type, payload)
         values ('{}', '{route}', 'secret', 'T', to_jsonb('secret' || repeat('x', {size})))",
        id(n)
    ));
}

#[test]
fn a_poison_event_is_named_until_it_is_no_obstacle_also_without_its_row() {
    for exactly_once in [false, true] {
        let mut outbox =
            Outbox::new("check").allowing_codes(&["event_dead_lettered", "events_missing"]);
        outbox.worker = outbox.scene.worker_for(exactly_once);
        let (topic, kafka) = (outbox.topic(), outbox.scene.kafka.clone());
        kafka.create_topic(&topic, 1, &[("max.message.bytes", "2000")]);
        outbox
            .scene
            .sql("alter table outbox drop constraint outbox_aggregatetype_check");
        insert(&mut outbox, 1, "no topic", 0);
        fails(&outbox, &[&id(1), "correct it in its table"]);
        outbox.scene.sql("delete from outbox");
        insert(&mut outbox, 1, "new", 2_000_000);
        fails(&outbox, &[&id(1), "max.message.bytes"]);
        let created = (outbox.connector.clone())
            .set("topic.creation.default.partitions", "1")
            .set("topic.creation.default.replication.factor", "1")
            .set("topic.creation.default.max.message.bytes", "3000000");
        run_files(&["check"], &outbox.worker, &[&created])
            .says(&["events: not checked: the sizes"]);
        outbox.scene.sql("delete from outbox");
        is_silent(&outbox, "events");

        outbox.deliver(1..=1);
        insert(&mut outbox, 2, "order", 0);
        insert(&mut outbox, 3, "order", 5000);
        insert(&mut outbox, 4, "order", 0);
        let locate = |outbox: &Outbox, n| outbox.run(&["locate", "--id", &id(n)]).expect(0);
        locate(&outbox, 2).says(&["Start the connector"]);
        outbox.spawn().expect_exit(4, &[&id(3)]);
        wait_released(&mut outbox);
        outbox
            .scene
            .sql(&format!("delete from outbox where id = '{}'", id(3)));
        let confirmed = outbox.scene.confirmed();
        fails(
            &outbox,
            &[
                &id(3),
                "kafka-configs.sh",
                "max.message.bytes",
                "errors.tolerance=all",
            ],
        );
        for n in [3, 4] {
            let poison = format!("event {:?} is poison", id(3));
            let located = locate(&outbox, n).says(&["source: pending", &poison]);
            assert!(!located.stdout.contains("Start the"), "{located:?}");
        }
        assert_eq!(outbox.scene.confirmed(), confirmed);

        kafka.set_topic(&topic, &[("max.message.bytes", "100000")]);
        is_silent(&outbox, "events");
        insert(&mut outbox, 5, "no topic", 0);
        fails(&outbox, &[&id(5), "stops there"]);
        outbox = outbox.set("errors.tolerance", "all");
        warns(&outbox, "events", &[&id(5), "will skip it"]);
        let letters = outbox.scene.topic("dead");
        outbox = outbox
            .set("errors.deadletterqueue.topic.name", &letters)
            .set("errors.deadletterqueue.topic.replication.factor", "1");
        is_silent(&outbox, "events");
        outbox.deliver(2..=2);
        wait_released(&mut outbox);
        outbox = outbox.set("errors.tolerance", "none");
        outbox.run(&["check"]).says(&["events: 0 to deliver"]);
        outbox.scene.sql("delete from outbox");
        let always = outbox.connector.clone().set("snapshot.mode", "always");
        // The slot follows the snapshot.
        insert(&mut outbox, 6, "no topic", 0);
        outbox.scene.sql("delete from outbox");
        run_files(&["check"], &outbox.worker, &[&always])
            .expect(4)
            .says(&[&id(6), "The event is in the WAL"]);
        let copies = "select count(*) from pg_replication_slots
                      where temporary and database = current_database()";
        wait::until("the copies of the slot are gone", wait::SOON, || {
            outbox.scene.number(copies) == Some(0)
        });
    }
}

#[test]
fn cleanup_sql_is_not_advised_for_a_table_that_it_rejects() {
    let mut outbox = Outbox::new("check");
    outbox
        .scene
        .sql("alter table outbox drop created_at, add created_at bigint default 0");
    outbox.insert([1]);
    let cleanup = scene::file("cleanup.sql");
    outbox.scene.client().batch_execute(&cleanup).unwrap_err();
    warns(&outbox, "cleanup", &["walpost sql recipe_cleanup"]);
}

#[test]
fn each_warning_about_the_database_ends_with_its_remedy() {
    let postgres = Postgres::private(&[("timezone", "Asia/Tokyo")]);
    let mut outbox = Outbox::on("check", postgres, "outbox.sql");
    warns(&outbox, "wal retention", &["max_slot_wal_keep_size"]);
    let report = outbox.run(&["check", "--format", "json"]).json();
    let mut findings = report["checks"].as_array().unwrap().iter();
    let finding = findings.find(|finding| finding["subject"] == "wal retention");
    for step in finding.unwrap()["steps"].as_array().unwrap() {
        assert_eq!(step["kind"], "sql");
        outbox.scene.sql(step["text"].as_str().unwrap());
    }

    outbox.insert(1..=3);
    warns(
        &outbox,
        "cleanup",
        &["public.outbox", "walpost sql cleanup"],
    );
    outbox
        .scene
        .sql("update outbox set created_at = created_at - interval '10 days' where version = 1");
    outbox
        .scene
        .sql("alter table outbox add sent_at timestamptz");
    outbox = outbox.set("mark.unsent.condition", "sent_at IS NULL");
    warns(&outbox, "cleanup", &["only rows that are marked as sent"]);
    outbox.connector = outbox.connector.without("mark.unsent.condition");
    outbox.scene.sql("update outbox set created_at = now()");
    outbox.scene.sql(&scene::file("cleanup.sql"));
    let report = outbox.run(&["check"]).expect(0);
    report.says(&["cleanup: not checked", "no cleanup has run yet"]);
    outbox
        .scene
        .sql("update outbox set created_at = now() - interval '20 days' where version = 1");
    warns(&outbox, "cleanup", &["20 days ago"]);
    outbox
        .scene
        .sql("call outbox_delete_older_than(interval '3 days')");

    outbox
        .scene
        .sql("alter table outbox add at timestamp default now()");
    is_silent(&outbox, "time zone");
    outbox.connector = outbox.connector.router("table.field.event.timestamp", "at");
    warns(
        &outbox,
        "time zone",
        &["\"at\"", "Asia/Tokyo", "timestamptz"],
    );
    outbox
        .scene
        .sql("alter table outbox alter at set default (now() at time zone 'UTC')");
    is_silent(&outbox, "time zone");
    outbox
        .scene
        .sql("alter table outbox alter at type timestamptz, alter at set default now()");
    let report = outbox.run(&["check"]).expect(0).stdout;
    assert!(!report.contains("WARN"), "{report}");

    // A role that can only stream, on a server without a free slot.
    outbox.deliver(4..=4);
    wait_released(&mut outbox);
    outbox.scene.sql(
        "create role streamer login replication password 'streamer-password';
         select pg_create_physical_replication_slot('spare_' || n)
         from generate_series(2, current_setting('max_replication_slots')::int) n",
    );
    outbox.connector = (outbox.connector.without("offset.gap.strategy"))
        .set("publication.autocreate.mode", "disabled")
        .set("snapshot.mode", "no_data")
        .set("database.user", "streamer")
        .set("database.password", "streamer-password");
    outbox.run(&["check"]).expect(0).says(&[
        "events: not checked: make a temporary copy",
        "cleanup: not checked: table public.outbox",
        "topics: not checked: the topics of existing rows",
        "verification: not checked: it is off: comparing table",
    ]);
}

#[test]
fn missing_topics_and_single_replicas_are_named() {
    let kafka = Kafka::start(&Options {
        nodes: 3,
        properties: &[("auto.create.topics.enable", "false")],
        ..Options::default()
    });
    let scene = Scene::bare("check", Postgres::shared(), kafka.clone());
    let mut outbox = Outbox::in_scene(scene, "outbox.sql");
    outbox.worker = outbox.worker.set("offset.storage.replication.factor", "3");
    let (order, loan) = (outbox.topic(), outbox.scene.topic("loan"));
    outbox.insert([1]);
    warns(&outbox, "topics", &[&order, "create the topics"]);
    assert!(!kafka.topics().contains_key(&order));
    kafka.create_topic(&order, 1, &[]);
    is_silent(&outbox, "topics");

    // Only the slot has this event.
    outbox.deliver(2..=2);
    wait_released(&mut outbox);
    insert(&mut outbox, 1, "loan", 0);
    outbox
        .scene
        .sql("delete from outbox where aggregatetype = 'loan'");
    warns(&outbox, "topics", &[&loan]);
    outbox = outbox
        .set("topic.creation.default.partitions", "1")
        .set("topic.creation.default.replication.factor", "1");
    is_silent(&outbox, "topics");
    outbox.deliver(3..=3);
    insert(&mut outbox, 2, "loan", 0);
    let single = format!("replication factor of topic {loan:?} is 1");
    warns(&outbox, "topics", &[&single]);
    assert!(!outbox.run(&["check"]).text().contains("KAFKA-20734"));
    outbox.worker = outbox.worker.set("exactly.once.source.support", "enabled");
    warns(&outbox, "topics", &[&single, "KAFKA-20734"]);

    let view = sink::with("check", Postgres::shared(), kafka);
    let connector = sink::sink(&view, sink::UNTYPED_EFFECT).set("topics", &loan);
    run_files(&["check"], &view.worker(), &[&connector]).says(&[&single]);
}

#[test]
fn a_sink_warns_about_a_topic_that_does_not_exist() {
    let scene = sink::scene("check");
    let topic = scene.topic("loan");
    let named = sink::sink(&scene, sink::UNTYPED_EFFECT);
    let matching = named.clone().without("topics").set("topics.regex", &topic);
    let check = |connector| run_files(&["check"], &scene.worker(), &[connector]);
    for (connector, text) in [(&named, topic.as_str()), (&matching, "topics.regex")] {
        let checked = check(connector);
        assert!(!checked.stdout.contains("readable"), "{checked:?}");
        assert!(warnings(checked, "topics").contains(text));
    }
    scene.kafka.create_topic(&topic, 1, &[]);
    for connector in [&named, &matching] {
        check(connector).expect(0).says(&["topics: readable"]);
    }
}

#[test]
fn the_slot_of_a_running_connector_is_not_copied() {
    let postgres = Postgres::private(&[("log_statement", "all")]);
    let mut outbox = Outbox::on("check", postgres, "outbox.sql");
    let is_copied = |it: &Outbox| it.scene.postgres.log().contains("pg_copy_logical");
    let mut walpost = outbox.start();
    let checked = outbox.run(&["check"]).expect(0);
    checked.says(&["events: not checked: the slot is in use"]);
    assert!(!is_copied(&outbox));
    walpost.stop();
    wait_released(&mut outbox);
    outbox.run(&["check"]).says(&["events: 0 to deliver"]);
    assert!(is_copied(&outbox));
}

#[test]
fn a_name_cannot_control_the_terminal() {
    let mut outbox = Outbox::new("check").set("table.include.list", "public.odd[^.]*");
    (outbox.scene).sql("create table \"odd\n\u{1b}[2J\" (like outbox including all)");
    let checked = outbox.run(&["check"]).expect(0);
    assert!(!checked.text().contains('\u{1b}'), "{checked:?}");
    checked.says(&[r"public.odd\u000a\u001b[2J"]);
}

#[test]
fn cleanup_by_age_beside_marking_is_reported_until_it_is_dropped() {
    let mut outbox = Outbox::new("check");
    outbox.scene.sql(&scene::file("cleanup.sql"));
    is_silent(&outbox, "cleanup");
    // This marking needs no cleanup, and leaves only unsent rows.
    outbox = outbox
        .set(
            "mark.sent.statement",
            "DELETE FROM outbox WHERE id = ANY (:ids)",
        )
        .set("mark.unsent.condition", "true");
    let checked = outbox.run(&["check"]).warns(&["also deletes unsent rows"]);
    outbox.scene.sql(&checked.scripts(": cleanup: ")[0]);
    is_silent(&outbox, "cleanup");
}

#[test]
fn findings_are_laid_out_and_their_statements_work_with_odd_names() {
    let mut outbox = Outbox::new("check")
        .set("table.include.list", "public.odd.*")
        .set("publication.name", "it's; odd")
        .set("publication.autocreate.mode", "disabled");
    outbox
        .scene
        .sql(r#"create table "odd ""; 'x" (like outbox including all)"#);
    let checked = outbox.run(&["check"]).expect(2);
    for line in checked.stdout.lines() {
        let is_finding = ["ok   ", "WARN ", "SKIP ", "FAIL "]
            .iter()
            .any(|mark| line.starts_with(mark));
        assert!(is_finding || line.starts_with("  "), "{line}");
        let is_step = line.starts_with("    ");
        assert!(is_step || line.chars().count() <= 200, "{line}");
        assert!(is_step || !line.contains("CREATE PUBLICATION"), "{line}");
    }
    assert!(!checked.stdout.contains("0 topics"), "{checked:#?}");
    let report = outbox.run(&["check", "--format", "json"]).json();
    for finding in report["checks"].as_array().unwrap() {
        let message = finding["message"].as_str().unwrap();
        assert!(!message.contains('\n'), "{message}");
        for step in finding["steps"].as_array().unwrap() {
            assert!(
                message.contains(step["text"].as_str().unwrap()),
                "{finding}"
            );
        }
    }
    outbox.scene.sql(&checked.scripts("FAIL ")[0]);
    outbox.run(&["check"]).expect(0);
}

#[test]
fn the_steps_of_each_connector_name_its_own_file() {
    let mut outboxes = [
        Outbox::new("check").with_faults(),
        Outbox::new("check").with_faults(),
    ];
    let worker = outboxes[0].worker.clone();
    for outbox in &mut outboxes {
        outbox.worker = worker.clone();
        outbox.connector = outbox.connector.clone().set("offset.gap.strategy", "stop");
        outbox.deliver(1..=1);
        wait_released(outbox);
        let name = &outbox.scene.name;
        let drop_slot = format!("select pg_drop_replication_slot('{name}')");
        outbox.scene.sql(&drop_slot);
    }
    let files = write_files(&worker, &[&outboxes[0].connector, &outboxes[1].connector]);
    let mut arguments = vec!["check"];
    arguments.extend(files.iter().map(String::as_str));
    let findings = run(&arguments).expect(3).findings();
    let own_files = &files[files.len() - 2..];
    for (index, outbox) in outboxes.iter().enumerate() {
        let start = format!("FAIL {}: start-up: ", outbox.connector.name);
        let failure = findings.lines().find(|line| line.starts_with(&start));
        let failure = failure.expect(&findings);
        assert!(failure.contains(&own_files[index]), "{failure}");
        assert!(!failure.contains(&own_files[1 - index]), "{failure}");
    }
}

#[test]
fn a_list_without_a_match_is_shown_with_its_mistake_in_both_modes() {
    const LIST: &str = r#"public."outbox";public.other"#;
    let outbox = Outbox::new("check").set("table.include.list", LIST);
    let changes = crate::changes::connector(&outbox.scene).set("table.include.list", LIST);
    let mistakes = [
        "was read as 1 regular expression",
        "Quotes count",
        "A semicolon counts",
    ];
    for connector in [&outbox.connector, &changes] {
        let checked = run_files(&["check"], &outbox.worker, &[connector]);
        checked.expect(2).says(&mistakes).says(&[LIST]);
        Walpost::start(&outbox.worker, &[connector]).expect_exit(2, &mistakes);
    }
}

#[test]
fn a_command_in_a_notice_is_a_step() {
    let outbox = Outbox::new("check").set("qqq.zzz.unheard.of", "1");
    let validated = outbox.run(&["validate"]).expect(0);
    let step = format!("\n    {} config\n", binary().display());
    assert!(validated.stderr.contains(&step), "{validated:#?}");
    let report = outbox.run(&["validate", "--format", "json"]).json();
    let mut notices = report["notices"].as_array().unwrap().iter();
    let notice = notices.find(|notice| notice["property"] == "qqq.zzz.unheard.of");
    assert_eq!(notice.unwrap()["steps"][0]["text"], step.trim());
}
