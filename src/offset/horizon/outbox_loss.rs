//! The possible loss that an offset remembers.

use serde::{Deserialize, Serialize};

use crate::common::table::Oid;
use crate::common::xid::XidTime;

/// An incident that may have kept outbox events from reaching Kafka, or removed them from Kafka.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OutboxLossKind {
    /// A topic was truncated, deleted or recreated.
    LostLog { topic: String },
    /// Tables entered the publication after they may have had rows. `tables` lists their names for display.
    PublishedLate { tables: String },
    /// A check of the publication and the outbox tables has reported a problem with this message.
    Problem { message: String },
}

/// An incident that may have lost events, and that no comparison of outbox rows with Kafka has
/// cleared yet. The stored names and their order are released.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxLoss {
    #[serde(rename = "text")]
    pub(crate) kind: OutboxLossKind,
    /// The `schema.table` of some of the tables that the publication has lacked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tables: Vec<String>,
    /// Some of the tables that a comparison must cover. Offsets of 0.8.0 or earlier have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) oids: Vec<Oid>,
    /// The possible loss affects no row that was committed before this point.
    pub(crate) since: XidTime,
}
