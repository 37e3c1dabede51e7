//! `--where`: the rows that belong to the connector.

use crate::common::error::Failure;
use crate::kafka::murmur2;
use crate::postgres::Session;
use crate::source::{Catalog, OutboxTable};

const ROW_FILTERS_SINCE: u32 = 150_000;

#[derive(Debug, Clone)]
pub(in crate::cli::commands::init) struct Filter {
    /// The condition, in parentheses.
    pub(super) sql: String,
    /// A hash of the table and the condition, for the names of the connector and its objects.
    pub(in crate::cli::commands::init) tag: String,
    plan: Vec<String>,
}

/// How Postgres understands a condition, whatever its spelling. Inside CASE, text that is more than one
/// expression, such as `a) OR (b`, is a syntax error. Without a scan, statistics do not change the plan.
async fn plan(session: &Session, table: &str, condition: &str) -> Result<Vec<String>, Failure> {
    let sql = format!(
        "EXPLAIN (VERBOSE, COSTS OFF) SELECT CASE WHEN {condition} THEN 1 END FROM ONLY {table} \
         WHERE false"
    );
    let rows = session.rows("evaluate --where", &sql).await?;
    let lines = rows.iter().filter_map(|row| row.get(0));
    let output = lines.filter(|line| !line.starts_with("Query Identifier"));
    Ok(output.map(str::to_owned).collect())
}

fn tag(table: &str, plan: &[String]) -> String {
    let hash = murmur2(format!("{table} {}", plan.join("\n")).as_bytes());
    format!("{hash:08x}")
}

impl Filter {
    /// `table` is its name in SQL.
    pub(super) async fn new(session: &Session, table: &str, text: &str) -> Result<Self, Failure> {
        if session.version().await? < ROW_FILTERS_SINCE {
            return Err(Failure::config(
                "--where needs Postgres 15 or later, which has row filters in publications",
            ));
        }
        let plan = plan(session, table, text).await?;
        Ok(Self {
            tag: tag(table, &plan),
            plan,
            sql: format!("({text})"),
        })
    }

    /// A publication of the table with this row filter and every column. It must publish only inserts:
    /// otherwise a filter outside of the replica identity makes updates and deletes fail.
    pub(in crate::cli::commands::init) async fn publication(
        &self,
        session: &Session,
        table: &OutboxTable,
    ) -> Result<Option<String>, Failure> {
        let Some(table) = Catalog::new(session).table_named(&table.label()).await? else {
            return Ok(None);
        };
        let mut publications = Catalog::new(session).publications(None).await?;
        publications.retain(|it| {
            let member = it.tables.get(&table.oid);
            it.inserts && !it.needs_identity && member.is_some_and(|it| it.column_list.is_none())
        });
        publications.sort_by(|a, b| a.name.cmp(&b.name));
        for publication in publications {
            let filters =
                Catalog::new(session).row_filters(&publication, std::slice::from_ref(&table));
            if let Some(condition) = filters.await?.get(&table.oid)
                && plan(session, &table.qualified(), condition).await? == self.plan
            {
                return Ok(Some(publication.name));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_has_its_released_value() {
        let plan = ["Result", "  Output: 1"].map(str::to_owned);
        assert_eq!(tag("outbox", &plan), "e2e02f4e");
    }
}
