//! What only reconciliations have.

use super::{Family, Kind, works};

/// Properties of `walpost reconcile`.
#[rustfmt::skip] // one row per property
pub(in super::super) static RECONCILE: Family = Family {
    title: "Reconciliation",
    intro: "A file with `reconcile.business` is a [reconciliation](reconcile.md). It also takes \
            `database.*` and `slot.name` and, for `reconcile.read`, the sink's `topics` or \
            `topics.regex`, `connection.*` and `consumer.override.*`.",
    prefix: "",
    properties: &[
        works("connector.class", Kind::Choice(&["walpost.Reconcile"]), "walpost.Reconcile", "Connector class; optional in a file."),
        works("reconcile.business", Kind::Text, "", "Query for the business rows, at the source."),
        works("reconcile.log", Kind::Text, "", "Query for the newest event of each aggregate, at the source. Without it business rows and read model are compared."),
        works("reconcile.read", Kind::Text, "", "Query for the read model, in its database. Without it business rows and events are compared."),
        works("reconcile.repair.log", Kind::Text, "", "Statement that `--repair log` runs on the source for each `MISSING_EVENT`. Parameters: the business row's `:key`, `:state` (text) and `:version`, and `:observed`, the version in the log (bigint)."),
        works("reconcile.repair.read", Kind::Text, "", "Statement that `--repair read` runs on the read model for each `MISMATCH_READ`. Parameters: the expected `:key`, `:state` and `:version`, and `:observed`, the read model's version."),
        works("reconcile.window.ms", Kind::Millis(1), "86400000", "How far back changes are compared: `:since` is the current time minus this. Outbox retention must be longer."),
        works("reconcile.wait.ms", Kind::Millis(0), "60000", "Maximum wait for events to reach the read model; the rest count as in flight."),
        works("reconcile.interval.ms", Kind::Millis(1), "300000", "Time between two runs under `walpost run`."),
        works("reconcile.all.interval.ms", Kind::Millis(0), "0", "Interval of full comparisons under `walpost run`, typically a week; 0 disables them. The last one is looked up in `reconcile_report`."),
        works("reconcile.keep.ms", Kind::Millis(1), "2592000000", "How long reports are kept in `reconcile_report`."),
        works("reconcile.log.retention.ms", Kind::Millis(0), "0", "How long the outbox retains events, if a job other than `sql/cleanup.sql` deletes them. A key without an event that last changed earlier is unknown, not missing. 0 uses only the cutoff that `sql/cleanup.sql` records."),
        works("reconcile.row.security", Kind::Flag, "false", "Compare only the rows that row-level security policies show to the role. By default, a policy that may hide rows is an error."),
    ],
};
