//! Loads a configuration with what `config` cannot know offline: the values of remote config providers,
//! and the stored offsets on which the worker's `change.events` depends. Every command but `validate` loads
//! through this module, so that all of them choose the same mode.

use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::{Definition, LoadRequest, Loaded, Problem, load_with};
use crate::offset::{Mode, stored_mode};
use crate::outbound::credentials::RETRY_INTERVAL;
use crate::outbound::credentials::providers::fetch;

/// # Errors
/// See [`prepare`].
pub(crate) async fn load(request: &LoadRequest) -> Result<Result<Loaded, Vec<Problem>>, Failure> {
    load_with(request, prepare).await
}

/// [`load`] that waits for unavailable providers and brokers.
///
/// # Errors
/// Every problem of the configuration, and the code to log them with.
pub(crate) async fn load_when_available(
    request: &LoadRequest,
) -> Result<Loaded, (LogCode, Vec<Problem>)> {
    let loaded = load_with(request, async |definition: &mut Definition| {
        let mut logged = String::new();
        loop {
            let (code, text) = match fetch(definition).await {
                Err(outage) => (
                    outage.code(),
                    format!("{outage}; retrying until the config provider is available"),
                ),
                Ok(()) => match decide_modes(definition).await {
                    Err(outage) if outage.class() == Class::Retriable => {
                        (outage.code(), format!("{outage}; retrying"))
                    }
                    outcome => return outcome,
                },
            };
            if logged != text {
                warn!(code, "{text}");
                logged = text;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    });
    match loaded.await {
        Ok(loaded) => loaded.map_err(|problems| (LogCode::ConfigInvalid, problems)),
        Err(failure) => Err((failure.code(), problem(failure))),
    }
}

/// [`Definition::resolve`] after [`prepare`]; an outage is one of the problems.
pub(crate) async fn resolve(mut definition: Definition) -> Result<Loaded, Vec<Problem>> {
    drop(fetch(&definition).await);
    decide_modes(&mut definition).await.map_err(problem)?;
    definition.resolve()
}

/// # Errors
/// A provider is unavailable, or an offset that decides a mode cannot be read.
pub(crate) async fn prepare(definition: &mut Definition) -> Result<(), Failure> {
    fetch(definition).await?;
    decide_modes(definition).await
}

/// The second step of [`prepare`].
pub(crate) async fn decide_modes(definition: &mut Definition) -> Result<(), Failure> {
    for config in definition.undecided() {
        let source = config.single_source("change.events")?;
        let mode = match stored_mode(&config.worker, source).await {
            Ok(mode) => mode,
            // A damaged offset stops a start in either mode, and must not prevent its own repair.
            Err(failure) if failure.class() == Class::Gap => None,
            Err(failure) => {
                return Err(failure.within(&format!(
                    "the worker's change.events=true depends on the stored offset of {:?}",
                    source.name
                )));
            }
        };
        definition.decide(&source.origin, mode == Some(Mode::Outbox));
    }
    Ok(())
}

fn problem(failure: Failure) -> Vec<Problem> {
    vec![Problem::of_failure("worker", &failure)]
}
