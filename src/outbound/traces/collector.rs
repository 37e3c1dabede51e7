//! Exports spans to the collector with OTLP over HTTP.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use opentelemetry_http::{HttpError, Request, Response};
use opentelemetry_otlp::{OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, SpanExporter, WithHttpConfig as _};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::Environment;
use crate::common::keystore::{self, Identity, StoreError};
use crate::common::url::split_credentials;
use crate::outbound::http_client::{HttpClient, HttpOptions};

/// The answer to a batch is a few bytes.
const ANSWER_BYTES: usize = 65_536;

/// The collector that the environment names.
#[derive(Debug)]
pub(super) struct Collector {
    pub(super) exporter: SpanExporter,
    connection: Connection,
}

impl Collector {
    pub(super) fn new(environment: &Environment<'_>) -> Result<Self, String> {
        let connection = Connection::new(environment)?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(connection.clone())
            .build()
            // The library quotes the address, which may hold a password.
            .map_err(|_| {
                "the collector's address is not a URL like http://collector:4318; see \
                 OTEL_EXPORTER_OTLP_ENDPOINT and OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"
            })?;
        Ok(Self {
            exporter,
            connection,
        })
    }

    /// Why the last request failed.
    pub(super) fn trouble(&self) -> String {
        self.connection.trouble.lock().clone()
    }
}

/// A connection for the thread that sends spans. Cheap to clone.
#[derive(Debug, Clone)]
struct Connection {
    client: HttpClient,
    /// The client needs one; that thread has none.
    runtime: Arc<Runtime>,
    trouble: Arc<Mutex<String>>,
}

impl Connection {
    fn new(environment: &Environment<'_>) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("start the exporter's runtime: {error}"))?;
        Ok(Self {
            client: HttpClient::new(options(environment)?)
                .map_err(|failure| failure.to_string())?,
            runtime: Arc::new(runtime),
            trouble: Arc::default(),
        })
    }

    /// Sends a request and waits for the answer.
    fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let address = request.uri().authority().map(|authority| {
            let (_, address) = split_credentials(authority.as_str());
            address.to_owned()
        });
        let answer = self.runtime.block_on(self.client.send(request));
        let attempt = format!("send spans to {}", address.unwrap_or_default());
        match answer {
            Ok(answer) => {
                *self.trouble.lock() = format!("{attempt}: HTTP status {}", answer.status());
                Ok(answer)
            }
            Err(error) => {
                *self.trouble.lock() = error.within("send spans").to_string();
                Err("no response".into())
            }
        }
    }
}

impl opentelemetry_http::HttpClient for Connection {
    /// Blocks: the thread that calls it has nothing else to do.
    fn send_bytes<'s, 'f>(
        &'s self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'f>>
    where
        's: 'f,
        Self: 'f,
    {
        Box::pin(async move { self.send(request) })
    }
}

/// The timeout and the certificates of `OTEL_EXPORTER_OTLP_*`.
fn options(environment: &Environment<'_>) -> Result<HttpOptions, String> {
    let file = |name: &str| environment.of_traces(name);
    let identity = match file("CLIENT_CERTIFICATE").zip(file("CLIENT_KEY")) {
        Some((chain, key)) => Some(Identity {
            chain: load(&chain, keystore::certificates)?,
            key: load(&key, keystore::private_key)?,
        }),
        None => None,
    };
    let trust = file("CERTIFICATE").map(|path| load(&path, keystore::certificates));
    let timeout = environment
        .of_traces("TIMEOUT")
        .and_then(|millis| millis.trim().parse().ok());
    Ok(HttpOptions {
        trust: trust.transpose()?,
        identity,
        timeout: timeout.map_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis),
        max_response_bytes: ANSWER_BYTES,
        keep_alive: true,
        ..HttpOptions::default()
    })
}

fn load<T>(
    path: &str,
    decode: impl Fn(&[u8], Option<&str>) -> Result<T, StoreError>,
) -> Result<T, String> {
    let bytes = crate::common::file::read(path)
        .map_err(|error| format!("{path} cannot be read: {error}"))?;
    decode(&bytes, None).map_err(|error| format!("{path} {error}"))
}
