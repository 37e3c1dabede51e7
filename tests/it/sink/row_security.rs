//! A read model with row-level security, under which an update could change nothing without an error.

use crate::sink::{INBOX_EVENTS, Writer, scene, sink, through};
use crate::support::command::{run_files, script_in};
use crate::support::pgbouncer::PgBouncer;
use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Scene, Walpost, wait};

const CODE: &str = "row_security_hides_rows";
const NAMED: &str = "row-level security applies to table public.loan (policy tenant)";
const UPDATE: &str = "update loan set status = :payload->>'status' where loan_id = :key";
const SECURE: &str = "alter table loan enable row level security;
    create policy tenant on loan using (loan_id = current_setting('app.loan', true))";

/// Creates the loan `L`, and a role that does not own it. Returns the role.
fn with_role(scene: &mut Scene) -> String {
    let role = scene.name.clone();
    scene.sql(&format!(
        "create role {role} login password '{PASSWORD}';
         grant all on all tables in schema public to {role};
         insert into loan (loan_id) values ('L')"
    ));
    role
}

fn send(writer: &Writer, status: &str) {
    writer.send(status, "L", 0, &format!(r#"{{"status": "{status}"}}"#));
    writer.flush();
}

#[track_caller]
fn expect_status(scene: &mut Scene, status: &str) {
    let sql = format!("select count(*) from loan where status = '{status}'");
    wait::until(status, wait::SOON, || scene.number(&sql) == Some(1));
}

#[test]
fn a_new_policy_makes_the_sink_wait_until_its_step_is_taken() {
    let mut scene = scene("policy");
    let role = with_role(&mut scene);
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    let connector = sink(&scene, UPDATE)
        .set("connection.username", &role)
        .set("errors.tolerance", "all")
        .set("errors.retry.delay.max.ms", "200");
    let mut walpost = Walpost::start(&worker, &[&connector]).allowing_codes(&[CODE]);
    send(&writer, "PAID");
    expect_status(&mut scene, "PAID");
    scene.sql(SECURE);
    send(&writer, "SHIPPED");
    let logged = walpost.wait_code(CODE);
    assert!(logged.contains(NAMED), "{logged}");
    let refused = run_files(&["check"], &worker, &[&connector])
        .expect(2)
        .says(&[NAMED, "row_security=on"]);
    assert!(!refused.text().to_lowercase().contains("grant"));
    scene.sql(
        "create function ship(text) returns void language plpgsql
         as 'begin update loan set status = $1; end'",
    );
    let calling = connector
        .clone()
        .set("apply.statement", "select ship(:payload->>'status')");
    run_files(&["check"], &worker, &[&calling]).says(&["the sink would wait", NAMED]);

    let remedy = wait::value("the status has the remedy", wait::SOON, || {
        let status = walpost.get("/status").json();
        let problems = status["verdict"]["connectors"][0]["problems"].as_array()?;
        let problem = problems.iter().find(|problem| problem["code"] == CODE)?;
        problem["next_step"].as_str().map(script_in)
    });
    assert_eq!(scene.number(INBOX_EVENTS), Some(1));
    scene.sql(&remedy);
    expect_status(&mut scene, "SHIPPED");
    walpost.stop();
}

#[test]
fn through_a_pooler_only_the_url_accepts_a_policy() {
    let mut scene = scene("policy");
    let role = with_role(&mut scene);
    scene.sql(SECURE);
    let pooler = PgBouncer::start(
        &scene.postgres,
        "pool_mode = transaction\ndefault_pool_size = 1",
    );
    let (writer, worker) = (Writer::new(&scene, 1), scene.worker());
    // The pooler knows only the superuser.
    let pooled = through(&scene, pooler.port, UPDATE);
    let url = format!(
        "{}?options=-c%20role={role}%20-c%20app.loan=L",
        pooled.get("connection.url")
    );
    send(&writer, "PAID");
    let waiting = pooled.clone().set("connection.url", &url);
    let mut walpost = Walpost::start(&worker, &[&waiting]).allowing_codes(&[CODE]);
    let logged = walpost.wait_code(CODE);
    assert!(logged.contains(NAMED), "{logged}");
    walpost.stop();
    assert_eq!(scene.number(INBOX_EVENTS), Some(0));

    let neighbour = format!(
        "postgresql://{USER}:{PASSWORD}@127.0.0.1:{}/{}",
        pooler.port, scene.name
    );
    let mut neighbour = postgres::Client::connect(&neighbour, postgres::NoTls).unwrap();
    neighbour
        .batch_execute("do $$ begin assert current_setting('row_security') = 'on'; end $$")
        .unwrap();

    let accepting = pooled.set("connection.url", &format!("{url}%20-c%20row_security=on"));
    let mut walpost = Walpost::start(&worker, &[&accepting]);
    expect_status(&mut scene, "PAID");
    walpost.stop();
}
