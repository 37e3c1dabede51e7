//! `walpost offsets`: stored position, slot and server side by side; set and reset.

use std::fmt::Write as _;
use std::str::FromStr;

use rdkafka::Offset;
use serde_json::{Value, json};

use crate::admin::offsets::{self, Adopted, SourceProgress, no_offsets};
use crate::cli::report::Report;
use crate::common::diagnostic::{Diagnostic, Layout, Step};
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::config::{Config, Connector, SinkConnector, SourceConnector};
use crate::offset::Mode;
use crate::postgres::ServerIdentity;
use crate::sink;
use crate::source::SlotState;

/// What `offsets show` prints.
///
/// # Errors
/// Postgres or the offset store cannot be reached.
pub(crate) async fn show_offset(config: &Config) -> Result<Report, Failure> {
    let (text, json) = match config.single()? {
        Connector::Source(source) => {
            let progress = offsets::source_progress(&config.worker, source).await?;
            let json = source_json(source, &progress);
            (source_text(source, progress), json)
        }
        Connector::Sink(sink) => {
            let partitions = sink::partition_lags(sink).await?;
            (sink_text(sink, &partitions), sink_json(sink, &partitions))
        }
        other => return Err(no_offsets(other)),
    };
    Ok(Report {
        text,
        json,
        code: 0,
    })
}

fn sink_text(sink: &SinkConnector, partitions: &[sink::PartitionLag]) -> String {
    let mut text = format!("connector {}, group {}\n", sink.name, sink.group());
    for at in partitions {
        let stored = at
            .next
            .map_or_else(|| "none".to_owned(), |next| next.to_string());
        let topic = &at.topic;
        let partition = at.partition;
        let end = at.end;
        let lag = at.lag();
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "{topic} {partition}: stored {stored}, end {end}, lag {lag}"
        );
    }
    text
}

fn sink_json(sink: &SinkConnector, partitions: &[sink::PartitionLag]) -> Value {
    let partitions = partitions.iter().map(|at| {
        json!({ "topic": at.topic, "partition": at.partition, "stored": at.next, "end": at.end, "lag": at.lag() })
    });
    json!({ "connector": sink.name, "group": sink.group(), "partitions": Vec::from_iter(partitions) })
}

fn source_json(connector: &SourceConnector, progress: &SourceProgress) -> Value {
    let SourceProgress {
        stored,
        slot,
        server,
    } = progress;
    let text = |lsn: Option<Lsn>| lsn.map(|lsn| lsn.to_string());
    let slot = slot.as_ref().map(|slot| {
        json!({
            "name": connector.slot.name,
            "confirmed_lsn": text(slot.confirmed),
            "restart_lsn": text(slot.restart),
            "wal_status": slot.wal_status,
            "retained_bytes": slot.retained_bytes,
            "safe_wal_size": slot.safe_wal_size,
            "invalidation_reason": slot.invalidation_reason,
            "failover": slot.failover,
            "active_pid": slot.active_pid,
        })
    });
    let mode = stored.mode.map(|mode| match mode {
        Mode::Outbox => "outbox",
        Mode::ChangeEvents => "change_events",
    });
    json!({
        "connector": connector.name,
        "store": stored.store,
        "stored_lsn": text(stored.lsn),
        "stored_for": mode,
        "slot": slot,
        "server": {
            "lsn": server.wal_position.to_string(),
            // It exceeds the integers that JavaScript represents exactly.
            "system_id": server.system_id.to_string(),
            "timeline": server.timeline,
            "database": server.database,
        },
        "behind_bytes": stored.lsn.map(|lsn| server.wal_position.bytes_since(lsn)),
    })
}

fn source_text(connector: &SourceConnector, progress: SourceProgress) -> String {
    let SourceProgress {
        stored,
        slot,
        server,
    } = progress;
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{name:<18}{value}");
    };
    line("connector", connector.name.clone());
    line("store", stored.store);
    line("stored position", or_none(stored.lsn));
    let configured = Mode::of(connector);
    match stored.mode {
        Some(mode) if mode != configured => {
            line(
                "stored for",
                format!("{mode}, but the connector publishes {configured}"),
            );
        }
        Some(mode @ Mode::ChangeEvents) => line("stored for", mode.to_string()),
        Some(Mode::Outbox) | None => {}
    }
    line("slot", describe_slot(&connector.slot.name, slot.as_ref()));
    line("server position", describe_server(&server));
    if let Some(lsn) = stored.lsn {
        line(
            "behind server",
            format!("{} bytes", server.wal_position.bytes_since(lsn)),
        );
    }
    text
}

/// Writes `at` as the stored position.
///
/// # Errors
/// The slot is in use, or Postgres or the offset store cannot be reached.
pub(crate) async fn set_offset(config: &Config, at: Lsn) -> Result<String, Failure> {
    let previous = match config.single()? {
        Connector::Source(source) => offsets::set_lsn(&config.worker, source, at).await?,
        Connector::Sink(sink) => {
            return Err(Failure::config(format!(
                "{}: a sink has an offset for each partition, not an LSN; give TOPIC:PARTITION=OFFSET",
                sink.origin
            )));
        }
        other => return Err(no_offsets(other)),
    };
    Ok(format!(
        "{}: stored offset was {}, is now {at}\n",
        previous.store,
        or_none(previous.lsn)
    ))
}

/// Removes the stored position.
///
/// # Errors
/// The slot is in use, or Postgres or the offset store cannot be reached.
pub(crate) async fn reset_offset(config: &Config) -> Result<String, Failure> {
    let previous = match config.single()? {
        Connector::Source(source) => offsets::delete_lsn(&config.worker, source).await?,
        Connector::Sink(sink) => return sink::reset_offsets(sink, false).await,
        other => return Err(no_offsets(other)),
    };
    Ok(format!(
        "{}: stored offset was {}, is now none; the next start keeps the slot, or creates \
         one if there is none\n",
        previous.store,
        or_none(previous.lsn)
    ))
}

/// An argument of `offsets set`: a source's LSN, or a sink's `TOPIC[:PARTITION]=OFFSET`.
#[derive(Debug, Clone)]
pub(crate) enum OffsetArgument {
    Lsn(Lsn),
    Partition(sink::NewOffset),
}

impl FromStr for OffsetArgument {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let of_sink = || {
            let (target, offset) = text.rsplit_once(['=', ':'])?;
            let (topic, partition) = match target.split_once(':') {
                Some((topic, partition)) => (topic, Some(partition.parse().ok()?)),
                // `TOPIC:0` names a partition and lacks its offset.
                None if !text.contains('=') => return None,
                None => (target, None),
            };
            let offset = match offset {
                "earliest" => Offset::Beginning,
                "latest" => Offset::End,
                number => Offset::Offset(number.parse().ok()?),
            };
            Some(sink::NewOffset {
                topic: topic.to_owned(),
                partition,
                offset,
            })
        };
        match text.parse() {
            Ok(lsn) => Ok(Self::Lsn(lsn)),
            Err(_) => of_sink().map(Self::Partition).ok_or(
                "expected an LSN such as 16/B374D848, or TOPIC[:PARTITION]=OFFSET with a number, \
                 earliest or latest",
            ),
        }
    }
}

/// Sets a source's LSN, or offsets of a sink.
///
/// # Errors
/// The arguments do not suit the connector, it is running, or a server cannot be reached.
pub(crate) async fn set_offsets(
    config: &Config,
    arguments: Vec<OffsetArgument>,
) -> Result<String, Failure> {
    if let [OffsetArgument::Lsn(lsn)] = arguments[..] {
        return set_offset(config, lsn).await;
    }
    let offsets: Option<Vec<_>> = arguments
        .into_iter()
        .map(|argument| match argument {
            OffsetArgument::Partition(offset) => Some(offset),
            OffsetArgument::Lsn(_) => None,
        })
        .collect();
    match (config.single()?, offsets) {
        (Connector::Sink(sink), Some(offsets)) => set_sink_offsets(sink, offsets).await,
        (connector, _) => Err(Failure::config(format!(
            "{}: give one LSN for a source, or TOPIC:PARTITION=OFFSET for a sink",
            connector.origin()
        ))),
    }
}

async fn set_sink_offsets(
    sink: &SinkConnector,
    offsets: Vec<sink::NewOffset>,
) -> Result<String, Failure> {
    let set = sink::set_offsets(sink, offsets).await?;
    let mut text = set.lines;
    if set.has_moved_back {
        let reset = Step::walpost(
            "To apply every event again, first run this command with --dry-run, and only if that gives no \
             warning, empty the read model and delete the sink's offsets and inbox rows",
            &["offsets", "reset"],
        );
        let note = Diagnostic::new(sink::MOVED_BACK).step(reset.manual());
        text += &Layout::stdout().diagnostic("note: ", &note);
    }
    Ok(text)
}

/// What `offsets reset --dry-run` prints.
///
/// # Errors
/// The connector is not a sink, or a server cannot be reached.
pub(crate) async fn preview_reset(config: &Config) -> Result<String, Failure> {
    match config.single()? {
        Connector::Sink(sink) => sink::reset_offsets(sink, true).await,
        other => Err(Failure::config(format!(
            "{}: --dry-run is for sinks only",
            other.origin()
        ))),
    }
}

/// Gives a renamed sink the offsets and inbox rows of its old name, or a source its offset.
///
/// # Errors
/// One of the two is running, `from` has no offsets, or a server cannot be reached.
pub(crate) async fn adopt_offsets(config: &Config, from: &str) -> Result<String, Failure> {
    match config.single()? {
        Connector::Source(source) => {
            let adopted = Box::pin(offsets::adopt_slot(&config.worker, source, from)).await?;
            let name = &source.name;
            let moved = if name == from {
                format!("moved the stored offset of {name} to its new topic.prefix")
            } else {
                format!("moved the stored offset of {from} to {name}")
            };
            let outcome = match adopted {
                Adopted::Moved {
                    needs_snapshot: false,
                } => moved,
                Adopted::Moved {
                    needs_snapshot: true,
                } => format!("{moved}, and the next start takes a snapshot"),
                Adopted::Superseded => {
                    format!("deleted the stored offset of {from}, because {name} has a newer one")
                }
                Adopted::OfOtherMode(mode) => {
                    format!("deleted the stored offset of {from}, because it was stored for {mode}")
                }
            };
            Ok(format!(
                "{outcome}; {name} can now use slot {:?}\n",
                source.slot.name
            ))
        }
        Connector::Sink(sink) => sink::adopt_offsets(sink, from).await,
        other => Err(no_offsets(other)),
    }
}

fn or_none(lsn: Option<Lsn>) -> String {
    lsn.map_or_else(|| "none".into(), |lsn| lsn.to_string())
}

fn describe_slot(name: &str, slot: Option<&SlotState>) -> String {
    let Some(slot) = slot else {
        return format!("{name}: does not exist");
    };
    let position = |lsn: Option<Lsn>| lsn.map_or_else(|| "unknown".into(), |lsn| lsn.to_string());
    let mut text = format!(
        "{name}: confirmed {}, restart {}, wal_status {}",
        position(slot.confirmed),
        position(slot.restart),
        slot.wal_status.as_deref().unwrap_or("unknown"),
    );
    if let Some(bytes) = slot.retained_bytes {
        let _ = write!(text, ", retains {bytes} bytes");
    }
    if let Some(bytes) = slot.safe_wal_size {
        let _ = write!(text, ", {bytes} bytes until it is at risk");
    }
    if let Some(reason) = &slot.invalidation_reason {
        let _ = write!(text, ", invalidated ({reason})");
    }
    if slot.failover == Some(true) {
        text.push_str(", follows a fail-over");
    }
    match slot.active_pid {
        Some(pid) => {
            let _ = write!(text, ", in use by server process {pid}");
        }
        None => text.push_str(", free"),
    }
    text
}

fn describe_server(server: &ServerIdentity) -> String {
    format!(
        "{} (system {}, timeline {}, database {})",
        server.wal_position, server.system_id, server.timeline, server.database
    )
}
