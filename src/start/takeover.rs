//! Detects defaults that would be wrong when walpost takes over from Debezium.

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::{SourceConnector, Transform};
use crate::offset::StoredOffset;

/// Checks that the connector's defaults keep the record format if Debezium wrote the stored offset.
/// Warns if a connector name taken from the file name may be why no offset was found.
///
/// # Errors
/// `Config` when starting would change the format of every record.
pub(super) fn verify_takeover(
    connector: &SourceConnector,
    stored: Option<&StoredOffset>,
    slot_exists: bool,
) -> Result<(), Failure> {
    let provenance = connector.provenance;
    if provenance.named_after_file && slot_exists && stored.is_none() {
        warn!(
            LogCode::ConfigWarning,
            "slot {:?} exists, but no offset is stored for the name {:?}, which was taken from the file \
             name; if the connector had another name, set \"name\" to resume from its offset",
            connector.slot.name,
            connector.name
        );
    }
    let by_debezium = stored.is_some_and(|stored| stored.identity.is_none());
    let transforms = &connector.routing.transforms;
    if by_debezium && transforms.iter().any(Transform::replaces_change_events) {
        return Err(Failure::config(
            "transforms is not set, and the offset was written by Debezium, which then publishes change events",
        )
        .detail(
            "The default of walpost, the Event Router, would change every record. If the consumers expect outbox \
             events, set transforms=outbox and transforms.outbox.type=io.debezium.transforms.outbox.EventRouter.",
        )
        .step(Step::setting("Otherwise, keep Debezium's records", "change.events", "true").manual())
        .coded(LogCode::RecordFormatWouldChange));
    }
    if by_debezium && provenance.debezium_image && provenance.default_value_converter {
        return Err(Failure::config(
            "value.converter is not set, and the offset was written by Debezium's container image, which \
             defaults to JsonConverter",
        )
        .detail(
            "The default of walpost, StringConverter, would change every record. Set KEY_CONVERTER and \
             VALUE_CONVERTER to org.apache.kafka.connect.json.JsonConverter.",
        )
        .coded(LogCode::RecordFormatWouldChange));
    }
    Ok(())
}
