//! Compares the records of each key with the changes that triggers have recorded. The fold alone would miss a
//! change that a later one overwrites, a duplicate, and a missing tombstone.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;

use super::event::{self, Columns, Event, Key, Op, PLACEHOLDER};
use super::hiding::Hiding;
use super::migrations::Migrated;
use super::omitted::Omitted;
use super::tables::{BODY, TABLES, Table};
use crate::support::checker::{Breach, Findings};

/// Returns the committed changes since the last call, for [`History::new`].
pub(super) const TAKE: &str = "
    with taken as (delete from history returning *)
    select json_build_array(relation, old_row, new_row)::text, xid from taken order by seq";

/// Stands in the history for the old row, where a copy has taken a table's name.
const REPLACED: &str = "replaced";

/// The statement by which a migration tells the history that it has replaced `table`.
pub(super) fn record_replacement(table: Table) -> String {
    format!(
        "insert into history (relation, old_row) values ('{}', to_jsonb('{REPLACED}'::text))",
        table.name
    )
}

/// What a round may do besides delivering each change once.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    /// The changes before the slot are only in a snapshot.
    pub(super) has_snapshot: bool,
    /// The snapshot may have started over. Each attempt repeats rows, and the changes before its LSN.
    pub(super) repeats_snapshot: bool,
    pub(super) repeats_changes: bool,
}

/// A record that a committed change calls for.
#[derive(Debug)]
struct Expected {
    op: Op,
    xid: i64,
    after: Columns,
    other_key: Option<Value>,
    keeps_body: bool,
    /// Of its change, among all changes of the round.
    place: usize,
}

pub(super) struct History {
    /// The expected records of each key, in order.
    keys: BTreeMap<Key, Vec<Expected>>,
    /// For each table, the place of its last truncate or replacement, or else 0. Its rows went without deletes.
    emptied_at: [usize; TABLES.len()],
    omitted: Omitted,
}

type Verdict<T> = Result<T, (Breach, String)>;

impl History {
    pub(super) fn new(changes: &[(String, i64)], hiding: Hiding, omitted: Omitted) -> Self {
        let mut history = Self {
            keys: BTreeMap::new(),
            emptied_at: [0; TABLES.len()],
            omitted,
        };
        for (place, (json, xid)) in changes.iter().enumerate() {
            let [table, old, new]: [Value; 3] = serde_json::from_str(json).unwrap();
            let table = event::table_index(table.as_str().unwrap());
            let is_truncate = old.is_null() && new.is_null();
            if is_truncate || old == REPLACED {
                history.emptied_at[table] = place;
            }
            let visible = |row| hiding.visible(TABLES[table], event::columns(row)?);
            match (visible(old), visible(new)) {
                (None, None) if !is_truncate => {}
                (old, new) => history.add(table, place, *xid, old, new),
            }
        }
        history
    }

    fn add(
        &mut self,
        table: usize,
        place: usize,
        xid: i64,
        old: Option<Columns>,
        new: Option<Columns>,
    ) {
        let key = |row: &Option<Columns>| Some(event::key_of(TABLES[table], row.as_ref()?));
        let (old_key, new_key) = (key(&old), key(&new));
        let keeps_body =
            (old.as_ref().zip(new.as_ref())).is_some_and(|it| it.0[BODY] == it.1[BODY]);
        let mut expect = |op, key: &Option<Value>, other_key: &Option<Value>, after| {
            let key = key.as_ref().map(Value::to_string).unwrap_or_default();
            self.keys.entry((table, key)).or_default().push(Expected {
                op,
                xid,
                after,
                other_key: other_key.clone(),
                keeps_body,
                place,
            });
        };
        if old_key.is_some() && old_key != new_key {
            expect(Op::Delete, &old_key, &new_key, Columns::new());
            expect(Op::Tombstone, &old_key, &new_key, Columns::new());
        }
        match new {
            Some(new) if old_key == new_key => expect(Op::Update, &new_key, &None, new),
            Some(new) => expect(Op::Create, &new_key, &old_key, new),
            None if old.is_none() => expect(Op::Truncate, &None, &None, Columns::new()),
            None => {}
        }
    }

    /// Judges the records of a round, and returns the number of allowed duplicates.
    pub(super) fn compare(
        &self,
        events: &[Event],
        allowance: Allowance,
        migrated: &Migrated,
        findings: &mut Findings,
    ) -> u64 {
        let mut by_key: BTreeMap<&Key, Vec<&Event>> =
            self.keys.keys().map(|key| (key, vec![])).collect();
        for event in events {
            by_key.entry(&event.key).or_default().push(event);
        }
        let streamed = events.iter().filter(|event| event.op != Op::Read);
        let xids: HashSet<i64> = streamed.map(|event| event.xid).collect();
        let lsns = |op| events.iter().filter(move |it| it.op == op).map(|it| it.lsn);
        // An incremental initial snapshot can start over only before its first row.
        let last_attempt = lsns(Op::Read).max().or_else(|| lsns(Op::Incremental).min());
        let repeats_before = match (allowance.repeats_changes, allowance.repeats_snapshot) {
            (true, _) => i64::MAX,
            (false, true) => last_attempt.unwrap_or(0),
            (false, false) => 0,
        };
        let mut duplicates = 0;
        for (key, mut events) in by_key {
            // Truncates have no key, and so no common partition.
            if key.1.is_empty() {
                events.sort_by_key(|event| event.lsn);
            }
            let expected = self.keys.get(key).map_or(&[][..], Vec::as_slice);
            match KeyHistory::new(self, migrated, expected).compare(
                &events,
                &xids,
                allowance,
                repeats_before,
            ) {
                Ok(count) => duplicates += count,
                Err((breach, text)) => {
                    let found = Vec::from_iter(events.iter().map(|it| (it.op, it.xid, it.lsn)));
                    let wanted = Vec::from_iter(expected.iter().map(|it| (it.op, it.xid)));
                    let key = event::describe(key);
                    findings.breach(
                        breach,
                        format!("{key}: {text}; got {found:?} for {wanted:?}"),
                    );
                }
            }
        }
        duplicates
    }
}

/// Which of a key's expected records have arrived.
struct KeyHistory<'a> {
    history: &'a History,
    migrated: &'a Migrated,
    expected: &'a [Expected],
    has_arrived: Vec<bool>,
    /// For each snapshot row, the index of the change that wrote it.
    reads: Vec<usize>,
    /// The change before the slot that a row of an incremental initial snapshot has delivered.
    loaded: Option<usize>,
}

impl<'a> KeyHistory<'a> {
    fn new(history: &'a History, migrated: &'a Migrated, expected: &'a [Expected]) -> Self {
        Self {
            history,
            migrated,
            expected,
            has_arrived: vec![false; expected.len()],
            reads: Vec::new(),
            loaded: None,
        }
    }

    /// `xids` are the transactions of which any table has streamed a record. Changes before the LSN
    /// `repeats_before` may have duplicates.
    fn compare(
        mut self,
        events: &[&Event],
        xids: &HashSet<i64>,
        allowance: Allowance,
        repeats_before: i64,
    ) -> Verdict<u64> {
        let (mut seen, mut duplicates) = (HashSet::new(), 0);
        // A tombstone has no source block, and belongs to the record before it.
        let (mut xid, mut lsn) = (0, 0);
        for event in events {
            if event.partition != events[0].partition && event.op != Op::Truncate {
                return Err((Breach::Reordered, "in two partitions".to_owned()));
            }
            if event.op == Op::Incremental {
                self.incremental_row(event, allowance)?;
                continue;
            }
            if event.op != Op::Tombstone {
                (xid, lsn) = (event.xid, event.lsn);
            }
            if event.op == Op::Read || seen.insert((event.op, lsn)) {
                self.first_delivery(event, xid)?;
            } else if lsn < repeats_before {
                duplicates += 1;
            } else {
                return Err((Breach::Repeated, format!("{:?} at {lsn}", event.op)));
            }
        }
        let first_streamed = if allowance.has_snapshot {
            self.first_after_snapshot(xids)
        } else {
            0
        };
        if let Some(lost) = (first_streamed..self.expected.len()).find(|at| !self.has_arrived[*at])
        {
            let Expected { op, xid, .. } = &self.expected[lost];
            return Err((Breach::Lost, format!("no {op:?} of transaction {xid}")));
        }
        let overlaps = self.reads.iter().any(|read| *read >= first_streamed);
        let repeated_reads = self.reads.len().saturating_sub(usize::from(!overlaps));
        if repeated_reads > 0 && !allowance.repeats_snapshot {
            return Err((Breach::Repeated, "by a snapshot".to_owned()));
        }
        Ok(duplicates + repeated_reads as u64)
    }

    /// The stream has every change after a snapshot row, and whole transactions.
    fn first_after_snapshot(&self, xids: &HashSet<i64>) -> usize {
        let streamed = self.expected.iter().position(|it| xids.contains(&it.xid));
        let bounds = self
            .reads
            .iter()
            .chain(&self.loaded)
            .map(|read| read + 1)
            .chain(streamed);
        bounds.min().unwrap_or(self.expected.len())
    }

    /// It must have the key's newest change that has arrived, or be of an earlier round if there is none.
    /// In the round of the initial snapshot, it may instead have the last change before the slot.
    fn incremental_row(&mut self, event: &Event, allowance: Allowance) -> Verdict<()> {
        let version = event.after.get("version");
        let written = (self.expected.iter()).position(|it| it.after.get("version") == version);
        let streamed = self.has_arrived.iter().rposition(|it| *it);
        if allowance.has_snapshot && streamed.is_none() {
            self.loaded = self.loaded.or(written);
        }
        if written != streamed.or(self.loaded) {
            let text =
                format!("a snapshot row has change {written:?}, which is not the last to arrive");
            return Err((Breach::Reordered, text));
        }
        match written.and_then(|at| self.difference(event, at)) {
            Some(text) => Err((Breach::Altered, format!("in a snapshot row, {text}"))),
            None => Ok(()),
        }
    }

    fn first_delivery(&mut self, event: &Event, xid: i64) -> Verdict<()> {
        let (is_read, version) = (event.op == Op::Read, event.after.get("version"));
        let what = || format!("{:?} of transaction {xid}", event.op);
        let mut candidates = self.expected.iter().zip(&self.has_arrived);
        let index = candidates.position(|(it, has_arrived)| {
            it.after.get("version") == version
                && (is_read || (it.op == event.op && it.xid == xid && !has_arrived))
        });
        let index =
            index.ok_or_else(|| (Breach::Ghost, format!("{} is not of this round", what())))?;
        let is_overtaken = !is_read && self.loaded.is_some_and(|loaded| index <= loaded);
        if is_overtaken || self.has_arrived[index + 1..].contains(&true) {
            return Err((
                Breach::Reordered,
                format!("{} follows a later change", what()),
            ));
        }
        if is_read {
            self.reads.push(index);
        } else {
            self.has_arrived[index] = true;
        }
        match self.difference(event, index) {
            Some(text) => Err((Breach::Altered, format!("in {}, {text}", what()))),
            None => Ok(()),
        }
    }

    /// Describes how `event` differs from the expected record at `index`.
    fn difference(&self, event: &Event, index: usize) -> Option<String> {
        let expected = &self.expected[index];
        let is_snapshot = matches!(event.op, Op::Read | Op::Incremental);
        if !is_snapshot && event.other_key != expected.other_key {
            return Some(format!("the other key is {:?}", event.other_key));
        }
        if event.is_replaced && event.after.get(BODY).is_none_or(|body| body != PLACEHOLDER) {
            return Some("it is marked as replaced, but has no placeholder".to_owned());
        }
        let mut after = event.after.clone();
        if expected.keeps_body && self.stands_for_omitted_body(event, index) {
            after[BODY] = expected.after[BODY].clone();
        }
        event::difference(&after, &expected.after, is_snapshot)
    }

    /// Whether the body of `event` may stand for the one that the change at `index` has left unchanged. Any other
    /// body than that needs a header, unless its row went without a delete.
    fn stands_for_omitted_body(&self, event: &Event, index: usize) -> bool {
        let Some(body) = event.after.get(BODY) else {
            return false;
        };
        let is_placeholder = body == PLACEHOLDER;
        let later = &self.expected[index + 1..];
        match (self.history.omitted, event.op) {
            (Omitted::Placeholder, Op::Create | Op::Update) => is_placeholder,
            (Omitted::Read, Op::Create | Op::Update) if is_placeholder => {
                let has_replacement = later
                    .iter()
                    .any(|change| change.op == Op::Delete || !change.keeps_body);
                (event.is_replaced && has_replacement)
                    || self.expected[index].place < self.history.emptied_at[event.key.0]
                    || !self.migrated.is_current(&event.key, event.suffix)
            }
            (Omitted::Read, Op::Create | Op::Update) if !event.may_be_newer => false,
            // A row of an incremental snapshot has the changes that were streamed while it waited.
            (Omitted::Read, Op::Create | Op::Update | Op::Incremental) => {
                later.iter().any(|it| it.after.get(BODY) == Some(body))
            }
            _ => false,
        }
    }
}
