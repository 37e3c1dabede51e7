//! The options of `ExtractNewRecordState`.

use crate::config::problem::Findings;
use crate::config::settings::View;
use crate::config::validated::{AddedField, DeleteHandling, DropFields, TransformKind, Unwrap};
use crate::config::value;

const MODE: &str = "delete.tombstone.handling.mode";
/// Debezium ignores these two since 3.2.
const OLD_MODE: &str = "delete.handling.mode";
const DROP_TOMBSTONES: &str = "drop.tombstones";

/// The values of [`MODE`]: what becomes of a delete, and whether its tombstone is kept.
const MODES: [(&str, (DeleteHandling, bool)); 5] = [
    ("drop", (DeleteHandling::Drop, false)),
    ("tombstone", (DeleteHandling::Null, false)),
    ("rewrite", (DeleteHandling::Rewrite, false)),
    ("rewrite-with-tombstone", (DeleteHandling::Rewrite, true)),
    ("delete-to-tombstone", (DeleteHandling::Tombstone, false)),
];

/// Without change events, the transform follows the router and sees no envelope.
pub(super) fn read_for_outbox(view: &View<'_>, findings: &mut Findings) -> TransformKind {
    for name in [
        OLD_MODE,
        "add.fields",
        "add.fields.prefix",
        "route.by.field",
        "drop.fields.header.name",
        "drop.fields.from.key",
        "drop.fields.keep.schema.compatible",
        "replace.null.with.default",
    ] {
        if !view.is_default(name) {
            let text = "has no effect: the Event Router has already unwrapped the change event";
            view.notice(name, text, findings);
        }
    }
    let header = |entry: &String| {
        let (field, name) = entry.split_once(':').unwrap_or((entry, entry));
        (field == "op").then(|| view.text("add.headers.prefix") + name)
    };
    TransformKind::ExtractNewRecordState {
        drop_tombstones: match view.choice(MODE) {
            "" => view.flag(DROP_TOMBSTONES),
            mode => mode != "rewrite-with-tombstone",
        },
        operation_headers: view.list("add.headers").iter().filter_map(header).collect(),
    }
}

pub(super) fn read(view: &View<'_>, findings: &mut Findings) -> Unwrap {
    let (deletes, keeps_tombstones) = delete_handling(view, findings);
    let header = view.optional("drop.fields.header.name");
    Unwrap {
        deletes,
        keeps_tombstones,
        fields: added(view, "add.fields", findings),
        headers: added(view, "add.headers", findings),
        route_by: view.optional("route.by.field"),
        drop_fields: header.map(|header| DropFields {
            header,
            from_key: view.flag("drop.fields.from.key"),
            only_optional: view.flag("drop.fields.keep.schema.compatible"),
        }),
        null_to_default: view.flag("replace.null.with.default"),
        routes_null_by_default: view.flag_or("replace.null.with.default", true),
    }
}

fn delete_handling(view: &View<'_>, findings: &mut Findings) -> (DeleteHandling, bool) {
    let mut old = [OLD_MODE, DROP_TOMBSTONES]
        .into_iter()
        .filter(|name| view.is_set(name));
    if let Some((_, handling)) = MODES.iter().find(|(mode, _)| *mode == view.choice(MODE)) {
        for name in old {
            view.notice(name, format!("has no effect: {MODE} is set"), findings);
        }
        return *handling;
    }
    let Some(name) = old.next() else {
        return (DeleteHandling::Null, false);
    };
    let mode = view.optional(OLD_MODE).unwrap_or_else(|| "drop".to_owned());
    let (deletes, effect) = match value::choice(&mode, &["drop", "none", "rewrite"]) {
        Ok("drop") => (DeleteHandling::Drop, "is dropped"),
        Ok("none") => (DeleteHandling::Null, "has a null value"),
        Ok(_) => (DeleteHandling::Rewrite, "is the old row with __deleted"),
        Err(expected) => {
            view.problem(OLD_MODE, format!("is not valid: {expected}"), findings);
            return (DeleteHandling::Drop, false);
        }
    };
    let handling = (deletes, !view.flag(DROP_TOMBSTONES));
    let tombstone = if handling.1 { "kept" } else { "dropped" };
    let to_keep = match MODES.iter().find(|(_, same)| *same == handling) {
        Some((mode, _)) => format!("set {MODE}={mode}"),
        None => "leave the file as it is".to_owned(),
    };
    let text = format!(
        "Debezium ignores this option since 3.2, but walpost applies it as 3.1 did: a delete {effect}, \
         and its tombstone is {tombstone}; for that behaviour, {to_keep}; for the records of Debezium \
         3.2 and later, set {MODE}=tombstone"
    );
    view.warn(name, text, findings);
    handling
}

/// Entries have the form `[parent.]field[:name]`.
fn added(view: &View<'_>, option: &str, findings: &mut Findings) -> Vec<AddedField> {
    let prefix = view.text(&format!("{option}.prefix"));
    let mut added = Vec::new();
    for entry in view.list(option) {
        // Java's `split` drops empty parts at the end.
        let mut parts = entry.trim_end_matches(':').split(':');
        let path = parts.next().unwrap_or_default();
        let alias = parts.next();
        if parts.next().is_some() {
            let text = format!("{entry:?} is not of the form field or field:name");
            view.problem(option, text, findings);
        }
        let mut path = path.trim_end_matches('.').split('.');
        let first = path.next().unwrap_or_default();
        let (parent, field, name) = match path.next() {
            Some(field) => (Some(first), field, format!("{first}_{field}")),
            None => (implied_parent(first), first, first.to_owned()),
        };
        added.push(AddedField {
            parent: parent.map(str::to_owned),
            field: field.to_owned(),
            name: format!("{prefix}{}", alias.unwrap_or(&name)),
        });
    }
    added
}

fn implied_parent(field: &str) -> Option<&'static str> {
    match field {
        "op" | "ts_ms" | "ts_us" | "ts_ns" => None,
        "id" | "total_order" | "data_collection_order" => Some("transaction"),
        _ => Some("source"),
    }
}
