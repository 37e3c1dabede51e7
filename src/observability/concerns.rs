//! What a source needs a person for, although it has not failed, such as values that may not stay hidden,
//! and what it withholds to keep them hidden.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::common::log::LogCode;
use crate::common::redact::redact;

/// How many concerns are kept. Further ones are only logged.
const KEPT: usize = 1_000;

/// How many concerns of each kind the status lists.
const LISTED: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ConcernKind {
    /// A column is published although a rule means to hide it.
    ExposedColumn,
    /// The changes of a table were skipped, although it may have been a partition.
    UnknownTable,
    /// A table has lost a rule, column list or row filter, so it is not added to the publication.
    WithheldTable,
    /// The same for a published table, which gets no snapshot.
    WithheldSnapshot,
    /// Postgres 14 may not send the changes of an attached partition.
    UnsentPartition,
    /// Postgres rejects the updates and deletes of a published table, which has no replica identity.
    RejectedWrites,
    /// A first start waits for a table that it can publish.
    AwaitedTable,
    /// An outbox may have lost rows before the connector, which had waited for it, created its slot.
    DeletedBeforePublication,
}

impl ConcernKind {
    pub(super) fn code(self) -> LogCode {
        match self {
            Self::ExposedColumn => LogCode::ColumnExposed,
            Self::UnknownTable => LogCode::TablePartitionUnknown,
            Self::WithheldTable | Self::WithheldSnapshot => LogCode::TableWithheld,
            Self::UnsentPartition => LogCode::TablePartitionUnsent,
            Self::RejectedWrites => LogCode::PublicationMismatch,
            Self::AwaitedTable => LogCode::TableMissing,
            Self::DeletedBeforePublication => LogCode::RowsDeletedBeforePublication,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Concern {
    pub(crate) kind: ConcernKind,
    /// With its remedy, as in the log.
    pub(crate) cause: String,
}

#[derive(Debug, Default)]
pub(super) struct Concerns(BTreeSet<Concern>);

impl Concerns {
    /// Returns whether the concern is new.
    pub(super) fn add(&mut self, kind: ConcernKind, cause: &str) -> bool {
        let cause = cause.to_owned();
        let concern = Concern { kind, cause };
        let is_new = !self.0.contains(&concern);
        if self.0.len() < KEPT {
            self.0.insert(concern);
        }
        is_new
    }

    /// Removes the concerns of one kind that are not among `causes`.
    pub(super) fn retain(&mut self, kind: ConcernKind, causes: &BTreeSet<String>) {
        self.0
            .retain(|it| it.kind != kind || causes.contains(&it.cause));
    }

    pub(super) fn has(&self, kind: ConcernKind) -> bool {
        self.0.iter().any(|it| it.kind == kind)
    }

    pub(super) fn listed(&self) -> Vec<Concern> {
        let mut listed: Vec<Concern> = Vec::new();
        for Concern { kind, cause } in &self.0 {
            if listed.iter().filter(|it| it.kind == *kind).count() < LISTED {
                listed.push(Concern {
                    kind: *kind,
                    cause: redact(cause).into_owned(),
                });
            }
        }
        listed
    }
}
