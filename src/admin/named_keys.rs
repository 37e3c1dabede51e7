//! Prepares a snapshot of named keys: finds the table, refuses it if a delete could hit another row, lets
//! Postgres spell the keys, and assigns each key to its partition. It publishes nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::common::error::Failure;
use crate::common::table::{Oid, TableName};
use crate::common::text::counted;
use crate::config::syntax::key_list::{KeyColumn, KeyGroup, KeyTerms, NamedKeys, key_from_json};
use crate::config::{Config, SnapshotRequest, SourceConnector};
use crate::postgres::Session;
use crate::records::{KeyOverlap, delete_refusal, record_shape, route_table, shares_keys};
use crate::source::incremental::{Key, KeySpeller, LocatedKey, Plan, Spelling, Wanted};
use crate::source::tables::{CapturedTable, CapturedTables, captured_tables};
use crate::start::{StartupFacts, known_in};

const NO_ROOT_KEY: &str =
    "it has no usable key that is unique across its partitions; name one partition";

/// How a request wants its keys to be treated.
#[derive(Clone, Copy)]
pub(crate) struct KeyOptions {
    pub(crate) max_deletes: u64,
    /// The client has seen these keys in the records of the named partition, wherever they belong now.
    pub(crate) pin_to_partition: bool,
}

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
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OmittedKeys {
    /// They belong to a partition that the request does not name, or that the connector does not publish.
    pub(crate) of_other_partitions: u64,
    /// No partition accepts them, and their records would need its name.
    pub(crate) without_partition: u64,
}

impl OmittedKeys {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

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
    options: KeyOptions,
) -> Result<Lookup, Failure> {
    let connector = config.single_source("snapshot")?;
    let session = Session::open(&connector.database, "snapshot keys").await?;
    let connector = connector.at(session.host());
    let captured = captured_tables(&session, &connector, route_table, record_shape).await?;
    let target = find_target(request, &captured.tables)?;
    let mut speller = open(&session, &connector, &target, &captured.tables)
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
    let is_partition = speller.plan.tree.is_some();
    let is_pinned = options.pin_to_partition && is_partition && !target.is_root();
    let ignores_siblings = is_pinned && !shares_keys(&connector, &speller.plan, &captured.tables);
    let assignment = if is_partition && !ignores_siblings {
        let mut located = speller.locate(&Vec::from_iter(keys)).await?;
        let plan = &speller.plan;
        if located.iter().any(|it| it.partition.is_none())
            && (is_pinned
                || takes_unlocated_keys(config, &session, &connector, &captured, &target, plan)
                    .await?)
        {
            for key in &mut located {
                key.partition.get_or_insert(plan.oid);
            }
        }
        assign(&mut speller, &target, located).await?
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
        max_deletes: options.max_deletes,
        is_by_partition,
        ignores_siblings,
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
    let wanted = Wanted::Keys(KeyTerms::default());
    let speller = KeySpeller::open(session, connector, target.tables[0], &wanted).await?;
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

/// Whether the planned partition publishes the deletes of the keys that fit no partition. They may be those of a
/// dropped sibling, whose records a delete replaces only if it has the same topic and key bytes.
async fn takes_unlocated_keys(
    config: &Config,
    session: &Session,
    connector: &SourceConnector,
    captured: &CapturedTables,
    target: &Target<'_>,
    plan: &Plan,
) -> Result<bool, Failure> {
    // Without a key of the root, the target is one partition, and none of its deleted keys can be located.
    if plan.tree.as_ref().is_none_or(|it| !it.has_root_key) {
        return Ok(true);
    }
    let overlap = |name: &TableName| KeyOverlap::of(connector, plan, name);
    if let [_, siblings @ ..] = &target.tables[..]
        && !siblings.is_empty()
    {
        return Ok(siblings
            .iter()
            .all(|it| overlap(&it.name) == KeyOverlap::KeyBytes));
    }
    let mut overlaps = Vec::new();
    if let Some(root) = captured.partitioned_table_of(target.tables[0]) {
        let siblings = root.leaves.iter().filter(|(oid, _)| **oid != plan.oid);
        overlaps.extend(siblings.map(|(_, name)| overlap(name)));
        // Only a transform can merge topics, and reading the offset is slow.
        if overlaps.is_empty() && !connector.routing.transforms.is_empty() {
            let facts = StartupFacts::read(&config.worker, connector, session).await?;
            let mut published = known_in(&facts).published;
            published.update(captured);
            let former = published.former_partitions(root);
            overlaps.extend(former.iter().map(|it| overlap(&it.name)));
        }
    }
    overlaps.retain(|it| *it != KeyOverlap::None);
    if overlaps.is_empty() {
        // The partition has a topic of its own, which only its own name asks for.
        return Ok(!target.is_root());
    }
    Ok(overlaps.iter().all(|it| *it == KeyOverlap::KeyBytes))
}

/// Assigns the keys to the partitions of the `target`.
async fn assign(
    speller: &mut KeySpeller,
    target: &Target<'_>,
    keys: Vec<LocatedKey>,
) -> Result<Assignment, Failure> {
    let mut assignment = Assignment::default();
    let mut by_partition = BTreeMap::<Oid, Vec<Key>>::new();
    for located in keys {
        match located.partition {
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
            oid: speller.plan.oid,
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
