//! What a reader of a table's topic needs to know: where the row is in a value, and what its columns can hide.

use crate::common::table::Oid;
use crate::config::{
    ChangeTransform, DeleteHandling, FieldAction, FieldTransform, SourceConnector, TransformKind,
    Unwrap,
};
use crate::records::columns::UnchangedToast;
use crate::records::types::Codec;
use crate::records::{RecordBuilder, described, raw_topic, transform};
use crate::source::row::Relation;

/// The members of a value after the chain.
#[derive(Debug, Clone, Default)]
pub(crate) struct ValueLayout {
    /// The member with the row; `None` if the value itself is the row.
    pub(crate) row: Option<String>,
    /// The member with the `source` block.
    pub(crate) source: Option<String>,
    pub(crate) op: Option<String>,
    /// The member that is `"true"` in a delete.
    pub(crate) deleted: Option<String>,
    /// The members of the row that are no columns.
    pub(crate) added: Vec<String>,
    /// The members that name the connector and the table, in `source` or else in the value.
    pub(crate) origin: Vec<String>,
    /// The one of them that names the database.
    pub(crate) database: Option<String>,
    /// One of them names the connector. A database's name does not, because shards often share it.
    pub(crate) names_connector: bool,
}

const ORIGIN: [&str; 4] = ["name", "db", "schema", "table"];

impl ValueLayout {
    /// Predicates on headers can make it wrong, so a caller must try it on records.
    pub(crate) fn of(connector: &SourceConnector, relation: &Relation) -> Result<Self, String> {
        let mut layout = Self {
            row: Some("after".to_owned()),
            source: Some("source".to_owned()),
            op: Some("op".to_owned()),
            origin: ORIGIN.map(str::to_owned).into(),
            database: Some("db".to_owned()),
            names_connector: true,
            ..Self::default()
        };
        let topic = raw_topic(connector, &relation.name);
        for transform in transform::possible_transforms(&connector.routing.transforms, topic) {
            let refusal = |effect: &str| Err(format!("the transform {} {effect}", transform.alias));
            let is_envelope = layout.row.is_some();
            match &transform.kind {
                TransformKind::Change(ChangeTransform::Unwrap(options)) if is_envelope => {
                    if options.drop_fields.is_some() {
                        return refusal("drops fields from some records");
                    }
                    layout = Self::unwrapped(options);
                }
                TransformKind::Change(ChangeTransform::Flatten(it))
                    if is_envelope && !it.of_key =>
                {
                    return refusal("flattens the envelope");
                }
                TransformKind::Fields(FieldTransform {
                    of_key: false,
                    action,
                    ..
                }) => match action {
                    FieldAction::ExtractField(name) if layout.row.as_ref() == Some(name) => {
                        layout = Self::default();
                    }
                    FieldAction::ExtractField(_) => return refusal("leaves no row in the value"),
                    FieldAction::ReplaceField { renames, .. } => layout.rename(renames),
                    _ => {}
                },
                _ => {}
            }
        }
        Ok(layout)
    }

    fn unwrapped(options: &Unwrap) -> Self {
        let named = |fields: &[&str]| -> Vec<String> {
            let added = options.fields.iter();
            let added = added.filter(|it| fields.contains(&it.field.as_str()));
            added.map(|it| it.name.clone()).collect()
        };
        let deleted = (options.deletes == DeleteHandling::Rewrite).then(|| "__deleted".to_owned());
        let added = options.fields.iter().map(|it| it.name.clone());
        Self {
            op: named(&["op"]).pop(),
            origin: named(&ORIGIN),
            database: named(&["db"]).pop(),
            names_connector: !named(&["name"]).is_empty(),
            added: added.chain(deleted.clone()).collect(),
            deleted,
            ..Self::default()
        }
    }

    fn rename(&mut self, renames: &[(String, String)]) {
        let origin = match self.source {
            Some(_) => Vec::new(),
            None => self.origin.iter_mut().chain(&mut self.database).collect(),
        };
        let single = [
            &mut self.row,
            &mut self.source,
            &mut self.op,
            &mut self.deleted,
        ];
        for name in single
            .into_iter()
            .flatten()
            .chain(&mut self.added)
            .chain(origin)
        {
            if let Some((_, new)) = renames.iter().find(|(old, _)| old == name) {
                name.clone_from(new);
            }
        }
    }
}

/// The positions in a row of the columns whose values have more than one encoding.
#[derive(Debug, Default)]
pub(crate) struct ColumnTraits {
    /// An update can have a placeholder instead.
    pub(crate) with_placeholder: Vec<usize>,
    /// Debezium 1.x wrote no trailing zeros in a fraction of a second.
    pub(crate) zoned_timestamps: Vec<usize>,
    /// The key columns whose records have the very text that Postgres sends.
    pub(crate) plain_keys: Vec<usize>,
}

/// The value of one key column in a record.
#[derive(Debug, PartialEq)]
pub(crate) struct KeyPart {
    pub(crate) text: String,
    /// It was a JSON string.
    pub(crate) is_string: bool,
}

impl RecordBuilder {
    /// For a table that has been bound.
    pub(crate) fn column_traits(&self, oid: Oid) -> ColumnTraits {
        let placeholder = &self.connector.routing.values.unavailable_placeholder;
        let bound = described(&self.tables, &self.by_oid, oid);
        let mut traits = ColumnTraits::default();
        for column in bound.iter().flat_map(|it| &it.table.columns) {
            if column.unchanged_toast(placeholder) == Some(UnchangedToast::Placeholder) {
                traits.with_placeholder.push(column.index);
            }
            if matches!(column.codec, Codec::TimestampZoned { .. }) {
                traits.zoned_timestamps.push(column.index);
            }
        }
        let key = bound.iter().flat_map(|it| &it.table.key);
        traits
            .plain_keys
            .extend(key.filter(|it| it.codec.is_plain()).map(|it| it.index));
        traits
    }

    /// Guesses the texts of the columns at `positions` from the first `parts` of a record's key.
    pub(crate) fn key_texts(
        &self,
        oid: Oid,
        parts: &[KeyPart],
        positions: &[usize],
    ) -> Option<Vec<String>> {
        let key = &described(&self.tables, &self.by_oid, oid)?.table.key;
        let text = |position: &usize| {
            let at = key.iter().position(|column| column.index == *position)?;
            key[at].codec.postgres_text(parts.get(at)?)
        };
        positions.iter().map(text).collect()
    }
}
