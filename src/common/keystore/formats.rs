//! Decodes PEM, DER, JKS and PKCS#12. The content decides, not a name or `*.type`: since Java 9
//! keytool writes PKCS#12 into files called `.jks`, and Java reads either under both types.

use std::sync::OnceLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jks::common::{PRIVATE_KEY_TAG, TRUSTED_CERT_TAG, WHITENER_MESSAGE};
use jks::decoder::Decoder;
use jks::{Entry, KeyStoreError};
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use openssl::provider::Provider;
use openssl::x509::X509;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{Identity, StoreError};

const JKS_MAGIC: &[u8] = b"\xFE\xED\xFE\xED";
const JCEKS_MAGIC: &[u8] = b"\xCE\xCE\xCE\xCE";

type Result<T> = std::result::Result<T, StoreError>;

/// The certificates of a trust store or certificate file.
///
/// # Errors
/// The store cannot be opened or has none.
pub(crate) fn certificates(
    bytes: &[u8],
    password: Option<&str>,
) -> Result<Vec<CertificateDer<'static>>> {
    let store = Store::open(bytes, password)?;
    non_empty([store.chain, store.trusted].concat())
}

/// The first private key of a key store or key file, as PKCS#8.
///
/// # Errors
/// There is none, or it cannot be decrypted.
pub(crate) fn private_key(bytes: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>> {
    Store::open(bytes, password)?.private_key(password)
}

/// The first private key of a key store with its chain. As in Java, the key's password defaults to
/// that of the store.
///
/// # Errors
/// Either part is missing or cannot be decrypted.
pub(crate) fn identity(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
) -> Result<Identity> {
    let store = Store::open(bytes, password.or(key_password))?;
    Ok(Identity {
        key: store.private_key(key_password.or(password))?,
        chain: non_empty(store.chain)?,
    })
}

pub(crate) fn certificates_to_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates
        .iter()
        .map(|der| pem("CERTIFICATE", der))
        .collect()
}

pub(crate) fn key_to_pem(key: &PrivateKeyDer<'_>) -> String {
    pem("PRIVATE KEY", key.secret_der())
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der
        .chunks(48)
        .map(|line| BASE64_STANDARD.encode(line) + "\n")
        .collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

fn non_empty(certificates: Vec<Vec<u8>>) -> Result<Vec<CertificateDer<'static>>> {
    if certificates.is_empty() {
        Err(StoreError::NoCertificate)
    } else {
        Ok(certificates.into_iter().map(Into::into).collect())
    }
}

#[derive(Default)]
struct Store {
    key: Option<Key>,
    /// The key's certificates; all of them in formats that make no distinction.
    chain: Vec<Vec<u8>>,
    trusted: Vec<Vec<u8>>,
}

/// A key is decrypted on demand: a trust store may contain one whose password is not configured.
enum Key {
    Plain(PKey<Private>),
    Pem(String),
    Der(Vec<u8>),
    Jks(Vec<u8>),
}

impl Store {
    fn open(bytes: &[u8], password: Option<&str>) -> Result<Self> {
        if bytes.starts_with(JKS_MAGIC) {
            return Self::from_jks(bytes, password);
        }
        if bytes.starts_with(JCEKS_MAGIC) {
            return Err(StoreError::Jceks);
        }
        // A byte order mark selects UTF-16, which PowerShell writes.
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        if text.contains("-----BEGIN ") {
            return Self::from_pem(&text);
        }
        if let Ok(store) = Pkcs12::from_der(bytes) {
            return Self::from_pkcs12(&store, password.unwrap_or_default());
        }
        if X509::from_der(bytes).is_ok() {
            return Ok(Self {
                chain: vec![bytes.to_vec()],
                ..Self::default()
            });
        }
        // Every DER key is a SEQUENCE.
        match bytes.first() {
            Some(0x30) => Ok(Self {
                key: Some(Key::Der(bytes.to_vec())),
                ..Self::default()
            }),
            _ => Err(StoreError::Format),
        }
    }

    /// Accepts any white space, as Kafka does: a `.properties` file joins the lines of a value.
    fn from_pem(text: &str) -> Result<Self> {
        let mut store = Self::default();
        for block in text.split("-----BEGIN ").skip(1) {
            let (label, rest) = block.split_once("-----").ok_or(StoreError::Format)?;
            let (body, _) = rest.split_once("-----END ").ok_or(StoreError::Format)?;
            let der = BASE64_STANDARD.decode(body.split_whitespace().collect::<String>());
            if label.ends_with("CERTIFICATE") {
                store.chain.push(der.map_err(|_| StoreError::Format)?);
            } else if label.ends_with("PRIVATE KEY") {
                // OpenSSL's traditional encryption puts headers before the base64.
                let with_headers = |_| Key::Pem(format!("-----BEGIN {block}"));
                store
                    .key
                    .get_or_insert(der.map_or_else(with_headers, Key::Der));
            }
        }
        Ok(store)
    }

    fn from_pkcs12(store: &Pkcs12, password: &str) -> Result<Self> {
        // Given a password, OpenSSL 3.0 requires a MAC, which Java's passwordless stores lack.
        let parse = || store.parse2(password).or_else(|_| store.parse2("")).ok();
        let parsed = decrypt(password, parse).ok_or(StoreError::StorePassword)?;
        let certificates = parsed
            .cert
            .into_iter()
            .chain(parsed.ca.into_iter().flatten());
        let mut store = Self {
            key: parsed.pkey.map(Key::Plain),
            ..Self::default()
        };
        // The chain is mixed with unrelated trusted certificates, which a peer would reject.
        let mut rest: Vec<X509> = certificates.collect();
        let der = |certificate: &X509| certificate.to_der().map_err(|_| StoreError::Format);
        let mut next = (!rest.is_empty()).then_some(0);
        while let Some(index) = next {
            let subject = rest.remove(index);
            store.chain.push(der(&subject)?);
            next = rest
                .iter()
                .position(|issuer| issuer.issued(&subject).as_raw() == 0);
        }
        store.trusted = rest.iter().map(der).collect::<Result<_>>()?;
        Ok(store)
    }

    /// The digest is checked here, and first: the crate checks it last, and only for ASCII passwords.
    fn from_jks(bytes: &[u8], password: Option<&str>) -> Result<Self> {
        let (body, digest) = bytes.split_last_chunk().ok_or(StoreError::Format)?;
        if let Some(password) = password
            && openssl::sha::sha1(&[&utf16(password), WHITENER_MESSAGE, body].concat()) != *digest
        {
            return Err(StoreError::StorePassword);
        }
        let mut store = Self::default();
        for entry in jks_entries(body, password.is_some()).map_err(|_| StoreError::StorePassword)? {
            match entry {
                Entry::TrustedCertificate(entry) => store.trusted.push(entry.certificate.content),
                Entry::PrivateKey(entry) if store.key.is_none() => {
                    store.key = Some(Key::Jks(entry.private_key));
                    let chain = entry.certificate_chain.into_iter();
                    store.chain = chain.map(|certificate| certificate.content).collect();
                }
                Entry::PrivateKey(_) => {}
            }
        }
        Ok(store)
    }

    fn private_key(&self, password: Option<&str>) -> Result<PrivateKeyDer<'static>> {
        // Without any password OpenSSL would prompt on the terminal.
        let password = password.unwrap_or_default();
        let key = self.key.as_ref().ok_or(StoreError::NoKey)?;
        let key = decrypt(password, || match key {
            Key::Plain(key) => Some(key.clone()),
            Key::Pem(text) => {
                PKey::private_key_from_pem_passphrase(text.as_bytes(), password.as_bytes()).ok()
            }
            Key::Der(der) => PKey::private_key_from_der(der)
                .or_else(|_| PKey::private_key_from_pkcs8_passphrase(der, password.as_bytes()))
                .ok(),
            Key::Jks(protected) => {
                let der = jks::keyprotector::decrypt(protected, &utf16(password), <[u8]>::to_vec);
                PKey::private_key_from_der(&der.ok()?).ok()
            }
        });
        let der = key.and_then(|key| key.private_key_to_pkcs8().ok());
        Ok(PrivateKeyDer::Pkcs8(
            der.ok_or(StoreError::KeyPassword)?.into(),
        ))
    }
}

/// Java reads a trust store without a password. Key entries are decoded only in a `verified` store,
/// because the crate trusts their lengths.
fn jks_entries(mut body: &[u8], verified: bool) -> jks::Result<Vec<Entry>> {
    let mut decoder = Decoder::new(&mut body);
    let _magic = decoder.read_u32()?;
    let version = decoder.read_u32()?;
    let count = decoder.read_u32()?;
    let entries = (0..count).map(|_| match (decoder.read_u32()?, decoder.read_string()?) {
        (TRUSTED_CERT_TAG, _) => decoder
            .read_trusted_certificate_entry(version)
            .map(Entry::TrustedCertificate),
        (PRIVATE_KEY_TAG, _) if verified => decoder
            .read_private_key_entry(version)
            .map(Entry::PrivateKey),
        _ => Err(KeyStoreError::InvalidEntry),
    });
    entries.collect()
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// Retries with OpenSSL's legacy ciphers: Java 8 stores use RC2, and keys made for pgjdbc often DES.
fn decrypt<T>(password: &str, attempt: impl Fn() -> Option<T>) -> Option<T> {
    static LEGACY: OnceLock<Option<Provider>> = OnceLock::new();
    // The binding panics on a NUL.
    if password.contains('\0') {
        return None;
    }
    attempt().or_else(|| {
        LEGACY.get_or_init(|| Provider::try_load(None, "legacy", true).ok());
        attempt()
    })
}
