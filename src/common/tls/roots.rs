//! The system's CA certificates. A vendored OpenSSL does not know where they are.

use std::collections::BTreeSet;
use std::env;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use openssl::x509::X509;
use rustls_pki_types::CertificateDer;

type Roots = Vec<CertificateDer<'static>>;

/// Those that the environment names, or else those of the distribution.
pub(crate) fn system_roots() -> Roots {
    environment_roots().unwrap_or_else(distribution_roots)
}

/// Those of the distribution and of the environment, if that names any. All of them are valid.
pub(crate) fn extended_roots() -> Option<Roots> {
    let mut roots = environment_roots().filter(|named| !named.is_empty())?;
    let mut others = distribution_roots();
    others.retain(|root| !roots.contains(root));
    roots.extend(others);
    roots.retain(|der| X509::from_der(der).is_ok());
    Some(roots)
}

/// The certificates in `SSL_CERT_FILE` and `SSL_CERT_DIR`, if either is set.
fn environment_roots() -> Option<Roots> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let file = variable("SSL_CERT_FILE").map(PathBuf::from);
    let directories: Vec<PathBuf> = variable("SSL_CERT_DIR")
        .iter()
        .flat_map(env::split_paths)
        .collect();
    (file.is_some() || !directories.is_empty()).then(|| load(file, &directories))
}

pub(crate) fn distribution_roots() -> Roots {
    let found = openssl_probe::probe();
    load(found.cert_file, &found.cert_dir)
}

fn load(file: Option<PathBuf>, directories: &[PathBuf]) -> Roots {
    let listed = directories
        .iter()
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_file());
    // Distributions keep each certificate in a bundle, in a file and behind a link.
    let mut unique = BTreeSet::new();
    for bytes in file
        .into_iter()
        .chain(listed)
        .flat_map(crate::common::file::read)
    {
        // Not "TRUSTED CERTIFICATE": Red Hat's bundle of those also lists distrusted ones.
        let text = String::from_utf8_lossy(&bytes);
        let blocks = text.split("-----BEGIN CERTIFICATE-----").skip(1);
        unique.extend(blocks.filter_map(|block| {
            let body: String = block.split_once("-----")?.0.split_whitespace().collect();
            BASE64_STANDARD.decode(body).ok()
        }));
    }
    unique.into_iter().map(Into::into).collect()
}

#[cfg(test)]
mod tests {
    /// Needs the package `ca-certificates`.
    #[test]
    fn the_distributions_roots_are_found_without_openssls_own_paths() {
        assert!(crate::common::tls::parse(&super::distribution_roots()).len() > 50);
    }
}
