//! Writes out what a connector file may leave unsaid, for the config topic of a cluster.
//!
//! A cluster knows a connector by its class, and Java workers may read the topic too. To them, Debezium's class
//! without a router means change events, and `topic.prefix` has no default.

use super::legacy::SERVER_NAME;
use super::written::Properties;
use crate::config::connector::{
    POSTGRES_CLASSES, RECONCILIATION_CLASS, SINK_CLASS, is_reconciliation, is_sink,
};
use crate::config::value;

/// Gives a configuration without `connector.class` the meaning that it has as a file. One with a class was written
/// for Connect, and stays as it is.
pub(crate) fn add_implied_properties(config: &mut Properties) {
    if !config.class().is_empty() {
        return;
    }
    let settings = config.as_settings();
    let mut implied = Vec::new();
    if is_reconciliation(&settings) {
        implied.push(("connector.class", RECONCILIATION_CLASS));
    } else if is_sink(&settings) {
        implied.push(("connector.class", SINK_CLASS));
    } else if settings.get("database.hostname").is_some() {
        implied.push(("connector.class", POSTGRES_CLASSES[0]));
        if settings
            .get("topic.prefix")
            .or(settings.get(SERVER_NAME))
            .is_none()
        {
            implied.extend(settings.get("name").map(|name| ("topic.prefix", name)));
        }
        let is_outbox = settings
            .get("change.events")
            .is_none_or(|flag| value::flag(flag) == Ok(false));
        if is_outbox && value::list(settings.get("transforms").unwrap_or_default()).is_empty() {
            implied.push(("transforms", "outbox"));
            implied.push((
                "transforms.outbox.type",
                "io.debezium.transforms.outbox.EventRouter",
            ));
        }
    }
    for (name, value) in implied {
        config.0.insert(name.to_owned(), value.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names that are added to `text`, whose properties are separated by spaces.
    fn added(text: &str) -> String {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        let given = Properties(
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        );
        let mut config = given.clone();
        add_implied_properties(&mut config);
        config
            .0
            .retain(|name, value| given.0.get(name) != Some(&*value));
        config.0.into_keys().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_configuration_without_a_class_gets_the_defaults_of_a_file() {
        for (text, expected) in [
            ("name=a", ""),
            ("name=a database.hostname=h connector.class=Postgres", ""),
            ("name=a topics=t", "connector.class"),
            (
                "name=a database.hostname=h reconcile.business=q",
                "connector.class",
            ),
            (
                "name=a database.hostname=h",
                "connector.class topic.prefix transforms transforms.outbox.type",
            ),
            (
                "name=a database.hostname=h change.events=true",
                "connector.class topic.prefix",
            ),
            (
                "name=a database.hostname=h database.server.name=s transforms=t",
                "connector.class",
            ),
        ] {
            assert_eq!(added(text), expected, "{text}");
        }
    }
}
