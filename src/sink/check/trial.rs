//! Finds where a start of the sink would stop, for `walpost check`.
//!
//! It takes a task's steps: `resume` decides on the offsets, the decoder reads the records, and the inbox
//! accepts them in a transaction that is rolled back. `apply.statement` is only planned, because it would
//! lock the application's rows, and a rollback does not undo every effect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use rdkafka::topic_partition_list::Offset;
use tokio_util::sync::CancellationToken;

use crate::common::check_result::{Checks, Outcome, Subject};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::{Class, Failure};
use crate::config::{SinkConnector, poison_advice};
use crate::kafka::{Offsets, scan_ranges};
use crate::postgres::sqlstate;
use crate::sink::apply::read_model::{COLLISION, ReadModel};
use crate::sink::consume::event::{Decoder, Event, event_label};
use crate::sink::consume::group::settings;
use crate::sink::consume::offset_client::OffsetClient;
use crate::sink::consume::resent;
use crate::sink::dlq::leftover_blocks;
use crate::sink::growth;
use crate::sink::position::history::IdSuffix;
use crate::sink::position::resume::{self, Resumptions};
use crate::sink::position::store::StoredOffsets;
use crate::sink::position::{first_start, search};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The partitions share these limits, but each has at least one record read.
const MAX_RECORDS: usize = 5000;
const MAX_BYTES: usize = 8 << 20;
/// The end of a longer backlog is read too, since a producer may have changed its format.
const LAST_OFFSETS: i64 = 20;

/// Fails where the sink would stop at its offsets, or at a record that it has yet to apply.
pub(crate) async fn check_backlog(sink: &SinkConnector, checks: &mut Checks) {
    let cancel = CancellationToken::new();
    let _stops_reading = cancel.clone().drop_guard();
    let tried = tokio::time::timeout(TIMEOUT, try_start(sink, &cancel)).await;
    let outcome = match tried.unwrap_or_else(|_| Err(Failure::retriable("timed out"))) {
        Ok(true) => return,
        Ok(false) => Outcome::not_checked("a part of the backlog"),
        Err(failure) if failure.class() == Class::Retriable => {
            Outcome::not_checked(failure.diagnostic().within("the backlog"))
        }
        Err(failure) => {
            let message =
                poison_advice::explain_for_sink(sink, &failure).within("the sink would stop");
            Outcome::Failed(Failure::of(failure.class(), message).coded_like(&failure))
        }
    };
    checks.add(Subject::Records, outcome);
}

/// Returns whether every record that could stop the sink was examined.
async fn try_start(sink: &SinkConnector, cancel: &CancellationToken) -> Result<bool, Failure> {
    let read_model = ReadModel::open(sink).await?;
    leftover_blocks::require_settled(read_model.db(), sink).await?;
    let resumptions = resumptions(sink, &read_model, cancel.clone()).await?;
    growth::check_tasks(sink, read_model.db(), cancel.clone()).await?;
    if sink.errors.tolerate || resumptions.is_empty() {
        return Ok(true);
    }
    let cancel = cancel.clone();
    let read = move |client: &OffsetClient, sink: &SinkConnector| {
        Backlog::read(client, sink, &resumptions, &cancel)
    };
    let backlog = OffsetClient::with_isolation(sink)?
        .run_once(sink, read)
        .await?;
    let mut decoder = Decoder::new(sink);
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut outcome = Ok(backlog.is_whole);
    for (record, suffix) in &backlog.records {
        // Avro can expand many times over.
        if bytes > 8 * MAX_BYTES {
            outcome = Ok(false);
            break;
        }
        decoder.fetch_schemas(sink, record).await?;
        match decoder.read(record, *suffix) {
            Ok(event) => {
                bytes += event.size();
                events.push(event);
            }
            Err(undecodable) => {
                let reason = Diagnostic::new(undecodable.to_string());
                outcome = Err(poison(record, &event_label(&undecodable.id, None), reason));
                break;
            }
        }
    }
    match first_rejected(&read_model, &Vec::from_iter(&events)).await {
        Ok(None) => outcome,
        // Only a committed event can be recognized in an earlier form.
        Ok(Some((index, failure)))
            if resent::has_earlier_forms(&events[index])
                && sqlstate(&failure) == Some(COLLISION) =>
        {
            outcome.map(|_| false)
        }
        Ok(Some((index, failure))) => Err(poison(
            &backlog.records[index].0,
            &event_label(&events[index].id, events[index].get("type")),
            failure.diagnostic(),
        )),
        Err(failure) => outcome.and(Err(failure)),
    }
}

fn poison(record: &OwnedMessage, label: &str, reason: Diagnostic) -> Failure {
    let event = format!(
        "{label}, topic {:?}, partition {}, offset {}",
        record.topic(),
        record.partition(),
        record.offset()
    );
    Failure::of(Class::Poison, reason.within(&event))
}

/// Where the partitions would resume, except those that would start at their end.
async fn resumptions(
    sink: &SinkConnector,
    read_model: &ReadModel,
    cancel: CancellationToken,
) -> Result<Resumptions, Failure> {
    let stored = StoredOffsets::read(read_model.db(), sink).await?;
    let lookup = move |client: &OffsetClient, sink: &SinkConnector| {
        let logs = client.all_logs(sink)?;
        let mut searches = resume::searches(&stored, &logs, &BTreeSet::new())?;
        search::scan(sink, client, &mut searches, &cancel)?;
        Ok((stored, logs, searches))
    };
    let (stored, logs, searches) = OffsetClient::new(sink)?.run_once(sink, lookup).await?;
    if !stored.has_started() {
        first_start::verify(sink, read_model, &stored, &logs).await?;
    }
    let mut resumptions = resume::decide(sink, read_model, &stored, &logs, searches).await?;
    for (topic_partition, _) in first_start::starting_at_end(sink, &stored, &logs) {
        resumptions.remove(topic_partition);
    }
    Ok(resumptions)
}

/// The index of the first event that the database rejects. Tries prefixes, because two events can collide.
async fn first_rejected(
    read_model: &ReadModel,
    events: &[&Event<'_>],
) -> Result<Option<(usize, Failure)>, Failure> {
    let mut found = None;
    let mut accepted = 0;
    let mut rejected = events.len() + 1;
    let mut count = events.len();
    while count > accepted {
        match read_model.try_accept(&events[..count]).await {
            Ok(()) => accepted = count,
            Err(failure) if failure.class() == Class::Poison => {
                rejected = count;
                found = Some((count - 1, failure));
            }
            Err(failure) => return Err(failure),
        }
        count = usize::midpoint(accepted, rejected);
    }
    Ok(found)
}

/// Records that the sink has yet to apply, in the order of each partition.
#[derive(Default)]
struct Backlog {
    records: Vec<(OwnedMessage, IdSuffix)>,
    is_whole: bool,
}

impl Backlog {
    /// Blocks.
    fn read(
        client: &OffsetClient,
        sink: &SinkConnector,
        resumptions: &Resumptions,
        cancel: &CancellationToken,
    ) -> Result<Self, Failure> {
        let mut ends = client.offsets(&Vec::from_iter(resumptions.keys().cloned()), Offset::End)?;
        let starts: Offsets = resume::checkpoints(resumptions)
            .map(|(topic_partition, it)| (topic_partition.clone(), it.position.next))
            .collect();
        let mut backlog = Self::default();
        let mut unread = backlog.scan(sink, resumptions, (&starts, &ends), cancel)?;
        backlog.is_whole = unread.is_empty();
        ends.retain(|topic_partition, _| unread.contains_key(topic_partition));
        for (start, end) in unread.values_mut().zip(ends.values()) {
            *start = (*start).max(end - LAST_OFFSETS);
        }
        backlog.scan(sink, resumptions, (&unread, &ends), cancel)?;
        Ok(backlog)
    }

    /// Adds the records of `ranges`. Returns the next offset of each partition that has exceeded its share.
    fn scan(
        &mut self,
        sink: &SinkConnector,
        resumptions: &Resumptions,
        ranges: (&Offsets, &Offsets),
        cancel: &CancellationToken,
    ) -> Result<Offsets, Failure> {
        let partitions = ranges.0.len();
        let mut totals = BTreeMap::<_, (usize, usize)>::new();
        let mut unread = Offsets::new();
        let settings = settings(sink, "search")?;
        scan_ranges(&settings, ranges, "read the backlog", cancel, |record| {
            let topic_partition = (record.topic().to_owned(), record.partition());
            let (count, bytes) = totals.entry(topic_partition.clone()).or_default();
            if *count * partitions >= MAX_RECORDS || *bytes * partitions >= MAX_BYTES {
                unread.insert(topic_partition, record.offset());
                return ControlFlow::Break(());
            }
            *count += 1;
            *bytes += record.key_len() + record.payload_len();
            let resumption = resumptions.get(&topic_partition);
            let suffix =
                resumption.map(|it| it.history.id_suffix(record, it.checkpoint.recreated_as()));
            self.records
                .push((record.detach(), suffix.unwrap_or_default()));
            ControlFlow::Continue(())
        })?;
        Ok(unread)
    }
}
