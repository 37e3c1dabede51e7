//! Decides what the connector is asked for. It publishes nothing.
//!
//! An orphaned key is refused if its delete would have other key bytes or another partition than its record,
//! because compaction would keep the record; if equal keys can have different texts, as with `citext`; or if the
//! topic has a key in the state `foreign`.
//!
//! An `expired` key can be a row that was never published. Its table therefore gets a whole snapshot while the status
//! warns of missing changes, or while its topic is outdated for a cause that leaves rows unpublished. It gets none if
//! the file excludes the existing rows, if a row is poison, or if the snapshot could replace a null or another
//! connector's record.

use std::time::Duration;

use super::cells::Hashes;
use super::decoder::key_parts;
use super::encoder::Image;
use super::report::{KeyStatus, TableKey, TableReport};
use super::tables::ComparedTable;
use super::tally::MAX_SUSPECTS;
use crate::common::error::{Class, Failure};
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::config::syntax::key_list::{KeyTerms, MAX_REQUEST_KEYS};
use crate::config::{Converter, SourceConnector};
use crate::kafka::{Role, Settings};
use crate::postgres::Session;
use crate::records::RecordBuilder;
use crate::registry::Resolver;
use crate::source::incremental::{Key, KeySpeller, Plan, Spelling, Wanted};

pub(super) const FOREIGN: &str =
    "the topic has records of another producer, whose rows a delete could hit";
const OTHER_BYTES: &str =
    "the connector would encode the key differently, so its delete would not replace the record";
const CREATE_PARTITION: &str = "if its partition was dropped, create the partition again with the same name, \
    and repeat the repair";
const OTHER_PARTITION: &str =
    "a delete would go to another partition than its record, or replace only one of several";
const OLD_KEYS: &str =
    "the table's key has changed, and only --delete-old-keys deletes the old ones";
const UNDECIDED: &str =
    "its table has an undecided column; the connector's status has the lines that decide on it";
const LOSES_NULL: &str = "its row would be published with a column's default in place of NULL";
pub(super) const POISON: &str = "its row cannot be published";

/// The last record of an orphaned key.
pub(super) struct Orphan {
    pub(super) decoded_key: Box<[u8]>,
    /// The hash of the key's bytes, as those of table 0.
    pub(super) key_hash: u128,
    /// `None` if the key has live records elsewhere too.
    pub(super) partition: Option<i32>,
    pub(super) offset: i64,
}

impl Orphan {
    fn position(&self) -> Option<(i32, i64)> {
        Some((self.partition?, self.offset))
    }
}

pub(super) struct Planner<'a> {
    pub(super) session: &'a Session,
    pub(super) connector: &'a SourceConnector,
    pub(super) hashes: &'a Hashes,
}

impl Planner<'_> {
    /// Completes the `report`'s repair, which has the keys of the rows. The topic's keys use `partitions`.
    pub(super) async fn plan(
        &self,
        table: &ComparedTable<'_>,
        partitions: usize,
        orphans: &[Orphan],
        report: &mut TableReport,
    ) -> Result<(), Failure> {
        let mut possible = Vec::from_iter(orphans);
        if let Some(old) = &report.old_keys {
            possible.retain(|it| it.position().is_none_or(|at| !old.contains(at)));
        }
        self.plan_named_keys(table, partitions, &possible, report)
            .await?;
        if let Some(old) = &mut report.old_keys {
            let unmarked = report.risks.unmarked_orphans + report.risks.unmarked_rows;
            old.may_be_shared = unmarked > 0 || self.has_several_row_filters(table).await?;
            old.has_several_partitions = partitions > 1;
            report.repair.refuse(OLD_KEYS, old.count);
        }
        Ok(())
    }

    /// The `orphans` have the shape of today's keys.
    async fn plan_named_keys(
        &self,
        table: &ComparedTable<'_>,
        partitions: usize,
        orphans: &[&Orphan],
        report: &mut TableReport,
    ) -> Result<(), Failure> {
        let [orphaned, poison, foreign] =
            [KeyStatus::Orphaned, KeyStatus::Poison, KeyStatus::Foreign]
                .map(|state| report.count(|it| it == state));
        let orphaned = orphaned.saturating_sub(report.old_key_count());
        let risks = &report.risks;
        let rows = report.count(KeyStatus::needs_row) - risks.withheld_nulls;
        let repair = &mut report.repair;
        repair.is_of_partitions = !table.captured.ancestor_labels().is_empty();
        // So far only the oversized rows are refused, each with its limit.
        let oversized: u64 = repair.refused.values().sum();
        repair.refuse(POISON, poison.saturating_sub(oversized));
        repair.refuse(LOSES_NULL, risks.withheld_nulls);
        if rows + orphaned == 0 {
            return Ok(());
        }
        if table.has_undecided_column {
            repair.clear_rows();
            repair.refuse(UNDECIDED, rows + orphaned);
            return Ok(());
        }
        let harm = risks.snapshot_harm();
        // A snapshot would also publish rows that are not wanted.
        let may_take_snapshot = table.without_snapshot.is_none() && harm.is_none();
        let wanted = if table.siblings.is_empty() {
            Wanted::All
        } else {
            Wanted::Keys(KeyTerms::default())
        };
        let opened = KeySpeller::open(self.session, self.connector, table.captured, &wanted).await;
        let mut speller = match opened {
            Err(failure) if failure.class() == Class::Config => {
                let cause = failure.to_string();
                repair.steps = failure.diagnostic().steps;
                repair.clear_rows();
                repair.refuse(&cause, orphaned);
                match harm {
                    Some(harm) => {
                        repair.refuse(&format!("{harm}, and its keys cannot be named"), rows)
                    }
                    None if may_take_snapshot => repair.needs_snapshot = rows > 0,
                    None => repair.refuse(&cause, rows),
                }
                return Ok(());
            }
            speller => speller?,
        };
        if rows > MAX_SUSPECTS as u64 && may_take_snapshot {
            repair.clear_rows();
            repair.needs_snapshot = true;
        }
        repair.is_cut = !repair.needs_snapshot && rows > repair.named_rows();
        if foreign > 0 {
            repair.refuse(FOREIGN, orphaned);
            return Ok(());
        }
        repair.is_cut |= orphaned > orphans.len() as u64;
        repair.may_be_shared =
            risks.unmarked_orphans > 0 || self.has_several_row_filters(table).await?;
        self.plan_deletes(table, &mut speller, partitions, orphans, report)
            .await
    }

    /// Finds the table whose delete replaces each orphan's record. Merged partitions can differ in their key bytes.
    async fn plan_deletes(
        &self,
        table: &ComparedTable<'_>,
        speller: &mut KeySpeller,
        partitions: usize,
        orphans: &[&Orphan],
        report: &mut TableReport,
    ) -> Result<(), Failure> {
        let repair = &mut report.repair;
        let other_bytes = match table.unit.merged {
            Some(_) => format!("{OTHER_BYTES}; {CREATE_PARTITION}"),
            None => OTHER_BYTES.to_owned(),
        };
        let plans = table.plans();
        let mut deletes = Deletes::new(self.connector, &plans)?;
        for orphans in orphans.chunks(MAX_REQUEST_KEYS) {
            let guesses = orphans.iter().filter_map(|it| self.guess_key(table, it));
            let keys = spell(speller, guesses.collect()).await?;
            let located = if plans.len() > 1 && !keys.is_empty() {
                speller.locate(&keys).await?
            } else {
                Vec::new()
            };
            // A key's present partition is tried first, because no other one may delete a key that they share.
            let mut candidates = Vec::new();
            for found in &located {
                let plan = plans.iter().find(|it| Some(it.oid) == found.partition);
                candidates.extend(plan.map(|plan| (*plan, &found.key)));
            }
            for plan in &plans {
                candidates.extend(keys.iter().map(|key| (*plan, key)));
            }
            let by_bytes = orphans.iter().map(|it| (it.key_hash, it.partition));
            let mut by_bytes = FastMap::from_iter(by_bytes);
            for (plan, key) in candidates {
                if by_bytes.is_empty() {
                    break;
                }
                let Some(bytes) = deletes.key_bytes(plan, key).await? else {
                    continue;
                };
                match by_bytes.remove(&self.hashes.key(0, &bytes)) {
                    Some(found)
                        if found.is_some() && found == deletes.partition(&bytes, partitions) =>
                    {
                        repair.deletes.push(TableKey {
                            table: plan.label.clone(),
                            key: key.clone(),
                        });
                    }
                    Some(_) => {
                        repair.refuse(OTHER_PARTITION, 1);
                        repair.has_other_partition = true;
                    }
                    None => {}
                }
            }
            // The key's new type has no such value, as after an enum's label was renamed.
            if let Some(old) = &mut report.old_keys
                && table.key_shapes.iter().all(|it| it.is_plain)
            {
                for orphan in orphans {
                    if let Some(position) = orphan.position()
                        && by_bytes.remove(&orphan.key_hash).is_some()
                    {
                        old.add(position);
                    }
                }
            }
            repair.refuse(&other_bytes, by_bytes.len() as u64);
            repair.has_other_key_bytes |= !by_bytes.is_empty() && table.unit.merged.is_none();
        }
        Ok(())
    }

    /// Connectors that split a table by row filters can write the very same records.
    async fn has_several_row_filters(&self, table: &ComparedTable<'_>) -> Result<bool, Failure> {
        for plan in table.plans() {
            // Postgres 14 has no such column.
            let sql = format!(
                "SELECT count(*) FROM pg_publication_rel r WHERE prrelid = {} AND to_jsonb(r) ->> 'prqual' IS NOT NULL",
                plan.oid
            );
            let filters: u64 = self.session.row("look for row filters", &sql).await?;
            if filters > 1 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn guess_key(&self, table: &ComparedTable<'_>, orphan: &Orphan) -> Option<Key> {
        let parts = key_parts(&self.connector.routing.converters.key, &orphan.decoded_key)?;
        let plan = &table.plan;
        table
            .encoder
            .builder
            .key_texts(plan.relation.oid, &parts, &plan.key_positions)
    }
}

/// The keys as Postgres spells them, without those that it rejects.
async fn spell(speller: &mut KeySpeller, keys: Vec<Key>) -> Result<Vec<Key>, Failure> {
    let mut spelled = Vec::new();
    let mut parts = vec![keys.as_slice()];
    while let Some(part) = parts.pop() {
        match speller.spell(part).await? {
            Spelling::Valid(keys, _) => spelled.extend(keys),
            Spelling::Invalid(index) => parts.extend([&part[..index], &part[index + 1..]]),
        }
    }
    Ok(spelled)
}

/// What the connector's deletes of a unit's tables would look like.
struct Deletes {
    /// By the OID of their table.
    builders: FastMap<Oid, RecordBuilder>,
    resolver: Resolver,
    producer: Settings,
}

impl Deletes {
    fn new(connector: &SourceConnector, plans: &[&Plan]) -> Result<Self, Failure> {
        let mut connector = connector.clone();
        connector.routing.transaction_topic = None;
        // The value's Avro schema may not be registered yet.
        connector.routing.converters.value = Converter::json(false);
        let mut builders = FastMap::default();
        for plan in plans {
            let mut builder = RecordBuilder::new(&connector, "");
            builder.bind_resolved(&plan.relation, &plan.resolved)?;
            builders.insert(plan.oid, builder);
        }
        Ok(Self {
            builders,
            resolver: Resolver::read_only(&connector.routing.converters, Duration::ZERO),
            producer: Settings::translate(&connector.delivery.producer, Role::Producer, "")?,
        })
    }

    async fn key_bytes(&mut self, plan: &Plan, key: &Key) -> Result<Option<Vec<u8>>, Failure> {
        let Some(builder) = self.builders.get_mut(&plan.oid) else {
            return Ok(None);
        };
        let old = plan.deleted_row(key);
        let (item, details) = Image::Deleted(old.as_tuple()).event(&plan.relation);
        let converting = self.resolver.change_records_of(builder, &item, &details, 0);
        let last = converting.await?.ok().and_then(|mut it| it.records.pop());
        Ok(last.and_then(|it| Some(it.record.key?.into_owned())))
    }

    /// `None` if it could be any.
    fn partition(&self, key: &[u8], partitions: usize) -> Option<i32> {
        if partitions == 1 {
            return Some(0);
        }
        if self.producer.get("partitioner") == Some("random") {
            return None;
        }
        let count = partitions.try_into().ok()?;
        let partition = self.producer.key_partitioner().partition(key, count)?;
        partition.try_into().ok()
    }
}
