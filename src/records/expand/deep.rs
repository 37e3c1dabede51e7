//! The deep form of a document: objects in arrays are merged at every depth, and mixed numbers are widened.

use std::collections::HashMap;
use std::sync::Arc;

use super::budget::{Budget, TooLarge};
use super::search::NameSearch;
use super::{Inference, Loss, NotInferable, is_rounded, schemas};
use crate::records::json::Node;
use crate::records::names;
use crate::records::schema::{Field, Kind, Schema};
use crate::records::value::Value;

/// The deep form, if there is one. `shallow` is the value of the shallow form if that lacks members: the
/// result then has all of its values and more, and leaves out a member whose types conflict, as it does.
pub(super) fn expand<'t>(
    inference: Inference,
    path: Option<&str>,
    node: Node<'t>,
    shallow: Option<&Value<'t>>,
    mut budget: Budget,
    loss: &mut Loss,
) -> Result<Option<(Arc<Schema>, Value<'t>)>, TooLarge> {
    if !matches!(node, Node::Object(_)) {
        return Ok(None);
    }
    let merger = Merger {
        inference,
        omits_conflicts: shallow.is_some(),
    };
    let Ok(Some(mut schema)) = merger.schema(&[&node]) else {
        return Ok(None);
    };
    schemas::name_structs(&mut schema, path, &mut budget)?;
    budget.count_nulls(&node, &schema)?;
    let widening = Inference {
        widens_numbers: true,
        ..inference
    };
    let Ok(value) = widening.document(node, &schema, loss) else {
        return Ok(None);
    };
    let is_better =
        shallow.is_none_or(|shallow| contains(&value, shallow) && !contains(shallow, &value));
    Ok(is_better.then_some((schema, value)))
}

/// Whether `whole` has every value of `part` that is not null.
fn contains<'t>(whole: &Value<'t>, part: &Value<'t>) -> bool {
    match (whole, part) {
        (_, Value::Null) => true,
        (Value::List(whole), Value::List(part)) => {
            let mut pairs = whole.iter().zip(part);
            pairs.all(|(whole, part)| contains(whole, part))
        }
        (Value::Struct(whole), Value::Struct(part)) => {
            let mut search = NameSearch::default();
            let mut members = part.members().filter(|(.., value)| **value != Value::Null);
            members.all(|(name, _, value)| {
                let position = search.find(whole.schema.fields(), |field| &*field.name, name);
                let own = position.and_then(|at| whole.values.get(at));
                own.is_some_and(|own| contains(own, value))
            })
        }
        _ => whole == part,
    }
}

struct Merger {
    inference: Inference,
    omits_conflicts: bool,
}

impl Merger {
    /// The one schema of all nodes at a path; `None` if they are left out.
    fn schema(&self, nodes: &[&Node<'_>]) -> Result<Option<Arc<Schema>>, NotInferable> {
        let mut nodes = nodes.to_vec();
        nodes.retain(|node| !matches!(node, Node::Null));
        let kind = match nodes.first() {
            None if self.inference.keeps_nulls() => Kind::Bytes,
            None => return Ok(None),
            Some(Node::Object(_)) => return self.object(&nodes).map(Some),
            Some(Node::Array(_)) => match self.item(&nodes)? {
                Some(item) => Kind::Array(item),
                None => return Ok(None),
            },
            Some(_) => scalar_kind(&nodes)?,
        };
        Ok(Some(schemas::optional(kind)))
    }

    /// The schema of the items of all `arrays`.
    fn item(&self, arrays: &[&Node<'_>]) -> Result<Option<Arc<Schema>>, NotInferable> {
        let mut items: Vec<&Node<'_>> = Vec::new();
        for array in arrays {
            let Node::Array(own) = array else {
                return Err(NotInferable);
            };
            items.extend(own);
        }
        if items.is_empty() {
            let text = || schemas::optional(Kind::String);
            return Ok(self.inference.keeps_empty_arrays().then(text));
        }
        self.schema(&items)?.map(Some).ok_or(NotInferable)
    }

    fn object(&self, objects: &[&Node<'_>]) -> Result<Arc<Schema>, NotInferable> {
        let mut by_name: Vec<(String, Vec<&Node<'_>>)> = Vec::new();
        let mut positions = HashMap::new();
        for object in objects {
            let Node::Object(members) = object else {
                return Err(NotInferable);
            };
            for (name, node) in members {
                if !self.inference.keeps(node) {
                    continue;
                }
                let name = names::field_name(self.inference.field_names, name);
                let at = *positions.entry(name).or_insert_with_key(|name| {
                    by_name.push((name.clone(), Vec::new()));
                    by_name.len() - 1
                });
                by_name[at].1.push(node);
            }
        }
        let mut fields = Vec::with_capacity(by_name.len());
        for (name, nodes) in by_name {
            match self.schema(&nodes) {
                Ok(Some(schema)) if !name.is_empty() => fields.push(Field {
                    name: name.into(),
                    schema,
                }),
                _ if self.omits_conflicts => {}
                _ => return Err(NotInferable),
            }
        }
        Ok(schemas::optional(Kind::Struct(fields)))
    }
}

/// The narrowest type that holds all `nodes` exactly.
fn scalar_kind(nodes: &[&Node<'_>]) -> Result<Kind, NotInferable> {
    let all = |test: fn(&Node<'_>) -> bool| nodes.iter().all(|node| test(node));
    if all(|node| matches!(node, Node::String(_))) {
        Ok(Kind::String)
    } else if all(|node| matches!(node, Node::Boolean(_))) {
        Ok(Kind::Boolean)
    } else if all(|node| matches!(node, Node::Int(_))) {
        Ok(Kind::Int32)
    } else if all(|node| matches!(node, Node::Int(_) | Node::Long(_))) {
        Ok(Kind::Int64)
    } else if all(fits_double) {
        Ok(Kind::Float64)
    } else {
        Err(NotInferable)
    }
}

/// An integer must survive both as a double's bits, for Avro, and as the digits that a double prints.
fn fits_double(node: &Node<'_>) -> bool {
    match node {
        Node::Int(_) | Node::Double(_) => true,
        Node::Long(integer) => {
            let double = *integer as f64;
            double as i128 == i128::from(*integer) && !is_rounded(&integer.to_string(), double)
        }
        _ => false,
    }
}
