//! Renders a router's computed columns from a row.
//!
//! Numbers and JSON are copied from Postgres' text. They never become Connect values, which would round them.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fixture;
mod format;
mod inputs;
mod members;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::columns::{Row, Table};
use super::draft::Part;
use super::problem::RowProblem;
use super::schema::{Kind, Schema};
use super::value::Value;
use crate::config::computed::{Context, Reference, Segment};
use crate::config::{ComputedColumn, ComputedKind, Router};
use crate::postgres::row::{Cell, Tuple};
use format::{Format, Reason};
use inputs::{Inputs, Source, Values};

/// The position of the first computed column. Postgres counts a row's columns in 16 bits, so no stored
/// column has it.
const FIRST_POSITION: usize = 1 << 16;

/// The capacity that each buffer keeps after a large row.
const RETAINED_BYTES: usize = 1 << 20;

/// The index among the computed columns; `None` for the position of a stored column.
pub(super) fn index_of(position: usize) -> Option<usize> {
    position.checked_sub(FIRST_POSITION)
}

/// The computed columns that a router publishes, bound to one table.
#[derive(Debug)]
pub(super) struct Templates {
    inputs: Inputs,
    columns: Vec<Template>,
}

#[derive(Debug)]
struct Template {
    definition: ComputedColumn,
    schema: Arc<Schema>,
    segments: Vec<BoundSegment>,
    is_key_or_route: bool,
}

#[derive(Debug)]
enum BoundSegment {
    Literal(String),
    Reference(Reference, Result<Source, Reason>),
}

/// The computed columns of one row, in buffers that the next row reuses.
#[derive(Debug, Default)]
pub(super) struct Rendered {
    text: String,
    bytes: Vec<u8>,
    columns: Vec<Output>,
}

/// Where a value is in the buffers of [`Rendered`].
#[derive(Debug)]
enum Output {
    Null,
    Text(Range<usize>),
    Bytes(Range<usize>),
}

impl Templates {
    /// `None` if the router publishes no computed column.
    pub(super) fn bind(router: &Router, table: &Table) -> Option<Self> {
        let mut inputs = Inputs::default();
        let mut columns = Vec::new();
        for column in router
            .computed
            .iter()
            .filter(|it| router.publishes(&it.name))
        {
            let segments = column.segments.iter().map(|segment| match segment {
                Segment::Literal(text) => BoundSegment::Literal(text.clone()),
                Segment::Reference(it) => {
                    BoundSegment::Reference(it.clone(), inputs.add(table, it))
                }
            });
            let schema = match column.kind {
                ComputedKind::Text => Schema::new(Kind::String),
                ComputedKind::Json => Schema::logical(Kind::String, "io.debezium.data.Json"),
                ComputedKind::Base64 => Schema::new(Kind::Bytes),
            };
            columns.push(Template {
                definition: column.clone(),
                schema: Arc::new(schema.or_null()),
                segments: segments.collect(),
                is_key_or_route: column.name == router.key || column.name == router.route_by,
            });
        }
        (!columns.is_empty()).then_some(Self { inputs, columns })
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        let index = self
            .columns
            .iter()
            .position(|it| it.definition.name == name)?;
        Some(FIRST_POSITION + index)
    }

    /// Replaces the content of `out` with the computed columns of `row`.
    pub(super) fn render(
        &self,
        table: &Table,
        row: &Row<'_>,
        out: &mut Rendered,
    ) -> Result<(), RowProblem> {
        out.clear();
        self.inputs.read(table, row.new, row.old, |values| {
            for template in &self.columns {
                let output = template.render(values, out)?;
                out.columns.push(output);
            }
            Ok(())
        })
    }

    /// The computed columns of `row` as Connect values, for further transforms and any converter.
    pub(super) fn parts(
        &self,
        table: &Table,
        row: &Row<'_>,
    ) -> Result<Vec<Part<'static>>, RowProblem> {
        let mut out = Rendered::default();
        self.render(table, row, &mut out)?;
        let columns = self.columns.iter().zip(&out.columns);
        let parts = columns.map(|(template, output)| Part {
            schema: Some(Arc::clone(&template.schema)),
            value: match output {
                Output::Null => Value::Null,
                Output::Text(range) => Value::String(out.text[range.clone()].to_owned().into()),
                Output::Bytes(range) => Value::Buffer(out.bytes[range.clone()].to_vec().into()),
            },
        });
        Ok(parts.collect())
    }

    /// The computed column at `position`, even if another one makes the row poison.
    pub(super) fn render_one(
        &self,
        position: usize,
        table: &Table,
        row: Tuple<'_>,
    ) -> Option<Vec<u8>> {
        let template = self.columns.get(index_of(position)?)?;
        let mut out = Rendered::default();
        let output = self
            .inputs
            .read(table, row, None, |values| template.render(values, &mut out));
        out.get(&output.ok()?).map(<[u8]>::to_vec)
    }
}

impl Template {
    fn render(&self, values: &Values<'_>, out: &mut Rendered) -> Result<Output, RowProblem> {
        let start = out.text.len();
        for segment in &self.segments {
            match segment {
                BoundSegment::Literal(text) => out.text.push_str(text),
                BoundSegment::Reference(reference, source) => {
                    let problem = |reason| self.problem(Some(reference), reason);
                    let source = source.as_ref().map_err(|reason| problem(*reason))?;
                    let text = values.get(source).map_err(problem)?;
                    let context = reference.context;
                    let is_whole = self.segments.len() == 1;
                    // As with Postgres' `->>`, a member that is null has no text.
                    let is_null = text.is_none_or(|text| {
                        matches!(source.format, Format::Member) && text == "null"
                    });
                    match text {
                        _ if is_null && is_whole && self.is_key_or_route => {
                            return Err(problem(
                                "the value is NULL or absent, so the event has no key or topic",
                            ));
                        }
                        Some(text) if !is_null || context == Context::JsonValue => {
                            source
                                .format
                                .write(&mut out.text, text, context)
                                .map_err(problem)?;
                        }
                        _ if is_whole => return Ok(Output::Null),
                        _ if context == Context::JsonValue => out.text.push_str("null"),
                        _ => {
                            return Err(problem(
                                "the value is NULL or absent, so it cannot be part of a text",
                            ));
                        }
                    }
                }
            }
        }
        if self.definition.kind != ComputedKind::Base64 {
            return Ok(Output::Text(start..out.text.len()));
        }
        out.decode_base64(start).ok_or_else(|| {
            self.problem(
                self.definition.references().next(),
                "the text is not valid base64",
            )
        })
    }

    /// Blames the stored column of `reference`, or else the computed column.
    fn problem(&self, reference: Option<&Reference>, reason: Reason) -> RowProblem {
        let column = reference.map_or(&self.definition.name, |it| &it.column);
        let member = reference
            .filter(|it| !it.members.is_empty())
            .map(|it| format!(", member {:?}", it.members.join(".")))
            .unwrap_or_default();
        RowProblem::column(
            column,
            format!("in {}{member}: {reason}", self.definition.option()),
        )
    }
}

impl Rendered {
    /// The cell of a computed column, or else the cell of `row` with this index.
    pub(super) fn cell<'a>(&'a self, row: Tuple<'a>, position: usize) -> Cell<'a> {
        match index_of(position) {
            Some(index) => self
                .get(&self.columns[index])
                .map_or(Cell::Null, Cell::Text),
            None => row.cell(position),
        }
    }

    fn get(&self, output: &Output) -> Option<&[u8]> {
        match output {
            Output::Null => None,
            Output::Text(range) => Some(&self.text.as_bytes()[range.clone()]),
            Output::Bytes(range) => Some(&self.bytes[range.clone()]),
        }
    }

    fn clear(&mut self) {
        self.columns.clear();
        self.text.clear();
        self.text.shrink_to(RETAINED_BYTES);
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES);
    }

    /// Decodes the text from `start` on.
    fn decode_base64(&mut self, start: usize) -> Option<Output> {
        let mut text = Cow::Borrowed(&self.text[start..]);
        // Postgres' `encode` and MIME encoders break long lines.
        if text.contains('\n') {
            text = Cow::Owned(text.replace(['\r', '\n'], ""));
        }
        let first = self.bytes.len();
        STANDARD.decode_vec(text.as_bytes(), &mut self.bytes).ok()?;
        Some(Output::Bytes(first..self.bytes.len()))
    }
}
