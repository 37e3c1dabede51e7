//! Which statements of a snapshot are sorted, and which of them together.
//!
//! A key's events may be spread over the partitions and children of an outbox, so one statement reads all of those
//! that have the same columns. Separate outbox tables are read one after the other.
//!
//! If a sorted statement fails before its first row, and the sort may be the cause, the snapshot falls back to the
//! plain statements.

use std::collections::{HashMap, VecDeque};

use super::order::SnapshotOrder;
use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::postgres::{Session, identifier};
use crate::source::catalog::Table;
use crate::source::{RouteTable, RowColumns, TableRouting};

/// Postgres parses a `UNION` recursively, so its stack limits the number of parts.
const MAX_PARTS: usize = 1_000;

/// The words with which a statement chooses its own order, or reads more than the rows of one table.
const UNSORTABLE: &str =
    "order limit offset fetch distinct group having union intersect except for ;";

/// A statement that replaces those of the next `tables` tables in the snapshot's queue.
pub(super) struct SortedRead {
    pub(super) sql: String,
    pub(super) tables: usize,
}

type Statements = Vec<(Table, String)>;

/// The statements of one group can be united.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Group {
    /// The OID of a partition's root.
    root: Option<Oid>,
    /// The name of any other table. A child has that of its parent.
    name: Option<TableName>,
    select_list: String,
    has_row_security: bool,
}

/// Moves the tables that are read together next to each other. Returns their statement by the first table's OID.
pub(super) async fn plan(
    session: &Session,
    connector: &SourceConnector,
    route_table: RouteTable,
    queue: &mut VecDeque<(Table, String)>,
) -> Result<HashMap<Oid, SortedRead>, Failure> {
    let mut groups: Vec<(Option<RowColumns>, Statements)> = Vec::new();
    let mut positions: HashMap<Group, usize> = HashMap::new();
    for (table, sql) in std::mem::take(queue) {
        let columns = order_columns(connector, route_table, &table, &sql);
        let mut position = groups.len();
        // A snapshot with change events checks and postpones one table at a time.
        if columns.is_some() && connector.change_events.is_none() {
            let group = Group::of(&table, &sql);
            match positions.get(&group) {
                Some(&known) if groups[known].0 == columns && groups[known].1.len() < MAX_PARTS => {
                    position = known;
                }
                _ => {
                    positions.insert(group, position);
                }
            }
        }
        if position == groups.len() {
            groups.push((columns, Vec::new()));
        }
        groups[position].1.push((table, sql));
    }
    let mut reads = HashMap::new();
    for (columns, statements) in groups {
        if let Some(columns) = columns {
            let tables: Vec<&Table> = statements.iter().map(|(table, _)| table).collect();
            let parts: Vec<&str> = statements
                .iter()
                .map(|(_, sql)| &sql["SELECT".len()..])
                .collect();
            let order = SnapshotOrder::read(session, &tables, columns).await?;
            let read = SortedRead {
                sql: order.sorted(&parts),
                tables: tables.len(),
            };
            reads.insert(tables[0].oid, read);
        }
        queue.extend(statements);
    }
    Ok(reads)
}

impl Group {
    fn of(table: &Table, sql: &str) -> Self {
        let select_list = sql.split_once(" FROM ONLY ").map_or(sql, |(list, _)| list);
        Self {
            root: table.ancestors.last().copied(),
            name: table.ancestors.is_empty().then(|| table.name.clone()),
            select_list: select_list.to_owned(),
            has_row_security: table.row_security,
        }
    }
}

/// The columns that order the rows of `sql`; `None` if those are no outbox events, or cannot be sorted.
fn order_columns(
    connector: &SourceConnector,
    route_table: RouteTable,
    table: &Table,
    sql: &str,
) -> Option<RowColumns> {
    let TableRouting::Routed(router) = route_table(connector, &table.name) else {
        return None;
    };
    if !is_sortable(sql) {
        return None;
    }
    let readable: Vec<(&str, Oid)> = table
        .columns
        .iter()
        .filter(|column| table.may_select || sql.contains(&identifier(&column.name)))
        .map(|column| (column.name.as_str(), column.type_oid))
        .collect();
    Some(RowColumns::find(
        &readable,
        router.options,
        &connector.recovery,
    ))
}

/// Whether `sql` has the form `SELECT ... FROM [ONLY] table [[AS] alias] [WHERE ...]`.
fn is_sortable(sql: &str) -> bool {
    let outline = outline(sql);
    let words: Vec<&str> = outline.split_whitespace().collect();
    let source: Vec<&str> = words
        .iter()
        .copied()
        .skip_while(|word| *word != "from")
        .take_while(|word| *word != "where")
        .filter(|word| !matches!(*word, "from" | "only" | "as"))
        .collect();
    outline.starts_with("select ")
        && matches!(source.len(), 1 | 2)
        && !source.contains(&"(")
        && !source.contains(&",")
        && !UNSORTABLE.split(' ').any(|word| words.contains(&word))
}

/// `sql` in lower case, without line comments and the contents of quotes and parentheses, and with spaces around its punctuation.
fn outline(sql: &str) -> String {
    let mut outline = String::new();
    let mut quote = None;
    let mut depth = 0;
    let mut characters = sql.chars().peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) => {
                if character == open {
                    quote = None;
                }
            }
            (None, '\'' | '"') => {
                quote = Some(character);
                outline.push('_');
            }
            (None, '-') if characters.peek() == Some(&'-') => {
                quote = Some('\n');
                outline.push(' ');
            }
            (None, '(') => {
                depth += 1;
                outline.push_str(" ( ");
            }
            (None, ')') => depth -= 1,
            (None, _) if depth > 0 => {}
            (None, ',' | ';' | '*') => outline.extend([' ', character, ' ']),
            (None, '\n' | '\r' | '\t') => outline.push(' '),
            (None, _) => outline.push(character.to_ascii_lowercase()),
        }
    }
    outline
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_query_of_one_table_without_an_order_is_sorted() {
        for sql in [
            r#"SELECT "id", "order" FROM ONLY "public"."out box" WHERE (a > 1)"#,
            "select * from outbox where aggregatetype = 'order'",
            "select * from outbox where (sent_at is null -- :) in order\n)",
            "select\n* from outbox as o where id in (select id from other order by id limit 5)",
        ] {
            assert!(is_sortable(sql), "{sql}");
        }
        for sql in [
            "select * from outbox order by id",
            "select * from outbox where true limit 5",
            "select o.* from outbox o join other on note = aggregateid",
            "select o.* from outbox o, other",
            "select * from (select * from outbox order by id) o",
            "select * from events()",
            "select 1; select * from outbox",
            "with o as (table outbox) select * from o",
            "table outbox",
        ] {
            assert!(!is_sortable(sql), "{sql}");
        }
    }
}
