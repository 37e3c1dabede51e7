//! Finds exclusions and masks that match nothing. Without an offset, they are the only trace of a rename that
//! has exposed hidden values.

use std::collections::BTreeSet;

use crate::common::error::Failure;
use crate::config::{ColumnRules, Pattern, TableFilter};
use crate::postgres::Session;

/// Views are left out, because a migration may leave one under the former name of a table.
const COLUMNS: &str = "SELECT n.nspname, c.relname, a.attname FROM pg_catalog.pg_class c \
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid \
    WHERE c.relkind IN ('r', 'p') AND a.attnum > 0 AND NOT a.attisdropped";

/// The rules that hide values, and match nothing in the database.
pub(crate) async fn unmatched_rules<'r>(
    session: &Session,
    tables: &'r TableFilter,
    rules: &'r ColumnRules,
) -> Result<Vec<&'r str>, Failure> {
    let columns = session.rows("list the columns", COLUMNS).await?;
    Ok(find(tables, rules, &columns))
}

/// Each of `columns` has the names of its schema, its table and itself.
fn find<'r>(
    tables: &'r TableFilter,
    rules: &'r ColumnRules,
    columns: &[[String; 3]],
) -> Vec<&'r str> {
    let masks = rules.mask.iter().chain(&rules.truncate);
    let masks = masks.flat_map(|(_, patterns)| patterns);
    let by_name_parts: [(usize, Vec<&Pattern>); 3] = [
        (1, tables.schemas.exclude.iter().collect()),
        (2, tables.tables.exclude.iter().collect()),
        (3, rules.filter.exclude.iter().chain(masks).collect()),
    ];
    let mut unmatched = Vec::new();
    for (parts, mut patterns) in by_name_parts {
        let names = BTreeSet::from_iter(columns.iter().map(|it| it[..parts].join(".")));
        patterns.retain(|pattern| !names.iter().any(|name| pattern.matches(name)));
        unmatched.extend(patterns.into_iter().map(Pattern::as_str));
    }
    unmatched
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_rule_needs_a_match() {
        let patterns = |text: &str| vec![Pattern::new(text).unwrap()];
        let mut tables = TableFilter::default();
        tables.schemas.exclude = patterns("s");
        tables.tables.exclude = patterns("s.t");
        let mut rules = ColumnRules::default();
        rules.filter.exclude = patterns("s.t.c");
        rules.mask.push((1, patterns(".*[.]c")));
        rules.truncate.push((1, patterns("s.t.*")));
        for (column, expected) in [
            (["s", "t", "c"], ""),
            (["s", "t", "x"], "s.t.c .*[.]c"),
            (["s", "x", "c"], "s.t s.t.c s.t.*"),
            (["x", "t", "c"], "s s.t s.t.c s.t.*"),
        ] {
            assert_eq!(
                find(&tables, &rules, &[column.map(str::to_owned)]).join(" "),
                expected
            );
        }
    }
}
