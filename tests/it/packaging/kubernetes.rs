//! The Helm chart: what it renders is what Kubernetes takes, and runs as it stands there.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use super::{wait_metric, wait_outdated_topic};
use crate::changes::without_events;
use crate::manual::hosting::Tree;
use crate::manual::read;
use crate::manual::samples::sample;
use crate::packaging::image::shop;
use crate::support::command::{Finished, run};
use crate::support::image::Image;
use crate::support::plain::plain;
use crate::support::{Scene, Walpost, cleanup, http, ports, services, wait};

/// The oldest version of Kubernetes that the chart is for, and the newest with schemas here.
const VERSIONS: [&str; 2] = ["1.27", "1.37"];

/// What `kubernetes/walpost.yaml` is made with.
const VALUES: &str = "kubernetes/values.yaml";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// `helm COMMAND` with the chart, [`VALUES`], and these.
fn helm(tools: &Path, words: &[&str], values: &Value) -> Output {
    let more = cleanup::folder("helm").join("values.json");
    fs::write(&more, values.to_string()).unwrap();
    let mut command = plain(tools.join("helm"));
    command.args(words).arg(root().join("charts/walpost"));
    command.arg("--values").arg(root().join(VALUES));
    command.arg("--values").arg(more).output().unwrap()
}

/// The chart's manifests for these values, each held to its schema.
fn rendered(tools: &Path, values: &Value) -> Vec<Value> {
    let lint = helm(tools, &["lint", "--strict", "--quiet"], values);
    assert!(lint.status.success(), "{lint:#?}");
    let yaml = helm(tools, &["template", "walpost"], values);
    assert!(yaml.status.success(), "{yaml:#?}");
    held_to_schemas(tools, &yaml.stdout)
}

fn held_to_schemas(tools: &Path, yaml: &[u8]) -> Vec<Value> {
    let mut command = plain("python3");
    command.arg(root().join("tests/support/manifests.py"));
    command
        .args(VERSIONS)
        .env("PYTHONPATH", tools.join("python"));
    command.args(
        ["servicemonitors", "prometheusrules"].map(|kind| tools.join(format!("{kind}-crd.json"))),
    );
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(yaml).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(yaml));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn the<'a>(manifests: &'a [Value], kind: &str) -> &'a Value {
    let mut found = manifests.iter().filter(|manifest| manifest["kind"] == kind);
    let first = found
        .next()
        .unwrap_or_else(|| panic!("no {kind} in {manifests:#?}"));
    assert!(found.next().is_none(), "one {kind}");
    first
}

/// A folder as Kubernetes mounts it: links into a folder that is exchanged as a whole.
struct Mounted {
    folder: PathBuf,
    versions: usize,
}

impl Mounted {
    fn new(files: &BTreeMap<String, String>) -> Self {
        let mut mounted = Self {
            folder: cleanup::folder("volume"),
            versions: 0,
        };
        mounted.exchange(files);
        for name in files.keys() {
            symlink(Path::new("..data").join(name), mounted.folder.join(name)).unwrap();
        }
        mounted
    }

    fn exchange(&mut self, files: &BTreeMap<String, String>) {
        self.versions += 1;
        let version = format!("..{}", self.versions);
        fs::create_dir(self.folder.join(&version)).unwrap();
        for (name, text) in files {
            fs::write(self.folder.join(&version).join(name), text).unwrap();
        }
        let link = self.folder.join("..data_tmp");
        symlink(version, &link).unwrap();
        fs::rename(link, self.folder.join("..data")).unwrap();
    }
}

fn texts(value: &Value) -> BTreeMap<String, String> {
    serde_json::from_value(value.clone()).unwrap()
}

/// `walpost COMMAND` with the files of the chart's ConfigMap.
fn with_files(manifests: &[Value], command: &str) -> Finished {
    let files = texts(&the(manifests, "ConfigMap")["data"]);
    let secrets = cleanup::folder("secrets");
    fs::create_dir(secrets.join("shop-db")).unwrap();
    fs::write(secrets.join("shop-db/password"), "planted-secret").unwrap();
    let folder = cleanup::folder("config");
    for (name, text) in &files {
        let text = text.replace("/run/secrets", secrets.to_str().unwrap());
        fs::write(folder.join(name), text).unwrap();
    }
    let pod = &the(manifests, "Deployment")["spec"]["template"]["spec"];
    let arguments: Vec<String> =
        serde_json::from_value(pod["containers"][0]["args"].clone()).unwrap();
    let place = folder.to_str().unwrap();
    let arguments = arguments
        .iter()
        .map(|word| word.replace("/etc/walpost", place));
    let mut arguments: Vec<String> = arguments.collect();
    let run_words = arguments.splice(..2, [command.to_owned()]);
    assert_eq!(Vec::from_iter(run_words), ["run", "--keep-running"]);
    run(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
}

#[test]
fn every_form_of_the_chart_is_valid_for_kubernetes_and_for_walpost() {
    let tools = services::drivers("helm");
    let awkward = json!({
        "worker": {
            "listeners": "http://:9443,http://127.0.0.1:8084",
            "ssl.truststore.certificates": "-----BEGIN CERTIFICATE-----\nplanted\\\n",
            "task.shutdown.graceful.timeout.ms": 20000,
        },
        "connectors": {
            "shop": {
                "database.port": 5433,
                "tombstones.on.delete": false,
                "in.flight.max.bytes": 1_073_741_824,
            },
            "Order_view.2": {
                "topics": "outbox.event.order",
                "connection.url": "jdbc:postgresql://postgres/reports",
                "connection.username": "walpost",
                "apply.statement": "INSERT INTO v (id, state) VALUES (:key, :payload->>'a\\b')",
            },
        },
        "env": [{"name": "CONNECT_GROUP_ID", "value": "walpost"}],
        "envFrom": [{"secretRef": {"name": "more"}}],
        "extraArgs": ["--log-format", "json"],
        "imagePullSecrets": [{"name": "registry"}],
        "tolerations": [{"operator": "Exists"}],
        "nodeSelector": {"kubernetes.io/arch": "amd64"},
        "affinity": {"nodeAffinity": {}},
        "priorityClassName": "high",
        "serviceAccountName": "walpost",
        "podLabels": {"team": "a"},
        "podAnnotations": {"team": "a"},
        "service": {"annotations": {"team": "a"}},
        "serviceMonitor": {"enabled": true, "labels": {"release": "prometheus"}},
        "prometheusRule": {"enabled": true, "labels": {"release": "prometheus"}},
        "fullnameOverride": "outbox",
    });
    let plain = rendered(&tools, &json!({}));
    with_files(&plain, "validate").expect(0);
    let pod = &the(&plain, "Deployment")["spec"]["template"]["spec"];
    let values = read(VALUES);
    let repository = values
        .lines()
        .find_map(|line| line.strip_prefix("  repository: "))
        .unwrap();
    // A name without a registry would be pulled from Docker Hub.
    assert!(repository.starts_with("localhost/") || repository.starts_with("ghcr.io/"));
    let image = format!("{repository}:{}", env!("CARGO_PKG_VERSION"));
    assert_eq!(pod["containers"][0]["image"], image, "appVersion");
    let all = rendered(&tools, &awkward);
    with_files(&all, "validate").expect(0);
    let rules = the(&all, "PrometheusRule")["spec"].to_string();
    let own = r#"absent(walpost_build_info{namespace=\"default\", service=\"outbox\"})"#;
    assert!(rules.contains(own), "{rules}");
    let files = texts(&the(&all, "ConfigMap")["data"]);
    let file = |name: &str| -> Value { serde_json::from_str(&files[name]).unwrap() };
    assert_eq!(
        file("shop.json")["config"]["in.flight.max.bytes"],
        "1073741824"
    );
    let statement = &file("Order_view.2.json")["config"]["apply.statement"];
    assert_eq!(
        *statement,
        awkward["connectors"]["Order_view.2"]["apply.statement"]
    );

    let encrypted = json!({
        "worker": {"listeners": "https://:9443"},
        "serviceMonitor": {"enabled": true},
    });
    let encrypted = rendered(&tools, &encrypted);
    let endpoint = &the(&encrypted, "ServiceMonitor")["spec"]["endpoints"][0];
    assert_eq!(endpoint["scheme"], "https");

    let cluster = json!({"connectors": null, "worker": {
        "group.id": "connect-cluster",
        "offset.storage.topic": "connect-offsets",
        "config.storage.topic": "connect-configs",
        "status.storage.topic": "connect-status",
    }});
    let cluster = rendered(&tools, &cluster);
    let properties = &texts(&the(&cluster, "ConfigMap")["data"])["worker.properties"];
    assert!(
        properties.contains("config.providers.dir.param.allowed.paths=/run/secrets"),
        "{properties}"
    );
}

#[test]
fn the_chart_refuses_what_could_not_work() {
    let tools = services::drivers("helm");
    let refused = [
        (json!({"connectors": null}), "nothing to run"),
        (
            json!({"terminationGracePeriodSeconds": 10}),
            "terminationGracePeriodSeconds",
        ),
        (
            json!({"connectors": {"shop": {"task.shutdown.graceful.timeout.ms": "60000"}}}),
            "task.shutdown.graceful.timeout.ms",
        ),
        (
            json!({"worker": {"listeners": "http://"}}),
            "worker.listeners",
        ),
        (
            json!({"image": {"repository": ""}}),
            "image.repository is not set",
        ),
        (json!({"replicaCount": 2}), "replicaCount"),
        (json!({"connectors": {"a/b": {}}}), "a/b"),
    ];
    for (values, says) in refused {
        let output = helm(&tools, &["template", "walpost"], &values);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && said.contains(says),
            "{values}: {said}"
        );
    }
}

#[test]
fn the_plain_manifests_are_those_of_the_chart() {
    let tools = services::drivers("helm");
    let mut render = plain(root().join("kubernetes/render"));
    render.env("WALPOST_CACHE", services::cache());
    let output = render.output().unwrap();
    assert!(output.status.success(), "{output:#?}");
    let sorted = |yaml: &[u8]| {
        let mut manifests = held_to_schemas(&tools, yaml);
        manifests.sort_by_key(|manifest| manifest["kind"].to_string());
        manifests
    };
    let written = fs::read(root().join("kubernetes/walpost.yaml")).unwrap();
    let same = sorted(&output.stdout) == sorted(&written);
    assert!(
        same,
        "kubernetes/walpost.yaml is not the chart's: run `make manifests`"
    );
}

#[test]
fn the_plain_manifests_are_still_those_of_the_chart_after_naming_the_repository() {
    services::drivers("helm");
    let tree = Tree::copy();
    tree.set_repository("Acme/Relay");
    // The chart's default must be the same image.
    let values = tree.path.join(VALUES);
    let with_image = read(&values);
    let without_image = with_image
        .strip_prefix("image:\n  repository: ghcr.io/acme/relay\n")
        .unwrap();
    fs::write(values, without_image).unwrap();
    let mut render = plain(tree.path.join("kubernetes/render"));
    let output = render
        .env("WALPOST_CACHE", services::cache())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:#?}");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        read(tree.path.join("kubernetes/walpost.yaml"))
    );
}

#[test]
fn a_pod_in_cluster_mode_advertises_its_ip_address_unless_the_values_name_another() {
    let tools = services::drivers("helm");
    let name = "CONNECT_REST_ADVERTISED_HOST_NAME";
    let pod_ip = json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}});
    let own = json!({"name": name, "value": "own"});
    let cluster = json!({"config.storage.topic": "configs"});
    let named = json!({"config.storage.topic": "configs", "rest.advertised.host.name": "own"});
    for (values, expected) in [
        (
            json!({"connectors": null, "worker": cluster}),
            vec![&pod_ip],
        ),
        (
            json!({"connectors": null, "worker": cluster, "env": [own]}),
            vec![&own],
        ),
        (json!({"connectors": null, "worker": named}), vec![]),
        (json!({}), vec![]),
    ] {
        let manifests = rendered(&tools, &values);
        let pod = &the(&manifests, "Deployment")["spec"]["template"]["spec"];
        let variables = pod["containers"][0]["env"].as_array().unwrap();
        let advertised =
            Vec::from_iter(variables.iter().filter(|variable| variable["name"] == name));
        assert_eq!(advertised, expected, "{values}");
    }
}

/// `make_dev` compares them with the file that `init` writes.
#[test]
fn the_values_that_the_manual_shows_are_valid() {
    let tools = services::drivers("helm");
    let values = cleanup::folder("helm").join("values.yaml");
    fs::write(&values, sample("docs/kubernetes.md", "yaml")).unwrap();
    let mut command = plain(tools.join("helm"));
    command.args(["template", "walpost", "charts/walpost", "--values"]);
    let chart = command.arg(values).current_dir(root()).output().unwrap();
    assert!(chart.status.success(), "{chart:#?}");
    with_files(&held_to_schemas(&tools, &chart.stdout), "validate").expect(0);
}

/// A pod of the chart, run by the test in place of a kubelet.
struct Pod {
    spec: Value,
    volumes: BTreeMap<String, Mounted>,
}

impl Pod {
    fn new(manifests: &[Value], spec: &Value, secret: &BTreeMap<String, String>) -> Self {
        let volumes = spec["volumes"].as_array().unwrap().iter().map(|volume| {
            let files = match volume["secret"]["secretName"].as_str() {
                Some(_) => secret.clone(),
                None if volume["emptyDir"].is_object() => BTreeMap::new(),
                None => texts(&the(manifests, "ConfigMap")["data"]),
            };
            (
                volume["name"].as_str().unwrap().to_owned(),
                Mounted::new(&files),
            )
        });
        Self {
            spec: spec.clone(),
            volumes: volumes.collect(),
        }
    }

    fn command(&self, image: &Image) -> std::process::Command {
        let arguments = self.spec["containers"][0]["args"].clone();
        let arguments: Vec<String> = serde_json::from_value(arguments).unwrap();
        self.walpost(image, &arguments)
    }

    /// Any command of walpost, with the container's files and variables.
    fn walpost(&self, image: &Image, arguments: &[String]) -> std::process::Command {
        let container = &self.spec["containers"][0];
        let mounts = container["volumeMounts"]
            .as_array()
            .unwrap()
            .iter()
            .map(|mount| {
                let volume = &self.volumes[mount["name"].as_str().unwrap()];
                (
                    volume.folder.clone(),
                    mount["mountPath"].as_str().unwrap().to_owned(),
                )
            });
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let variables = container["env"].as_array().unwrap().iter();
        let variables = Vec::from_iter(variables.map(|it| (text(&it["name"]), text(&it["value"]))));
        image.container(&mounts.collect::<Vec<_>>(), &variables, arguments)
    }

    /// Whether a probe of the container succeeds.
    fn probe(&self, name: &str) -> bool {
        let container = &self.spec["containers"][0];
        let get = &container[name]["httpGet"];
        assert_eq!(get["port"], container["ports"][0]["name"]);
        let port = container["ports"][0]["containerPort"].as_u64().unwrap();
        let answer = http::get(u16::try_from(port).unwrap(), get["path"].as_str().unwrap());
        answer.is_some_and(|answer| answer.status == 200)
    }
}

/// The addresses of a test's servers, for [`VALUES`].
fn here(scene: &Scene) -> Value {
    let topic = format!("{}.${{routedByValue}}", scene.name);
    json!({
        "extraArgs": ["--log-format", "json"],
        "worker": {
            "bootstrap.servers": scene.kafka.bootstrap(),
            "offset.storage.topic": scene.offset_topic(),
            "offset.storage.partitions": 1,
            "offset.storage.replication.factor": 1,
            "listeners": format!("http://:{},http://127.0.0.1:{}", ports::free(), ports::free()),
        },
        "connectors": {"shop": {
            "database.hostname": "127.0.0.1",
            "database.port": scene.postgres.port(),
            "database.dbname": scene.name,
            "publication.autocreate.mode": "disabled",
            "transforms": "outbox",
            "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
            "transforms.outbox.route.topic.replacement": topic,
        }},
    })
}

#[test]
fn a_pod_of_the_chart_runs_and_reads_a_changed_secret() {
    let (tools, image) = (services::drivers("helm"), Image::built());
    let mut scene = shop();
    let manifests = rendered(&tools, &here(&scene));
    let secret = |password: &str| BTreeMap::from([("password".to_owned(), password.to_owned())]);
    let spec = &the(&manifests, "Deployment")["spec"]["template"]["spec"];
    let mut pod = Pod::new(&manifests, spec, &secret("walpost"));
    let check = Pod::new(
        &manifests,
        &the(&manifests, "Pod")["spec"],
        &secret("walpost"),
    );
    let checked = check.command(image).output().unwrap();
    assert!(checked.status.success(), "{checked:#?}");

    let mut walpost = Walpost::watch(pod.command(image)).allowing_any_warning();
    wait::until("the pod has started", wait::SOON, || {
        pod.probe("startupProbe")
    });
    wait::until("the pod is ready", wait::SOON, || {
        pod.probe("readinessProbe")
    });
    let event = "insert into outbox (aggregatetype, aggregateid, type) values ('order', '1', 'T')";
    scene.sql(event);
    let mut tail = scene.tail("order");
    tail.at_least(1);

    scene.sql("alter role walpost password 'planted-second'");
    pod.volumes
        .get_mut("secret-0")
        .unwrap()
        .exchange(&secret("planted-second"));
    scene.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'walpost'");
    scene.sql(event);
    tail.within(2, Duration::from_secs(30));
    assert!(pod.probe("livenessProbe"));
    let refused = "password authentication failed";
    assert!(!walpost.log().contains(refused), "{}", walpost.log());
    walpost.stop();
}

/// The values for the change events of the table `other`.
fn with_change_events(scene: &Scene) -> Value {
    let connector = scene
        .connector()
        .set("change.events", "true")
        .set("key.converter", super::entrypoint::JSON)
        .set("value.converter", super::entrypoint::JSON)
        .set("table.include.list", "public.other");
    let properties = connector.properties();
    let properties = properties.filter(|(name, _)| !name.starts_with("transforms"));
    let mut values = here(scene);
    values["connectors"]["shop"] = Value::from_iter(properties);
    values["connectors"]["shop"]["verify.interval.ms"] = json!("0");
    values
}

#[test]
fn commands_in_a_pod_of_the_chart_reach_the_listener_that_accepts_writes() {
    let (tools, image) = (services::drivers("helm"), Image::built());
    let mut scene = Scene::new("exec");
    scene.sql("insert into other default values");
    let manifests = rendered(&tools, &with_change_events(&scene));
    let spec = &the(&manifests, "Deployment")["spec"]["template"]["spec"];
    let pod = Pod::new(&manifests, spec, &BTreeMap::new());
    let mut walpost = Walpost::watch(pod.command(image));
    walpost.wait_streaming();
    for line in [
        "verify -w /etc/walpost/worker.properties /etc/walpost/shop.json --repair",
        "verify -w /etc/walpost/worker.properties /etc/walpost/shop.json --dismiss",
        "snapshot shop --table public.other --wait",
    ] {
        let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
        let output = pod.walpost(image, &arguments).output().unwrap();
        assert!(output.status.success(), "{line}: {output:#?}");
    }
    scene.tail("public.other").exactly(2);
    walpost.stop();
}

/// The chart's manifests with the values that the `CronJob` needs, and the `CronJob`.
fn with_cron_job(tools: &Path, values: &Value) -> Vec<Value> {
    let example = root().join("kubernetes/verify");
    let more = cleanup::folder("helm").join("values.json");
    fs::write(&more, values.to_string()).unwrap();
    let mut command = plain(tools.join("helm"));
    command
        .args(["template", "walpost"])
        .arg(root().join("charts/walpost"));
    for file in [root().join(VALUES), example.join("values.yaml"), more] {
        command.arg("--values").arg(file);
    }
    let chart = command.output().unwrap();
    assert!(chart.status.success(), "{chart:#?}");
    let job = fs::read(example.join("cronjob.yaml")).unwrap();
    held_to_schemas(tools, &[chart.stdout, b"\n---\n".to_vec(), job].concat())
}

#[test]
fn the_cron_job_reports_differences_through_the_port_of_the_service() {
    let (tools, image) = (services::drivers("helm"), Image::built());
    let mut scene = Scene::new("cron");
    scene.sql("insert into other default values");
    let manifests = with_cron_job(&tools, &with_change_events(&scene));
    let service = the(&manifests, "Service");
    let address = format!("{}:8083", service["metadata"]["name"].as_str().unwrap());
    let port: u16 = serde_json::from_value(service["spec"]["ports"][0]["port"].clone()).unwrap();
    let secret = texts(&json!({"password": "planted-rest", "users": "verify=planted-rest"}));
    // Resolves the Secret, the variable and the Service's name, as Kubernetes would.
    let pod = |spec: &Value| {
        let mut spec = spec.clone();
        let env = &mut spec["containers"][0]["env"];
        let password = &secret[env[0]["valueFrom"]["secretKeyRef"]["key"].as_str().unwrap()];
        let reference = format!("$({})", env[0]["name"].as_str().unwrap());
        let url = env[1]["value"]
            .as_str()
            .unwrap()
            .replace(&reference, password);
        env[0]["value"] = json!(password);
        env[1]["value"] = json!(url.replace(&address, &format!("127.0.0.1:{port}")));
        Pod::new(&manifests, &spec, &secret)
    };
    let server = pod(&the(&manifests, "Deployment")["spec"]["template"]["spec"]);
    let job = pod(&the(&manifests, "CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"]);
    assert_eq!(
        job.spec["containers"][0]["image"],
        server.spec["containers"][0]["image"]
    );

    let mut walpost =
        Walpost::watch(server.command(image)).allowing_codes(&["rows_changed_without_events"]);
    wait_metric(
        port,
        r#"walpost_state{connector="shop",state="streaming"} 1"#,
    );
    without_events(&mut scene, "delete from other");
    let output = job.command(image).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:#?}");
    wait_outdated_topic(port, "shop");
    walpost.stop();
}
