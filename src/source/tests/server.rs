//! A throw-away Postgres.

use std::sync::Arc;
use std::time::Duration;

use super::support::postgres::{PASSWORD, Postgres, Shutdown, USER};
use super::support::tls::{Authority, Identity};
use crate::common::lsn::Lsn;
use crate::config::{
    Database, Host, NameFilter, Pattern, Secret, SessionTarget, Slot, SslMode, TableFilter, Tls,
};
use crate::postgres::Session;
use crate::source::{Replication, Source, StartOptions};

/// One test's own server.
pub(super) struct Server {
    postgres: Arc<Postgres>,
    pub(super) port: u16,
}

impl Server {
    pub(super) fn start(settings: &[(&str, &str)]) -> Self {
        let postgres = apart(|| Postgres::private(settings));
        Self {
            port: postgres.port(),
            postgres,
        }
    }

    pub(super) fn start_with_tls(authority: &Authority, identity: &Identity) -> Self {
        let server = Self::start(&[]);
        server.postgres.encrypt(authority, identity);
        apart(|| server.postgres.restart(Shutdown::Fast));
        server
    }

    /// Takes effect with the next restart.
    pub(super) fn fail_handshakes(&self) {
        self.postgres.fail_handshakes();
    }

    /// Takes effect with the next restart.
    pub(super) fn set(&self, name: &str, value: &str) {
        self.postgres.set(name, value);
    }

    pub(super) fn stop(&self) {
        self.postgres.stop(Shutdown::Fast);
    }

    /// Restarts with these rules of pg_hba.conf for TCP.
    pub(super) fn host_based_access(&self, rules: &str) {
        let lines = format!("local all all trust\n{rules}");
        self.postgres.write_file("pg_hba.conf", &lines);
        apart(|| self.postgres.restart(Shutdown::Fast));
    }

    pub(super) fn socket_dir(&self) -> String {
        self.postgres.socket_folder().display().to_string()
    }

    pub(super) fn database(&self) -> Database {
        Database {
            hosts: vec![Host::new("127.0.0.1", self.port)],
            target: SessionTarget::Any,
            user: USER.to_owned(),
            password: Some(Secret::new(PASSWORD)),
            dbname: "postgres".to_owned(),
            iam: None,
            tls: Tls {
                key_password: None,
                mode: SslMode::Unset,
                mode_property: Some("database.sslmode"),
                root_cert: None,
                cert: None,
                key: None,
            },
            tcp_keepalive: true,
            initial_statements: Vec::new(),
            query_timeout: Duration::from_secs(20),
            connect_timeout: Duration::from_secs(20),
            by_url: false,
            requirements: crate::config::Requirements::default(),
        }
    }

    pub(super) async fn session(&self) -> Session {
        Session::open(&self.database(), "test").await.unwrap()
    }

    /// Creates the slot `s` and streams the tables that match `include` from it.
    pub(super) async fn stream(&self, include: &str) -> Source {
        let mut replication = Replication::open(&self.database()).await.unwrap();
        let created = replication.create_slot(&slot("s")).await.unwrap();
        let at = created.consistent_point.lsn();
        replication.start(options(include, at)).await.unwrap()
    }
}

/// The kit's own SQL blocks, which the thread of an asynchronous test must not.
fn apart<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().unwrap())
}

pub(super) fn slot(name: &str) -> Slot {
    Slot {
        name: name.to_owned(),
        failover: false,
        drop_on_stop: false,
        stream_params: Vec::new(),
        streaming: true,
        retained_wal: crate::config::RetainedWalLimits::default(),
    }
}

pub(super) fn tables(include: &str) -> TableFilter {
    TableFilter {
        schemas: NameFilter::default(),
        tables: NameFilter {
            include: vec![Pattern::new(include).unwrap()],
            exclude: Vec::new(),
        },
        partitions: true,
        follows_roots: false,
        renamed: Vec::new(),
    }
}

pub(super) fn options(include: &str, at: Lsn) -> StartOptions {
    StartOptions {
        slot: "s".to_owned(),
        publication: "p".to_owned(),
        at,
        messages: true,
        tables: tables(include),
        ownership: crate::offset::Ownership::default(),
        foreign: crate::source::Foreign::PassOver,
        stream_params: Vec::new(),
        status_interval: Duration::from_secs(10),
        skip: None,
    }
}
