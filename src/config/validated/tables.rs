//! Which tables and columns, by Java's expressions.

use std::sync::Arc;

use crate::common::table::{Oid, TableName};
use crate::config::ColumnMismatch;
use crate::config::syntax::java;
use crate::config::syntax::java::RegexError;

/// A Java regular expression list, matched against whole names without regard to case.
#[derive(Debug, Clone, Default)]
pub(crate) struct NameFilter {
    /// Names to take; empty means all.
    pub(crate) include: Vec<Pattern>,
    /// Names to leave.
    pub(crate) exclude: Vec<Pattern>,
}

impl NameFilter {
    /// Whether `name` is taken.
    pub(crate) fn takes(&self, name: &str) -> bool {
        let included = self.include.iter().any(|pattern| pattern.matches(name));
        (self.include.is_empty() || included) && !self.excludes(name)
    }

    /// Whether `name` is left out by its own name.
    pub(crate) fn excludes(&self, name: &str) -> bool {
        self.exclude.iter().any(|pattern| pattern.matches(name))
    }
}

/// One anchored, case-insensitive expression.
#[derive(Debug, Clone)]
pub(crate) struct Pattern {
    text: Arc<str>,
    /// The start of every matching name, in lower case. It rules out most entries of a long list cheaply.
    prefix: Arc<str>,
    regex: Arc<fancy_regex::Regex>,
}

impl Pattern {
    /// Compiles `text`, as Debezium does for its include and exclude lists.
    ///
    /// # Errors
    /// The expression is not valid.
    pub(crate) fn new(text: &str) -> Result<Self, RegexError> {
        Ok(Self {
            text: text.into(),
            regex: Arc::new(java::whole_ignoring_case(text)?),
            prefix: java::literal_prefix(text)?.to_ascii_lowercase().into(),
        })
    }

    /// The expression as written.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the whole of `name` matches. An expression that runs out of its backtracking budget
    /// does not match.
    pub(crate) fn matches(&self, name: &str) -> bool {
        self.may_match(name) && self.regex.is_match(name).unwrap_or(false)
    }

    // Each of these takes the `schema.table` names by which rules match one table.

    pub(crate) fn matches_column(&self, tables: &[String], column: &str) -> bool {
        let mut paths = tables.iter().map(|table| format!("{table}.{column}"));
        paths.any(|path| self.matches(&path))
    }

    /// Whether it matches `column` by its name, and not by a wildcard.
    pub(crate) fn spells_column(&self, tables: &[String], column: &str) -> bool {
        let mut tables = tables.iter();
        tables.any(|table| self.spells(&format!("{table}."), column, ""))
    }

    pub(crate) fn spells_table_and_column(&self, tables: &[String], column: &str) -> bool {
        tables.iter().any(|table| {
            self.spells(&format!("{table}."), column, "")
                && self.spells("", table, &format!(".{column}"))
        })
    }

    pub(crate) fn spells_table(&self, tables: &[String]) -> bool {
        tables.iter().any(|table| self.spells("", table, ""))
    }

    /// Whether it matches `name` between `before` and `after`, but no longer name in its place.
    fn spells(&self, before: &str, name: &str, after: &str) -> bool {
        let matches = |name: &str| self.matches(&format!("{before}{name}{after}"));
        matches(name)
            && !matches(&format!("x{name}"))
            && !matches(&format!("{name}x"))
            && !matches(&format!("{name}0"))
    }

    /// Compares only ASCII, because other letters, such as the Kelvin sign, can match an ASCII letter.
    fn may_match(&self, name: &str) -> bool {
        let ascii = name.bytes().take_while(u8::is_ascii);
        let mut pairs = ascii.zip(self.prefix.bytes());
        pairs.all(|(found, wanted)| found.to_ascii_lowercase() == wanted)
    }
}

/// Which tables are outbox tables: `schema.*.list` on schema names, `table.*.list` on
/// `schema.table`.
#[derive(Debug, Clone, Default)]
pub(crate) struct TableFilter {
    /// `schema.include.list` and `schema.exclude.list`.
    pub(crate) schemas: NameFilter,
    /// `table.include.list` and `table.exclude.list`.
    pub(crate) tables: NameFilter,
    /// `include.partitions`: a partition is ours when its root is.
    pub(crate) partitions: bool,
    /// `publish.via.partition.root` for change events: a partition is left out with its root.
    pub(crate) follows_roots: bool,
    /// Tables of ours that have another name by now than the file says.
    pub(crate) renamed: Vec<Renamed>,
}

/// A table that the file still has under its former name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Renamed {
    /// Its oid.
    pub(crate) oid: Oid,
    /// What the file calls it.
    pub(crate) before: TableName,
    /// Its name in the catalog.
    pub(crate) now: TableName,
}

impl TableFilter {
    /// Whether the table is one of ours.
    pub(crate) fn takes(&self, name: &TableName) -> bool {
        self.renamed(name).is_some() || self.names(name)
    }

    /// Whether the file's lists take this name. As in Debezium, they never take PostGIS's own table. Nor do they
    /// take the work tables of pg_repack.
    pub(crate) fn names(&self, name: &TableName) -> bool {
        !name.table.eq_ignore_ascii_case("spatial_ref_sys")
            && !Self::is_repack_table(name)
            && self.schemas.takes(&name.schema)
            && self.tables.takes(&name.to_string())
    }

    /// Whether this is `repack.log_OID` or `repack.table_OID`, into which pg_repack copies whole rows of another table
    /// without its column rules. Only the name can show that, because the stream may read their changes after the drop.
    pub(crate) fn is_repack_table(name: &TableName) -> bool {
        let Some(("log" | "table", oid)) = name.table.split_once('_') else {
            return false;
        };
        name.schema == "repack" && !oid.is_empty() && oid.bytes().all(|it| it.is_ascii_digit())
    }

    /// Whether a list says by this name that the table is not one of ours.
    pub(crate) fn excludes(&self, name: &TableName) -> bool {
        self.schemas.excludes(&name.schema) || self.tables.excludes(&name.to_string())
    }

    /// Whether the lists leave out the partitions of this table with it, although a wildcard matches their names. A
    /// file with an include list cannot have an exclude list, so an exception from a wildcard counts as an exclusion.
    pub(crate) fn excludes_partitions_of(&self, root: &TableName) -> bool {
        if !self.follows_roots || self.takes(root) {
            return false;
        }
        let is_exception = self.tables.include.iter().any(|entry| {
            entry.matches(&format!("{}.x{}", root.schema, root.table))
                && entry.matches(&format!("{root}x"))
        });
        is_exception || self.excludes(root)
    }

    /// The name under which the rest of the file knows the table: rules for columns, transforms.
    pub(crate) fn known_as<'a>(&'a self, name: &'a TableName) -> &'a TableName {
        self.renamed(name).map_or(name, |renamed| &renamed.before)
    }

    fn renamed(&self, name: &TableName) -> Option<&Renamed> {
        self.renamed.iter().find(|renamed| renamed.now == *name)
    }

    /// Whether a partition of a table that is ours is ours as well, which it is not if a list
    /// excludes it by its own name.
    pub(crate) fn takes_leaf(&self, partition: &TableName) -> bool {
        self.takes_child(partition) || self.takes(partition)
    }

    /// Whether a table that inherits from an outbox table is one as well.
    pub(crate) fn takes_child(&self, child: &TableName) -> bool {
        self.partitions && !self.excludes(child)
    }

    /// Whether any list is set. A connector for logical messages needs none.
    pub(crate) fn has_lists(&self) -> bool {
        [&self.schemas, &self.tables]
            .iter()
            .any(|names| !names.include.is_empty() || !names.exclude.is_empty())
    }
}

/// `column.*` rules, on `schema.table.column`.
#[derive(Debug, Clone, Default)]
pub(crate) struct ColumnRules {
    /// `column.include.list` and `column.exclude.list`.
    pub(crate) filter: NameFilter,
    /// `column.mask.with.N.chars`: length and columns.
    pub(crate) mask: Vec<(usize, Vec<Pattern>)>,
    /// `column.truncate.to.N.chars`: length and columns.
    pub(crate) truncate: Vec<(usize, Vec<Pattern>)>,
    /// `column.propagate.source.type`: columns whose schema carries `__debezium.source.column.*`.
    pub(crate) propagate_source_type: Vec<Pattern>,
    /// `column.rule.*`, which also applies to the transforms that hide columns.
    pub(crate) mismatch: ColumnMismatch,
}

impl ColumnRules {
    /// Whether any rule leaves out, masks or truncates columns.
    pub(crate) fn can_hide(&self) -> bool {
        let has_list = !self.filter.include.is_empty() || !self.filter.exclude.is_empty();
        has_list || !self.mask.is_empty() || !self.truncate.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_rules_out_no_matching_name() {
        for (text, prefix, name) in [
            (r"Shop1\..*", "shop1.", "sHOP1.orders"),
            ("shop.orders", "shop", "shop_orders"),
            ("abc?d", "ab", "abd"),
            ("abc{0}d", "ab", "abd"),
            ("ab|cd", "", "cd"),
            ("a(b|c)d", "a", "acd"),
            (r"\Qa.b\E*c", "a.", "a.c"),
            ("(?!ab)cd", "", "cd"),
            ("aäb", "a", "AÄB"),
            ("akb", "akb", "a\u{212A}b"),
            ("a\u{212A}b", "a", "akb"),
        ] {
            let pattern = Pattern::new(text).unwrap();
            assert_eq!(&*pattern.prefix, prefix, "{text}");
            assert!(pattern.matches(name), "{text}");
            assert_eq!(pattern.may_match("other"), prefix.is_empty(), "{text}");
        }
    }
}
