//! Reads a router's computed columns, and rejects the options that they cannot be combined with.

mod template;
#[cfg(test)]
mod tests;

pub(crate) use template::{ComputedColumn, ComputedKind, Context, Reference, Segment};

use super::problem::Findings;
use super::properties::ROUTER;
use super::settings::{Settings, View};
use super::syntax::statement::mentions;
use super::validated::{Converter, Place, Router, SourceConnector, TransformKind};

const HEADERS: &str = "table.field.event.headers";
const KEY_FALLBACK: &str = "table.field.event.payload.id";

/// The kind of computed column that the property with this full name defines, if any.
pub(super) fn kind_of(property: &str) -> Option<ComputedKind> {
    let (_, option) = property.rsplit_once(".computed.")?;
    let (kind, _) = option.split_once('.')?;
    ComputedKind::ALL.into_iter().find(|it| it.name() == kind)
}

/// The valid computed columns among a router's options.
pub(super) fn read(view: &View<'_>, findings: &mut Findings) -> Vec<ComputedColumn> {
    let mut columns: Vec<ComputedColumn> = Vec::new();
    for (kind_and_name, template) in view.below("computed.") {
        let option = format!("computed.{kind_and_name}");
        match ComputedColumn::parse(kind_and_name, template) {
            Ok(column) => match columns.iter().find(|other| other.name == column.name) {
                Some(other) => {
                    let text = format!("defines the same column as {}", other.option());
                    view.problem(&option, text, findings);
                }
                None => columns.push(column),
            },
            Err(text) => view.problem(&option, text, findings),
        }
    }
    columns
}

/// Checks the computed columns of each router against the rest of the connector.
pub(super) fn validate(connector: &SourceConnector, settings: &Settings, findings: &mut Findings) {
    for transform in &connector.routing.transforms {
        let TransformKind::EventRouter(router) = &transform.kind else {
            continue;
        };
        let prefix = format!("transforms.{}.", transform.property_alias());
        let view = settings.view(&prefix, &ROUTER);
        for column in &router.computed {
            reject_roles(router, column, &view, findings);
            for text in problems(connector, router, column) {
                view.problem(&column.option(), text, findings);
            }
            for text in warnings(connector, router, column) {
                view.warn(&column.option(), text, findings);
            }
        }
    }
}

/// Reports each option that names `column` although it cannot use it.
fn reject_roles(
    router: &Router,
    column: &ComputedColumn,
    view: &View<'_>,
    findings: &mut Findings,
) {
    let name = &column.name;
    let mut reject = |option: &str, reason: &str| {
        let text = format!("names the computed column {name:?}, but {reason}");
        view.problem(option, text, findings);
    };
    for (option, named) in [
        ("table.field.event.id", Some(&router.id)),
        ("table.field.event.timestamp", router.timestamp.as_ref()),
        (
            "table.field.event.schema.version",
            router.schema_version.as_ref(),
        ),
        (KEY_FALLBACK, router.key_fallback.as_ref()),
        ("tracing.span.context.field", router.tracing.as_ref()),
    ] {
        if named == Some(name) {
            reject(option, "needs a stored column");
        }
    }
    const NEEDS_TEXT: &str = "needs text instead of bytes";
    const ID_IS_STORED: &str =
        "the header id must stay the stored event id; use another header name";
    let is_bytes = column.kind == ComputedKind::Base64;
    if router.route_by == *name && is_bytes {
        reject("route.by.field", NEEDS_TEXT);
    }
    if router.headers_column.as_ref() == Some(name) {
        if is_bytes {
            reject(HEADERS, NEEDS_TEXT);
        } else if column.has_member("id") {
            reject(HEADERS, ID_IS_STORED);
        }
    }
    for placement in router.placements.iter().filter(|it| it.column == *name) {
        let reason = match placement.place {
            Place::Header if placement.alias == "id" => ID_IS_STORED,
            Place::Partition if is_bytes => NEEDS_TEXT,
            _ => continue,
        };
        reject("table.fields.additional.placement", reason);
    }
}

fn problems(connector: &SourceConnector, router: &Router, column: &ComputedColumn) -> Vec<String> {
    let mut problems = Vec::new();
    for name in column.stored_columns() {
        if router.computed_column(name).is_some() {
            problems.push(format!(
                "references the computed column {name:?}, but references read stored columns only; if \
                 the table has a column of that name, rename the computed one"
            ));
        }
    }
    let converters = &connector.routing.converters;
    let mut transforms = connector.routing.transforms.iter();
    let decodes = transforms.any(|it| matches!(it.kind, TransformKind::DecodeMessage { .. }));
    let has_fallback = router.key == column.name && router.key_fallback.is_some();
    for (is_used, feature) in [
        (converters.key.avro().is_some(), "Avro (key.converter)"),
        (converters.value.avro().is_some(), "Avro (value.converter)"),
        (
            router.expand.is_some(),
            "JSON expansion (table.expand.json.payload)",
        ),
        (
            decodes,
            "logical messages (DecodeLogicalDecodingMessageContent)",
        ),
        (has_fallback, KEY_FALLBACK),
    ] {
        if is_used {
            problems.push(format!("is not supported together with {feature}"));
        }
    }
    problems
}

fn warnings(connector: &SourceConnector, router: &Router, column: &ComputedColumn) -> Vec<String> {
    if !router.publishes(&column.name) {
        return vec![format!(
            "has no effect until an option such as table.field.event.payload names {:?}",
            column.name
        )];
    }
    let mut warnings = Vec::new();
    if column.kind == ComputedKind::Json
        && router.payload == column.name
        && matches!(connector.routing.converters.value, Converter::Json(_))
    {
        warnings.push(
            "JsonConverter writes this document as one quoted string; to publish it as it is, set \
             value.converter=org.apache.kafka.connect.storage.StringConverter"
                .to_owned(),
        );
    }
    let is_marker = |name: &&str| *name != router.id && may_be_marker(connector, name);
    if let Some(marker) = column.stored_columns().find(is_marker) {
        warnings.push(format!(
            "references column {marker:?}, which seems to change when a row is marked as sent; a marked \
             row then gives another record than the one in Kafka, so verification may not find it, and \
             a repair or recovery publishes the new value; remove the reference"
        ));
    }
    warnings
}

/// Whether the `SET` list of `mark.sent.statement` names the column. Without such a list, as when the
/// statement calls a function, `mark.unsent.condition` decides.
fn may_be_marker(connector: &SourceConnector, column: &str) -> bool {
    let options = &connector.recovery;
    let statement = options
        .mark_statement
        .as_ref()
        .map_or("", |it| it.sql.as_str());
    let words: Vec<&str> = statement.split_whitespace().collect();
    let Some(set) = words.iter().position(|it| it.eq_ignore_ascii_case("set")) else {
        return mentions(
            options.unsent_condition.as_deref().unwrap_or_default(),
            column,
        );
    };
    let list = &words[set + 1..];
    let end = list.iter().rposition(|it| it.eq_ignore_ascii_case("where"));
    mentions(&list[..end.unwrap_or(list.len())].join(" "), column)
}
