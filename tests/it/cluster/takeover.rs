//! The connectors of a Kafka Connect cluster, run in its workers' place.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::handover::Page;
use crate::publish::restart::{Load, check, wait_delivered};
use crate::sink;
use crate::support::command::{run, run_files};
use crate::support::connect::{self, Connect};
use crate::support::connector::write_files;
use crate::support::manual::{run_arguments, snippet};
use crate::support::{Connector, Scene, Walpost, Worker, cleanup, consumer, random, wait};

/// A worker file as Connect's distributed workers take it.
pub(crate) fn distributed(scene: &Scene) -> Worker {
    let name = &scene.name;
    scene
        .worker()
        .set("config.storage.topic", &format!("{name}-configs"))
        .set("config.storage.replication.factor", "1")
        .set("status.storage.topic", &format!("{name}-status"))
        .set("status.storage.replication.factor", "1")
}

/// The topics of a cluster, written and read as another program would.
struct Topics {
    bootstrap: String,
    name: String,
}

impl Topics {
    fn of(scene: &Scene) -> Self {
        Self {
            bootstrap: scene.kafka.bootstrap(),
            name: scene.name.clone(),
        }
    }

    /// Writes to the config topic.
    fn write<'a>(&self, key: &str, value: impl Into<Option<&'a str>>) {
        consumer::write(
            &self.bootstrap,
            &format!("{}-configs", self.name),
            key,
            value,
        );
    }

    fn put(&self, connector: &Connector) {
        let key = format!("connector-{}", connector.name);
        self.write(&key, connector.record().as_str());
    }

    fn aim(&self, connector: &str, state: &str) {
        let value = json!({ "state": state }).to_string();
        self.write(&format!("target-state-{connector}"), value.as_str());
    }

    /// Says in the name of a worker that it runs the connector.
    fn claim(&self, connector: &str, worker: &str) {
        let topic = format!("{}-status", self.name);
        let said =
            json!({ "state": "RUNNING", "trace": null, "worker_id": worker, "generation": 7 });
        for key in [
            format!("connector-{connector}"),
            format!("task-{connector}-0"),
        ] {
            let key = format!("status-{key}");
            consumer::write(&self.bootstrap, &topic, &key, Some(&*said.to_string()));
        }
    }

    /// What is said last under each key of the status topic.
    fn said(&self) -> BTreeMap<String, Value> {
        let topic = format!("{}-status", self.name);
        let records = consumer::read(&self.bootstrap, &[&topic]);
        let mut said = BTreeMap::new();
        for record in &records {
            let key = record.key_text().to_owned();
            match record.value {
                Some(_) => said.insert(key, record.json()),
                None => said.remove(&key),
            };
        }
        said
    }

    /// Waits until the connector and its task, if it has one, are in these states; gives the task.
    #[track_caller]
    fn wait(&self, connector: &str, state: &str, task: Option<&str>) -> Value {
        let of = |what: &str, rest: &str| format!("status-{what}-{connector}{rest}");
        wait::value(
            &format!("{connector} is {state}, {task:?}"),
            wait::SOON,
            || {
                let said = self.said();
                let found = said.get(&of("task", "-0")).cloned().unwrap_or_default();
                let is = said
                    .get(&of("connector", ""))
                    .is_some_and(|said| said["state"] == state);
                (is && found["state"].as_str() == task).then_some(found)
            },
        )
    }
}

#[test]
fn connectors_come_change_and_go_by_the_records_of_a_cluster() {
    let (mut scene, mut neighbour) = (Scene::new("takeover"), Scene::new("takeover"));
    let (topics, worker) = (Topics::of(&scene), distributed(&scene));
    let name = scene.name.clone();
    let command = snippet("docs/high-availability.md", "walpost run -w");
    let path = worker.write(&cleanup::folder("config"));
    let files = [("connect-distributed.properties", path.to_str().unwrap())];
    let mut walpost = Walpost::start_files(run_arguments(&command, &files), &[])
        .allowing("invalid connector configuration");
    wait::until("the status topic is there", wait::SOON, || {
        let topic = worker.get("status.storage.topic");
        scene.kafka.topics().contains_key(topic)
    });
    let (mut tail, mut others) = (scene.tail("order"), neighbour.tail("order"));
    let connector = scene.connector();
    wait::until("the topic is there", wait::SOON, || {
        scene
            .kafka
            .topics()
            .contains_key(&format!("{name}-configs"))
    });
    topics.put(&connector);
    topics.put(&neighbour.connector());
    let file = connector.clone().named("file").set(
        "connector.class",
        "org.apache.kafka.connect.file.FileStreamSourceConnector",
    );
    topics.put(&file);
    topics.wait(&name, "RUNNING", Some("RUNNING"));
    topics.wait(&neighbour.name, "RUNNING", Some("RUNNING"));
    scene.event("k", 1);
    neighbour.event("k", 1);
    tail.exactly(1);
    others.at_least(1);
    let used = format!("status-topic-{}:connector-{name}", scene.topic("order"));
    wait::until("the topic in use is named", wait::SOON, || {
        topics.said().contains_key(&used)
    });
    let (held, untouched) = (scene.walsender(), neighbour.walsender());
    assert!(held.is_some() && untouched.is_some());

    // The same again changes nothing; anything else starts this one anew, and repeats nothing.
    topics.put(&connector);
    let elsewhere = format!("{name}.elsewhere.${{routedByValue}}");
    let other = connector
        .clone()
        .set("transforms.outbox.route.topic.replacement", &elsewhere);
    topics.put(&other);
    wait::until("it has the slot anew", wait::SOON, || {
        scene.walsender().is_some_and(|holder| Some(holder) != held)
    });
    scene.event("k", 2);
    let mut new = scene.tail("elsewhere.order");
    new.exactly(1);
    tail.exactly(1);

    topics.aim(&name, "PAUSED");
    topics.wait(&name, "PAUSED", Some("PAUSED"));
    assert!(scene.walsender().is_some(), "a paused one keeps its slot");
    scene.event("k", 3);
    // The neighbour's later event is the sentinel.
    neighbour.event("k", 2);
    neighbour.tail("order").exactly(2);
    new.exactly_so_far(1);
    topics.write(
        &format!("target-state-{name}"),
        r#"{"state":"PAUSED","state.v2":"STOPPED"}"#,
    );
    topics.wait(&name, "STOPPED", None);
    assert_eq!(scene.walsender(), None, "a stopped one has let go of it");
    topics.aim(&name, "STARTED");
    topics.wait(&name, "RUNNING", Some("RUNNING"));
    new.exactly(2);

    topics.put(&other.clone().set("plugin.name", "decoderbufs"));
    let task = topics.wait(&name, "RUNNING", Some("FAILED"));
    assert!(
        task["trace"].as_str().unwrap().contains("plugin.name"),
        "{task}"
    );
    for (connector, level) in [(&name, "failed"), (&neighbour.name, "well")] {
        let labels = [("connector", connector.as_str()), ("level", level)];
        wait::until("the owner exports the level", wait::SOON, || {
            walpost.metrics().sum("walpost_status_level", &labels) > 0.0
        });
    }
    let status = walpost.get("/status").json();
    let worst = &status["verdict"]["connectors"][0];
    assert_eq!(worst["problems"][0]["code"], "config_invalid", "{worst}");
    topics.put(&other);
    topics.wait(&name, "RUNNING", Some("RUNNING"));

    assert_eq!(
        neighbour.walsender(),
        untouched,
        "the other one was not touched"
    );
    topics.write(&format!("connector-{}", neighbour.name), None);
    wait::until("nothing is said of it any more", wait::SOON, || {
        !topics
            .said()
            .keys()
            .any(|key| key.contains(&neighbour.name))
    });
    assert_eq!(neighbour.walsender(), None);
    assert!(
        !topics.said().contains_key("status-connector-file"),
        "it is left alone"
    );
    // Java's worker had it, and was killed.
    topics.claim("file", "gone:8083");
    topics.wait("file", "UNASSIGNED", Some("UNASSIGNED"));
    topics.write("logger-cluster-rdkafka", r#"{"level":"ERROR"}"#);
    wait::until("the logger is set", wait::SOON, || {
        walpost.get("/admin/loggers").json()["rdkafka"]["level"] == "ERROR"
    });
    walpost.stop();
    let task = topics.wait(&name, "UNASSIGNED", Some("UNASSIGNED"));
    assert_eq!(task["generation"], 0);
}

#[test]
fn a_check_tells_what_would_become_of_each_connector_of_a_cluster() {
    let mut scene = Scene::new("survey");
    let (topics, worker) = (Topics::of(&scene), distributed(&scene));
    let nothing = run_files(&["check"], &worker, &[]).expect(0);
    nothing.says(&["no Connect worker is in group", "there is no connector yet"]);
    let compact = [("cleanup.policy", "compact")];
    let name = scene.name.clone();
    scene
        .kafka
        .create_topic(&format!("{name}-configs"), 1, &compact);
    // Without effect in a connector, and unknown: neither keeps it from running.
    let connector = scene
        .connector()
        .set("offset.storage.topic", "elsewhere")
        .set("nobody.knows.this", "a=b");
    topics.put(&connector);
    let class = "org.apache.kafka.connect.file.FileStreamSinkConnector";
    topics.put(
        &connector
            .clone()
            .named("file")
            .set("connector.class", class),
    );
    topics.put(&connector.clone().named("raw").without("transforms"));
    scene.create_slot();
    run_files(&["check"], &worker, &[]).expect(0).says(&[
        "cluster: connectors: 1 of 3 would run here",
        &format!("{name}: take-over: would run"),
        &format!("{name}: start-up: would stream from the slot's confirmed LSN"),
        "file: take-over: would be ignored: connector.class",
        "raw: take-over: would be ignored: it has no Event Router",
        "offset.storage.topic: has no effect in a connector of a cluster",
        "nobody.knows.this: ignored",
        "plugin.name: defaults to pgoutput here",
    ]);
    topics.put(&connector.named("broken").set("plugin.name", "decoderbufs"));
    let broken = run_files(&["check"], &worker, &[]).expect(2);
    broken.says(&["FAIL broken: take-over:", "plugin.name"]);

    let files = write_files(&worker, &[]);
    let by_name = |words: &[&str], name: &str| {
        let files = files.iter().map(String::as_str);
        let words: Vec<_> = words.iter().copied().chain(files).chain([name]).collect();
        run(&words)
    };
    let shown = by_name(&["offsets", "show"], &name).expect(0);
    shown.says(&[
        &format!("connector         {name}"),
        "stored position   none",
    ]);
    by_name(&["check"], &name).expect(0).says(&["start-up"]);
    let absent = by_name(&["offsets", "show"], "absent").expect(2);
    absent.says(&["neither a file nor a connector of the worker's cluster"]);
}

/// How often to do what `make torture` repeats: it sets the variable.
pub(crate) fn times(variable: &str, usually: u32) -> u32 {
    let wanted = std::env::var(variable).ok();
    wanted.map_or(usually, |wanted| {
        let wanted = wanted.parse();
        wanted.unwrap_or_else(|_| panic!("{variable} is not a number"))
    })
}

/// From Java's worker to walpost and back, under load; with `kills` neither says goodbye. Further passages
/// draw lots for that.
fn there_and_back(exactly_once: bool, kills: bool) {
    let (mut scene, mut resting) = (Scene::new("both_ways"), Scene::new("both_ways"));
    let mut waiting = Scene::new("both_ways");
    for scene in [&mut scene, &mut resting, &mut waiting] {
        scene.create_slot();
    }
    let name = scene.name.clone();
    let topics = Topics::of(&scene);
    let worker = if exactly_once {
        connect::worker(&scene).set("exactly.once.source.support", "enabled")
    } else {
        connect::worker(&scene)
    };
    let connector = scene.connector().set("plugin.name", "pgoutput");
    let mut java = Connect::start(&worker);
    java.create(&connector);
    java.create(&resting.connector().set("plugin.name", "pgoutput"));
    java.put(&resting.name, "stop");
    java.create(&waiting.connector().set("plugin.name", "pgoutput"));
    java.put(&waiting.name, "pause");
    topics.wait(&resting.name, "STOPPED", None);
    topics.wait(&waiting.name, "PAUSED", Some("PAUSED"));
    let load = Load::with_pauses(&scene, 3, 0.05);
    let mut tail = scene.tail("order");
    let mut flows = || {
        let now = tail.now().len();
        tail.within(now + 100, Duration::from_secs(180));
    };
    flows();
    let folder = cleanup::folder("cluster");
    let file = "connect-distributed.properties";
    std::fs::rename(worker.write(&folder), folder.join(file)).unwrap();
    let page = |address: &str| Page::new("The whole cluster", folder.clone(), address, &name);
    let before = page(&java.address);
    let said = before.run("walpost check");
    for text in [
        "Connect workers are in group",
        "3 of 3 would run here",
        "would be stopped, as it is",
        "would wait as standby",
        "extended.headers.enabled=true",
    ] {
        assert!(said.contains(text), "no {text:?} in {said}");
    }
    if kills {
        java.kill();
    } else {
        java.stop();
    }

    let mut walpost = before.start(&[file]);
    if kills {
        // The group remembers a dead worker for a while.
        walpost.allow("Connect workers run in this cluster");
        walpost.allow("cannot verify that the slot's holder");
    }
    walpost.wait_log("resuming from the stored offset");
    flows();
    topics.wait(&name, "RUNNING", Some("RUNNING"));
    topics.wait(&resting.name, "STOPPED", None);
    let after = page(&format!("http://127.0.0.1:{}", walpost.port()));
    let states = after.run("expand=status");
    let states: Value = serde_json::from_str(&states).unwrap();
    assert_eq!(states[&name]["status"]["tasks"][0]["state"], "RUNNING");
    assert_eq!(resting.walsender(), None);
    wait::until("the paused one leaves its slot free", wait::SOON, || {
        waiting.walsender().is_none()
    });
    waiting.event("k", 1);
    // What changes under the one is valid under the other.
    topics.aim(&resting.name, "STARTED");
    resting.event("k", 1);
    resting.tail("order").at_least(1);
    flows();
    assert_eq!(waiting.walsender(), None);
    assert!(waiting.records("order").is_empty(), "and reads nothing");
    if kills {
        walpost.kill();
    } else {
        walpost.stop();
    }

    let mut java = Connect::start(&worker);
    java.wait_running(&name);
    java.wait_running(&resting.name);
    java.put(&waiting.name, "resume");
    java.wait_running(&waiting.name);
    waiting.tail("order").within(1, Duration::from_secs(180));
    flows();
    let mut killed = kills;
    let mut rng = random::generator(if kills { "killed" } else { "clean" });
    for passage in 2..=times("TAKEOVERS", 1) {
        let kills = [rng.bool(), rng.bool()];
        eprintln!("passage {passage}: killed java, walpost: {kills:?}");
        killed |= kills.contains(&true);
        if kills[0] {
            java.kill();
        } else {
            java.stop();
        }
        let mut walpost = before
            .start(&[file])
            .allowing("Connect workers run in this cluster")
            .allowing("cannot verify that the slot's holder");
        flows();
        if kills[1] {
            walpost.kill();
        } else {
            walpost.stop();
        }
        java = Connect::start(&worker);
        java.wait_running(&name);
        flows();
    }
    resting.event("k", 2);
    resting.tail("order").within(2, Duration::from_secs(180));
    let committed = load.finish();
    wait_delivered(&scene, &committed);
    let records = scene.records("order");
    check(&records, &committed);
    if exactly_once || !killed {
        let ids: HashSet<_> = records.iter().map(|record| record.header("id")).collect();
        assert_eq!(ids.len(), records.len(), "each event once");
    }
    java.kill();
}

#[test]
fn a_cluster_goes_from_java_to_walpost_and_back_under_load() {
    there_and_back(false, false);
}

#[test]
fn a_killed_cluster_goes_on_exactly_once_in_either_direction() {
    there_and_back(true, true);
}

#[test]
fn processes_share_a_cluster_s_connectors_and_take_over_from_one_that_is_killed() {
    let mut scenes: Vec<Scene> = (0..6).map(|_| Scene::new("spread")).collect();
    let (topics, worker) = (Topics::of(&scenes[0]), distributed(&scenes[0]));
    let mut first = Walpost::start(&worker, &[]);
    first.wait_ready();
    let mut second = first.again();
    second.wait_ready();
    let streaming = |walpost: &mut Walpost| {
        let status = walpost.get("/status").json();
        let connectors = status["connectors"].as_array().unwrap().iter();
        connectors
            .filter(|connector| connector["state"] == "streaming")
            .count()
    };
    // One at a time: connectors that start together all go to the process that is ahead at that moment.
    let mut shares = (0, 0);
    for (running, scene) in scenes.iter().enumerate() {
        topics.put(&scene.connector());
        shares = wait::value("it runs somewhere", wait::SOON, || {
            let shares = (streaming(&mut first), streaming(&mut second));
            (shares.0 + shares.1 == running + 1).then_some(shares)
        });
    }
    assert!(shares.0 > 0 && shares.1 > 0, "they share: {shares:?}");
    let mut tails: Vec<_> = scenes.iter().map(|scene| scene.tail("order")).collect();
    first.kill();
    let died = Instant::now();
    for (scene, tail) in scenes.iter_mut().zip(&mut tails) {
        scene.event("k", 1);
        tail.at_least(1);
    }
    eprintln!(
        "the connectors of a killed process went on within {:?}",
        died.elapsed()
    );
    assert_eq!(streaming(&mut second), 6);
    second.stop();
}

#[test]
fn a_sink_is_not_reported_as_running_on_a_killed_worker() {
    let mut scene = sink::scene("killed");
    let (topics, worker) = (Topics::of(&scene), distributed(&scene));
    let writer = sink::Writer::new(&scene, 2);
    let connector = sink::sink(&scene, sink::EFFECT)
        .set("connector.class", "walpost.Sink")
        .set("consumer.override.session.timeout.ms", "6000")
        .set("consumer.override.heartbeat.interval.ms", "500");
    let mut first = Walpost::start(&worker, &[]);
    first.wait_ready();
    topics.put(&connector);
    writer.events(1, 10);
    sink::expect_effects(&mut scene, 10);
    let reported_on = |walpost: &mut Walpost| {
        let port = format!(":{}", walpost.port());
        wait::until("the task is reported on this worker", wait::SOON, || {
            let task = topics.wait(&connector.name, "RUNNING", Some("RUNNING"));
            task["worker_id"].as_str().unwrap().ends_with(&port)
        });
    };
    reported_on(&mut first);
    let mut second = first.again();
    second.wait_ready();
    first.kill();
    reported_on(&mut second);
    second.stop();
}
