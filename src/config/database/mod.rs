//! How to reach a source's Postgres: `database.*`.
//!
//! `connection` does the same for a read model. The other submodules have the hosts and the driver's settings.

pub(super) mod connection;
mod driver;
mod hosts;
pub(super) mod restrictions;

use std::time::Duration;

use super::problem::Findings;
use super::properties::DATABASE;
use super::secret::Secret;
use super::settings::Settings;
use super::validated::{Database, SessionTarget, SslMode};
use super::value;

/// Reads `database.*`.
pub(super) fn read(settings: &Settings, findings: &mut Findings) -> Database {
    let view = settings.view("", &DATABASE);
    // Debezium passes both prefixes to the driver.
    let get = |name: &str| {
        let values = ["driver", "database"].map(|prefix| settings.get(&format!("{prefix}.{name}")));
        values
            .into_iter()
            .flatten()
            .find(|value| !value.trim().is_empty())
            .map(str::to_owned)
    };
    let word = |name: &str| get(name).unwrap_or_default().trim().to_ascii_lowercase();
    let seconds = |name: &str| Some(Duration::from_secs(get(name)?.trim().parse().ok()?));
    let mode = SslMode::of_word(&word("sslmode"))
        .unwrap_or_else(|| driver::default_mode(word("ssl") == "true", &get));
    let mut tls = driver::tls(driver::with_factory(mode, &get), &get);
    tls.mode_property = match settings.get("driver.sslmode") {
        Some(_) => Some("driver.sslmode"),
        None => Some("database.sslmode"),
    };
    match (&tls.cert, &tls.key) {
        (Some(_), None) => view.problem("database.sslcert", "requires database.sslkey", findings),
        (None, Some(_)) => view.problem("database.sslkey", "requires database.sslcert", findings),
        _ => {}
    }
    let requirements = restrictions::read(&tls, &get).unwrap_or_else(|(name, text)| {
        let prefix = match settings.get(&format!("driver.{name}")) {
            Some(_) => "driver",
            None => "database",
        };
        findings.problem(settings.origin(), &format!("{prefix}.{name}"), text);
        Default::default()
    });
    let server_type = server_type(&word("targetServerType"))
        .filter(|_| settings.get("database.target.session.attrs").is_none());
    let hosts = hosts::read(settings, findings);
    Database {
        target: server_type.unwrap_or_else(|| hosts::target(settings, &hosts)),
        hosts,
        user: view.text("database.user"),
        password: view
            .configured("database.password")
            .filter(|password| !password.is_empty())
            .map(Secret::new),
        dbname: view.text("database.dbname"),
        iam: driver::iam(
            view.optional("database.connection.factory.class").is_some(),
            &get,
        ),
        tls,
        tcp_keepalive: word("tcpKeepAlive") != "false",
        initial_statements: value::statements(&view.text("database.initial.statements")),
        query_timeout: seconds("socketTimeout").unwrap_or(view.millis("database.query.timeout.ms")),
        connect_timeout: ["loginTimeout", "connectTimeout"]
            .into_iter()
            .filter_map(seconds)
            .find(|limit| !limit.is_zero())
            .unwrap_or(view.millis("connection.validation.timeout.ms")),
        by_url: false,
        requirements,
    }
}

fn server_type(word: &str) -> Option<SessionTarget> {
    Some(match word {
        "any" => SessionTarget::Any,
        "primary" | "master" => SessionTarget::Primary,
        "secondary" | "slave" => SessionTarget::Standby,
        "prefersecondary" | "preferslave" => SessionTarget::PreferStandby,
        _ => return None,
    })
}
