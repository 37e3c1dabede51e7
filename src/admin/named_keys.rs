//! Prepares a snapshot of named keys: finds the table, refuses it if a delete could hit another row, lets
//! Postgres spell the keys, and assigns each key to its partition. It publishes nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

use crate::common::error::Failure;
use crate::common::text::counted;
use crate::config::SnapshotRequest;
use crate::config::internal::{Config, SourceConnector};
use crate::config::key_list::{KeyColumn, KeyGroup, KeyTerms, NamedKeys, key_from_json};
use crate::postgres::Session;
use crate::records::{can_delete_for_siblings, delete_refusal, route_table};
use crate::source::incremental::{CapturedTable, Key, KeySpeller, Spelling, captured_tables};

const NO_ROOT_KEY: &str =
    "it has no usable key that is unique across its partitions; name one partition";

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
    pub(crate) omitted: OmittedKeys,
}

/// How many keys get neither a row nor a delete.
#[derive(Clone, Copy, Default, PartialEq, Serialize)]
pub(crate) struct OmittedKeys {
    /// They belong to a partition that the request does not name, or that the connector does not publish.
    pub(crate) of_other_partitions: u64,
    /// No partition accepts them, and their records would need its name.
    pub(crate) without_partition: u64,
}

impl OmittedKeys {
    pub(crate) fn notes(self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.of_other_partitions > 0 {
            let keys = counted(self.of_other_partitions, "key", "keys");
            notes.push(format!("skipped {keys} of other partitions"));
        }
        if self.without_partition > 0 {
            let keys = counted(self.without_partition, "key", "keys");
            notes.push(format!(
                "skipped {keys} without a partition: the topic or the key of a delete needs the partition's \
                 name; create the dropped partition again, and repeat the request"
            ));
        }
        notes
    }
}

/// What a request names.
struct Target<'t> {
    /// The `schema.table`.
    label: String,
    /// The table itself, or those of its partitions that are published under their own names. Never empty.
    tables: Vec<&'t CapturedTable>,
}

impl Target<'_> {
    fn is_root(&self) -> bool {
        self.label != self.tables[0].label
    }
}

/// Where the keys are read from.
#[derive(Default)]
struct Assignment {
    groups: Vec<KeyGroup>,
    absent: u64,
    omitted: OmittedKeys,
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
    let target = find_target(request, &tables)?;
    let mut speller = open(&session, &connector, &target, &tables)
        .await
        .map_err(|failure| failure.within(&format!("refused {}", target.label)))?;
    let mut texts = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        match key_from_json(key, &speller.columns) {
            Ok(key) => texts.push(key),
            Err(cause) => return Ok(Lookup::Invalid(index, cause)),
        }
    }
    let (keys, absent) = match speller.spell(&texts).await? {
        Spelling::Valid(keys, absent) => (keys, absent),
        Spelling::Invalid(index) => {
            let columns = speller.plan.key.join(", ");
            let cause = format!("is not a valid key for ({columns}) of {}", target.label);
            return Ok(Lookup::Invalid(index, cause + &speller.advice()));
        }
    };
    if let Some((index, column)) = speller.find_ambiguous(&texts).await? {
        let cause = format!("has an ambiguous value for {column}{}", speller.advice());
        return Ok(Lookup::Invalid(index, cause));
    }
    let assignment = if speller.plan.tree.is_some() {
        assign(&connector, &mut speller, &target, &Vec::from_iter(keys)).await?
    } else {
        let oid = speller.plan.oid;
        Assignment {
            groups: vec![KeyGroup { oid, keys }],
            absent,
            omitted: OmittedKeys::default(),
        }
    };
    let plan = speller.plan;
    let is_by_partition = target.is_root();
    let terms = KeyTerms {
        id: uuid::Uuid::new_v4().to_string(),
        columns: plan.key,
        order: if is_by_partition {
            plan.key_types
        } else {
            plan.order
        },
        max_deletes,
        is_by_partition,
    };
    Ok(Lookup::Found(FoundKeys {
        table: target.label,
        columns: speller.columns,
        named: NamedKeys {
            groups: assignment.groups,
            terms,
        },
        absent: assignment.absent,
        omitted: assignment.omitted,
    }))
}

/// Plans only the first partition of a root, which may have hundreds. The snapshot checks each one that it reads.
async fn open(
    session: &Session,
    connector: &SourceConnector,
    target: &Target<'_>,
    captured: &[CapturedTable],
) -> Result<KeySpeller, Failure> {
    if target.tables.iter().any(|it| it.is_outbox) {
        return Err(Failure::config("an Event Router takes its rows"));
    }
    let speller = KeySpeller::for_request(session, connector, target.tables[0]).await?;
    let plan = &speller.plan;
    let has_root_key = plan.tree.as_ref().is_some_and(|it| it.has_root_key);
    if target.tables.len() > 1 && !has_root_key {
        return Err(Failure::config(NO_ROOT_KEY));
    }
    if let Some(cause) = delete_refusal(connector, plan, &plan.unrelated(captured)) {
        return Err(Failure::config(cause));
    }
    Ok(speller)
}

/// Assigns spelled keys to the partitions of the `target`.
async fn assign(
    connector: &SourceConnector,
    speller: &mut KeySpeller,
    target: &Target<'_>,
    keys: &[Key],
) -> Result<Assignment, Failure> {
    let first = speller.plan.oid;
    let has_root_key = speller.plan.tree.as_ref().is_some_and(|it| it.has_root_key);
    // Without a key of the root, the target is one partition, and none of its deleted keys can be located.
    let first_takes_rest =
        !target.is_root() || !has_root_key || can_delete_for_siblings(connector, &target.tables);
    let mut assignment = Assignment::default();
    let mut by_partition = BTreeMap::<u32, Vec<Key>>::new();
    for located in speller.locate(keys).await? {
        match located.partition.or(first_takes_rest.then_some(first)) {
            Some(oid) if target.tables.iter().any(|it| it.origin.oid == oid) => {
                by_partition.entry(oid).or_default().push(located.key);
            }
            Some(_) => assignment.omitted.of_other_partitions += 1,
            None => assignment.omitted.without_partition += 1,
        }
    }
    for (oid, keys) in by_partition {
        assignment.absent += speller.count_absent(oid, &keys).await?;
        let keys = BTreeSet::from_iter(keys);
        assignment.groups.push(KeyGroup { oid, keys });
    }
    if assignment.groups.is_empty() {
        assignment.groups.push(KeyGroup {
            oid: first,
            keys: BTreeSet::new(),
        });
    }
    Ok(assignment)
}

fn find_target<'t>(
    request: &SnapshotRequest,
    captured: &'t [CapturedTable],
) -> Result<Target<'t>, Failure> {
    let matcher = request.matcher();
    let matches = |name: &String| matcher.selects(&[name.as_str()]);
    // Keys are assigned to leaves, so an ancestor does not stand for a partitioned table.
    let ancestors = |it: &CapturedTable| {
        if it.partitions.is_empty() {
            it.ancestor_labels()
        } else {
            Vec::new()
        }
    };
    let tables = Vec::from_iter(captured.iter().filter(|it| {
        matches(&it.label) || matches(&it.selected_as) || ancestors(it).iter().any(matches)
    }));
    let Some(&first) = tables.first() else {
        return Err(Failure::config(format!(
            "no table that is selected and published matches {}",
            request.tables.join(", ")
        )));
    };
    let is_common = |name: &String| tables.iter().all(|it| ancestors(it).contains(name));
    let root = ancestors(first)
        .into_iter()
        .find(|name| matches(name) && is_common(name));
    let label = match (root, &tables[..]) {
        (Some(root), _) => root,
        (None, [_, .., last]) => {
            return Err(Failure::config(format!(
                "keys need exactly one table or partition, but {} and {} both match",
                first.label, last.label
            )));
        }
        (None, _) => first.label.clone(),
    };
    Ok(Target { label, tables })
}
