//! Settings of pgjdbc and libpq that restrict a connection. Each is enforced or rejected, never ignored.

use super::driver::Lookup;
use crate::config::validated::{Requirements, SslMode, Tls, TlsVersion};

/// A setting, and what is wrong with it. The text follows the name and never quotes the value.
pub(super) type Objection = (&'static str, String);

/// Restrictions that walpost cannot enforce: the name as [`normalized`] returns it, the values that
/// restrict nothing, and the remedy.
#[rustfmt::skip]
const UNSUPPORTED: [(&str, &[&str], &str); 13] = [
    ("gssencmode", &["disable", "allow", "prefer"], "use sslmode=verify-full"),
    ("hostaddr", &[], "use the host name, or the address as the host"),
    ("minprotocolversion", &["3.0"], "walpost uses protocol version 3.0"),
    ("readonly", &["false"], "restrict the role's privileges instead"),
    ("requirepeer", &[], "restrict access to the socket's directory instead"),
    ("requiressl", &["0"], "use sslmode=require"),
    ("scrammaxiterations", &[], "remove it"),
    ("service", &[], "copy the settings from the service file"),
    ("socketfactory", &[], "connect directly or through a local proxy"),
    ("sslcertmode", &["allow"], "set or omit sslcert"),
    ("sslcrl", &[], "walpost does not check revocation lists"),
    ("sslcrldir", &[], "walpost does not check revocation lists"),
    ("sslhostnameverifier", &["org.postgresql.ssl.PGjdbcHostnameVerifier"], "sslmode=verify-full checks the host name"),
];

/// Restrictions that are enforced, but only under the names that the drivers know.
pub(super) const ENFORCED: [&str; 12] = [
    "ssl",
    "sslmode",
    "sslrootcert",
    "sslfactory",
    "channel_binding",
    "channelBinding",
    "require_auth",
    "requireAuth",
    "ssl_min_protocol_version",
    "ssl_max_protocol_version",
    "target_session_attrs",
    "targetServerType",
];

fn normalized(name: &str) -> String {
    let letters = name.chars().filter(char::is_ascii_alphanumeric);
    letters.collect::<String>().to_ascii_lowercase()
}

/// Why a driver setting that walpost does not read must not be ignored.
pub(in crate::config) fn of_ignored(name: &str, value: &str) -> Option<String> {
    let name = normalized(name);
    let value = value.trim();
    if value.is_empty() {
        return None;
    }
    if let Some(known) = ENFORCED.iter().find(|known| normalized(known) == name) {
        return Some(format!(
            "restricts the connection, but has no effect as written; see the manual for {known}"
        ));
    }
    let (_, harmless, remedy) = UNSUPPORTED.iter().find(|(known, ..)| *known == name)?;
    let restricts = !harmless.iter().any(|it| it.eq_ignore_ascii_case(value));
    restricts.then(|| format!("restricts the connection, but is not supported; {remedy}"))
}

/// Reads the requirements, and checks that `tls` is as strict as the other settings need it to be.
pub(super) fn read(tls: &Tls, get: Lookup<'_>) -> Result<Requirements, Objection> {
    let get = |name: &str| Some(get(name)?.trim().to_owned()).filter(|value| !value.is_empty());
    let word = |name: &str| Some(get(name)?.to_ascii_lowercase());
    let mut required = Requirements::default();
    for name in ["channelBinding", "channel_binding"] {
        match word(name).as_deref() {
            None | Some("disable" | "prefer") => {}
            Some("require") => required.channel_binding = true,
            Some(_) => return Err((name, "must be disable, prefer or require".to_owned())),
        }
    }
    for name in ["requireAuth", "require_auth"] {
        if let Some(list) = get(name) {
            required.require_auth(&list).map_err(|text| (name, text))?;
        }
    }
    let minor = |name: &'static str, default: u8| match word(name).as_deref() {
        None => Ok(default),
        Some("tlsv1" | "tlsv1.1") => Ok(1),
        Some("tlsv1.2") => Ok(2),
        Some("tlsv1.3") => Ok(3),
        Some(_) => Err((name, "must be TLSv1.2 or TLSv1.3".to_owned())),
    };
    const MAX: &str = "ssl_max_protocol_version";
    required.tls_version = match (minor("ssl_min_protocol_version", 2)?, minor(MAX, 3)?) {
        (..=2, 3) => None,
        (..=2, 2) => Some(TlsVersion::V1_2),
        (_, 3) => Some(TlsVersion::V1_3),
        _ => return Err((MAX, "is below the minimum version".to_owned())),
    };
    if tls.trusts_system() && tls.mode != SslMode::VerifyFull {
        let text = "is system, which requires sslmode=verify-full";
        return Err(("sslrootcert", text.to_owned()));
    }
    let may_be_plain = matches!(
        tls.mode,
        SslMode::Unset | SslMode::Disable | SslMode::Allow | SslMode::Prefer
    );
    for name in ["sslNegotiation", "sslnegotiation"] {
        if may_be_plain && word(name).is_some_and(|word| word == "direct") {
            let text = "is direct, which requires sslmode=require or stricter";
            return Err((name, text.to_owned()));
        }
    }
    Ok(required)
}
