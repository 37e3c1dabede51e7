//! A real worker of Kafka Connect, with Debezium's connector.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;

use crate::support::cleanup::{self, Service};
use crate::support::{Connector, Scene, Worker, http, kafka, logs, ports, services, wait, weight};

/// A worker starts slowly, and more so on a machine that has much else to do.
const LONG: Duration = Duration::from_secs(240);

/// A worker file that Connect and walpost read alike.
pub(crate) fn worker(scene: &Scene) -> Worker {
    worker_topics(scene).set("plugin.path", services::debezium().to_str().unwrap())
}

/// A worker in cluster mode, without Connect's plugins.
pub(crate) fn worker_topics(scene: &Scene) -> Worker {
    let name = &scene.name;
    scene
        .worker()
        .set("config.storage.topic", &format!("{name}-configs"))
        .set("config.storage.replication.factor", "1")
        .set("status.storage.topic", &format!("{name}-status"))
        .set("status.storage.replication.factor", "1")
        .set("status.storage.partitions", "1")
        .set("offset.flush.interval.ms", "500")
}

/// The worker.
pub(crate) struct Connect {
    service: Service,
    log: PathBuf,
    /// The port of Jetty's `ShutdownMonitor`.
    stop_port: u16,
    /// Of its REST interface.
    pub(crate) address: String,
}

impl Connect {
    /// Starts it; it runs what its cluster's topics ask for.
    pub(crate) fn start(worker: &Worker) -> Self {
        // Debezium declares its plugins, so the worker need not scan every class for them.
        let only_debezium = services::debezium().as_os_str() == worker.get("plugin.path");
        let discovery = if only_debezium {
            "service_load"
        } else {
            "hybrid_warn"
        };
        Self::start_with(&worker.clone().set("plugin.discovery", discovery), &[])
    }

    /// Starts an older Debezium, on a version of Connect that it supports.
    pub(crate) fn start_old(worker: &Worker, version: &str) -> Self {
        let [connect, plugins] =
            ["connect-3.7.2", &format!("debezium-{version}.Final")].map(|name| {
                let folder = services::cache().join(name);
                assert!(
                    folder.join("complete").exists(),
                    "no {name}: run `tests/services/install.sh old_debezium`"
                );
                folder.display().to_string()
            });
        // From plugin.path, Debezium 2.7 never starts its task on this standalone worker.
        let class_path = format!("{connect}/libs/*:{plugins}/libs/*");
        Self::start_with(
            &worker.clone().without("plugin.path"),
            &["-cp", &class_path],
        )
    }

    /// As [`Connect::start`], with more options for Java.
    pub(crate) fn start_with(worker: &Worker, options: &[&str]) -> Self {
        weight::with_jvms(1);
        let folder = cleanup::folder("connect");
        let log = folder.join("connect.log");
        let port = ports::free();
        let stop_port = ports::free();
        let file = worker
            .clone()
            .set("listeners", &format!("http://127.0.0.1:{port}"))
            .write(&folder);
        let mut command = kafka::java();
        command
            .args(options)
            .arg(format!("-DSTOP.PORT={stop_port}"))
            .arg("-DSTOP.KEY=key")
            .arg(match worker.get("offset.storage.file.filename") {
                "" => "org.apache.kafka.connect.cli.ConnectDistributed",
                _ => "org.apache.kafka.connect.cli.ConnectStandalone",
            })
            .arg(file)
            .stdin(Stdio::null())
            .stdout(logs::open(&log))
            .stderr(File::options().append(true).open(&log).unwrap());
        Self {
            service: Service::start(&mut command, "KILL"),
            log,
            stop_port,
            address: format!("http://127.0.0.1:{port}"),
        }
    }

    /// Creates a connector and waits until its task runs.
    pub(crate) fn create(&mut self, connector: &Connector) {
        let agent = http::agent(Duration::from_secs(60));
        let body = connector.json();
        let url = format!("{}/connectors", self.address);
        wait::until("Connect takes the connector", LONG, || {
            self.assert_runs();
            let answer = agent
                .post(&url)
                .header("content-type", "application/json")
                .send(body.as_str());
            answer.is_ok_and(|answer| matches!(answer.status().as_u16(), 201 | 409))
        });
        self.wait_running(&connector.name);
    }

    /// Waits until the connector's task runs.
    pub(crate) fn wait_running(&mut self, name: &str) {
        let agent = http::agent(Duration::from_secs(60));
        let status = format!("{}/connectors/{name}/status", self.address);
        wait::until("the task runs", LONG, || {
            self.assert_runs();
            let answer = agent.get(&status).call();
            let body: Option<Value> = answer
                .ok()
                .and_then(|mut ok| ok.body_mut().read_json().ok());
            let task = body
                .map(|body| body["tasks"][0].clone())
                .unwrap_or_default();
            let state = task["state"].as_str();
            assert_ne!(state, Some("FAILED"), "{task:#}");
            state == Some("RUNNING")
        });
    }

    /// PUTs to a connector's `action`: `pause`, `resume`, `stop`.
    pub(crate) fn put(&mut self, name: &str, action: &str) {
        let agent = http::agent(Duration::from_secs(60));
        let url = format!("{}/connectors/{name}/{action}", self.address);
        wait::until(&format!("{name}: {action}"), LONG, || {
            self.assert_runs();
            // A starting worker serves the status topic before it has read the config topic, and
            // answers 404 in between.
            let answer = agent.put(&url).send_empty();
            answer.is_ok_and(|answer| answer.status().is_success())
        });
    }

    pub(crate) fn pid(&self) -> u32 {
        self.service.pid()
    }

    /// Shuts the worker down gracefully, so that it commits its offsets and leaves its group.
    ///
    /// SIGTERM can hang the worker, because it runs Connect's and Jetty's shutdown hooks at once. If
    /// Connect's hook is already stopping the REST server, Jetty's hook destroys the server. Its thread
    /// pool then never stops, and Connect waits for that forever. Jetty's `stopexit` command stops
    /// the server first, and then runs Connect's hook.
    pub(crate) fn stop(mut self) {
        let mut monitor = TcpStream::connect(("127.0.0.1", self.stop_port)).unwrap();
        monitor.write_all(b"key\nstopexit\n").unwrap();
        self.service.wait("Connect", LONG);
    }

    /// SIGKILL.
    pub(crate) fn kill(mut self) {
        self.service.kill();
    }

    fn assert_runs(&mut self) {
        assert!(self.service.ended().is_none(), "Connect ended");
    }
}

impl Drop for Connect {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let complaints = log.lines().filter(|line| !line.contains("INFO"));
            let complaints: Vec<&str> = complaints.take(500).collect();
            eprintln!("Connect said:\n{}", complaints.join("\n"));
        }
    }
}
