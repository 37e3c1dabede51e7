//! Prepares a snapshot of named keys: finds the table, refuses it if a delete could hit another row, and lets
//! Postgres spell the keys. It publishes nothing.

use serde_json::value::RawValue;

use crate::common::error::Failure;
use crate::config::SnapshotRequest;
use crate::config::internal::Config;
use crate::config::key_list::{KeyColumn, KeyTerms, NamedKeys, key_from_json};
use crate::postgres::Session;
use crate::records::{delete_refusal, route_table};
use crate::source::incremental::{CapturedTable, KeySpeller, Spelling, captured_tables};

pub(crate) enum Lookup {
    Found(FoundKeys),
    /// The index of the first key that is wrong, and why, as a predicate.
    Invalid(usize, String),
}

pub(crate) struct FoundKeys {
    /// The `schema.table`.
    pub(crate) table: String,
    pub(crate) columns: Vec<KeyColumn>,
    pub(crate) named: NamedKeys,
    /// How many keys have no row now.
    pub(crate) absent: u64,
}

/// The `request` must select exactly one table.
pub(crate) async fn look_up(
    config: &Config,
    request: &SnapshotRequest,
    keys: &[Box<RawValue>],
    max_deletes: u64,
) -> Result<Lookup, Failure> {
    let connector = config.single_source("snapshot")?;
    let session = Session::open(&connector.database, "snapshot keys").await?;
    let connector = connector.at(session.host());
    let tables = captured_tables(&session, &connector, route_table)
        .await?
        .tables;
    let table = only_table(request, &tables)?;
    let refused = |failure: Failure| failure.within(&format!("refused {}", table.label));
    let opening = KeySpeller::open(&session, &connector, table);
    let mut speller = opening.await.map_err(refused)?;
    if let Some(cause) = delete_refusal(&connector, &speller.plan, &tables) {
        return Err(refused(Failure::config(cause)));
    }
    let mut texts = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        match key_from_json(key, &speller.columns) {
            Ok(key) => texts.push(key),
            Err(cause) => return Ok(Lookup::Invalid(index, cause)),
        }
    }
    Ok(match speller.spell(&texts).await? {
        Spelling::Invalid(index) => {
            let columns = speller.plan.key.join(", ");
            let cause = format!("is not a valid key for ({columns}) of {}", table.label);
            Lookup::Invalid(index, cause)
        }
        Spelling::Valid(keys, absent) => {
            let terms = KeyTerms {
                id: uuid::Uuid::new_v4().to_string(),
                columns: speller.plan.key,
                order: speller.plan.order,
                max_deletes,
            };
            Lookup::Found(FoundKeys {
                table: table.label.clone(),
                columns: speller.columns,
                named: NamedKeys { keys, terms },
                absent,
            })
        }
    })
}

fn only_table<'t>(
    request: &SnapshotRequest,
    tables: &'t [CapturedTable],
) -> Result<&'t CapturedTable, Failure> {
    let matcher = request.matcher();
    let is_selected = |it: &&CapturedTable| matcher.selects(&[&it.label, &it.selected_as]);
    match Vec::from_iter(tables.iter().filter(is_selected))[..] {
        [table] if table.is_outbox => Err(Failure::config(format!(
            "refused {}: an Event Router takes its rows",
            table.label
        ))),
        [table] => Ok(table),
        [] => Err(Failure::config(format!(
            "no table that is selected and published matches {}",
            request.tables.join(", ")
        ))),
        [first, second, ..] => Err(Failure::config(format!(
            "keys need exactly one table or partition, but {} and {} both match",
            first.label, second.label
        ))),
    }
}
