//! The outbound HTTP/1.1 client: TLS, proxies, timeouts and a limit on the response size.
//!
//! It follows no redirects, so credentials only reach the host that the caller named. Errors name
//! the method and the host, never a path, query, header or body.

mod tls;

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service as _;

use crate::common::error::Failure;
use crate::common::keystore::Identity;
use crate::common::log::LogCode;
use crate::common::url::split_credentials;

type BoxError = Box<dyn Error + Send + Sync>;
type Connection = SendRequest<Full<Bytes>>;

/// Percent-encodes everything but the unreserved characters of RFC 3986.
pub(crate) fn encode_component(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Whether the same request may succeed later.
pub(crate) fn is_transient(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(
            status,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS
        )
}

/// How requests reach their host.
#[derive(Clone)]
pub(crate) enum Proxy {
    Direct,
    /// `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
    Environment,
    /// `http://[user:password@]host:port`.
    Url(String),
}

pub(crate) struct HttpOptions {
    /// CA certificates; `None` uses those of the system.
    pub(crate) trust: Option<Vec<CertificateDer<'static>>>,
    /// The client certificate.
    pub(crate) identity: Option<Identity>,
    /// `false` accepts any certificate.
    pub(crate) verify_certificate: bool,
    pub(crate) verify_hostname: bool,
    pub(crate) proxy: Proxy,
    pub(crate) connect_timeout: Duration,
    /// Limit on a whole request, from name resolution to the last byte of the response.
    pub(crate) timeout: Duration,
    pub(crate) max_response_bytes: usize,
    /// Reuse the last connection. It belongs to the runtime that opened it, so this is only for a
    /// client that stays on one runtime.
    pub(crate) keep_alive: bool,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            trust: None,
            identity: None,
            verify_certificate: true,
            verify_hostname: true,
            proxy: Proxy::Direct,
            connect_timeout: Duration::from_secs(10),
            timeout: Duration::from_secs(30),
            max_response_bytes: 4 << 20,
            keep_alive: false,
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpClient(Arc<Shared>);

struct Shared {
    options: HttpOptions,
    tls: tls::Connector,
    proxies: Matcher,
    /// The last connection and its origin.
    idle: Mutex<Option<(Uri, Connection)>>,
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient").finish_non_exhaustive()
    }
}

impl HttpClient {
    /// A client for a running walpost, whose /status and /metrics can be large.
    pub(crate) fn for_walpost(timeout: Duration) -> Result<Self, Failure> {
        Self::new(HttpOptions {
            timeout,
            max_response_bytes: 64 << 20,
            ..HttpOptions::default()
        })
    }

    pub(crate) fn new(options: HttpOptions) -> Result<Self, Failure> {
        let proxies = match &options.proxy {
            Proxy::Direct => Matcher::builder().build_lossy(),
            Proxy::Environment => Matcher::from_env(),
            // The matcher would ignore an invalid URL and connect directly.
            Proxy::Url(url) if url.parse().ok().as_ref().and_then(origin_of).is_none() => {
                return Err(Failure::config("invalid proxy; expected http://host:port"));
            }
            Proxy::Url(url) => Matcher::builder().all(url).build_lossy(),
        };
        Ok(Self(Arc::new(Shared {
            tls: tls::Connector::new(&options)?,
            options,
            proxies,
            idle: Mutex::default(),
        })))
    }

    /// Sends a request with an absolute URL and returns the response, whatever its status.
    ///
    /// An invalid URL or a rejected certificate is a configuration error; other errors are retriable.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Failure> {
        let origin = origin_of(request.uri())
            .ok_or_else(|| Failure::config("invalid URL; expected http[s]://host[:port]/path"))?;
        let attempt = format!("{} {}", request.method(), authority(&origin));
        let HttpOptions {
            timeout,
            max_response_bytes,
            ..
        } = self.0.options;
        match tokio::time::timeout(timeout, self.exchange(origin, request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Failure::retriable(format!(
                "{attempt}: the response exceeds {max_response_bytes} bytes"
            ))),
            Ok(Err(error)) if tls::is_rejection(&*error) => {
                let failure = Failure::config(format!("{attempt}: TLS handshake failed"))
                    .coded(LogCode::HttpsHandshakeFailed);
                Err(failure.about_access().caused_by(error))
            }
            Ok(Err(error)) => Err(Failure::retriable(attempt).caused_by(error)),
            Err(_) => Err(Failure::retriable(format!(
                "{attempt}: timed out after {} ms",
                timeout.as_millis()
            ))),
        }
    }

    async fn exchange(
        &self,
        origin: Uri,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, BoxError> {
        let proxy = self.0.proxies.intercept(&origin);
        let request = addressed(request, &origin, proxy.as_ref())?.map(Full::new);
        let (connection, response) = match self.try_idle(&origin, &request).await {
            Some(reused) => reused,
            None => {
                let mut connection = self.connect(&origin, proxy).await?;
                let response = connection.send_request(request).await?;
                (connection, response)
            }
        };
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.0.options.max_response_bytes)
            .collect()
            .await?;
        if self.0.options.keep_alive {
            *self.0.idle.lock() = Some((origin, connection));
        }
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    /// A failure here is not reported: the server may close an idle connection at any time.
    async fn try_idle(
        &self,
        origin: &Uri,
        request: &Request<Full<Bytes>>,
    ) -> Option<(Connection, Response<Incoming>)> {
        let (_, mut connection) = self
            .0
            .idle
            .lock()
            .take()
            .filter(|(last, _)| last == origin)?;
        connection.ready().await.ok()?;
        let response = connection.send_request(request.clone()).await.ok()?;
        Some((connection, response))
    }

    async fn connect(
        &self,
        origin: &Uri,
        proxy: Option<Intercept>,
    ) -> Result<Connection, BoxError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(self.0.options.connect_timeout));
        let stream = match proxy {
            None => tcp.call(origin.clone()).await?,
            Some(proxy) if proxy.uri().scheme_str() != Some("http") => {
                return Err("only http:// proxies are supported".into());
            }
            Some(proxy) if is_https(origin) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
                if let Some(credentials) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(credentials.clone());
                }
                tunnel.call(origin.clone()).await?
            }
            Some(proxy) => tcp.call(proxy.uri().clone()).await?,
        };
        if !is_https(origin) {
            return handshake(stream.into_inner()).await;
        }
        let host = origin.host().unwrap_or_default().trim_matches(['[', ']']);
        handshake(self.0.tls.connect(host, stream.into_inner()).await?).await
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection, BoxError> {
    let (connection, driver) = http1::handshake(TokioIo::new(stream)).await?;
    // Ends when the connection and its response are dropped.
    tokio::spawn(driver);
    Ok(connection)
}

/// Scheme, host and port of a valid URL, without user information.
fn origin_of(url: &Uri) -> Option<Uri> {
    let scheme = url
        .scheme_str()
        .filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let host = url.host().filter(|host| !host.is_empty())?;
    let (_, address) = split_credentials(authority(url));
    // `Uri` treats a port that is out of range as absent.
    if address != host && url.port().is_none() {
        return None;
    }
    format!("{scheme}://{address}").parse().ok()
}

fn authority(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// Sets the request target and `Host`. Only a proxy that reads the request gets the absolute URL.
fn addressed(
    mut request: Request<Bytes>,
    origin: &Uri,
    proxy: Option<&Intercept>,
) -> Result<Request<Bytes>, BoxError> {
    let host = authority(origin);
    let mut target = request.uri().path().to_owned();
    if let Some(query) = request.uri().query() {
        target = format!("{target}?{query}");
    }
    let headers = request.headers_mut();
    headers.entry(HOST).or_insert(HeaderValue::from_str(host)?);
    if let Some(proxy) = proxy.filter(|_| !is_https(origin)) {
        target = format!("http://{host}{target}");
        if let Some(credentials) = proxy.basic_auth() {
            headers.insert(PROXY_AUTHORIZATION, credentials.clone());
        }
    }
    *request.uri_mut() = target.parse()?;
    Ok(request)
}

#[cfg(test)]
mod tests;
