//! What makes a read model wrong without an error is a warning in `check`, the log and the status.

use crate::http::verdict::status_with;
use crate::sink::{UNTYPED_EFFECT, UPSERT, Writer, scene, sink};
use crate::support::command::run_files;
use crate::support::{Connector, Postgres, Scene, Walpost, wait};

const AT_RISK: &str = "The read model may be wrong";

fn warnings(scene: &Scene, connector: &Connector) -> String {
    let checked = run_files(&["check"], &scene.worker(), &[connector]).expect(0);
    let report = checked.findings();
    assert!(!report.contains("not checked"), "{report}");
    let is_ours = |line: &&str| line.contains(": records: ") || line.contains(": read model: ");
    Vec::from_iter(report.lines().filter(is_ours)).join("\n")
}

#[track_caller]
fn warns(scene: &Scene, connector: &Connector, text: &str) {
    let found = warnings(scene, connector);
    assert!(found.contains(text), "{found}");
    assert!(!found.contains("PRIVATE"), "{found}");
}

fn wait_status(walpost: &mut Walpost, text: &str) {
    status_with(&format!("127.0.0.1:{}", walpost.port()), text);
}

fn sample_statement() -> String {
    let file = include_str!("../../../connector-configs/read-model.json");
    let file: serde_json::Value = serde_json::from_str(file).unwrap();
    let statement = file["config"]["apply.statement"].as_str().unwrap();
    statement.replace("read_model_loan", "loan")
}

#[test]
fn the_sample_follows_records_without_versions_and_warns_until_they_have_one() {
    const WARNING: &str = "have no header version";
    let mut scene = scene("versions");
    scene.sql("alter table loan add updated_at timestamptz");
    let (writer, sample) = (Writer::new(&scene, 1), sink(&scene, &sample_statement()));
    let mut walpost = Walpost::start(&scene.worker(), &[&sample]).allowing(WARNING);
    let apply = |scene: &mut Scene, status: &str, version| {
        writer.send(
            status,
            "L",
            version,
            &format!(r#"{{"status": "{status}"}}"#),
        );
        writer.flush();
        let applied = format!("select count(*) from loan where status = '{status}'");
        wait::until(status, wait::SOON, || scene.number(&applied) == Some(1));
    };
    apply(&mut scene, "A", 0);
    apply(&mut scene, "B", 0);
    wait_status(&mut walpost, AT_RISK);
    warns(&scene, &sample, "version:header:version");
    let delta = sink(&scene, UNTYPED_EFFECT).set("apply.versions", "delta");
    warns(&scene, &delta, "apply.versions=delta cannot order");

    apply(&mut scene, "C", 3);
    wait_status(&mut walpost, "All is well");
    assert_eq!(warnings(&scene, &sample), "");
    assert_eq!(warnings(&scene, &delta), "");
    // This statement would have stored a NULL that no version exceeds.
    warns(&scene, &sink(&scene, UPSERT), WARNING);
    walpost.stop();
    assert_eq!(walpost.log().matches(WARNING).count(), 1);
}

#[test]
fn a_version_that_never_changes_is_reported_but_a_duplicate_is_not() {
    let scene = scene("constant");
    let (writer, connector) = (Writer::new(&scene, 1), sink(&scene, UPSERT));
    writer.send("A", "L", 1, "1");
    writer.send("A", "L", 1, "1");
    writer.flush();
    assert_eq!(warnings(&scene, &connector), "");
    writer.send("B", "L", 1, "2");
    writer.flush();
    warns(&scene, &connector, "repeat a key's version");
    let tolerant = sink(&scene, &UPSERT.replace(" < ", " <= "));
    assert_eq!(warnings(&scene, &tolerant), "");
}

#[test]
fn check_warns_of_recent_records_that_do_not_fit_also_where_the_sink_would_not_stop() {
    let scene = scene("keys");
    let writer = Writer::new(&scene, 1);
    let tolerant = sink(&scene, UNTYPED_EFFECT).set("errors.tolerance", "all");
    writer.raw(&[], |record| record.key("\"PRIVATE\""));
    warns(&scene, &tolerant, "the key has JsonConverter's quotes");
    writer.raw(&[("version", &b"first"[..])], |record| record);
    let versioned = sink(&scene, "insert into effect (version) values (:version)");
    run_files(&["check"], &scene.worker(), &[&versioned])
        .expect(4)
        .says(&[
            "1 of the latest records",
            "header version is not an integer",
        ]);
}

#[test]
fn an_unlogged_table_is_found_however_the_statement_reaches_it() {
    let mut scene = super::on("unlogged", Postgres::shared_at_least(14));
    scene.sql(
        r#"create schema other; create unlogged table other."Cache" (id text);
           create unlogged table cache (id text); create unlogged table other.effect (id text);
           create table parts (id text) partition by list (id);
           create unlogged table part partition of parts default;
           create view plain as select * from cache;
           create view diverted as select * from cache;
           create function divert() returns trigger language plpgsql set search_path = other
               as $$ begin insert into "Cache" values (new.id); return new; end $$;
           create trigger divert instead of insert on diverted for each row execute function divert();
           create function store(text) returns void begin atomic insert into plain values ($1); end"#,
    );
    for (statement, table) in [
        ("INSERT INTO Cache VALUES (:key)", "cache"),
        (
            r#"update only other."Cache" set id = :key"#,
            r#"other."Cache""#,
        ),
        ("insert into parts values (:key)", "part"),
        ("select store(:key)", "cache"),
        ("insert into diverted values (:key)", r#"other."Cache""#),
    ] {
        let text = format!("unlogged table {table}, and the sink would not");
        warns(&scene, &sink(&scene, statement), &text);
    }
    let reading = sink(&scene, "insert into effect (key) select id from cache");
    assert_eq!(warnings(&scene, &reading), "");
    scene.sql("alter table inbox set unlogged");
    warns(
        &scene,
        &reading,
        "unlogged table inbox, and events could be",
    );
    let caching = sink(&scene, "insert into cache values (:key)");
    assert_eq!(warnings(&scene, &caching), "", "a crash empties both");
}

#[test]
fn a_running_sink_reports_an_unlogged_table_until_it_is_logged() {
    const REMEDY: &str = "ALTER TABLE effect SET LOGGED";
    let mut scene = scene("unlogged");
    scene.sql("alter table effect set unlogged");
    Writer::new(&scene, 1).events(1, 1);
    let connector = sink(&scene, UNTYPED_EFFECT);
    let mut walpost = Walpost::start(&scene.worker(), &[&connector]).allowing(REMEDY);
    walpost.wait_log(REMEDY);
    wait_status(&mut walpost, AT_RISK);
    scene.sql(REMEDY);
    wait_status(&mut walpost, "All is well");
    walpost.stop();
}
