//! What the offset says of the tables, and which names a start accepts without a decision.

use std::collections::{BTreeSet, HashSet};

use super::current::{ListedTable, Restrictions};
use super::judge::Judge;
use super::loss::{Cause, LostRestriction};
use super::seen::SeenTable;
use super::undecided::{ColumnDecisions, LeftOutColumns, UndecidedColumn};
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::offset::{
    HiddenNames, Own, StoredOffset, TableNames, Treatment, UNKNOWN_OID, is_complete,
};
use crate::postgres::Session;
use crate::source::RouteTable;
use crate::source::catalog::{Catalog, Publication};
use crate::source::tables::codec::ReleasedNames;
use crate::source::tables::detached::KnownPartitions;
use crate::source::tables::known::KnownTables;

/// The published tables and what was hidden of them. The default stands for an offset that was not read.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastListing {
    /// The OIDs of the tables and partitions with change events; `None` if the catalog has never been listed.
    pub(crate) tables: Option<BTreeSet<Oid>>,
    pub(crate) partitions: KnownPartitions,
    pub(super) past: Past,
    pub(super) names: HiddenNames,
    /// The offset has the hashes of the entries that have matched, or there is no offset.
    pub(crate) knows_matched_entries: bool,
    pub(super) released: ReleasedNames,
    /// The offset has lost its tables, so any of them may have had any restriction.
    is_lost: bool,
    /// The OIDs of the tables whose restrictions an operator has not confirmed since.
    pub(in crate::source::tables) unconfirmed: BTreeSet<Oid>,
    /// The table's OID and the number of each column that prevents an automatic snapshot until the file names it.
    pub(super) unreviewed: BTreeSet<(Oid, u16)>,
}

/// Which tables the connector has published. It matters only while the offset has no names.
#[derive(Debug, Clone, Default)]
pub(super) enum Past {
    #[default]
    Unread,
    /// This is a first start.
    Nothing,
    /// The offset is Debezium's or cannot be read, so the publication is the best evidence.
    Unlisted,
    Tables {
        oids: BTreeSet<Oid>,
        labels: HashSet<String>,
    },
}

impl Past {
    fn of(known: &KnownTables, stored: Option<&StoredOffset>) -> Self {
        if let Some(oids) = known.oids() {
            let labels = known.published.labels().into_values().collect();
            return Self::Tables { oids, labels };
        }
        let Some(stored) = stored.filter(|_| !known.is_lost()) else {
            return Self::Nothing;
        };
        if stored.tables.is_empty() || !is_complete(&stored.tables) {
            return Self::Unlisted;
        }
        let names = stored.tables.values().filter_map(Own::name);
        Self::Tables {
            oids: stored.tables.keys().copied().collect(),
            labels: names.map(TableName::to_string).collect(),
        }
    }

    /// Whether the names that `seen` has now are accepted.
    fn accepts(&self, seen: &SeenTable) -> bool {
        match self {
            Self::Tables { oids, labels } => {
                let is_known = seen.names.iter().any(|it| labels.contains(it));
                oids.contains(&seen.oid) || (is_known && seen.is_published())
            }
            Self::Unread | Self::Nothing | Self::Unlisted => true,
        }
    }
}

impl LastListing {
    pub(crate) fn new(
        known: &KnownTables,
        names: HiddenNames,
        stored: Option<&StoredOffset>,
    ) -> Self {
        let tables = known.oids();
        let mut unreviewed = BTreeSet::new();
        for &oid in tables.iter().flatten() {
            unreviewed.extend(known.unreviewed_columns(oid).map(|number| (oid, number)));
        }
        Self {
            tables,
            unreviewed,
            partitions: KnownPartitions::of(known),
            past: Past::of(known, stored),
            names,
            knows_matched_entries: false,
            released: known.released.clone(),
            is_lost: known.is_lost(),
            unconfirmed: known.unconfirmed(),
        }
    }

    /// For a connector without an offset.
    pub(crate) fn of_first_start() -> Self {
        Self {
            past: Past::Nothing,
            knows_matched_entries: true,
            ..Self::default()
        }
    }

    /// For a connector whose offset cannot be read.
    pub(crate) fn of_publication() -> Self {
        Self {
            past: Past::Unlisted,
            ..Self::default()
        }
    }

    pub(crate) fn hidden_names(&self) -> &HiddenNames {
        &self.names
    }

    pub(super) fn is_read(&self) -> bool {
        !matches!(self.past, Past::Unread)
    }

    /// Whether the offset has anything that can keep a table from being published.
    pub(crate) fn has_restrictions(&self) -> bool {
        self.names.hides_anything()
            || !self.released.is_empty()
            || self.is_lost
            || !self.unconfirmed.is_empty()
    }

    /// Whether the tables must be compared with the offset, because something is or was hidden.
    pub(in crate::source) fn concerns(
        &self,
        connector: &SourceConnector,
        publication: &Publication,
    ) -> bool {
        let mut members = publication.tables.values();
        self.is_read()
            && (self.has_restrictions()
                || connector.hides_columns()
                || connector.hides_by_name()
                || members.any(|it| it.has_row_filter || it.column_list.is_some()))
    }

    /// Reads the catalog, and returns the tables that would publish what nobody has decided on.
    pub(crate) async fn losses(
        &self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Vec<LostRestriction>, Failure> {
        let now = self.read_present(session, connector, routing).await?;
        Ok(now.losses(connector, self))
    }

    /// Reads the catalog, and returns what a command needs to leave out the undecided columns.
    pub(crate) async fn decisions(
        &self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<ColumnDecisions, Failure> {
        let now = self.read_present(session, connector, routing).await?;
        Ok(ColumnDecisions::new(connector, self, &now))
    }

    /// The losses before a reset of the offset, which would also publish the undecided columns. Their steps leave
    /// out the former names, which no later change has, and which the next start would take for misspellings.
    pub(crate) async fn losses_before_reset(
        &self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Vec<LostRestriction>, Failure> {
        let now = self.read_present(session, connector, routing).await?;
        let names = self.names_at_start(connector, &now);
        let mut advised = connector.clone();
        advised.routing.columns.filter.exclude.retain(|pattern| {
            let is_remembered = names.tables.iter().any(|(label, table)| {
                let labels = [std::slice::from_ref(label), &table.roots].concat();
                table
                    .columns
                    .keys()
                    .any(|name| pattern.matches_column(&labels, name))
            });
            let is_present = now.tables.iter().any(|ListedTable { seen, .. }| {
                seen.columns
                    .iter()
                    .any(|column| pattern.matches_column(&seen.names, &column.name))
            });
            is_present || !is_remembered
        });
        let Verdict {
            mut losses,
            undecided,
        } = now.verdict_since(&advised, self, &names);
        for (table, columns) in undecided {
            let cause = Cause::Columns(columns);
            losses.push(LostRestriction::of_listed(&advised, &names, table, cause));
        }
        Ok(losses)
    }

    /// The result is empty if nothing is or was hidden.
    async fn read_present(
        &self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Restrictions, Failure> {
        let catalog = Catalog::new(session);
        let publication = catalog.publication_of(connector).await?;
        if !self.concerns(connector, &publication) {
            return Ok(Restrictions::default());
        }
        let (selection, tables) = catalog.own_tables(&connector.tables).await?;
        let selected = (&selection, &tables[..]);
        Restrictions::of(catalog, connector, routing, selected, &publication).await
    }

    /// Returns the stored names, together with those of `listed` that need no decision.
    pub(super) fn names_at_start(
        &self,
        connector: &SourceConnector,
        listed: &Restrictions,
    ) -> HiddenNames {
        let mut names = self.names.clone();
        if names.tables.is_empty() {
            names = self.released.upgrade(connector, listed);
            names.matched.clone_from(&self.names.matched);
            let oids: HashSet<Oid> = names.tables.values().map(|it| it.oid).collect();
            let mut accepted = names.clone();
            for ListedTable { seen, .. } in listed.with_output() {
                let is_new = !names.tables.contains_key(seen.label()) && !oids.contains(&seen.oid);
                if is_new && self.past.accepts(seen) {
                    let table = accepted.tables.entry(seen.label().clone());
                    table.or_default().learn_listed(seen);
                }
            }
            names = accepted;
        }
        names.rules = connector.recovery.routing_checksum;
        names.follow_restore(listed);
        names.accept_plain_tables(listed);
        names.add_excluded(listed);
        names
    }
}

impl HiddenNames {
    /// A restored dump has new OIDs, so an excluded table that lacks its name may have been renamed before the dump.
    fn follow_restore(&mut self, listed: &Restrictions) {
        let mut oids = self.tables.values().map(|it| it.oid);
        if !self.tables.is_empty() && !oids.any(|oid| listed.existing.contains(&oid)) {
            for excluded in &mut self.excluded {
                if !listed.existing.contains(&excluded.oid) {
                    excluded.oid = UNKNOWN_OID;
                }
            }
        }
        let names: HashSet<_> = listed.excluded.iter().map(|it| &it.name).collect();
        self.excluded
            .retain(|it| it.oid != UNKNOWN_OID || !names.contains(&it.name));
    }

    /// A published table that has hidden no column so far has only new names that another table hides to answer for.
    fn accept_plain_tables(&mut self, listed: &Restrictions) {
        let hidden = self.tables.values().flat_map(TableNames::names_to_guard);
        let hidden: HashSet<String> = hidden.map(|(name, _)| name.clone()).collect();
        let hiding = self
            .tables
            .values()
            .chain(&self.displaced)
            .filter(|it| it.hides_columns());
        let hiding: HashSet<Oid> = hiding.map(|it| it.oid).collect();
        for ListedTable { seen, .. } in listed.with_output() {
            let table = self.tables.get_mut(seen.label());
            let Some(table) = table.filter(|it| !it.hides_columns() && !hiding.contains(&seen.oid))
            else {
                continue;
            };
            let mut seen = seen.clone();
            seen.columns.retain(|column| {
                column.treatment != Some(Treatment::Published)
                    || table.columns.contains_key(&column.name)
                    || !(hidden.contains(&column.name)
                        || table.undecided.contains_key(&column.name))
            });
            if table.row_filter.is_none() && seen.is_published() {
                table.learn_listed(&seen);
            } else {
                table.learn_columns(&seen);
            }
        }
    }
}

/// What speaks against publishing the listed tables as they are.
#[derive(Default)]
pub(crate) struct Verdict<'l> {
    pub(crate) losses: Vec<LostRestriction>,
    /// The tables that are published without these columns.
    pub(super) undecided: Vec<(&'l ListedTable, Vec<UndecidedColumn>)>,
}

impl Verdict<'_> {
    pub(crate) fn left_out(&self) -> LeftOutColumns {
        let mut left_out = LeftOutColumns::new();
        for (table, columns) in &self.undecided {
            let names = columns.iter().map(|column| column.name.clone());
            left_out.insert(table.seen.oid, names.collect());
        }
        left_out
    }
}

impl Restrictions {
    /// Returns the tables that cannot be published, not even without their undecided columns.
    pub(crate) fn losses(
        &self,
        connector: &SourceConnector,
        earlier: &LastListing,
    ) -> Vec<LostRestriction> {
        self.verdict(connector, earlier).losses
    }

    pub(crate) fn verdict(
        &self,
        connector: &SourceConnector,
        earlier: &LastListing,
    ) -> Verdict<'_> {
        if !earlier.is_read() {
            return Verdict::default();
        }
        self.verdict_since(connector, earlier, &earlier.names_at_start(connector, self))
    }

    pub(super) fn verdict_since(
        &self,
        connector: &SourceConnector,
        earlier: &LastListing,
        names: &HiddenNames,
    ) -> Verdict<'_> {
        let judge = Judge::of_listing(connector, names, self);
        let fails = connector.routing.columns.mismatch.fails;
        let mut verdict = Verdict::default();
        for table in self.with_output().filter(|it| !it.has_no_partition) {
            let seen = &table.seen;
            // With `warn`, the events of an outbox are never held back.
            let mut cause = judge.cause(seen).filter(|_| fails || !table.is_outbox);
            // A migration may still add such a table with its column list, or drop it.
            let stays_unpublished =
                !seen.is_published() && (names.had_column_list(seen) || names.is_detached(seen));
            if !stays_unpublished
                && let Some(columns) = cause.as_ref().and_then(|cause| cause.left_out(connector))
            {
                verdict.undecided.push((table, columns.to_vec()));
                cause = None;
            }
            let is_unconfirmed =
                !table.is_outbox && (earlier.is_lost || earlier.unconfirmed.contains(&seen.oid));
            let causes = cause
                .into_iter()
                .chain(is_unconfirmed.then_some(Cause::Unconfirmed));
            for cause in causes {
                let loss = LostRestriction::of_listed(connector, names, table, cause);
                verdict.losses.push(loss);
            }
        }
        verdict
    }
}
