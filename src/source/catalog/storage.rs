//! How large tables are, and which of their values Postgres can store out of line (TOAST).

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;

use super::{Catalog, oid_array};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::postgres::LockWait;

const LOCK_WAIT: Duration = Duration::from_secs(2);

/// The files of a table that holds rows.
#[derive(Debug, Deserialize)]
pub(crate) struct Storage {
    oid: Oid,
    pub(crate) bytes: u64,
    pub(crate) toast_bytes: u64,
    /// The columns whose values can be large enough to be stored out of line.
    pub(crate) toastable: Vec<String>,
}

/// Only rows above about 2 kB are toasted, so a `char` or `varchar` of up to 500 characters does not count.
/// Neither do `cidr`, `inet` and `numeric`, which have the storage `main`, like PostGIS's large values.
const FIELDS: &str = "oid::bigint, coalesce(pg_relation_size(oid), 0) AS bytes, \
    coalesce(pg_relation_size(nullif(reltoastrelid, 0)), 0) AS toast_bytes, \
    ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND reltoastrelid <> 0 AND attnum > 0 \
    AND attstorage <> 'p' AND NOT (attstorage = 'm' AND (SELECT typcategory IN ('I', 'N') FROM pg_type \
    WHERE oid = atttypid)) AND NOT (atttypid IN (1042, 1043) AND atttypmod BETWEEN 0 AND 504)) AS toastable";

impl Catalog<'_> {
    /// By OID. Reading a size locks the table for a moment.
    pub(crate) async fn storage(
        self,
        oids: impl IntoIterator<Item = Oid>,
    ) -> Result<HashMap<Oid, Storage>, Failure> {
        let sql = format!(
            "SELECT to_json(t) FROM (SELECT {FIELDS} FROM pg_class c WHERE oid = ANY ({})) t",
            oid_array(oids)
        );
        let wait = LockWait::new(Some(LOCK_WAIT));
        let tables: Vec<Storage> = self
            .rows_with_locks(wait, "read the sizes of the tables", &sql)
            .await?;
        Ok(tables.into_iter().map(|table| (table.oid, table)).collect())
    }
}
