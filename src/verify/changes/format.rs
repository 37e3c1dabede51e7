//! Turns the JSON values of one table into cells. What it needs to know of the chain, it learns by passing
//! made-up rows through it.

use std::collections::HashSet;

use super::cells::Hashes;
use super::encoder::{DROPPED, Encoder, Image, value_text};
use super::json::Members;
use super::owner::OwnerMark;
use super::scratch::Kind;
use crate::common::error::Failure;
use crate::common::record::Record;
use crate::postgres::row::{Cell, OwnedTuple};
use crate::records::{ValueLayout, raw_topic};
use crate::source::incremental::Plan;

/// Names the connector even in an unwrapped record.
pub(super) const CONNECTOR_HEADER: &str = "__debezium.context.connectorLogicalName";

/// Postgres keeps a value of a few dozen bytes in its row, so a null cannot stand for a shorter JSON text.
const MIN_TOAST_BYTES: usize = 48;

const READ: &str = "\"r\"";

const PROBE_TIME: &str = "2001-02-03 04:05:06.7+00";
const PROBE_TIME_JSON: &str = "\"2001-02-03T04:05:06.7";

pub(super) struct Format {
    layout: ValueLayout,
    pub(super) fields: Vec<Field>,
    /// The members of [`ValueLayout::origin`], with this table's values.
    origin: Vec<(String, String)>,
    /// Those values, concatenated, for each partition that is merged into the same topic.
    merged_origins: HashSet<String>,
    /// The earlier names of the database, as JSON.
    former_databases: Vec<String>,
    /// Our [`CONNECTOR_HEADER`], if values have no `source`.
    pub(super) connector_header: Option<Vec<u8>>,
    usual: Option<UsualEnvelope>,
    owner_mark: OwnerMark,
    /// Consumers expect placeholders. Otherwise a last record without its value is stale.
    may_omit_values: bool,
    /// Consumers get no deletes, so they are meant to keep the keys without a row.
    pub(super) drops_deletes: bool,
}

/// The texts of our own envelope without an old row. Its metadata is most of it, and need not be parsed.
struct UsualEnvelope {
    /// All that precedes the row.
    start: String,
    /// Each member of the origin.
    origin: Vec<String>,
    /// The operation of a snapshot's row.
    read: Option<String>,
}

impl UsualEnvelope {
    fn content<'a>(&self, text: &'a str) -> Option<Content<'a>> {
        let (row, rest) = Members::parse_start(text.strip_prefix(&self.start)?)?;
        let is_own = self.origin.iter().all(|member| rest.contains(member));
        let is_read = self.read.as_ref().is_some_and(|op| rest.contains(op));
        is_own.then_some(Content::Row(row, is_read))
    }
}

/// A member of the row.
pub(super) struct Field {
    pub(super) name: String,
    /// What NULL becomes, which may be the column's default.
    null: String,
    /// Without one, an unchanged TOAST value becomes `null`.
    placeholder: Option<String>,
    is_zoned_timestamp: bool,
}

enum Content<'a> {
    Deleted,
    /// The members of the row, and whether a snapshot has read it.
    Row(Members<'a>, bool),
}

impl Format {
    /// The inner error says why the table's records cannot be compared.
    pub(super) async fn probe(
        encoder: &mut Encoder,
        plan: &Plan,
        layout: ValueLayout,
        former_databases: &[String],
    ) -> Result<Result<Self, String>, Failure> {
        let nulls = probe_row(plan, None);
        let nulls = nulls.as_tuple();
        let mut records = Vec::new();
        let mut drops_deletes = false;
        for (image, what) in [
            (Image::Read(nulls), "snapshot rows"),
            (Image::Inserted(nulls), "inserts"),
            (Image::Updated(nulls), "updates"),
            (Image::Deleted(nulls), "deletes"),
        ] {
            match encoder.encode(image).await? {
                Ok(record) => records.push(record),
                Err(cause) if cause == DROPPED && matches!(image, Image::Deleted(_)) => {
                    drops_deletes = true
                }
                Err(cause) => return Ok(Err(format!("its {what} are not published: {cause}"))),
            }
        }
        let Some(mut format) = Self::of_records(layout, &records, drops_deletes) else {
            let cause = "after the transforms, its records do not show what became of a row";
            return Ok(Err(cause.to_owned()));
        };
        format.former_databases = former_databases
            .iter()
            .map(|name| serde_json::Value::from(name.as_str()).to_string())
            .collect();
        let connector = encoder.builder.connector();
        let topic = raw_topic(connector, &plan.relation.name);
        let origin: &[_] = if format.layout.names_connector {
            &format.origin
        } else {
            &[]
        };
        format.owner_mark = OwnerMark::of(&records[0], &topic, &connector.topic_prefix, origin);
        format.may_omit_values = !connector.reads_omitted_values();
        let traits = encoder.builder.column_traits(plan.relation.oid);
        let omitted = traits.with_placeholder.iter();
        let omitted = omitted.filter(|at| !plan.key_positions.contains(at));
        let omitted = omitted.map(|at| (*at, Cell::Unchanged));
        let time = Cell::Text(PROBE_TIME.as_bytes());
        for (at, cell) in omitted.chain(traits.zoned_timestamps.iter().map(|at| (*at, time))) {
            let row = probe_row(plan, Some((at, cell)));
            if let Ok(record) = encoder.encode(Image::Updated(row.as_tuple())).await? {
                format.learn(value_text(&record), cell);
            }
        }
        Ok(Ok(format))
    }

    /// `None` unless a read, an insert and an update have the same row, and a delete has none.
    fn of_records(
        layout: ValueLayout,
        records: &[Record<'_>],
        drops_deletes: bool,
    ) -> Option<Self> {
        let mut format = Self {
            layout,
            fields: Vec::new(),
            origin: Vec::new(),
            merged_origins: HashSet::new(),
            former_databases: Vec::new(),
            connector_header: None,
            usual: None,
            owner_mark: OwnerMark::None,
            may_omit_values: false,
            drops_deletes,
        };
        let (others, deletes) = records.split_at(records.len() - usize::from(!drops_deletes));
        let fields_of = |record| match format.content(value_text(record))? {
            Content::Deleted => None,
            Content::Row(Members(mut members), _) => {
                members.retain(|(name, _)| !format.layout.added.iter().any(|it| it == name));
                Some(members)
            }
        };
        let read = others.first()?;
        let fields = fields_of(read)?;
        let is_same = |record| fields_of(record).as_ref() == Some(&fields);
        let is_delete = deletes
            .iter()
            .all(|delete| matches!(format.content(value_text(delete)), Some(Content::Deleted)));
        let has_one_key = records
            .iter()
            .all(|it| (&it.topic, &it.key) == (&read.topic, &read.key));
        if !is_delete || !has_one_key || !others.iter().all(is_same) {
            return None;
        }
        let fields = fields.into_iter().map(|(name, null)| Field {
            name: name.into_owned(),
            null: null.to_owned(),
            placeholder: None,
            is_zoned_timestamp: false,
        });
        format.fields = fields.collect();
        let value = Members::parse(value_text(read))?;
        let source = format.source(&value);
        let owner = source.as_ref().unwrap_or(&value);
        let origin = format.layout.origin.iter();
        let origin = origin.filter_map(|name| Some((name.clone(), owner.get(name)?.to_owned())));
        format.origin = origin.collect();
        let header = read.headers.iter().find(|it| it.name == CONNECTOR_HEADER);
        let header = header.filter(|_| source.is_none());
        format.connector_header = header.and_then(|it| Some(it.value.as_deref()?.to_vec()));
        format.usual = format.usual_envelope(value_text(read));
        Some(format)
    }

    fn usual_envelope(&self, read: &str) -> Option<UsualEnvelope> {
        let row = Members::parse(read)?.get(self.layout.row.as_ref()?)?;
        let member = |name: &str, text: &str| format!("\"{name}\":{text}");
        Some(UsualEnvelope {
            start: read[..row.as_ptr().addr() - read.as_ptr().addr()].to_owned(),
            origin: self
                .origin
                .iter()
                .map(|(name, text)| member(name, text))
                .collect(),
            read: self.layout.op.as_ref().map(|name| member(name, READ)),
        })
    }

    /// Notes which fields have changed, now that one column is `cell` instead of NULL.
    fn learn(&mut self, value: &str, cell: Cell<'_>) {
        let Some(Content::Row(row, _)) = self.content(value) else {
            return;
        };
        for (at, field) in self.fields.iter_mut().enumerate() {
            match row
                .get_near(at, &field.name)
                .filter(|text| *text != field.null)
            {
                Some(text) if cell == Cell::Unchanged => field.placeholder = Some(text.to_owned()),
                Some(text) => field.is_zoned_timestamp = text.starts_with(PROBE_TIME_JSON),
                None => {}
            }
        }
    }

    fn source<'a>(&self, value: &Members<'a>) -> Option<Members<'a>> {
        Members::parse(value.get(self.layout.source.as_ref()?)?)
    }

    /// Whether the rows of `other` have the same members, in any order.
    pub(super) fn has_fields_of(&self, other: &Self) -> bool {
        let is_shared = |own: &Field| other.fields.iter().any(|it| it.name == own.name);
        self.layout.row == other.layout.row
            && self.fields.len() == other.fields.len()
            && self.fields.iter().all(is_shared)
    }

    pub(super) fn accept_records_of(&mut self, partition: &Self) {
        let values = partition.origin.iter().map(|(_, value)| value.as_str());
        self.merged_origins.insert(values.collect());
        self.owner_mark.merge(&partition.owner_mark);
    }

    /// Whether `owner` names this connector, and this table or a partition that is merged with it.
    fn has_own_origin(&self, owner: &Members<'_>) -> bool {
        let mut is_this_table = true;
        let mut values = String::new();
        for (name, own) in &self.origin {
            let Some(mut value) = owner.get(name) else {
                continue;
            };
            if self.layout.database.as_ref() == Some(name)
                && self.former_databases.iter().any(|former| former == value)
            {
                value = own;
            }
            is_this_table &= value == own;
            values.push_str(value);
        }
        is_this_table || self.merged_origins.contains(&values)
    }

    /// `None` if the chain would not have written this value.
    fn content<'a>(&self, text: &'a str) -> Option<Content<'a>> {
        if text == "null" {
            return Some(Content::Deleted);
        } else if let Some(content) = self.usual.as_ref().and_then(|it| it.content(text)) {
            return Some(content);
        }
        let value = Members::parse(text)?;
        let source = self.source(&value);
        let owner = source.as_ref().unwrap_or(&value);
        if !self.has_own_origin(owner) {
            return None;
        }
        let member = |name: &Option<String>| value.get(name.as_ref()?);
        let is_read = member(&self.layout.op) == Some(READ);
        if member(&self.layout.deleted) == Some("\"true\"") {
            return Some(Content::Deleted);
        }
        Some(match &self.layout.row {
            None => Content::Row(value, is_read),
            Some(name) => match value.get(name)? {
                "null" => Content::Deleted,
                row => Content::Row(Members::parse(row)?, is_read),
            },
        })
    }

    /// Appends the cells of a value from the topic.
    pub(super) fn read_record(&self, text: &str, hashes: &Hashes, cells: &mut Vec<u32>) -> Kind {
        match self.content(text) {
            None => Kind::Unusable,
            Some(Content::Deleted) => Kind::Deleted,
            Some(Content::Row(row, is_read)) => {
                cells.extend(self.values(&row).map(|(field, text)| {
                    let omitted = field.placeholder.as_deref().unwrap_or("null");
                    let is_omitted = self.may_omit_values && !is_read && text == omitted;
                    hashes.cell(field.normalize(text), is_omitted)
                }));
                if self.owner_mark.is_shown(text) {
                    Kind::Live
                } else {
                    Kind::Unmarked
                }
            }
        }
    }

    /// Appends the cells of a row's value.
    pub(super) fn read_row(&self, text: &str, hashes: &Hashes, cells: &mut Vec<u32>) -> Kind {
        let Some(Content::Row(row, _)) = self.content(text) else {
            return Kind::Unusable;
        };
        cells.extend(self.values(&row).map(|(field, text)| {
            let can_be_toast = field.placeholder.is_some() || text.len() >= MIN_TOAST_BYTES;
            hashes.cell(field.normalize(text), can_be_toast && text != field.null)
        }));
        Kind::Live
    }

    /// A record from before a column was added lacks it, which a consumer reads as null.
    fn values<'a>(&self, row: &Members<'a>) -> impl Iterator<Item = (&Field, &'a str)> {
        let fields = self.fields.iter().enumerate();
        fields.map(|(at, field)| (field, row.get_near(at, &field.name).unwrap_or("null")))
    }
}

impl Field {
    fn normalize<'a>(&self, text: &'a str) -> &'a str {
        match text.strip_suffix("Z\"").filter(|_| self.is_zoned_timestamp) {
            Some(time) if time.contains('.') => time.trim_end_matches('0').trim_end_matches('.'),
            Some(time) => time,
            None => text,
        }
    }
}

/// A row of NULLs, except for one cell.
fn probe_row(plan: &Plan, cell: Option<(usize, Cell<'_>)>) -> OwnedTuple {
    let at = |index| {
        cell.filter(|it| it.0 == index)
            .map_or(Cell::Null, |it| it.1)
    };
    OwnedTuple::from_cells((0..plan.relation.columns.len()).map(at))
}
