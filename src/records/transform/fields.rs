//! What HeaderFrom, ReplaceField, ExtractField and SetSchemaMetadata do to a struct.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use super::cache::SchemaCache;
use super::structs::{self, Layout};
use crate::config::{FieldAction, FieldTransform};
use crate::records::draft::{DraftHeader, Part};
use crate::records::names::adjusts_to;
use crate::records::problem::RowProblem;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::{Struct, Value};
use crate::records::{document, value};

impl FieldTransform {
    /// The class's name.
    pub(super) fn label(&self) -> &'static str {
        match self.action {
            FieldAction::HeaderFrom { .. } => "HeaderFrom",
            FieldAction::ReplaceField { .. } => "ReplaceField",
            FieldAction::ExtractField(_) => "ExtractField",
            FieldAction::SetSchemaMetadata { .. } => "SetSchemaMetadata",
        }
    }

    /// Changes a key or a value; HeaderFrom adds to the headers.
    pub(super) fn apply<'a>(
        &'a self,
        layouts: &mut SchemaCache<Layout>,
        change_events: bool,
        part: &mut Part<'a>,
        headers: &mut Vec<DraftHeader<'a>>,
    ) -> Result<(), RowProblem> {
        document::split(part);
        let Value::Struct(members) = &mut part.value else {
            return self.apply_to_other(layouts, part, change_events);
        };
        let mut fills_defaults = self.null_to_default;
        match &self.action {
            FieldAction::HeaderFrom {
                fields,
                headers: names,
                remove,
            } => {
                for (field, name) in fields.iter().zip(names) {
                    let at = self.position(&members.schema, field)?;
                    let header = structs::copy(members, at, self.null_to_default);
                    headers.push((Cow::Borrowed(name), header));
                }
                if !remove {
                    return Ok(());
                }
                // In an outbox event, the router has decided that.
                fills_defaults &= change_events;
            }
            FieldAction::ExtractField(field) => {
                let at = self.position(&members.schema, field)?;
                *part = match members.values[at] {
                    Value::Null => structs::copy(members, at, self.null_to_default),
                    _ => Part {
                        schema: Some(Arc::clone(&members.schema.fields()[at].schema)),
                        value: structs::take(members, at),
                    },
                };
                return Ok(());
            }
            FieldAction::ReplaceField { .. } | FieldAction::SetSchemaMetadata { .. } => {}
        }
        let layout = layouts.get(&members.schema, || self.layout(&members.schema))?;
        if fills_defaults {
            structs::fill_defaults(members);
        }
        if matches!(self.action, FieldAction::ReplaceField { .. }) {
            self.check_types(layout, members)?;
        }
        *part = layout.take(members);
        Ok(())
    }

    /// What is no struct passes only where there is nothing to look into.
    fn apply_to_other(
        &self,
        layouts: &mut SchemaCache<Layout>,
        part: &mut Part<'_>,
        change_events: bool,
    ) -> Result<(), RowProblem> {
        match (&self.action, &part.value, part.schema.as_ref()) {
            (FieldAction::ReplaceField { .. }, Value::Null, _)
            | (
                FieldAction::ExtractField(_) | FieldAction::SetSchemaMetadata { .. },
                Value::Null,
                None,
            ) => Ok(()),
            (FieldAction::SetSchemaMetadata { .. }, Value::Null, Some(schema))
                if matches!(schema.kind, Kind::Struct(_)) =>
            {
                let layout = layouts.get(schema, || self.layout(schema))?;
                part.schema = Some(Arc::clone(&layout.schema));
                Ok(())
            }
            (FieldAction::ExtractField(name), Value::Null, Some(schema))
                if matches!(schema.kind, Kind::Struct(_)) =>
            {
                let field = schema.fields().iter().find(|field| *field.name == **name);
                let field = field.ok_or_else(|| structs::no_such_field(self.label(), name))?;
                part.schema = Some(Arc::clone(&field.schema));
                Ok(())
            }
            _ if change_events => Err(structs::not_a_struct(self.label(), &part.value)),
            _ => Err(RowProblem::new(format!(
                "{} requires a struct; place columns in the envelope",
                self.label()
            ))),
        }
    }

    /// The new schema of a struct, and where its values come from.
    fn layout(&self, schema: &Schema) -> Result<Layout, RowProblem> {
        let all = 0..schema.fields().len();
        match &self.action {
            FieldAction::HeaderFrom { fields, .. } => {
                let kept = all.filter(|&at| !is_listed(schema, &schema.fields()[at].name, fields));
                Ok(Layout::of_fields(schema, kept.collect()))
            }
            FieldAction::SetSchemaMetadata { name, version } => Ok(Layout {
                schema: Arc::new(schema.relabeled(name.as_deref(), *version)),
                positions: all.collect(),
            }),
            _ => self.replaced(schema),
        }
    }

    /// The layout of ReplaceField. An expanded payload can have any number of fields, so only a renamed one is
    /// searched for.
    fn replaced(&self, schema: &Schema) -> Result<Layout, RowProblem> {
        let renames: Vec<(&str, &str)> = self
            .renames()
            .iter()
            .map(|(old, new)| (own_name(schema, old), new.as_str()))
            .collect();
        let mut fields = Vec::new();
        let mut positions = Vec::new();
        let mut names = HashSet::with_capacity(schema.fields().len());
        let mut is_taken = vec![false; schema.fields().len()];
        for (own_position, field) in schema.fields().iter().enumerate() {
            let old_name: &str = &field.name;
            if !self.keeps(schema, old_name) {
                continue;
            }
            let rename = renames.iter().find(|(old, _)| *old == old_name);
            let name = rename.map_or(old_name, |(_, new)| *new);
            if !names.insert(name) {
                return Err(structs::repeated_name(self.label(), name));
            }
            // Looked up by the way back, even when no rename led here.
            let source = self.name_before(name);
            let at = if source == old_name {
                own_position
            } else {
                self.position(schema, source)?
            };
            if is_taken[at] {
                let reason = "ReplaceField renames one field twice";
                return Err(RowProblem::column(name, reason));
            }
            is_taken[at] = true;
            positions.push(at);
            fields.push(Field {
                name: name.into(),
                schema: Arc::clone(&field.schema),
            });
        }
        let schema = Arc::new(structs::with_fields(schema, fields));
        Ok(Layout { schema, positions })
    }

    fn check_types(&self, layout: &Layout, members: &Struct<'_>) -> Result<(), RowProblem> {
        let mut fields = layout.schema.fields().iter().zip(&layout.positions);
        match fields.find(|(field, at)| !value::fits(&field.schema, &members.values[**at])) {
            Some((field, _)) => Err(RowProblem::column(
                self.name_before(&field.name),
                "ReplaceField renames cause a type mismatch",
            )),
            None => Ok(()),
        }
    }

    fn keeps(&self, schema: &Schema, name: &str) -> bool {
        let FieldAction::ReplaceField {
            include, exclude, ..
        } = &self.action
        else {
            return true;
        };
        !is_listed(schema, name, exclude)
            && (include.is_empty() || is_listed(schema, name, include))
    }

    fn renames(&self) -> &[(String, String)] {
        match &self.action {
            FieldAction::ReplaceField { renames, .. } => renames,
            _ => &[],
        }
    }

    fn name_before<'n>(&'n self, name: &'n str) -> &'n str {
        let rename = self.renames().iter().find(|(_, new)| new == name);
        rename.map_or(name, |(old, _)| old)
    }

    fn position(&self, schema: &Schema, name: &str) -> Result<usize, RowProblem> {
        let at = schema.position(own_name(schema, name));
        at.ok_or_else(|| structs::no_such_field(self.label(), name))
    }
}

/// The name of the member that a configured name means: a JSON key also answers to its adjusted name.
fn own_name<'n>(schema: &'n Schema, configured: &'n str) -> &'n str {
    let mode = document::adjustment(schema);
    let mut keys = schema.fields().iter().map(|field| &*field.name);
    // An adjusted name must not displace the member that really has it.
    keys.find(|key| adjusts_to(mode, key, configured))
        .filter(|_| schema.position(configured).is_none())
        .unwrap_or(configured)
}

/// Whether the list has a member's key or its adjusted name.
fn is_listed(schema: &Schema, key: &str, list: &[String]) -> bool {
    let mode = document::adjustment(schema);
    list.iter()
        .any(|name| name == key || adjusts_to(mode, key, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> Part<'static> {
        let field = |name: &str, schema: Schema| Field {
            name: name.into(),
            schema: Arc::new(schema),
        };
        let mut defaulting = Schema::optional(Kind::Int32);
        defaulting.default = Some(Value::Int32(7));
        let schema = Schema::new(Kind::Struct(vec![
            field("a", Schema::new(Kind::Int32)),
            field("b", defaulting),
        ]));
        Part::of_struct(&Arc::new(schema), vec![Value::Int32(1), Value::Null])
    }

    fn applied(action: &FieldTransform, part: Part<'static>) -> Result<String, RowProblem> {
        let mut part = part;
        let mut headers = Vec::new();
        action.apply(&mut SchemaCache::default(), false, &mut part, &mut headers)?;
        let shown = |value: &Value<'_>| match value {
            Value::Struct(members) => members
                .members()
                .map(|(name, _, value)| format!("{name}={value:?}"))
                .collect::<Vec<_>>()
                .join(" "),
            value => format!("{value:?}"),
        };
        let headers: String = headers
            .iter()
            .map(|(name, part)| format!(" {name}:{}", shown(&part.value)))
            .collect();
        Ok(shown(&part.value) + &headers)
    }

    fn members(action: FieldAction, null_to_default: bool) -> FieldTransform {
        FieldTransform {
            of_key: false,
            null_to_default,
            action,
        }
    }

    fn replace(include: &str, exclude: &str, renames: &[(&str, &str)]) -> FieldTransform {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let action = FieldAction::ReplaceField {
            include: list(include),
            exclude: list(exclude),
            renames: renames
                .iter()
                .map(|(old, new)| ((*old).to_owned(), (*new).to_owned()))
                .collect(),
        };
        members(action, true)
    }

    fn extract(field: &str, null_to_default: bool) -> FieldTransform {
        members(FieldAction::ExtractField(field.to_owned()), null_to_default)
    }

    #[test]
    fn moved_members_leave_the_struct() {
        let action = |fields: &[&str]| {
            let action = FieldAction::HeaderFrom {
                fields: fields.iter().map(|&field| field.to_owned()).collect(),
                headers: vec!["h".to_owned(); fields.len()],
                remove: true,
            };
            members(action, true)
        };
        assert_eq!(
            applied(&action(&["a"]), pair()).unwrap(),
            "b=Null h:Int32(1)"
        );
        assert_eq!(
            applied(&action(&["b"]), pair()).unwrap(),
            "a=Int32(1) h:Int32(7)"
        );
        assert!(applied(&action(&["a", "c"]), pair()).is_err());
    }

    #[test]
    fn members_are_kept_left_out_and_renamed() {
        for (action, expected) in [
            (replace("", "a", &[]), "b=Int32(7)"),
            (replace("a", "", &[]), "a=Int32(1)"),
            (replace("a b", "a", &[]), "b=Int32(7)"),
            (replace("c", "", &[]), ""),
            (replace("b", "", &[("b", "c")]), "c=Int32(7)"),
            // Names to keep are the old ones.
            (replace("c", "", &[("b", "c")]), ""),
            (replace("a", "", &[("a", "b")]), "b=Int32(1)"),
            (
                replace("", "", &[("a", "b"), ("b", "a")]),
                "b=Int32(1) a=Int32(7)",
            ),
            (replace("", "", &[("x", "y")]), "a=Int32(1) b=Int32(7)"),
        ] {
            assert_eq!(applied(&action, pair()).unwrap(), expected);
        }
        assert!(applied(&replace("", "", &[("a", "b")]), pair()).is_err());
        assert!(applied(&replace("", "", &[("x", "b")]), pair()).is_err());
    }

    #[test]
    fn one_member_becomes_the_whole() {
        assert_eq!(applied(&extract("a", true), pair()).unwrap(), "Int32(1)");
        assert_eq!(applied(&extract("b", true), pair()).unwrap(), "Int32(7)");
        assert_eq!(applied(&extract("b", false), pair()).unwrap(), "Null");
        assert!(applied(&extract("c", true), pair()).is_err());
    }

    #[test]
    fn a_tombstone_passes_and_a_text_does_not() {
        let part = |schema: Option<Kind>, value| Part {
            schema: schema.map(|kind| Arc::new(Schema::optional(kind))),
            value,
        };
        let text = || Value::String("x".into());
        let replace = replace("", "a", &[]);
        let extract = extract("a", true);
        assert_eq!(applied(&replace, part(None, Value::Null)).unwrap(), "Null");
        assert_eq!(applied(&extract, part(None, Value::Null)).unwrap(), "Null");
        // Where there is a schema, ExtractField looks into it, and ReplaceField does not.
        let null = || part(Some(Kind::String), Value::Null);
        assert_eq!(applied(&replace, null()).unwrap(), "Null");
        assert!(applied(&extract, null()).is_err());
        for action in [replace, extract] {
            assert!(applied(&action, part(Some(Kind::String), text())).is_err());
            assert!(applied(&action, part(None, text())).is_err());
        }
    }
}
