//! An outbox that keeps its rows recovers from a lost slot or offset by itself, unless the order of its events is
//! unknowable.

use std::collections::{BTreeMap, BTreeSet};

use super::deployment::Deployment;
use super::oracle;
use super::plan::{Operation, Plan};
use super::tables::Tables;

pub(super) struct SelfHealing {
    /// Whether the table and Kafka have shown so far which events are missing.
    is_owed: bool,
}

impl SelfHealing {
    /// An update hides when its row was inserted, so that an old event can pass for a new one.
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            is_owed: plan.tables == Tables::Outbox && !plan.updates_events && !plan.is_marked,
        }
    }

    pub(super) fn is_owed(&self) -> bool {
        self.is_owed
    }

    /// The other operations need an operator themselves, or destroy evidence.
    pub(super) fn note_operation(&mut self, operation: Operation) {
        self.is_owed &= matches!(
            operation,
            Operation::Kill
                | Operation::NewHost
                | Operation::DropSlot
                | Operation::RecreateSlot
                | Operation::Reset
                | Operation::WipeKafka
        );
    }

    pub(super) fn note_deleted_rows(&mut self) {
        self.is_owed = false;
    }

    /// Panics unless the connector had to ask for an operator. It must not have been given one yet.
    pub(super) fn expect_reason(&mut self, deployment: &mut Deployment<'_>, problem: &str) {
        if !self.is_owed {
            return;
        }
        assert!(
            has_unordered_gap(deployment),
            "an operator is needed, although the missing events and their order are known: {problem}"
        );
        self.is_owed = false;
    }
}

/// The transactions of a key's rows.
#[derive(Default)]
struct Transactions {
    published: BTreeSet<i64>,
    missing: BTreeSet<i64>,
}

/// Whether a key has missing events of several transactions without commit timestamps, or a missing event whose
/// transaction began before that of a published one.
fn has_unordered_gap(deployment: &mut Deployment<'_>) -> bool {
    let records = oracle::read(deployment);
    let published: BTreeSet<&str> = records
        .iter()
        .filter_map(|record| record.header("id"))
        .collect();
    let query = "select id::text, aggregateid::text, xmin::text::bigint from outbox";
    let mut keys: BTreeMap<String, Transactions> = BTreeMap::new();
    for row in deployment.client.query(query, &[]).unwrap() {
        let of_key = keys.entry(row.get(1)).or_default();
        if published.contains(row.get::<_, &str>(0)) {
            of_key.published.insert(row.get(2));
        } else {
            of_key.missing.insert(row.get(2));
        }
    }
    keys.values().any(|of_key| {
        let may_be_overtaken =
            !of_key.missing.is_empty() && of_key.missing.first() < of_key.published.last();
        may_be_overtaken || (of_key.missing.len() > 1 && !deployment.plan.tracks_commits)
    })
}
