//! Which columns of an outbox table identify, date and order its events.

use crate::common::table::Oid;
use crate::config::{RecoveryOptions, Router};

pub(super) const UUID: Oid = Oid(2950);
pub(super) const INTEGERS: [Oid; 3] = [Oid(20), Oid(21), Oid(23)];
const TIMESTAMP: Oid = Oid(1114);
const TIMESTAMPS: [Oid; 2] = [TIMESTAMP, Oid(1184)];

/// Usual names of a version column, in lower case and without `_`, the most certain first.
const VERSION_NAMES: &[&str] = &[
    "aggregateversion",
    "entityversion",
    "streamversion",
    "version",
];
const SEQUENCE_NAMES: &[&str] = &[
    "seq",
    "sequence",
    "sequencenumber",
    "sequenceid",
    "position",
];
const TIME_NAMES: &[&str] = &[
    "createdat",
    "insertedat",
    "createdon",
    "created",
    "createddate",
    "createtime",
    "creationtime",
    "creationdate",
    "occurredat",
    "occurredon",
    "timestamp",
];

/// A column's name and type OID.
type Column<'a> = (&'a str, Oid);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RowColumns {
    pub(crate) id: Option<String>,
    pub(super) id_type: Oid,
    pub(crate) key: Option<String>,
    /// `key` names a computed column, which SQL cannot read.
    pub(crate) key_is_computed: bool,
    pub(crate) route: Option<String>,
    pub(crate) route_is_computed: bool,
    /// The router has a computed column in any role.
    pub(crate) has_computed: bool,
    /// The name of the column that increases with each event of a key.
    pub(crate) version: Option<String>,
    /// The version column was chosen only by its name, so it may hold the version of the payload's schema
    /// instead.
    pub(crate) version_is_guessed: bool,
    /// The name of the column that increases with each insert.
    pub(crate) sequence: Option<String>,
    /// `outbox.sequence.column` names it, which promises that a key's events are committed in its order.
    pub(crate) sequence_is_named: bool,
    /// The name of the column that says when a row was inserted.
    pub(crate) time: Option<String>,
    /// The time column is a `timestamp without time zone`, so its values may be in any time zone.
    pub(crate) time_is_local: bool,
}

impl RowColumns {
    pub(crate) fn find(columns: &[Column<'_>], router: &Router, options: &RecoveryOptions) -> Self {
        let named = |name: &str| columns.iter().copied().find(|column| column.0 == name);
        let typed = |name: &str, types: &[Oid]| named(name).filter(|c| types.contains(&c.1));
        let usual = |names: &[&str], types: &[Oid]| {
            let plain = |column: &Column<'_>| column.0.to_lowercase().replace('_', "");
            let fitting = columns.iter().filter(|column| types.contains(&column.1));
            let find = |name: &&str| fitting.clone().find(|column| plain(column) == *name);
            names.iter().find_map(find).copied()
        };
        let sent_version = router
            .placements
            .iter()
            .find(|placement| placement.alias == "version")
            .and_then(|placement| typed(&placement.column, &INTEGERS));
        let version = match &options.version_column {
            Some(name) => named(name),
            None => sent_version
                .or_else(|| usual(VERSION_NAMES, &INTEGERS))
                .filter(|(name, _)| router.schema_version.as_deref() != Some(name)),
        };
        let sequence = match &options.sequence_column {
            Some(name) => named(name),
            None => typed(&router.id, &INTEGERS)
                .or_else(|| typed("id", &INTEGERS))
                .or_else(|| usual(SEQUENCE_NAMES, &INTEGERS)),
        };
        let time = match &options.time_column {
            Some(name) => typed(name, &TIMESTAMPS),
            None => usual(TIME_NAMES, &TIMESTAMPS),
        };
        let name = |column: Option<Column<'_>>| column.map(|(name, _)| name.to_owned());
        let computed = |name: &str| router.computed_column(name).map(|it| it.name.clone());
        Self {
            id: name(named(&router.id)),
            id_type: named(&router.id).map_or(Oid::INVALID, |(_, type_oid)| type_oid),
            key: computed(&router.key).or(name(named(&router.key))),
            key_is_computed: computed(&router.key).is_some(),
            route: computed(&router.route_by).or(name(named(&router.route_by))),
            route_is_computed: computed(&router.route_by).is_some(),
            has_computed: !router.computed.is_empty(),
            version: name(version),
            version_is_guessed: version.is_some()
                && options.version_column.is_none()
                && sent_version.is_none(),
            sequence: name(sequence),
            sequence_is_named: sequence.is_some() && options.sequence_column.is_some(),
            time: name(time),
            time_is_local: time.is_some_and(|(_, type_oid)| type_oid == TIMESTAMP),
        }
    }

    pub(crate) fn computes_key_or_route(&self) -> bool {
        self.key_is_computed || self.route_is_computed
    }

    pub(crate) fn has_uuid_ids(&self) -> bool {
        self.id_type == UUID
    }

    /// A property that names a column which the table lacks.
    pub(super) fn unmatched_property(&self, options: &RecoveryOptions) -> Option<&'static str> {
        [
            (
                "outbox.version.column",
                &options.version_column,
                &self.version,
            ),
            (
                "outbox.sequence.column",
                &options.sequence_column,
                &self.sequence,
            ),
            ("outbox.time.column", &options.time_column, &self.time),
        ]
        .into_iter()
        .find(|(_, wanted, found)| wanted.is_some() && found.is_none())
        .map(|(property, ..)| property)
    }

    /// Whether comparing `text` with the id column is valid SQL.
    pub(super) fn accepts_id(&self, text: &str) -> bool {
        match self.id_type {
            UUID => uuid::Uuid::try_parse(text).is_ok() && !text.starts_with("urn:"),
            other if INTEGERS.contains(&other) => text.parse::<i64>().is_ok(),
            _ => !text.contains('\0'),
        }
    }
}
