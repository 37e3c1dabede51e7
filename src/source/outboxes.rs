//! Which tables of a database look like an outbox, and which of their columns is which.

use crate::error::Failure;
use crate::postgres::{Session, literal, qualified};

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

/// The columns that every outbox has, under the names that a table gives them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxColumns {
    /// `table.field.event.id`.
    pub id: String,
    /// `route.by.field`.
    pub aggregate_type: String,
    /// `table.field.event.key`.
    pub aggregate_id: String,
    /// `table.field.event.payload`.
    pub payload: String,
    /// What has happened; the router does not need it.
    pub event_type: Option<String>,
}

impl OutboxColumns {
    /// Finds them, or says which of them is not there.
    fn find(columns: &[String]) -> Result<Self, &'static str> {
        let one = |names: &[&str], what| {
            let plain = |column: &str| column.to_lowercase().replace('_', "");
            let named = |name: &&str| columns.iter().find(|column| plain(column) == *name);
            names.iter().find_map(named).cloned().ok_or(what)
        };
        Ok(Self {
            id: one(ID, "the event's id")?,
            aggregate_type: one(AGGREGATE_TYPE, "the aggregate's type")?,
            aggregate_id: one(AGGREGATE_ID, "the aggregate's id")?,
            payload: one(PAYLOAD, "the payload")?,
            event_type: one(EVENT_TYPE, "").ok(),
        })
    }
}

/// A table that looks like an outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxTable {
    /// Its schema.
    pub schema: String,
    /// Its name.
    pub name: String,
    /// Its columns.
    pub columns: OutboxColumns,
}

impl OutboxTable {
    /// `schema.table`, for people.
    pub fn label(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// `"schema"."table"`, for the server.
    pub fn qualified(&self) -> String {
        qualified(&self.schema, &self.name)
    }
}

/// Every table that is no partition, with its columns, if one of them could hold a payload.
const TABLES: &str = "SELECT n.nspname, c.relname, json_agg(a.attname ORDER BY a.attnum) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition \
    AND n.nspname NOT IN ('pg_catalog', 'information_schema')";

impl Session {
    /// The tables that look like an outbox.
    ///
    /// # Errors
    /// The catalog cannot be read.
    pub async fn outbox_tables(&self) -> Result<Vec<OutboxTable>, Failure> {
        let names: Vec<String> = PAYLOAD.iter().map(|name| literal(name)).collect();
        let condition = format!(
            "EXISTS (SELECT FROM pg_attribute p WHERE p.attrelid = c.oid AND NOT p.attisdropped \
             AND replace(lower(p.attname), '_', '') IN ({}))",
            names.join(", ")
        );
        let tables = self.tables_with_columns(&condition).await?;
        let found = tables.into_iter().filter_map(|(schema, name, columns)| {
            let columns = OutboxColumns::find(&columns).ok()?;
            Some(OutboxTable {
                schema,
                name,
                columns,
            })
        });
        Ok(found.collect())
    }

    /// The table that somebody calls an outbox, as `table` or `schema.table`.
    ///
    /// # Errors
    /// There is none, or not exactly one, or it is not clear which of its columns is which.
    pub async fn outbox_table(&self, wanted: &str) -> Result<OutboxTable, Failure> {
        let text = literal(wanted);
        let condition = format!(
            "(n.nspname || '.' || c.relname = {text} \
             OR c.relname = {text} AND pg_table_is_visible(c.oid))"
        );
        let mut tables = self.tables_with_columns(&condition).await?;
        let Some((schema, name, columns)) = tables.pop() else {
            return Err(Failure::config(format!(
                "this database has no table {wanted}; use schema.table, which is case-sensitive"
            )));
        };
        match OutboxColumns::find(&columns) {
            Ok(columns) => Ok(OutboxTable {
                schema,
                name,
                columns,
            }),
            Err(missing) => Err(Failure::config(format!(
                "no column of {wanted} is clearly {missing} (it has {}); write the connector file by \
                 hand and name the columns in transforms.outbox.table.field.event.id, .key and \
                 .payload and in transforms.outbox.route.by.field",
                columns.join(", ")
            ))),
        }
    }

    async fn tables_with_columns(
        &self,
        condition: &str,
    ) -> Result<Vec<(String, String, Vec<String>)>, Failure> {
        const ATTEMPT: &str = "look for outbox tables";
        let sql = format!("{TABLES} AND {condition} GROUP BY 1, 2 ORDER BY 1, 2");
        let rows = self.rows(ATTEMPT, &sql).await?;
        let table = |row: &tokio_postgres::SimpleQueryRow| {
            let text = |index| row.get(index).unwrap_or_default().to_owned();
            let columns = serde_json::from_str(row.get(2).unwrap_or("[]"))
                .map_err(|error| Failure::internal(ATTEMPT).caused_by(error))?;
            Ok((text(0), text(1), columns))
        };
        rows.iter().map(table).collect()
    }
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
