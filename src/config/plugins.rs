//! The classes that work, as Kafka Connect lists its plugins.

use serde::Serialize;

use super::connector::{POSTGRES_CLASSES, RECONCILIATION_CLASS, SINK_CLASS};
use super::converters::{APICURIO, CONFLUENT, options_of};
use super::properties::{CONVERTER, Family, PREDICATE};
use super::transforms::Offered;
use super::validation::{Field, RECONCILIATIONS, SINKS, SOURCES, form};

/// A class and what it is.
#[derive(Clone, Serialize)]
pub(crate) struct Plugin {
    /// Its full name.
    pub(crate) class: String,
    #[serde(rename = "type")]
    kind: &'static str,
    version: &'static str,
    /// Where its properties stand.
    #[serde(skip)]
    families: Vec<&'static Family>,
}

/// With what each may say.
static CONNECTORS: [(&str, &str, &[&Family]); 3] = [
    (SINK_CLASS, "sink", SINKS),
    (POSTGRES_CLASSES[0], "source", SOURCES),
    (RECONCILIATION_CLASS, "source", RECONCILIATIONS),
];
const PREDICATES: [&str; 3] = [
    "org.apache.kafka.connect.transforms.predicates.HasHeaderKey",
    "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone",
    "org.apache.kafka.connect.transforms.predicates.TopicNameMatches",
];
const CONVERTERS: [&str; 10] = [
    "io.debezium.converters.BinaryDataConverter",
    "org.apache.kafka.connect.converters.BooleanConverter",
    "org.apache.kafka.connect.converters.ByteArrayConverter",
    "org.apache.kafka.connect.converters.DoubleConverter",
    "org.apache.kafka.connect.converters.FloatConverter",
    "org.apache.kafka.connect.converters.IntegerConverter",
    "org.apache.kafka.connect.converters.LongConverter",
    "org.apache.kafka.connect.converters.ShortConverter",
    "org.apache.kafka.connect.json.JsonConverter",
    "org.apache.kafka.connect.storage.StringConverter",
];
const HEADERS: &str = "org.apache.kafka.connect.storage.SimpleHeaderConverter";

impl Plugin {
    fn new(class: &str, kind: &'static str, families: &[&'static Family]) -> Self {
        Self {
            class: class.to_owned(),
            kind,
            version: env!("CARGO_PKG_VERSION"),
            families: families.to_vec(),
        }
    }

    /// Whether it is a connector, not a part of one.
    pub(crate) fn is_connector(&self) -> bool {
        matches!(self.kind, "source" | "sink")
    }

    /// Whether `name` means it: the class in full, without its package, or also without its last word.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        let short = self.class.rsplit('.').next().unwrap_or_default();
        let alias = short.strip_suffix("Connector");
        name == self.class || name == short || Some(name) == alias
    }

    /// Its properties, as far as their names are fixed.
    pub(crate) fn fields(&self) -> Vec<Field> {
        form(self.families.iter().copied())
    }
}

/// All of them, in Connect's order.
pub(crate) fn plugins() -> Vec<Plugin> {
    let all = |classes: &'static [&'static str], kind, family| {
        let classes = classes.iter();
        classes.map(move |class| Plugin::new(class, kind, &[family]))
    };
    let transforms = Offered::all().flat_map(|offered| {
        let classes = offered.classes().into_iter();
        classes.map(|class| Plugin::new(&class, "transformation", &[offered.family]))
    });
    let connectors = CONNECTORS.iter();
    connectors
        .map(|(class, kind, families)| Plugin::new(class, kind, families))
        .chain(transforms)
        .chain(all(&PREDICATES, "predicate", &PREDICATE))
        .chain([APICURIO, CONFLUENT].map(|class| {
            Plugin::new(
                class,
                "converter",
                &options_of(Some(class)).unwrap_or_default(),
            )
        }))
        .chain(all(&CONVERTERS, "converter", &CONVERTER))
        .chain(all(&CONVERTERS, "header_converter", &CONVERTER))
        .chain([Plugin::new(HEADERS, "header_converter", &[&CONVERTER])])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::converters::of_class;
    use crate::config::transforms::predicate_class;

    #[test]
    fn every_plugin_that_is_listed_works() {
        for class in CONVERTERS.iter().chain([&HEADERS]) {
            assert!(of_class(class).is_ok(), "{class}");
        }
        for class in PREDICATES {
            assert!(predicate_class(class).is_ok(), "{class}");
        }
        for plugin in plugins() {
            let class = &plugin.class;
            assert!(
                plugin.kind != "transformation" || Offered::of(class).is_ok(),
                "{class}"
            );
        }
    }
}
