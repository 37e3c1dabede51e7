//! Key stores and trust stores, configured by Java's `ssl.*` properties.

mod formats;

use std::collections::BTreeMap;
use std::fmt;

use rustls_pki_types::{CertificateDer, PrivateKeyDer};

pub(crate) use formats::{certificates, identity, private_key};
pub(crate) use formats::{certificates_to_pem, key_to_pem};

use crate::common::error::Failure;
use crate::common::log::LogCode;

/// The properties that supply the CA certificates, and those that supply the private key.
pub(crate) const TRUST_SOURCES: [&str; 2] = ["truststore.location", "truststore.certificates"];
pub(crate) const KEY_SOURCES: [&str; 2] = ["keystore.location", "keystore.key"];

const APICURIO_PEM: [&str; 3] = ["certificates", "client-certificate", "client-key"];

/// The error if more than one of `sources` is set, as in Java: choosing one would ignore the other.
pub(crate) fn conflict(
    prefix: &str,
    sources: &[&str],
    is_set: impl Fn(&str) -> bool,
) -> Option<String> {
    let mut set = sources.iter().filter(|name| is_set(name));
    let first = set.next()?;
    let second = set.next()?;
    Some(format!(
        "{prefix}{first} and {prefix}{second} are both set; remove one, or override it with an empty value"
    ))
}

/// A private key and its certificate chain, leaf first.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// Why a store cannot be decoded. The messages follow the name of its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StoreError {
    /// The format is unknown.
    #[error("is not valid PEM, DER, JKS or PKCS#12")]
    Format,
    /// Java's JCEKS format.
    #[error(
        "is a JCEKS store, which is not supported; convert it with keytool -importkeystore -deststoretype PKCS12"
    )]
    Jceks,
    /// The integrity check of the store failed.
    #[error("cannot be opened: the password is wrong or missing, or the store is damaged")]
    StorePassword,
    /// The key cannot be decrypted.
    #[error(
        "has a private key that cannot be decrypted: the password is wrong or missing, or the key is damaged"
    )]
    KeyPassword,
    /// A certificate was expected.
    #[error("contains no certificate")]
    NoCertificate,
    /// A private key was expected.
    #[error("contains no private key")]
    NoKey,
}

/// The stores of one client or listener. Files are read at each call, so that renewals take effect.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Stores {
    prefix: String,
    properties: BTreeMap<&'static str, String>,
}

/// Only the names: most values are secrets.
impl fmt::Debug for Stores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.properties.keys()).finish()
    }
}

impl Stores {
    /// `get` returns a property by its name after `prefix`, such as `truststore.location`.
    pub(crate) fn new<'a>(prefix: &str, get: impl Fn(&str) -> Option<&'a str>) -> Self {
        let names = [
            "truststore.location",
            "truststore.password",
            "truststore.certificates",
            "keystore.location",
            "keystore.password",
            "keystore.key",
            "keystore.certificate.chain",
            "key.password",
        ];
        let properties = names.into_iter().filter_map(|name| {
            // Java trims these values, passwords included.
            let value = get(name)?.trim();
            (!value.is_empty()).then(|| (name, value.to_owned()))
        });
        Self {
            prefix: prefix.to_owned(),
            properties: properties.collect(),
        }
    }

    /// Adds the properties that only Apicurio's client 3 has. Each holds PEM text, or names files.
    pub(crate) fn with_apicurio_pem<'a>(mut self, get: impl Fn(&str) -> Option<&'a str>) -> Self {
        for name in APICURIO_PEM {
            if let Some(value) = get(name).map(str::trim).filter(|value| !value.is_empty()) {
                self.properties.insert(name, value.to_owned());
            }
        }
        self
    }

    /// Whether the properties name a trust store.
    pub(crate) fn has_trust(&self) -> bool {
        let mut names = TRUST_SOURCES.iter().chain(&["certificates"]);
        names.any(|name| self.get(name).is_some())
    }

    /// The CA certificates, if a trust store is configured.
    pub(crate) fn trust(&self) -> Result<Option<Vec<CertificateDer<'static>>>, Failure> {
        self.require_single(&TRUST_SOURCES)?;
        self.require_single(&["truststore.location", "certificates"])?;
        let decode = |bytes: &[u8]| certificates(bytes, self.get("truststore.password"));
        if let Some(found) = self.load("certificates", decode)? {
            return Ok(Some(found));
        }
        match self.load("truststore.certificates", decode)? {
            None => self.load("truststore.location", decode),
            inline => Ok(inline),
        }
    }

    /// The key and its certificates, if a key store is configured.
    pub(crate) fn identity(&self) -> Result<Option<Identity>, Failure> {
        self.require_single(&KEY_SOURCES)?;
        let key_password = self.get("key.password");
        self.require_single(&["keystore.location", "client-certificate"])?;
        let (key_name, chain_name) = match (self.get("client-key"), self.get("keystore.location")) {
            (Some(_), Some(_)) => ("client-key", "keystore.location"),
            (None, _) if self.get("client-certificate").is_none() => {
                ("keystore.key", "keystore.certificate.chain")
            }
            _ => ("client-key", "client-certificate"),
        };
        let key = self.load(key_name, |pem| private_key(pem, key_password))?;
        let chain = self.load(chain_name, |pem| certificates(pem, None))?;
        match (key, chain) {
            (Some(key), Some(chain)) => Ok(Some(Identity { chain, key })),
            (None, None) => self.load("keystore.location", |bytes| {
                identity(bytes, self.get("keystore.password"), key_password)
            }),
            _ => Err(Failure::config(format!(
                "{0}{key_name} and {0}{chain_name} must be set together",
                self.prefix
            ))
            .coded(LogCode::KeyStoreInvalid)),
        }
    }

    /// The undecoded files, to detect a change without the cost of decrypting them.
    pub(crate) fn contents(&self) -> [Option<Vec<u8>>; 2] {
        ["keystore.location", "truststore.location"]
            .map(|name| crate::common::file::read(self.get(name)?).ok())
    }

    fn require_single(&self, sources: &[&str]) -> Result<(), Failure> {
        let conflict = conflict(&self.prefix, sources, |name| self.get(name).is_some());
        conflict.map_or(Ok(()), |text| {
            Err(Failure::config(text).coded(LogCode::KeyStoreInvalid))
        })
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    /// Decodes the value of a property, or the file that a `*.location` names.
    fn load<T>(
        &self,
        name: &str,
        decode: impl FnOnce(&[u8]) -> Result<T, StoreError>,
    ) -> Result<Option<T>, Failure> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let prefix = &self.prefix;
        // During a renewal a file may be missing or half written.
        let failure = |text: String| {
            Failure::config(format!("{prefix}{name}{text}"))
                .coded(LogCode::KeyStoreInvalid)
                .about_access()
        };
        let (file, bytes) = if name.ends_with(".location") {
            (format!(" {value}"), crate::common::file::read(value))
        } else if APICURIO_PEM.contains(&name) && !value.contains("-----BEGIN ") {
            // Not quoted, since it may be a key that lacks its header.
            let files = value
                .split(',')
                .map(|path| crate::common::file::read(path.trim()));
            let files: Result<Vec<_>, _> = files.collect();
            (String::new(), files.map(|files| files.join(&b'\n')))
        } else {
            (String::new(), Ok(value.as_bytes().to_vec()))
        };
        let bytes = bytes.map_err(|error| failure(format!("{file} cannot be read: {error}")))?;
        decode(&bytes).map(Some).map_err(|error| {
            let store = name.split('.').next().unwrap_or(name);
            failure(match error {
                StoreError::StorePassword => {
                    format!("{file} {error}; check {prefix}{store}.password")
                }
                StoreError::KeyPassword => format!("{file} {error}; check {prefix}key.password"),
                _ => format!("{file} {error}"),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_with_two_sources_is_not_opened() {
        let stores = Stores::new("registry.ssl.", |_| Some("a"));
        for failure in [stores.trust().unwrap_err(), stores.identity().unwrap_err()] {
            assert!(failure.to_string().contains("are both set"), "{failure}");
        }
    }
}
