//! Who may use the REST interface, and its TLS.

use std::path::PathBuf;

use super::loading::definition::Definition;
use super::problem::Findings;
use super::properties::WORKER;
use super::secret::Secret;
use super::settings::Settings;
use super::validated::{ClientAuth, Login, Pem, ServerTls};
use super::{files, value};
use crate::common::decoding::{Decoded, NOT_UTF8};
use crate::common::keystore::{KEY_SOURCES, TRUST_SOURCES, conflict};

pub(super) const BASIC_AUTH: &str = "BasicAuthSecurityRestExtension";

/// The endpoints that a worker can disable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoints {
    /// `/admin/loggers`.
    pub(crate) admin: bool,
    /// `/connectors/{name}/topics`.
    pub(crate) topics: bool,
    /// `/connectors/{name}/topics/reset`.
    pub(crate) topics_reset: bool,
}

impl Endpoints {
    pub(crate) fn of(definition: &Definition) -> Self {
        let get = |name| definition.worker_value(name);
        let is_enabled = |name| get(name).is_none_or(|text| value::flag(&text) != Ok(false));
        let listeners = value::list(&get("listeners").unwrap_or_default());
        Self {
            // There are no separate admin listeners, so any other address disables the endpoints.
            admin: get("admin.listeners")
                .is_none_or(|admin| !listeners.is_empty() && value::list(&admin) == listeners),
            topics: is_enabled("topic.tracking.enable"),
            topics_reset: is_enabled("topic.tracking.allow.reset"),
        }
    }
}

/// The content of a file with `user=password` lines.
pub(crate) struct UsersFile {
    /// Names and passwords. An entry that cannot be decoded is left out, and an invalid file has none.
    pub(crate) users: Vec<(String, String)>,
    /// Why users are missing. It follows the file's name in a message.
    pub(crate) problem: Option<String>,
}

impl UsersFile {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let decoded = Decoded::new(bytes);
        let mut users = Vec::new();
        let mut problem = None;
        let outcome = files::properties(&decoded.text, |user, password| {
            // The name is not shown, because in a malformed file it can be a part of a password.
            if decoded.is_undecodable(&user) || decoded.is_undecodable(&password) {
                problem = Some(format!("has a user name or a password that {NOT_UTF8}"));
            } else {
                users.push((user, password));
            }
        });
        if let Err(line) = outcome {
            users.clear();
            problem = Some(format!("cannot be read{line}"));
        }
        Self { users, problem }
    }
}

/// Whether a login is needed, and who has one.
pub(super) fn login(settings: &Settings, findings: &mut Findings) -> Option<Login> {
    const CLASSES: &str = "rest.extension.classes";
    const USERS: &str = "rest.users.file";
    let view = settings.view("", &WORKER);
    let users = view.optional(USERS).map(PathBuf::from);
    let extensions = view.list(CLASSES);
    let is_asked = extensions.iter().any(|class| class.ends_with(BASIC_AUTH));
    for other in extensions
        .iter()
        .filter(|class| !class.ends_with(BASIC_AUTH))
    {
        // Debezium's extensions only add endpoints. Any other may authenticate clients.
        if other.starts_with("io.debezium.") || users.is_some() {
            let text = format!("{other} is not supported and has no effect");
            view.notice(CLASSES, text, findings);
        } else {
            let text = format!(
                "{other} is not supported, and may restrict access; set {USERS}, or remove it"
            );
            view.problem(CLASSES, text, findings);
        }
    }
    match &users {
        Some(file) => {
            let problem = match crate::common::file::read(file) {
                Ok(bytes) => UsersFile::parse(&bytes).problem,
                Err(error) => Some(format!("cannot be read: {error}")),
            };
            if let Some(problem) = problem {
                view.problem(USERS, format!("{} {problem}", file.display()), findings);
            }
        }
        None if is_asked => view.notice(
            CLASSES,
            "requires authentication, but there are no users: name a file with user=password lines in rest.users.file",
            findings,
        ),
        None => return None,
    }
    Some(Login { users })
}

/// `listeners.https.ssl.*`; as in Connect `ssl.*` when there is none of them.
pub(super) fn https(settings: &Settings, findings: &mut Findings) -> Option<ServerTls> {
    const OWN: &str = "listeners.https.";
    let prefix = match settings.below(OWN).next() {
        Some(_) => OWN,
        None => "",
    };
    let get = |name: &str| {
        let value = settings.get(&format!("{prefix}ssl.{name}"))?.trim();
        Some(value.to_owned()).filter(|value| !value.is_empty())
    };
    let store = |store: &str, text: &str| {
        let file = get(&format!("{store}.location")).map(|path| Pem::File(path.into()));
        file.or_else(|| get(text).map(|text| Pem::Text(Secret::new(text))))
    };
    let mut problem = |name: &str, text: &str| {
        let name = format!("listeners.https.ssl.{name}");
        findings.problem(settings.origin_of(&name), &name, text);
    };
    for sources in [KEY_SOURCES, TRUST_SOURCES] {
        if let Some(text) = conflict("ssl.", &sources, |name| get(name).is_some()) {
            problem(sources[0], &text);
        }
    }
    let found = (
        store("keystore", "keystore.certificate.chain"),
        store("keystore", "keystore.key"),
    );
    let (Some(certificates), Some(key)) = found else {
        let text = "is required for https://: a PEM, JKS or PKCS#12 file with the private key and its certificates";
        problem("keystore.location", text);
        return None;
    };
    let client_auth = match get("client.auth")
        .map(|word| word.to_ascii_lowercase())
        .as_deref()
    {
        Some("required") => ClientAuth::Required,
        Some("requested") => ClientAuth::Requested,
        Some("none") | None => ClientAuth::None,
        Some(_) if prefix == OWN => return None,
        Some(_) => {
            problem(
                "client.auth",
                "one of none, requested, required is expected in ssl.client.auth",
            );
            return None;
        }
    };
    let roots = store("truststore", "truststore.certificates");
    if roots.is_none() && client_auth != ClientAuth::None {
        problem(
            "truststore.location",
            "is required to verify client certificates",
        );
    }
    let passwords = ["keystore.password", "key.password", "truststore.password"]
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), Secret::new(get(name)?))));
    Some(ServerTls {
        passwords: passwords.collect(),
        certificates,
        key,
        roots,
        client_auth,
    })
}
