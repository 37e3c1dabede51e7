//! Obtains the connectors' entries in `/status`, from which the verdict and the web UI are derived.

use serde::Deserialize;

use crate::observability::{ConnectorStatus, Observability, ProcessStatus};

#[derive(Debug, Deserialize)]
struct PeerStatus {
    connectors: Vec<ConnectorStatus>,
}

/// Returns the current status of each connector of this process.
pub(crate) fn own(observability: &Observability) -> Vec<ConnectorStatus> {
    ProcessStatus::new(observability).connectors
}

/// Reads the connectors from the body of another worker's `/status`; `None` if it is invalid, or
/// if its problems are not all known. A connector would look well without them.
pub(crate) fn parse(status: &[u8]) -> Option<Vec<ConnectorStatus>> {
    let status: PeerStatus = serde_json::from_slice(status).ok()?;
    if status
        .connectors
        .iter()
        .any(ConnectorStatus::lacks_problem_list)
    {
        return None;
    }
    Some(status.connectors)
}
