//! The member `publication_updates`: the count of updates of publications, and the rows that it goes with.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::source::catalog::{PublicationRows, UpdateCount};
use crate::source::tables::known::tally::UpdateTally;

#[derive(Serialize, Deserialize)]
pub(super) struct EncodedTally {
    since_us: i64,
    updates: u64,
    settings: i32,
    xids: BTreeMap<Oid, Xid>,
    pending: bool,
}

impl From<&UpdateTally> for EncodedTally {
    fn from(tally: &UpdateTally) -> Self {
        Self {
            since_us: tally.count.since_us,
            updates: tally.count.updates,
            settings: tally.rows.settings,
            xids: tally.rows.xids.clone(),
            pending: tally.is_pending,
        }
    }
}

impl From<EncodedTally> for UpdateTally {
    fn from(encoded: EncodedTally) -> Self {
        Self {
            count: UpdateCount {
                since_us: encoded.since_us,
                updates: encoded.updates,
            },
            rows: PublicationRows {
                settings: encoded.settings,
                xids: encoded.xids,
            },
            is_pending: encoded.pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_tally_has_its_released_value() {
        let text = r#"{"since_us":1,"updates":2,"settings":-3,"xids":{"4":5},"pending":true}"#;
        let encoded: EncodedTally = serde_json::from_str(text).unwrap();
        let tally = UpdateTally::from(encoded);
        assert!(tally.is_pending);
        let encoded = EncodedTally::from(&tally);
        assert_eq!(serde_json::to_string(&encoded).unwrap(), text);
    }
}
