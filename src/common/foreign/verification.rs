//! Makes every TLS client of the process verify servers as Java does, whatever the version of OpenSSL.
//!
//! librdkafka and its curl create their own contexts. librdkafka has no properties for these rules, and rdkafka
//! exposes no verification callback. So two settings of the whole process carry them:
//!
//! - Every client inherits the parameter set `ssl_server`. Its flag `X509_V_FLAG_PARTIAL_CHAIN` makes every
//!   certificate of a trust store a trust anchor.
//! - OpenSSL calls the constructors of "ex data" for every new context. Ours installs [`verify`], which applies
//!   [Java's rules for host names](crate::common::tls::is_for_host). OpenSSL 3 accepts any common name of a
//!   certificate, and OpenSSL 4.1 accepts none, unless a flag also lets it override the alternative names.
//!
//! An OAuth token endpoint of Kafka is checked more strictly: its common name does not count beside an alternative
//! IP address, and a wildcard must be a whole label before at least two others.

use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_ulong, c_void};
use std::ptr::{self, null, null_mut};
use std::sync::LazyLock;

use openssl::ssl::{NameType, SslVerifyMode};
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags};
use openssl::x509::{X509Ref, X509StoreContext, X509StoreContextRef, X509VerifyResult};

use crate::common::error::Failure;
use crate::common::tls;

const CRYPTO_EX_INDEX_SSL_CTX: c_int = 1;
const GEN_DNS: c_int = 2;
const X509_V_ERR_HOSTNAME_MISMATCH: c_int = 62;
const X509_V_ERR_IP_ADDRESS_MISMATCH: c_int = 64;

type Constructor = extern "C" fn(*mut c_void, *mut c_void, *mut c_void, c_int, c_long, *mut c_void);
type Verifier = extern "C" fn(store: *mut c_void, argument: *mut c_void) -> c_int;

#[expect(unsafe_code, reason = "the openssl crate does not bind these calls")]
unsafe extern "C" {
    fn CRYPTO_get_ex_new_index(
        class: c_int,
        number: c_long,
        argument: *mut c_void,
        new: Constructor,
        duplicate: *const c_void,
        free: *const c_void,
    ) -> c_int;
    fn GENERAL_NAME_get0_value(name: *const c_void, kind: *mut c_int) -> *mut c_void;
    fn SSL_CTX_set_cert_verify_callback(
        context: *mut c_void,
        callback: Verifier,
        argument: *mut c_void,
    );
    fn X509_STORE_CTX_get0_cert(store: *const c_void) -> *mut c_void;
    fn X509_STORE_CTX_get0_param(store: *const c_void) -> *mut c_void;
    fn X509_VERIFY_PARAM_new() -> *mut c_void;
    fn X509_VERIFY_PARAM_lookup(name: *const c_char) -> *const c_void;
    fn X509_VERIFY_PARAM_get0_host(param: *mut c_void, index: c_int) -> *const c_char;
    fn X509_VERIFY_PARAM_set1(to: *mut c_void, from: *const c_void) -> c_int;
    fn X509_VERIFY_PARAM_set1_host(param: *mut c_void, name: *const c_char, length: usize)
    -> c_int;
    fn X509_VERIFY_PARAM_set1_name(param: *mut c_void, name: *const c_char) -> c_int;
    fn X509_VERIFY_PARAM_set_flags(param: *mut c_void, flags: c_ulong) -> c_int;
    fn X509_VERIFY_PARAM_set_hostflags(param: *mut c_void, flags: c_uint);
    fn X509_VERIFY_PARAM_add0_table(param: *mut c_void) -> c_int;
    fn X509_verify_cert(store: *mut c_void) -> c_int;
}

/// Must precede the creation of every TLS context and Kafka client, because the table of parameters has no lock.
pub(crate) fn verify_as_java() -> Result<(), Failure> {
    static IS_SET: LazyLock<bool> = LazyLock::new(|| {
        openssl::init();
        allow_partial_chains() && watch_new_contexts()
    });
    if *IS_SET {
        Ok(())
    } else {
        Err(Failure::internal("set OpenSSL's verification parameters"))
    }
}

#[expect(unsafe_code, reason = "the openssl crate does not bind the table")]
fn allow_partial_chains() -> bool {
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

#[expect(
    unsafe_code,
    reason = "the openssl crate does not bind the constructor"
)]
fn watch_new_contexts() -> bool {
    extern "C" fn on_new_context(
        context: *mut c_void,
        _: *mut c_void,
        _: *mut c_void,
        _: c_int,
        _: c_long,
        _: *mut c_void,
    ) {
        // SAFETY: OpenSSL passes the context that it is creating. The callback has no state.
        unsafe { SSL_CTX_set_cert_verify_callback(context, verify, null_mut()) }
    }
    let class = CRYPTO_EX_INDEX_SSL_CTX;
    // SAFETY: nothing is stored at the index, so nothing has to be copied or freed.
    unsafe { CRYPTO_get_ex_new_index(class, 0, null_mut(), on_new_context, null(), null()) >= 0 }
}

/// Lets OpenSSL verify everything but the host name that the client has set, and then checks that name. OpenSSL's
/// check of an IP address is already Java's.
#[expect(unsafe_code, reason = "the openssl crate does not bind the callback")]
extern "C" fn verify(store: *mut c_void, _: *mut c_void) -> c_int {
    // SAFETY: OpenSSL passes the state of one verification, which owns its parameters and keeps the certificate
    // alive. The host is copied before it is cleared. The crate's references are pointers to OpenSSL's objects.
    unsafe {
        let Some(certificate) = X509_STORE_CTX_get0_cert(store).cast::<X509Ref>().as_ref() else {
            return 0;
        };
        let param = X509_STORE_CTX_get0_param(store);
        let host = X509_VERIFY_PARAM_get0_host(param, 0);
        let host = (!host.is_null()).then(|| CStr::from_ptr(host).to_string_lossy().into_owned());
        X509_VERIFY_PARAM_set1_host(param, null(), 0);
        if !has_dns_name(certificate) {
            // Only with this flag does OpenSSL 4.1 apply a CA's name constraints to the common name.
            X509_VERIFY_PARAM_set_hostflags(param, X509CheckFlags::ALWAYS_CHECK_SUBJECT.bits());
        }
        if X509_verify_cert(store) != 1 {
            return 0;
        }
        let store = &mut *store.cast::<X509StoreContextRef>();
        match name_error(store, certificate, host.as_deref()) {
            Some(error) => {
                store.set_error(X509VerifyResult::from_raw(error));
                0
            }
            None => 1,
        }
    }
}

fn name_error(
    store: &X509StoreContextRef,
    certificate: &X509Ref,
    host: Option<&str>,
) -> Option<c_int> {
    if let Some(host) = host {
        let anchor = store.chain().and_then(|chain| chain.iter().last());
        let matches = anchor.is_some_and(|anchor| tls::is_for_host(certificate, anchor, host));
        return (!matches).then_some(X509_V_ERR_HOSTNAME_MISMATCH);
    }
    // curl sets no host. It completes every handshake, and then reads this result and compares the names itself.
    // It would take an IP address, for which it sends no server name, from the common name. Other clients
    // that complete every handshake ignore the result.
    let ssl = store.ex_data(X509StoreContext::ssl_idx().ok()?)?;
    let has_address = certificate
        .subject_alt_names()
        .is_some_and(|names| names.iter().any(|name| name.ipaddress().is_some()));
    let is_mismatch = ssl.verify_mode() == SslVerifyMode::NONE
        && ssl.servername_raw(NameType::HOST_NAME).is_none()
        && !has_address;
    is_mismatch.then_some(X509_V_ERR_IP_ADDRESS_MISMATCH)
}

/// Whether any subject alternative name is a DNS name. The crate hides those that are not UTF-8.
pub(crate) fn has_dns_name(certificate: &X509Ref) -> bool {
    let names = certificate.subject_alt_names();
    names.iter().flatten().any(|name| {
        let mut kind = 0;
        #[expect(unsafe_code, reason = "the openssl crate does not bind the call")]
        // SAFETY: the reference is a pointer to OpenSSL's object, and `kind` outlives the call.
        unsafe {
            GENERAL_NAME_get0_value(ptr::from_ref(name).cast(), &raw mut kind);
        }
        kind == GEN_DNS
    })
}
