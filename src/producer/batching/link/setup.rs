//! Opens a connection: TCP, TLS, the comparison of API versions, and authentication.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::super::settings::TransportSettings;
use super::super::wire::{Api, Request, Response, code};
use super::addresses::first_to_succeed;
use super::connection::{Connection, Stream};
use super::socket::Socket;
use super::{Cause, LinkError, LinkSettings, WriteGate};
use crate::common::error::{Class, Failure};
use crate::kafka::{Address, failed_with};

/// How long a probe tries one server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a probe also tries the next server, or tries one again.
const PROBE_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn open(
    address: Address,
    settings: Arc<LinkSettings>,
    gate: WriteGate,
) -> Result<Connection, LinkError> {
    let limit = settings.setup_timeout;
    let error = match timeout(limit, establish(&address, &settings, gate)).await {
        Ok(Ok(connection)) => return Ok(connection),
        Ok(Err(error)) => error,
        Err(_) => LinkError::timed_out("the handshake", limit),
    };
    Err(match error.cause {
        Cause::Lost | Cause::TimedOut => LinkError::new(
            Cause::SetupInterrupted,
            format!("connection setup failed: {}", error.message),
        ),
        _ => error,
    })
}

async fn establish(
    address: &Address,
    settings: &Arc<LinkSettings>,
    gate: WriteGate,
) -> Result<Connection, LinkError> {
    // Without a token, a connection would only use up the broker's quota.
    let credential = match &settings.login {
        Some(login) => Some(login.credential().await?),
        None => None,
    };
    let candidates = Socket::resolve(address, &settings.socket).await?;
    let mut connection = reach_any(&address.host, candidates, settings, gate).await?;
    if let Some(credential) = credential {
        credential.authenticate(&mut connection).await?;
    }
    Ok(connection)
}

/// Connects to the first IP address at which a broker responds. A proxy accepts TCP connections even
/// if no broker is behind it.
pub(super) async fn reach_any(
    host: &str,
    candidates: Vec<SocketAddr>,
    settings: &Arc<LinkSettings>,
    gate: WriteGate,
) -> Result<Connection, LinkError> {
    let attempts = candidates
        .into_iter()
        .map(|candidate| reach(host, candidate, settings, gate.clone()))
        .collect();
    first_to_succeed(attempts).await
}

async fn reach(
    host: &str,
    candidate: SocketAddr,
    settings: &Arc<LinkSettings>,
    gate: WriteGate,
) -> Result<Connection, LinkError> {
    // An address that drops packets is reported as unreachable before the whole setup times out.
    let limit = settings.setup_timeout / 2;
    let socket = Socket::connect(candidate, &settings.socket, limit, gate).await?;
    let stream: Box<dyn Stream> = match &settings.tls {
        Some(tls) => Box::new(tls.connect(host, socket).await?),
        None => Box::new(socket),
    };
    let mut connection = Connection::new(stream, Arc::clone(settings));
    require_versions(&mut connection, settings).await?;
    Ok(connection)
}

async fn require_versions(
    connection: &mut Connection,
    settings: &LinkSettings,
) -> Result<(), LinkError> {
    let limit = settings.api_versions_timeout;
    let response = timeout(limit, connection.call(Request::ApiVersions))
        .await
        .map_err(|_| LinkError::timed_out("the ApiVersions request", limit))??;
    let Response::ApiVersions(versions) = response else {
        return Err(LinkError::unexpected_response());
    };
    if !matches!(versions.error, code::NONE | code::UNSUPPORTED_VERSION) {
        let message = format!(
            "the ApiVersions request failed with error {}",
            versions.error
        );
        return Err(LinkError::new(Cause::SetupInterrupted, message));
    }
    let mut needed = vec![Api::Metadata, Api::InitProducerId, Api::Produce];
    if settings.is_transactional {
        needed.extend([Api::FindCoordinator, Api::AddPartitionsToTxn, Api::EndTxn]);
    }
    if settings.login.is_some() {
        needed.extend([Api::SaslHandshake, Api::SaslAuthenticate]);
    }
    let missing = needed.iter().filter(|api| !versions.offers(**api));
    let missing: Vec<String> = missing.map(Api::to_string).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the broker does not offer {}, which transport=batching needs",
        missing.join(", ")
    );
    Err(LinkError::new(Cause::Unsupported, message))
}

/// Checks that a bootstrap server accepts the credentials and offers the needed API versions. An
/// incompatible server is also reported to the fallback.
///
/// # Errors
/// `Config` if a server does not, and `Retriable` if none responds.
pub(crate) async fn probe(settings: &TransportSettings) -> Result<(), Failure> {
    let attempt = "connect to Kafka";
    let mut servers = JoinSet::new();
    for (position, address) in (0_u32..).zip(settings.link.bootstrap.clone()) {
        let settings = Arc::clone(&settings.link);
        servers.spawn(async move {
            sleep(PROBE_DELAY * position).await;
            let outcome = probe_server(&address, &settings).await;
            outcome.map_err(|error| error.at(&address, &settings))
        });
    }
    let mut failure = Failure::internal(attempt);
    while let Some(outcome) = servers.join_next().await {
        if let (Ok(Err(error)), Some(fallback)) = (&outcome, &settings.fallback)
            && error.is_incompatibility()
        {
            fallback.require(&error.message);
        }
        failure = match outcome {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => {
                failed_with(&format!("{attempt}: {}", error.with_remedy()), error.code())
            }
            Err(error) => Failure::internal(attempt).caused_by(error),
        };
        if failure.class() != Class::Retriable {
            break;
        }
    }
    Err(failure)
}

/// Repeats an interrupted setup, which is how a broker enforces its limit on new connections.
async fn probe_server(address: &Address, settings: &Arc<LinkSettings>) -> Result<(), LinkError> {
    let mut latest = LinkError::timed_out("connection setup", PROBE_TIMEOUT);
    let tries = async {
        loop {
            let opening = open(address.clone(), Arc::clone(settings), WriteGate::default());
            match opening.await {
                Err(error) if error.cause == Cause::SetupInterrupted => latest = error,
                outcome => return outcome.map(drop),
            }
            sleep(PROBE_DELAY).await;
        }
    };
    let outcome = timeout(PROBE_TIMEOUT, tries).await;
    outcome.unwrap_or(Err(latest))
}
