//! Keeps two connectors off one replication slot: each would confirm it past the other's events.

use std::collections::HashSet;

use super::Herder;
use super::letters::resolved;
use super::offsets::run_local_on_thread;
use super::validation::problem;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::log::{LogCode, warn};
use crate::common::losses::OF_DROPPED_SLOT;
use crate::config::{Connector, Database, Definition, Host, Problem, Properties};
use crate::postgres::{Session, literal};
use crate::source::ReplicationSlot;

impl Herder {
    /// Returns a validation problem if another connector, running or not, uses the same replication
    /// slot on the same server as `config`.
    pub(super) async fn slot_conflict(&self, config: &Properties) -> Option<Problem> {
        let Ok((_, Connector::Source(new))) = self.resolve(config).await else {
            return None;
        };
        let slot = &new.slot.name;
        let names = self.names().unwrap_or_default();
        for name in names.iter().filter(|name| *name != config.name()) {
            let Ok(info) = self.info(name) else { continue };
            // Resolving may call a secret store, so rule out most connectors by their text.
            let written = info.config.0.get("slot.name");
            if written.is_none_or(|written| written.trim() == slot || written.contains("${"))
                && let Ok((_, Connector::Source(other))) = self.resolve(&info.config).await
                && other.slot.name == *slot
                && !servers(&new.database).is_disjoint(&servers(&other.database))
            {
                let text = format!(
                    "slot {slot:?} is already used by connector {name:?} on the same server; \
                     give each connector its own slot"
                );
                return Some(problem(config, "slot.name", text));
            }
        }
        None
    }
}

/// Logs a warning if a deleted source leaves its replication slot behind. The query runs in the
/// background, so the response does not wait for the database.
pub(super) fn warn_if_slot_remains(deleted: Definition) {
    tokio::spawn(run_local_on_thread(move || async move {
        let config = resolved(&deleted).await?;
        let source = match config.connectors.first() {
            Some(Connector::Source(source)) if !source.slot.drop_on_stop => source,
            _ => return Ok(()),
        };
        let slot = &source.slot.name;
        let found = async {
            let session = Session::open(&source.database, "check").await?;
            ReplicationSlot::new(&session, slot).state().await
        };
        let remains = match found.await {
            Ok(None) => return Ok(()),
            Ok(Some(_)) => "remains".to_owned(),
            Err(failure) => format!("probably remains ({failure})"),
        };
        let statement = format!("SELECT pg_drop_replication_slot({})", literal(slot));
        let warning = Diagnostic::new(format!(
            "the connector is deleted, but its replication slot {remains} and retains WAL until the \
             disk is full; {OF_DROPPED_SLOT}"
        ))
        .step(Step::sql("Unless a connector will resume from it, drop it", statement).manual());
        warn!(
            LogCode::SlotOrphaned,
            connector = source.name,
            slot,
            message = warning.as_field()
        );
        Ok(())
    }));
}

/// Returns the normalized host names and ports of `database`, for detecting a shared slot. Names
/// are not resolved, since one load balancer often fronts many servers. A server under two names is
/// caught later, when the second connector verifies the slot's holder.
fn servers(database: &Database) -> HashSet<(String, u16)> {
    let server = |host: &Host| match host.name.as_str() {
        "127.0.0.1" | "::1" => ("localhost".to_owned(), host.port),
        name => (name.trim_end_matches('.').to_lowercase(), host.port),
    };
    database.hosts.iter().map(server).collect()
}
