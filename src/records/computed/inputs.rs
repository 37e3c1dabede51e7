//! The stored columns that a router's templates reference. Each is read and parsed once for a row, however many
//! references it has.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::format::{Format, Reason};
use super::members::{Wanted, check_step};
use crate::config::computed::{Context, Reference};
use crate::postgres::row::Tuple;
use crate::records::columns::Table;

#[derive(Debug, Default)]
pub(super) struct Inputs {
    columns: Vec<Input>,
    /// The number of JSON values that are looked for in all columns.
    slots: usize,
}

#[derive(Debug)]
struct Input {
    /// The position among the table's columns.
    position: usize,
    /// Set if the column has to be parsed.
    document: Option<Wanted>,
}

/// Where a reference finds its value.
#[derive(Debug)]
pub(super) struct Source {
    input: usize,
    /// For a reference that needs its column parsed, the slots of the document and of the value.
    slots: Option<(usize, usize)>,
    /// For each member on the path to the value, the slot of its parent and its name.
    steps: Vec<(usize, String)>,
    pub(super) format: Format,
}

type ColumnText<'r> = Result<Option<Cow<'r, str>>, Reason>;

/// The inputs of one row. A bad one fails only its own references, so a poison row can still have a key.
pub(super) struct Values<'r> {
    columns: &'r [ColumnText<'r>],
    json: &'r [Option<&'r str>],
}

impl Inputs {
    pub(super) fn add(&mut self, table: &Table, reference: &Reference) -> Result<Source, Reason> {
        let position = table.position(&reference.column).ok_or(
            "the event has no such column; check the template, the column's type, the column.* \
             properties and the publication's column list",
        )?;
        let column = &table.columns[position];
        let (format, is_parsed) = match Format::of(column)? {
            Format::Text | Format::Json if !reference.members.is_empty() => (Format::Member, true),
            Format::Text if reference.has_json_modifier => (Format::Json, true),
            // Postgres has validated the document, but a truncation can break it.
            Format::Json => {
                let is_embedded = reference.reads_json() || reference.context == Context::JsonValue;
                (Format::Json, is_embedded && column.is_truncated())
            }
            _ if reference.reads_json() => {
                return Err("the column's type is not json, jsonb or text");
            }
            format => (format, false),
        };
        let known = self.columns.iter().position(|it| it.position == position);
        let input = known.unwrap_or_else(|| {
            self.columns.push(Input {
                position,
                document: None,
            });
            self.columns.len() - 1
        });
        let mut slots = None;
        let mut steps = Vec::new();
        if is_parsed {
            let document = &mut self.columns[input].document;
            let document = document.get_or_insert_with(|| Wanted::new(&mut self.slots));
            slots = Some((
                document.slot,
                document.add(&reference.members, &mut self.slots),
            ));
            for (depth, name) in reference.members.iter().enumerate() {
                let parent = document.add(&reference.members[..depth], &mut self.slots);
                steps.push((parent, name.clone()));
            }
        }
        Ok(Source {
            input,
            slots,
            steps,
            format,
        })
    }

    /// Passes the inputs of the row `new` to `render`. `old` has the TOAST values that an update omits.
    pub(super) fn read<T>(
        &self,
        table: &Table,
        new: Tuple<'_>,
        old: Option<Tuple<'_>>,
        render: impl FnOnce(&Values<'_>) -> T,
    ) -> T {
        let mut columns: SmallVec<ColumnText<'_>, 16> = SmallVec::new();
        for input in &self.columns {
            columns.push(table.columns[input.position].masked_text(new, old));
        }
        let mut json: SmallVec<Option<&str>, 16> = std::iter::repeat_n(None, self.slots).collect();
        for (input, text) in self.columns.iter().zip(&columns) {
            if let (Some(document), Ok(Some(text))) = (&input.document, text) {
                document.find(text, &mut json);
            }
        }
        render(&Values {
            columns: columns.as_slice(),
            json: json.as_slice(),
        })
    }
}

impl Values<'_> {
    /// The text of a column or the JSON of a member; `None` for NULL or an absent member.
    pub(super) fn get(&self, source: &Source) -> Result<Option<&str>, Reason> {
        match (&self.columns[source.input], source.slots) {
            (Err(reason), _) => Err(*reason),
            (Ok(Some(_)), Some((document, value))) => match self.json[document] {
                Some(_) if self.json[value].is_none() => self.check_absent(source).map(|()| None),
                Some(_) => Ok(self.json[value]),
                None => Err("the text is not exactly one valid JSON document"),
            },
            (Ok(text), _) => Ok(text.as_deref()),
        }
    }

    fn check_absent(&self, source: &Source) -> Result<(), Reason> {
        for (parent, name) in &source.steps {
            if let Some(parent) = self.json[*parent] {
                check_step(parent, name)?;
            }
        }
        Ok(())
    }
}
