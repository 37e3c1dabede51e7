//! Decides which connectors of a Connect cluster walpost supports, without I/O.

use crate::config::{Definition, POSTGRES_CLASSES, Properties, RECONCILIATION_CLASS, SINK_CLASS};

/// The connector classes that exist only in walpost.
const WALPOST_CLASSES: [&str; 2] = [SINK_CLASS, RECONCILIATION_CLASS];

/// Returns why walpost leaves a connector to Java workers, or `None` if walpost supports the
/// connector.
pub(crate) fn refusal(definition: &Definition) -> Option<String> {
    class_refusal(&definition.connector()).or_else(|| {
        let why = definition.why_no_change_events()?;
        (!definition.is_supported())
            .then(|| format!("it has no Event Router among its transforms; {why}"))
    })
}

/// Returns an explanation if walpost does not support the `connector.class` in `properties`.
pub(super) fn class_refusal(properties: &Properties) -> Option<String> {
    let class = properties.class().trim();
    (!WALPOST_CLASSES.contains(&class) && !POSTGRES_CLASSES.contains(&class)).then(|| {
        format!(
            "connector.class {class:?} is not supported; walpost runs Debezium's Postgres connector, {}",
            WALPOST_CLASSES.join(" and ")
        )
    })
}

/// Whether every worker runs the connector at once, because no slot selects one of them.
pub(super) fn is_shared(properties: &Properties) -> bool {
    WALPOST_CLASSES.contains(&properties.class())
}

/// Expands an alias of Debezium's Postgres connector to the fully qualified class name. Other names
/// are unchanged.
pub(crate) fn full_class(class: &str) -> &str {
    if POSTGRES_CLASSES.contains(&class) {
        POSTGRES_CLASSES[0]
    } else {
        class
    }
}
