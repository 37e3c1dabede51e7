//! Presents a client certificate only to a server that accepts its CA, as Java and librdkafka do.
//!
//! A server for which the certificate is optional still ends the handshake at one that it cannot verify.

use std::ffi::{c_int, c_long, c_void};
use std::ptr::null_mut;

use openssl::ssl::SslContextBuilder;

/// The command behind the macro `SSL_CTX_get_extra_chain_certs`.
const GET_EXTRA_CHAIN_CERTS: c_int = 82;

const CONTINUE_HANDSHAKE: c_int = 1;

type Callback = unsafe extern "C" fn(ssl: *mut c_void, argument: *mut c_void) -> c_int;

#[expect(unsafe_code, reason = "the openssl crate does not bind the callback")]
unsafe extern "C" {
    fn SSL_CTX_set_cert_cb(context: *mut c_void, callback: Callback, argument: *mut c_void);
    fn SSL_CTX_ctrl(
        context: *mut c_void,
        command: c_int,
        number: c_long,
        out: *mut c_void,
    ) -> c_long;
    fn SSL_get_SSL_CTX(ssl: *const c_void) -> *mut c_void;
    fn SSL_get_certificate(ssl: *const c_void) -> *mut c_void;
    fn SSL_get_client_CA_list(ssl: *const c_void) -> *mut c_void;
    fn SSL_certs_clear(ssl: *mut c_void);
    fn X509_get_issuer_name(certificate: *const c_void) -> *mut c_void;
    fn X509_NAME_cmp(left: *const c_void, right: *const c_void) -> c_int;
    fn OPENSSL_sk_num(stack: *const c_void) -> c_int;
    fn OPENSSL_sk_value(stack: *const c_void, index: c_int) -> *mut c_void;
}

/// Withholds the certificate from a server that names CAs, of which none has issued any of its chain.
pub(crate) fn withhold_unaccepted_certificate(builder: &mut SslContextBuilder) {
    #[expect(unsafe_code, reason = "the openssl crate does not bind the callback")]
    // SAFETY: the context lives as long as its borrow, and the callback has no state.
    unsafe {
        SSL_CTX_set_cert_cb(builder.as_ptr().cast(), on_certificate_request, null_mut());
    }
}

#[expect(unsafe_code, reason = "the openssl crate does not bind the callback")]
unsafe extern "C" fn on_certificate_request(ssl: *mut c_void, _: *mut c_void) -> c_int {
    // SAFETY: OpenSSL passes a live connection. It and its context own the names and certificates,
    // which are not used after they are cleared. A null stack has a negative length.
    unsafe {
        let elements = |stack: *mut c_void| {
            (0..OPENSSL_sk_num(stack)).map(move |index| OPENSSL_sk_value(stack, index))
        };
        let leaf = SSL_get_certificate(ssl);
        let accepted = SSL_get_client_CA_list(ssl);
        if leaf.is_null() || elements(accepted).next().is_none() {
            return CONTINUE_HANDSHAKE;
        }
        let mut intermediates: *mut c_void = null_mut();
        let out = (&raw mut intermediates).cast();
        SSL_CTX_ctrl(SSL_get_SSL_CTX(ssl), GET_EXTRA_CHAIN_CERTS, 0, out);
        let is_accepted = elements(intermediates).chain([leaf]).any(|certificate| {
            let issuer = X509_get_issuer_name(certificate);
            elements(accepted).any(|name| X509_NAME_cmp(name, issuer) == 0)
        });
        if !is_accepted {
            SSL_certs_clear(ssl);
        }
    }
    CONTINUE_HANDSHAKE
}
