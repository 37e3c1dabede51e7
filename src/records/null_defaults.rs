//! Which parts of a connector file publish a column's default in place of NULL.

use crate::config::{Converter, EnvelopeEffect, NullEffect, SourceConnector, Transform};

const OPTION: &str = "replace.null.with.default=false";

/// How to keep NULL in the values of change events; empty if nothing replaces it.
pub(crate) fn remedies(connector: &SourceConnector) -> Vec<String> {
    let mut remedies = Vec::from_iter(of_converter(&connector.routing.converters.value));
    // Until then, only Flatten reaches the columns.
    let mut is_unwrapped = false;
    for transform in &connector.routing.transforms {
        is_unwrapped |= transform.kind.unwraps_envelope();
        remedies.extend(of_transform(transform).filter(|_| is_unwrapped));
        is_unwrapped |= transform.kind.effects().envelope == EnvelopeEffect::ExtractsField;
    }
    remedies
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
    match transform.kind.effects().nulls {
        NullEffect::Keeps => None,
        NullEffect::ReplacesByOption => Some(format!("set transforms.{alias}.{OPTION}")),
    }
}
