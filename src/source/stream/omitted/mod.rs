//! Completes an update that omits an unchanged TOAST value with that value from the table.
//!
//! Such an update stays in the buffer until its row was read. One query also answers the later updates of that
//! table which have arrived, so a backlog is read in batches, and no event overtakes another.
//!
//! A query sees at least the update's transaction, and [`later`] finds out whether it has seen more. A value that a
//! later change has written stays omitted if that change's record replaces the update's. Otherwise it is kept, so
//! that the last record of a key is right, and is marked as newer. `publish/pipeline/vanished` covers the tables
//! whose rows can go without a published delete.
//!
//! An update that brings its row into a row filter arrives as an insert, and omits the same values.
//!
//! A value that cannot be read although its row may exist stays omitted, and outdates the topic.
//!
//! The rows are read here instead of by a snapshot of their keys, which would publish a wrong record first, and twice
//! as many records.
//!
//! Nothing warns of a placeholder that stays the last of its key because the row was truncated, or because a `Filter`
//! drops its delete. A value that is marked as newer can come from a commit that the stream has not reached. If a
//! crash or a failover loses that commit, the value stays in the topic until a repair.

mod columns;
mod later;
mod reader;
mod replacing;
mod statement;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;

use self::later::{ChangePosition, Finding, LaterChanges, Question, key_bytes};
use self::reader::{Answer, Answers, IncompleteUpdate, ReadOutcome, RowValues, ValueReader};
use self::replacing::Replacing;
use super::Source;
use super::hold::Ahead;
use super::in_progress::{join, spawn};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::{Database, SourceConnector};
use crate::postgres::row::{Cell, OwnedTuple, Span, Tuple};
use crate::source::pgoutput::{self, Message};
use crate::source::row::{Relation, ValueMarks};
use crate::source::{RuleNames, is_change_table};

/// How many updates one query may answer, and among how many messages they are sought.
const MAX_UPDATES: usize = 512;
const MAX_MESSAGES: usize = 4_096;

/// The OIDs of `text`, `char` and `varchar`, whose masks do not depend on the value.
const MASKED_TYPES: [Oid; 3] = [Oid(25), Oid(1042), Oid(1043)];

pub(super) struct OmittedValues {
    database: Database,
    is_enabled: bool,
    /// By OID, the tables with change events.
    tables: FastMap<Oid, StreamedTable>,
    /// By OID, the answers to a table's next updates.
    answers: FastMap<Oid, Answers>,
    /// `None` while it reads, and before its first use.
    reader: Option<ValueReader>,
    /// A task of its own, because a paused pipeline must not keep a table locked.
    reading: Option<AbortOnDropHandle<Reading>>,
    /// See [`Source::lock_wait`].
    lock_wait: Option<Diagnostic>,
    later: Option<LaterChanges>,
    /// That search waits for the connection's next message.
    awaits_stream: bool,
    /// The row of the last [`Completion::Completed`].
    row: OwnedTuple,
    marks: ValueMarks,
    /// The OIDs of the tables whose unread values have been logged.
    warned: BTreeSet<Oid>,
}

struct Reading {
    reader: ValueReader,
    oid: Oid,
    outcome: Result<ReadOutcome, Failure>,
}

struct StreamedTable {
    relation: Arc<Relation>,
    /// For each column, whether records depend on its value.
    is_needed: Vec<bool>,
    /// The positions of the columns that identify a row.
    key: Vec<usize>,
    replacing: Replacing,
    /// The last transaction that has changed the table.
    xid: u32,
    /// The positions of the columns that this transaction has written in no row.
    untouched: Vec<usize>,
}

/// What to do with an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Completion {
    /// Yield it as it is: it lacks nothing.
    Unaffected,
    /// Handle it again when its row was read, or more of the stream has arrived.
    Waiting,
    /// Yield [`OmittedValues::row`] in place of its new row.
    Completed,
    /// The same, but that row still lacks a value.
    Unread,
    /// The same, but the values no longer exist, because the table has no such row, and the stream has not shown why.
    Gone,
}

impl OmittedValues {
    pub(super) fn new(database: Database) -> Self {
        Self {
            database,
            is_enabled: true,
            tables: FastMap::default(),
            answers: FastMap::default(),
            reader: None,
            reading: None,
            lock_wait: None,
            later: None,
            awaits_stream: false,
            row: OwnedTuple::default(),
            marks: ValueMarks::default(),
            warned: BTreeSet::new(),
        }
    }

    pub(super) fn row(&self) -> Tuple<'_> {
        self.row.as_tuple()
    }

    pub(super) fn marks(&self) -> ValueMarks {
        self.marks
    }

    pub(super) fn awaits_stream(&self) -> bool {
        self.awaits_stream
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Waits for the answers. Cancel-safe.
    pub(super) async fn finish_reading(&mut self) -> Result<(), Failure> {
        let Some(task) = &mut self.reading else {
            return Ok(());
        };
        let joined = join(task).await;
        self.reading = None;
        let reading = joined?;
        self.reader = Some(reading.reader);
        self.lock_wait = None;
        match reading.outcome? {
            ReadOutcome::Locked(cause) => self.lock_wait = Some(cause),
            ReadOutcome::Answers(answers) => {
                // A partitioned table may leave its replica identity to its partitions.
                if let Some(table) = self.tables.get_mut(&reading.oid)
                    && !answers.key.is_empty()
                    && table.key != answers.key
                {
                    table.key.clone_from(&answers.key);
                    self.later = None;
                }
                self.answers.insert(reading.oid, answers);
            }
        }
        Ok(())
    }

    fn start_reading(
        &mut self,
        connector: Arc<SourceConnector>,
        relation: Arc<Relation>,
        updates: Vec<IncompleteUpdate>,
    ) {
        let oid = relation.oid;
        self.answers.remove(&oid);
        let waiting_bytes = self.answers.values().map(|answers| answers.bytes).sum();
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => ValueReader::new(self.database.clone(), connector),
        };
        self.reading = Some(spawn(async move {
            let outcome = reader.read(&relation, &updates, waiting_bytes).await;
            Reading {
                reader,
                oid,
                outcome,
            }
        }));
    }

    fn take_answer(&mut self, oid: Oid, lsn: u64) -> Option<Answer> {
        let answers = self.answers.get_mut(&oid)?;
        let answer = answers.by_lsn.remove(&lsn);
        if answers.by_lsn.is_empty() {
            self.answers.remove(&oid);
        }
        answer
    }

    /// Notes a change that writes all columns of its row except the `omitted` ones.
    #[inline]
    fn note_change(&mut self, oid: Oid, xid: u32, omitted: &[usize]) {
        let Some(table) = self.tables.get_mut(&oid) else {
            return;
        };
        if table.xid == xid {
            table.untouched.retain(|column| omitted.contains(column));
        } else {
            table.xid = xid;
            omitted.clone_into(&mut table.untouched);
        }
    }

    /// Whether the transaction `xid` has left these columns as they were, in all rows and under the same keys.
    fn is_untouched(&self, oid: Oid, xid: u32, columns: &[usize]) -> bool {
        self.tables.get(&oid).is_some_and(|table| {
            table.xid == xid
                && columns
                    .iter()
                    .all(|column| table.untouched.contains(column))
        })
    }

    fn warn_of_unread(&mut self, relation: &Relation) {
        if !self.warned.insert(relation.oid) {
            return;
        }
        let warning = Diagnostic::new(format!("an update of {} omits a large value that cannot be read from the table, so its record \
             lacks that value, and the topic needs a snapshot", relation.name))
        .detail(
            "The column or the key has changed since that update, or its commit waits for walpost as a \
             synchronous standby. The connector's status shows the topic until it is corrected.",
        );
        warn!(LogCode::ToastValueOmitted, message = warning.as_field());
    }
}

impl StreamedTable {
    /// The positions of the needed columns that neither row of an update has.
    fn lacking(&self, old: Option<Tuple<'_>>, new: Tuple<'_>) -> Vec<usize> {
        (0..self.is_needed.len())
            .filter(|&column| {
                self.is_needed[column] && sent_cell(old, new, column) == Cell::Unchanged
            })
            .collect()
    }
}

/// Whether an insert or update has a record with its new row. An update with an old row may have changed the key, and
/// is then published as an insert.
fn is_published(connector: &SourceConnector, is_insert: bool, has_old_row: bool) -> bool {
    let routing = &connector.routing;
    (!is_insert && routing.update_events) || ((is_insert || has_old_row) && routing.insert_events)
}

/// The old row has a large value that belongs to the replica identity.
fn sent_cell<'a>(old: Option<Tuple<'a>>, new: Tuple<'a>, column: usize) -> Cell<'a> {
    match (new.cell(column), old.map(|old| old.cell(column))) {
        (Cell::Unchanged, Some(Cell::Text(text))) => Cell::Text(text),
        (cell, _) => cell,
    }
}

/// The row `new`, with the `values` of those `lacking` columns that were read.
fn completed(new: Tuple<'_>, lacking: &[usize], values: Option<&RowValues>) -> OwnedTuple {
    OwnedTuple::from_cells((0..new.len()).map(|column| match values {
        Some(values) if lacking.contains(&column) => values.cell(column),
        _ => new.cell(column),
    }))
}

impl Source {
    /// Yields updates as the server sends them, for a caller that publishes no change events.
    pub(crate) fn keep_values_omitted(&mut self) {
        self.omitted.is_enabled = false;
    }

    /// Which lock keeps the stream from reading an update's large values, if one does.
    pub(crate) fn lock_wait(&self) -> Option<&Diagnostic> {
        self.omitted.lock_wait.as_ref()
    }

    /// Takes the description of a table that is not selected, but may have been.
    pub(super) fn forget_for_omitted(&mut self, oid: Oid) {
        self.omitted.answers.remove(&oid);
        if self.omitted.tables.remove(&oid).is_some() {
            self.omitted.later = None;
        }
    }

    /// Takes the description of a selected table.
    pub(super) fn describe_for_omitted(&mut self, relation: &Arc<Relation>) {
        self.forget_for_omitted(relation.oid);
        let Some((connector, routing)) = &self.relations.routing else {
            return;
        };
        if !self.omitted.is_enabled
            || !connector.reads_omitted_values()
            || !is_change_table(connector, *routing, &relation.name)
            || connector.reads_only_signals(&relation.name)
        {
            return;
        }
        let roots = self.relations.root_names(relation.oid);
        let names = RuleNames::with_roots(&relation.name, &roots, &connector.tables);
        let is_needed = relation.columns.iter().map(|column| {
            let rule = names.rule(&connector.routing.columns, &column.name);
            rule.is_shown && !(rule.mask.is_some() && MASKED_TYPES.contains(&column.type_oid))
        });
        // A description in the middle of a transaction must not make its earlier changes look absent.
        let has_changes = self.transactions.has_changes();
        let commit = self.transactions.current();
        let table = StreamedTable {
            relation: Arc::clone(relation),
            is_needed: is_needed.collect(),
            key: (0..relation.columns.len())
                .filter(|&position| relation.columns[position].key)
                .collect(),
            replacing: Replacing::of(connector, relation),
            xid: match commit {
                Some(commit) if has_changes => commit.xid,
                _ => 0,
            },
            untouched: Vec::new(),
        };
        self.omitted.tables.insert(relation.oid, table);
        self.omitted.later = None;
    }

    /// Takes a change that omits nothing.
    #[inline]
    fn note_whole_row(&mut self, oid: Oid) {
        if !self.omitted.tables.is_empty()
            && let Some(commit) = self.transactions.current()
        {
            self.omitted.note_change(oid, commit.xid, &[]);
        }
    }

    /// Decides on the insert or update being handled. `old` and `new` are ranges of `self.spans`.
    #[inline]
    pub(super) fn complete_change(
        &mut self,
        oid: Oid,
        lsn: u64,
        is_insert: bool,
        message: &Range<usize>,
        old: Option<&Range<usize>>,
        new: &Range<usize>,
    ) -> Result<Completion, Failure> {
        if self.omitted.tables.is_empty() || !self.spans.contains(&Span::Unchanged) {
            self.note_whole_row(oid);
            return Ok(Completion::Unaffected);
        }
        self.complete_from_table(oid, lsn, is_insert, message, old, new)
    }

    fn complete_from_table(
        &mut self,
        oid: Oid,
        lsn: u64,
        is_insert: bool,
        message: &Range<usize>,
        old: Option<&Range<usize>>,
        new: &Range<usize>,
    ) -> Result<Completion, Failure> {
        self.omitted.awaits_stream = false;
        let (Some(table), Some((xid, commit)), Some((connector, _))) = (
            self.omitted.tables.get(&oid),
            self.transactions.open_commit(),
            &self.relations.routing,
        ) else {
            return Ok(Completion::Unaffected);
        };
        let connector = Arc::clone(connector);
        let relation = Arc::clone(&table.relation);
        let old_row = old.map(|old| self.tuple(message, old));
        let lacking = table.lacking(old_row, self.tuple(message, new));
        let key = key_bytes(&table.key, old_row, self.tuple(message, new));
        let may_move = is_insert || old.is_some();
        let omitted: &[usize] = if may_move { &[] } else { &lacking };
        self.omitted.note_change(oid, xid, omitted);
        if lacking.is_empty() || !is_published(&connector, is_insert, old.is_some()) {
            return Ok(Completion::Unaffected);
        }
        let mut findings = Vec::new();
        let answers = self.omitted.answers.get(&oid);
        if let Some(version) = answers.and_then(|answers| answers.version(lsn)) {
            let commit = commit.lsn;
            let question = Question {
                oid,
                position: ChangePosition { commit, lsn },
                key,
                version,
            };
            match self.search_later_changes(&question, Xid::new(xid), &lacking)? {
                Some(found) => findings = found,
                None => return Ok(Completion::Waiting),
            }
        }
        let Some(answer) = self.omitted.take_answer(oid, lsn) else {
            let updates = self.incomplete_updates(&connector, oid, Xid::new(xid))?;
            if updates.first().is_none_or(|update| update.lsn != lsn) {
                return Err(Failure::internal(format!(
                    "{}: an update is missing from the buffer",
                    self.attempt
                )));
            }
            self.omitted.start_reading(connector, relation, updates);
            return Ok(Completion::Waiting);
        };
        let is_replaced = findings.contains(&Finding::Replaced);
        let is_unknown = findings.contains(&Finding::Unknown);
        let wanted: Vec<usize> = (0..lacking.len())
            .filter(|&index| findings.get(index) != Some(&Finding::Replaced))
            .map(|index| lacking[index])
            .collect();
        self.omitted.marks = ValueMarks {
            is_replaced,
            may_be_newer: false,
        };
        let values = match answer {
            Answer::Gone => {
                self.omitted.row = completed(self.tuple(message, new), &wanted, None);
                if is_replaced {
                    return Ok(Completion::Completed);
                }
                // Its delete may lie beyond the search. The value is lost in any case, and must not stop a sink.
                let table = self.omitted.tables.get(&oid);
                self.omitted.marks.is_replaced =
                    is_unknown && table.is_some_and(|table| table.replacing.deletes);
                return Ok(Completion::Gone);
            }
            Answer::Row(values) => Some(values),
            Answer::RowBeforeCommit(values) if self.omitted.is_untouched(oid, xid, &lacking) => {
                Some(values)
            }
            Answer::RowBeforeCommit(_) | Answer::Unreadable => None,
        };
        self.omitted.marks.may_be_newer =
            values.is_some() && (is_unknown || findings.contains(&Finding::Overwritten));
        let row = completed(self.tuple(message, new), &wanted, values.as_ref());
        let is_complete = wanted
            .iter()
            .all(|&column| row.as_tuple().cell(column) != Cell::Unchanged);
        self.omitted.row = row;
        if is_complete {
            return Ok(Completion::Completed);
        }
        self.omitted.warn_of_unread(&relation);
        Ok(Completion::Unread)
    }

    /// The update being handled, which belongs to the transaction `xid`, and the later ones of its table that
    /// lack a value, as far as they have arrived.
    fn incomplete_updates(
        &self,
        connector: &SourceConnector,
        oid: Oid,
        mut xid: Xid,
    ) -> Result<Vec<IncompleteUpdate>, Failure> {
        let mut updates = Vec::new();
        let Some(table) = self.omitted.tables.get(&oid) else {
            return Ok(updates);
        };
        let mut spans = Vec::new();
        let mut distance = 0;
        for _ in 0..MAX_MESSAGES {
            let (lsn, range) = match self.look_ahead(distance)? {
                Some((Ahead::Message { lsn, range }, next)) => {
                    distance = next;
                    (lsn, range)
                }
                Some((Ahead::Keepalive, next)) => {
                    distance = next;
                    continue;
                }
                Some((Ahead::Other, _)) | None => break,
            };
            let bytes = self.bytes(range);
            spans.clear();
            let (old_spans, new_spans) = match pgoutput::parse(bytes, &mut spans) {
                Ok(Message::Begin { xid: next, .. }) => {
                    xid = Xid::new(next);
                    continue;
                }
                Ok(Message::Relation(relation)) if relation.oid == oid => break,
                Ok(Message::Update {
                    relation,
                    old_spans,
                    new_spans,
                }) if relation == oid => (old_spans, new_spans),
                Ok(Message::Insert {
                    relation,
                    new_spans,
                }) if relation == oid => (None, new_spans),
                Ok(_) => continue,
                // The block of a transaction in progress, or an error that is reported in its turn.
                Err(_) => break,
            };
            let new = Tuple::new(bytes, spans.get(new_spans).unwrap_or_default());
            let old = old_spans.map(|old| Tuple::new(bytes, spans.get(old).unwrap_or_default()));
            let lacking = table.lacking(old, new);
            if lacking.is_empty()
                || !is_published(connector, bytes.starts_with(b"I"), old.is_some())
            {
                continue;
            }
            let cells = (0..new.len()).map(|column| sent_cell(old, new, column));
            updates.push(IncompleteUpdate {
                lsn,
                xid,
                row: OwnedTuple::from_cells(cells),
                lacking,
            });
            if updates.len() == MAX_UPDATES {
                break;
            }
        }
        Ok(updates)
    }
}
