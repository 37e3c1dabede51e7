//! How to reach Postgres.

use std::path::PathBuf;
use std::time::Duration;

use super::{Host, Requirements, SessionTarget};
use crate::config::secret::Secret;

/// How to reach Postgres.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Database {
    /// `database.hostname` and `database.port`, in the order in which they are tried.
    pub(crate) hosts: Vec<Host>,
    /// `database.target.session.attrs`.
    pub(crate) target: SessionTarget,
    /// `database.user`.
    pub(crate) user: String,
    /// `database.password`.
    pub(crate) password: Option<Secret>,
    /// IAM authentication, which replaces the password.
    pub(crate) iam: Option<RdsIam>,
    /// `database.dbname`.
    pub(crate) dbname: String,
    /// TLS.
    pub(crate) tls: Tls,
    /// `database.tcpKeepAlive`.
    pub(crate) tcp_keepalive: bool,
    /// `database.initial.statements`, split.
    pub(crate) initial_statements: Vec<String>,
    /// `database.query.timeout.ms`, or `socketTimeout` in `connection.url`; zero means none.
    pub(crate) query_timeout: Duration,
    /// `connection.validation.timeout.ms`: bound on one attempt to connect.
    pub(crate) connect_timeout: Duration,
    /// Said by `connection.url` and what stands beside it, not by `database.*`.
    pub(crate) by_url: bool,
    /// `require_auth`, channel binding and the TLS version.
    pub(crate) requirements: Requirements,
}

impl Database {
    /// The initial statement for a setting in `connection.url`. Names in `value` need no quotes, as in a
    /// startup packet.
    pub(in crate::config) fn session_setting(name: &str, value: &str) -> String {
        let [name, value] = [name, value].map(postgres_protocol::escape::escape_literal);
        format!("SELECT set_config({name}, {value}, false)")
    }

    /// The settings in `connection.url` as statements that last for one transaction.
    pub(crate) fn transaction_settings(&self) -> impl Iterator<Item = String> {
        let calls = self
            .initial_statements
            .iter()
            .filter_map(|it| it.strip_suffix("false)"));
        calls.map(|call| format!("{call}true)"))
    }

    /// What the properties that messages name are called here, where they are not `database.*`.
    pub(crate) fn words(&self) -> &'static [(&'static str, &'static str)] {
        if self.by_url {
            &[
                ("database.hostname and database.port", "connection.url"),
                ("database.user", "connection.username"),
                ("database.password", "connection.password"),
                ("database.hostname", "the host in connection.url"),
                ("database.dbname", "the database in connection.url"),
                ("database.ssl", "connection.url's ssl"),
                (
                    "database.target.session.attrs",
                    "connection.url's target_session_attrs",
                ),
            ]
        } else {
            &[]
        }
    }
}

/// `database.ssl*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tls {
    /// `database.sslmode`.
    pub(crate) mode: SslMode,
    /// The property that a remedy must set to change the mode. `None` if the mode is a parameter of a URL.
    pub(crate) mode_property: Option<&'static str>,
    /// `database.sslrootcert`: PEM.
    pub(crate) root_cert: Option<PathBuf>,
    /// `database.sslcert`: PEM.
    pub(crate) cert: Option<PathBuf>,
    /// `database.sslkey`: PEM, DER or PKCS#12.
    pub(crate) key: Option<PathBuf>,
    /// `database.sslpassword`.
    pub(crate) key_password: Option<Secret>,
}

impl Tls {
    /// Whether the CA certificates are those of a file, and not the system's.
    pub(crate) fn trusts_file(&self) -> bool {
        self.root_cert.is_some() && !self.trusts_system()
    }

    /// libpq's `sslrootcert=system`.
    pub(crate) fn trusts_system(&self) -> bool {
        self.root_cert
            .as_ref()
            .is_some_and(|path| path.as_os_str() == "system")
    }
}

/// IAM authentication for RDS and Aurora.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RdsIam {
    /// `driver.iamRegion`.
    pub(crate) region: Option<String>,
    /// `driver.iamHost`.
    pub(crate) host: Option<String>,
    /// `driver.iamDefaultPort`.
    pub(crate) port: Option<u16>,
    /// `driver.awsProfile`.
    pub(crate) profile: Option<String>,
}

/// libpq's meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SslMode {
    /// No setting chooses a mode. Like `Prefer`, except that a server on another machine gets neither
    /// plain text after TLS has failed, nor a cleartext password without TLS.
    Unset,
    /// Never TLS.
    Disable,
    /// Plain first, TLS if the server insists.
    Allow,
    /// TLS first, plain if the server has none or TLS fails.
    Prefer,
    /// TLS, certificate unchecked.
    Require,
    /// TLS, certificate chain checked.
    VerifyCa,
    /// TLS, chain and host name checked.
    VerifyFull,
}

impl SslMode {
    const ALL: [SslMode; 6] = [
        SslMode::Disable,
        SslMode::Allow,
        SslMode::Prefer,
        SslMode::Require,
        SslMode::VerifyCa,
        SslMode::VerifyFull,
    ];

    /// libpq's word, if a setting can choose this mode.
    pub(crate) fn word(self) -> Option<&'static str> {
        Some(match self {
            SslMode::Unset => return None,
            SslMode::Disable => "disable",
            SslMode::Allow => "allow",
            SslMode::Prefer => "prefer",
            SslMode::Require => "require",
            SslMode::VerifyCa => "verify-ca",
            SslMode::VerifyFull => "verify-full",
        })
    }

    /// The mode with this name.
    pub(in crate::config) fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.word() == Some(word))
    }
}
