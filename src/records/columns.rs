//! A table as the router sees it: its columns with schemas, and how a cell becomes a value.
//!
//! Built when the stream describes the table; every row that follows is read with it.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use super::problem::RowProblem;
use super::schema::{Field, Kind, Schema};
use super::types::{Codec, Measure, Unconvertible, ValueSource};
use super::value::{Struct, Value, fits};
use super::{Replaced, defaults, java, names, raw_topic, route_table, types};
use crate::config::{FailureMode, Pattern, SourceConnector, ValueOptions};
use crate::postgres::row::{Cell, Tuple};
use crate::source::row::{ColumnFacts, PgTypeKind, Relation, TableFacts};
use crate::source::{ColumnRule, TableRouting};

/// A table.
#[derive(Debug)]
pub(super) struct Table {
    /// `schema.table`, for messages.
    pub(super) name: String,
    /// The topic its raw changes would go to, which predicates look at.
    pub(super) topic: String,
    /// Name of the row schema, to which envelopes owe theirs.
    pub(super) schema_name: String,
    /// What the router may see.
    pub(super) columns: Vec<BoundColumn>,
    /// For each column of the rows, whether `column.include.list` and `.exclude.list` let it out.
    shown: Vec<bool>,
    /// Key columns, whether or not the router may see them.
    pub(super) key: Vec<BoundColumn>,
    pub(super) key_schema: Arc<Schema>,
    /// It has a key, although `key` omits the columns of unknown types.
    pub(super) is_keyed: bool,
}

/// A column.
#[derive(Debug)]
pub(super) struct BoundColumn {
    /// Position in the rows.
    pub(super) index: usize,
    /// Name, adjusted.
    pub(super) name: Arc<str>,
    pub(super) schema: Arc<Schema>,
    pub(super) codec: Codec,
    pub(super) type_name: String,
    mapping: Mapping,
    /// Its schema may be optional nevertheless.
    is_not_null: bool,
    /// It is read for the key of change events, which must tell all rows apart.
    is_record_key: bool,
    /// Omitted values are read from the table, so a row lacks one only if a later record replaces it.
    pub(super) is_completed: bool,
}

/// `column.mask.*` and `column.truncate.*`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Mapping {
    None,
    Mask(String),
    Truncate(usize),
}

/// What a change event has instead of an unchanged TOAST value that the WAL omits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UnchangedToast {
    Placeholder,
    /// The type has no placeholder.
    Null,
    /// The type has no placeholder, and the column is `NOT NULL`.
    Poison,
}

/// One row, and how to read it.
#[derive(Debug)]
pub(super) struct Row<'a> {
    pub(super) new: Tuple<'a>,
    /// What the row was before, for values that the new one leaves out.
    pub(super) old: Option<Tuple<'a>>,
    pub(super) origin: ValueSource,
    pub(super) placeholder: &'a [u8],
    pub(super) failure: FailureMode,
    /// Columns whose value is published otherwise than it stands here.
    pub(super) replaced: RefCell<Vec<(Replaced, Arc<str>)>>,
}

impl Row<'_> {
    /// Whether the column is an unchanged TOAST value that the old row does not have either.
    fn lacks(&self, index: usize) -> bool {
        self.new.cell(index) == Cell::Unchanged
            && !matches!(self.old.map(|old| old.cell(index)), Some(Cell::Text(_)))
    }

    pub(super) fn replaced(&self, what: Replaced, column: &Arc<str>) {
        self.replaced.borrow_mut().push((what, Arc::clone(column)));
    }
}

impl Table {
    /// The table that `relation` describes.
    pub(super) fn new(
        relation: &Relation,
        facts: &TableFacts,
        rules: &[ColumnRule],
        connector: &SourceConnector,
    ) -> Self {
        let prefix = raw_topic(connector, &relation.name);
        let name = relation.name.to_string();
        let has_change_events = connector.change_events.is_some()
            && matches!(
                route_table(connector, &relation.name),
                TableRouting::ChangeEvents(_)
            );
        let mut columns = Vec::new();
        let mut key = Vec::new();
        let mut shown = Vec::new();
        let columns_of_rows = relation.columns.iter().zip(&facts.columns).zip(rules);
        for (index, ((described, facts), rule)) in columns_of_rows.enumerate() {
            let source = Candidate {
                index,
                table: &name,
                name: &described.name,
                modifier: described.type_modifier,
                facts,
                has_change_events,
            };
            if let Some(place) = facts.key {
                key.extend(source.column(connector, None).map(|column| (place, column)));
            }
            shown.push(rule.is_shown);
            if rule.is_shown {
                columns.extend(source.column(connector, Some(rule)));
            }
        }
        key.sort_by_key(|(place, _)| *place);
        let key: Vec<BoundColumn> = key.into_iter().map(|(_, column)| column).collect();
        let schema_names = connector.routing.values.schema_names;
        let mut key_schema = Schema::new(Kind::Struct(
            key.iter()
                .map(|column| Field {
                    name: Arc::clone(&column.name),
                    schema: Arc::clone(&column.schema),
                })
                .collect(),
        ));
        key_schema.name = Some(names::schema_name(schema_names, format!("{prefix}.Key")).into());
        Self {
            name,
            schema_name: names::schema_name(schema_names, format!("{prefix}.Value")),
            topic: prefix,
            columns,
            shown,
            key,
            key_schema: Arc::new(key_schema),
            is_keyed: facts.columns.iter().any(|column| column.key.is_some()),
        }
    }

    /// Position of the column of this name.
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| *column.name == *name)
    }

    /// What of a column's text may leave the database: nothing of an excluded one, of a masked or
    /// truncated one what the rule leaves.
    pub(super) fn shown<'a>(&'a self, index: usize, text: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if !self.shown.get(index).copied().unwrap_or_default() {
            return None;
        }
        let column = self.columns.iter().find(|column| column.index == index);
        Some(match column.map(|column| &column.mapping) {
            Some(Mapping::Mask(mask)) => Cow::Borrowed(mask.as_bytes()),
            Some(Mapping::Truncate(length)) => match String::from_utf8_lossy(text) {
                Cow::Borrowed(text) => match java::truncate_utf16(Cow::Borrowed(text), *length) {
                    Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
                    Cow::Owned(text) => Cow::Owned(text.into_bytes()),
                },
                Cow::Owned(_) => Cow::Borrowed(&text[..text.len().min(*length)]),
            },
            Some(Mapping::None) | None => Cow::Borrowed(text),
        })
    }

    /// Whether the key of `new` is another than that of `old`. A table without key, and an UPDATE
    /// for which the server sent no old key, say no.
    pub(super) fn key_changed(&self, old: Option<Tuple<'_>>, new: Tuple<'_>) -> bool {
        let Some(old) = old else { return false };
        self.key.iter().any(|column| {
            let cell = new.cell(column.index);
            cell != Cell::Unchanged && cell != old.cell(column.index)
        })
    }

    /// The key of a row, as the header `__debezium.oldkey` carries it.
    pub(super) fn key_of<'a>(
        &'a self,
        row: &Row<'a>,
    ) -> Result<(Arc<Schema>, Value<'a>), RowProblem> {
        let values = self
            .key
            .iter()
            .map(|column| column.read(row))
            .collect::<Result<_, _>>()?;
        let key = Struct {
            schema: Arc::clone(&self.key_schema),
            values,
        };
        Ok((Arc::clone(&self.key_schema), Value::Struct(key)))
    }
}

/// A column before it is known whether it can be read.
struct Candidate<'s> {
    index: usize,
    /// `schema.table`.
    table: &'s str,
    name: &'s str,
    modifier: i32,
    facts: &'s ColumnFacts,
    has_change_events: bool,
}

impl Candidate<'_> {
    /// The column; a key has no `rule`.
    fn column(
        &self,
        connector: &SourceConnector,
        rule: Option<&ColumnRule>,
    ) -> Option<BoundColumn> {
        let options: &ValueOptions = &connector.routing.values;
        let pg_type = &*self.facts.pg_type;
        let measure = Measure::of(pg_type, self.modifier);
        // A mask hides only character types, so a masked column of an unknown type stays out.
        let has_mask = rule.is_some_and(|rule| rule.mask.is_some());
        let (mut schema, codec) = if self.has_change_events && !has_mask {
            types::describe_for_changes(pg_type, measure, options)?
        } else {
            types::describe(pg_type, measure, options)?
        };
        let mapping = match rule {
            Some(rule) => self.map(&mut schema, measure, connector, rule),
            None => Mapping::None,
        };
        schema.optional |= !self.facts.not_null;
        let schema = Arc::new(schema);
        let is_record_key = rule.is_none() && connector.change_events.is_some();
        let default = self.facts.default.as_deref().and_then(|expression| {
            let default = defaults::evaluate(pg_type, &codec, &schema, expression)?;
            Some(if is_record_key {
                codec.key_default(expression, default)
            } else {
                default
            })
        });
        let schema = match default {
            Some(default) => Arc::new(schema.defaulting_to(default)),
            None => schema,
        };
        Some(BoundColumn {
            index: self.index,
            name: names::field_name(options.field_names, self.name).into(),
            schema,
            codec,
            type_name: types::root(pg_type).name.clone(),
            mapping,
            is_not_null: self.facts.not_null,
            is_completed: connector.reads_omitted_values(),
            is_record_key,
        })
    }

    /// The first rule that matches the column applies, and leaves its mark in the schema.
    fn map(
        &self,
        schema: &mut Schema,
        measure: Measure,
        connector: &SourceConnector,
        rule: &ColumnRule,
    ) -> Mapping {
        let path = &format!("{}.{}", self.table, self.name);
        let rules = &connector.routing.columns;
        let matches = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.matches(path));
        let mut parameter = |name: &'static str, value: String| {
            schema.parameters.push((Cow::Borrowed(name), value));
        };
        let is_masked = rule.mask.is_some() && self.is_character_type();
        if let Some(length) = rule.truncate.filter(|_| !is_masked) {
            let column_length = usize::try_from(measure.length);
            if column_length.is_ok_and(|column_length| column_length <= length) {
                return Mapping::None;
            }
            parameter("truncateLength", length.to_string());
            return Mapping::Truncate(length);
        }
        if let Some(length) = rule.mask {
            parameter("masked", "true".to_owned());
            return if is_masked {
                Mapping::Mask("*".repeat(length))
            } else {
                Mapping::None
            };
        }
        let pg_type = &self.facts.pg_type;
        let type_name = rule.snapshot_type.as_ref().unwrap_or(&pg_type.name);
        let type_path = format!("{}.{type_name}", self.table);
        let mut types = connector
            .change_events
            .iter()
            .flat_map(|it| &it.propagated_types);
        if matches(&rules.propagate_source_type) || types.any(|it| it.matches(&type_path)) {
            parameter("__debezium.source.column.type", type_name.to_uppercase());
            if rule.snapshot_type.as_deref() == Some("numeric") && measure.is_variable() {
                parameter("__debezium.source.column.length", "0".to_owned());
            } else {
                let length = measure.length.to_string();
                parameter("__debezium.source.column.length", length);
                parameter("__debezium.source.column.scale", measure.scale.to_string());
            }
            parameter("__debezium.source.column.name", self.name.to_owned());
        }
        Mapping::None
    }

    fn is_character_type(&self) -> bool {
        let pg_type = types::root(&self.facts.pg_type);
        match &pg_type.kind {
            PgTypeKind::Enum(_) => true,
            // An extension's type can be in any schema.
            PgTypeKind::Base if pg_type.name == "citext" => true,
            PgTypeKind::Base => {
                pg_type.schema == "pg_catalog"
                    && matches!(
                        pg_type.name.as_str(),
                        "text" | "varchar" | "bpchar" | "char" | "name"
                    )
            }
            _ => false,
        }
    }
}

impl BoundColumn {
    /// Whether a StringConverter writes the bytes of the cell unchanged.
    pub(super) fn is_plain(&self) -> bool {
        self.codec.is_plain() && self.mapping == Mapping::None
    }

    pub(super) fn is_masked(&self) -> bool {
        matches!(self.mapping, Mapping::Mask(_))
    }

    pub(super) fn is_truncated(&self) -> bool {
        matches!(self.mapping, Mapping::Truncate(_))
    }

    /// Whether its values are text or binary data, which a truncation can shorten.
    pub(super) fn is_truncatable(&self) -> bool {
        matches!(self.schema.kind, Kind::String)
            || matches!(
                self.codec,
                Codec::Bytea(_) | Codec::Opaque(_) | Codec::OpaqueShape(_)
            )
    }

    /// Postgres' text of the value after a mask, or after the truncation of a text type; `None` for NULL.
    pub(super) fn masked_text<'a>(
        &'a self,
        new: Tuple<'a>,
        old: Option<Tuple<'a>>,
    ) -> Result<Option<Cow<'a, str>>, &'static str> {
        if let Mapping::Mask(mask) = &self.mapping {
            return Ok(Some(Cow::Borrowed(mask)));
        }
        let bytes = match (new.cell(self.index), old.map(|old| old.cell(self.index))) {
            (Cell::Null, _) => return Ok(None),
            (Cell::Text(bytes), _) | (Cell::Unchanged, Some(Cell::Text(bytes))) => bytes,
            (Cell::Unchanged, _) => {
                return Err("the update omits an unchanged TOAST value; use REPLICA IDENTITY FULL");
            }
        };
        let text = std::str::from_utf8(bytes).map_err(|_| "the text is not valid UTF-8")?;
        Ok(Some(match (&self.mapping, &self.codec) {
            (Mapping::Truncate(length), Codec::Text) => java::truncate_utf16(text.into(), *length),
            _ => Cow::Borrowed(text),
        }))
    }

    /// The moment in a `timestamptz` or `date` column, in milliseconds; inside, `None` for NULL.
    pub(super) fn instant(&self, row: &Row<'_>) -> Option<Option<i64>> {
        if !matches!(self.codec, Codec::TimestampZoned { .. } | Codec::Date(_))
            || self.mapping != Mapping::None
        {
            return None;
        }
        match row.new.cell(self.index) {
            Cell::Null => Some(None),
            Cell::Text(text) => Some(Some(self.codec.millis(std::str::from_utf8(text).ok()?)?)),
            Cell::Unchanged => None,
        }
    }

    /// The value as Connect's `Struct.get` gives it: a NULL reads as the column's default.
    pub(super) fn get<'a>(&'a self, row: &Row<'a>) -> Result<Value<'a>, RowProblem> {
        match (self.read(row)?, &self.schema.default) {
            (Value::Null, Some(default)) => Ok(default.clone()),
            (value, _) => Ok(value),
        }
    }

    /// The value as it is stored; a NULL stays one.
    pub(super) fn read<'a>(&'a self, row: &Row<'a>) -> Result<Value<'a>, RowProblem> {
        self.read_as(row, row.origin)
    }

    /// `None` for a masked column, which needs no value.
    pub(super) fn unchanged_toast(&self, placeholder: &[u8]) -> Option<UnchangedToast> {
        let value = self.codec.unavailable(&self.type_name, placeholder);
        if self.is_masked() {
            None
        } else if value.is_ok_and(|value| fits(&self.schema, &value)) {
            Some(UnchangedToast::Placeholder)
        } else if self.schema.optional {
            Some(UnchangedToast::Null)
        } else {
            Some(UnchangedToast::Poison)
        }
    }

    /// Whether the row omits the column as an unchanged TOAST value, and its type has no placeholder.
    pub(super) fn lacks_placeholder(&self, row: &Row<'_>) -> bool {
        row.lacks(self.index)
            && matches!(
                self.unchanged_toast(row.placeholder),
                Some(UnchangedToast::Null | UnchangedToast::Poison)
            )
    }

    /// The value in a change event. As in Debezium, an unchanged TOAST value is NULL if its type has no
    /// placeholder: the update is an ordinary one, and must not stop the connector.
    pub(super) fn read_change<'a>(&'a self, row: &Row<'a>) -> Result<Value<'a>, RowProblem> {
        if !self.lacks_placeholder(row) {
            return self.read(row);
        }
        if self.is_completed {
            return Ok(if self.schema.optional {
                Value::Null
            } else {
                self.codec.fallback(&self.schema)
            });
        }
        if !self.schema.optional {
            let reason = format!(
                "the update omits an unchanged TOAST value, type {} has no placeholder, and the column is \
                 NOT NULL; pass this update by removing unavailable.value.placeholder, which reads the value \
                 from the table, by dropping NOT NULL for a while, which publishes null, or with column.exclude.list; for later updates, see \
                 docs/change-events-records.md#unchanged-toast-values",
                self.type_name
            );
            return Err(RowProblem::column(&self.name, reason));
        }
        if row.failure != FailureMode::Skip {
            row.replaced(Replaced::Value, &self.name);
        }
        Ok(Value::Null)
    }

    pub(super) fn read_as<'a>(
        &'a self,
        row: &Row<'a>,
        origin: ValueSource,
    ) -> Result<Value<'a>, RowProblem> {
        let value = match &self.mapping {
            Mapping::Mask(mask) => return Ok(Value::String(Cow::Borrowed(mask))),
            Mapping::None | Mapping::Truncate(_) => self.convert(row, origin),
        };
        let value = match value {
            Ok((value, false)) => value,
            Ok((value, true)) => self.lose(row, value)?,
            Err(Unconvertible) => self.lose(row, Value::Null)?,
        };
        Ok(match (&self.mapping, value) {
            (Mapping::Truncate(_), placeholder) if row.lacks(self.index) => placeholder,
            (Mapping::Truncate(length), Value::String(text)) => {
                Value::String(java::truncate_utf16(text, *length))
            }
            (Mapping::Truncate(length), Value::Buffer(bytes)) => Value::Buffer(match bytes {
                Cow::Borrowed(bytes) => Cow::Borrowed(&bytes[..bytes.len().min(*length)]),
                Cow::Owned(mut bytes) => {
                    bytes.truncate(*length);
                    Cow::Owned(bytes)
                }
            }),
            (_, value) => value,
        })
    }

    fn convert<'a>(
        &'a self,
        row: &Row<'a>,
        origin: ValueSource,
    ) -> Result<(Value<'a>, bool), Unconvertible> {
        let cell = match row.new.cell(self.index) {
            Cell::Unchanged => match row.old.map(|old| old.cell(self.index)) {
                Some(Cell::Text(text)) => Cell::Text(text),
                _ => {
                    let value = self.codec.unavailable(&self.type_name, row.placeholder)?;
                    return self.checked(value, false);
                }
            },
            cell => cell,
        };
        match cell {
            // The column may have become NOT NULL since.
            Cell::Null if origin == ValueSource::Exact => Ok((Value::Null, false)),
            Cell::Null | Cell::Unchanged if !self.is_not_null => Ok((Value::Null, false)),
            Cell::Null | Cell::Unchanged => {
                let default = self.schema.default.clone();
                let value = default.unwrap_or_else(|| self.codec.fallback(&self.schema));
                self.checked(value, false)
            }
            Cell::Text(bytes) => {
                let mut text = std::str::from_utf8(bytes).map_err(|_| Unconvertible)?;
                if self.is_record_key {
                    text = self.codec.key_text(text);
                }
                let decoded = self.codec.decode(&self.schema, text, origin)?;
                self.checked(decoded.value, decoded.lost)
            }
        }
    }

    fn checked<'a>(
        &self,
        value: Value<'a>,
        lost: bool,
    ) -> Result<(Value<'a>, bool), Unconvertible> {
        if fits(&self.schema, &value) {
            Ok((value, lost))
        } else {
            Err(Unconvertible)
        }
    }

    /// `event.converting.failure.handling.mode` decides about a value that has no Connect form.
    fn lose<'a>(&self, row: &Row<'a>, value: Value<'a>) -> Result<Value<'a>, RowProblem> {
        if self.is_record_key {
            let reason = format!(
                "the key's value of type {} cannot be converted to the column's Connect schema, and \
                 without it different rows would share a key; name other columns of the \
                 replica identity in message.key.columns, \
                 or, for a numeric, set decimal.handling.mode=string",
                self.type_name
            );
            return Err(RowProblem::column(&self.name, reason));
        }
        match row.failure {
            FailureMode::Fail => Err(RowProblem::column(
                &self.name,
                format!(
                    "the value of type {} cannot be converted to the column's Connect schema; {}",
                    self.type_name,
                    self.remedy(row, &value)
                ),
            )),
            FailureMode::Warn => {
                row.replaced(Replaced::Value, &self.name);
                Ok(value)
            }
            FailureMode::Skip => Ok(value),
        }
    }

    /// How to get past a value that cannot be converted, and would become `replacement`.
    fn remedy(&self, row: &Row<'_>, replacement: &Value<'_>) -> String {
        let general = if self.schema.optional || *replacement != Value::Null {
            "event.converting.failure.handling.mode=warn would publish it as null"
        } else {
            "errors.tolerance=all would skip the row, because null cannot replace it in a NOT NULL column"
        };
        let is_no_number = matches!(self.codec, Codec::Numeric(_))
            && matches!(
                row.new.cell(self.index),
                Cell::Text(b"NaN" | b"Infinity" | b"-Infinity")
            );
        if is_no_number {
            format!(
                "set decimal.handling.mode=string, which publishes all decimals as text; {general}"
            )
        } else if self.codec == Codec::SparseVector {
            format!(
                "it has room for 32,767 dimensions, so name the column in column.exclude.list; {general}"
            )
        } else {
            general.to_owned()
        }
    }
}
