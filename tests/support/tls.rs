//! A throw-away certificate authority.

use std::path::PathBuf;

use openssl::ssl::{SslAcceptor, SslAcceptorBuilder, SslFiletype, SslMethod};

use super::cleanup;
use super::plain::plain;

/// A certificate authority and the folder with what it signed.
#[derive(Debug)]
pub(crate) struct Authority {
    folder: PathBuf,
    /// What an intermediate CA appends to the certificates that it signs.
    chain: String,
}

/// A signed certificate and its key, both PEM files.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl Identity {
    /// A TLS server that presents it.
    pub(crate) fn acceptor(&self) -> SslAcceptorBuilder {
        let mut builder = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server()).unwrap();
        builder
            .set_certificate_chain_file(&self.certificate)
            .unwrap();
        builder
            .set_private_key_file(&self.key, SslFiletype::PEM)
            .unwrap();
        builder
    }
}

impl Authority {
    /// A new authority, unrelated to any other.
    pub(crate) fn new() -> Self {
        let authority = Self {
            folder: cleanup::folder("authority"),
            chain: String::new(),
        };
        // Three primes are much faster to find than two, and only OpenSSL reads this key.
        authority.openssl(&format!(
            "req -x509 -newkey rsa:2048 -pkeyopt rsa_keygen_primes:3 -nodes -sha256 -days 2 \
             -subj /CN={} -keyout ca.key -out ca.crt",
            super::random::name("authority")
        ));
        authority
    }

    /// An intermediate CA below this one.
    pub(crate) fn intermediate(&self) -> Self {
        let mut intermediate = Self::new();
        intermediate.openssl(&format!(
            "req -x509 -key ca.key -subj /CN={1} -CA {0}/ca.crt -CAkey {0}/ca.key -days 2 -out ca.crt",
            self.folder.display(),
super::random::name("intermediate")
        ));
        let pem = |authority: &Self| std::fs::read_to_string(authority.certificate()).unwrap();
        intermediate.chain = pem(&intermediate) + &pem(self);
        intermediate
    }

    /// A certificate for `host` as `openssl req -x509` makes it, which has nothing to do with this CA.
    pub(crate) fn self_signed(&self, host: &str) -> Identity {
        let stem = self.folder.join(super::random::name("own"));
        self.openssl(&format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={host} \
             -addext subjectAltName=DNS:{host} -keyout {0}.key -out {0}.crt",
            stem.display()
        ));
        Identity {
            certificate: stem.with_extension("crt"),
            key: stem.with_extension("key"),
        }
    }

    /// Signs `identity` again, with other options of `openssl x509` and without its extensions.
    pub(crate) fn sign_again(&self, identity: Identity, options: &str) -> Identity {
        self.openssl(&format!(
            "x509 -req -in {} -CA ca.crt -CAkey ca.key {options} -out {}",
            identity.key.with_extension("csr").display(),
            identity.certificate.display()
        ));
        let leaf = std::fs::read_to_string(&identity.certificate).unwrap();
        std::fs::write(&identity.certificate, leaf + &self.chain).unwrap();
        identity
    }

    /// The certificate to trust.
    pub(crate) fn certificate(&self) -> PathBuf {
        self.folder.join("ca.crt")
    }

    /// An RSA identity signed with SHA-256; `host` is the alternative name, DNS or address.
    pub(crate) fn sign(&self, common_name: &str, host: &str) -> Identity {
        self.sign_with(common_name, host, "rsa:2048", "sha256")
    }

    /// An identity with the given `openssl req -newkey` algorithm and signature digest.
    pub(crate) fn sign_with(
        &self,
        common_name: &str,
        host: &str,
        algorithm: &str,
        digest: &str,
    ) -> Identity {
        let stem = super::random::name("signed");
        let kind = if host.parse::<std::net::IpAddr>().is_ok() {
            "IP"
        } else {
            "DNS"
        };
        std::fs::write(
            self.folder.join(format!("{stem}.ext")),
            format!("subjectAltName={kind}:{host}\n"),
        )
        .unwrap();
        self.openssl(&format!(
            "req -newkey {algorithm} -nodes -subj /CN={common_name} -keyout {stem}.key \
             -out {stem}.csr"
        ));
        self.openssl(&format!(
            "x509 -req -in {stem}.csr -CA ca.crt -CAkey ca.key -CAcreateserial -{digest} -days 2 \
             -extfile {stem}.ext -out {stem}.crt"
        ));
        let certificate = self.folder.join(format!("{stem}.crt"));
        let leaf = std::fs::read_to_string(&certificate).unwrap();
        std::fs::write(&certificate, leaf + &self.chain).unwrap();
        Identity {
            certificate,
            key: self.folder.join(format!("{stem}.key")),
        }
    }

    /// The path of a new PKCS#12 store with `identity`; `options` are those of `openssl pkcs12`.
    pub(crate) fn pkcs12(&self, identity: &Identity, password: &str, options: &str) -> String {
        let store = self
            .folder
            .join(super::random::name("store"))
            .display()
            .to_string();
        self.openssl(&format!(
            "pkcs12 -export {options} -in {} -inkey {} -certfile ca.crt -passout pass:{password} -out {store}",
            identity.certificate.display(),
            identity.key.display()
        ));
        store
    }

    /// An identity without a subject alternative name: X.509 version 1 with OpenSSL before 3.2.
    pub(crate) fn sign_without_extensions(&self, common_name: &str) -> Identity {
        self.sign_again(self.sign(common_name, common_name), "-days 2")
    }

    /// Runs `openssl` in the authority's folder.
    pub(crate) fn openssl(&self, arguments: &str) {
        let output = plain("openssl")
            .args(arguments.split_whitespace())
            .current_dir(&self.folder)
            .output()
            .expect("openssl is installed");
        assert!(
            output.status.success(),
            "openssl {arguments}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
