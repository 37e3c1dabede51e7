//! Finds the entries that match nothing, and the name that each may stand for.

use std::collections::{HashMap, HashSet};

use super::NEW_NAME;
use crate::common::error::Failure;
use crate::config::{
    Matching, NamedEntry, NamedObject, Pattern, SourceConnector, TableFilter, with_plain_dots,
};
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

/// The wanted entries, without those that have a [test of their own](super::EntryTest) or are declared absent.
fn checked_entries(
    connector: &SourceConnector,
    is_wanted: impl Fn(&NamedEntry) -> bool,
) -> Vec<&NamedEntry> {
    let mismatch = &connector.routing.columns.mismatch;
    let entries = connector
        .named
        .iter()
        .filter(|it| !it.hides && is_wanted(it));
    entries
        .filter(|it| !mismatch.may_be_absent(&it.text))
        .collect()
}

pub(super) fn warnings(
    entries: &[&NamedEntry],
    filter: &TableFilter,
    catalog: CatalogNames,
) -> Vec<String> {
    let mut names = Matcher::new(filter, catalog);
    let mut warnings = Vec::new();
    for entry in entries {
        // A connector for logical messages has no table, and names their members instead.
        let has_no_outbox =
            entry.object == NamedObject::OutboxColumn && names.candidates(entry).names.is_empty();
        if has_no_outbox || names.has_match(entry) {
            continue;
        }
        let mut nearest = Vec::new();
        if warnings.len() < WITH_NEAREST {
            nearest = names.nearest(entry);
        }
        warnings.push(names.sentence(entry, nearest.first()));
    }
    warnings
}

/// Compares entries with the names of a database.
pub(super) struct Matcher<'f> {
    filter: &'f TableFilter,
    catalog: CatalogNames,
    by_object: HashMap<NamedObject, Candidates>,
}

impl<'f> Matcher<'f> {
    pub(super) fn new(filter: &'f TableFilter, mut catalog: CatalogNames) -> Self {
        // The file's rules still apply to a renamed outbox under its former name.
        for renamed in &filter.renamed {
            let table = catalog.tables.iter().find(|table| table.0 == renamed.now);
            let former = table.map(|(_, columns)| (renamed.before.clone(), columns.clone()));
            catalog.tables.extend(former);
        }
        Self {
            filter,
            catalog,
            by_object: HashMap::new(),
        }
    }

    fn candidates(&mut self, entry: &NamedEntry) -> &Candidates {
        self.by_object
            .entry(entry.object)
            .or_insert_with(|| Candidates::new(entry.object, self.filter, &self.catalog))
    }

    pub(super) fn has_match(&mut self, entry: &NamedEntry) -> bool {
        self.candidates(entry).has_match(entry)
    }

    /// The names that are nearest to an entry without a match. There are none unless a typo explains the difference.
    pub(super) fn nearest(&mut self, entry: &NamedEntry) -> Vec<String> {
        let typed = with_plain_dots(&entry.text).replace(['\\', '"', '^', '$'], "");
        let mut near: Vec<(usize, &String)> = self
            .candidates(entry)
            .names
            .iter()
            .filter_map(|name| Some((typos(&typed, name)?, name)))
            .collect();
        near.sort();
        near.dedup();
        near.iter()
            .take_while(|(typos, _)| *typos == near[0].0)
            .map(|(_, name)| (*name).clone())
            .collect()
    }

    /// Says that `entry` has no match.
    pub(super) fn sentence(&mut self, entry: &NamedEntry, nearest: Option<&String>) -> String {
        let what = match entry.object {
            NamedObject::Schema => "no schema",
            NamedObject::Table => "no table (as schema.table)",
            NamedObject::Column | NamedObject::ColumnOrTable => {
                "no column (as schema.table.column)"
            }
            NamedObject::OutboxColumn | NamedObject::Field | NamedObject::KeyField => {
                "no column of a selected table"
            }
        };
        let mut text = format!("\"{}\" in {} matches {what}", entry.text, entry.property);
        if self.candidates(entry).lacks_backslashes(entry) {
            text.push_str(
                "; the list has regular expressions, so special characters such as $, + and ( need a backslash",
            );
        } else if let Some(name) = nearest {
            text.push_str(&format!("; the nearest name is {name}"));
        }
        text
    }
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
                let labels = tables.map(|(name, _)| name.to_string());
                (labels.collect(), in_each_schema(NEW_NAME))
            }
            NamedObject::Column => (
                catalog.column_paths().collect(),
                in_each_schema(&format!("{NEW_NAME}.{NEW_NAME}")),
            ),
            NamedObject::ColumnOrTable => {
                let labels = tables.map(|(name, _)| name.to_string());
                let future = in_each_schema(&format!("{NEW_NAME}.{NEW_NAME}"));
                (catalog.column_paths().chain(labels).collect(), future)
            }
            NamedObject::OutboxColumn | NamedObject::Field | NamedObject::KeyField => {
                let selected = tables.filter(|(name, _)| filter.takes(name));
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
        let name = with_plain_dots(&entry.text).to_ascii_lowercase();
        matches!(entry.matching, Matching::Expression) && self.lower_case.contains(&name)
    }

    fn has_plain_name(&self, expression: &str) -> bool {
        let name = with_plain_dots(expression).to_ascii_lowercase();
        is_plain(expression) && self.lower_case.contains(&name)
    }
}

/// Whether `expression` only spells out a name.
pub(super) fn is_plain(expression: &str) -> bool {
    with_plain_dots(expression)
        .chars()
        .all(|character| character.is_alphanumeric() || "_-.".contains(character))
}

/// The number of edits between the parts of two names, if each part is near. It compares from the end, because the
/// schema may be missing, another one, or a wildcard.
fn typos(typed: &str, name: &str) -> Option<usize> {
    let first = name.matches('.').count();
    let mut total = 0;
    for (at, (typed, part)) in typed.rsplit('.').zip(name.rsplit('.')).enumerate() {
        if at > 0 && typed.contains(['*', '+']) {
            break;
        }
        let part = simplified(part);
        // Short names such as `id` and `ip` are similar by chance.
        let tolerance = match part.chars().count() {
            0..3 => 0,
            3..10 => 1,
            _ => 2,
        };
        let edits = strsim::osa_distance(&simplified(typed), &part);
        let is_schema = at > 0 && at == first;
        if edits > tolerance && !is_schema {
            return None;
        }
        total += edits;
    }
    Some(total)
}

fn simplified(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}
