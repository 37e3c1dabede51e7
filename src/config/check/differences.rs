//! Where an unchanged Debezium file behaves differently here, told when one is read.

use crate::config::connector::is_debezium;
use crate::config::problem::Findings;
use crate::config::settings::Settings;

/// Properties whose absence means something else in Debezium.
const DEFAULTS: [(&str, &str); 4] = [
    (
        "plugin.name",
        "defaults to pgoutput here and to decoderbufs in Debezium; for an existing slot see \
         docs/debezium-compatibility.md#decoderbufs-slots",
    ),
    (
        "extended.headers.enabled",
        "context headers are off here and on in Debezium; `true` restores them",
    ),
    (
        "event.converting.failure.handling.mode",
        "a value that cannot be converted stops the connector here and becomes NULL in Debezium; \
         `warn` restores that",
    ),
    (
        "offset.mismatch.strategy",
        "a slot past the stored offset stops the connector here and is not noticed in Debezium; \
         `no_validation` restores that",
    ),
];

/// As [`DEFAULTS`], for the values of change events.
const VALUE_DEFAULTS: [(&str, &str); 3] = [
    (
        "value.converter.replace.null.with.default",
        "NULL stays NULL here and becomes its column's default in Debezium; with JsonConverter, `true` restores that",
    ),
    (
        "unavailable.value.placeholder",
        "an update has its unchanged large values here and a placeholder in Debezium; \
         `__debezium_unavailable_value` restores that",
    ),
    (
        "include.unknown.datatypes",
        "a column of an unknown type is published here and left out in Debezium; `false` restores that",
    ),
];

/// Says what changes meaning. Only a file that names Debezium's class was written for Debezium.
pub(in crate::config) fn tell(settings: &Settings, worker: &Settings, findings: &mut Findings) {
    if !is_debezium(settings) {
        return;
    }
    for name in ["key.converter", "value.converter"] {
        if is_unset(name, settings, worker) {
            let text = "is not set: walpost defaults to StringConverter, but Debezium's container image to \
                        JsonConverter; set the converter that your consumers expect";
            findings.warn(settings.origin(), name, text);
        }
    }
    for (name, text) in DEFAULTS {
        if settings.get(name).is_none() {
            findings.notice(settings.origin(), name, text);
        }
    }
    let has_change_events = settings
        .get("change.events")
        .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    for (name, text) in VALUE_DEFAULTS {
        if has_change_events && is_unset(name, settings, worker) {
            findings.notice(settings.origin(), name, text);
        }
    }
    let has_timestamp = settings
        .iter()
        .any(|setting| setting.name.ends_with(".table.field.event.timestamp"));
    if !has_timestamp && settings.get("record.timestamp").is_none() {
        findings.notice(
            settings.origin(),
            "record.timestamp",
            "the record timestamp is the commit time here and the processing time in Debezium; `processing` \
             restores that",
        );
    }
    if settings
        .get("publication.autocreate.mode")
        .is_none_or(|mode| mode.trim().eq_ignore_ascii_case("all_tables"))
    {
        findings.notice(
            settings.origin(),
            "publication.autocreate.mode",
            "a missing publication is created for the selected tables here and for all tables in Debezium; \
             create it beforehand to choose its tables",
        );
    }
}

/// Whether neither the connector nor the worker sets `name`.
pub(in crate::config) fn is_unset(name: &str, connector: &Settings, worker: &Settings) -> bool {
    connector.get(name).or(worker.get(name)).is_none()
}
