//! What to report when `sslmode` may try a server both with and without TLS.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::tls::offer_mode;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{Host, Tls};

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

/// Adds the remedy to a failed handshake that is not followed by a try in plain text. Other failures,
/// such as a wrong password, are no reason to give up TLS.
pub(super) fn offer(failure: Failure, tls: &Tls) -> Failure {
    if failure.code() != LogCode::PostgresTlsFailed {
        return failure;
    }
    let failure = failure.detail("Correct the TLS settings of the server.");
    offer_mode(
        failure,
        tls,
        "To connect without encryption when TLS fails",
        "prefer",
    )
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
            "the TLS connection failed, so walpost falls back to plain text (unencrypted); let \
             pg_hba.conf and the server's TLS settings accept it, or set sslmode=disable if plain \
             text is intended"
        ),
        None => tracing::info!(
            %host,
            "the server does not offer TLS, so walpost falls back to plain text (unencrypted)"
        ),
    }
}
