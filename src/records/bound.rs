//! A table bound to the chain: what is an event, the way it takes, and whom to blame.

use std::borrow::Cow;
use std::cell::RefCell;

use super::changes::{ChangeTable, with_record_key};
use super::columns::{Row, Table};
use super::draft::{DraftHeader, Part};
use super::event_router::plain::Plain;
use super::event_router::{NullPayload, Roles, drop_update, truncate_problem};
use super::problem::RowProblem;
use super::transform::{ChainState, Raw, RawContent, Routed};
use super::types::ValueSource;
use super::{Dropped, Poison, RecordBuilder, computed, router_of, transform};
use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::table::Oid;
use crate::config::{InvalidOp, SourceConnector, Transform};
use crate::postgres::row::{Cell, Tuple};
use crate::source::row::{Operation, Relation};
use crate::source::{PublishedUpdates, ResolvedTable};

/// A table as the stream last described it.
#[derive(Debug)]
pub(super) struct BoundTable {
    pub(super) oid: Oid,
    pub(super) table: Table,
    /// For each router of the chain, where its columns are.
    pub(super) roles: Vec<Roles>,
    /// The index in `roles` of the router that takes the table's inserts.
    own_router: Option<usize>,
    /// The short way, where records are slices of rows.
    pub(super) plain: Option<Plain>,
    /// `None` unless `change.events` is true.
    pub(super) changes: Option<ChangeTable>,
    published_updates: Option<PublishedUpdates>,
}

/// The values of a row's key and routing columns, stored or computed, before any converter.
#[derive(Default, PartialEq, Eq, Hash)]
pub(crate) struct KeyAndRoute {
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) route: Option<Vec<u8>>,
}

/// Whether an operation is an event.
pub(super) enum Admitted<'a> {
    Row(AdmittedRow<'a>),
    Dropped(Dropped),
}

/// A row that is an event.
pub(super) struct AdmittedRow<'a> {
    pub(super) row: Row<'a>,
    /// The row is the second half of an UPDATE of its key.
    pub(super) key_changed: bool,
}

/// A problem and the row to find the event id in.
pub(super) type AdmissionProblem<'a> = (RowProblem, Option<Tuple<'a>>);

impl BoundTable {
    /// Looks up, once, what every row will need.
    pub(super) fn new(
        relation: &Relation,
        resolved: &ResolvedTable,
        builder: &RecordBuilder,
    ) -> Self {
        let ResolvedTable { facts, rules, .. } = resolved;
        let connector = &builder.connector;
        let chain = &connector.routing.transforms;
        let keyed = connector
            .change_events
            .as_ref()
            .map(|it| with_record_key(relation, facts, it));
        let table = Table::new(relation, keyed.as_ref().unwrap_or(facts), rules, connector);
        let roles: Vec<Roles> = transform::routers(chain)
            .map(|options| Roles::of_table(options, &table))
            .collect();
        let plain = transform::sole_router(chain, &table.topic)
            .zip(roles.first())
            .and_then(|(options, roles)| Plain::new(&table, options, roles, connector));
        let own_router = transform::routers(chain).position(|options| {
            router_of(connector, &relation.name).is_ok_and(|own| std::ptr::eq(own.options, options))
        });
        Self {
            own_router,
            published_updates: resolved.published_updates,
            oid: relation.oid,
            changes: keyed.map(|_| ChangeTable::new(relation, resolved, &table, builder)),
            table,
            roles,
            plain,
        }
    }

    /// What a NULL payload proves in a row of the transaction `commit`.
    pub(super) fn null_payload(
        &self,
        connector: &SourceConnector,
        commit: Option<CommitInfo>,
    ) -> NullPayload {
        match self.published_updates {
            Some(_) if connector.routing.skips_merging() => NullPayload::UpdatesSkipped,
            Some(updates) if updates.are_sent(commit) != Some(true) => NullPayload::MayBeUpdated,
            _ => NullPayload::Committed,
        }
    }

    /// Decides whether an operation is an event.
    pub(super) fn admit<'a>(
        &'a self,
        connector: &'a SourceConnector,
        operation: &Operation<'a>,
        splits_key_updates: bool,
    ) -> Result<Admitted<'a>, AdmissionProblem<'a>> {
        let row = |new: Tuple<'a>, old: Option<Tuple<'a>>, origin: ValueSource| {
            Admitted::Row(AdmittedRow {
                row: Row {
                    new,
                    old,
                    origin,
                    placeholder: &connector.routing.values.unavailable_placeholder,
                    failure: connector.routing.values.converting_failure,
                    replaced: RefCell::new(Vec::new()),
                },
                key_changed: old.is_some(),
            })
        };
        Ok(match *operation {
            Operation::Insert { .. } if !connector.routing.insert_events => {
                Admitted::Dropped(Dropped::Skipped)
            }
            Operation::Insert { new } | Operation::Read { new } => {
                row(new, None, ValueSource::Stream)
            }
            // A deletion and an insertion, to Debezium.
            Operation::Update { old, new }
                if splits_key_updates && self.table.key_changed(old, new) =>
            {
                if connector.routing.insert_events {
                    row(new, old, ValueSource::Stream)
                } else {
                    Admitted::Dropped(Dropped::Skipped)
                }
            }
            Operation::Update { .. } if !connector.routing.update_events => {
                Admitted::Dropped(Dropped::Skipped)
            }
            Operation::Update { new, .. } => {
                let dropped = drop_update(self.invalid_op(&connector.routing.transforms));
                Admitted::Dropped(dropped.map_err(|problem| (problem, Some(new)))?)
            }
            Operation::Delete => Admitted::Dropped(Dropped::Delete),
            Operation::Truncate if !connector.routing.truncate_events => {
                Admitted::Dropped(Dropped::Truncate)
            }
            Operation::Truncate => return Err((truncate_problem(), None)),
        })
    }

    /// The word of the first router that takes the table's changes.
    fn invalid_op(&self, chain: &[Transform]) -> InvalidOp {
        transform::first_router(chain, &self.table.topic)
            .map_or(InvalidOp::Ignore, |options| options.invalid_op)
    }

    /// The long way of an admitted row: through the chain, as Connect values.
    pub(super) fn run<'a>(
        &'a self,
        admitted: &AdmittedRow<'a>,
        connector: &'a SourceConnector,
        chain: &mut ChainState,
        context: impl Iterator<Item = DraftHeader<'a>>,
        time_ms: i64,
        null_payload: NullPayload,
    ) -> Result<Routed<'a>, RowProblem> {
        let AdmittedRow { row, key_changed } = admitted;
        // An earlier pass has noted the same.
        row.replaced.borrow_mut().clear();
        let mut headers = Vec::new();
        if let (true, Some(old)) = (*key_changed, row.old) {
            let old_row = Row {
                new: old,
                old: None,
                replaced: RefCell::new(Vec::new()),
                ..*row
            };
            let (schema, value) = self.table.key_of(&old_row)?;
            let schema = Some(schema);
            headers.push((Cow::Borrowed("__debezium.oldkey"), Part { schema, value }));
        }
        headers.extend(context);
        let raw = Raw {
            topic: Cow::Borrowed(&*self.table.topic),
            headers,
            content: RawContent::Row(&self.table, row, &self.roles),
            time_ms,
            envelope: None,
            null_payload,
        };
        transform::run(connector, chain, raw)
    }

    /// The text of the first router's id column.
    pub(super) fn event_id(&self, row: Tuple<'_>) -> Option<String> {
        let at = self.roles.iter().find_map(|roles| roles.id)?;
        match row.cell(self.table.columns.get(at)?.index) {
            Cell::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
            Cell::Null | Cell::Unchanged => None,
        }
    }

    /// The computed key of the table's router, or else the text of the first router's stored key column.
    pub(super) fn aggregate(&self, row: Tuple<'_>) -> Option<Vec<u8>> {
        let is_stored = |at: &usize| computed::index_of(*at).is_none();
        let own_key = self.own_roles().and_then(|roles| roles.key);
        let stored_key = || self.roles.iter().find_map(|it| it.key.filter(is_stored));
        let at = own_key.filter(|at| !is_stored(at)).or_else(stored_key)?;
        self.column_text(at, row)
    }

    pub(super) fn key_and_route(&self, row: Tuple<'_>) -> KeyAndRoute {
        let roles = self.own_roles();
        KeyAndRoute {
            key: roles.and_then(|roles| self.column_text(roles.key?, row)),
            route: roles.and_then(|roles| self.column_text(roles.route_by?, row)),
        }
    }

    fn own_roles(&self) -> Option<&Roles> {
        self.roles.get(self.own_router?)
    }

    /// The value of a stored column, or of a computed column of the table's router.
    fn column_text(&self, at: usize, row: Tuple<'_>) -> Option<Vec<u8>> {
        if computed::index_of(at).is_some() {
            let templates = self.own_roles()?.computed.as_ref()?;
            return templates.render_one(at, &self.table, row);
        }
        let index = self.table.columns.get(at)?.index;
        match row.cell(index) {
            Cell::Text(text) => self.table.shown(index, text).map(Cow::into_owned),
            Cell::Null | Cell::Unchanged => None,
        }
    }

    /// The verdict on a row.
    pub(super) fn poison(&self, problem: RowProblem, row: Option<Tuple<'_>>, lsn: Lsn) -> Poison {
        Poison {
            cause: problem.cause,
            reason: problem.reason.into(),
            remedy: problem.remedy,
            event_id: row.and_then(|row| self.event_id(row)),
            table: Some(self.table.name.clone()),
            column: problem.column.map(String::from),
            lsn,
        }
    }
}
