//! The test for the entries that hide something. Each must match a name, or have matched one earlier, or be in
//! `column.rule.absent.list`.
//!
//! It never stops a connector that is running or reconnecting. An outbox's transforms are not tested, because the
//! catalog does not know the members of a payload.
//!
//! Nothing guesses what an entry was meant for, and the nearest name only words the error. The hashes of the entries
//! that have matched are stored with the hidden names, so that a dropped column fails no restart.

use std::collections::HashSet;

use super::correction::{UnmatchedEntry, describe};
use super::unmatched::Matcher;
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::table::TableName;
use crate::config::{Matching, NamedEntry, NamedObject, Pattern, SourceConnector, with_plain_dots};
use crate::offset::{HiddenNames, Treatment};
use crate::source::SelectedTables;
use crate::source::catalog::{Catalog, CatalogNames};
use crate::source::row::{Relation, TableFacts};

/// Returns each field that a transform is to hide and finds in a table's records, after its property. The caller
/// provides it, because `source` knows no records.
pub(crate) type FindFields = fn(&SourceConnector, &Relation, &TableFacts) -> Vec<(String, String)>;

#[derive(Debug, Default)]
pub(crate) struct EntryTest {
    /// The hashes of the file's entries that match, or have matched earlier.
    pub(crate) matched: Vec<u32>,
    /// Names the entries that fail the test, with the lines that correct the file.
    pub(crate) problem: Option<Diagnostic>,
}

impl EntryTest {
    /// Reads the catalog only for the entries that the `stored` names do not know to have matched.
    pub(crate) async fn run(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        stored: &HiddenNames,
        find_fields: FindFields,
    ) -> Result<Self, Failure> {
        let known: HashSet<u32> = stored.matched.iter().copied().collect();
        let mut unproven: Vec<NamedEntry> = connector
            .hiding_entries()
            .iter()
            .flat_map(alternatives)
            .collect();
        unproven.retain(|entry| !known.contains(&hash(entry)));
        let mut names = CatalogNames::default();
        if !unproven.is_empty() {
            names = catalog.names(true).await?;
        }
        let mut fields = HashSet::new();
        if unproven.iter().any(is_field) {
            fields = read_fields(catalog, connector, find_fields).await?;
        }
        Ok(Self::of(connector, stored, names, &fields))
    }

    /// `fields` has what [`FindFields`] has returned for all tables.
    pub(super) fn of(
        connector: &SourceConnector,
        stored: &HiddenNames,
        names: CatalogNames,
        fields: &HashSet<(String, String)>,
    ) -> Self {
        let known: HashSet<u32> = stored.matched.iter().copied().collect();
        let mut present = Matcher::new(&connector.tables, names);
        let mut former = Matcher::new(&connector.tables, names_in(stored));
        let mismatch = &connector.routing.columns.mismatch;
        let entries = connector.hiding_entries();
        let mut matched = Vec::new();
        let mut unmatched = Vec::new();
        for written in &entries {
            for entry in alternatives(written) {
                let has_match = if known.contains(&hash(&entry)) {
                    true
                } else if is_field(&entry) {
                    // A column of that name proves nothing, because the transform may never see it.
                    fields.contains(&(entry.property.clone(), entry.text.clone()))
                        || (former.has_match(&entry) && !present.has_match(&entry))
                } else {
                    present.has_match(&entry) || former.has_match(&entry)
                };
                if has_match {
                    matched.push(hash(&entry));
                } else if !mismatch.may_be_absent(&written.text)
                    && !mismatch.may_be_absent(&entry.text)
                {
                    unmatched.push(UnmatchedEntry::new(entry, written, &entries, &mut present));
                }
            }
        }
        Self {
            matched,
            problem: describe(connector, &entries, &unmatched),
        }
    }
}

pub(super) fn is_field(entry: &NamedEntry) -> bool {
    matches!(entry.object, NamedObject::Field | NamedObject::KeyField)
}

/// This is a stored format. It leaves out the property, so that an entry can move from one rule to another.
pub(super) fn hash(entry: &NamedEntry) -> u32 {
    let kind = match entry.object {
        NamedObject::Schema => "schema",
        NamedObject::Table => "table",
        NamedObject::Field => "value",
        NamedObject::KeyField => "key",
        NamedObject::Column | NamedObject::ColumnOrTable | NamedObject::OutboxColumn => "column",
    };
    crc32c::crc32c(format!("{kind}:{}", with_plain_dots(&entry.text)).as_bytes())
}

/// Returns an entry for each name of a group such as `(ssn|pin)`, so that one name cannot cover the typo of another.
/// An entry without such a group stands for itself.
fn alternatives(entry: &NamedEntry) -> Vec<NamedEntry> {
    let text = if entry.text.contains('(') {
        entry.text.clone()
    } else {
        format!("({})", entry.text)
    };
    let mut found = Vec::new();
    for (at, _) in text.match_indices('(') {
        let Some((group, end)) = text[at + 1..].split_once(')') else {
            continue;
        };
        let group = group.strip_prefix("?:").unwrap_or(group);
        let is_choice = entry.matching == Matching::Expression
            && group.contains('|')
            && !group.contains(['(', '?'])
            && !end.starts_with(['*', '+', '?', '{']);
        if !is_choice {
            continue;
        }
        let names: Vec<NamedEntry> = group
            .split('|')
            .map(|name| NamedEntry {
                text: format!("{}{name}{end}", &text[..at]),
                ..entry.clone()
            })
            .collect();
        // A bar or a parenthesis may have been escaped, or inside brackets.
        if names.iter().all(|name| Pattern::new(&name.text).is_ok()) {
            found.extend(names);
        }
    }
    if found.is_empty() {
        found.push(entry.clone());
    }
    found
}

/// The names that the offset remembers as hidden. The catalog may have lost them before an entry's hash was stored.
fn names_in(stored: &HiddenNames) -> CatalogNames {
    let mut names = CatalogNames::default();
    for (label, table) in &stored.tables {
        let hidden: Vec<String> = table
            .columns
            .iter()
            .filter(|(_, column)| column.treatment != Treatment::Published)
            .map(|(name, _)| name)
            .chain(table.undecided.keys())
            .cloned()
            .collect();
        let labels = table.roots.iter().chain([label]);
        for (schema, name) in labels.filter_map(|label| label.split_once('.')) {
            let name = TableName::new(schema, name);
            names.tables.push((name, hidden.clone()));
        }
    }
    names.tables.retain(|(_, hidden)| !hidden.is_empty());
    for table in &stored.excluded {
        names.schemas.push(table.name.schema.clone());
        names.tables.push((table.name.clone(), Vec::new()));
    }
    names
}

async fn read_fields(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    find_fields: FindFields,
) -> Result<HashSet<(String, String)>, Failure> {
    let mut selected = SelectedTables::read(catalog, connector).await?;
    // A transform may also name a column that the publication's column list leaves out.
    for member in selected.publication.tables.values_mut() {
        member.column_list = None;
    }
    let mut fields = HashSet::new();
    for table in &selected.tables {
        let mut senders = selected.senders(table);
        if senders.is_empty() {
            senders.push(table);
        }
        for sender in senders {
            let (relation, resolved) = selected.resolve(table, sender)?;
            fields.extend(find_fields(connector, &relation, &resolved.facts));
        }
    }
    Ok(fields)
}
