//! Threads for a source's background work, which must not delay its pipeline.

use std::sync::Arc;

use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument as _, Span};

use crate::config::Worker;
use crate::config::internal::SourceConnector;
use crate::credentials::CredentialSource;
use crate::error::Failure;
use crate::offset::Ownership;
use crate::postgres::Session;

/// Runs `work` on a thread with its own runtime, until it ends or the result is dropped.
pub(crate) fn spawn(
    name: &str,
    work: impl AsyncFnOnce() + Send + 'static,
) -> Result<DropGuard, Failure> {
    let failed = |error| Failure::internal(format!("start the {name} thread")).caused_by(error);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let (cancel, span) = (CancellationToken::new(), Span::current());
    let guard = cancel.clone().drop_guard();
    let run = move || runtime.block_on(cancel.run_until_cancelled(work().instrument(span)));
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(run).map_err(failed)?;
    Ok(guard)
}

/// Opens sessions for background work, which outlasts credential rotations and table renames.
pub(crate) struct SessionFactory {
    pub(crate) worker: Arc<Worker>,
    pub(crate) credentials: Arc<CredentialSource>,
    pub(crate) ownership: Ownership,
}

impl SessionFactory {
    /// A session with the server that `pinned` names, and that connector with the current credentials
    /// and table names.
    pub(crate) async fn connect(
        &self,
        pinned: &Arc<SourceConnector>,
        purpose: &str,
    ) -> Result<(Session, SourceConnector), Failure> {
        let (mut worker, mut connector) = (Arc::clone(&self.worker), Arc::clone(pinned));
        (self.credentials.now()).apply_to_source(&mut worker, &mut connector);
        let connector = SourceConnector {
            database: self.credentials.database(&pinned.database),
            ..Arc::unwrap_or_clone(connector)
        };
        let session = Session::open(&connector.database, purpose).await?;
        let (inventory, _) = session
            .read_inventory(&connector, &self.ownership.all())
            .await?;
        Ok((session, connector.following(inventory.renamed)))
    }
}
