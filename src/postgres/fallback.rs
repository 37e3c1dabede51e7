//! What to report when `sslmode=prefer` or `allow` tries a server both with and without TLS.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::Host;

/// The error to report when both tries failed. `pg_hba.conf` usually admits only one of them, and
/// that one has the real cause, such as a wrong password.
pub(super) fn cause(first: Option<Failure>, second: Failure) -> Failure {
    let Some(first) = first else { return second };
    let one = first.to_string();
    let other = second.to_string();
    let not_admitted =
        |text: &str| text.contains("no pg_hba.conf entry") || text.contains("pg_hba.conf rejects");
    if one == other || not_admitted(&other) {
        first
    } else if not_admitted(&one) {
        second
    } else {
        second.within(&format!("{one}; second try"))
    }
}

/// Logs that a connection is unencrypted, once per server and reason.
pub(super) fn log(host: &Host, tls_failure: Option<&Failure>) {
    static LOGGED: Mutex<BTreeSet<(String, Option<String>)>> = Mutex::new(BTreeSet::new());
    let error = tls_failure.map(ToString::to_string);
    let mut logged = LOGGED.lock();
    if !logged.insert((host.to_string(), error.clone())) {
        return;
    }
    match error {
        Some(error) => warn!(
            LogCode::PostgresTlsFallback,
            %host,
            error,
            "the TLS connection failed; sslmode=prefer falls back to plain text (unencrypted), \
             which sslmode=require prevents"
        ),
        None => tracing::info!(
            %host,
            "the server does not offer TLS; sslmode=prefer falls back to plain text (unencrypted)"
        ),
    }
}
