//! A source connector, put together from its properties.

pub(super) mod change_events;
pub(super) mod column_mismatch;
pub(super) mod destination;
mod exactly_once;
mod marking;
pub(super) mod named;
pub(super) mod recovery;
pub(super) mod replica_identity;
pub(super) mod signals;
mod table_removal;
mod topics;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::check::differences;
use super::connector::POSTGRES_CLASSES;
use super::problem::Findings;
use super::properties::{CONNECTOR, FRAMEWORK, OWN, WORKER};
use super::settings::{Settings, View};
use super::validated::{
    Autocreate, ColumnRules, Delivery, Heartbeat, Limits, OffsetMismatch, Pattern, Provenance,
    Publication, RecordTime, RetainedWalLimits, Routing, Slot, Snapshot, SnapshotMode,
    SourceConnector, TableFilter, Transform, TransformKind, Worker,
};
use super::{ChangeEvents, connector, converters, database, errors, kafka, transforms, value};

/// Options of START_REPLICATION that decide what the stream looks like.
const STREAM_PARAMS_OF_OURS: [&str; 6] = [
    "proto_version",
    "publication_names",
    "messages",
    "streaming",
    "two_phase",
    "binary",
];

/// Reads a connector whose properties were checked one by one.
pub(super) fn read(
    settings: &Settings,
    worker_settings: &Settings,
    worker: &Worker,
    findings: &mut Findings,
) -> SourceConnector {
    let view = settings.view("", &CONNECTOR);
    let framework = settings.view("", &FRAMEWORK);
    let own = settings.view("", &OWN);
    check_class(settings, findings);
    refuse_contradictions(settings, findings);
    refuse_half_said(settings, findings);
    let name = connector::name(settings, findings);
    let topic_prefix = topic_prefix(settings, &name, findings);
    let transforms = transforms::read(settings, findings);
    let mut tables = tables(&view, &transforms, settings, findings);
    let change_events = ChangeEvents::read(settings, &mut tables, findings);
    let producer = kafka::producer(settings, worker_settings, &worker.client, findings);
    let exactly_once = exactly_once::read(
        settings,
        worker_settings,
        (worker, &name, &producer),
        findings,
    );
    if ChangeEvents::is_enabled(settings) {
        super::check::outbox_only::reject(settings, findings);
    }
    let marks_rows = marking::validate(&own, findings);
    let skipped = view.list("skipped.operations");
    let skips = |operation: &str| {
        skipped
            .iter()
            .any(|word| word.eq_ignore_ascii_case(operation))
    };
    let database = database::read(settings, findings);
    let recovery = super::RecoveryOptions::read(settings, &database.hosts);
    let source = SourceConnector {
        origin: settings.origin().to_owned(),
        database,
        slot: slot(&view, &own),
        publication: publication(&view, &own),
        tables,
        snapshot: snapshot(settings, findings),
        heartbeat: heartbeat(&view, &topic_prefix),
        status_interval: view.millis("status.update.interval.ms"),
        wal_sender_timeout: own
            .optional("slot.wal.sender.timeout.ms")
            .map(|_| own.millis("slot.wal.sender.timeout.ms")),
        confirm_to_slot: confirms(&view),
        offset_mismatch: offset_mismatch(&view),
        own_offset_topic: framework.optional("offsets.storage.topic"),
        routing: Routing {
            insert_events: !skips("c"),
            // Marking updates or deletes every row.
            update_events: !skips("u") && !marks_rows,
            delete_events: !skips("d") && !marks_rows,
            truncate_events: !skips("t"),
            transaction_buffer: (!skips("u") && !skips("c"))
                .then(|| own.number("outbox.transaction.buffer.bytes")),
            message_prefixes: view.filter("message.prefix"),
            columns: columns(settings),
            values: values::read(&view),
            transforms,
            converters: converters::read(settings, worker_settings, findings),
            transaction_topic: transaction_topic(&view, &topic_prefix),
            topic_delimiter: view.text("topic.delimiter"),
            context_headers: view.flag("extended.headers.enabled"),
            record_time: match own.choice("record.timestamp") {
                "processing" => RecordTime::Processing,
                _ => RecordTime::Commit,
            },
        },
        delivery: Delivery {
            topic_creation: topics::read(settings, worker.topic_creation, findings),
            limits: limits(&view, &own),
            exactly_once,
            producer,
        },
        errors: errors::read(settings, findings),
        recovery,
        waits_for_table: worker_settings.view("", &WORKER).flag("table.wait.enabled"),
        named: named::read(settings, change_events.as_ref()),
        change_events,
        file_arguments: "FILE".to_owned(),
        provenance: Provenance {
            default_value_converter: differences::is_unset(
                "value.converter",
                settings,
                worker_settings,
            ),
            ..Provenance::default()
        },
        set_properties: Arc::new(set_properties(settings, worker_settings)),
        name,
        topic_prefix,
    };
    super::computed::validate(&source, settings, findings);
    source
}

/// Converter options count only where the converter's class is set.
fn set_properties(settings: &Settings, worker: &Settings) -> BTreeSet<String> {
    const OPTIONS: &str = "value.converter.";
    let of_converter = match settings.get("value.converter") {
        Some(_) => settings,
        None => worker,
    };
    settings
        .iter()
        .filter(|setting| !setting.name.starts_with(OPTIONS))
        .chain(of_converter.below(OPTIONS).map(|(_, setting)| setting))
        .map(|setting| setting.name.clone())
        .collect()
}

fn check_class(settings: &Settings, findings: &mut Findings) {
    if let Some(setting) = settings.setting("connector.class")
        && !POSTGRES_CLASSES.contains(&setting.value.trim())
    {
        findings.problem(
            settings.origin(),
            "connector.class",
            format!(
                "{:?} is not supported: the only source class is {}",
                setting.written, POSTGRES_CLASSES[0]
            ),
        );
    }
}

fn refuse_contradictions(settings: &Settings, findings: &mut Findings) {
    for stem in ["schema", "table", "column", "message.prefix"] {
        let include = format!("{stem}.include.list");
        let exclude = format!("{stem}.exclude.list");
        if settings.is_set(&include) && settings.is_set(&exclude) {
            findings.problem(
                settings.origin(),
                &exclude,
                format!("contradicts {include}; keep one of the two"),
            );
        }
    }
}

/// Properties that make sense only together, or only alone.
fn refuse_half_said(settings: &Settings, findings: &mut Findings) {
    let view = settings.view("", &CONNECTOR);
    let manual = view.choice("lsn.flush.mode") == "manual";
    if ["lsn.flush.mode", "flush.lsn.source"]
        .iter()
        .all(|name| settings.get(name).is_some())
        && manual == view.flag("flush.lsn.source")
    {
        findings.problem(
            settings.origin(),
            "flush.lsn.source",
            "contradicts lsn.flush.mode, its new form; remove it",
        );
    }
    if manual || !view.flag("flush.lsn.source") {
        let name = if manual {
            "lsn.flush.mode"
        } else {
            "flush.lsn.source"
        };
        let text = "walpost never advances the slot, so Postgres retains all WAL until its disk is full; \
                    remove this property, unless another program advances the slot";
        view.warn(name, text, findings);
    }
    let params = value::pairs(&view.text("slot.stream.params")).unwrap_or_default();
    for (param, _) in params {
        if STREAM_PARAMS_OF_OURS.contains(&param.as_str()) {
            findings.problem(
                settings.origin(),
                "slot.stream.params",
                format!("must not contain {param}, which walpost sets itself"),
            );
        }
    }
}

fn topic_prefix(settings: &Settings, name: &str, findings: &mut Findings) -> String {
    if let Some(prefix) = settings.get("topic.prefix") {
        return prefix.to_owned();
    }
    if let Err(expected) = value::topic_prefix(name) {
        findings.problem(
            settings.origin(),
            "topic.prefix",
            format!(
                "is required, since the connector's name {name:?} is not a valid prefix: {expected}"
            ),
        );
    }
    name.to_owned()
}

fn tables(
    view: &View<'_>,
    transforms: &[Transform],
    settings: &Settings,
    findings: &mut Findings,
) -> TableFilter {
    let filter = TableFilter {
        schemas: view.filter("schema"),
        tables: view.filter("table"),
        partitions: settings.view("", &OWN).flag("include.partitions"),
        follows_roots: view.flag("publish.via.partition.root")
            && ChangeEvents::is_enabled(settings),
        renamed: Vec::new(),
    };
    let decodes =
        |transform: &Transform| matches!(transform.kind, TransformKind::DecodeMessage { .. });
    let given = [
        "table.include.list",
        "table.exclude.list",
        "schema.include.list",
    ]
    .iter()
    .any(|name| settings.is_set(name));
    let needs_list = !transforms.iter().any(decodes) && !ChangeEvents::is_enabled(settings);
    if needs_list && !filter.has_lists() && !given {
        findings.problem(
            settings.origin(),
            "table.include.list",
            "is required: name the outbox table as schema.table, for example public.outbox",
        );
    }
    filter
}

fn slot(view: &View<'_>, own: &View<'_>) -> Slot {
    let bytes = |name: &str| Some(own.number(name)).filter(|bytes| *bytes > 0);
    Slot {
        name: view.text("slot.name"),
        failover: view.flag("slot.failover"),
        drop_on_stop: view.flag("slot.drop.on.stop"),
        stream_params: value::pairs(&view.text("slot.stream.params")).unwrap_or_default(),
        streaming: own.flag("slot.streaming"),
        retained_wal: RetainedWalLimits {
            warn: bytes("slot.retained.wal.warn.bytes"),
            unready: bytes("slot.retained.wal.unready.bytes"),
            drop: bytes("slot.retained.wal.drop.bytes"),
            drop_after: own.millis("slot.retained.wal.drop.after.ms"),
        },
    }
}

fn publication(view: &View<'_>, own: &View<'_>) -> Publication {
    Publication {
        name: view.text("publication.name"),
        autocreate: match view.choice("publication.autocreate.mode") {
            "filtered" => Autocreate::Filtered,
            "no_tables" => Autocreate::NoTables,
            "disabled" => Autocreate::Disabled,
            _ => Autocreate::AllTables,
        },
        via_partition_root: view.flag("publish.via.partition.root"),
        tolerate_mismatch: own.choice("publication.mismatch.strategy") == "warn",
        omits_deletes: false,
    }
}

fn columns(settings: &Settings) -> ColumnRules {
    let view = settings.view("", &CONNECTOR);
    let sized = |before: &str| -> Vec<(usize, Vec<Pattern>)> {
        settings
            .below(before)
            .filter_map(|(rest, setting)| {
                let size = rest.strip_suffix(".chars")?.parse().ok()?;
                Some((size, value::patterns(&setting.value).ok()?))
            })
            .collect()
    };
    ColumnRules {
        filter: view.filter("column"),
        mask: sized("column.mask.with."),
        truncate: sized("column.truncate.to."),
        propagate_source_type: view.patterns("column.propagate.source.type"),
        mismatch: super::ColumnMismatch::read(settings),
    }
}

fn snapshot(settings: &Settings, findings: &mut Findings) -> Snapshot {
    const OVERRIDES: &str = "snapshot.select.statement.overrides";
    let view = settings.view("", &CONNECTOR);
    let own = settings.view("", &OWN);
    let mut select_overrides = BTreeMap::new();
    for table in view.list(OVERRIDES) {
        let property = format!("{OVERRIDES}.{table}");
        match settings.get(&property) {
            Some(statement) => {
                select_overrides.insert(table, statement.to_owned());
            }
            None => findings.problem(
                settings.origin(),
                &property,
                format!("is required, since {OVERRIDES} names {table}"),
            ),
        }
    }
    Snapshot {
        mode: match view.choice("snapshot.mode") {
            "initial_only" => SnapshotMode::InitialOnly,
            "no_data" | "never" => SnapshotMode::NoData,
            "when_needed" => SnapshotMode::WhenNeeded,
            "always" => SnapshotMode::Always,
            _ => SnapshotMode::Initial,
        },
        over_existing_slot: own.choice("snapshot.existing.slot") == "snapshot",
        expects_existing_slot: own.configured("snapshot.existing.slot").is_some(),
        select_overrides,
    }
}

fn heartbeat(view: &View<'_>, topic_prefix: &str) -> Heartbeat {
    let interval = view.millis("heartbeat.interval.ms");
    Heartbeat {
        interval: (interval > Duration::ZERO).then_some(interval),
        action_query: view.optional("heartbeat.action.query"),
        topic: view.optional("topic.heartbeat.name").unwrap_or_else(|| {
            let prefix = view.text("topic.heartbeat.prefix");
            format!("{prefix}{}{topic_prefix}", view.text("topic.delimiter"))
        }),
    }
}

fn transaction_topic(view: &View<'_>, topic_prefix: &str) -> Option<String> {
    view.flag("provide.transaction.metadata")
        .then(|| match view.optional("transaction.topic") {
            Some(topic) => topic.replace("${database.server.name}", topic_prefix),
            None => {
                [topic_prefix, &view.text("topic.transaction")].join(&view.text("topic.delimiter"))
            }
        })
}

fn confirms(view: &View<'_>) -> bool {
    match view.configured("lsn.flush.mode") {
        Some(_) => view.choice("lsn.flush.mode") != "manual",
        None => view.flag("flush.lsn.source"),
    }
}

fn offset_mismatch(view: &View<'_>) -> OffsetMismatch {
    match view.choice("offset.mismatch.strategy") {
        "no_validation" => OffsetMismatch::NoValidation,
        "trust_offset" => OffsetMismatch::TrustOffset,
        "trust_slot" => OffsetMismatch::TrustSlot,
        "trust_greater_lsn" => OffsetMismatch::TrustGreaterLsn,
        _ => OffsetMismatch::Stop,
    }
}

fn limits(view: &View<'_>, own: &View<'_>) -> Limits {
    let queue: usize = view.number("max.queue.size.in.bytes");
    Limits {
        in_flight_bytes: match queue {
            0 => own.number("in.flight.max.bytes"),
            bytes => bytes,
        },
        in_flight_records: own.number("in.flight.max.records"),
    }
}
