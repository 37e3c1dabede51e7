//! The HTTP listeners. Their sockets are bound before any connector starts, and are served by a
//! dedicated thread that limits the number and duration of connections.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::peers::PeerTls;
use super::router;
use super::startup::ConnectionDeadline;
use super::tls::{self, ListenerTls};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{Listener, Login, Worker, Writers};
use crate::worker::herder::Herder;

/// The maximum lifetime of an HTTP connection, which serves one request. A request that waits for
/// the worker's startup extends it.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit for the request line and the headers together.
pub(super) const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The maximum number of open connections per socket. A further connection closes the oldest, so
/// that slow clients cannot lock out a health probe.
pub(super) const CONNECTIONS_MAX: usize = 64;

/// The delay after a failed `accept`, which lets a shortage such as that of file descriptors pass.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The HTTP listeners of a process, which are bound but do not serve requests yet.
#[derive(Debug)]
pub(crate) struct Listeners {
    sockets: Vec<(StdListener, Option<Arc<ListenerTls>>)>,
    worker_id: String,
    writers: Writers,
    login: Option<Login>,
    peer_tls: PeerTls,
}

/// The listener that accepted a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListenerInfo {
    /// Whether the listener is bound to a loopback address.
    pub(super) local: bool,
    /// The listener's URL scheme, `http` or `https`.
    pub(super) scheme: &'static str,
}

impl Listeners {
    /// Binds all of the worker's listeners.
    ///
    /// # Errors
    /// `Config`: an address cannot be bound, or the TLS configuration is invalid.
    pub(crate) async fn open(worker: &Worker) -> Result<Self, Failure> {
        let mut sockets = Vec::new();
        let tls = worker.https.as_ref().map(ListenerTls::new).map(Arc::new);
        for listener in &worker.listeners {
            let https = tls.clone().filter(|_| listener.tls);
            if let Some(https) = &https {
                https.server_config()?;
            }
            let bound = bind(listener).await?.into_iter();
            sockets.extend(bound.map(|socket| (socket, https.clone())));
        }
        let mut first = None;
        for (socket, https) in &sockets {
            let address = address(socket)?;
            let web_ui = web_ui_url(address, https.is_some());
            tracing::info!(%address, %web_ui, "listening");
            first.get_or_insert(address);
        }
        Ok(Self {
            sockets,
            worker_id: worker_id(worker, first),
            writers: worker.writers,
            login: worker.login.clone(),
            peer_tls: PeerTls(tls.filter(|_| advertises_tls(worker))),
        })
    }

    /// The addresses that are bound.
    #[cfg(test)]
    pub(crate) fn addresses(&self) -> Result<Vec<SocketAddr>, Failure> {
        let sockets = self.sockets.iter();
        sockets.map(|(socket, _)| address(socket)).collect()
    }

    /// The advertised host and port of this process, by which Connect identifies a worker.
    pub(crate) fn worker_id(&self) -> &str {
        &self.worker_id
    }

    /// Starts the thread that serves HTTP requests until `shutdown` is cancelled.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(crate) async fn serve(
        self,
        herder: Herder,
        shutdown: CancellationToken,
    ) -> Result<(), Failure> {
        if self.sockets.is_empty() {
            return Ok(());
        }
        let router = router(herder, self.writers, self.login).layer(Extension(self.peer_tls));
        let (started, outcome) = oneshot::channel();
        std::thread::Builder::new()
            .name("walpost-http".to_owned())
            .spawn(move || run(self.sockets, router, &shutdown, started))
            .map_err(|error| Failure::internal("start the HTTP thread").caused_by(error))?;
        match outcome.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(Failure::internal("start the HTTP server").caused_by(error)),
            Err(_) => Err(Failure::internal("the HTTP thread exited during startup")),
        }
    }
}

fn address(socket: &StdListener) -> Result<SocketAddr, Failure> {
    socket
        .local_addr()
        .map_err(|error| Failure::internal("read a listener's address").caused_by(error))
}

/// Browsers reject a wildcard address, so `localhost` replaces it.
fn web_ui_url(address: SocketAddr, tls: bool) -> String {
    if address.ip().is_unspecified() {
        format!("{}://localhost:{}/", scheme(tls), address.port())
    } else {
        format!("{}://{address}/", scheme(tls))
    }
}

/// Whether the port in the worker id belongs to an `https://` listener.
fn advertises_tls(worker: &Worker) -> bool {
    let mut listeners = worker.listeners.iter();
    let advertised = listeners.find(|listener| Some(listener.port) == worker.advertised_port);
    advertised
        .or(worker.listeners.first())
        .is_some_and(|listener| listener.tls)
}

/// Builds the worker's `host:port` id. The advertised host and port take precedence over the
/// `first` bound address, and the machine's host name replaces a wildcard address.
fn worker_id(worker: &Worker, first: Option<SocketAddr>) -> String {
    let port = worker
        .advertised_port
        .or(first.map(|address| address.port()));
    let port = port.unwrap_or_default();
    let bound = first
        .map(|address| address.ip())
        .filter(|ip| !ip.is_unspecified());
    let name = || std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    match (&worker.advertised_host, bound) {
        (Some(host), _) => authority(host, port),
        (None, Some(ip)) => SocketAddr::new(ip, port).to_string(),
        (None, None) => {
            let name = name().unwrap_or_else(|| "localhost".to_owned());
            format!("{}:{port}", name.trim())
        }
    }
}

/// Joins a host and a port as a URL does. Kubernetes reports a pod's IPv6 address without brackets.
fn authority(host: &str, port: u16) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Binds a socket for each address of the listener's host. An address family that this machine
/// lacks is skipped if another one works.
async fn bind(listener: &Listener) -> Result<Vec<StdListener>, Failure> {
    let wanted = candidates(listener).await?;
    let mut bound: Vec<StdListener> = Vec::new();
    let mut absent = None;
    let mut port = listener.port;
    for ip in wanted {
        match listen(SocketAddr::new(ip, port)) {
            Ok(socket) => {
                // The other addresses of one name share the port that was free for the first.
                port = socket.local_addr().map_or(port, |address| address.port());
                bound.push(socket);
                if ip == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
                    break; // takes IPv4 too
                }
            }
            Err(error) if is_absent_family(&error) => absent = Some(error),
            Err(error) => return Err(bind_failure(listener, error)),
        }
    }
    match absent {
        Some(error) if bound.is_empty() => Err(bind_failure(listener, error)),
        _ => Ok(bound),
    }
}

async fn candidates(listener: &Listener) -> Result<Vec<IpAddr>, Failure> {
    if listener.host.is_empty() {
        return Ok(vec![
            Ipv6Addr::UNSPECIFIED.into(),
            Ipv4Addr::UNSPECIFIED.into(),
        ]);
    }
    let host = listener.host.trim_matches(['[', ']']);
    let mut addresses: Vec<IpAddr> = lookup_host((host, listener.port))
        .await
        .map_err(|error| bind_failure(listener, error))?
        .map(|address| address.ip())
        .collect();
    addresses.sort();
    addresses.dedup();
    if addresses.is_empty() {
        return Err(bind_failure(listener, ErrorKind::AddrNotAvailable.into()));
    }
    Ok(addresses)
}

fn listen(address: SocketAddr) -> io::Result<StdListener> {
    let socket = StdListener::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Whether a bind has failed with `EAFNOSUPPORT` or `EADDRNOTAVAIL`, as it does on a machine
/// without IPv6.
fn is_absent_family(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

fn bind_failure(listener: &Listener, error: io::Error) -> Failure {
    let Listener { host, port, tls } = listener;
    let scheme = scheme(*tls);
    let remedy = match error.kind() {
        ErrorKind::AddrInUse => "Choose another port, or 0 for a free one.",
        ErrorKind::PermissionDenied => "Choose a port above 1023.",
        _ => "Use an address of this machine.",
    };
    Failure::config(format!(
        "listen on {scheme}://{host}:{port} (property listeners)"
    ))
    .detail(remedy)
    .coded(LogCode::ListenerFailed)
    .caused_by(error)
}

fn scheme(tls: bool) -> &'static str {
    if tls { "https" } else { "http" }
}

/// Serves `sockets` on the calling thread until `shutdown` is cancelled. Reports the result of
/// startup through `started`.
fn run(
    sockets: Vec<(StdListener, Option<Arc<ListenerTls>>)>,
    router: Router,
    shutdown: &CancellationToken,
    started: oneshot::Sender<io::Result<()>>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            // The caller may have been cancelled.
            let _ = started.send(Err(error));
            return;
        }
    };
    runtime.block_on(async {
        let mut accepting = JoinSet::new();
        let mut registered = Ok(());
        for (socket, https) in sockets {
            match TcpListener::from_std(socket) {
                Ok(listener) => {
                    let local = listener
                        .local_addr()
                        .is_ok_and(|address| address.ip().is_loopback());
                    let info = ListenerInfo {
                        local,
                        scheme: scheme(https.is_some()),
                    };
                    let router = router.clone().layer(Extension(info));
                    accepting.spawn(accept(listener, https, router));
                }
                Err(error) => registered = Err(error),
            }
        }
        let failed = registered.is_err();
        let _ = started.send(registered);
        if !failed {
            shutdown.cancelled().await;
        }
    });
}

async fn accept(listener: TcpListener, https: Option<Arc<ListenerTls>>, router: Router) {
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                open.retain(|connection| !connection.is_finished());
                if open.len() >= CONNECTIONS_MAX
                    && let Some(oldest) = open.pop_front()
                {
                    oldest.abort();
                    tracing::debug!("connection limit reached; closed the oldest HTTP connection");
                }
                let task = tokio::spawn(handle_connection(stream, https.clone(), router.clone()));
                open.push_back(task.abort_handle());
            }
            Err(error) => {
                tracing::debug!(%error, "accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves one connection, including its TLS handshake, until its deadline. Disconnects
/// and timeouts are logged only at debug level.
async fn handle_connection(stream: TcpStream, https: Option<Arc<ListenerTls>>, router: Router) {
    let deadline = ConnectionDeadline::new();
    let serving = async {
        let Some(https) = https else {
            return serve_request(stream, router, deadline.clone()).await;
        };
        match https.server_config() {
            Ok(config) => match tls::accept(&config, stream).await {
                Ok(stream) => serve_request(stream, router, deadline.clone()).await,
                Err(error) => tracing::debug!(%error, "TLS handshake with an HTTP client"),
            },
            Err(failure) => warn!(LogCode::ListenerFailed, "{failure}"),
        }
    };
    tokio::select! {
        () = serving => {}
        () = deadline.expired() => tracing::debug!("an HTTP client timed out"),
    }
}

/// Serves a single HTTP/1 request on `stream`, without keep-alive.
async fn serve_request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    deadline: ConnectionDeadline,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(deadline.clone());
        router.call(request)
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "serve an HTTP connection");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_advertised_ipv6_address_gets_brackets() {
        for (host, expected) in [
            ("fd00::5", "[fd00::5]:8083"),
            ("[fd00::5]", "[fd00::5]:8083"),
            ("10.0.0.5", "10.0.0.5:8083"),
            ("worker", "worker:8083"),
        ] {
            assert_eq!(super::authority(host, 8083), expected);
        }
    }

    #[test]
    fn a_browser_can_open_the_url_of_the_web_ui() {
        for (address, tls, url) in [
            ("127.0.0.1:8083", false, "http://127.0.0.1:8083/"),
            ("[::1]:8443", true, "https://[::1]:8443/"),
            ("[::]:8083", false, "http://localhost:8083/"),
        ] {
            assert_eq!(super::web_ui_url(address.parse().unwrap(), tls), url);
        }
    }
}
