//! Refuses the tables whose records could replace or delete other rows than their own, and says what to do.

use super::new_topic::new_topic_settings;
use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::table::{Oid, TableName};
use crate::config::{SourceConnector, table_expression};
use crate::postgres::identifier;
use crate::records::{KeyFlaw, RecordKey, SharedTopic, TopicOwners, fixed_change_topic};
use crate::source::catalog::{LooseKey, Looseness, Table};
use crate::source::{
    Catalog, ReplicationSlot, SelectedTables, key_identity_steps, with_planned_identities,
};

const PAGE: &str = "docs/change-events-tables.md#rejected-keys";

/// The published tables of a connector, with the replica identities that a start gives them.
#[derive(Default)]
pub(super) struct JudgedTables {
    pub(super) refusals: Vec<Failure>,
    /// The OID and name of each table under whose name rows are sent, ordered by OID.
    pub(super) senders: Vec<(Oid, TableName)>,
    pub(super) owners: TopicOwners,
}

impl JudgedTables {
    pub(super) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
    ) -> Result<Self, Failure> {
        let mut judged = Self::default();
        if connector.change_events.is_none() {
            return Ok(judged);
        }
        let tables = with_planned_identities(catalog, connector).await?;
        let selected = SelectedTables::of(catalog, connector, tables).await?;
        for table in &selected.tables {
            // A child by `INHERITS` that only its parent selects has no change events.
            if table.listed_parent.is_some() || !selected.is_published(table) {
                continue;
            }
            for sender in selected.senders(table) {
                judged.senders.push((sender.oid, sender.name.clone()));
            }
            let Some((key, flaw)) = first_flaw(connector, &selected, table)? else {
                continue;
            };
            let mut refusal = key_refusal(&table.name, &flaw);
            if matches!(flaw, KeyFlaw::OutsideIdentity(_)) {
                let steps = identity_steps(catalog, connector, table, &key).await?;
                refusal = with_identity_steps(refusal, steps);
            } else if ReplicationSlot::of(catalog.session(), connector)
                .state()
                .await?
                .is_some()
            {
                // Once the key is strict, nothing shows that the waiting changes had a loose one.
                let detail = "If the table is in use, its topic or its waiting changes may have such rows, so \
                              it needs a new topic too.";
                let names = selected.senders(table).into_iter().map(|own| &own.name);
                refusal = with_new_topic(refusal.detail(detail), connector, names);
            }
            judged.refusals.push(refusal);
        }
        judged.senders.sort();
        for (oid, name) in &judged.senders {
            if let Some(shared) = judged.owners.claim(connector, *oid, name) {
                judged.refusals.push(topic_refusal(*oid, name, &shared));
            }
        }
        Ok(judged)
    }
}

/// `message.key.columns` can give each partition another key.
fn first_flaw(
    connector: &SourceConnector,
    selected: &SelectedTables<'_>,
    table: &Table,
) -> Result<Option<(RecordKey, KeyFlaw)>, Failure> {
    let publication = &selected.publication;
    let has_old_rows = publication.needs_identity || publication.name.is_empty();
    for sender in selected.senders(table) {
        let (mut relation, resolved) = selected.resolve(table, sender)?;
        // The stream does not name a deferrable key as the identity.
        if table
            .identity_key(table.identity)
            .is_some_and(|key| !key.is_immediate)
        {
            for column in &mut relation.columns {
                column.key = false;
            }
        }
        let Some(mut key) = RecordKey::of(connector, &relation, &resolved) else {
            continue;
        };
        key.use_identities_of(&sender.published_as(false));
        let flaw = if has_old_rows {
            key.flaw()
        } else {
            key.flaw_of_rows()
        };
        if let Some(flaw) = flaw {
            return Ok(Some((key, flaw)));
        }
    }
    Ok(None)
}

/// See [`key_identity_steps`].
pub(super) async fn identity_steps(
    catalog: Catalog<'_>,
    connector: &SourceConnector,
    table: &Table,
    key: &RecordKey,
) -> Result<Option<Vec<Step>>, Failure> {
    let own = catalog.publication_of(connector).await?;
    let all = catalog.publications(None).await?;
    Ok(key_identity_steps(table, &key.names(), &own, &all))
}

/// `steps` is the result of [`identity_steps`].
pub(super) fn with_identity_steps(refusal: Failure, steps: Option<Vec<Step>>) -> Failure {
    match steps {
        None => refusal,
        Some(steps) if steps.is_empty() => refusal.detail(
            "Postgres would reject the table's updates with a wider identity, so name only columns of its \
             present identity in message.key.columns.",
        ),
        Some(steps) => refusal
            .caveat(
                "Instead of extending the identity, you can name a key within it in message.key.columns, or \
                 add u and d to skipped.operations.",
            )
            .steps(steps),
    }
}

pub(super) fn key_refusal(name: &TableName, flaw: &KeyFlaw) -> Failure {
    let label = name.to_string();
    let refusal = match flaw {
        KeyFlaw::OutsideIdentity(columns) => Failure::config(format!(
            "the key of {label} has columns outside the replica identity ({})",
            columns.join(", ")
        ))
        .detail(
            "Postgres does not log their old values, so a delete would miss its row, or remove another one.",
        ),
        KeyFlaw::NoValue(column) => Failure::config(format!(
            "a change of {label} has no value for the key column {column}"
        ))
        .detail(
            "The column allowed NULL at that time, or was outside the replica identity of the row's partition. \
             The record would get the key of another row.",
        ),
        KeyFlaw::Loose(key) => loose_key_refusal(name, key),
    };
    refusal.coded(LogCode::KeyUnreliable).see(PAGE)
}

/// The statements are manual, because the application may rely on what they forbid.
fn loose_key_refusal(name: &TableName, key: &LooseKey) -> Failure {
    let subject = format!("the key of {name}");
    let table = name.quoted();
    let index = &key.index;
    let refusal = match &key.cause {
        Looseness::SomeRows => Failure::config(format!(
            "{subject} is the unique index {index}, which is partial or invalid"
        ))
        .detail("Rows with equal values would replace each other in the topic. Add a primary key."),
        Looseness::Nullable(columns) => {
            let changes: Vec<String> = columns
                .iter()
                .map(|column| format!("ALTER {} SET NOT NULL", identifier(column)))
                .collect();
            let step = Step::sql(
                "If no row has or needs NULL there, forbid it as the table's owner",
                format!("ALTER TABLE {table} {}", changes.join(", ")),
            );
            Failure::config(format!(
                "{subject} is the unique index {index}, which allows NULL"
            ))
            .detail("Rows with NULL would replace each other in the topic. A primary key prevents that too.")
            .step(step.manual())
        }
        Looseness::Deferrable => {
            let kind = if key.is_primary {
                "PRIMARY KEY"
            } else {
                "UNIQUE"
            };
            let columns: Vec<String> = key.columns.iter().map(|own| identifier(own)).collect();
            let constraint = identifier(index);
            let step = Step::sql(
                "If the application does not defer the key, make it NOT DEFERRABLE, which locks the table",
                format!(
                    "ALTER TABLE {table} DROP CONSTRAINT {constraint}, ADD CONSTRAINT {constraint} {kind} ({})",
                    columns.join(", ")
                ),
            );
            Failure::config(format!("{subject} is deferrable"))
                .detail(
                    "A row can take a key before another has left it, and the other row's delete would then \
                     remove it from consumers.",
                )
                .step(step.manual())
        }
    };
    refusal.detail(format!(
        "You can also name another unique key in message.key.columns, or accept this one by naming its columns ({}) \
         there.",
        key.columns.join(", ")
    ))
}

/// Adds the steps that give the tables with these `names` new topics, and fill them.
pub(super) fn with_new_topic<'t>(
    refusal: Failure,
    connector: &SourceConnector,
    names: impl IntoIterator<Item = &'t TableName>,
) -> Failure {
    let mut topics = Vec::new();
    let mut expressions = Vec::new();
    for name in names {
        let Some(topic) = fixed_change_topic(connector, name) else {
            return refusal.detail(
                "Change the transform that chooses the table's topics, so that they get new names, and then take \
                 a snapshot of the table.",
            );
        };
        topics.push(topic);
        expressions.push(table_expression(&name.to_string()));
    }
    topics.dedup();
    let mut words = vec!["snapshot", "--wait"];
    for expression in &expressions {
        words.extend(["--table", expression.as_str()]);
    }
    let snapshot = Step::walpost(
        "Restart the process. Once the connector streams, fill the new topic",
        &words,
    );
    refusal
        .detail(
            "Create the new topic first, unless the connector creates its topics. Move the consumers to it, and \
             let them start empty.",
        )
        .steps(new_topic_settings(connector, topics.iter().map(String::as_str)))
        .step(snapshot.once_streaming())
}

/// For the table with this `oid` and `name`, which is not the topic's owner.
pub(super) fn topic_refusal(oid: Oid, name: &TableName, shared: &SharedTopic) -> Failure {
    // A prefix also helps if the topic's name was cut.
    let rename = format!(
        "ALTER TABLE {} RENAME TO {}",
        name.quoted(),
        identifier(&format!("t{oid}_{}", name.table))
    );
    let step = Step::sql(
        "Or, if the application and the connector's lists can follow, give it a name that differs in ASCII letters \
         or digits",
        rename,
    );
    Failure::config(shared.problem(name))
        .detail(format!("Leave {name} out of this connector's lists, and publish it with another connector and \
             topic.prefix. If the tables belong into one topic, route them there with a RegexRouter."))
        .step(step.manual())
        .coded(LogCode::TablesShareTopic)
        .see("docs/change-events-records.md#topics-and-positions")
}
