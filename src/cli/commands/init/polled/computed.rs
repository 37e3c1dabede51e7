//! `--computed`: columns that the router builds from a template.
//!
//! They can be any part of a record except its id. No SQL statement can read them.

use super::RelayOptions;
use super::catalog::{Column, Kind, Table};
use crate::common::error::Failure;
use crate::config::{ComputedColumn, ComputedKind, replace_placeholders};

const OPTION: &str = "--computed";

/// Takes the place of a config provider's value, which is read only when the file is loaded. It is valid as
/// text, JSON and base64.
const PROVIDED_VALUE: &str = "1000";

#[derive(Debug, Clone)]
pub(super) struct Computed {
    pub(super) column: Column,
    pub(super) property: String,
    /// As given, so that the file has its placeholders instead of their values.
    pub(super) template: String,
    /// The names of the stored columns that the template reads.
    pub(super) references: Vec<String>,
}

impl Computed {
    /// Reads `KIND.NAME=TEMPLATE`.
    pub(super) fn parse(table: &Table, argument: &str) -> Result<Self, Failure> {
        let Some((label, template)) = argument.split_once('=') else {
            return Err(Failure::config(format!(
                "{OPTION}: expected KIND.NAME=TEMPLATE, such as 'text.key=${{payload.orderId}}'"
            )));
        };
        let option = format!("{OPTION} {label}");
        let invalid = |reason: String| Failure::config(format!("{option}: {reason}"));
        let parsed = ComputedColumn::parse(label, &replace_placeholders(template, PROVIDED_VALUE));
        let parsed = parsed.map_err(invalid)?;
        if table.record_column(OPTION, &parsed.name).is_ok() {
            return Err(invalid(format!(
                "a stored or computed column is already named {}; choose another name",
                parsed.name
            )));
        }
        let mut references = Vec::new();
        for name in parsed.stored_columns() {
            references.push(table.column(&option, name)?.name.clone());
        }
        Ok(Self {
            column: Column {
                name: parsed.name.clone(),
                kind: match parsed.kind {
                    ComputedKind::Text => Kind::Text,
                    ComputedKind::Json => Kind::Json,
                    ComputedKind::Base64 => Kind::Bytes,
                },
                computed: true,
                ..Column::default()
            },
            property: format!("transforms.outbox.{}", parsed.option()),
            template: template.to_owned(),
            references,
        })
    }
}

/// Makes a computed column that is named after a part of the record the default for that part.
pub(super) fn with_defaults(table: &Table, options: &RelayOptions) -> RelayOptions {
    let named = |name: &str| table.computed_column(name).map(|it| it.name.clone());
    let given = options.clone();
    RelayOptions {
        payload_column: given.payload_column.or(named("value")).or(named("payload")),
        key_column: given.key_column.or(named("key")),
        headers_column: given.headers_column.or(named("headers")),
        topic: given.topic.or(named("topic").map(|it| format!("{{{it}}}"))),
        ..given
    }
}

/// Fails if a computed column is not `used`, because the records would then lack what it describes.
pub(super) fn reject_unused(table: &Table, used: &[&Column]) -> Result<(), Failure> {
    let mut names = table.computed.iter().map(|it| &it.column.name);
    match names.find(|name| used.iter().all(|it| it.name != **name)) {
        Some(name) => Err(Failure::config(format!(
            "{OPTION}: no part of the record uses {name}; name it with --payload-column, \
             --key-column, --topic '{{{name}}}', --headers-column or --header"
        ))),
        None => Ok(()),
    }
}
