//! Stops before a record that could replace or delete another row than its own.
//!
//! The start has judged the tables as they are, so this concerns migrations and waiting changes. No statement mends a
//! change that is in the WAL. Such changes are skipped once the operator has given their table another topic, which a
//! snapshot fills. The other tables thus lose nothing.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::common::diagnostic::Step;
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::common::record::FastMap;
use crate::common::table::{Oid, TableName};
use crate::config::SourceConnector;
use crate::observability::MarkCause;
use crate::postgres::Session;
use crate::publish::key_refusals::{
    JudgedTables, identity_steps, key_refusal, topic_refusal, with_identity_steps, with_new_topic,
};
use crate::publish::new_topic::SUFFIX;
use crate::publish::tasks::publication::TableLog;
use crate::records::{KeyFlaw, RecordKey, TopicOwners, fixed_change_topic, record_shape};
use crate::source::incremental::Plan;
use crate::source::row::{Change, Details, Operation, Relation};
use crate::source::tables::StreamedCauses;
use crate::source::{Catalog, ResolvedTable};

pub(in crate::publish) struct KeyGuard {
    connector: Arc<SourceConnector>,
    log: Option<TableLog>,
    /// The end of the WAL when the attempt began.
    start: Lsn,
    /// By OID, the names that the tables had then.
    names: HashMap<Oid, TableName>,
    /// By OID, the hashes of the topics that the offset had then.
    stored_topics: HashMap<Oid, u32>,
    owners: TopicOwners,
    watched: FastMap<Oid, WatchedTable>,
    /// The OIDs of the tables that have had a record in this attempt.
    published: HashSet<Oid>,
    /// The last event that was read has stopped the connector, and was not published.
    pub(super) has_stopped: bool,
}

/// A table as the stream has last described it.
struct WatchedTable {
    name: TableName,
    key: Option<RecordKey>,
    /// See [`identity_steps`].
    identity_steps: Option<Vec<Step>>,
    has_new_topic: bool,
    progress: TableProgress,
}

#[derive(Clone, Copy, PartialEq)]
enum TableProgress {
    /// It has had no row since its Relation message.
    Described,
    Publishing,
    Skipping,
}

impl KeyGuard {
    /// Call this before a listing stores the present topics.
    pub(super) fn new(
        connector: &Arc<SourceConnector>,
        log: Option<TableLog>,
        start: Lsn,
        judged: JudgedTables,
        stored_topics: HashMap<Oid, u32>,
    ) -> Self {
        Self {
            connector: Arc::clone(connector),
            log,
            start,
            names: judged.senders.into_iter().collect(),
            stored_topics,
            owners: judged.owners,
            watched: FastMap::default(),
            published: HashSet::new(),
            has_stopped: false,
        }
    }

    pub(super) async fn bind(
        &mut self,
        session: &Session,
        relation: &Relation,
        resolved: &ResolvedTable,
    ) -> Result<(), Failure> {
        let connector = &*self.connector;
        if connector.change_events.is_none() {
            return Ok(());
        }
        let mut key = RecordKey::of(connector, relation, resolved);
        let mut steps = None;
        if let Some(key) = &mut key
            && (key.flaw().is_some() || (key.is_named && resolved.is_partitioned))
        {
            let catalog = Catalog::new(session);
            let tables = Box::pin(catalog.tables(&[relation.oid])).await?;
            if let Some(table) = tables.first() {
                if table.partitioned {
                    key.use_identities_of(&table.published_as(false));
                }
                if matches!(key.flaw(), Some(KeyFlaw::OutsideIdentity(_))) {
                    steps = Box::pin(identity_steps(catalog, connector, table, key)).await?;
                }
            }
        }
        let watched = WatchedTable {
            name: relation.name.clone(),
            has_new_topic: key.is_some() && self.has_new_topic(relation, resolved),
            key,
            identity_steps: steps,
            progress: TableProgress::Described,
        };
        self.watched.insert(relation.oid, watched);
        Ok(())
    }

    fn has_new_topic(&self, relation: &Relation, resolved: &ResolvedTable) -> bool {
        let connector = &self.connector;
        match self.stored_topics.get(&relation.oid) {
            Some(stored) => {
                let shape = record_shape(connector, relation, &resolved.facts, &resolved.rules);
                shape.destination.topic != *stored
            }
            // A new table can stop the connector before the offset has it.
            None => fixed_change_topic(connector, &relation.name)
                .is_some_and(|topic| topic.ends_with(SUFFIX)),
        }
    }

    /// Whether the change is published. Fails if it can be neither published nor skipped.
    pub(super) fn admits(
        &mut self,
        change: &Change<'_>,
        details: &Details<'_>,
        causes: &mut StreamedCauses,
    ) -> Result<bool, Failure> {
        let admitted = self.judge(change, details, causes);
        self.has_stopped = admitted.is_err();
        admitted
    }

    fn judge(
        &mut self,
        change: &Change<'_>,
        details: &Details<'_>,
        causes: &mut StreamedCauses,
    ) -> Result<bool, Failure> {
        let oid = change.relation.oid;
        let Some(table) = self.watched.get_mut(&oid) else {
            return Ok(true);
        };
        if matches!(change.operation, Operation::Truncate) {
            return Ok(true);
        }
        let name = &table.name;
        // The statement that has mended the table has waited for the commit of such a change, so a snapshot sees it.
        let was_waiting = change.commit.is_some() && change.lsn < self.start;
        if table.progress == TableProgress::Skipping && was_waiting {
            return Ok(false);
        }
        let is_first = table.progress != TableProgress::Publishing;
        if is_first && let Some(shared) = self.owners.claim(&self.connector, oid, name) {
            let is_renamed = self.names.get(&oid).is_some_and(|now| now != name);
            if !(was_waiting && is_renamed) {
                return Err(topic_refusal(oid, name, &shared));
            }
            warn_of_skipping(self.log.as_ref(), LogCode::TablesShareTopic, name);
            table.progress = TableProgress::Skipping;
            return Ok(false);
        }
        if let Some(key) = &table.key {
            let flaw = key.flaw_of(&change.operation, details.deleted);
            // An insert is skipped too, because its delete would be.
            if was_waiting && table.has_new_topic && (flaw.is_some() || key.flaw().is_some()) {
                if self.published.contains(&oid) {
                    causes.insert((oid, MarkCause::ChangesUnpublished), change.lsn);
                }
                warn_of_skipping(self.log.as_ref(), LogCode::KeyUnreliable, name);
                table.progress = TableProgress::Skipping;
                return Ok(false);
            }
            if let Some(flaw) = flaw {
                let steps = table.identity_steps.clone();
                let mut refusal = with_identity_steps(key_refusal(name, &flaw), steps);
                if change.commit.is_some() {
                    refusal = refusal.detail(
                        "The connector has stopped before the first such change. Nothing mends the changes that \
                         wait in the slot, so the table needs a new topic. The connector then skips them or sends \
                         them there, and the snapshot makes that topic right. The other tables lose nothing.",
                    );
                    refusal = with_new_topic(refusal, &self.connector, [name]);
                }
                return Err(refusal);
            }
        }
        if is_first {
            table.progress = TableProgress::Publishing;
            self.published.insert(oid);
        }
        Ok(true)
    }

    /// Fails if the rows of an incremental snapshot must not be published.
    pub(in crate::publish) fn verify_chunks(&mut self, plan: &Plan) -> Result<(), Failure> {
        let name = &plan.relation.name;
        if let Some(shared) = self.owners.claim(&self.connector, plan.oid, name) {
            return Err(topic_refusal(plan.oid, name, &shared));
        }
        let key = RecordKey::of(&self.connector, &plan.relation, &plan.resolved);
        match key.and_then(|key| key.flaw_of_rows()) {
            Some(flaw) => Err(key_refusal(name, &flaw)),
            None => Ok(()),
        }
    }
}

fn warn_of_skipping(log: Option<&TableLog>, code: LogCode, name: &TableName) {
    let Some(log) = log else {
        return;
    };
    let warning = format!(
        "skipping the waiting changes of {name} that could replace or delete other rows; its new topic is complete \
         after a snapshot"
    );
    log.warn_once(code, warning);
}
