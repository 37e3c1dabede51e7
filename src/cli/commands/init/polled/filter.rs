//! `--where`: the rows that belong to the connector.

use fancy_regex::Regex;

use super::catalog::names;
use super::marker::Marker;
use super::questions::Questions;
use crate::common::error::Failure;
use crate::kafka::murmur2;
use crate::postgres::{Session, query_table};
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
    let mut lines: Vec<String> = query_table(session, "evaluate --where", &sql)
        .await?
        .rows()?;
    lines.retain(|line| !line.starts_with("Query Identifier"));
    Ok(lines)
}

fn tag(table: &str, plan: &[String]) -> String {
    let hash = murmur2(format!("{table} {}", plan.join("\n")).as_bytes());
    format!("{hash:08x}")
}

/// Whether the condition of `plan` reads a column, whose name is quoted where SQL needs that.
fn reads(plan: &[String], column: &str) -> bool {
    // A constant keeps its quotes, a type its `::` and a function its `(`, so none equals a column's name.
    let token = Regex::new(r#"'[^']*'|(::)?(("[^"]*")+|[\w$]+)\(?"#);
    let text = plan.join("\n");
    let mut tokens = token
        .iter()
        .flat_map(|it| it.find_iter(text.as_str()))
        .flatten();
    tokens.any(|it| it.as_str() == column)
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

    /// Verification reads only the rows that meet the condition now, which a marked row may not.
    pub(super) fn warn_of_marker(&self, marker: &Marker<'_>, questions: &mut Questions<'_>) {
        let Marker::Update { set, .. } = marker else {
            return;
        };
        let columns = set.iter().map(|(column, _)| *column);
        let read = names(columns.filter(|it| reads(&self.plan, &it.sql)));
        if !read.is_empty() {
            questions.advise(format!("--where reads the sent marker ({read}), which blinds verification"), "A marked row that no longer meets the condition is never compared with Kafka. Leave the marker out of \
                 --where, because the snapshot skips sent rows anyway.");
        }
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
    fn only_a_reference_reads_a_column() {
        for (condition, column, expected) in [
            ("((state)::text = 'NEW'::text)", "state", true),
            ("(NOT outbox.sent)", "sent", true),
            (r#"("it's ""sent""" IS NULL)"#, r#""it's ""sent""""#, true),
            ("(kind = 'it''s state'::state)", "state", false),
            ("(state(order_state) > 0)", "state", false),
            (r#"("old state" > 0)"#, "state", false),
        ] {
            assert_eq!(
                reads(&[condition.to_owned()], column),
                expected,
                "{condition}"
            );
        }
    }

    #[test]
    fn the_tag_has_its_released_value() {
        let plan = ["Result", "  Output: 1"].map(str::to_owned);
        assert_eq!(tag("outbox", &plan), "e2e02f4e");
    }
}
