//! A worker and its tasks report that they are ready only once they are.

use serde_json::Value;

use crate::changes;
use crate::http::rest::send;
use crate::support::command::run;
use crate::support::consumer::numbers;
use crate::support::postgres::Shutdown;
use crate::support::{Kafka, Postgres, Scene, Walpost, connect, http, kafka, wait};

const BLOCKED: &str = "is not created yet";

fn task_state(walpost: &mut Walpost, name: &str) -> Value {
    walpost.get(&format!("/connectors/{name}/status")).json()["tasks"][0]["state"].clone()
}

#[track_caller]
fn wait_task(walpost: &mut Walpost, name: &str, state: &str) {
    wait::until(state, wait::SOON, || task_state(walpost, name) == state);
}

#[track_caller]
fn assert_starting(walpost: &mut Walpost, name: &str) {
    assert_ne!(walpost.get("/status").json()["verdict"]["level"], "well");
    assert_ne!(task_state(walpost, name), "RUNNING");
}

/// An open transaction blocks the slots of a whole server, so these tests do not share one.
fn private_scene() -> Scene {
    Scene::on("running", Postgres::private(&[]), Kafka::shared())
}

#[test]
fn neither_a_task_nor_its_standby_runs_before_the_slot_is_consistent() {
    let mut scene = private_scene();
    let name = scene.name.clone();
    let mut open = scene.connect();
    open.batch_execute("begin; select txid_current()").unwrap();
    let mut first = scene.spawn();
    first.wait_log(BLOCKED);
    for (action, state) in [("pause", "PAUSED"), ("resume", "UNASSIGNED")] {
        send(
            &mut first,
            "PUT",
            &format!("/connectors/{name}/{action}"),
            "",
        );
        assert_eq!(task_state(&mut first, &name), state);
    }
    let mut second = scene.spawn();
    second.wait_log("another instance is setting up the slot");
    for walpost in [&mut first, &mut second] {
        assert_starting(walpost, &name);
        assert_eq!(walpost.get("/health/ready").status, 503);
        let status = walpost.get("/status").body;
        assert!(!status.contains("Nothing is lost"), "{status}");
        let metrics = walpost.metrics();
        let mut lines = metrics.text().lines();
        let task = lines.find(|line| line.starts_with("kafka_connect_connector_task_status"));
        assert!(task.unwrap().contains(r#"status="unassigned""#), "{task:?}");
    }
    assert!(first.get("/status").body.contains("captures no change"));

    open.batch_execute("commit").unwrap();
    wait_task(&mut second, &name, "RUNNING");
    scene.event("a", 1);
    scene.sql("delete from outbox");
    assert_eq!(numbers(scene.tail("order").exactly(1)), [1]);
    second.stop();

    // The slot keeps capturing while the connector cannot reach it.
    first.allow_any_warning();
    scene.postgres.stop(Shutdown::Fast);
    first.wait_log("interrupted");
    assert_eq!(task_state(&mut first, &name), "RUNNING");
    send(
        &mut first,
        "POST",
        &format!("/connectors/{name}/restart"),
        "",
    );
    assert_starting(&mut first, &name);
    first.stop();
}

#[test]
fn a_cluster_reports_running_only_for_the_slot_of_the_current_configuration() {
    let mut scene = private_scene();
    let name = scene.name.clone();
    let mut workers = [(); 2].map(|()| {
        let mut walpost = Walpost::start(&connect::worker_topics(&scene), &[]);
        walpost.wait_ready();
        walpost
    });
    // Records of different keys have an order only within a partition.
    let topic = changes::topic(&scene, "other");
    scene.kafka.create_topic(&topic, 1, &[]);
    // The snapshot lasts until this lock is released.
    scene.sql("insert into other default values; select pg_advisory_lock(1)");
    let connector = changes::connector(&scene)
        .set("table.include.list", "public.other")
        .set("snapshot.select.statement.overrides", "public.other")
        .set(
            "snapshot.select.statement.overrides.public.other",
            "select * from other where pg_advisory_xact_lock_shared(1)::text = ''",
        );
    let mut open = scene.connect();
    open.batch_execute("begin; select txid_current()").unwrap();
    let created = send(&mut workers[0], "POST", "/connectors", &connector.json());
    assert_eq!(created.status, 201, "{}", created.body);
    assert_starting(&mut workers[0], &name);
    wait::until(BLOCKED, wait::SOON, || {
        workers.iter().any(|it| it.log().contains(BLOCKED))
    });
    for walpost in &mut workers {
        wait_task(walpost, &name, "UNASSIGNED");
        assert_starting(walpost, &name);
    }

    open.batch_execute("commit").unwrap();
    for walpost in &mut workers {
        wait_task(walpost, &name, "RUNNING");
    }
    scene.sql("insert into other default values; select pg_advisory_unlock(1)");
    let mut tail = changes::tail(&scene, "other");
    assert_eq!(changes::summary(tail.exactly(2)), "r1 c2");

    open.batch_execute("begin; select txid_current()").unwrap();
    let moved = format!(r#"{{"slot.name": "moved", "topic.prefix": "{name}_moved"}}"#);
    let path = format!("/connectors/{name}/config");
    assert_eq!(send(&mut workers[0], "PATCH", &path, &moved).status, 200);
    assert_starting(&mut workers[0], &name);
    workers.iter_mut().for_each(Walpost::stop);
}

#[test]
fn a_worker_holds_a_registration_until_kafka_starts_and_reports_a_wipe() {
    let kafka = Kafka::start(&kafka::Options::default());
    let scene = Scene::on("early", Postgres::shared(), kafka);
    scene.kafka.kill_node(0);
    let mut walpost = Walpost::start(&connect::worker_topics(&scene), &[]).allowing_any_warning();
    let url = format!("http://127.0.0.1:{}", walpost.port());
    let body = scene.connector().json();
    let request = http::agent(std::time::Duration::from_secs(100))
        .post(format!("{url}/connectors"))
        .content_type("application/json");
    std::thread::scope(|scope| {
        let registration = scope.spawn(|| request.send(&body).unwrap().status().as_u16());
        for (path, status) in [("/", 200), ("/health/live", 200), ("/health", 503)] {
            assert_eq!(walpost.get(path).status, status, "{path}");
        }
        scene.kafka.start_node(0);
        assert_eq!(registration.join().unwrap(), 201);
    });
    assert_eq!(walpost.get("/health").status, 200);
    wait_task(&mut walpost, &scene.name, "RUNNING");
    assert!(!walpost.log().contains("config_lost"));

    scene.kafka.wipe();
    walpost.wait_code("config_lost");
    let lost = "configuration is lost";
    run(&["status", &url])
        .expect(3)
        .says(&[lost, "register the connectors again"]);
    let pause = format!("/connectors/{}/pause", scene.name);
    for (method, path, body) in [("POST", "/connectors", &*body), ("PUT", &pause, "")] {
        let answer = send(&mut walpost, method, path, body);
        assert!(
            answer.status == 500 && answer.body.contains(lost),
            "{answer:?}"
        );
    }
    let saved = send(&mut walpost, "GET", "/connectors?expand=info", "").json();
    assert_eq!(saved[&scene.name]["info"]["config"]["name"], scene.name);
    walpost.kill();
}

#[test]
fn a_connector_without_a_status_record_is_unassigned() {
    let scene = Scene::new("unassigned");
    let worker = connect::worker_topics(&scene);
    // The worker cannot publish any status, because each record exceeds this limit.
    let limits = [("cleanup.policy", "compact"), ("max.message.bytes", "100")];
    let topic = worker.get("status.storage.topic");
    scene.kafka.create_topic(topic, 1, &limits);
    let mut walpost = Walpost::start(&worker, &[]).allowing_any_warning();
    let name = &scene.name;
    let path = format!("/connectors/{name}/status");
    let created = send(
        &mut walpost,
        "POST",
        "/connectors",
        &scene.connector().json(),
    );
    assert_eq!(created.status, 201, "{}", created.body);

    let status = walpost.get(&path);
    assert_eq!(status.status, 200, "{}", status.body);
    assert_eq!(status.json()["connector"]["state"], "UNASSIGNED");
    assert_eq!(task_state(&mut walpost, name), "UNASSIGNED");
    let listed = walpost.get("/connectors?expand=status").json();
    assert_eq!(listed[name]["status"], status.json());
    assert_starting(&mut walpost, name);
    assert_eq!(walpost.get("/connectors/nobody/status").status, 404);
    walpost.kill();
}
