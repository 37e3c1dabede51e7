//! A connector's properties as somebody wrote them, for those who pass them on.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::common::url::credentials_with_password;
use crate::config::connector::{POSTGRES_CLASSES, RECONCILIATION_CLASS, SINK_CLASS};
use crate::config::placeholder::replace_placeholders;
use crate::config::problem::{salt_start, without_salt};
use crate::config::properties::{Kind, families};
use crate::config::settings::Settings;

/// What stands before the settings of Kafka producers and consumers in a connector's file.
pub(in crate::config) const CLIENT_PREFIXES: [&str; 4] = [
    "producer.override.",
    "producer.",
    "consumer.override.",
    "consumer.",
];

/// What stands for a secret; Connect's tools write it, too.
pub(in crate::config) const MASK: &str = "******";

/// What stands for a secret in the result of a validation, as in Connect.
pub(in crate::config) const HIDDEN: &str = "[hidden]";

/// Names and values, placeholders unresolved.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Properties(pub(crate) BTreeMap<String, String>);

impl Properties {
    /// `name`.
    pub(crate) fn name(&self) -> &str {
        self.0.get("name").map_or("", String::as_str)
    }

    /// `connector.class`.
    pub(crate) fn class(&self) -> &str {
        self.0.get("connector.class").map_or("", String::as_str)
    }

    /// With its placeholders unresolved.
    pub(in crate::config) fn as_settings(&self) -> Settings {
        Settings::plain("", self.0.clone())
    }

    /// Whether it is one of walpost's own classes, or Debezium's Postgres connector with the Event Router.
    pub(crate) fn is_supported(&self) -> bool {
        let get = |name: &str| self.0.get(name).map_or("", |value| value.trim());
        let routes = get("transforms").split(',').any(|alias| {
            let class = get(&format!("transforms.{}.type", alias.trim()));
            class.rsplit('.').next() == Some("EventRouter")
        });
        let class = self.class().trim();
        [SINK_CLASS, RECONCILIATION_CLASS].contains(&class)
            || (routes && POSTGRES_CLASSES.contains(&class))
    }

    /// Hides the secrets.
    pub(crate) fn mask(&mut self) {
        for (name, value) in &mut self.0 {
            if is_masked(name, value) {
                MASK.clone_into(value);
            }
        }
        self.mask_salts();
    }

    /// Hides the secrets, except for a value that consists only of placeholders.
    pub(crate) fn mask_literals(&mut self) {
        for (name, value) in &mut self.0 {
            if is_masked(name, value) && !replace_placeholders(value, "").is_empty() {
                MASK.clone_into(value);
            }
        }
        self.mask_salts();
    }

    /// A salt is a part of its property's name. Names that differ only in the salt become one.
    fn mask_salts(&mut self) {
        self.0 = std::mem::take(&mut self.0)
            .into_iter()
            .map(|(name, value)| (without_salt(&name), value))
            .collect();
    }

    /// The names of the secrets whose value is a mask. A name that only sounds secret does not count:
    /// asterisks are a usual value of `transforms.password.replacement`.
    pub(crate) fn masked_secrets(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(|(name, value)| is_mask(value) && (is_secret(name) || is_header_value(name)))
            .map(|(name, _)| name.as_str())
    }

    /// Puts the `stored` values back where a mask has come back, whoever put it there: tools mask by rules
    /// of their own.
    pub(crate) fn unmask(&mut self, stored: &Properties) {
        for (name, value) in &mut self.0 {
            if is_mask(value)
                && let Some(known) = stored.0.get(name)
            {
                value.clone_from(known);
            }
        }
    }
}

/// Only the names: what is written may be a secret.
impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.0.keys().map(|name| without_salt(name));
        f.debug_set().entries(names).finish()
    }
}

fn is_mask(value: &str) -> bool {
    [MASK, HIDDEN].contains(&value)
}

/// Whether the REST API and the web UI mask `value`.
pub(in crate::config) fn is_masked(name: &str, value: &str) -> bool {
    hides(name, value) || is_header_value(name)
}

/// A constant record header may hold a token.
fn is_header_value(name: &str) -> bool {
    name.ends_with(".value.literal")
}

/// Masks the lines of a Java stack trace that have a secret. Java's exceptions quote URLs, salts and JAAS
/// entries whole, and their traces stay in the status topic after a takeover.
pub(crate) fn mask_java_trace(trace: String) -> String {
    if !trace.contains("\n\tat ") {
        return trace;
    }
    let lines: Vec<&str> = trace
        .split('\n')
        .map(|line| {
            if contains_secret(line) || salt_start(line).is_some() {
                MASK
            } else {
                line
            }
        })
        .collect();
    lines.join("\n")
}

/// Whether the property called `name` is a secret.
pub(super) fn is_secret(name: &str) -> bool {
    let name = CLIENT_PREFIXES
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix))
        .unwrap_or(name);
    let name = name.rsplit(".converter.").next().unwrap_or(name);
    let name = name.strip_prefix("type.").unwrap_or(name);
    families()
        .filter_map(|family| family.find(name))
        .any(|property| property.kind == Kind::Secret)
}

/// Whether what stands under `name` is not for everybody: it is a secret, or sounds like one that nobody
/// here knows.
pub(in crate::config) fn conceals(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let words = [
        "password",
        "secret",
        "token",
        "credential",
        "jaas",
        "private",
        "passphrase",
        "user.info",
        "api.key",
        "access.key",
        "keystore.key",
        "key.pem",
        "passwd",
        "apikey",
        "accesskey",
        "authorization",
        "request.header",
        "http.header",
        "oauthbearer.config",
    ];
    // In a `.properties` file, the rest of a salt with `:` or `=` becomes a part of the value.
    is_secret(name) || salt_start(name).is_some() || words.iter().any(|word| lower.contains(word))
}

/// Whether `value`, which stands under `name`, is not for everybody.
pub(in crate::config) fn hides(name: &str, value: &str) -> bool {
    conceals(name) || contains_secret(value)
}

/// Whether `value` is a secret under any name.
pub(in crate::config) fn contains_secret(value: &str) -> bool {
    has_login(value) || has_private_key(value) || value.to_ascii_lowercase().contains("password=")
}

pub(super) fn has_private_key(value: &str) -> bool {
    value.contains("PRIVATE KEY-----")
}

/// Whether `value` has a URL with credentials, before the host or in the query.
fn has_login(value: &str) -> bool {
    value.match_indices("://").any(|(at, _)| {
        let scheme = value[..at].to_ascii_lowercase();
        let rest = &value[at + 3..];
        let authority = rest.split(['/', '?', '#', ',']).next().unwrap_or_default();
        // HTTP services accept a token in place of the user.
        let has_token =
            (scheme.ends_with("http") || scheme.ends_with("https")) && authority.contains('@');
        has_token || credentials_with_password(rest).is_some() || has_secret_parameter(rest)
    })
}

fn has_secret_parameter(url: &str) -> bool {
    const ENDINGS: [&str; 7] = [
        "secret",
        "token",
        "apikey",
        "api_key",
        "api-key",
        "pwd",
        "signature",
    ];
    url.split(['?', '&', ';'])
        .skip(1)
        .filter_map(|parameter| parameter.split_once('='))
        .any(|(name, _)| {
            let name = name.to_ascii_lowercase();
            ENDINGS.iter().any(|ending| name.ends_with(ending))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(pairs: &[(&str, &str)]) -> Properties {
        let pairs = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Properties(pairs.collect())
    }

    #[test]
    fn secrets_of_other_connector_classes_are_hidden() {
        assert!(hides(
            "database.url",
            "jdbc:postgresql://db/l?user=u&Password=p"
        ));
        assert!(hides(
            "schema.history.internal.producer.ssl.keystore.key",
            "0a1b"
        ));
        assert!(hides("database.url", "postgres://u:a?b/c#d@db/l"));
        assert!(!hides("database.url", "jdbc:postgresql://db/l?user=u"));
    }

    #[test]
    fn credentials_in_an_http_url_are_hidden_whatever_they_contain() {
        for url in [
            "https://u:a/b@registry",
            "https://u:a?b@registry:8081/path",
            "https://u:12/a#b,c@registry",
            "http://first:8081,HTTPS://token@second",
            "https://registry/path?a=b&access_token=t",
        ] {
            assert!(hides("link", url), "{url}");
        }
        for url in ["https://registry:8081/a?b=c", "postgresql://u@db:5432/l"] {
            assert!(!hides("link", url), "{url}");
        }
    }

    #[test]
    fn every_kind_of_literal_secret_is_masked() {
        let mut shown = config(&[
            ("database.password", "${env:A}planted"),
            ("producer.override.sasl.jaas.config", "planted"),
            ("producer.override.ssl.keystore.key", "planted"),
            ("schema.history.internal.producer.ssl.key.pem", "planted"),
            ("value.converter.basic.auth.user.info", "u:planted"),
            ("value.converter.request.header.X-Key", "planted"),
            (
                "key.converter.schema.registry.request.header.X-Key",
                "planted",
            ),
            (
                "key.converter.apicurio.registry.request.headers.X",
                "planted",
            ),
            ("transforms.header.value.literal", "planted"),
            ("connection.url", "postgresql://u:planted@${env:HOST}/l"),
            ("connection.password", "${file:/run/db:password}"),
        ]);
        shown.mask_literals();
        let visible: Vec<&String> = shown.0.values().filter(|value| *value != MASK).collect();
        assert_eq!(visible, ["${file:/run/db:password}"]);
        assert_eq!(shown.masked_secrets().next(), Some("connection.url"));
        let replacement = config(&[("transforms.password.replacement", MASK)]);
        assert_eq!(replacement.masked_secrets().count(), 0);
    }

    #[test]
    fn a_salt_is_masked_in_any_spelling_of_its_property() {
        for name in [
            "column.mask.hash.SHA-256.with.salt.planted",
            "column.mask.hash.v2.MD5.with.salt.planted.with.salt.planted",
            "column.mask.hash.SHA-256.with.slat.planted",
            "colum.mask.hash.SHA-256.With.Salt.planted",
            "COLUMN_MASK_HASH_SHA_256_WITH_SALT_planted",
        ] {
            let stored = config(&[(name, "planted=s.t.c")]);
            let mut for_reader = stored.clone();
            for_reader.mask();
            let mut for_local_user = stored.clone();
            for_local_user.mask_literals();
            let shown = format!("{:?} {:?} {stored:?}", for_reader.0, for_local_user.0);
            assert!(!shown.contains("planted"), "{shown}");
        }
        let trace = "The 'column.mask.hash.MD5.with.salt.planted' value is invalid\n\tat a.B";
        assert_eq!(mask_java_trace(trace.to_owned()), "******\n\tat a.B");
        let alias = "transforms.hash_with_salt.type";
        assert_eq!(without_salt(alias), alias);
    }

    #[test]
    fn a_java_trace_loses_its_lines_with_secrets() {
        let trace = "Failed\nCaused by: No driver for jdbc:x://db?password=p\n\tat a.B(B.java:1)\n";
        assert_eq!(
            mask_java_trace(trace.to_owned()),
            "Failed\n******\n\tat a.B(B.java:1)\n"
        );
    }

    #[test]
    fn secrets_are_masked_and_a_mask_that_comes_back_is_the_secret() {
        let stored = config(&[
            ("database.password", "p"),
            ("producer.override.sasl.jaas.config", "j"),
            ("my.vault.token", "t"),
            ("value.converter.basic.auth.user.info", "u:p"),
            (
                "value.converter.schema.registry.url",
                "http://u:p@registry:8081",
            ),
            ("transforms.other.link", "http://registry/@a:b"),
            ("transforms.outbox.table.field.event.key", "k"),
            ("topic.prefix", "orders"),
        ]);
        let mut shown = stored.clone();
        shown.mask();
        let masked = shown.0.values().filter(|value| *value == MASK).count();
        assert_eq!((masked, &*shown.0["topic.prefix"]), (5, "orders"));
        // One of these tools masks whatever ends in "key".
        let key = "transforms.outbox.table.field.event.key".to_owned();
        shown.0.insert(key, MASK.to_owned());
        shown.unmask(&stored);
        assert_eq!(shown, stored);
        assert!(!format!("{stored:?}").contains("orders"));
    }
}
