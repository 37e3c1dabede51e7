//! Every client property that the reference marks as working must change a client's settings.

use super::*;
use crate::config::properties::{Kind, Property, Status, families};

/// Properties that act elsewhere, and where.
const ELSEWHERE: &[(&str, &str)] = &[
    ("acks", "config rejects values that could lose events"),
    (
        "enable.idempotence",
        "config rejects values that could reorder events",
    ),
    ("ssl.truststore.type", "keystore detects the format"),
    ("ssl.keystore.type", "keystore detects the format"),
    ("transaction.timeout.ms", "the producer reads it"),
    ("pool.max.clients", "the producer reads it"),
];

/// A store's password needs a store, and another source for that store excludes one.
const STORES: [&[(&str, &str)]; 2] = [
    &[
        ("ssl.truststore.location", "/trust"),
        ("ssl.keystore.location", "/key"),
    ],
    &[],
];

fn settings(
    stores: &[(&str, &str)],
    change: Option<(&str, &str)>,
    role: Role,
) -> Option<impl PartialEq + use<>> {
    let base = [
        ("bootstrap.servers", "localhost:1"),
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", "OAUTHBEARER"),
        ("sasl.jaas.config", "M required clientId=a clientSecret=b;"),
        ("sasl.oauthbearer.token.endpoint.url", "https://localhost:1"),
    ];
    let pairs = base
        .into_iter()
        .chain(stores.iter().copied())
        .chain(change)
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    // No client is created, so nothing connects.
    let settings = Settings::translate(&KafkaProperties(pairs.collect()), role, "test").ok()?;
    let values = settings
        .names
        .iter()
        .map(|(name, _)| (name.clone(), settings.get(name).map(str::to_owned)));
    Some((
        values.collect::<std::collections::BTreeMap<_, _>>(),
        settings.credentials,
        settings.key_partitioner,
        settings.transport,
    ))
}

fn samples(property: &Property) -> Vec<&'static str> {
    match (property.name, property.kind) {
        ("sasl.jaas.config", _) => vec!["M required clientId=c clientSecret=d;"],
        ("sasl.login.callback.handler.class", _) => vec!["IAMOAuthBearerLoginCallbackHandler"],
        ("partition.assignment.strategy", _) => vec!["RoundRobinAssignor"],
        (_, Kind::Choice(values)) => values.to_vec(),
        (_, Kind::Flag) => vec!["true", "false"],
        _ => vec!["3", "2000000"],
    }
}

#[test]
fn every_working_property_changes_the_client_settings() {
    let properties: Vec<&Property> = families()
        .filter(|family| family.prefix.ends_with(".override."))
        .flat_map(|family| family.properties)
        .filter(|property| property.status == Status::Works)
        .filter(|property| ELSEWHERE.iter().all(|(name, _)| *name != property.name))
        .collect();
    assert!(properties.len() > 100);
    let mut without_effect = Vec::new();
    for property in properties {
        let changes = |role| {
            STORES.into_iter().any(|stores| {
                let changed = |value| settings(stores, Some((property.name, value)), role);
                samples(property)
                    .into_iter()
                    .filter_map(changed)
                    .any(|changed| changed != settings(stores, None, role).unwrap())
            })
        };
        let mut roles = [Role::Producer, Role::Consumer, Role::Admin].into_iter();
        let has_effect = match property.name.split('.').next() {
            Some("security" | "sasl" | "ssl" | "https") => roles.all(changes),
            _ => roles.any(changes),
        };
        if !has_effect {
            without_effect.push(property.name);
        }
    }
    assert_eq!(without_effect, [""; 0]);
}
