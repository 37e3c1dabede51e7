//! A Prometheus that scrapes one port and evaluates the published rules.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::support::cleanup::{self, Service};
use crate::support::http::agent;
use crate::support::plain::plain;
use crate::support::services::cache;
use crate::support::{logs, ports, wait};

/// A program of the distribution's package.
pub(crate) fn program(name: &str) -> PathBuf {
    let folder = cache().join("prometheus");
    assert!(
        folder.join("complete").exists(),
        "no Prometheus in {}: run `tests/services/install.sh prometheus`",
        folder.display()
    );
    folder.join("usr/bin").join(name)
}

pub(crate) struct Prometheus {
    _service: Service,
    port: u16,
    log: PathBuf,
    started: Duration,
}

impl Prometheus {
    /// Scrapes a local port twice a second.
    pub(crate) fn scraping(target: u16, rules: &Path) -> Self {
        let (port, folder) = (ports::free(), cleanup::folder("prometheus"));
        let config = format!(
            "global: {{ scrape_interval: 500ms, scrape_timeout: 500ms, evaluation_interval: 1s }}\n\
             rule_files: ['{}']\n\
             scrape_configs:\n\
             - job_name: walpost\n  static_configs: [{{ targets: ['127.0.0.1:{target}'] }}]\n",
            rules.display()
        );
        fs::write(folder.join("prometheus.yml"), config).unwrap();
        let log = folder.join("log");
        let mut command: Command = plain(program("prometheus"));
        command
            .current_dir(&folder)
            .arg("--config.file=prometheus.yml")
            .arg("--storage.tsdb.path=data")
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(logs::open(&log));
        let prometheus = Self {
            _service: Service::start(&mut command, "KILL"),
            port,
            log,
            started: now(),
        };
        wait::until("Prometheus scrapes", wait::SOON, || {
            !prometheus.ever("up == 1").is_empty()
        });
        prometheus
    }

    /// The series that `query` has had since the start.
    pub(crate) fn ever(&self, query: &str) -> Vec<Value> {
        let (from, to) = (seconds(self.started), seconds(now()));
        let range = [("start", from.as_str()), ("end", &to), ("step", "1")];
        let answer = self.get("query_range", &[&[("query", query)], &range[..]].concat());
        let Some(answer) = answer else {
            return Vec::new();
        };
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        answer["data"]["result"].as_array().unwrap().clone()
    }

    /// All rules, as they were understood.
    pub(crate) fn rules(&self) -> Vec<Value> {
        wait::value("the rules are evaluated", wait::SOON, || {
            let answer = self.get("rules", &[])?;
            let groups = answer["data"]["groups"].as_array()?.iter();
            let rules: Vec<_> = groups
                .flat_map(|group| group["rules"].as_array().unwrap().clone())
                .collect();
            let done = rules.iter().all(|rule| rule["health"] != "unknown");
            (done && !rules.is_empty()).then_some(rules)
        })
    }

    /// What it complained about.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// `None` while it does not answer.
    fn get(&self, what: &str, parameters: &[(&str, &str)]) -> Option<Value> {
        let url = format!("http://127.0.0.1:{}/api/v1/{what}", self.port);
        let mut request = agent(Duration::from_secs(15)).get(url);
        for (name, value) in parameters {
            request = request.query(*name, *value);
        }
        request.call().ok()?.body_mut().read_json().ok()
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

fn seconds(time: Duration) -> String {
    time.as_secs_f64().to_string()
}
