//! `monitoring/` against a walpost that runs, and what boards made for others ask for.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::{Value, json};

use crate::reconcile::reconciliation;
use crate::sink::{UNTYPED_EFFECT, VIEW, sink};
use crate::sql::file;
use crate::support::plain::plain;
use crate::support::prometheus::{Prometheus, program};
use crate::support::{Connector, Kafka, Postgres, Relay, Scene, Walpost, http, wait};

fn published(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("monitoring")
        .join(name)
}

/// Runs `promtool` and expects it to be content.
#[track_caller]
fn promtool(arguments: &[&str], input: Stdio) {
    let output = plain(program("promtool"))
        .args(arguments)
        .stdin(input)
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(output.status.success(), "promtool {arguments:?}: {said}");
}

/// The value of the dashboard's variable.
fn process_labels() -> String {
    let dashboard = fs::read_to_string(published("grafana.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let mut variables = dashboard["templating"]["list"].as_array().unwrap().iter();
    let variable = variables.find(|variable| variable["name"] == "process_labels");
    variable.unwrap()["query"].as_str().unwrap().to_owned()
}

#[test]
fn alerts_fire_when_they_should_and_only_then() {
    let rules = fs::read_to_string(published("alerts.yaml")).unwrap();
    let whole_lists = rules.matches(&process_labels()).count();
    assert_eq!(rules.matches("(instance, ").count(), whole_lists);
    let tests = published("alerts_test.yaml");
    promtool(&["test", "rules", tests.to_str().unwrap()], Stdio::null());
}

#[test]
fn the_dashboard_counts_a_connector_whose_process_has_ended_as_inactive() {
    let dashboard = fs::read_to_string(published("grafana.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let case = |title: &str, time: &str, samples: &[(&str, u8)]| {
        let mut panels = dashboard["panels"].as_array().unwrap().iter();
        let panel = panels.find(|panel| panel["title"] == title).unwrap();
        let samples: Vec<_> = (samples
            .iter()
            .map(|(labels, value)| json!({"labels": labels, "value": value})))
        .collect();
        json!({"expr": filled_in(&panel["targets"][0], "5m"), "eval_time": time, "exp_samples": samples})
    };
    let series = |env: &str, pod: &str, state: &str, values: &str| {
        let process = format!(r#"env="{env}",instance="{pod}",pod="{pod}""#);
        let series = format!(r#"walpost_state{{{process},connector="shop",state="{state}"}}"#);
        json!({"series": series, "values": values})
    };
    let rows = [
        (r#"{connector="shop",env="prod"}"#, 1),
        (r#"{connector="shop",env="staging"}"#, 0),
    ];
    let tests = json!({"tests": [{
        "interval": "1m",
        "input_series": [
            series("staging", "active", "streaming", "1x60"),
            series("staging", "active", "stopped", "0x60"),
            series("staging", "standby", "streaming", "0x60"),
            series("staging", "standby", "stopped", "0x60"),
            series("prod", "ended", "streaming", "1x10 stale"),
            series("prod", "ended", "stopped", "0x10 stale"),
            {"series": r#"walpost:connector_target_down{connector="shop",env="prod"}"#, "values": "_x11 1x200"},
        ],
        "promql_expr_test": [
            case("Inactive", "10m", &[("{}", 0)]),
            case("Inactive", "12m", &[("{}", 1)]),
            case("Connectors", "60m", &[("{}", 2)]),
            case("Active", "60m", &[("{}", 1)]),
            case("Connectors, worst first", "60m", &rows),
            case("Inactive", "70m", &[("{}", 2)]),
            case("Active", "70m", &[("{}", 0)]),
            case("Connectors, worst first", "200m", &rows[..1]),
        ],
    }]});
    let file = crate::support::cleanup::folder("dashboard").join("test.yaml");
    fs::write(&file, tests.to_string()).unwrap();
    promtool(&["test", "rules", file.to_str().unwrap()], Stdio::null());
}

#[test]
fn the_dashboard_counts_an_event_once_and_explains_each_empty_panel() {
    let dashboard = fs::read_to_string(published("grafana.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = panels(&dashboard);
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let defaults = &panel["fieldConfig"]["defaults"];
        assert!(defaults["noValue"].is_string(), "{}", panel["title"]);
        assert!(
            defaults["custom"]["stacking"].is_null(),
            "{}",
            panel["title"]
        );
    }
    let case = |title: &str, target: usize, samples: Value| {
        let panel = panels.iter().find(|panel| panel["title"] == title).unwrap();
        let query = filled_in(&panel["targets"][target], "5m");
        json!({"expr": format!("round({query})"), "eval_time": "10m", "exp_samples": samples})
    };
    let tests = json!({"tests": [{
        "interval": "1m",
        "input_series": [
            {"series": r#"walpost_events_total{connector="source",topic="t"}"#, "values": "0+120x10"},
            {"series": r#"walpost_events_total{connector="sink",topic="t"}"#, "values": "0+60x10"},
            {"series": r#"walpost_duplicate_events_total{connector="sink"}"#, "values": "0x10"},
        ],
        "promql_expr_test": [
            case("Events", 0, json!([{"labels": "{}", "value": 2}])),
            case("Events", 1, json!([{"labels": "{}", "value": 1}])),
            case("Events by topic", 0, json!([
                {"labels": r#"{connector="source",topic="t"}"#, "value": 2},
                {"labels": r#"{connector="sink",topic="t"}"#, "value": 1},
            ])),
        ],
    }]});
    let file = crate::support::cleanup::folder("dashboard").join("test.yaml");
    fs::write(&file, tests.to_string()).unwrap();
    promtool(&["test", "rules", file.to_str().unwrap()], Stdio::null());
}

/// A source of change events, and the relay that keeps its incremental initial snapshot unfinished.
fn loading_source(scene: &mut Scene) -> (Connector, Relay) {
    scene.sql(crate::changes::ORDERS);
    scene.sql("insert into orders values (1, 'the stalling row'); analyze orders");
    let name = format!("{}_changes", scene.name);
    scene
        .kafka
        .create_topic(&format!("{name}.public.orders"), 1, &[]);
    let relay = Relay::to(scene.postgres.port());
    relay.go_silent_at(&["the stalling row"]);
    let connector = crate::changes::connector(scene)
        .named(&name)
        .set("slot.name", &name)
        .set("publication.name", &name)
        .set("topic.prefix", &name)
        .set("database.port", &relay.port().to_string())
        .set("snapshot.method", "incremental");
    (connector, relay)
}

/// A source, a sink of its events, a comparison, a source that fails, one that marks rows, and one
/// of change events.
struct Everything {
    scene: Scene,
    walpost: Walpost,
    _relay: Relay,
}

impl Everything {
    fn start() -> Self {
        let postgres = Postgres::private(&[("max_slot_wal_keep_size", "10GB")]);
        let mut scene = Scene::on("monitoring", postgres, Kafka::shared());
        for name in ["inbox.sql", "reconcile.sql"] {
            scene.sql(&file(name));
        }
        scene.sql(VIEW);
        scene.sql("create table bulk (note text); create table loans (id text, status text)");
        scene.events("early", "k", 1, 3);
        let source = scene.connector().set("errors.tolerance", "all").set(
            "errors.deadletterqueue.topic.name",
            &format!("{}.dead", scene.name),
        );
        let source = source.set("verify.interval.ms", "500");
        scene.sql("create table polled (like outbox including all)");
        scene.sql("alter table polled add if not exists created_at timestamptz; create index on polled (created_at)");
        let marking = scene
            .connector()
            .named(&format!("{}-marking", scene.name))
            .set("slot.name", &format!("{}_marking", scene.name))
            .set("publication.name", "marking")
            .set("topic.prefix", "marking")
            .set("table.include.list", "public.polled")
            .set("mark.unsent.condition", "true")
            .set(
                "mark.sent.statement",
                "DELETE FROM polled WHERE id = ANY (:ids)",
            );
        let compare = reconciliation(
            &scene,
            "SELECT id AS key, NULL AS version, status AS state FROM loans",
        )
        .named(&format!("{}-compare", scene.name))
        .set("reconcile.interval.ms", "200")
        .set(
            "reconcile.log",
            "SELECT DISTINCT aggregateid AS key, payload->>'status' AS state FROM outbox \
                 WHERE aggregatetype = 'loan'",
        );
        let failing = scene
            .connector()
            .named(&format!("{}-failing", scene.name))
            .set("slot.name", &format!("{}_failing", scene.name))
            .set("topic.prefix", "failing")
            .set("table.include.list", "public.nowhere");
        scene.kafka.create_topic(&scene.topic("loan"), 1, &[]);
        let (loading, relay) = loading_source(&mut scene);
        let files: [&Connector; 6] = [
            &source,
            &sink(&scene, UNTYPED_EFFECT),
            &compare,
            &failing,
            &marking,
            &loading,
        ];
        // A pause during the slot's creation makes it wait in the snapshot. An earlier pause would cancel the start.
        scene.sql("begin; select txid_current()");
        let mut walpost = Walpost::start(&scene.worker(), &files).allowing_any_warning();
        walpost.wait_log(&format!(r#"slot \"{}\" is not created yet"#, scene.name));
        let mut all = Self {
            scene,
            walpost,
            _relay: relay,
        };
        all.direct("pause");
        all.scene.sql("commit");
        all
    }

    /// Tells the source something.
    fn direct(&mut self, action: &str) {
        let path = format!("/connectors/{}/{action}", self.scene.name);
        let answer = http::send(self.walpost.port(), "PUT", &path, &[], "").unwrap();
        assert_eq!(answer.status, 202, "{answer:?}");
    }

    /// Lets the snapshot go on, and does what leaves a trace in every metric.
    fn happen(&mut self, prometheus: &Prometheus) {
        wait::until("the snapshot is seen", wait::SOON, || {
            !prometheus
                .ever("debezium_metrics_SnapshotRunning == 1")
                .is_empty()
        });
        self.direct("resume");
        wait::until("the source streams", wait::SOON, || {
            self.walpost.get("/status").json()["connectors"][0]["state"] == "streaming"
        });
        let scene = &mut self.scene;
        scene.sql(
            "insert into loans values ('L1', 'ON_LOAN');
             insert into outbox (aggregatetype, aggregateid, type, payload)
             values ('loan', 'L2', 'T', '{\"status\": \"ON_LOAN\"}'), ('not a topic', 'L3', 'T', '{}')",
        );
        scene.sql("update outbox set type = 'U'");
        wait::until("an event took effect", wait::SOON, || {
            scene.number("select count(*) from effect") == Some(1)
        });
    }

    /// Has the slot hold back more and more.
    fn hold_back(&mut self, prometheus: &Prometheus) {
        self.direct("pause");
        wait::until("the time to the limit is known", wait::SOON, || {
            self.scene
                .sql("insert into bulk select repeat('x', 100) from generate_series(1, 1000)");
            !prometheus.ever("walpost_slot_seconds_to_limit").is_empty()
        });
    }
}

/// Includes the panels of collapsed rows, which contain them.
fn panels(board: &Value) -> Vec<&Value> {
    let mut found = Vec::new();
    for panel in board["panels"].as_array().unwrap() {
        found.push(panel);
        found.extend(panel["panels"].as_array().into_iter().flatten());
    }
    found
}

/// The query of a panel's `target`, with the variables filled in.
fn filled_in(target: &Value, rate_interval: &str) -> String {
    let query = target["expr"]
        .as_str()
        .unwrap()
        .replace("$__rate_interval", rate_interval)
        .replace("$process_labels", &process_labels())
        .replace("$connector", ".+");
    assert!(!query.contains('$'), "{query}");
    query
}

fn queries(board: &Value) -> BTreeSet<String> {
    panels(board)
        .into_iter()
        .flat_map(|panel| panel["targets"].as_array().into_iter().flatten())
        .map(|target| filled_in(target, "5s"))
        .collect()
}

/// The selectors of a query: a metric's name, and its labels if it has any.
fn selectors(query: &str) -> Vec<String> {
    let starts = query
        .match_indices("walpost_")
        .map(|(start, _)| &query[start..]);
    let selectors = starts.map(|rest| {
        let name = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let name = name.unwrap_or(rest.len());
        let labels = rest[name..]
            .starts_with('{')
            .then(|| rest.find('}'))
            .flatten();
        rest[..labels.map_or(name, |end| end + 1)].to_owned()
    });
    selectors.collect()
}

#[test]
fn every_query_of_board_and_rules_finds_what_it_asks_for() {
    let mut all = Everything::start();
    let prometheus = Prometheus::scraping(all.walpost.port(), &published("alerts.yaml"));
    all.happen(&prometheus);
    all.hold_back(&prometheus);

    let board = fs::read_to_string(published("grafana.json")).unwrap();
    let board: Value = serde_json::from_str(&board).unwrap();
    let mut wanted = queries(&board);
    assert!(wanted.len() > 25, "the board has its queries");

    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/alerts.md");
    let page = fs::read_to_string(page).unwrap();
    let mut rules = prometheus.rules();
    for rule in &rules {
        assert_eq!(rule["health"], "ok", "{rule}");
    }
    rules.retain(|rule| rule["type"] == "alerting");
    for rule in &rules {
        let name = rule["name"].as_str().unwrap();
        let base = match env!("CARGO_PKG_REPOSITORY") {
            "" => String::new(),
            repository => format!("{repository}/blob/main/"),
        };
        let paragraph = format!("{base}docs/alerts.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook_url"], paragraph, "{name}");
        assert!(
            page.contains(&format!("\n### {name}\n")),
            "{name} has no paragraph"
        );
        let inputs = selectors(rule["query"].as_str().unwrap());
        assert!(!inputs.is_empty(), "{rule}");
        wanted.extend(inputs);
    }
    assert_eq!(
        page.matches("\n### Walpost").count(),
        rules.len(),
        "each paragraph has a rule"
    );

    wanted.extend(
        [
            "Connected",
            "MilliSecondsBehindSource",
            "MilliSecondsSinceLastEvent",
        ]
        .map(|name| format!(r#"debezium_metrics_{name}{{plugin="postgres",context="streaming"}}"#)),
    );
    let source = &all.scene.name;
    wanted.extend([
        format!(r#"walpost_status_level{{connector="{source}-failing",level="failed"}} == 1"#),
        format!(r#"walpost_status_level{{connector="{source}-view",level="well"}} == 1"#),
        format!(r#"debezium_metrics_SnapshotRunning{{name="{source}",context="snapshot"}} == 1"#),
        format!(r#"debezium_metrics_SnapshotCompleted{{name="{source}",context="snapshot"}} == 1"#),
        format!(r#"debezium_metrics_TotalNumberOfEventsSeen{{name="{source}",context="snapshot"}} == 3"#),
        format!(r#"kafka_connect_connector_status{{connector="{source}",status="paused"}} == 1"#),
        format!(r#"kafka_connect_connector_task_status{{connector="{source}-failing",task="0",status="failed"}} == 1"#),
        format!(r#"kafka_connect_worker_connector_failed_task_count{{connector="{source}-failing"}} == 1"#),
        format!(r#"kafka_connect_worker_connector_failed_task_count{{connector="{source}-view"}} == 0"#),
    ]);
    for query in wanted {
        wait::until(&format!("a series for {query}"), wait::SOON, || {
            !prometheus.ever(&query).is_empty()
        });
    }
    assert!(
        !prometheus.log().contains("level=error"),
        "{}",
        prometheus.log()
    );
}

#[test]
fn names_are_as_prometheus_wants_them_and_those_of_others_can_be_turned_off() {
    let scene = Scene::new("monitoring");
    let worker = scene.worker().set("metrics.compatibility", "false");
    let mut walpost = Walpost::start(&worker, &[&scene.connector()]);
    walpost.wait_streaming();
    let page = walpost.get("/metrics").body;
    assert!(page.contains("walpost_delivery_seconds_bucket"), "{page}");
    for other in ["debezium_", "kafka_connect_"] {
        assert!(!page.contains(other), "{page}");
    }
    let written = crate::support::cleanup::folder("metrics").join("page");
    fs::write(&written, page).unwrap();
    promtool(
        &["check", "metrics"],
        fs::File::open(&written).unwrap().into(),
    );
}
