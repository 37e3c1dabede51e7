//! The manual's read models, whose SQL is read from its pages and files.

use serde_json::Value;

use crate::support::manual::{code_blocks, create_table, read};

pub(super) const GUIDE: &str = "docs/sink.md";
pub(super) const REFERENCE: &str = "docs/sink-reference.md";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Model {
    /// The tutorial's last state of each order.
    Orders,
    OrdersWithDeletes,
    /// A function with a branch for each event type.
    TypedOrders,
    /// A sum for each loan, under `apply.versions=delta`.
    Loans,
    /// The copy of a table, from its change events.
    Customers,
}

impl Model {
    pub(super) const ALL: [Self; 5] = [
        Self::Orders,
        Self::OrdersWithDeletes,
        Self::TypedOrders,
        Self::Loans,
        Self::Customers,
    ];

    /// The table, its key column, and the column that the events change.
    pub(super) fn names(self) -> [&'static str; 3] {
        match self {
            Self::Loans => ["loan_days", "loan_id", "days"],
            Self::Customers => ["customers_copy", "id", "email"],
            _ => ["order_view", "id", "state"],
        }
    }

    pub(super) fn sql(self) -> ModelSql {
        let mut sql = ModelSql::default();
        let mut page = GUIDE;
        match self {
            Self::Orders => {
                let [_, file, ..] = code_blocks::<5>(GUIDE, "Build a read model");
                sql.statement = statement_of(&file);
            }
            Self::OrdersWithDeletes => {
                [sql.statement] = code_blocks::<1>(GUIDE, "Delete a row on a tombstone");
            }
            Self::TypedOrders => {
                [sql.functions, sql.statement] =
                    code_blocks::<2>(GUIDE, "Handle several event types");
            }
            Self::Loans => {
                sql.statement = statement_of(&read("connector-configs/read-model-delta.json"));
            }
            Self::Customers => {
                page = REFERENCE;
                [_, _, sql.functions, sql.statement] =
                    code_blocks::<4>(REFERENCE, "Copy a table from change events");
            }
        }
        let [table, ..] = self.names();
        sql.table = create_table(page, table);
        sql
    }
}

#[derive(Default)]
pub(super) struct ModelSql {
    pub(super) table: String,
    pub(super) functions: String,
    pub(super) statement: String,
}

fn statement_of(connector_file: &str) -> String {
    let connector: Value = serde_json::from_str(connector_file).unwrap();
    connector["config"]["apply.statement"]
        .as_str()
        .unwrap()
        .to_owned()
}
