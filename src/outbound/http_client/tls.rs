//! Server verification and the client certificate of outbound HTTPS.

use std::error::Error;
use std::sync::LazyLock;

use openssl::ssl::{self, SslContext, SslMethod, SslVerifyMode};
use openssl::x509::{X509, X509VerifyResult};
use tokio::net::TcpStream;

use super::{BoxError, HttpOptions};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::tls::{self, TlsStream};

/// Loaded at the first handshake that needs them; most processes have none.
static SYSTEM_ROOTS: LazyLock<Vec<X509>> = LazyLock::new(|| tls::parse(&tls::system_roots()));

#[derive(Debug, thiserror::Error)]
#[error("invalid peer certificate: {0}")]
struct InvalidCertificate(X509VerifyResult);

pub(super) struct Connector {
    context: SslContext,
    /// `None` uses those of the system.
    anchors: Option<Vec<X509>>,
    verify_hostname: bool,
}

impl Connector {
    pub(super) fn new(options: &HttpOptions) -> Result<Self, Failure> {
        let mut builder = tls::context(SslMethod::tls_client())?;
        builder.set_verify(if options.verify_certificate {
            SslVerifyMode::PEER
        } else {
            SslVerifyMode::NONE
        });
        if let Some(identity) = &options.identity {
            tls::set_identity(&mut builder, identity).map_err(|error| {
                Failure::config("invalid client certificate or key")
                    .coded(LogCode::KeyStoreInvalid)
                    .about_access()
                    .caused_by(error)
            })?;
        }
        Ok(Self {
            context: builder.build(),
            anchors: options.trust.as_deref().map(tls::parse),
            verify_hostname: options.verify_hostname,
        })
    }

    pub(super) async fn connect(
        &self,
        host: &str,
        tcp: TcpStream,
    ) -> Result<TlsStream<TcpStream>, BoxError> {
        let host = host.strip_suffix('.').unwrap_or(host);
        // OpenSSL skips the check for an empty name.
        if host.is_empty() {
            return Err("invalid host name".into());
        }
        let mut ssl = tls::session(&self.context, host)?;
        let anchors = self.anchors.as_ref().unwrap_or_else(|| &SYSTEM_ROOTS);
        ssl.set_verify_cert_store(tls::trust_store(anchors)?)?;
        if self.verify_hostname {
            match host.parse() {
                Ok(address) => ssl.param_mut().set_ip(address)?,
                Err(_) => ssl.param_mut().set_host(host)?,
            }
        }
        let mut stream = TlsStream::new(ssl, tcp)?;
        match (stream.connect().await, stream.ssl().verify_result()) {
            (Ok(()), _) => Ok(stream),
            (Err(error), X509VerifyResult::OK) => Err(error.into()),
            (Err(_), verdict) => Err(InvalidCertificate(verdict).into()),
        }
    }
}

/// Whether either side rejected the handshake, as opposed to a lost connection. With TLS 1.3, a
/// server's rejection of the client certificate arrives in place of the response.
pub(super) fn is_rejection(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.any(|cause| {
        let wrapped = cause
            .downcast_ref::<std::io::Error>()
            .and_then(|error| error.get_ref()?.downcast_ref::<ssl::Error>());
        let of_openssl = wrapped.or(cause.downcast_ref());
        cause.is::<InvalidCertificate>() || of_openssl.and_then(tls::rejection).is_some()
    })
}
