//! Finds the entries that match nothing, and the name that each may stand for.

use std::collections::{HashMap, HashSet};

use super::NEW_NAME;
use crate::common::error::Failure;
use crate::config::{Matching, NamedEntry, NamedObject, Pattern, SourceConnector, TableFilter};
use crate::source::catalog::{Catalog, CatalogNames};

/// How many entries get the nearest name, whose search may compare an entry with every column.
const WITH_NEAREST: usize = 50;

/// Returns a warning for each of the wanted entries that matches nothing in the database.
pub(crate) async fn unmatched_entries(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    is_wanted: impl Fn(&NamedEntry) -> bool,
) -> Result<Vec<String>, Failure> {
    let entries = checked_entries(connector, is_wanted);
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let with_columns = entries
        .iter()
        .any(|it| !matches!(it.object, NamedObject::Schema | NamedObject::Table));
    let names = catalog.names(with_columns).await?;
    Ok(warnings(&entries, &connector.tables, names))
}

/// The wanted entries, without those that the file declares to be meant for a former or a future name.
pub(super) fn checked_entries(
    connector: &SourceConnector,
    is_wanted: impl Fn(&NamedEntry) -> bool,
) -> Vec<&NamedEntry> {
    let mismatch = &connector.routing.columns.mismatch;
    let entries = connector.named.iter().filter(|it| is_wanted(it));
    entries
        .filter(|it| !mismatch.may_be_absent(&it.text))
        .collect()
}

pub(super) fn without_match<'e>(
    mut entries: Vec<&'e NamedEntry>,
    filter: &TableFilter,
    catalog: CatalogNames,
) -> Vec<&'e NamedEntry> {
    let catalog = with_former_names(filter, catalog);
    let mut by_object = HashMap::new();
    entries.retain(|entry| {
        let candidates = by_object.entry(entry.object);
        let candidates =
            candidates.or_insert_with(|| Candidates::new(entry.object, filter, &catalog));
        !candidates.has_match(entry)
    });
    entries
}

/// The file's rules still apply to a renamed outbox under its former name.
fn with_former_names(filter: &TableFilter, mut catalog: CatalogNames) -> CatalogNames {
    for renamed in &filter.renamed {
        let table = catalog.tables.iter().find(|it| it.0 == renamed.now);
        let former = table.map(|(_, columns)| (renamed.before.clone(), columns.clone()));
        catalog.tables.extend(former);
    }
    catalog
}

pub(super) fn warnings(
    entries: &[&NamedEntry],
    filter: &TableFilter,
    catalog: CatalogNames,
) -> Vec<String> {
    let catalog = with_former_names(filter, catalog);
    let mut by_object = HashMap::new();
    let mut warnings = Vec::new();
    for entry in entries {
        let candidates = by_object
            .entry(entry.object)
            .or_insert_with(|| Candidates::new(entry.object, filter, &catalog));
        // A connector for logical messages has no table, and names their members instead.
        let has_no_outbox =
            entry.object == NamedObject::OutboxColumn && candidates.names.is_empty();
        if has_no_outbox || candidates.has_match(entry) {
            continue;
        }
        let what = match entry.object {
            NamedObject::Schema => "no schema",
            NamedObject::Table => "no table (as schema.table)",
            NamedObject::Column | NamedObject::ColumnOrTable => {
                "no column (as schema.table.column)"
            }
            NamedObject::OutboxColumn | NamedObject::Field => "no column of a selected table",
        };
        let mut text = format!("\"{}\" in {} matches {what}", entry.text, entry.property);
        if candidates.lacks_backslashes(entry) {
            text.push_str(
                "; the list has regular expressions, so special characters such as $, + and ( need a backslash",
            );
        } else if warnings.len() < WITH_NEAREST
            && let Some(name) = candidates.nearest(entry)
        {
            text.push_str(&format!("; the nearest name is {name}"));
        }
        warnings.push(text);
    }
    warnings
}

/// The names of one kind of object.
struct Candidates {
    names: Vec<String>,
    lower_case: HashSet<String>,
    /// A new name in each schema. An entry for a whole schema is no typo while that schema is empty.
    future: Vec<String>,
}

impl Candidates {
    fn new(object: NamedObject, filter: &TableFilter, catalog: &CatalogNames) -> Self {
        let tables = catalog.tables.iter();
        let in_each_schema = |name: &str| {
            let schemas = catalog.schemas.iter();
            Vec::from_iter(schemas.map(|schema| format!("{schema}.{name}")))
        };
        let (names, future) = match object {
            NamedObject::Schema => (catalog.schemas.clone(), Vec::new()),
            NamedObject::Table => {
                let labels = tables.map(|((schema, table), _)| format!("{schema}.{table}"));
                (labels.collect(), in_each_schema(NEW_NAME))
            }
            NamedObject::Column => (
                catalog.column_paths().collect(),
                in_each_schema(&format!("{NEW_NAME}.{NEW_NAME}")),
            ),
            NamedObject::ColumnOrTable => {
                let labels = tables.map(|((schema, table), _)| format!("{schema}.{table}"));
                let future = in_each_schema(&format!("{NEW_NAME}.{NEW_NAME}"));
                (catalog.column_paths().chain(labels).collect(), future)
            }
            NamedObject::OutboxColumn | NamedObject::Field => {
                let selected = tables.filter(|((schema, table), _)| filter.takes(schema, table));
                let columns = selected.flat_map(|(_, columns)| columns.iter().cloned());
                (columns.collect(), Vec::new())
            }
        };
        Self {
            lower_case: names.iter().map(|it| it.to_ascii_lowercase()).collect(),
            names,
            future,
        }
    }

    fn has_match(&self, entry: &NamedEntry) -> bool {
        match entry.matching {
            Matching::Exact => self.names.contains(&entry.text),
            Matching::IgnoringCase => self.lower_case.contains(&entry.text.to_ascii_lowercase()),
            // Most entries of a long list spell out a name, and need neither compiling nor a search.
            Matching::Expression if self.has_plain_name(&entry.text) => true,
            Matching::Expression => Pattern::new(&entry.text).is_ok_and(|pattern| {
                let mut names = self.future.iter().chain(&self.names);
                names.any(|name| pattern.matches(name))
            }),
        }
    }

    /// Whether an entry without a match is an expression that spells out an existing name.
    fn lacks_backslashes(&self, entry: &NamedEntry) -> bool {
        let name = entry.text.replace(r"\.", ".").to_ascii_lowercase();
        matches!(entry.matching, Matching::Expression) && self.lower_case.contains(&name)
    }

    fn has_plain_name(&self, expression: &str) -> bool {
        let name = expression.replace(r"\.", ".").to_ascii_lowercase();
        let is_plain = |it: char| it.is_alphanumeric() || "_-.".contains(it);
        name.chars().all(is_plain) && self.lower_case.contains(&name)
    }

    /// Prefers a name that differs only in its schema, then one of the same schema or table, and of those the
    /// one with the fewest edits.
    fn nearest(&self, entry: &NamedEntry) -> Option<&str> {
        let typed = entry.text.replace(['\\', '"', '^', '$'], "").to_lowercase();
        let pattern = Pattern::new(&entry.text).ok();
        let lacks_start = |name: &str| {
            let mut ends = name.match_indices('.').map(|(at, _)| &name[at + 1..]);
            ends.any(|end| pattern.as_ref().is_some_and(|it| it.matches(end)))
        };
        let has_other_start = |name: &str| {
            let name = name.to_lowercase();
            let rest = after_schema(&typed);
            !rest.is_empty() && (rest == name || rest == after_schema(&name))
        };
        let is_sibling = |name: &str| parent(name).eq_ignore_ascii_case(parent(&typed));
        let is_same = |name: &str| name.to_lowercase() == typed;
        let preferences: [&dyn Fn(&str) -> bool; 5] = [
            &is_same,
            &lacks_start,
            &has_other_start,
            &is_sibling,
            &|_| true,
        ];
        preferences.into_iter().find_map(|is_preferred| {
            let names = self.names.iter().map(String::as_str);
            names
                .filter(|name| is_preferred(name))
                .min_by_key(|name| strsim::osa_distance(&typed, &name.to_lowercase()))
        })
    }
}

fn after_schema(name: &str) -> &str {
    name.split_once('.').map_or("", |(_, rest)| rest)
}

fn parent(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(parent, _)| parent)
}
