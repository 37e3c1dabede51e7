//! What an act's connector file and publication hide.

use super::event::Columns;
use super::tables::{ACCOUNTS, EXCLUDED, EXTRA, LEDGER, MASKED, TABLES, Table};
use crate::support::Connector;

/// The row filter of `accounts` passes the ids above this.
pub(super) const LAST_HIDDEN_ID: i64 = -100;

/// Tables whose names begin with this are never selected.
pub(super) const STAGING: &str = "staging";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Publication {
    /// By walpost.
    Created,
    /// With a row filter on `accounts`, a column list on `ledger`, and one of them on `contracts`.
    Restricted,
    AllTables,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Hiding {
    pub(super) publication: Publication,
    via_partition_root: bool,
    /// Unlike the include list, it selects detached partitions, and with `warns` replaced tables. No rule matches them.
    has_exclude_list: bool,
    /// Otherwise the file sets no strategy, and has decided on the names of all migrations, so nothing may stop it.
    warns: bool,
    pub(super) masked_type: &'static str,
    /// The column list or row filter of `contracts`.
    contracts: &'static str,
}

impl Hiding {
    /// Consecutive acts have different publications, so that a short run has all of them.
    pub(super) fn draw(rng: &mut fastrand::Rng, act: u64) -> Self {
        Self {
            publication: match act % 3 {
                0 => Publication::Restricted,
                1 => Publication::AllTables,
                _ => Publication::Created,
            },
            via_partition_root: rng.bool(),
            has_exclude_list: rng.bool(),
            masked_type: ["citext", "text", "varchar(40)"][rng.usize(..3)],
            contracts: ["(id)", "where (id > 0)"][rng.usize(..2)],
            warns: rng.u8(..3) == 0,
        }
    }

    pub(super) fn is_restricted(self) -> bool {
        self.publication == Publication::Restricted
    }

    /// The column list or row filter that follows the table's name in the publication.
    pub(super) fn restriction(self, table: Table) -> String {
        if self.is_restricted() && table == ACCOUNTS {
            format!("where (id > {LAST_HIDDEN_ID})")
        } else if self.is_restricted() && table == LEDGER {
            format!("(id, n, version, amount, state, note, body, {MASKED})")
        } else {
            String::new()
        }
    }

    /// Creates the publication, unless walpost does.
    pub(super) fn create_publication(self, name: &str) -> String {
        let with = format!(
            "with (publish_via_partition_root = {})",
            self.via_partition_root
        );
        let members = TABLES.map(|it| format!("{} {}", it.first_name(), self.restriction(it)));
        match self.publication {
            Publication::Created => String::new(),
            Publication::AllTables => format!("create publication {name} for all tables {with};"),
            Publication::Restricted => format!(
                "create publication {name} for table signals, contracts {}, {} {with};",
                self.contracts,
                members.join(", ")
            ),
        }
    }

    pub(super) fn configure(self, connector: Connector) -> Connector {
        // Only its column list hides the column of `ledger`.
        let has_exclusion = |table: &Table| !(self.is_restricted() && *table == LEDGER);
        let paths = |tables: &[Table], column: &str| {
            let paths = tables.iter().map(|it| it.name_pattern() + column);
            Vec::from_iter(paths).join(",")
        };
        let excluding = Vec::from_iter(TABLES.into_iter().filter(has_exclusion));
        let mode = match self.publication {
            Publication::AllTables => "disabled",
            Publication::Created | Publication::Restricted => "filtered",
        };
        let connector = connector
            .set("publication.autocreate.mode", mode)
            .set(
                "publish.via.partition.root",
                &self.via_partition_root.to_string(),
            )
            .set(
                "column.exclude.list",
                &paths(&excluding, &format!(".{EXCLUDED}")),
            )
            .set(
                "column.mask.with.3.chars",
                &paths(&TABLES, &format!(".{MASKED}")),
            );
        let connector = if self.warns {
            connector.set("column.rule.mismatch.strategy", "warn")
        } else {
            let added = format!(".*[.]{EXTRA}_[0-9]+");
            connector.set("column.rule.mismatch.accept.list", &added)
        };
        if self.has_exclude_list {
            let mut unselected = format!("public.(history|signals|migrations|{STAGING}_.*)");
            if !self.warns {
                unselected += ",public.[a-z]+_old_[0-9]+";
            }
            // Staging tables and replaced ones come later, and only some modes have `migrations`.
            let connector = connector
                .without("table.include.list")
                .set("column.rule.absent.list", &unselected);
            return connector.set("table.exclude.list", &unselected);
        }
        let mut selected = paths(&TABLES, "");
        if self.is_restricted() {
            selected.insert_str(0, "public.contracts,");
        }
        connector.set("table.include.list", &selected)
    }

    /// What consumers may see of a row.
    pub(super) fn visible(self, table: Table, mut row: Columns) -> Option<Columns> {
        let has_filter = self.is_restricted() && table == ACCOUNTS;
        if has_filter && row["id"].as_i64().unwrap() <= LAST_HIDDEN_ID {
            return None;
        }
        row.remove(EXCLUDED);
        row[MASKED] = "***".into();
        Some(row)
    }
}
