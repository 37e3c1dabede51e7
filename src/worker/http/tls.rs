//! TLS of `https://` listeners.

use openssl::ssl::{Ssl, SslContext, SslMethod, SslVerifyMode};
use parking_lot::Mutex;
use tokio::net::TcpStream;

use crate::common::error::Failure;
use crate::common::keystore::Stores;
use crate::common::log::LogCode;
use crate::common::tls::{self, TlsStream};
use crate::config::{ClientAuth, Pem, Secret, ServerTls};
use crate::outbound::http_client::{HttpClient, HttpOptions};

const PREFIX: &str = "listeners.https.ssl.";

/// The TLS 1.2 cipher suites of the listeners, which all have forward secrecy and authenticated
/// encryption.
const CIPHERS: &str = "ECDHE+AESGCM:ECDHE+CHACHA20";

/// The key store and trust store of the HTTPS listeners. A renewed certificate applies to the next
/// connection.
pub(super) struct ListenerTls {
    stores: Stores,
    client_auth: ClientAuth,
    /// The TLS context, which is rebuilt only when the store files change, because opening a
    /// PKCS#12 store is slow by design.
    cache: Mutex<Option<Cached>>,
}

struct Cached {
    files: [Option<Vec<u8>>; 2],
    config: SslContext,
}

impl std::fmt::Debug for ListenerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stores.fmt(f)
    }
}

impl ListenerTls {
    pub(super) fn new(tls: &ServerTls) -> Self {
        let stores = Stores::new(PREFIX, |name| {
            let material = match name {
                "keystore.location" | "keystore.key" => &tls.key,
                "keystore.certificate.chain" => &tls.certificates,
                "truststore.location" | "truststore.certificates" => tls.roots.as_ref()?,
                password => return tls.passwords.get(password).map(Secret::reveal),
            };
            match (material, name.ends_with(".location")) {
                (Pem::File(path), true) => path.to_str(),
                (Pem::Text(text), false) => Some(text.reveal()),
                _ => None,
            }
        });
        Self {
            stores,
            client_auth: tls.client_auth,
            cache: Mutex::default(),
        }
    }

    pub(super) fn server_config(&self) -> Result<SslContext, Failure> {
        let files = self.stores.contents();
        let mut cache = self.cache.lock();
        if let Some(cached) = cache.as_ref().filter(|cached| cached.files == files) {
            return Ok(cached.config.clone());
        }
        let config = self.load()?;
        Ok(cache.insert(Cached { files, config }).config.clone())
    }

    /// Returns an HTTP client for the cluster's other workers, and whether that client verifies
    /// their certificates against the trust store.
    pub(super) fn peer_client(&self, options: HttpOptions) -> Result<(HttpClient, bool), Failure> {
        let trust = self.stores.trust()?;
        let identity = match self.client_auth {
            ClientAuth::Required => self.stores.identity()?,
            ClientAuth::Requested | ClientAuth::None => None,
        };
        let verified = trust.is_some();
        Ok((
            HttpClient::new(HttpOptions {
                trust,
                identity,
                ..options
            })?,
            verified,
        ))
    }

    fn load(&self) -> Result<SslContext, Failure> {
        let invalid =
            |text: &str| Failure::config(format!("{PREFIX}{text}")).coded(LogCode::ListenerFailed);
        let mut builder = tls::context(SslMethod::tls_server())?;
        builder.set_cipher_list(CIPHERS).map_err(tls::setup)?;
        // Without it, OpenSSL fails a client that resumes a verified session.
        builder
            .set_session_id_context(b"walpost")
            .map_err(tls::setup)?;
        let mode = match self.client_auth {
            ClientAuth::None => SslVerifyMode::NONE,
            ClientAuth::Requested => SslVerifyMode::PEER,
            ClientAuth::Required => SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
        };
        builder.set_verify(mode);
        if mode != SslVerifyMode::NONE {
            let anchors = tls::parse(&self.stores.trust()?.unwrap_or_default());
            if anchors.is_empty() {
                return Err(invalid("truststore.*: no usable CA certificate"));
            }
            let store = tls::trust_store(&anchors).map_err(tls::setup)?;
            builder.set_verify_cert_store(store).map_err(tls::setup)?;
            for anchor in &anchors {
                builder.add_client_ca(anchor).map_err(tls::setup)?;
            }
        }
        let identity = self.stores.identity()?;
        let identity = identity.ok_or_else(|| invalid("ssl.keystore.location is required"))?;
        tls::set_identity(&mut builder, &identity).map_err(|error| {
            invalid("ssl.keystore.*: invalid certificate or key").caused_by(error)
        })?;
        Ok(builder.build())
    }
}

/// Performs the handshake with a client.
pub(super) async fn accept(
    context: &SslContext,
    tcp: TcpStream,
) -> Result<TlsStream<TcpStream>, openssl::ssl::Error> {
    // OpenSSL writes each record separately, and Nagle's algorithm would delay the response.
    let _ = tcp.set_nodelay(true);
    let mut stream = TlsStream::new(Ssl::new(context)?, tcp)?;
    stream.accept().await?;
    Ok(stream)
}
