//! Produces records beside a connector's pipeline: heartbeats, and the records of commands.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::common::lsn::Lsn;
use crate::common::record::{Origin, Record, TableIndex};
use crate::common::text::counted;
use crate::config::{SourceConnector, Worker};
use crate::producer::{BatchSize, Producer, producer_options};

/// How long a command waits for Kafka's acknowledgements.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// A producer without the connector's transactional id, which would fence it.
pub(crate) fn open(
    worker: &Worker,
    connector: &SourceConnector,
    purpose: &str,
) -> Result<Producer, Failure> {
    let mut options = producer_options(worker, connector, BatchSize::default());
    options.client_id = format!("walpost-{purpose}-{}", connector.name);
    options.delivery.exactly_once = None;
    Producer::open(&options)
}

/// Hands a record over, once there is room.
pub(crate) async fn send(
    producer: &mut Producer,
    record: &Record<'_>,
    lsn: Option<Lsn>,
) -> Result<(), Failure> {
    while !producer.has_room() {
        producer.seal(None);
        producer.progressed().await?;
    }
    let lsn = lsn.unwrap_or(Lsn::MIN);
    producer.enqueue(
        record,
        Origin {
            lsn,
            table: TableIndex(0),
            committed_us: None,
        },
    )
}

/// Waits until Kafka has everything.
pub(crate) async fn flush(producer: &mut Producer) -> Result<(), Failure> {
    flush_within(producer, COMMAND_TIMEOUT).await
}

pub(super) async fn flush_within(
    producer: &mut Producer,
    timeout: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    producer.flush();
    while producer.in_flight().records > 0 {
        if let Ok(progressed) = timeout_at(deadline, producer.progressed()).await {
            progressed?;
            continue;
        }
        let trouble = producer
            .trouble()
            .map_or(String::new(), |text| format!(": {text}"));
        return Err(Failure::retriable(format!(
            "kafka has not acknowledged {} within {} s{trouble}",
            counted(producer.in_flight().records, "record", "records"),
            timeout.as_secs(),
        ))
        .coded(LogCode::DeliveryStalled));
    }
    Ok(())
}
