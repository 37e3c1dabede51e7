//! The requests and responses of the routes in `snapshots`, which the CLI shares.
//!
//! The CLI may be newer than the process. A request therefore omits what it does not use, since the
//! process rejects unknown members, and a response has defaults for the members that were added later.
//!
//! A repair sets `pin_to_partition`, which deletes keys of other partitions, or of none, under the named partition,
//! unless another partition's records could have the same keys.

use serde::{Deserialize, Serialize};

use crate::admin::named_keys::OmittedKeys;
use crate::config::syntax::key_list::KeyColumn;
use crate::observability::{InitialLoad, MarkedTable, TableSnapshot};

/// The body of `POST …/snapshots` and `…/snapshots/stop`. `K` is one key.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Selection<K: Default> {
    pub(crate) tables: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) condition: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keys: Option<Vec<K>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_deletes: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) dry_run: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) pin_to_partition: bool,
}

/// The response to a [`Selection`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) message: String,
    pub(crate) tables: Vec<String>,
    /// A cause for each table that gets no snapshot.
    #[serde(default)]
    pub(crate) refused: Vec<String>,
    #[serde(default, skip_serializing_if = "OmittedKeys::is_empty")]
    pub(crate) omitted: OmittedKeys,
}

/// The response to a [`Selection`] with `dry_run`.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyLookup {
    pub(crate) tables: [String; 1],
    pub(crate) key_columns: Vec<KeyColumn>,
    /// How many keys have no row.
    pub(crate) absent: u64,
    #[serde(default, skip_serializing_if = "OmittedKeys::is_empty")]
    pub(crate) omitted: OmittedKeys,
}

/// The response to a [`Selection`] with an invalid key. The key is identified by its index, because
/// messages never contain keys.
#[derive(Serialize, Deserialize)]
pub(crate) struct InvalidKey {
    pub(crate) error_code: u16,
    pub(crate) message: String,
    pub(crate) key_index: usize,
    pub(crate) cause: String,
}

/// The response to `GET …/snapshots`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) snapshots: Vec<TableSnapshot>,
    pub(crate) initial_load: Option<InitialLoad>,
    pub(crate) connector_state: String,
    /// The status warns that Kafka may lack records, for example of a skipped row or a withheld table.
    #[serde(default)]
    pub(crate) may_lack_rows: bool,
    /// A table that the initial snapshot has left to an incremental one may not be queued yet.
    #[serde(default)]
    pub(crate) is_listing_tables: bool,
}

/// The body of `POST …/drift/clear`.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Clearance {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tables: Option<Vec<String>>,
}

/// The response to a [`Clearance`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Cleared {
    pub(crate) message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tables: Option<Vec<String>>,
}

/// The response to `POST …/drift/comparison`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RemainingMarks {
    pub(crate) marked_tables: Vec<MarkedTable>,
}

/// The body of `POST …/drift/old-keys`. While the deletion runs, the response is the next `Poll`.
#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub(crate) enum OldKeysRequest {
    Start {
        table: String,
        max_deletes: Option<u64>,
    },
    Poll {
        id: String,
    },
}
