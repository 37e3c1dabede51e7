//! Detects a pooler that gives a client another server connection for each transaction.
//!
//! Two connections compare their backend PIDs, before any session state is set.

use super::Session;
use crate::common::error::Failure;
use crate::config::{Database, Host};

/// Sets a parameter that nothing reads: some proxies pin a client to its server connection once it has session
/// state, and those are as good as a direct connection.
const BACKEND: &str = "SET walpost.probe = on; SELECT pg_backend_pid()";

/// The host of `database`, if it is such a pooler. Two clients take turns: with sessions of their own each
/// always sees one backend, and never the other's.
pub(crate) async fn transaction_pooler(database: &Database) -> Result<Option<Host>, Failure> {
    let connect = || Session::connect_unconfigured(database, "reconcile");
    let clients: [Session; 2] = tokio::try_join!(connect(), connect())?.into();
    let mut seen = Vec::new();
    // Irregular, so that a round-robin pool cannot keep in step.
    for client in [0, 0, 1, 0, 1, 1, 0, 1] {
        let pid: i32 = clients[client]
            .row("query the backend PID", BACKEND)
            .await?;
        if seen
            .iter()
            .any(|(other, known)| (*other == client) != (*known == pid))
        {
            return Ok(Some(clients[client].host().clone()));
        }
        seen.push((client, pid));
    }
    Ok(None)
}
