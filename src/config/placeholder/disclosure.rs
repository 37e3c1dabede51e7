//! Decides which resolved placeholders a message may show: only valid names, hosts and topics.

use crate::common::redact::{Redactor, is_ordinary};
use crate::common::url::{credentials_with_password, split_credentials};
use crate::config::loading::written::{conceals, hides};
use crate::config::problem::{Notice, Problem};
use crate::config::properties::{Kind, Property, Status};
use crate::config::settings::{Setting, Settings};
use crate::config::{check, value};

/// Endings of the text properties that hold a name.
const NAMES: [&str; 19] = [
    "name",
    "user",
    ".id",
    "-id",
    "topic",
    "transaction",
    "prefix",
    "host",
    "region",
    "profile",
    "realm",
    "rack",
    "field",
    "header",
    "predicate",
    "replacement",
    "format",
    "debug",
    "policy",
];

const MAX_NAME_BYTES: usize = 255;

/// Options of a database URL or a JAAS entry that later errors quote.
const QUOTED_OPTIONS: [&str; 5] = [
    "sslrootcert=",
    "sslcert=",
    "sslkey=",
    "options=",
    ".location=",
];

/// What a property holds, as far as messages are concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// A number, a flag or one of our own words.
    Keyword,
    /// Names, hosts or topics, which may contain these characters besides letters and digits.
    Identifiers(&'static str),
    Url,
    Jaas,
    Password,
    Other,
}

impl Content {
    fn of(property: &Property) -> Self {
        let name = property.name.to_ascii_lowercase();
        match (property.kind, &*name) {
            (_, "sasl.jaas.config") => Self::Jaas,
            _ if name.ends_with(".url") || name.ends_with("endpoint") => Self::Url,
            (Kind::Listeners, _) | (_, "database.hostname" | "bootstrap.servers") => {
                Self::Identifiers("._-:/[]")
            }
            _ if name.ends_with("user") || name.ends_with("username") => Self::Identifiers("._-@$"),
            (Kind::Secret, _) => Self::Password,
            (Kind::Flag | Kind::Number(..) | Kind::Millis(_) | Kind::Ports, _)
            | (Kind::Choice(_) | Kind::Choices(_), _) => Self::Keyword,
            (Kind::Path | Kind::Pairs | Kind::Literal, _) => Self::Other,
            (Kind::Placements, _) => Self::Identifiers("._-:"),
            (Kind::Text, _)
                if !name.starts_with("table.field")
                    && !NAMES.iter().any(|it| name.ends_with(it)) =>
            {
                Self::Other
            }
            _ => Self::Identifiers("._-${}"),
        }
    }
}

/// Rejects the content of a PEM file where its path, or a name, is expected.
pub(in crate::config) fn check_not_pem(property: &Property, value: &str) -> Result<(), String> {
    let expected = match Content::of(property) {
        _ if !value.contains("-----BEGIN ") => return Ok(()),
        _ if property.kind == Kind::Path => "the path of a file",
        Content::Identifiers(_) => "a name",
        _ => return Ok(()),
    };
    Err(format!(
        "{expected} is expected, not the content of a PEM file"
    ))
}

/// The secrets of one configuration.
pub(in crate::config) struct Secrets<'a> {
    settings: Vec<&'a Setting>,
    redactor: Redactor,
}

impl<'a> Secrets<'a> {
    pub(in crate::config) fn of(worker: &'a [Settings], connectors: &'a [Settings]) -> Self {
        let mut settings = Vec::new();
        let mut redactor = Redactor::new();
        let mut public = Vec::new();
        for file in worker.iter().chain(connectors) {
            for setting in file.iter() {
                settings.push(setting);
                let known = public.len();
                if setting.resolved.is_empty() {
                    let is_public = !hides(&setting.name, &setting.value);
                    public.extend(is_public.then(|| setting.value.clone()));
                } else if let Some(property) = check::property(file, &setting.name)
                    && property.status == Status::Works
                {
                    public.extend(classify(setting, property, &mut redactor));
                }
                if matches!(&*setting.name, "name" | "slot.name") {
                    let names = public[known..]
                        .iter()
                        .filter(|it| it.len() <= MAX_NAME_BYTES);
                    names.for_each(|name| redactor.keep_name(name));
                }
            }
        }
        // Replacing a slot's name because it equals a password would give that password away.
        public.iter().for_each(|value| redactor.reveal(value));
        Self { settings, redactor }
    }

    pub(in crate::config) fn redact_problems(&self, mut problems: Vec<Problem>) -> Vec<Problem> {
        for problem in &mut problems {
            self.redact(&mut problem.property, &mut problem.text);
        }
        problems
    }

    /// For a valid configuration: also hides its secrets in all later messages of the process.
    pub(in crate::config) fn register(self, notices: &mut [Notice]) {
        for notice in notices {
            self.redact(&mut notice.property, &mut notice.text);
        }
        self.redactor.register();
    }

    fn redact(&self, property: &mut Option<String>, text: &mut String) {
        let is_meant = |setting: &&&Setting| Some(&setting.name) == property.as_ref();
        let meant: Vec<_> = self.settings.iter().filter(is_meant).collect();
        // A value that is objected to is not a valid identifier. Passwords are never quoted.
        let mut own = Redactor::new();
        for setting in meant.iter().filter(|it| !conceals(&it.name)) {
            for (placeholder, value) in &setting.resolved {
                own.hide_with_words(value, placeholder);
            }
        }
        *text = self.redactor.apply(&own.apply(text)).into_owned();
        // A missing property may be named after an alias from a placeholder.
        if let Some(name) = property.as_mut().filter(|_| meant.is_empty()) {
            *name = self.redactor.apply(name).into_owned();
        }
    }
}

/// Hides the secret parts of `setting`, and returns its valid identifiers.
fn classify(setting: &Setting, property: &Property, redactor: &mut Redactor) -> Vec<String> {
    let mut identifiers = Vec::new();
    let is_url = |url: &String| url.contains("://") && !url.contains(char::is_whitespace);
    for (placeholder, value) in &setting.resolved {
        match Content::of(property) {
            Content::Keyword => {}
            Content::Identifiers(punctuation) => {
                for element in value::list(value) {
                    let is_legal = |c: char| c.is_alphanumeric() || punctuation.contains(c);
                    if element.len() <= MAX_NAME_BYTES && element.chars().all(is_legal) {
                        identifiers.push(element);
                    } else if matches!(property.kind, Kind::Regex | Kind::Regexes) {
                        // Its words are the names of the tables or topics that it matches.
                        redactor.hide(&element, placeholder);
                    } else {
                        redactor.hide_with_words(&element, placeholder);
                    }
                }
            }
            Content::Jaas => hide_options(setting, value, placeholder, redactor),
            Content::Url if property.kind == Kind::Secret && !value.trim().contains('\n') => {
                hide_options(setting, value, placeholder, redactor);
            }
            Content::Url if value::list(&setting.value).iter().all(is_url) => {
                hide_url_paths(setting, value, placeholder, redactor);
            }
            // No message quotes a password, and replacing a common word would give it away.
            Content::Password if is_ordinary(&value.trim().to_lowercase()) => {}
            Content::Password => redactor.hide(value, placeholder),
            Content::Url | Content::Other => redactor.hide_with_words(value, placeholder),
        }
    }
    identifiers
}

/// Hosts, users and databases stay visible, and passwords become a `Secret` when they are parsed.
fn hide_options(setting: &Setting, value: &str, placeholder: &str, redactor: &mut Redactor) {
    let is_address = |c: char| c.is_alphanumeric() || "._-:,@".contains(c);
    if !value.contains("://") && !value.trim().chars().all(is_address) {
        redactor.hide(value, placeholder);
    }
    let options = QUOTED_OPTIONS
        .iter()
        .flat_map(|name| setting.value.split(name).skip(1));
    for rest in options {
        let option = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split('"').next(),
            None => rest.split(['&', ';']).next(),
        };
        let secret = match option.unwrap_or_default() {
            option if option.contains(value) => value,
            option if value.contains(option) => option,
            _ => continue,
        };
        let decoded = percent_encoding::percent_decode_str(secret).decode_utf8_lossy();
        redactor.hide_with_words(&decoded, placeholder);
    }
}

/// A URL that has only a host stays visible.
fn hide_url_paths(setting: &Setting, value: &str, placeholder: &str, redactor: &mut Redactor) {
    for url in value::list(&setting.value) {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (login, host) = split_credentials(authority);
        let value = value.trim();
        let path = path.trim_end_matches('/');
        if path.contains(value) {
            redactor.hide(value, placeholder);
        } else if !path.is_empty() && value.contains(path) {
            redactor.hide(&url, placeholder);
            redactor.hide(&format!("{scheme}://{host}{path}"), placeholder);
        }
        if let Some(login) = login
            && login.contains(':')
        {
            redactor.hide(login, placeholder);
        }
        // If the password has a `/` or `?`, a parser takes its beginning for the port.
        if let Some(login) = credentials_with_password(rest)
            && login.len() > authority.len()
        {
            redactor.hide(login, placeholder);
            redactor.hide(authority, placeholder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_password_with_a_delimiter_stays_in_a_url() {
        for password in ["1234/planted", "1234?planted", "1234/a@planted"] {
            let url = format!("https://user:{password}@registry/path");
            let setting = Setting::plain("", "url".to_owned(), url.clone());
            for value in [password, &url] {
                let mut redactor = Redactor::new();
                hide_url_paths(&setting, value, "${env:X}", &mut redactor);
                for message in [&url, "connect to https://user:1234 failed"] {
                    let shown = redactor.apply(message);
                    assert!(
                        !shown.contains("1234") && !shown.contains("planted"),
                        "{shown}"
                    );
                }
            }
        }
    }
}
