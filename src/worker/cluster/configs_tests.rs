use super::*;

/// Applies pairs of key and value to an empty config topic. An empty value is a tombstone.
fn read(records: &[(&str, &str)]) -> Configs {
    let mut configs = Configs::default();
    for (key, value) in records {
        configs.apply(
            key,
            Some(value.as_bytes()).filter(|value| !value.is_empty()),
        );
    }
    configs
}

/// Applies `records` to `configs`, and returns their keys.
fn write(configs: &mut Configs, records: Vec<Record>) -> Vec<String> {
    let mut keys = Vec::new();
    for Record { key, value } in records {
        let value = value.map(|value| value.to_string());
        configs.apply(&key, value.as_ref().map(String::as_bytes));
        keys.push(key);
    }
    keys
}

fn outbox(more: &[(&str, &str)]) -> Properties {
    let router = "io.debezium.transforms.outbox.EventRouter";
    let pairs = [
        (
            "connector.class",
            "io.debezium.connector.postgresql.PostgresConnector",
        ),
        ("transforms", "outbox"),
        ("transforms.outbox.type", router),
    ];
    let pairs = pairs.iter().chain(more);
    Properties(
        pairs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
    )
}

#[test]
fn the_records_of_a_java_worker_add_up_to_connectors() {
    let configs = read(&[
        (
            "session-key",
            r#"{"key":"a","algorithm":"HmacSHA256","creation-timestamp":1}"#,
        ),
        (
            "target-state-a-1",
            r#"{"state":"PAUSED","state.v2":"STOPPED"}"#,
        ),
        (
            "connector-a-1",
            r#"{"properties":{"tasks.max":1,"x":null,"name":"a-1"}}"#,
        ),
        ("task-a-1-0", r#"{"properties":{"name":"a-1"}}"#),
        ("tasks-fencing-a-1", r#"{"task-count":1}"#),
        ("connector-b", r#"{"properties":{"name":"b"}}"#),
        ("task-b-0", r#"{"properties":{"n":"0"}}"#),
        ("task-b-1", r#"{"properties":{"n":"1"}}"#),
        ("commit-b", r#"{"tasks":2}"#),
        ("logger-cluster-io.debezium", r#"{"level":"INFO"}"#),
        // A commit whose connector is gone, or has moved behind it.
        ("commit-c", r#"{"tasks":1}"#),
        ("connector-c", r#"{"properties":{"name":"c"}}"#),
        ("target-state-c", r#"{"state":"PAUSED"}"#),
        ("connector-d", r#"{"properties":{"name":"d"}}"#),
        ("connector-d", ""),
        (
            "restart-connector-b",
            r#"{"include-tasks":true,"only-failed":true}"#,
        ),
        ("connector-e", "no JSON"),
    ]);
    let found: Vec<_> = configs
        .iter()
        .map(|(name, entry)| (name, entry.target, entry.tasks.len()))
        .collect();
    let expected = [
        ("a-1", Target::Stopped, 0),
        ("b", Target::Running, 2),
        ("c", Target::Paused, 0),
    ];
    assert_eq!(found, expected);
    let tasks = &configs.get("a-1").unwrap().properties.0["tasks.max"];
    assert_eq!(tasks, "1", "as a text");
    assert!(configs.get("b").unwrap().restart.unwrap().only_failed);
}

#[test]
fn each_act_writes_what_the_leader_of_a_cluster_would() {
    let mut configs = Configs::default();
    let one = outbox(&[("a", "1")]);
    let two = outbox(&[("a", "2")]);
    let records = configs.configure("o", &one, None);
    let class = records[1].value.as_ref().unwrap()["properties"]["task.class"].clone();
    assert_eq!(
        class,
        "io.debezium.connector.postgresql.PostgresConnectorTask"
    );
    assert_eq!(
        write(&mut configs, records),
        ["connector-o", "task-o-0", "commit-o"]
    );
    let mut act = |records: fn(&Configs, &Properties) -> Vec<Record>, properties: &Properties| {
        let records = records(&configs, properties);
        write(&mut configs, records)
    };
    let configure = |configs: &Configs, to: &Properties| configs.configure("o", to, None);
    assert_eq!(act(configure, &one), ["connector-o"], "unchanged");
    assert_eq!(
        act(configure, &two),
        ["connector-o", "task-o-0", "commit-o"]
    );
    let pause = |configs: &Configs, _: &Properties| configs.aim("o", Target::Paused);
    let start = |configs: &Configs, _: &Properties| configs.aim("o", Target::Running);
    let stop = |configs: &Configs, _: &Properties| configs.aim("o", Target::Stopped);
    assert_eq!(act(pause, &two), ["target-state-o"]);
    assert_eq!(act(start, &two), ["target-state-o"]);
    assert_eq!(act(pause, &two), ["target-state-o"]);
    assert_eq!(act(configure, &one), ["connector-o"], "it is paused");
    assert_eq!(act(start, &one), ["target-state-o", "task-o-0", "commit-o"]);
    assert_eq!(act(stop, &one), ["commit-o", "target-state-o"]);
    assert_eq!(act(start, &one), ["target-state-o", "task-o-0", "commit-o"]);
    let delete = |_: &Configs, _: &Properties| Configs::delete("o");
    assert_eq!(act(delete, &one), ["connector-o", "target-state-o"]);
    let born =
        |configs: &Configs, to: &Properties| configs.configure("o", to, Some(Target::Paused));
    assert_eq!(act(born, &one), ["target-state-o", "connector-o"]);
    assert_eq!(configs.get("o").unwrap().target, Target::Paused);
}

/// After compaction, a connector's only record can follow the commit of its unchanged task.
#[test]
fn a_compacted_connector_gets_its_task_back() {
    let mut configs = Configs::default();
    let one = outbox(&[("name", "o")]);
    let mut records = configs.configure("o", &one, None);
    records.rotate_left(1);
    assert_eq!(
        write(&mut configs, records),
        ["task-o-0", "commit-o", "connector-o"]
    );
    assert!(configs.get("o").unwrap().tasks.is_empty());
    let missing = configs.missing_tasks("o");
    assert_eq!(write(&mut configs, missing), ["task-o-0", "commit-o"]);
    assert_eq!(configs.get("o").unwrap().tasks.len(), 1);
    assert!(configs.missing_tasks("o").is_empty());
    write(&mut configs, Configs::delete("o"));
    assert!(configs.missing_tasks("o").is_empty());
}

#[test]
fn a_connector_that_only_java_runs_gets_no_tasks() {
    let mut configs = Configs::default();
    let mut file = outbox(&[]);
    let class = "org.apache.kafka.connect.file.FileStreamSourceConnector";
    file.0
        .insert("connector.class".to_owned(), class.to_owned());
    let records = configs.configure("f", &file, None);
    assert_eq!(write(&mut configs, records), ["connector-f"]);
    let records = configs.aim("f", Target::Stopped);
    assert_eq!(write(&mut configs, records), ["target-state-f"]);
    assert_eq!(
        taken::class_refusal(&outbox(&[("connector.class", "Postgres")])),
        None
    );
}

#[test]
fn tasks_count_although_compaction_has_kept_one_that_is_no_more() {
    let task = |name| format!(r#"{{"properties":{{"name":"{name}"}}}}"#);
    let first = task("first");
    let gone = task("gone");
    let configs = read(&[
        ("connector-a", r#"{"properties":{"name":"a"}}"#),
        ("task-a-1", &gone),
        ("task-a-0", &first),
        ("commit-a", r#"{"tasks":1}"#),
    ]);
    let tasks = &configs.get("a").unwrap().tasks;
    assert_eq!(tasks.len(), 1);
    assert_eq!(tasks[0].name(), "first");
}

#[test]
fn a_logger_follows_the_newest_order_after_the_start() {
    let mut configs = read(&[("logger-cluster-root", r#"{"level":"INFO"}"#)]);
    let start = configs.orders();
    assert_eq!(configs.levels_after(start).count(), 0);
    write(&mut configs, Configs::log_at("root", "DEBUG"));
    write(&mut configs, Configs::log_at("io.debezium", "WARN"));
    write(&mut configs, Configs::log_at("root", "TRACE"));
    let levels: Vec<_> = configs.levels_after(start).collect();
    assert_eq!(levels, [("io.debezium", "WARN"), ("root", "TRACE")]);
}
