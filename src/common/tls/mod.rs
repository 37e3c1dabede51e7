//! What all TLS connections share: OpenSSL contexts, trust anchors and streams.
//!
//! All connections use OpenSSL, because a web PKI verifier rejects certificates that libpq and Java
//! accept.

mod host_name;
mod roots;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{self, Ssl, SslContext, SslContextBuilder, SslMethod, SslRef, SslVersion};
use openssl::x509::X509;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::X509VerifyFlags;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_openssl::SslStream;

pub(crate) use host_name::is_for_host;
pub(crate) use roots::{distribution_roots, extended_roots, system_roots};

use crate::common::error::Failure;
use crate::common::keystore::Identity;

/// A context for TLS 1.2 or later that trusts nothing yet.
pub(crate) fn context(method: SslMethod) -> Result<SslContextBuilder, Failure> {
    crate::common::foreign::verify_as_java()?;
    let mut builder = SslContext::builder(method).map_err(setup)?;
    builder
        .set_min_proto_version(Some(SslVersion::TLS1_2))
        .map_err(setup)?;
    // An asynchronous writer may retry with another buffer.
    builder.set_mode(ssl::SslMode::ACCEPT_MOVING_WRITE_BUFFER | ssl::SslMode::ENABLE_PARTIAL_WRITE);
    Ok(builder)
}

/// A client's session, with SNI unless `host` is an address.
pub(crate) fn session(context: &SslContext, host: &str) -> Result<Ssl, ErrorStack> {
    let mut ssl = Ssl::new(context)?;
    if host.parse::<IpAddr>().is_err() {
        ssl.set_hostname(host)?;
    }
    Ok(ssl)
}

/// The certificates that OpenSSL can parse.
pub(crate) fn parse(certificates: &[CertificateDer<'_>]) -> Vec<X509> {
    let parsed = certificates.iter().map(|der| X509::from_der(der));
    parsed.flatten().collect()
}

/// Every certificate is a trust anchor, as in Java: also an intermediate, or the peer's own.
pub(crate) fn trust_store(anchors: &[X509]) -> Result<X509Store, ErrorStack> {
    let mut store = X509StoreBuilder::new()?;
    store.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    for anchor in anchors {
        store.add_cert(anchor.clone())?;
    }
    Ok(store.build())
}

/// Sets the certificates that this side presents, leaf first.
pub(crate) fn set_chain(
    builder: &mut SslContextBuilder,
    chain: &[CertificateDer<'_>],
) -> Result<(), ErrorStack> {
    for (index, der) in chain.iter().enumerate() {
        match (index, X509::from_der(der)?) {
            (0, leaf) => builder.set_certificate(&leaf)?,
            (_, issuer) => builder.add_extra_chain_cert(issuer)?,
        }
    }
    Ok(())
}

/// Sets the private key, which must match the chain.
pub(crate) fn set_key(builder: &mut SslContextBuilder, der: &[u8]) -> Result<(), ErrorStack> {
    let key = PKey::private_key_from_der(der)?;
    builder.set_private_key(&key)?;
    builder.check_private_key()
}

pub(crate) fn set_identity(
    builder: &mut SslContextBuilder,
    identity: &Identity,
) -> Result<(), ErrorStack> {
    set_chain(builder, &identity.chain)?;
    set_key(builder, identity.key.secret_der())
}

/// Why either side rejected the handshake; `None` if the connection was merely lost.
pub(crate) fn rejection(error: &ssl::Error) -> Option<&'static str> {
    let reason = error.ssl_error()?.errors().first()?.reason();
    reason.filter(|reason| !reason.contains("unexpected eof"))
}

pub(crate) fn setup(error: ErrorStack) -> Failure {
    Failure::internal("set up TLS").caused_by(error)
}

/// An encrypted stream.
#[derive(Debug)]
pub(crate) struct TlsStream<S>(SslStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    pub(crate) fn new(ssl: Ssl, stream: S) -> Result<Self, ErrorStack> {
        SslStream::new(ssl, stream).map(Self)
    }

    pub(crate) fn ssl(&self) -> &SslRef {
        self.0.ssl()
    }

    pub(crate) fn get_ref(&self) -> &S {
        self.0.get_ref()
    }

    /// Performs a client's handshake.
    pub(crate) async fn connect(&mut self) -> Result<(), ssl::Error> {
        std::future::poll_fn(|context| self.pinned().poll_connect(context)).await
    }

    /// Performs a server's handshake.
    pub(crate) async fn accept(&mut self) -> Result<(), ssl::Error> {
        std::future::poll_fn(|context| self.pinned().poll_accept(context)).await
    }

    /// OpenSSL's error queue belongs to the thread, and an entry that librdkafka left there would
    /// turn "no data yet" into a fatal error.
    fn pinned(&mut self) -> Pin<&mut SslStream<S>> {
        drop(ErrorStack::get());
        Pin::new(&mut self.0)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().pinned().poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().pinned().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().pinned().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().pinned().poll_shutdown(context)
    }
}
