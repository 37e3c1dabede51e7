//! TLS of `https://` listeners.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

use crate::config::{ClientAuth, Pem, Secret, ServerTls};
use crate::error::Failure;
use crate::http_client::{HttpClient, HttpOptions};
use crate::keystore::Stores;

const PREFIX: &str = "listeners.https.ssl.";

/// The stores of the listeners. A renewed certificate applies to the next connection.
pub(super) struct ListenerTls {
    stores: Stores,
    client_auth: ClientAuth,
    /// Opening a PKCS#12 store is slow by design, so it is done only when the files change.
    cache: Mutex<Option<Cached>>,
}

struct Cached {
    files: [Option<Vec<u8>>; 2],
    config: Arc<ServerConfig>,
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

    pub(super) fn server_config(&self) -> Result<Arc<ServerConfig>, Failure> {
        let files = self.stores.contents();
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = cache.as_ref().filter(|cached| cached.files == files) {
            return Ok(Arc::clone(&cached.config));
        }
        let config = Arc::new(self.load()?);
        Ok(Arc::clone(&cache.insert(Cached { files, config }).config))
    }

    /// A client for the other workers, and whether it verifies them against the trust store.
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

    fn load(&self) -> Result<ServerConfig, Failure> {
        let invalid = |text: &str| Failure::config(format!("{PREFIX}{text}"));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| Failure::internal("choose TLS versions").caused_by(error))?;
        let builder = match self.client_auth {
            ClientAuth::None => builder.with_no_client_auth(),
            wanted => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(self.stores.trust()?.unwrap_or_default());
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = match wanted {
                    ClientAuth::Required => verifier,
                    _ => verifier.allow_unauthenticated(),
                };
                let verifier = verifier.build().map_err(|error| {
                    invalid("truststore.*: no usable CA certificate").caused_by(error)
                })?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let identity = self.stores.identity()?;
        let identity = identity.ok_or_else(|| invalid("keystore.location is required"))?;
        builder
            .with_single_cert(identity.chain, identity.key)
            .map_err(|error| invalid("keystore.*: invalid certificate or key").caused_by(error))
    }
}
