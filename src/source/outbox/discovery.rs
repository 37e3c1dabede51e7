//! Which tables of a database look like an outbox, and which of their columns is which.

use crate::common::error::Failure;
use crate::common::table::TableName;
use crate::postgres::Session;
use crate::source::Catalog;
use crate::source::catalog::Table;

/// Names of columns as people write them, in lower case and without `_`, the surest first.
const ID: &[&str] = &["id", "eventid", "messageid", "outboxid", "uuid"];
const AGGREGATE_TYPE: &[&str] = &[
    "aggregatetype",
    "aggregatename",
    "aggregate",
    "entitytype",
    "streamtype",
];
const AGGREGATE_ID: &[&str] = &["aggregateid", "entityid", "streamid", "aggregatekey"];
const PAYLOAD: &[&str] = &["payload", "eventpayload", "eventdata", "data", "body"];
const EVENT_TYPE: &[&str] = &["type", "eventtype", "eventname"];

/// The column with the first of `names` that there is, in any case and with any underscores.
fn find_column(columns: &[String], names: &[&str]) -> Option<String> {
    let plain = |column: &str| column.to_lowercase().replace('_', "");
    let named = |name: &&str| columns.iter().find(|column| plain(column) == *name);
    names.iter().find_map(named).cloned()
}

pub(super) fn event_type_column(columns: &[String]) -> Option<String> {
    find_column(columns, EVENT_TYPE)
}

/// The columns that every outbox has, under the names that a table gives them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutboxColumns {
    /// `table.field.event.id`.
    pub(crate) id: String,
    /// `route.by.field`.
    pub(crate) aggregate_type: String,
    /// `table.field.event.key`.
    pub(crate) aggregate_id: String,
    /// `table.field.event.payload`.
    pub(crate) payload: String,
    /// What has happened; the router does not need it.
    pub(crate) event_type: Option<String>,
}

impl OutboxColumns {
    /// Finds them, or says which of them is not there.
    fn find(columns: &[String]) -> Result<Self, &'static str> {
        let one = |names: &[&str], what| find_column(columns, names).ok_or(what);
        Ok(Self {
            id: one(ID, "the event's id")?,
            aggregate_type: one(AGGREGATE_TYPE, "the aggregate's type")?,
            aggregate_id: one(AGGREGATE_ID, "the aggregate's id")?,
            payload: one(PAYLOAD, "the payload")?,
            event_type: event_type_column(columns),
        })
    }
}

/// A table that looks like an outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutboxTable {
    pub(crate) name: TableName,
    /// Its columns.
    pub(crate) columns: OutboxColumns,
}

impl OutboxTable {
    fn new(table: &Table) -> Result<Self, &'static str> {
        Ok(Self {
            name: table.name.clone(),
            columns: OutboxColumns::find(&column_names(table))?,
        })
    }

    /// `schema.table`, for people.
    pub(crate) fn label(&self) -> String {
        self.name.to_string()
    }

    /// `"schema"."table"`, for the server.
    pub(crate) fn qualified(&self) -> String {
        self.name.quoted()
    }

    /// The tables that look like an outbox.
    ///
    /// # Errors
    /// The catalog cannot be read.
    pub(crate) async fn find_all(session: &Session) -> Result<Vec<Self>, Failure> {
        let payload = format!("^({})$", PAYLOAD.join("|"));
        let tables = Catalog::new(session)
            .tables_matching(None, &payload)
            .await?;
        let found = tables.iter().flat_map(Self::new);
        Ok(found.collect())
    }

    /// The table that somebody calls an outbox, as `table` or `schema.table`.
    ///
    /// # Errors
    /// There is none, or not exactly one, or it is not clear which of its columns is which.
    pub(crate) async fn named(session: &Session, wanted: &str) -> Result<Self, Failure> {
        let Some(table) = Catalog::new(session).table_named(wanted).await? else {
            return Err(Failure::config(format!(
                "this database has no table {wanted}; use schema.table, which is case-sensitive"
            )));
        };
        Self::new(&table).map_err(|missing| {
            Failure::config(format!(
                "no column of {wanted} is clearly {missing} (it has {}); write the connector file by \
                 hand and name the columns in transforms.outbox.table.field.event.id, .key and \
                 .payload and in transforms.outbox.route.by.field",
                column_names(&table).join(", ")
            ))
        })
    }
}

fn column_names(table: &Table) -> Vec<String> {
    table.columns.iter().map(|it| it.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(columns: &str) -> Result<OutboxColumns, &'static str> {
        let columns: Vec<String> = columns.split(' ').map(str::to_owned).collect();
        OutboxColumns::find(&columns)
    }

    #[test]
    fn columns_are_recognised_however_they_are_written() {
        for (columns, expected) in [
            ("id aggregatetype aggregateid type payload", 0),
            ("ID AggregateType AggregateId Type Payload", 4),
            ("event_id aggregate_type aggregate_id event_type data", 4),
            ("payload data id entity_id entity_type", 2),
        ] {
            let found = find(columns).unwrap();
            let usual = ["id", "aggregatetype", "aggregateid", "payload"];
            let named = [
                &found.id,
                &found.aggregate_type,
                &found.aggregate_id,
                &found.payload,
            ];
            let others = named
                .iter()
                .zip(usual)
                .filter(|(name, usual)| **name != usual);
            assert_eq!(others.count(), expected, "{found:?}");
        }
        assert_eq!(find("id name data"), Err("the aggregate's type"));
    }
}
