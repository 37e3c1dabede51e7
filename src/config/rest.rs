//! Who may use the REST interface, and its TLS.

use std::path::PathBuf;

use super::files;
use super::problem::Findings;
use super::properties::WORKER;
use super::secret::Secret;
use super::settings::Settings;
use super::validated::{ClientAuth, Login, Pem, ServerTls};

const BASIC_AUTH: &str = "BasicAuthSecurityRestExtension";

/// Names and passwords of a file with `user=password` lines; of one that cannot be read, none.
pub fn users(bytes: &[u8]) -> Vec<(String, String)> {
    let mut users = Vec::new();
    match files::properties(bytes, |user, password| users.push((user, password))) {
        Ok(()) => users,
        Err(_) => Vec::new(),
    }
}

/// Whether a login is needed, and who has one.
pub(super) fn login(settings: &Settings, findings: &mut Findings) -> Option<Login> {
    const CLASSES: &str = "rest.extension.classes";
    const USERS: &str = "rest.users.file";
    let view = settings.view("", &WORKER);
    let users = view.optional(USERS).map(PathBuf::from);
    let extensions = view.list(CLASSES);
    for other in extensions
        .iter()
        .filter(|class| !class.ends_with(BASIC_AUTH))
    {
        view.notice(
            CLASSES,
            format!("{other} is not supported and has no effect"),
            findings,
        );
    }
    let is_asked = extensions.iter().any(|class| class.ends_with(BASIC_AUTH));
    match &users {
        Some(file) => {
            if let Err(error) = crate::file::read(file) {
                view.problem(USERS, format!("{} cannot be read: {error}", file.display()), findings);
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
    let found = (
        store("keystore", "keystore.certificate.chain"),
        store("keystore", "keystore.key"),
    );
    let (Some(certificates), Some(key)) = found else {
        let text = "is required for https://: a PEM, JKS or PKCS#12 file with the private key and its certificates";
        problem("keystore.location", text);
        return None;
    };
    let client_auth = match get("client.auth").as_deref() {
        Some("required") => ClientAuth::Required,
        Some("requested") => ClientAuth::Requested,
        _ => ClientAuth::None,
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
