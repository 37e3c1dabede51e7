//! Where an unchanged Debezium file behaves differently here, as far as the file alone shows that.
//! `dry_run::changed_defaults` has the defaults that depend on the offset and the tables.

use crate::config::connector::is_debezium;
use crate::config::problem::Findings;
use crate::config::settings::Settings;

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
    if settings.get("plugin.name").is_none() {
        findings.notice(
            settings.origin(),
            "plugin.name",
            "defaults to pgoutput here and to decoderbufs in Debezium; for an existing slot see \
             docs/debezium-compatibility.md#decoderbufs-slots",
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
