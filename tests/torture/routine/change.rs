//! The routine changes, each with what an operator does after it.
//!
//! The operator takes the steps that walpost prints. Where the remedy is an edit of the statement, it is the one that
//! the message or the manual describes.

use fastrand::Rng;
use serde_json::Value;

use super::deployment::Deployment;
use super::model::Model::{self, Customers, Loans, Orders, OrdersWithDeletes, TypedOrders};
use super::model::{GUIDE, REFERENCE};
use super::source::{KeyFormat, PLACEHOLDER};
use crate::support::advice::Step;
use crate::support::manual::{code_blocks, read};
use crate::support::table_oracle::problems;
use crate::support::{scene, wait};

const EXIT_CONFIG: i32 = 2;
const EXIT_GAP: i32 = 3;
const EXIT_POISON: i32 = 4;

const NO_OFFSETS: &str = "the inbox has no offsets";

#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    MovedSchema,
    DroppedInbox,
    NewName,
    RowSecurity,
    LeftDelta,
    DeadLetter,
    QuotedKeys,
    Envelopes,
    MissingKey,
    MissingType,
    UnhandledPlaceholder,
    HandledPlaceholder,
    JsonNull,
    AddedPartition { tasks: u8 },
    RecreatedTopic,
    OffsetsSetBack,
    ReplacedColumn,
    RenamedMember,
    NewType,
    UnwrappedRows,
    RenamedSourceColumn,
}

impl Change {
    pub(super) const ALL: [Self; 22] = [
        Self::MovedSchema,
        Self::DroppedInbox,
        Self::NewName,
        Self::RowSecurity,
        Self::LeftDelta,
        Self::DeadLetter,
        Self::QuotedKeys,
        Self::Envelopes,
        Self::MissingKey,
        Self::MissingType,
        Self::UnhandledPlaceholder,
        Self::HandledPlaceholder,
        Self::JsonNull,
        Self::AddedPartition { tasks: 1 },
        Self::AddedPartition { tasks: 2 },
        Self::RecreatedTopic,
        Self::OffsetsSetBack,
        Self::ReplacedColumn,
        Self::RenamedMember,
        Self::NewType,
        Self::UnwrappedRows,
        Self::RenamedSourceColumn,
    ];

    /// The read models that it can harm, whichever of their other changes have come first.
    pub(super) fn models(self) -> &'static [Model] {
        match self {
            Self::DroppedInbox | Self::NewName | Self::OffsetsSetBack => &Model::ALL,
            Self::MovedSchema => &[Orders, OrdersWithDeletes, Loans],
            Self::RowSecurity => &[OrdersWithDeletes, TypedOrders, Customers],
            Self::QuotedKeys => &[OrdersWithDeletes, TypedOrders, Loans],
            Self::Envelopes => &[Orders, Loans],
            Self::AddedPartition { .. } => &[Orders, OrdersWithDeletes, Customers],
            Self::DeadLetter | Self::RenamedMember => &[Orders, OrdersWithDeletes],
            Self::MissingKey
            | Self::UnhandledPlaceholder
            | Self::RecreatedTopic
            | Self::ReplacedColumn => &[Orders],
            Self::JsonNull => &[OrdersWithDeletes],
            Self::MissingType | Self::NewType => &[TypedOrders],
            Self::LeftDelta => &[Loans],
            Self::HandledPlaceholder | Self::UnwrappedRows | Self::RenamedSourceColumn => {
                &[Customers]
            }
        }
    }

    pub(super) fn rebuilds(self) -> bool {
        matches!(self, Self::DroppedInbox | Self::OffsetsSetBack)
    }

    pub(super) fn prevents_rebuild(self) -> bool {
        matches!(
            self,
            Self::AddedPartition { .. } | Self::RecreatedTopic | Self::UnwrappedRows
        )
    }

    /// Afterwards the sink must be able to catch up.
    pub(super) fn make(self, sink: &mut Deployment<'_>, rng: &mut Rng) {
        match self {
            Self::MovedSchema => move_schema(sink),
            Self::DroppedInbox => drop_inbox(sink),
            Self::NewName => {
                sink.stop();
                sink.connector.name.push_str("-new");
                let steps = sink.expect_stop(EXIT_CONFIG, "has applied the same statement");
                sink.follow(&steps);
            }
            Self::RowSecurity => add_policy(sink),
            Self::LeftDelta => {
                sink.source.skip_version();
                sink.source.write_per_key(2);
                sink.expect_other_keys();
                sink.set("apply.versions", ["none", "snapshot"][rng.usize(..2)]);
                let steps = sink.expect_stop(EXIT_CONFIG, "inbox_repair");
                sink.follow(&steps);
            }
            Self::DeadLetter => replay_dead_letter(sink),
            Self::QuotedKeys => {
                sink.source.key_format = KeyFormat::Quoted;
                sink.source.resend();
                let steps = sink.expect_stop(EXIT_POISON, "JsonConverter's quotes");
                sink.follow(&steps);
            }
            Self::Envelopes => {
                sink.source.has_envelopes = true;
                sink.source.resend();
                let steps = sink.expect_stop(EXIT_POISON, "JsonConverter's envelope");
                sink.follow(&steps);
            }
            Self::MissingKey => {
                sink.source.key_format = KeyFormat::Missing;
                sink.expect_stop(EXIT_POISON, "with a member of :payload");
                sink.source.key_format = KeyFormat::Plain;
                sink.edit_statement(":key", "(:payload->>'id')");
            }
            Self::MissingType => {
                sink.source.type_header = "type";
                sink.expect_stop(EXIT_POISON, "(:headers->>'eventType')");
                let either = "coalesce(:headers->>'eventType', :headers->>'type')";
                sink.edit_statement(":type", either);
            }
            Self::UnhandledPlaceholder => {
                sink.source.write_placeholder();
                sink.expect_stop(EXIT_POISON, "keep the old value");
                let keeping = format!(
                    "CASE excluded.state WHEN '{PLACEHOLDER}' THEN order_view.state ELSE excluded.state END"
                );
                sink.edit_statement("excluded.state", &keeping);
            }
            Self::HandledPlaceholder => sink.source.write_placeholder(),
            Self::JsonNull => {
                sink.source.write_null();
                sink.expect_stop(EXIT_POISON, "not-null violation");
                sink.edit_statement(":payload IS NOT NULL", ":payload <> 'null'");
            }
            Self::AddedPartition { tasks } => add_partition(sink, tasks),
            Self::RecreatedTopic => recreate_topic(sink),
            Self::OffsetsSetBack => set_offsets_back(sink),
            // The first setting keeps the migration's own update out of the recorded writes.
            Self::ReplacedColumn => sink.scene.sql(
                "begin;
                 set local session_replication_role = replica;
                 alter table order_view add note text, add new_state text;
                 update order_view set new_state = state;
                 alter table order_view drop state, alter new_state set not null;
                 alter table order_view rename new_state to state;
                 commit",
            ),
            Self::RenamedMember => {
                sink.source.member = "status";
                sink.expect_stop(EXIT_POISON, "not-null violation");
                let either = "coalesce(:payload->>'status', :payload->>'state')";
                assert!(read(GUIDE).contains(either), "the guide has another remedy");
                sink.edit_statement(":payload->>'state'", either);
            }
            Self::NewType => {
                sink.source.ships_orders = true;
                sink.expect_stop(EXIT_POISON, "known_event_type");
                let branch = "WHEN 'OrderShipped' THEN UPDATE order_view SET state = 'shipped' WHERE id = order_id; ELSE";
                let function = sink.model.sql().functions;
                sink.scene.sql(&function.replace("ELSE", branch));
            }
            Self::UnwrappedRows => {
                sink.source.unwraps_rows = true;
                sink.expect_stop(EXIT_POISON, "change_event");
                // These are the steps of "Fill the copy again". The next events stand for its snapshot.
                sink.source.unwraps_rows = false;
                sink.set_offsets("latest");
                sink.empty_read_model();
                sink.source.events.clear();
            }
            Self::RenamedSourceColumn => {
                sink.source.member = "mail";
                sink.expect_stop(EXIT_POISON, "required_member");
                let [edited, _] = code_blocks::<2>(REFERENCE, "Rename a copied column");
                let functions = sink.model.sql().functions;
                let line = functions.lines().find(|line| line.contains("new_email :="));
                sink.scene.sql(&functions.replace(line.unwrap(), &edited));
            }
        }
    }
}

/// The operator also creates an inbox in the new schema.
fn move_schema(sink: &mut Deployment<'_>) {
    let url = format!(
        "{}?currentSchema=moved",
        sink.connector.get("connection.url")
    );
    sink.set("connection.url", &url);
    let [table, ..] = sink.model.names();
    sink.scene.sql(&format!(
        "create schema moved; alter table {table} set schema moved; set search_path = moved"
    ));
    sink.scene.sql(&scene::file("inbox.sql"));
    let steps = sink.expect_stop(EXIT_CONFIG, NO_OFFSETS);
    sink.follow(&steps);
}

/// An ORM's migration drops the tables that it does not know, and leaves their functions.
fn drop_inbox(sink: &mut Deployment<'_>) {
    sink.stop();
    sink.scene
        .sql("drop table inbox, inbox_aggregate, inbox_waiting");
    let steps = sink.expect_stop(EXIT_CONFIG, "sql inbox");
    let inbox = sink.paste(&steps[0].text).stdout;
    sink.scene.sql(&inbox);
    let steps = sink.expect_stop(EXIT_CONFIG, NO_OFFSETS);
    sink.empty_read_model();
    sink.follow(&steps);
}

fn add_policy(sink: &mut Deployment<'_>) {
    let [table, ..] = sink.model.names();
    sink.scene.sql(&format!(
        "alter table {table} enable row level security;
         create policy tenant on {table} using (current_setting('app.tenant', true) = 'a')"
    ));
    sink.source.write();
    // The sink waits instead of exiting.
    let line = sink.process().wait_code("row_security_hides_rows");
    assert!(sink.count_keys_behind() > 0);
    let warning: Value = serde_json::from_str(&line).unwrap();
    sink.follow(&Step::logged_in(warning["error"].as_str().unwrap()));
}

/// The key's later events must not overtake the dead letter.
fn replay_dead_letter(sink: &mut Deployment<'_>) {
    let without_queue = sink.connector.clone();
    sink.scene
        .sql("alter table order_view add constraint known_state check (state <> 'refunded')");
    sink.source.write_value("refunded");
    let steps = sink.expect_stop(EXIT_POISON, "known_state");
    sink.follow(&steps);
    sink.expect_other_keys();
    let steps = wait::value("the status has the dead letters", wait::SOON, || {
        let status = sink.process().get("/status").json();
        problems(&status)
            .iter()
            .find(|problem| problem["code"] == "event_dead_lettered")
            .map(Step::listed_in)
    });
    sink.scene
        .sql("alter table order_view drop constraint known_state");
    sink.follow(&steps);
    sink.expect_right();
    // Later changes must meet the defaults again.
    sink.stop();
    sink.connector = without_queue;
}

fn add_partition(sink: &mut Deployment<'_>, tasks: u8) {
    sink.set("tasks.max", &tasks.to_string());
    // More than the sink's first batch, which would be sorted by timestamp in any case.
    sink.source.write_per_key(60);
    sink.source.add_partition();
    sink.source.write();
    if tasks > 1 {
        let steps = sink.expect_stop(EXIT_CONFIG, "has gained partitions");
        sink.follow(&steps);
        sink.expect_right();
        // The step's setting is temporary.
        sink.set("tasks.max", &tasks.to_string());
    }
}

/// No event may be applied behind the lost ones until the operator has accepted their loss.
fn recreate_topic(sink: &mut Deployment<'_>) {
    sink.expect_right();
    sink.stop();
    let applied = sink.source.events.len();
    sink.source.write();
    let lost = applied..sink.source.events.len();
    sink.source.recreate_topic();
    let steps = sink.expect_stop(EXIT_GAP, "the topic was recreated");
    sink.follow(&steps);
    sink.source.events.drain(lost);
}

/// No event may be applied twice, and the command's step must rebuild the read model.
fn set_offsets_back(sink: &mut Deployment<'_>) {
    let output = sink
        .set_offsets("earliest")
        .says(&["known events are skipped"]);
    sink.source.write();
    sink.expect_right();
    sink.empty_read_model();
    sink.follow(&Step::printed_in(&output.stdout));
}
