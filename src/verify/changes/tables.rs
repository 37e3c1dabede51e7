//! Prepares the units of a comparison, and refuses those that cannot be compared.
//!
//! A table is refused if it has no usable key, or the key of its records may not identify a row; if its inserts,
//! updates or deletes are not published, or are routed by content or time; if an Event Router takes its rows, or
//! its value is neither JSON nor Avro; or if a transform flattens the envelope, drops fields from some records, or
//! leaves no row or no sign of a delete. So is one that the publication lacks, that has a statement in
//! `snapshot.select.statement.overrides` or a lost mask or filter, or that was altered, rewritten or truncated
//! during each of three tries. The connector's own comparison deletes nothing, so it accepts dropped deletes.

use std::borrow::Cow;
use std::sync::Arc;

use super::encoder::Encoder;
use super::format::Format;
use super::key_shape::{KeyShape, RegistryAccess};
use super::report::{RefusalCause, TableRefusal};
use super::subjects::SnapshotEffect;
use super::units::{Merged, Unit};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::table::TableName;
use crate::common::xid::Xid;
use crate::config::{Converter, SourceConnector};
use crate::postgres::Session;
use crate::records::{ValueLayout, delete_refusal, fixed_change_topic, route_table, row_refusal};
use crate::source::incremental::{Plan, PlanBasis, Wanted};
use crate::source::tables::{
    CapturedTable, CapturedTables, ColumnDecisions, OutdatedTopics, snapshot_exclusion,
};
use crate::source::{LastListing, LostRestriction};

const LACKS_OPERATIONS: &str = "the publication does not have all of insert, update and delete";

/// A unit that can be compared. Of merged partitions, the first one stands for the others.
pub(super) struct ComparedTable<'c> {
    pub(super) unit: &'c Unit<'c>,
    pub(super) siblings: Vec<Sibling>,
    pub(super) captured: &'c CapturedTable,
    pub(super) topic: String,
    pub(super) plan: Plan,
    pub(super) encoder: Encoder,
    pub(super) format: Arc<Format>,
    /// One for each of the unit's tables; none unless its key has changed.
    pub(super) key_shapes: Arc<[KeyShape]>,
    /// Why its topic need not have its older rows.
    pub(super) without_snapshot: Option<String>,
    /// A row without a record may never have been published, so the expiry of records does not explain it.
    pub(super) may_lack_rows: bool,
    pub(super) has_undecided_column: bool,
}

/// Reads another of the merged partitions.
pub(super) struct Sibling {
    pub(super) plan: Plan,
    pub(super) encoder: Encoder,
}

impl ComparedTable<'_> {
    /// One for each of the unit's tables.
    pub(super) fn plans(&self) -> Vec<&Plan> {
        let siblings = self.siblings.iter().map(|it| &it.plan);
        std::iter::once(&self.plan).chain(siblings).collect()
    }

    /// The transactions that were writing to the unit after its plans were made.
    pub(super) fn writers(&self) -> Vec<Xid> {
        let plans = self.plans().into_iter();
        plans.flat_map(|plan| &plan.writers).copied().collect()
    }
}

pub(super) enum Prepared<'c> {
    Table(Box<ComparedTable<'c>>),
    Refused(TableRefusal),
    /// Its definition has changed since it was listed.
    Outdated,
}

impl Prepared<'_> {
    fn unsupported(cause: String) -> Self {
        Self::Refused(TableRefusal::unsupported(Diagnostic::new(cause).redacted()))
    }
}

/// What decides whether a table can be compared.
pub(super) struct Inspection<'c> {
    connector: &'c SourceConnector,
    captured: &'c CapturedTables,
    listing: &'c LastListing,
    losses: Vec<LostRestriction>,
    decisions: ColumnDecisions,
    outdated: OutdatedTopics,
    former_databases: &'c [String],
    registry_access: RegistryAccess,
    is_automatic: bool,
}

impl<'c> Inspection<'c> {
    pub(super) fn new(
        connector: &'c SourceConnector,
        captured: &'c CapturedTables,
        listing: &'c LastListing,
        outdated: OutdatedTopics,
        former_databases: &'c [String],
        registry_access: RegistryAccess,
        is_automatic: bool,
    ) -> Self {
        Self {
            losses: captured.restrictions.losses(connector, listing),
            decisions: ColumnDecisions::new(connector, listing, &captured.restrictions),
            connector,
            captured,
            listing,
            outdated,
            former_databases,
            registry_access,
            is_automatic,
        }
    }

    /// The unit's topic, or why it cannot be compared. Needs no query.
    pub(super) fn topic_of_unit(&self, unit: &Unit<'_>) -> Result<String, TableRefusal> {
        let topic = self.topic(unit.first)?;
        for sibling in unit.tables().skip(1) {
            self.topic(sibling)?;
        }
        Ok(topic)
    }

    fn topic(&self, table: &CapturedTable) -> Result<String, TableRefusal> {
        let connector = self.connector;
        let converters = &connector.routing.converters;
        let cause = if table.is_outbox {
            "an Event Router takes its rows"
        } else if let Err(no_key) = &table.chunk_key {
            // Its remedy is for a snapshot.
            return Err(TableRefusal::new(
                RefusalCause::NoKey,
                no_key.reason.as_str(),
            ));
        } else if !self.captured.has_all_changes
            && (!self.is_automatic || self.captured.widening_step.is_some())
        {
            let message =
                Diagnostic::new(LACKS_OPERATIONS).steps(self.captured.widening_step.clone());
            let cause = match self.captured.widening_step {
                Some(_) => RefusalCause::LacksOperations,
                None => RefusalCause::SkipsOperations,
            };
            return Err(TableRefusal::new(cause, message));
        } else if self.has_loss(table) {
            return Err(TableRefusal::new(
                RefusalCause::LostRule,
                "a mask or filter no longer applies to it; the connector's status has the remedy",
            ));
        } else if self.has_override(table) {
            "snapshot.select.statement.overrides decides which of its rows are published"
        } else if !matches!(converters.value, Converter::Json(_) | Converter::Avro(_)) {
            "value.converter is neither JsonConverter nor AvroConverter"
        } else if matches!(converters.key, Converter::BinaryData(_)) {
            "key.converter is BinaryDataConverter"
        } else {
            let topic = self.fixed_topic(table);
            let cause = "a transform routes its records by their content or time, or drops them";
            return topic.ok_or_else(|| TableRefusal::unsupported(cause));
        };
        Err(TableRefusal::unsupported(cause))
    }

    pub(super) fn fixed_topic(&self, table: &CapturedTable) -> Option<String> {
        fixed_change_topic(self.connector, &table.name)
    }

    fn has_loss(&self, table: &CapturedTable) -> bool {
        self.losses.iter().any(|it| it.sender == table.origin.oid)
    }

    fn has_override(&self, table: &CapturedTable) -> bool {
        let overrides = &self.connector.snapshot.select_overrides;
        overrides.contains_key(&table.selected_as) || overrides.contains_key(&table.label)
    }

    pub(super) fn is_event_log(&self, table: &CapturedTable) -> bool {
        self.outdated.event_logs.contains(&table.origin.oid)
    }

    pub(super) fn snapshot_effect(&self, table: &CapturedTable) -> SnapshotEffect {
        if table.is_outbox
            || table.chunk_key.is_err()
            || self.has_loss(table)
            || self.has_override(table)
        {
            return SnapshotEffect::Unsuitable;
        }
        if table.definition.shape.replaces_null {
            SnapshotEffect::ReplacesNull
        } else {
            SnapshotEffect::Harmless
        }
    }

    /// `basis` must have the unit's tables.
    pub(super) async fn prepare(
        &self,
        session: &Session,
        basis: &PlanBasis,
        unit: &'c Unit<'c>,
        topic: String,
    ) -> Result<Prepared<'c>, Failure> {
        match self.prepare_unit(session, basis, unit, topic).await {
            Err(failure) if failure.class() == Class::Config => {
                let cause = if failure.code() == LogCode::PostgresPrivilegeMissing {
                    RefusalCause::LacksPrivilege
                } else {
                    RefusalCause::Unreadable
                };
                Ok(Prepared::Refused(TableRefusal::new(cause, &failure)))
            }
            prepared => prepared,
        }
    }

    async fn prepare_unit(
        &self,
        session: &Session,
        basis: &PlanBasis,
        unit: &'c Unit<'c>,
        topic: String,
    ) -> Result<Prepared<'c>, Failure> {
        let mut others = Cow::Borrowed(&self.captured.tables[..]);
        if unit.merged.is_some() {
            others.to_mut().retain(|it| !unit.includes(&it.label));
        }
        let mut tables = Vec::new();
        for table in unit.tables() {
            match self
                .try_prepare(session, basis, unit, table, &others, topic.clone())
                .await?
            {
                Prepared::Table(table) => tables.push(*table),
                unusable => return Ok(unusable),
            }
        }
        let mut first = tables.remove(0);
        if let Some(merged) = &unit.merged
            && let Err(cause) = self.merge(&mut first, tables, merged).await?
        {
            return Ok(Prepared::unsupported(cause));
        }
        if unit
            .tables()
            .any(|it| self.outdated.with_old_keys.contains(&it.origin.oid))
        {
            let mut shapes = Vec::new();
            for plan in first.plans() {
                let probing = KeyShape::probe(self.connector, plan, self.registry_access);
                shapes.push(Box::pin(probing).await?);
            }
            first.key_shapes = shapes.into();
        }
        Ok(Prepared::Table(Box::new(first)))
    }

    /// Makes `first` read the rows of its `siblings`, and recognize the records of all partitions. The inner error
    /// says why those cannot be compared.
    async fn merge(
        &self,
        first: &mut ComparedTable<'c>,
        siblings: Vec<ComparedTable<'c>>,
        merged: &Merged<'_>,
    ) -> Result<Result<(), String>, Failure> {
        let mut format = match self
            .format_under_name(&mut first.plan, &first.captured.name)
            .await?
        {
            Ok(format) => format,
            Err(cause) => return Ok(Err(cause)),
        };
        for table in siblings.iter().chain([&*first]) {
            let has_root_key = merged.root.key.as_ref() == Some(&table.plan.key);
            if !has_root_key || !format.has_fields_of(&table.format) {
                return Ok(Err(format!(
                    "its partitions share the topic {}, but the records of {} have another key or \
                     other columns",
                    first.topic, table.captured.label
                )));
            }
            format.accept_records_of(&table.format);
        }
        for former in &merged.former {
            match self
                .format_under_name(&mut first.plan, &former.name)
                .await?
            {
                Ok(of_former) => format.accept_records_of(&of_former),
                Err(cause) => return Ok(Err(cause)),
            }
        }
        first.format = Arc::new(format);
        for table in siblings {
            first.without_snapshot = first.without_snapshot.take().or(table.without_snapshot);
            first.may_lack_rows |= table.may_lack_rows;
            first.has_undecided_column |= table.has_undecided_column;
            first.siblings.push(Sibling {
                plan: table.plan,
                encoder: table.encoder,
            });
        }
        Ok(Ok(()))
    }

    /// The format that the table of `plan` would have with this name. A dropped partition has no plan.
    async fn format_under_name(
        &self,
        plan: &mut Plan,
        name: &TableName,
    ) -> Result<Result<Format, String>, Failure> {
        let layout = match ValueLayout::of(self.connector, &plan.relation) {
            Ok(layout) => layout,
            Err(cause) => return Ok(Err(cause)),
        };
        let own = Arc::clone(&plan.relation);
        Arc::make_mut(&mut plan.relation).name.clone_from(name);
        let encoder = Encoder::new(self.connector, plan);
        plan.relation = own;
        let mut encoder = encoder?;
        Format::probe(&mut encoder, plan, layout, self.former_databases).await
    }

    /// `others` are the tables that must not share its topic.
    async fn try_prepare(
        &self,
        session: &Session,
        basis: &PlanBasis,
        unit: &'c Unit<'c>,
        captured: &'c CapturedTable,
        others: &[CapturedTable],
        topic: String,
    ) -> Result<Prepared<'c>, Failure> {
        let connector = self.connector;
        let plan = Plan::from_basis(session, connector, basis, captured, &Wanted::All).await?;
        let Some(mut plan) = plan else {
            return Ok(Prepared::Outdated);
        };
        let has_undecided_column = self.decisions.leave_out(
            connector,
            route_table,
            plan.oid,
            &plan.relation,
            &mut plan.resolved,
        );
        let refusal = if self.is_automatic {
            row_refusal
        } else {
            delete_refusal
        };
        if let Some(cause) = refusal(connector, &plan, others) {
            return Ok(Prepared::unsupported(cause));
        }
        let layout = match ValueLayout::of(connector, &plan.relation) {
            Ok(layout) => layout,
            Err(cause) => return Ok(Prepared::unsupported(cause)),
        };
        let mut encoder = Encoder::new(connector, &plan)?;
        let format = match Format::probe(&mut encoder, &plan, layout, self.former_databases).await?
        {
            Ok(format) => format,
            Err(cause) => return Ok(Prepared::unsupported(cause)),
        };
        Ok(Prepared::Table(Box::new(ComparedTable {
            format: Arc::new(format),
            without_snapshot: self.without_snapshot(captured),
            has_undecided_column,
            may_lack_rows: self.outdated.lacking_rows.contains(&captured.origin.oid),
            captured,
            unit,
            siblings: Vec::new(),
            key_shapes: Arc::default(),
            topic,
            plan,
            encoder,
        })))
    }

    fn without_snapshot(&self, table: &CapturedTable) -> Option<String> {
        if let Some(property) = snapshot_exclusion(self.connector, table) {
            return Some(format!("{property} leaves out its existing rows"));
        }
        let listed = self.listing.tables.as_ref()?;
        let mut parts = table.partitions.iter().chain([&table.origin]);
        let cause =
            "it or one of its partitions is new to the connector, and may still get a snapshot";
        parts
            .any(|it| !listed.contains(&it.oid))
            .then(|| cause.to_owned())
    }
}
