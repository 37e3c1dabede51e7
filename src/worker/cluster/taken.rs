//! Which connectors of a cluster run here. Pure.

use crate::config::internal::Definition;
use crate::config::{POSTGRES_CLASSES, Properties, RECONCILIATION_CLASS, SINK_CLASS};

/// Our own classes.
const OWN: [&str; 2] = [SINK_CLASS, RECONCILIATION_CLASS];

/// Why the connector of this definition does not run here; `None` if it does.
pub(crate) fn refusal(definition: &Definition) -> Option<String> {
    class_refusal(&definition.connector()).or_else(|| {
        let why = definition.why_no_change_events()?;
        (!definition.is_supported())
            .then(|| format!("it has no Event Router among its transforms; {why}"))
    })
}

/// Why no connector of this class runs here.
pub(super) fn class_refusal(properties: &Properties) -> Option<String> {
    let class = properties.class().trim();
    (!OWN.contains(&class) && !POSTGRES_CLASSES.contains(&class)).then(|| {
        format!(
            "connector.class {class:?} is not supported; walpost runs Debezium's Postgres connector, {}",
            OWN.join(" and ")
        )
    })
}

/// Whether every worker runs the connector at once, because no slot selects one of them.
pub(super) fn is_shared(properties: &Properties) -> bool {
    OWN.contains(&properties.class())
}

/// The class by its full name.
pub(crate) fn full_class(class: &str) -> &str {
    if POSTGRES_CLASSES.contains(&class) {
        POSTGRES_CLASSES[0]
    } else {
        class
    }
}
