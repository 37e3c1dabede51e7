//! TLS towards brokers, with the trust anchors and checks that librdkafka would use.

use std::fmt::Display;
use std::net::IpAddr;
use std::path::Path;

use openssl::error::ErrorStack;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslVerifyMode};
use openssl::x509::X509VerifyResult;

use super::socket::Socket;
use super::{Cause, LinkError};
use crate::common::error::Failure;
use crate::common::foreign::withhold_unaccepted_certificate;
use crate::common::log::LogCode;
use crate::common::tls::{self, TlsStream};
use crate::common::{file, keystore};
use crate::kafka::ResolvedSettings;

type ListSetter = fn(&mut SslContextBuilder, &str) -> Result<(), ErrorStack>;

const ALGORITHM_LISTS: [(&str, ListSetter); 3] = [
    ("ssl.cipher.suites", SslContextBuilder::set_cipher_list),
    ("ssl.curves.list", SslContextBuilder::set_groups_list),
    ("ssl.sigalgs.list", SslContextBuilder::set_sigalgs_list),
];

pub(crate) struct Tls {
    context: SslContext,
    checks_host_name: bool,
}

impl Tls {
    pub(crate) fn new(properties: &ResolvedSettings<'_>) -> Result<Self, Failure> {
        let mut builder = tls::context(SslMethod::tls_client())?;
        // Saves a system call for the header of each TLS record.
        builder.set_read_ahead(true);
        if properties.parse("enable.ssl.certificate.verification", true)? {
            builder.set_verify(SslVerifyMode::PEER);
        }
        for (name, set) in ALGORITHM_LISTS {
            if let Some(list) = properties.get(name) {
                set(&mut builder, list).map_err(|_| properties.invalid(name))?;
            }
        }
        set_trust(&mut builder, properties)?;
        set_identity(&mut builder, properties)?;
        withhold_unaccepted_certificate(&mut builder);
        let identification = properties.get("ssl.endpoint.identification.algorithm");
        Ok(Self {
            context: builder.build(),
            checks_host_name: identification != Some("none"),
        })
    }

    pub(super) async fn connect(
        &self,
        host: &str,
        socket: Socket,
    ) -> Result<TlsStream<Socket>, LinkError> {
        let mut stream = self
            .session(host)
            .and_then(|ssl| TlsStream::new(ssl, socket))
            .map_err(|error| LinkError::new(Cause::Tls, format!("set up TLS: {error}")))?;
        let Err(error) = stream.connect().await else {
            return Ok(stream);
        };
        let Some(reason) = tls::rejection(&error) else {
            let message = format!("disconnected in the SSL handshake: {error}");
            return Err(LinkError::new(Cause::Lost, message));
        };
        let mut message = format!("SSL handshake failed: {reason}");
        let verification = stream.ssl().verify_result();
        if verification != X509VerifyResult::OK {
            message = format!("{message} ({verification})");
        }
        Err(LinkError::new(Cause::Tls, message))
    }

    fn session(&self, host: &str) -> Result<Ssl, ErrorStack> {
        // A certificate has neither the zone of an IPv6 address nor the final dot of a name.
        let host = host.split_once('%').map_or(host, |(address, _)| address);
        let host = host.trim_end_matches('.');
        let mut ssl = tls::session(&self.context, host)?;
        if self.checks_host_name {
            match host.parse::<IpAddr>() {
                Ok(address) => ssl.param_mut().set_ip(address)?,
                Err(_) => ssl.param_mut().set_host(host)?,
            }
        }
        Ok(ssl)
    }
}

fn set_trust(
    builder: &mut SslContextBuilder,
    properties: &ResolvedSettings<'_>,
) -> Result<(), Failure> {
    let location = properties
        .get("ssl.ca.location")
        .filter(|it| *it != "probe");
    let anchors = match (properties.get("ssl.ca.pem"), location) {
        (Some(pem), _) => keystore::certificates(pem.as_bytes(), None)
            .map_err(|error| unusable("ssl.ca.pem", error))?,
        (None, Some(_)) => Vec::new(),
        // If the environment names certificates, they have arrived as `ssl.ca.pem`.
        (None, None) => tls::distribution_roots(),
    };
    builder.set_cert_store(tls::trust_store(&tls::parse(&anchors)).map_err(tls::setup)?);
    let loaded = match location.map(Path::new) {
        Some(path) if path.is_dir() => builder.load_verify_locations(None, Some(path)),
        Some(path) => builder.load_verify_locations(Some(path), None),
        None => Ok(()),
    };
    loaded.map_err(|error| unusable(properties.written_name("ssl.ca.location"), error))
}

fn set_identity(
    builder: &mut SslContextBuilder,
    properties: &ResolvedSettings<'_>,
) -> Result<(), Failure> {
    if let Some(Pem { name, bytes }) = Pem::read(properties, "ssl.certificate")? {
        let chain = keystore::certificates(&bytes, None).map_err(|error| unusable(&name, error))?;
        tls::set_chain(builder, &chain)
            .map_err(|error| unusable("the client certificate", error))?;
    }
    if let Some(Pem { name, bytes }) = Pem::read(properties, "ssl.key")? {
        let key = keystore::private_key(&bytes, properties.get("ssl.key.password"))
            .map_err(|error| unusable(&name, error))?;
        tls::set_key(builder, key.secret_der())
            .map_err(|error| unusable("the key of the client certificate", error))?;
    }
    Ok(())
}

/// PEM text, and the property that supplied it.
struct Pem {
    name: String,
    bytes: Vec<u8>,
}

impl Pem {
    /// The value of `<prefix>.pem`, or the file that `<prefix>.location` names.
    fn read(properties: &ResolvedSettings<'_>, prefix: &str) -> Result<Option<Self>, Failure> {
        let name = format!("{prefix}.pem");
        if let Some(text) = properties.get(&name) {
            let bytes = text.into();
            return Ok(Some(Self { name, bytes }));
        }
        let name = format!("{prefix}.location");
        let Some(path) = properties.get(&name) else {
            return Ok(None);
        };
        let bytes = file::read(path).map_err(|error| unusable(&name, error))?;
        Ok(Some(Self { name, bytes }))
    }
}

/// An access failure, because a file may be missing or half written during a rotation.
fn unusable(what: &str, error: impl Display) -> Failure {
    Failure::config(format!("create the Kafka client: load {what}: {error}"))
        .coded(LogCode::KeyStoreInvalid)
        .about_access()
}
