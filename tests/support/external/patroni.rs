//! Real Patroni and etcd, which manage servers of the kit.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::support::cleanup::{self, Service};
use crate::support::plain::plain;
use crate::support::postgres::{PASSWORD, USER, as_server, readable_copy};
use crate::support::{Postgres, http, logs, ports, services, wait};

const PYTHON: &str = "/usr/bin/python3";

/// Patroni starts another Python for each start of Postgres, which is slow on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

pub(crate) struct Patroni {
    members: Vec<Member>,
    folder: PathBuf,
    packages: PathBuf,
    etcd_port: u16,
    etcd: Service,
}

struct Member {
    name: &'static str,
    api_port: u16,
    /// Dropped before the server, which it would start again.
    service: Service,
    server: Arc<Postgres>,
}

impl Patroni {
    /// A cluster without members.
    pub(crate) fn start() -> Self {
        let folder = cleanup::folder("patroni");
        let etcd_port = ports::free();
        let [client, peer] =
            [etcd_port, ports::free()].map(|port| format!("http://127.0.0.1:{port}"));
        let mut command = plain(services::cache().join("etcd/bin/etcd"));
        command.args([
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=default={peer}"),
        ]);
        let etcd = start(&mut command, &folder, "etcd");
        let packages = readable_copy(&services::drivers("patroni"));
        wait::until("etcd responds", PATIENCE, || is_ok(etcd_port, "/health"));
        Self {
            members: Vec::new(),
            folder,
            packages,
            etcd_port,
            etcd,
        }
    }

    /// Starts a member for a server that was handed over. The first one becomes the leader.
    pub(crate) fn add(&mut self, name: &'static str, server: &Arc<Postgres>) {
        let api_port = ports::free();
        let template = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/services/patroni.yml");
        let text = fs::read_to_string(template)
            .unwrap()
            .replace("@name@", name)
            .replace("@api_port@", &api_port.to_string())
            .replace("@etcd_port@", &self.etcd_port.to_string())
            .replace("@port@", &server.port().to_string())
            .replace("@data@", server.folder().to_str().unwrap())
            .replace("@bin@", server.bin().to_str().unwrap())
            .replace("@user@", USER)
            .replace("@password@", PASSWORD);
        let file = self.folder.join(format!("{name}.yml"));
        fs::write(&file, text).unwrap();
        let mut command = as_server(Path::new(PYTHON));
        command.args(["-m", "patroni"]).arg(file);
        command.env("PYTHONPATH", &self.packages);
        command.env("HOME", &self.folder);
        self.members.push(Member {
            name,
            api_port,
            service: start(&mut command, &self.folder, name),
            server: Arc::clone(server),
        });
        match self.members.len() {
            1 => wait::until("Patroni leads", PATIENCE, || self.is_leader(name)),
            _ => self.wait_streaming(name),
        }
    }

    /// `patronictl` for this cluster, as a shell command.
    pub(crate) fn patronictl(&self) -> String {
        let packages = self.packages.display();
        let file = self.folder.join(format!("{}.yml", self.members[0].name));
        let file = file.display();
        format!("PYTHONPATH={packages} {PYTHON} {packages}/bin/patronictl -c {file}")
    }

    pub(crate) fn is_leader(&self, name: &str) -> bool {
        is_ok(self.member(name).api_port, "/primary")
    }

    pub(crate) fn wait_streaming(&self, name: &str) {
        wait::until("the replica streams", PATIENCE, || {
            let answer = http::get(self.member(name).api_port, "/replica");
            answer.is_some_and(|answer| {
                answer.status == 200 && answer.json()["replication_state"] == "streaming"
            })
        });
    }

    /// Ends a member's Patroni, and leaves its Postgres running.
    pub(crate) fn kill(&mut self, name: &str) {
        let member = self.members.iter_mut().find(|member| member.name == name);
        member.unwrap().service.kill();
    }

    /// Does what etcd does after `ttl`.
    pub(crate) fn expire_leader_key(&self) {
        let deleted = plain(services::cache().join("etcd/bin/etcdctl"))
            .arg(format!("--endpoints=127.0.0.1:{}", self.etcd_port))
            .args(["--dial-timeout=60s", "--command-timeout=60s"])
            .args(["del", "/service/walpost/leader"])
            .output()
            .unwrap();
        assert_eq!(deleted.stdout, b"1\n", "{deleted:?}");
    }

    fn member(&self, name: &str) -> &Member {
        let member = self.members.iter().find(|member| member.name == name);
        member.unwrap()
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        for member in self.members.iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.folder.join(format!("{}.log", member.name)));
            eprintln!("{} logged:\n{}", member.name, log.unwrap_or_default());
        }
    }
}

fn start(command: &mut Command, folder: &Path, name: &str) -> Service {
    let log = logs::open(&folder.join(format!("{name}.log")));
    command.current_dir(folder).stdin(Stdio::null());
    command.stdout(log.try_clone().unwrap()).stderr(log);
    Service::start(command, "KILL")
}

fn is_ok(port: u16, path: &str) -> bool {
    http::get(port, path).is_some_and(|answer| answer.status == 200)
}
