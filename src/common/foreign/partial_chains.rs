//! Makes librdkafka treat every certificate of a trust store as a trust anchor, as Java does.
//!
//! OpenSSL does so with `X509_V_FLAG_PARTIAL_CHAIN`. librdkafka has no property for that flag, and
//! rdkafka exposes no verification callback. Every TLS client inherits OpenSSL's parameter set
//! `ssl_server`, however, which a process may replace.

use std::ffi::{c_char, c_int, c_ulong, c_void};
use std::sync::LazyLock;

use openssl::x509::verify::X509VerifyFlags;

use crate::common::error::Failure;

#[expect(unsafe_code, reason = "the openssl crate does not bind the table")]
unsafe extern "C" {
    fn X509_VERIFY_PARAM_new() -> *mut c_void;
    fn X509_VERIFY_PARAM_lookup(name: *const c_char) -> *const c_void;
    fn X509_VERIFY_PARAM_set1(to: *mut c_void, from: *const c_void) -> c_int;
    fn X509_VERIFY_PARAM_set1_name(param: *mut c_void, name: *const c_char) -> c_int;
    fn X509_VERIFY_PARAM_set_flags(param: *mut c_void, flags: c_ulong) -> c_int;
    fn X509_VERIFY_PARAM_add0_table(param: *mut c_void) -> c_int;
}

/// Must precede the creation of every TLS context and Kafka client, because the table has no lock.
pub(crate) fn allow_partial_chains() -> Result<(), Failure> {
    static REPLACED: LazyLock<bool> = LazyLock::new(replace_parameters);
    if *REPLACED {
        Ok(())
    } else {
        Err(Failure::internal("set OpenSSL's verification parameters"))
    }
}

#[expect(unsafe_code, reason = "the openssl crate does not bind the table")]
fn replace_parameters() -> bool {
    openssl::init();
    let name = c"ssl_server".as_ptr();
    // SAFETY: both pointers are checked before use, the name is copied, and the table takes over the
    // new set. No handshake runs yet. The last lookup sorts the table, so that later ones only read.
    unsafe {
        let builtin = X509_VERIFY_PARAM_lookup(name);
        let ours = X509_VERIFY_PARAM_new();
        !builtin.is_null()
            && !ours.is_null()
            && X509_VERIFY_PARAM_set1(ours, builtin) == 1
            && X509_VERIFY_PARAM_set1_name(ours, name) == 1
            && X509_VERIFY_PARAM_set_flags(ours, X509VerifyFlags::PARTIAL_CHAIN.bits()) == 1
            && X509_VERIFY_PARAM_add0_table(ours) > 0
            && X509_VERIFY_PARAM_lookup(name) == ours.cast_const()
    }
}
