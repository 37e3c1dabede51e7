//! The administrator's connection, and the proof that it leads to the database of a connector file.
//!
//! A server can have several host names, and clones share their system identifier. So the proof is an advisory
//! lock of the administrator's session, which a second session at the file's address must run into.

use std::net::IpAddr;

use uuid::Uuid;

use crate::cli::commands::init::InitRequest;
use crate::cli::commands::init::dialogue::Dialogue;
use crate::cli::commands::init::server::address;
use crate::common::error::Failure;
use crate::config::{Database, Host, SourceConnector};
use crate::postgres::Session;

const ATTEMPT: &str = "compare the database with the file's";

/// A session, and how to open more like it.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) session: Session,
    pub(super) database: Database,
}

pub(super) enum Comparison {
    /// With a connection to the file's server, as the connector's role if that can log in.
    Same(Box<Access>),
    Other,
    /// No role could log in at the file's address, for this reason.
    Unknown(Failure),
}

impl Access {
    async fn open(database: Database) -> Result<Self, Failure> {
        let session = Session::open(&database, "init").await?;
        Ok(Self { session, database })
    }

    /// What neither an option nor a variable says is taken from the `file`.
    pub(super) async fn of_administrator(
        request: &InitRequest,
        file: &Database,
        dialogue: &mut Dialogue,
    ) -> Result<Self, Failure> {
        let names_user = request.user.is_some() || request.variable("PGUSER").is_some();
        if !request.names_database() && !names_user && request.port.is_none() {
            return Self::open(file.clone()).await.map_err(|failure| {
                failure.detail(
                    "These are the file's credentials. To connect as an administrator, give --url.",
                )
            });
        }
        let mut request = request.clone();
        if request.url.is_none() {
            let dbname = request
                .variable("PGDATABASE")
                .unwrap_or(&file.dbname)
                .to_owned();
            request.dbname.get_or_insert(dbname);
            if request.host.is_none() && request.variable("PGHOST").is_none() {
                request.url = Some(address(file, None));
            }
        }
        let (session, login) = request.connect(dialogue).await?;
        let database = login.database;
        Ok(Self { session, database })
    }

    /// The connector with this access in place of its own.
    pub(super) fn connector(&self, source: &SourceConnector) -> SourceConnector {
        SourceConnector {
            database: self.database.clone(),
            ..source.clone()
        }
    }

    /// Fails unless this is the database of the `file`, and returns the access of [`Comparison::Same`].
    pub(super) async fn require_database(&self, file: &Database) -> Result<Self, Failure> {
        let given = address(&self.database, None);
        let configured = address(file, None);
        match self.compare(file).await? {
            Comparison::Same(access) => Ok(*access),
            Comparison::Other => Err(Failure::config(format!(
                "{given} is another database than the file's, {configured}"
            ))
            .detail("Correct --url, or the file's database.hostname, database.port and database.dbname.")),
            Comparison::Unknown(failure) => Err(Failure::config(format!(
                "{given} may be another database than the file's, {configured}"
            ))
            .detail(format!("A connection to the file's address has failed: {}.", failure.diagnostic().summary))
            .detail("Give --url the file's host and port, or run this command where that address works.")),
        }
    }

    pub(super) async fn compare(&self, file: &Database) -> Result<Comparison, Failure> {
        let witness = match Self::open(file.clone()).await {
            Ok(witness) => witness,
            // The connector's role may not exist yet.
            Err(_) if self.database.dbname != file.dbname => return Ok(Comparison::Other),
            Err(_) if self.is_at(&file.hosts).await? => {
                return Ok(Comparison::Same(Box::new(self.clone())));
            }
            Err(_) => match Self::open(self.credentials_for(file)?).await {
                Ok(witness) => witness,
                Err(failure) => return Ok(Comparison::Unknown(failure)),
            },
        };
        if self.shares_database(&witness.session).await? {
            Ok(Comparison::Same(Box::new(witness)))
        } else {
            Ok(Comparison::Other)
        }
    }

    /// Whether one of the `hosts` is this session's. A server with a local socket also has its loopback port, if it
    /// listens there.
    async fn is_at(&self, hosts: &[Host]) -> Result<bool, Failure> {
        let own = self.session.host();
        let mut same_port = hosts.iter().filter(|host| host.port == own.port);
        if same_port.clone().any(|host| host.name == own.name) {
            return Ok(true);
        }
        if !own.is_socket() || !same_port.any(is_loopback) {
            return Ok(false);
        }
        let sql = format!(
            "SELECT FROM pg_settings WHERE name = 'listen_addresses' AND inet_client_addr() IS NULL \
             AND setting ~ '\\*|localhost|127\\.0\\.0\\.1|0\\.0\\.0\\.0' AND current_setting('port') = '{}'",
            own.port
        );
        self.session.has_rows(ATTEMPT, &sql).await
    }

    /// The file's address with the administrator's credentials. It may be another server, so that must not get the
    /// password in plain text.
    fn credentials_for(&self, file: &Database) -> Result<Database, Failure> {
        let mut database = Database {
            user: self.database.user.clone(),
            password: self.database.password.clone(),
            iam: None,
            initial_statements: Vec::new(),
            ..file.clone()
        };
        database
            .requirements
            .require_auth("!password")
            .map_err(Failure::internal)?;
        Ok(database)
    }

    async fn shares_database(&self, other: &Session) -> Result<bool, Failure> {
        let key = Uuid::new_v4().as_u64_pair().0 >> 1;
        self.session
            .run(ATTEMPT, &format!("SELECT pg_advisory_lock({key})"))
            .await?;
        let sql = format!("SELECT NOT pg_try_advisory_xact_lock({key}), pg_is_in_recovery()");
        let row = other.row(ATTEMPT, &sql).await;
        self.session
            .run(ATTEMPT, &format!("SELECT pg_advisory_unlock({key})"))
            .await?;
        let (is_locked, is_standby): (bool, bool) = row?;
        if is_locked || !is_standby {
            return Ok(is_locked);
        }
        // A connector may read from a standby, which does not see the advisory locks of its primary.
        let primary = self.session.identify().await?;
        let standby = other.identify().await?;
        Ok(primary.system_id == standby.system_id && primary.database == standby.database)
    }
}

fn is_loopback(host: &Host) -> bool {
    host.name == "localhost"
        || host
            .name
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}
