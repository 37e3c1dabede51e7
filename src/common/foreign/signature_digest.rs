//! The digest of a certificate's signature, which RSA-PSS names only in its parameters.

use std::ffi::{c_int, c_long, c_void};
use std::ptr::null_mut;

use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::x509::X509Ref;

#[expect(unsafe_code, reason = "the openssl crate does not bind the call")]
unsafe extern "C" {
    fn d2i_X509(reuse: *mut *mut c_void, der: *mut *const u8, length: c_long) -> *mut c_void;
    fn X509_free(certificate: *mut c_void);
    fn X509_get_signature_info(
        certificate: *mut c_void,
        digest: *mut c_int,
        key: *mut c_int,
        security_bits: *mut c_int,
        flags: *mut u32,
    ) -> c_int;
}

/// The digest as Postgres and libpq determine it. `None` if the signature has none, as Ed25519.
pub(crate) fn signature_digest(certificate: &X509Ref) -> Option<Nid> {
    // The crate exposes its pointer only through a trait that it does not export.
    let der = certificate.to_der().ok()?;
    let mut start = der.as_ptr();
    let length = c_long::try_from(der.len()).ok()?;
    let mut digest = 0;
    #[expect(unsafe_code, reason = "the openssl crate does not bind the call")]
    // SAFETY: `der` has the stated length; the copy is checked before use and freed once, which
    // accepts null; the results that are not wanted may be null.
    let found = unsafe {
        let copy = d2i_X509(null_mut(), &raw mut start, length);
        let found = !copy.is_null()
            && X509_get_signature_info(copy, &raw mut digest, null_mut(), null_mut(), null_mut())
                == 1;
        X509_free(copy);
        found
    };
    // An error left in the thread's queue would fail its next TLS read.
    drop(ErrorStack::get());
    Some(Nid::from_raw(digest)).filter(|digest| found && *digest != Nid::UNDEF)
}
