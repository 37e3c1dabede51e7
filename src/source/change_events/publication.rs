//! The operations and tables that a publication for change events has.
//!
//! Change events need updates and deletes, so a table without a replica identity is left out. One that is
//! already published is only reported: no event is missing, and a stop would not make its statements work. A
//! root without a key is replaced by its partitions, because it would publish each new one before that has an
//! identity.

use crate::common::diagnostic::Step;
use crate::config::{Autocreate, SourceConnector};
use crate::postgres::{identifier, literal};
use crate::source::catalog::{Publication, Table};

/// Marks a publication that was created for a connector without lists, in place of `FOR ALL TABLES`.
/// Without the mark, somebody has chosen its tables, and adding others would disclose their rows.
const EVERY_TABLE: &str = "walpost adds every table of this database";

/// The comment of a publication that a worker with `table.wait.enabled` has created for some tables. Debezium
/// would have created it for all, so the other connectors of a deployment expect to find their tables in it.
const SHARED: &str = "walpost adds the tables of each connector";

/// The values of a publication's option `publish`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Operations([bool; 4]);

impl Operations {
    const NAMES: [&str; 4] = ["insert", "update", "delete", "truncate"];

    /// A skipped truncate marks its table, so the connector must see it.
    pub(in crate::source) const TRUNCATES: Self = Self([false, false, false, true]);

    pub(in crate::source) fn of(it: &Publication) -> Self {
        Self([it.inserts, it.updates, it.deletes, it.truncates])
    }

    /// Those that `skipped.operations` does not name.
    pub(in crate::source) fn wanted(connector: &SourceConnector) -> Self {
        let routing = &connector.routing;
        Self([
            routing.insert_events,
            routing.update_events,
            routing.delete_events,
            routing.truncate_events,
        ])
    }

    /// Those of a new publication. The delete and the create of a key change come from an update, so it has
    /// updates, unless it could otherwise include a table without a replica identity.
    pub(in crate::source) fn for_new(connector: &SourceConnector, tables: &[Table]) -> Self {
        let Self([inserts, _, deletes, _]) = Self::wanted(connector);
        let updates = needs_identity(connector) || !tables.iter().any(Table::lacks_identity);
        Self([inserts, updates, deletes, false]).with(Self::TRUNCATES)
    }

    /// Offsets store these bits: 1 for inserts, 2 for updates, 4 for deletes and 8 for truncates.
    pub(crate) fn bits(self) -> u8 {
        (0..4).map(|at| u8::from(self.0[at]) << at).sum()
    }

    pub(crate) fn from_bits(bits: u8) -> Self {
        Self(std::array::from_fn(|at| bits & (1 << at) != 0))
    }

    pub(crate) fn is_empty(self) -> bool {
        !self.0.contains(&true)
    }

    pub(in crate::source) fn has_updates(self) -> bool {
        self.0[1]
    }

    pub(in crate::source) fn with(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] || other.0[at]))
    }

    pub(in crate::source) fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] && !other.0[at]))
    }

    pub(in crate::source) fn names(self) -> Vec<&'static str> {
        let names = Self::NAMES.into_iter().zip(self.0);
        names
            .filter_map(|(name, has)| has.then_some(name))
            .collect()
    }

    /// The value of `skipped.operations` that leaves only these.
    pub(in crate::source) fn as_skipped(self) -> String {
        let codes = ["c", "u", "d", "t"].into_iter().zip(self.0);
        let codes: Vec<_> = codes.filter(|it| !it.1).map(|it| it.0).collect();
        codes.join(",")
    }

    pub(in crate::source) fn option(self) -> String {
        format!("publish = '{}'", self.names().join(", "))
    }

    /// The statement that gives the `publication` exactly these operations.
    pub(in crate::source) fn step(self, publication: &Publication) -> Step {
        let name = identifier(&publication.name);
        Step::sql(
            "Publish them as the publication's owner",
            format!("ALTER PUBLICATION {name} SET ({})", self.option()),
        )
    }
}

/// Whether the wanted operations can be added to the `publication` whatever replica identities its tables have.
pub(in crate::source) fn widening_is_harmless(
    connector: &SourceConnector,
    publication: &Publication,
) -> bool {
    publication.needs_identity || !needs_identity(connector)
}

/// The step that adds the wanted inserts, updates or deletes to a `publication` that lacks some. If that could make
/// Postgres reject the application's writes, the step is `walpost check`, which examines all published tables.
pub(in crate::source) fn widening_step(
    connector: &SourceConnector,
    publication: &Publication,
) -> Option<Step> {
    let kept = Operations::of(publication).with(Operations::TRUNCATES);
    let wanted = Operations::wanted(connector);
    if wanted.without(kept).is_empty() || publication.name.is_empty() {
        None
    } else if widening_is_harmless(connector, publication) {
        Some(kept.with(wanted).step(publication))
    } else {
        Some(Step::walpost("Show how to publish them", &["check"]))
    }
}

/// Whether the connector wants updates or deletes, for which a table needs a replica identity.
pub(in crate::source) fn needs_identity(connector: &SourceConnector) -> bool {
    connector.routing.update_events || connector.routing.delete_events
}

/// Whether a new publication must leave the table out, so that its updates and deletes keep working.
pub(in crate::source) fn is_left_out(connector: &SourceConnector, table: &Table) -> bool {
    connector.change_events.is_some() && needs_identity(connector) && table.lacks_identity()
}

/// The tables that the publication is to name. It must not name a root without a key, because Postgres would
/// reject the updates and deletes of each new partition. Nor must it name the root of partitions with column
/// lists or row filters, which a new partition would lack. A root that it has already stays.
pub(in crate::source) fn members(
    connector: &SourceConnector,
    publication: Option<&Publication>,
    tables: Vec<Table>,
) -> Vec<Table> {
    let is_restricted = |root: &Table| {
        let publication = publication.filter(|it| !it.via_root && !it.selects(root));
        publication.is_some_and(|it| {
            let mut leaves = root.leaves();
            leaves.any(|leaf| it.has_column_list(leaf) || it.has_row_filter(leaf))
        })
    };
    let split = |table: Table| {
        if connector.change_events.is_some() && table.partitioned && is_restricted(&table) {
            selected_partitions(connector, &table)
        } else {
            vec![table]
        }
    };
    let tables = tables.into_iter().flat_map(split).collect();
    by_partition(connector, tables, |root| match publication {
        Some(it) => it.needs_identity && !it.via_root && !it.selects(root),
        None => needs_identity(connector) && !connector.publication.via_partition_root,
    })
}

/// Replaces each root for which `applies` with its selected partitions, if only those have replica identities.
pub(in crate::source) fn by_partition(
    connector: &SourceConnector,
    tables: Vec<Table>,
    applies: impl Fn(&Table) -> bool,
) -> Vec<Table> {
    let split = |table: Table| {
        let is_keyless = table.parts_without_identity(false).next();
        let is_keyless = is_keyless.is_some_and(|it| it.partitioned && it.oid == table.oid);
        if connector.change_events.is_none() || !is_keyless || !applies(&table) {
            return vec![table];
        }
        let leaves = selected_partitions(connector, &table);
        if leaves.iter().all(Table::lacks_identity) {
            vec![table]
        } else {
            leaves
        }
    };
    tables.into_iter().flat_map(split).collect()
}

fn selected_partitions(connector: &SourceConnector, root: &Table) -> Vec<Table> {
    let leaves = root.selected_senders(&connector.tables, false).into_iter();
    let leaves = leaves.filter(|leaf| !leaf.is_unpublishable);
    leaves.map(|leaf| root.described_partition(leaf)).collect()
}

pub(in crate::source) fn selects_every_table(connector: &SourceConnector) -> bool {
    connector.change_events.is_some()
        && !connector.tables.has_lists()
        && connector.publication.autocreate == Autocreate::AllTables
}

/// Whether walpost has created the publication in place of one `FOR ALL TABLES`.
pub(in crate::source) fn replaces_all_tables(publication: &Publication) -> bool {
    matches!(publication.comment.as_deref(), Some(EVERY_TABLE | SHARED))
}

/// Whether every table of the database belongs into the publication.
pub(in crate::source) fn takes_every_table(
    connector: &SourceConnector,
    publication: &Publication,
) -> bool {
    selects_every_table(connector) && replaces_all_tables(publication)
}

/// The statement after which a new publication [replaces one for all tables](replaces_all_tables), if it should.
pub(in crate::source) fn comment_statement(connector: &SourceConnector) -> Option<String> {
    let settings = &connector.publication;
    let comment = if selects_every_table(connector) {
        EVERY_TABLE
    } else if connector.waits_for_table && settings.autocreate == Autocreate::AllTables {
        SHARED
    } else {
        return None;
    };
    let name = identifier(&settings.name);
    Some(format!(
        "COMMENT ON PUBLICATION {name} IS {}",
        literal(comment)
    ))
}
