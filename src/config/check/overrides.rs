//! What the worker allows a connector to change in its Kafka clients.

use super::belongs_to_worker;
use crate::config::connector::{is_reconciliation, is_sink};
use crate::config::problem::Findings;
use crate::config::settings::{Setting, Settings};
use crate::config::syntax::jaas;
use crate::config::{kafka, value};

const POLICY: &str = "connector.client.config.override.policy";
const ALLOWLIST: &str = "connector.client.config.override.allowlist";
pub(in crate::config) const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";
pub(in crate::config) const ALLOWED_FILES: &str = "org.apache.kafka.sasl.oauthbearer.allowed.files";

const PRINCIPAL: [&str; 3] = ["sasl.jaas.config", "sasl.mechanism", "security.protocol"];

enum Policy {
    All,
    /// The allowed client settings, and the worker property that decides them.
    Only(Vec<String>, String),
}

/// Checks the connectors against the restrictions of the worker. `own` holds only the worker file and
/// the environment; `merged` also the worker properties of connector files.
pub(in crate::config) fn enforce(
    own: &Settings,
    merged: &Settings,
    connectors: &[Settings],
    clustered: bool,
    findings: &mut Findings,
) {
    let policy = policy(merged, findings);
    for connector in connectors {
        for setting in connector.iter() {
            let name = setting.name.as_str();
            let differs = own.get(name).map(str::trim) != Some(setting.value.trim());
            let is_restricted = match name {
                POLICY | ALLOWLIST => own.get(POLICY).or(own.get(name)).is_some(),
                ALLOWED_URLS | ALLOWED_FILES => own.get(name).is_some(),
                _ => false,
            };
            if is_restricted && differs {
                let text = "cannot be changed by a connector; set it in the worker file";
                findings.problem_of_name(&setting.origin, name, text);
            }
            // A connector file can also set the worker's client properties, without `override.`.
            let (client_setting, is_governed) = match overridden(connector, name) {
                Some(client_setting) => (client_setting, true),
                None if belongs_to_worker(name) && kafka::is_client_setting(name) => {
                    (without_prefix(name), differs && own.get(POLICY).is_some())
                }
                None => continue,
            };
            if let Policy::Only(allowed, rule) = &policy
                && is_governed
                && !allowed.iter().any(|it| it == client_setting)
            {
                let text = format!("{rule} does not allow it");
                findings.problem_of_name(&setting.origin, name, text);
            } else if !name.starts_with("admin.") {
                check_resource(setting, merged, own, clustered, findings);
            }
        }
    }
}

/// The client setting that `name` overrides. A source has no consumer.
fn overridden<'a>(connector: &Settings, name: &'a str) -> Option<&'a str> {
    match name.split_once(".override.")? {
        ("producer" | "admin", setting) => Some(setting),
        ("consumer", setting) if is_sink(connector) || is_reconciliation(connector) => {
            Some(setting)
        }
        _ => None,
    }
}

fn without_prefix(name: &str) -> &str {
    let prefixes = crate::config::loading::written::CLIENT_PREFIXES.iter();
    let mut stripped = prefixes.filter_map(|prefix| name.strip_prefix(prefix));
    stripped.next().unwrap_or(name)
}

/// Connect accepts the class name, the simple name and the alias.
fn policy(worker: &Settings, findings: &mut Findings) -> Policy {
    let class = worker.get(POLICY).unwrap_or_default().trim();
    let alias = class
        .trim_start_matches("org.apache.kafka.connect.connector.policy.")
        .trim_end_matches("ConnectorClientConfigOverridePolicy")
        .to_ascii_lowercase();
    let allowlist = value::list(worker.get(ALLOWLIST).unwrap_or_default());
    if alias != "allowlist" && !allowlist.is_empty() {
        let text = format!("requires {POLICY}=Allowlist");
        findings.problem(worker.origin_of(ALLOWLIST), ALLOWLIST, text);
    }
    match &*alias {
        "" | "all" => Policy::All,
        "none" => Policy::Only(Vec::new(), format!("{POLICY}=None")),
        "principal" => Policy::Only(
            PRINCIPAL.map(str::to_owned).to_vec(),
            format!("{POLICY}=Principal"),
        ),
        "allowlist" => Policy::Only(allowlist, format!("{POLICY}=Allowlist with {ALLOWLIST}")),
        _ => {
            let text = "this policy is not supported; use All, Allowlist, Principal or None";
            findings.problem(worker.origin_of(POLICY), POLICY, text);
            Policy::All
        }
    }
}

/// An OAuth client posts local files and inherited credentials to its token endpoint. A connector
/// file is the operator's own, and is checked only against a list that is set.
fn check_resource(
    setting: &Setting,
    merged: &Settings,
    own: &Settings,
    clustered: bool,
    findings: &mut Findings,
) {
    let Some((list, value)) = resource(setting) else {
        if clustered
            && without_prefix(&setting.name) == "ssl.providers"
            && !setting.value.trim().is_empty()
        {
            let in_worker = setting.name.replace(".override.", ".");
            let text =
                format!("loads libraries into the worker; set {in_worker} in the worker file");
            findings.problem_of_name(&setting.origin, &setting.name, text);
        }
        return;
    };
    let is_allowed = match merged.get(list) {
        Some(allowed) => value::list(allowed).contains(&value),
        None => !clustered,
    };
    let mut of_worker = own.iter().filter_map(resource);
    if !is_allowed && !of_worker.any(|it| (it.0, &it.1) == (list, &value)) {
        let what = match list {
            ALLOWED_URLS => "token endpoint",
            _ => "file",
        };
        let text = format!("this {what} is not allowed; add it to {list} in the worker file");
        findings.problem(&setting.origin, &setting.name, text);
    }
}

/// The token endpoint or OAuth file that `setting` names, with the list that governs it.
fn resource(setting: &Setting) -> Option<(&'static str, String)> {
    let value = setting.value.trim();
    let (list, value) = match without_prefix(&setting.name) {
        "sasl.oauthbearer.token.endpoint.url" => (ALLOWED_URLS, value.to_owned()),
        "sasl.jaas.config" => {
            let login = jaas::parse(value).ok()?;
            let url = login.option("oauth.token.endpoint.uri")?;
            (ALLOWED_URLS, url.to_owned())
        }
        name if name.starts_with("sasl.oauthbearer.") && name.ends_with(".file") => {
            (ALLOWED_FILES, value.to_owned())
        }
        _ => return None,
    };
    (!value.is_empty()).then_some((list, value))
}
