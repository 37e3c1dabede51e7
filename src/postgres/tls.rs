//! TLS to Postgres: the meaning of `database.sslmode`, and the channel binding of a certificate.

use std::net::IpAddr;
use std::path::Path;

use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::ssl::{self, SslContext, SslContextBuilder, SslVerifyMode, SslVersion};
use openssl::x509::{X509Ref, X509VerifyResult};
use rustls_pki_types::CertificateDer;
use tokio::io::BufReader;
use tokio::net::TcpStream;

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::keystore::{self, StoreError};
use crate::common::log::LogCode;
use crate::common::tls::{self, setup};
use crate::config::{Database, Host, Secret, SslMode, Tls, TlsVersion};

/// A walsender writes one TLS record per row; unbuffered, each would cost two system calls.
const READ_BUFFER: usize = 64 << 10;

pub(super) type TlsStream = tls::TlsStream<BufReader<TcpStream>>;

/// The client side of one connection. Files are read each time, so the next connection picks up a
/// renewed certificate.
pub(super) struct Client<'a> {
    context: SslContext,
    tls: &'a Tls,
}

impl<'a> Client<'a> {
    pub(super) fn new(db: &'a Database) -> Result<Self, Failure> {
        let tls = &db.tls;
        let mut builder = tls::context(ssl::SslMethod::tls_client())?;
        match db.requirements.tls_version {
            Some(TlsVersion::V1_2) => builder.set_max_proto_version(Some(SslVersion::TLS1_2)),
            Some(TlsVersion::V1_3) => builder.set_min_proto_version(Some(SslVersion::TLS1_3)),
            None => Ok(()),
        }
        .map_err(setup)?;
        if verifies(tls.mode) {
            trust(&mut builder, &roots(tls)?)?;
        }
        present_certificate(&mut builder, tls)?;
        Ok(Self {
            context: builder.build(),
            tls,
        })
    }

    /// Performs the handshake and verifies as much as the mode asks for.
    pub(super) async fn connect(&self, host: &str, tcp: TcpStream) -> Result<TlsStream, Failure> {
        let ssl = tls::session(&self.context, host).map_err(setup)?;
        let tcp = BufReader::with_capacity(READ_BUFFER, tcp);
        let mut stream = TlsStream::new(ssl, tcp).map_err(setup)?;
        if let Err(error) = stream.connect().await {
            return Err(self.handshake_failure(host, stream.ssl().verify_result(), error));
        }
        let certificate = stream.ssl().peer_certificate();
        if self.tls.mode == SslMode::VerifyFull
            && !certificate.is_some_and(|own| is_for(&own, host))
        {
            let failure = rejected(
                host,
                "the server's certificate does not match database.hostname; use the host name in \
                 the certificate",
            );
            // The system's CAs issue certificates to anyone, so only the name identifies a server.
            if !self.tls.trusts_file() {
                return Err(failure);
            }
            let purpose = "To accept any certificate of this CA, whatever host it names";
            return Err(offer_mode(failure, self.tls, purpose, "verify-ca"));
        }
        Ok(stream)
    }

    fn handshake_failure(
        &self,
        host: &str,
        verdict: X509VerifyResult,
        error: ssl::Error,
    ) -> Failure {
        if verifies(self.tls.mode) && verdict != X509VerifyResult::OK {
            // X509_V_ERR_* of x509_vfy.h.
            let advice = match verdict.as_raw() {
                2 | 18..=21 => {
                    "the server's certificate is not signed by a root CA in database.sslrootcert"
                }
                10 => "the server's certificate has expired",
                _ => "the server's certificate is invalid",
            };
            return rejected(host, advice).caused_by(verdict);
        }
        match tls::rejection(&error) {
            Some(reason) => rejected(
                host,
                "no common TLS version or cipher, or the server rejected database.sslcert",
            )
            .caused_by(reason),
            None => Failure::retriable(format!("TLS handshake with {host}"))
                .coded(LogCode::PostgresUnreachable)
                .caused_by(error.to_string()),
        }
    }
}

/// Adds the remedy of a weaker `mode`. `purpose` begins the sentence, and states what that mode accepts.
pub(super) fn offer_mode(failure: Failure, tls: &Tls, purpose: &str, mode: &str) -> Failure {
    match tls.mode_property {
        Some(property) => {
            failure.step(Step::setting(format!("{purpose}, set"), property, mode).manual())
        }
        // A URL may contain a password, so no step can repeat it.
        None => failure.detail(format!("{purpose}, set database.sslmode to {mode}.")),
    }
}

/// The server has no TLS, and the mode needs it.
pub(super) fn not_offered(host: &Host, tls: &Tls) -> Failure {
    let failure = Failure::config(format!(
        "connect to {host}: database.sslmode requires TLS, but the server does not support it"
    ))
    .coded(LogCode::PostgresTlsFailed)
    .about_access();
    if tls.mode != SslMode::VerifyFull || !tls.trusts_file() {
        return failure;
    }
    let failure = failure.detail(
        "A CA in database.sslrootcert makes verify-full the default mode. Enable TLS on the server.",
    );
    offer_mode(
        failure,
        tls,
        "To connect without encryption instead",
        "disable",
    )
}

fn verifies(mode: SslMode) -> bool {
    matches!(mode, SslMode::VerifyCa | SslMode::VerifyFull)
}

fn rejected(host: &str, advice: &str) -> Failure {
    Failure::config(format!("TLS handshake with {host}: {advice}"))
        .coded(LogCode::PostgresTlsFailed)
        .about_access()
}

/// As in JDBC, a server whose own certificate is in the file passes without further checks.
fn trust(builder: &mut SslContextBuilder, roots: &[CertificateDer<'_>]) -> Result<(), Failure> {
    let roots = tls::parse(roots);
    if roots.is_empty() {
        return Err(invalid_store(
            "database.sslrootcert contains no usable CA certificate",
        ));
    }
    builder.set_cert_store(tls::trust_store(&roots).map_err(setup)?);
    builder.set_verify_callback(SslVerifyMode::PEER, move |valid, context| {
        let own = context.chain().and_then(|chain| chain.get(0));
        valid || own.is_some_and(|own| roots.iter().any(|root| **root == *own))
    });
    Ok(())
}

fn present_certificate(builder: &mut SslContextBuilder, tls: &Tls) -> Result<(), Failure> {
    let Some(cert) = &tls.cert else { return Ok(()) };
    let key = tls
        .key
        .as_ref()
        .ok_or_else(|| invalid_store("database.sslcert requires database.sslkey"))?;
    let chain = load(tls, "database.sslcert", cert, keystore::certificates)?;
    tls::set_chain(builder, &chain).map_err(|error| {
        file_failure("database.sslcert", cert, "is not a usable certificate").caused_by(error)
    })?;
    let der = load(tls, "database.sslkey", key, keystore::private_key)?;
    tls::set_key(builder, der.secret_der()).map_err(|error| {
        file_failure("database.sslkey", key, "does not match the certificate").caused_by(error)
    })
}

/// libpq's rule: any subject alternative name may match, and the common name counts only if there
/// is no alternative name of the host's kind (DNS name or IP address).
fn is_for(certificate: &X509Ref, host: &str) -> bool {
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let mut has_own_kind = false;
    for name in certificate.subject_alt_names().iter().flatten() {
        if name.dnsname().is_some_and(|name| name_matches(name, host))
            || (address.is_some() && name.ipaddress() == address.as_deref())
        {
            return true;
        }
        has_own_kind |= match address {
            Some(_) => name.ipaddress().is_some(),
            None => name.dnsname().is_some(),
        };
    }
    let common = certificate
        .subject_name()
        .entries_by_nid(Nid::COMMONNAME)
        .next();
    let common = common.and_then(|entry| std::str::from_utf8(entry.data().as_slice()).ok());
    !has_own_kind && common.is_some_and(|name| name_matches(name, host))
}

/// A leading `*` stands for exactly one label.
fn name_matches(pattern: &str, host: &str) -> bool {
    let host = host.trim_end_matches('.');
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(suffix), Some((_, rest))) => suffix.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

/// `tls-server-end-point` of RFC 5929: the certificate hashed with its signature's own digest,
/// where MD5 and SHA-1 count as SHA-256. `None` when the signature has no digest (Ed25519);
/// then there is no binding.
pub(super) fn server_end_point(stream: &TlsStream) -> Option<Vec<u8>> {
    let certificate = stream.ssl().peer_certificate()?;
    let digest = match crate::common::foreign::signature_digest(&certificate)? {
        Nid::MD5 | Nid::SHA1 => MessageDigest::sha256(),
        other => MessageDigest::from_nid(other)?,
    };
    Some(certificate.digest(digest).ok()?.to_vec())
}

fn file_failure(property: &str, path: &Path, what: &str) -> Failure {
    invalid_store(&format!("{property} {}: {what}", path.display()))
}

fn invalid_store(text: &str) -> Failure {
    Failure::config(text)
        .coded(LogCode::KeyStoreInvalid)
        .about_access()
}

/// Decodes a key or certificate file, with `database.sslpassword` if it is encrypted.
fn load<T>(
    tls: &Tls,
    property: &str,
    path: &Path,
    decode: impl Fn(&[u8], Option<&str>) -> Result<T, StoreError>,
) -> Result<T, Failure> {
    let bytes = crate::common::file::read(path)
        .map_err(|error| file_failure(property, path, "cannot be read").caused_by(error))?;
    decode(&bytes, tls.key_password.as_ref().map(Secret::reveal)).map_err(|error| {
        let remedy = match error {
            StoreError::StorePassword | StoreError::KeyPassword => "; check database.sslpassword",
            _ => "",
        };
        file_failure(property, path, &format!("{error}{remedy}"))
    })
}

fn roots(tls: &Tls) -> Result<Vec<CertificateDer<'static>>, Failure> {
    if let Some(path) = tls.root_cert.as_ref().filter(|_| !tls.trusts_system()) {
        return load(tls, "database.sslrootcert", path, keystore::certificates);
    }
    let system = tls::system_roots();
    if system.is_empty() {
        return Err(Failure::config(
            "database.sslmode verifies the server, but database.sslrootcert names no file and the system has no \
             CA certificates",
        )
        .coded(LogCode::KeyStoreInvalid));
    }
    Ok(system)
}
