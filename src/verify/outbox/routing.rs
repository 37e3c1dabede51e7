//! Since when the connector has published with the routing of a configuration.
//!
//! A comparison routes every row with the configuration that it is given. A row that was published with another one
//! may have another topic, key or value, or no record at all, so its absence proves no loss.
//!
//! A comparison with the previous file can still find such a row's record.

use super::horizon::ServerReading;
use crate::common::hash::fnv1a;
use crate::common::xid::XidTime;
use crate::config::{Converter, SourceConnector};
use crate::offset::{Horizon, HorizonTracker, StoredRouting};

/// The placeholder for when the routing settings changed, until the connector starts with the new
/// settings. It is later than every row.
const NOT_YET: XidTime = XidTime::MAX;

/// The checksum in a stored offset whose writer did not know the properties. It matches every checksum.
const UNKNOWN_PROPERTIES: u32 = 0;

/// The point before which rows may have been published with another routing than that of `connector`.
pub(crate) fn last_routing_change(
    connector: &SourceConnector,
    horizon: &Horizon,
) -> Option<XidTime> {
    last_change(routing_of(connector), horizon)
}

/// Records checksums of the settings that turn rows into records, to be stored with the offset. A
/// change counts as made at `now`, or at the next start if that is `None`. Call this before the
/// connector publishes.
pub(crate) fn note_routing(
    connector: &SourceConnector,
    tracker: &HorizonTracker,
    now: Option<&ServerReading>,
) {
    if connector.has_event_ids() {
        let now = now.map_or(NOT_YET, ServerReading::xid_time);
        tracker.update(|horizon| store(routing_of(connector), horizon, now));
    }
}

fn store(current: StoredRouting, horizon: &mut Horizon, now: XidTime) {
    // This also moves an earlier change back if the server was restored, and uses transaction ids again.
    let changed = last_change(current, horizon).map(|change| XidTime {
        xid: change.xid.min(now.xid),
        time_ms: change.time_ms.min(now.time_ms),
    });
    horizon.routing = Some(StoredRouting { changed, ..current });
}

fn last_change(current: StoredRouting, horizon: &Horizon) -> Option<XidTime> {
    // Earlier releases store only this one, and only background verification notices a changed row filter.
    let verified = horizon.verified.as_ref().map(|position| StoredRouting {
        properties: position.routing.properties,
        converters: position.routing.converters.unwrap_or(current.converters),
        changed: position.routing.changed,
    });
    let stored = horizon.routing.or(verified)?;
    let are_known = ![stored.properties, current.properties].contains(&UNKNOWN_PROPERTIES);
    if (are_known && stored.properties != current.properties)
        || stored.converters != current.converters
    {
        return Some(NOT_YET);
    }
    stored.changed.max(verified.and_then(|it| it.changed))
}

fn routing_of(connector: &SourceConnector) -> StoredRouting {
    StoredRouting {
        properties: connector.recovery.routing_checksum,
        converters: converters_checksum(connector),
        changed: None,
    }
}

pub(super) fn converters_checksum(connector: &SourceConnector) -> u32 {
    let converters = &connector.routing.converters;
    let names = [&converters.key, &converters.value].map(converter_name);
    fnv1a(names.join(" ").as_bytes())
}

/// Names the converter and the options that decide its bytes, for a checksum. A registry's options do not
/// decide them, and include secrets.
fn converter_name(converter: &Converter) -> String {
    match converter {
        Converter::Json(options) => format!("json {}", options.schemas),
        Converter::BinaryData(Some(delegate)) => format!("binary {}", converter_name(delegate)),
        Converter::String => "string".to_owned(),
        _ if converter.avro().is_some() => "avro".to_owned(),
        _ => "other".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::{VerifiedPosition, VerifiedRouting};

    fn at(xid: u64, time_ms: i64) -> XidTime {
        XidTime::for_test(xid, time_ms)
    }

    fn routing(properties: u32, converters: u32) -> StoredRouting {
        StoredRouting {
            properties,
            converters,
            changed: None,
        }
    }

    #[test]
    fn the_checksum_of_converters_has_its_released_value() {
        let connector = SourceConnector::for_test(&[
            (
                "key.converter",
                "org.apache.kafka.connect.storage.StringConverter",
            ),
            (
                "value.converter",
                "org.apache.kafka.connect.json.JsonConverter",
            ),
            ("value.converter.schemas.enable", "false"),
        ]);
        assert_eq!(converters_checksum(&connector), 0xee56_5b85);
    }

    #[test]
    fn a_change_is_dated_by_the_first_start_with_it() {
        let mut horizon = Horizon::default();
        store(routing(1, 1), &mut horizon, at(10, 100));
        assert_eq!(last_change(routing(1, 1), &horizon), None);
        assert_eq!(last_change(routing(UNKNOWN_PROPERTIES, 1), &horizon), None);
        assert_eq!(last_change(routing(2, 1), &horizon), Some(NOT_YET));
        assert_eq!(last_change(routing(1, 2), &horizon), Some(NOT_YET));
        for (start, now, expected) in [
            ("without a reading", NOT_YET, NOT_YET),
            ("with one", at(20, 200), at(20, 200)),
            ("a restart", at(30, 300), at(20, 200)),
            ("after a restore", at(15, 400), at(15, 200)),
        ] {
            store(routing(2, 1), &mut horizon, now);
            assert_eq!(
                last_change(routing(2, 1), &horizon),
                Some(expected),
                "{start}"
            );
        }
    }

    #[test]
    fn a_change_that_background_verification_has_stored_outlasts_its_position() {
        let mut horizon = Horizon {
            verified: Some(VerifiedPosition {
                routing: VerifiedRouting {
                    properties: 1,
                    changed: Some(at(5, 50)),
                    ..VerifiedRouting::default()
                },
                ..VerifiedPosition::default()
            }),
            ..Horizon::default()
        };
        assert_eq!(last_change(routing(1, 1), &horizon), Some(at(5, 50)));
        assert_eq!(last_change(routing(2, 1), &horizon), Some(NOT_YET));
        store(routing(1, 1), &mut horizon, at(10, 100));
        horizon.verified = None;
        assert_eq!(last_change(routing(1, 1), &horizon), Some(at(5, 50)));
    }
}
