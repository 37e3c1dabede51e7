//! Which parts of a connector file publish a column's default in place of NULL.

use crate::config::{Converter, EnvelopeEffect, SourceConnector, Transform};

const OPTION: &str = "replace.null.with.default=false";

/// How to keep NULL in the values of change events; empty if nothing replaces it.
pub(crate) fn remedies(connector: &SourceConnector) -> Vec<String> {
    let mut remedies = Vec::from_iter(of_converter(&connector.routing.converters.value));
    remedies.extend(transforms_of_columns(connector).filter_map(of_transform));
    remedies
}

/// The transforms of change events that would publish a column's default with `replace.null.with.default=true`.
pub(crate) fn transforms_with_option(
    connector: &SourceConnector,
) -> impl Iterator<Item = &Transform> {
    transforms_of_columns(connector).filter(|transform| transform.kind.can_fill_value())
}

/// The transforms that reach the columns, and not only the envelope.
fn transforms_of_columns(connector: &SourceConnector) -> impl Iterator<Item = &Transform> {
    let mut is_unwrapped = false;
    connector
        .routing
        .transforms
        .iter()
        .filter(move |transform| {
            let reaches_columns = is_unwrapped || transform.kind.unwraps_envelope();
            is_unwrapped = reaches_columns
                || transform.kind.effects().envelope == EnvelopeEffect::ExtractsField;
            reaches_columns
        })
}

fn of_converter(converter: &Converter) -> Option<String> {
    match converter {
        Converter::Json(json) if json.null_to_default => {
            Some(format!("set value.converter.{OPTION}"))
        }
        Converter::Avro(avro) if avro.null_to_default && !avro.uses_registered_schema() => {
            Some("set value.converter.ignore.default.for.nullables=true".to_owned())
        }
        _ => None,
    }
}

fn of_transform(transform: &Transform) -> Option<String> {
    let alias = &transform.alias;
    transform
        .kind
        .effects()
        .replaces_nulls
        .then(|| format!("set transforms.{alias}.{OPTION}"))
}
