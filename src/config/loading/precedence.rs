//! Worker properties that Connect would ignore where they are written.

use crate::config::check::belongs_to_worker;
use crate::config::connector::{POSTGRES_CLASSES, is_debezium};
use crate::config::files::Pairs;
use crate::config::problem::Findings;
use crate::config::settings::Settings;

const OFFSET_FILE: &str = "offset.storage.file.filename";

/// Warns where a file written for Debezium overrides the worker. Values may be secrets.
pub(super) fn warn_of_overrides(connector: &Settings, worker: &Settings, findings: &mut Findings) {
    for setting in connector.iter().filter(|_| is_debezium(connector)) {
        if let Some(overridden) = worker.setting(&setting.name)
            && overridden.value.trim() != setting.value.trim()
            && belongs_to_worker(&setting.name)
        {
            let text = format!(
                "overrides a different value from {}, whereas Connect ignores it in a connector; \
                 remove one of the two",
                overridden.origin
            );
            findings.warn(&setting.origin, &setting.name, text);
        }
    }
}

/// Removes an offsets file where Connect would have used the worker's offsets topic.
pub(super) fn drop_leftover_offset_file(
    worker: &mut [(String, Pairs)],
    connectors: &mut [(String, Pairs)],
    findings: &mut Findings,
) {
    let worker_sets = |name| worker.iter().any(|(_, pairs)| get(pairs, name).is_some());
    if !worker_sets("offset.storage.topic") {
        return;
    }
    let is_distributed = worker_sets("config.storage.topic");
    let of_debezium = connectors.iter_mut().filter(|(_, pairs)| {
        get(pairs, "connector.class").is_some_and(|class| POSTGRES_CLASSES.contains(&class))
    });
    for (origin, pairs) in worker
        .iter_mut()
        .filter(|_| is_distributed)
        .chain(of_debezium)
    {
        if get(pairs, OFFSET_FILE).is_some() {
            pairs.retain(|(name, _)| name != OFFSET_FILE);
            let text = "ignored: offsets are stored in the worker's offset.storage.topic";
            findings.warn(origin, OFFSET_FILE, text);
        }
    }
}

fn get<'a>(pairs: &'a Pairs, name: &str) -> Option<&'a str> {
    let (_, value) = pairs.iter().find(|(key, _)| key == name)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}
