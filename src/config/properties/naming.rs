//! The properties that name schemas, tables or columns, whose entries are looked up in the catalog.
//!
//! The columns without which a router cannot work are not here: the preflight check rejects their absence.
//! The options of a transform that list fields are in that transform's declaration.

use super::fits;

/// What the entries of a property name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Object {
    Schema,
    /// As `schema.table`.
    Table,
    /// As `schema.table.column`.
    Column,
    /// Either of those two.
    ColumnOrTable,
    /// A column of the selected tables, by its name alone.
    OutboxColumn,
    /// A field of a change event: a column by its name alone, or a member that the connector adds.
    Field,
    /// The same in the record's key.
    KeyField,
}

/// How a property's value is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::config) enum Syntax {
    Expressions,
    /// `table:column,column;…`, with expressions.
    KeyColumns,
    /// `table:IDENTITY,…`, with expressions.
    Identities,
    /// A list of exact names.
    Names,
    /// One exact name.
    Name,
    /// One name, which may be quoted and ignores case.
    QuotedName,
}

#[derive(Debug)]
pub(in crate::config) struct Naming {
    property: &'static str,
    pub(in crate::config) object: Object,
    pub(in crate::config) syntax: Syntax,
    /// It decides what is hidden, so it keeps the names that waiting changes may have.
    pub(in crate::config) keeps_old_names: bool,
    /// An entry without a match hides nothing.
    pub(in crate::config) hides: bool,
}

const fn names(property: &'static str, object: Object, syntax: Syntax) -> Naming {
    Naming {
        property,
        object,
        syntax,
        keeps_old_names: false,
        hides: false,
    }
}

const fn publishes(property: &'static str, object: Object) -> Naming {
    Naming {
        keeps_old_names: true,
        ..names(property, object, Syntax::Expressions)
    }
}

const fn hides(property: &'static str, object: Object) -> Naming {
    Naming {
        hides: true,
        ..publishes(property, object)
    }
}

#[rustfmt::skip] // one row per property
static NAMING: &[Naming] = &[
    names("schema.include.list", Object::Schema, Syntax::Expressions),
    hides("schema.exclude.list", Object::Schema),
    names("table.include.list", Object::Table, Syntax::Expressions),
    hides("table.exclude.list", Object::Table),
    publishes("column.include.list", Object::Column),
    hides("column.exclude.list", Object::Column),
    hides("column.mask.with.<n>.chars", Object::Column),
    hides("column.truncate.to.<n>.chars", Object::Column),
    publishes("column.rule.mismatch.accept.list", Object::ColumnOrTable),
    names("column.propagate.source.type", Object::Column, Syntax::Expressions),
    names("message.key.columns", Object::Column, Syntax::KeyColumns),
    names("replica.identity.autoset.values", Object::Table, Syntax::Identities),
    names("snapshot.include.collection.list", Object::Table, Syntax::Expressions),
    names("snapshot.select.statement.overrides", Object::Table, Syntax::Names),
    names("signal.data.collection", Object::Table, Syntax::QuotedName),
    names("migration.pruned.tables", Object::Table, Syntax::Expressions),
    names("outbox.version.column", Object::OutboxColumn, Syntax::Name),
    names("outbox.sequence.column", Object::OutboxColumn, Syntax::Name),
    names("outbox.time.column", Object::OutboxColumn, Syntax::Name),
    names("transforms.<alias>.table.field.event.payload.id", Object::OutboxColumn, Syntax::Name),
    names("transforms.<alias>.tracing.span.context.field", Object::OutboxColumn, Syntax::Name),
];

/// What the property with this full name names, if anything.
pub(in crate::config) fn of(property: &str) -> Option<&'static Naming> {
    NAMING.iter().find(|it| fits(it.property, property))
}

#[cfg(test)]
mod tests {
    use super::super::{CONNECTOR, Kind, OWN, Status, families};
    use super::*;
    use crate::config::transforms::{Columns, Offered};

    #[test]
    fn every_row_is_a_property() {
        let names = families().flat_map(|family| {
            let properties = family.properties.iter();
            properties.map(|it| format!("{}{}", family.prefix, it.name))
        });
        let names = Vec::from_iter(names);
        for row in NAMING {
            assert!(names.iter().any(|it| it == row.property), "{row:?}");
        }
    }

    #[test]
    fn every_option_that_lists_fields_is_a_property_of_its_transform() {
        for transform in Offered::all() {
            if let Columns::KeepNames { listed_in } = transform.columns {
                for option in listed_in {
                    let class = transform.class;
                    assert!(transform.family.find(option).is_some(), "{class}: {option}");
                }
            }
        }
    }

    #[test]
    fn every_property_that_seems_to_name_tables_or_columns_has_a_row() {
        let name_others = [
            "column.rule.absent.list",
            "datatype.propagate.source.type",
            "message.prefix.include.list",
            "message.prefix.exclude.list",
        ];
        for property in CONNECTOR.properties.iter().chain(OWN.properties) {
            let seems_to = property.kind == Kind::Regexes
                || property.doc.contains("schema.table")
                || property.name.ends_with(".column");
            if seems_to && property.status == Status::Works {
                let has_row = NAMING.iter().any(|it| it.property == property.name);
                let name = property.name;
                assert_eq!(has_row, !name_others.contains(&name), "{name}");
            }
        }
    }
}
