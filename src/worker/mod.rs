//! `walpost run`: the connectors of one process and its listeners, from startup to shutdown.
//!
//! `fleet` runs a thread for each connector. `herder` manages the connectors, from files or from the
//! topics that `cluster` follows. `verdict` sums up their state for an operator. `http` and `systemd` are
//! the interfaces to the outside. `edits` notices an edited file.
//!
//! One access check governs both changing connectors and reading secrets.

pub(crate) mod cluster;
mod edits;
pub(crate) mod fleet;
pub(crate) mod herder;
pub(crate) mod http;
mod systemd;
pub(crate) mod verdict;

use tokio_util::sync::CancellationToken;

use crate::common::error::Failure;
use crate::config::Config;
use fleet::Fleet;
use herder::Herder;
use http::Listeners;

/// Runs the connectors of `config` until `stop` is cancelled or all have ended. If `config` has no
/// connectors, runs those of its Connect cluster until `stop` is cancelled. For `keep_running`, see
/// [`Fleet::keep_running`].
///
/// Returns the process exit code: 0 after clean stops, otherwise that of the first connector (in
/// the order given) that stopped on an error.
///
/// # Errors
/// A listener cannot be opened, two connectors have the same name, or the cluster's topics are
/// unusable.
pub(crate) async fn serve(
    config: Config,
    keep_running: bool,
    stop: CancellationToken,
) -> Result<u8, Failure> {
    let listeners = Listeners::open(&config.worker).await?;
    let worker_id = listeners.worker_id().to_owned();
    let fleet = Fleet::new(stop.clone());
    let serving = CancellationToken::new();
    let code = if config.connectors.is_empty() {
        let herder = Herder::for_cluster(fleet.clone(), &worker_id, config.clone());
        listeners.serve(herder.clone(), serving.clone()).await?;
        // Report readiness first, so that systemd does not restart a process that is waiting for
        // Kafka.
        systemd::attend(fleet.observability().clone(), stop.clone());
        let opened = |cluster| herder.take_over(cluster);
        cluster::serve(config, fleet, worker_id, opened, stop).await?;
        0
    } else {
        let fleet = fleet.keep_running(keep_running);
        let herder = Herder::for_files(fleet.clone(), &worker_id, config)?;
        // The herder watches the files for as long as it exists, also without a listener.
        listeners.serve(herder.clone(), serving.clone()).await?;
        systemd::attend(fleet.observability().clone(), stop);
        fleet.finished().await
    };
    serving.cancel();
    Ok(code)
}
