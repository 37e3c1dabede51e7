//! The catalog rows from which plans are made. Postgres takes longer to plan these queries than to run them, so
//! many tables cost little more than one.

use std::collections::HashMap;

use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::config::SourceConnector;
use crate::postgres::{LockTimeout, Session};
use crate::source::catalog::{Catalog, Publication, Table, Types, oid_array, with_descendants};

const ATTEMPT: &str = "read the table's definition";

/// No lock outlasts these, also if this process freezes. Row estimates may call for JIT, which takes longer
/// than a chunk.
const LIMITS: &str = "SET statement_timeout = '30s'; \
    SET idle_in_transaction_session_timeout = '10s'; SET jit = off";

/// A column's name, type, type modifier and collation.
pub(super) type Attribute = (String, Oid, i32, Oid);

/// The value of [`definition`] for one table.
pub(super) struct PlannedDefinition {
    pub(super) text: String,
    pub(super) attributes: Vec<Attribute>,
    pub(super) files: u64,
}

pub(crate) struct PlanBasis {
    /// By the OID of their table.
    pub(super) definitions: HashMap<Oid, PlannedDefinition>,
    /// It has only the members that concern these tables.
    pub(super) publication: Publication,
    /// Those that still exist.
    pub(super) tables: Vec<Table>,
    pub(super) types: Types,
    pub(super) is_standby: bool,
}

impl PlanBasis {
    /// Also sets the [`limits`] of the `session`.
    pub(crate) async fn read(
        session: &Session,
        connector: &SourceConnector,
        oids: &[Oid],
    ) -> Result<Self, Failure> {
        // Read first, so that a change during any later query leads to another plan.
        let sql = format!(
            "{}; SELECT given.id, {}, pg_is_in_recovery() FROM unnest({}) given (id)",
            limits(),
            definition("given.id"),
            oid_array(oids.iter().copied())
        );
        let catalog = Catalog::new(session);
        let rows: Vec<(Oid, String, bool)> = catalog.rows(ATTEMPT, &sql).await?;
        let mut definitions = HashMap::new();
        let mut is_standby = false;
        for (oid, text, is_in_recovery) in rows {
            let (attributes, files, _): (Vec<Attribute>, u64, String) = serde_json::from_str(&text)
                .map_err(|error| Failure::internal(ATTEMPT).caused_by(error))?;
            let defined = PlannedDefinition {
                text,
                attributes,
                files,
            };
            definitions.insert(oid, defined);
            is_standby |= is_in_recovery;
        }
        // Joined queries share their round trips.
        let (publication, tables) = tokio::try_join!(
            catalog.publication_for_tables(connector, oids),
            catalog.tables(oids),
        )?;
        let types = catalog.types_of(&tables).await?;
        Ok(Self {
            definitions,
            publication,
            tables,
            types,
            is_standby,
        })
    }
}

/// Statements that limit the waits of a session.
pub(super) fn limits() -> String {
    format!("{}; {LIMITS}", LockTimeout::Long.for_session())
}

/// An SQL expression for what a plan depends on: a JSON array of attributes, files, and keys and publications.
/// A rewrite can change any value without an event. The files of new partitions do not count. `oid` is an SQL
/// expression too.
///
/// The casts in `ORDER BY` keep a session without `enable_sort` from scanning a whole catalog in the order of its OIDs.
pub(super) fn definition(oid: &str) -> String {
    let tree = with_descendants(&format!("ARRAY[{oid}::oid]"));
    format!(
        "json_build_array(ARRAY(SELECT json_build_array(attname, atttypid::bigint, atttypmod, \
         attcollation::bigint) FROM pg_attribute WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped \
         ORDER BY attnum), (SELECT coalesce(sum(relfilenode::bigint), 0) FROM pg_class \
         WHERE oid = ANY (ARRAY({tree})) AND relfilenode NOT IN (0, oid)), concat((SELECT relreplident FROM pg_class WHERE oid = {oid}), \
         ARRAY(SELECT (indexrelid, indisreplident) FROM pg_index WHERE indrelid = {oid} AND indisunique \
         ORDER BY indexrelid::bigint), ARRAY(SELECT oid FROM pg_publication_rel WHERE prrelid = {oid} ORDER BY oid::bigint)))::text"
    )
}
