//! Turns rows and logical messages into Kafka records, in both modes of a source. No I/O, no clock, no async.
//!
//! `event_router` makes the record of an outbox row, and `changes` makes change events. They share the rest:
//! column types (`types`), Connect's schemas and values, transforms (`transform`), converters (`convert`) and
//! topic names. A record has the bytes that Debezium on Kafka Connect would have produced. Where that has no
//! defined result, or would hide a loss, the event is [`Poison`].
//!
//! Columns are resolved once per Relation message, and routing allocates only headers.

mod bound;
mod changes;
mod columns;
mod computed;
mod convert;
mod defaults;
mod document;
mod draft;
mod emitted;
mod event_router;
mod expand;
mod exposed;
mod forms;
mod guess;
mod heartbeat;
mod java;
mod json;
mod losses;
mod names;
pub(crate) mod null_defaults;
#[cfg(test)]
mod offline;
mod omitted;
mod poison;
mod problem;
mod published_columns;
mod schema;
mod shared_topics;
mod table_router;
mod topic;
mod transaction;
mod transform;
mod types;
mod unlisted;
mod value;

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

pub(crate) use bound::KeyAndRoute;
pub(crate) use changes::{
    ChangeRecords, KeyFlaw, KeyOverlap, KeyPart, Op, RecordKey, SOURCE_VERSION, ValueLayout,
    delete_refusal, hides_any_column, may_supply_keys, record_shape, replaces_keys, row_refusal,
    shares_keys, unknown_columns,
};
pub(crate) use columns::UnchangedToast;
#[cfg(feature = "fuzzing")]
pub(crate) use computed::fixture::check_template;
pub(crate) use convert::avro::{Pending, SchemaRequest, WriteError};
pub(crate) use event_router::id_header;
pub(crate) use expand::{Form, writes_no_schema};
pub(crate) use exposed::{ExposedColumn, exposed_columns, verify_hidden};
pub(crate) use names::{field_name, is_topic};
pub(crate) use omitted::{incomplete_key, omission_warnings};
pub(crate) use poison::{Poison, PoisonCause};
pub(crate) use published_columns::{PublishedColumn, published_columns};
pub(crate) use shared_topics::{SharedTopic, TopicOwners, shared_default_topics};
pub(crate) use table_router::{
    ChangeColumns, fixed_change_topic, keeps_removed_rows, publishes_changes, raw_topic,
    route_table, routed_topic, router_of, unfiltered_change_topic, unrouted_warning,
};
pub(crate) use transform::found_fields;
pub(crate) use types::calendar::timestamp_micros;

use bound::{Admitted, BoundTable};
use changes::{Blocks, Body, Envelope, Metadata, ToastGaps};
use computed::Rendered;
use convert::avro::AvroWriters;
use draft::{DraftHeader, Part};
use event_router::NullPayload;
use expand::Defect;
use forms::Output;
use problem::RowProblem;
use schema::{Kind, Schema};
use transform::{ChainState, Raw, RawContent};
use value::Value;

use crate::avro::Side;
use crate::common::error::Failure;
use crate::common::lsn::{CommitInfo, Lsn};
use crate::common::record::{FastMap, Record};
use crate::common::table::Oid;
use crate::config::{FailureMode, InvalidOp, RecordTime, SourceConnector};
use crate::source::row::{Change, LogicalMessage, Operation, Relation, TableFacts};
use crate::source::{ResolvedTable, RuleNames};

/// Notices kept until they are taken; later ones are only counted.
const NOTICES_MAX: usize = 100;

/// Builds the records of one connector run: outbox events or change events.
pub(crate) struct RecordBuilder {
    connector: SourceConnector,
    chain: ChainState,
    context_headers: Vec<(&'static str, String)>,
    context_schema: Arc<Schema>,
    blocks: Blocks,
    tables: Vec<BoundTable>,
    by_oid: FastMap<Oid, usize>,
    /// The computed columns of the last sliced row, which its record borrows.
    rendered: Rendered,
    notices: Notices,
    toast_gaps: ToastGaps,
    avro: AvroWriters,
    transaction: Option<transaction::Metadata>,
    /// Whether an UPDATE of the primary key counts as a delete and an insert, as in Debezium.
    splits_key_updates: bool,
}

/// What became of a change.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "one at a time, taken apart at once; a box would be an allocation per record"
)]
pub(crate) enum Outcome<'a> {
    /// A record to publish.
    Record(Record<'a>),
    /// Nothing to publish, and why.
    Dropped(Dropped),
}

/// An [`Outcome`] whose record may still wait for schema ids.
#[expect(clippy::large_enum_variant, reason = "as for `Outcome`")]
pub(crate) enum Conversion<'a> {
    Record(Record<'a>, Option<Box<Pending>>),
    Dropped(Dropped),
}

/// What may become a record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Item<'a> {
    /// A change of a table.
    Change(Change<'a>),
    /// A logical message.
    Message(LogicalMessage<'a>),
}

impl Item<'_> {
    /// Its position.
    pub(crate) fn lsn(&self) -> Lsn {
        match self {
            Item::Change(change) => change.lsn,
            Item::Message(message) => message.lsn,
        }
    }

    /// Its transaction, if it is known.
    pub(crate) fn commit(&self) -> Option<CommitInfo> {
        match self {
            Item::Change(change) => change.commit,
            Item::Message(message) => message.commit,
        }
    }
}

/// Whom an event is about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Subject {
    /// Event id, where it can be read.
    pub(crate) event_id: Option<String>,
    /// Aggregate id, where it can be read: the key column as text.
    pub(crate) aggregate: Option<Vec<u8>>,
}

/// Why a change is not published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dropped {
    /// An UPDATE of a row from an earlier transaction, and how to log it.
    Update(InvalidOp),
    /// A DELETE.
    Delete,
    /// A TRUNCATE.
    Truncate,
    /// An operation that `skipped.operations` names.
    Skipped,
    /// A logical message whose prefix is not wanted.
    Prefix,
    /// A Filter of the chain took it.
    Filtered,
    /// No router of the chain took it: its predicate said no, or a message was not decoded.
    NotRouted,
}

/// What a value of a row was published as instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Replaced {
    /// NULL, because it has no Connect form (`event.converting.failure.handling.mode=warn`).
    Value,
    /// The time of `record.timestamp`, because Kafka has no timestamp for the moment.
    Time,
}

/// A value that was published otherwise than it stands in the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    /// What it was, and so what stands for it.
    pub(crate) what: Replaced,
    /// `schema.table`.
    pub(crate) table: String,
    /// Column.
    pub(crate) column: Arc<str>,
    /// Event id, where it can be read.
    pub(crate) event_id: Option<String>,
    /// WAL position of the row.
    pub(crate) lsn: Lsn,
}

/// What [`RecordBuilder::take_notices`] gives.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Notices {
    /// The first ones since the last call.
    pub(crate) kept: Vec<Notice>,
    /// How many there were of [`Replaced::Value`].
    pub(crate) values: u64,
    /// How many there were of [`Replaced::Time`].
    pub(crate) times: u64,
}

impl Notices {
    fn add(&mut self, notice: Notice) {
        match notice.what {
            Replaced::Value => self.values += 1,
            Replaced::Time => self.times += 1,
        }
        if self.kept.len() < NOTICES_MAX {
            self.kept.push(notice);
        }
    }
}

impl RecordBuilder {
    /// Completes records that are [`Pending`].
    pub(crate) fn avro(&mut self) -> &mut AvroWriters {
        &mut self.avro
    }

    /// For one run of `connector`; `run_id` is a value of the context headers.
    pub(crate) fn new(connector: &SourceConnector, run_id: &str) -> Self {
        let avro = AvroWriters::new(connector);
        Self {
            connector: connector.clone(),
            chain: ChainState::new(&connector.routing.transforms, &avro),
            context_headers: context_headers(connector, run_id),
            context_schema: Arc::new(Schema::new(Kind::String)),
            blocks: Blocks::new(connector),
            tables: Vec::new(),
            by_oid: FastMap::default(),
            rendered: Rendered::default(),
            notices: Notices::default(),
            toast_gaps: ToastGaps::default(),
            avro,
            transaction: connector
                .routing
                .transaction_topic
                .clone()
                .map(transaction::Metadata::new),
            splits_key_updates: true,
        }
    }

    /// Adapts the builder to `mark.sent.statement`, which may update a row's primary key. Publishing
    /// that update would mark the row again, without end.
    pub(crate) fn with_marking(self) -> Self {
        Self {
            splits_key_updates: self.connector.recovery.mark_statement.is_none(),
            ..self
        }
    }

    /// Takes a description of a table, before its rows. Wanted columns are looked up here, once.
    /// The `column.*` rules match only the relation's own name.
    ///
    /// # Errors
    /// `facts` do not describe the columns of `relation`.
    pub(crate) fn bind(
        &mut self,
        relation: &Arc<Relation>,
        facts: &TableFacts,
    ) -> Result<(), Failure> {
        let names = RuleNames::own(relation);
        let table = ResolvedTable::new(&self.connector, relation, facts.clone(), &names);
        self.bind_resolved(relation, &table)
    }

    pub(crate) fn connector(&self) -> &SourceConnector {
        &self.connector
    }

    /// [`RecordBuilder::bind`], with the rules of a partition's roots.
    pub(crate) fn bind_resolved(
        &mut self,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Result<(), Failure> {
        let facts = &table.facts;
        if facts.columns.len() != relation.columns.len() {
            return Err(Failure::internal(format!(
                "bind table {}: {} columns in the stream, catalog facts of {}",
                relation.name,
                relation.columns.len(),
                facts.columns.len()
            )));
        }
        let bound = BoundTable::new(relation, table, self);
        match self.by_oid.get(&relation.oid) {
            Some(&at) => {
                if let Some(slot) = self.tables.get_mut(at) {
                    *slot = bound;
                }
            }
            None => {
                self.by_oid.insert(relation.oid, self.tables.len());
                self.tables.push(bound);
            }
        }
        Ok(())
    }

    /// What becomes of an item. `now_ms` is the wall clock.
    ///
    /// # Errors
    /// It cannot become a record.
    pub(crate) fn convert<'a>(
        &'a mut self,
        item: &Item<'a>,
        now_ms: i64,
    ) -> Result<Conversion<'a>, Poison> {
        self.convert_with(item, None, now_ms)
    }

    /// Whether events may have several [`Form`]s, because a router expands their payloads.
    pub(crate) fn expands_payloads(&self) -> bool {
        transform::routers(&self.connector.routing.transforms).any(|it| it.expand.is_some())
    }

    /// Whether the record of the last converted row may have had another [`Form`] when it was published: by
    /// Debezium or an earlier release, or while the registry had other schemas.
    pub(crate) fn may_have_other_form(&self) -> bool {
        let is_avro = self.connector.routing.converters.value.avro().is_some();
        let forms = &self.chain.forms;
        forms.is_incomplete
            || forms
                .defect
                .is_some_and(|defect| defect == Defect::LostMember || is_avro)
    }

    /// [`RecordBuilder::convert`], in the shallow or the deep form, with whatever that form or a registered schema
    /// loses, and with any NULL payload.
    pub(crate) fn convert_in_form<'a>(
        &'a mut self,
        item: &Item<'a>,
        form: Form,
        now_ms: i64,
    ) -> Result<Conversion<'a>, Poison> {
        self.convert_with(item, Some(form), now_ms)
    }

    fn convert_with<'a>(
        &'a mut self,
        item: &Item<'a>,
        forced_form: Option<Form>,
        now_ms: i64,
    ) -> Result<Conversion<'a>, Poison> {
        self.chain.forced_form = forced_form;
        self.avro.begin_event(item.commit());
        if forced_form.is_some() {
            self.avro.failure = FailureMode::Skip;
        }
        match item {
            Item::Change(change) => self.convert_change(change, now_ms),
            Item::Message(message) => self.convert_message(message, None, now_ms),
        }
    }

    /// Routes a change. `now_ms` is the wall clock.
    ///
    /// # Errors
    /// The change cannot become a record.
    fn convert_change<'a>(
        &'a mut self,
        change: &Change<'a>,
        now_ms: i64,
    ) -> Result<Conversion<'a>, Poison> {
        let time_ms = self.record_time(change.commit, now_ms);
        let RecordBuilder {
            connector,
            chain,
            context_headers,
            context_schema,
            tables,
            by_oid,
            rendered,
            notices,
            avro,
            splits_key_updates,
            ..
        } = self;
        let connector: &'a SourceConnector = connector;
        let tables: &'a [BoundTable] = tables;
        let context_headers: &'a [(&'static str, String)] = context_headers;
        let Some(bound) = described(tables, by_oid, change.relation.oid) else {
            return Err(undescribed(change));
        };
        let admitted = match bound.admit(connector, &change.operation, *splits_key_updates) {
            Ok(Admitted::Row(admitted)) => admitted,
            Ok(Admitted::Dropped(dropped)) => return Ok(Conversion::Dropped(dropped)),
            Err((problem, tuple)) => return Err(bound.poison(problem, tuple, change.lsn)),
        };
        let tuple = admitted.row.new;
        let poison = |problem| bound.poison(problem, Some(tuple), change.lsn);
        let slices = match (&bound.plain, bound.roles.as_slice()) {
            (Some(plain), [roles]) if !admitted.key_changed => match &roles.computed {
                None => plain.slice(move |index| tuple.cell(index), time_ms),
                Some(templates) => {
                    templates
                        .render(&bound.table, &admitted.row, rendered)
                        .map_err(poison)?;
                    let rendered: &'a Rendered = rendered;
                    plain.slice(move |index| rendered.cell(tuple, index), time_ms)
                }
            },
            _ => None,
        };
        if let Some(slices) = slices {
            // A plain table was made for the chain's only router.
            let [router] = chain.routers.as_mut_slice() else {
                return Err(poison(RowProblem::new(
                    "the router of a plain table is missing",
                )));
            };
            return slices
                .route(router)
                .map(|record| Conversion::Record(record, None))
                .map_err(poison);
        }
        let null_payload = match chain.forced_form {
            Some(_) => NullPayload::Unchecked,
            None => bound.null_payload(connector, change.commit),
        };
        let output = Output {
            connector,
            avro,
            now_ms,
            poison,
        };
        let mut is_routed = false;
        let replaced_before = admitted.row.replaced.borrow().len();
        let conversion = output.convert(chain, |chain| {
            // Each form reads the row again.
            admitted.row.replaced.borrow_mut().truncate(replaced_before);
            let context = context_headers
                .iter()
                .map(|(name, value)| context_header(name, value, context_schema));
            let routed = bound.run(&admitted, connector, chain, context, time_ms, null_payload);
            is_routed |= routed.is_ok();
            routed
        });
        for (what, column) in admitted
            .row
            .replaced
            .take()
            .into_iter()
            .filter(|_| is_routed)
        {
            notices.add(Notice {
                what,
                table: bound.table.name.clone(),
                column,
                event_id: bound.event_id(tuple),
                lsn: change.lsn,
            });
        }
        conversion
    }

    /// Routes a logical message. With `metadata`, it is a change event unless a router takes it. `now_ms`
    /// is the wall clock.
    ///
    /// # Errors
    /// The message cannot become a record.
    fn convert_message<'a>(
        &'a mut self,
        message: &LogicalMessage<'a>,
        mut metadata: Option<Metadata<'a>>,
        now_ms: i64,
    ) -> Result<Conversion<'a>, Poison> {
        if !self
            .connector
            .routing
            .message_prefixes
            .takes(message.prefix)
        {
            return Ok(Conversion::Dropped(Dropped::Prefix));
        }
        let topic = message_topic(&self.connector);
        let form = emitted::payload_form(&self.connector, &topic);
        let registered = self.avro.has_registered_schema(Side::Value);
        let time_ms = self.record_time(message.commit, now_ms);
        let connector: &'a SourceConnector = &self.connector;
        let blocks: &'a Blocks = &self.blocks;
        if let (Some(metadata), Some(counts)) = (&mut metadata, &self.transaction) {
            metadata.order = Some(counts.order(transaction::MESSAGES, 0));
        }
        let envelope = metadata.as_ref().map(|metadata| Envelope {
            op: Op::Message,
            body: Body::Message(*message),
            metadata,
            blocks,
            connector,
        });
        let raw = |payload_as_text| Raw {
            topic: Cow::Owned(topic.clone()),
            headers: Vec::new(),
            content: RawContent::Message {
                bytes: message.content,
                payload_as_text,
                registered,
            },
            time_ms,
            envelope: envelope.as_ref(),
            null_payload: NullPayload::Unchecked,
        };
        let poison = |problem: RowProblem| Poison {
            cause: problem.cause,
            reason: problem.reason.into(),
            remedy: problem.remedy,
            event_id: None,
            table: None,
            column: problem.column.map(String::from),
            lsn: message.lsn,
        };
        let output = Output {
            connector,
            avro: &mut self.avro,
            now_ms,
            poison,
        };
        output.convert(&mut self.chain, |chain| {
            let routed =
                transform::run(connector, chain, raw(form != emitted::PayloadForm::Struct));
            if routed.is_err() && form == emitted::PayloadForm::TextIfPossible {
                return transform::run(connector, chain, raw(false));
            }
            routed
        })
    }

    /// Whom an event is about, read from its columns whether or not it can become a record.
    pub(crate) fn subject(&self, event: &Item<'_>) -> Subject {
        match event {
            Item::Change(change) => {
                let (Operation::Insert { new }
                | Operation::Read { new }
                | Operation::Update { new, .. }) = change.operation
                else {
                    return Subject::default();
                };
                let bound = described(&self.tables, &self.by_oid, change.relation.oid);
                bound.map_or_else(Subject::default, |bound| Subject {
                    event_id: bound.event_id(new),
                    aggregate: bound.aggregate(new),
                })
            }
            Item::Message(message) => {
                transform::subject(&self.connector.routing.transforms, message.content)
            }
        }
    }

    /// The key and routing value of a row that was read from its table, even if the row is poison.
    pub(crate) fn key_and_route(&self, change: &Change<'_>) -> KeyAndRoute {
        let bound = described(&self.tables, &self.by_oid, change.relation.oid);
        match (bound, change.operation) {
            (Some(bound), Operation::Read { new }) => bound.key_and_route(new),
            _ => KeyAndRoute::default(),
        }
    }

    /// What of a column's text may leave the database, as `column.*` says; `None` for a column that
    /// may not.
    pub(crate) fn shown<'a>(
        &'a self,
        oid: Oid,
        index: usize,
        text: &'a [u8],
    ) -> Option<Cow<'a, [u8]>> {
        described(&self.tables, &self.by_oid, oid)?
            .table
            .shown(index, text)
    }

    /// The topic that raw changes of a table, or messages, would go to without a router.
    pub(crate) fn raw_topic(&self, event: &Item<'_>) -> String {
        let described = match event {
            Item::Change(change) => described(&self.tables, &self.by_oid, change.relation.oid),
            Item::Message(_) => None,
        };
        described.map_or_else(
            || message_topic(&self.connector),
            |bound| bound.table.topic.clone(),
        )
    }

    /// Values that were published otherwise than they stand since the last call.
    pub(crate) fn take_notices(&mut self) -> Notices {
        std::mem::take(&mut self.notices)
    }

    /// What records lacked of their events since the last call: metric labels and counts.
    pub(crate) fn take_losses(&mut self) -> [(&'static str, u64); 2] {
        [self.avro.omitted.take(), self.avro.altered.take()]
    }

    fn record_time(&self, commit: Option<CommitInfo>, now_ms: i64) -> i64 {
        match (self.connector.routing.record_time, commit) {
            (RecordTime::Commit, Some(commit)) => commit.time_us / 1000,
            _ => now_ms,
        }
    }
}

/// The topic of logical messages before any transform.
pub(crate) fn message_topic(connector: &SourceConnector) -> String {
    format!("{}.message", connector.topic_prefix)
}

fn described<'a>(
    tables: &'a [BoundTable],
    by_oid: &FastMap<Oid, usize>,
    oid: Oid,
) -> Option<&'a BoundTable> {
    match tables {
        [only] if only.oid == oid => Some(only),
        _ => by_oid.get(&oid).and_then(|&at| tables.get(at)),
    }
}

fn undescribed(change: &Change<'_>) -> Poison {
    let relation = change.relation;
    Poison {
        cause: PoisonCause::Unpublishable,
        reason: "the stream sent a row of a table that it had not described".to_owned(),
        event_id: None,
        table: Some(relation.name.to_string()),
        column: None,
        remedy: None,
        lsn: change.lsn,
    }
}

/// The names and values of `extended.headers.enabled`.
fn context_headers(connector: &SourceConnector, run_id: &str) -> Vec<(&'static str, String)> {
    if !connector.routing.context_headers {
        return Vec::new();
    }
    vec![
        (
            "__debezium.context.connectorLogicalName",
            connector.topic_prefix.clone(),
        ),
        ("__debezium.context.taskId", "0".to_owned()),
        ("__debezium.context.connectorName", "postgresql".to_owned()),
        ("__debezium.context.runId", run_id.to_owned()),
    ]
}

fn context_header<'a>(name: &'a str, value: &'a str, schema: &Arc<Schema>) -> DraftHeader<'a> {
    let part = Part {
        schema: Some(Arc::clone(schema)),
        value: Value::String(Cow::Borrowed(value)),
    };
    (Cow::Borrowed(name), part)
}
