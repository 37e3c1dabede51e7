//! Rejects security settings that walpost cannot enforce, where ignoring them would allow more.

use crate::config::loading::written::CLIENT_PREFIXES;
use crate::config::problem::Findings;
use crate::config::settings::{Setting, Settings};
use crate::config::value;

const LISTENER: &str = "listeners.https.";

/// Checks the merged settings of the worker, and those of each connector.
pub(in crate::config) fn reject(
    worker: &Settings,
    connectors: &[Settings],
    findings: &mut Findings,
) {
    for file in [worker].into_iter().chain(connectors) {
        for setting in file.iter().filter(|it| !it.value.trim().is_empty()) {
            let objection = tls(setting, file, worker)
                .or_else(|| admin_protocol(setting, worker))
                .or_else(|| security_header(setting))
                .or_else(|| provider_parameter(setting));
            if let Some(text) = objection {
                let text = format!("cannot be enforced: {text}");
                findings.problem(&setting.origin, &setting.name, text);
            }
        }
    }
}

fn tls(setting: &Setting, file: &Settings, worker: &Settings) -> Option<&'static str> {
    let (prefix, option) = setting.name.split_once("ssl.")?;
    let has_https = |settings: &Settings, name: &str| {
        let urls = settings.get(name).unwrap_or_default();
        urls.to_ascii_lowercase().contains("https://")
    };
    let is_http = match prefix {
        // As in Connect, `ssl.*` applies to a listener that has no settings of its own.
        "" => has_https(worker, "listeners") && worker.below(LISTENER).next().is_none(),
        LISTENER => has_https(worker, "listeners"),
        _ => prefix.ends_with(".schema.registry.") && has_https(file, &format!("{prefix}url")),
    };
    let is_kafka = (prefix.is_empty() || CLIENT_PREFIXES.contains(&prefix))
        && file.iter().chain(worker.iter()).any(|it| {
            it.name.ends_with("security.protocol") && protocol_has(Some(&it.value), "SSL")
        });
    let has = |words: &[&str]| {
        let given = value::list(&setting.value);
        given.iter().any(|it| words.contains(&it.as_str()))
    };
    match option {
        _ if !is_http && !is_kafka => None,
        "enabled.protocols" if !has(&["TLSv1.2"]) => {
            Some("TLS 1.2 is always enabled; require TLS 1.3 at the other end, and remove it")
        }
        "cipher.suites" if is_http => {
            Some("the cipher suites of HTTPS are fixed; restrict them in a proxy, and remove it")
        }
        "cipher.suites" if setting.value.contains("TLS_") || setting.value.contains("_WITH_") => {
            Some("use OpenSSL's cipher names instead of Java's; they restrict only TLS 1.2")
        }
        "trustmanager.algorithm" if !has(&["PKIX", "SunPKIX", "SunX509", "X509", "X.509"]) => {
            Some("certificates are verified only against the trust store; remove it")
        }
        "engine.factory.class" | "crl.location" if is_http && !prefix.is_empty() => {
            Some("HTTPS does not support it; use a proxy, and remove it")
        }
        _ => None,
    }
}

fn protocol_has(protocol: Option<&str>, part: &str) -> bool {
    protocol.is_some_and(|protocol| protocol.to_ascii_uppercase().contains(part))
}

fn admin_protocol(setting: &Setting, worker: &Settings) -> Option<&'static str> {
    let names = [
        "admin.security.protocol",
        "admin.override.security.protocol",
    ];
    let is_lost = |part| {
        protocol_has(Some(&setting.value), part)
            && !protocol_has(worker.get("security.protocol"), part)
    };
    (names.contains(&setting.name.as_str()) && is_lost("SSL")).then_some(
        "topics are created with the worker's own settings, which use no TLS; set \
         security.protocol in the worker file",
    )
}

fn security_header(setting: &Setting) -> Option<&'static str> {
    const PARTS: [&str; 4] = ["-security", "-policy", "-options", "-protection"];
    let is_restrictive = |part| setting.value.to_ascii_lowercase().contains(part);
    (setting.name == "response.http.headers.config" && PARTS.into_iter().any(is_restrictive))
        .then_some("set security headers in a reverse proxy, and remove it")
}

/// Other parameters of a provider are ignored, so a misspelled restriction would allow everything.
fn provider_parameter(setting: &Setting) -> Option<&'static str> {
    const KNOWN: [&str; 2] = ["allowed.paths", "allowlist.pattern"];
    let rest = setting.name.strip_prefix("config.providers.")?;
    let parameter = rest.split_once('.')?.1;
    let name = parameter.strip_prefix("param.").unwrap_or(parameter);
    let is_similar =
        name.starts_with("allow") || KNOWN.iter().any(|it| strsim::osa_distance(it, name) <= 2);
    (is_similar && !(KNOWN.contains(&name) && name != parameter))
        .then_some("a provider is restricted by param.allowed.paths or param.allowlist.pattern")
}
