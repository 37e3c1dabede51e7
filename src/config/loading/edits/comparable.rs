//! Properties in a form that neither formatting nor a rotated secret changes.

use std::collections::BTreeMap;

use crate::common::url::split_credentials;
use crate::config::files::Pairs;
use crate::config::loading::written::{MASK, conceals, has_private_key};
use crate::config::placeholder::replace_placeholders;
use crate::config::properties::{Kind, Status};
use crate::config::settings::{Setting, Settings};
use crate::config::syntax::jaas;
use crate::config::{check, value};

/// Each property with the parts of its value.
pub(super) type Comparable = BTreeMap<String, Vec<String>>;

/// Endings of the options of a URL or a JAAS entry that are replaced in a rotation.
const SECRET_OPTIONS: [&str; 6] = [
    "password",
    "passphrase",
    "secret",
    "token",
    "accesskey",
    "accesskeyid",
];

pub(super) fn comparable(pairs: &Pairs) -> Comparable {
    let settings = Settings::plain("", pairs.clone());
    settings
        .iter()
        .map(|setting| (setting.name.clone(), parts(&settings, setting)))
        .collect()
}

fn parts(settings: &Settings, setting: &Setting) -> Vec<String> {
    let Setting { name, value, .. } = setting;
    // These two have a secret beside settings such as the host and the user.
    if name.ends_with(".url") {
        return value::list(&url_without_secrets(value));
    }
    if name.ends_with("sasl.jaas.config")
        && let Ok(login) = jaas::parse(value)
    {
        let options = BTreeMap::from_iter(login.options_under(""));
        let mut parts = vec![login.module.clone()];
        parts.extend(
            options
                .iter()
                .map(|(name, value)| option_without_secret(name, value)),
        );
        return parts;
    }
    // A name alone decides only where the property has no effect: `token.endpoint` is no secret.
    let kind = match check::property(settings, name) {
        _ if has_private_key(value) => Kind::Secret,
        Some(property) if property.status == Status::Works => property.kind,
        _ if conceals(name) => Kind::Secret,
        _ => Kind::Text,
    };
    match kind {
        Kind::Secret => vec![masked(value).to_owned()],
        Kind::Flag | Kind::Choice(_) if !has_placeholder(value) => {
            vec![value.trim().to_ascii_lowercase()]
        }
        Kind::Number(..) | Kind::Millis(_) | Kind::Class => vec![value.trim().to_owned()],
        Kind::List | Kind::Choices(_) | Kind::Ports | Kind::Listeners => value::list(value),
        Kind::Regexes => value::expressions(value),
        _ => vec![value.clone()],
    }
}

fn has_placeholder(text: &str) -> bool {
    replace_placeholders(text, "") != text
}

/// A placeholder stays, because another one is no rotation: the process would keep reading the old place.
fn masked(secret: &str) -> &str {
    if secret.is_empty() || has_placeholder(secret) {
        secret
    } else {
        MASK
    }
}

fn option_without_secret(name: &str, value: &str) -> String {
    let lower = name.to_ascii_lowercase();
    if SECRET_OPTIONS.iter().any(|ending| lower.ends_with(ending)) {
        format!("{name}={}", masked(value))
    } else {
        format!("{name}={value}")
    }
}

/// `url` may be a list of URLs.
fn url_without_secrets(url: &str) -> String {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let address: Vec<String> = address.split("://").map(without_password).collect();
    let parameters: Vec<String> = query
        .split('&')
        .map(|parameter| match parameter.split_once('=') {
            Some((name, value)) => option_without_secret(name, value),
            None => parameter.to_owned(),
        })
        .collect();
    format!("{}?{}", address.join("://").trim(), parameters.join("&"))
}

/// `rest` is what follows a URL's scheme.
fn without_password(rest: &str) -> String {
    let authority = rest.split('/').next().unwrap_or(rest);
    if let (Some(login), _) = split_credentials(authority)
        && !has_placeholder(login)
        && let Some((user, password)) = login.split_once(':')
    {
        return format!("{user}:{}{}", masked(password), &rest[login.len()..]);
    }
    rest.to_owned()
}
