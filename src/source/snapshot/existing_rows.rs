//! Whether a snapshot would have anything to read.

use super::tables_to_read;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::SourceConnector;
use crate::postgres::{LockTimeout, Session, is_refusal};

/// False only if every table is known to be empty. Streaming needs no access to the rows, so a missing
/// privilege, a policy or a lock is no error.
pub(crate) async fn may_have_rows(
    session: &Session,
    connector: &SourceConnector,
) -> Result<bool, Failure> {
    match has_rows(session, connector).await {
        Err(failure) if is_refusal(&failure) || failure.code() == LogCode::RowSecurityHidesRows => {
            Ok(true)
        }
        result => result,
    }
}

async fn has_rows(session: &Session, connector: &SourceConnector) -> Result<bool, Failure> {
    let (tables, _) = tables_to_read(session, connector).await?;
    for table in tables {
        let timeout = LockTimeout::Short.for_transaction();
        let name = table.qualified();
        let sql = format!("{timeout}; SELECT 1 FROM {name} LIMIT 1");
        if session.has_rows("look for existing rows", &sql).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
