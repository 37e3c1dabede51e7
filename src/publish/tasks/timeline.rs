//! Keeps the offset's timeline current while the connector streams from a replica.
//!
//! A logical stream passes a switchover or a promotion without a message. An offset with the old timeline
//! would then look as if it had commits that the new primary lacks.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{debug, info};

use crate::offset::OffsetStore;
use crate::postgres::{ServerIdentity, Session};
use crate::publish::context::Context;
use crate::source::Server;

/// Each poll opens a replication connection, because SQL shows a replica's timeline only after a restartpoint.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Ends once the server is a primary, whose timeline changes only with a restart.
pub(super) fn follow(
    context: &Context,
    session: Session,
    store: Arc<OffsetStore>,
    mut known: ServerIdentity,
) -> impl Future<Output = ()> + use<> {
    let connector = Arc::clone(&context.connector);
    let credentials = Arc::clone(&context.credential_source);
    async move {
        while known.in_recovery {
            sleep(POLL_INTERVAL).await;
            let database = credentials.database(&connector.database);
            match Box::pin(Server::new(&session).identify(&database)).await {
                Ok(server) if server.timeline > known.timeline => {
                    info!(
                        timeline = server.timeline,
                        "the server is on a new timeline"
                    );
                    store.follow_timeline(server.timeline);
                    known = server;
                }
                Ok(_) => {}
                Err(error) => debug!(%error, "cannot read the replica's timeline"),
            }
        }
    }
}
