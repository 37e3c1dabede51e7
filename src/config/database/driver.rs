//! Settings of the JDBC driver that have an equivalent, from `driver.*`, `database.*` or a URL.

use std::path::PathBuf;

use crate::config::secret::Secret;
use crate::config::validated::{RdsIam, SslMode, Tls};

/// Looks up a setting by the driver's name for it.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) fn tls(mode: SslMode, get: Lookup<'_>) -> Tls {
    let path = |name: &str| get(name).map(PathBuf::from);
    // For pgjdbc a key with such an extension is a store that holds the certificate too.
    let store =
        path("sslkey").filter(|key| key.extension().is_some_and(|it| it == "p12" || it == "pfx"));
    let uses_java_roots =
        get("sslfactory").is_some_and(|it| it.trim().ends_with("DefaultJavaSSLFactory"));
    // Both drivers prefer this file to the system's CA certificates. Without a mode it is not used, and
    // `init` must not write its name into a file, where that would mean `verify-full`.
    let default_roots = || {
        let file = std::env::home_dir()?.join(".postgresql/root.crt");
        (mode != SslMode::Unset && !uses_java_roots && file.is_file()).then_some(file)
    };
    Tls {
        mode,
        mode_property: None,
        root_cert: path("sslrootcert").or_else(default_roots),
        cert: path("sslcert").or(store),
        key: path("sslkey"),
        key_password: get("sslpassword").map(Secret::new),
    }
}

/// The mode if `sslmode` is not set.
pub(super) fn default_mode(ssl: bool, get: Lookup<'_>) -> SslMode {
    if ssl || get("sslrootcert").is_some_and(|path| !path.trim().is_empty()) {
        SslMode::VerifyFull
    } else {
        SslMode::Unset
    }
}

/// The mode that verifies what `mode` does with the configured `sslfactory`.
pub(super) fn with_factory(mode: SslMode, get: Lookup<'_>) -> SslMode {
    let factory = get("sslfactory").unwrap_or_default().to_ascii_lowercase();
    match (factory.trim().strip_prefix("org.postgresql.ssl."), mode) {
        (Some("nonvalidatingfactory"), SslMode::VerifyCa | SslMode::VerifyFull) => SslMode::Require,
        (
            Some("defaultjavasslfactory"),
            SslMode::Unset | SslMode::Allow | SslMode::Prefer | SslMode::Require,
        ) => SslMode::VerifyCa,
        _ => mode,
    }
}

/// IAM authentication with the settings of AWS's JDBC wrapper, if it is `enabled` or among its plugins.
pub(super) fn iam(enabled: bool, get: Lookup<'_>) -> Option<RdsIam> {
    let get = |name: &str| Some(get(name)?.trim().to_owned());
    let plugins = get("wrapperPlugins").unwrap_or_default();
    (enabled || plugins.split(',').any(|plugin| plugin.trim() == "iam")).then(|| RdsIam {
        region: get("iamRegion"),
        host: get("iamHost"),
        port: get("iamDefaultPort").and_then(|port| port.parse().ok()),
        profile: get("awsProfile"),
    })
}
