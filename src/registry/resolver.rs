//! Fetches the schema ids that the records of a source wait for.
//!
//! Before it rejects an event or omits a field, walpost asks for the latest version again, about once per second at
//! most.

use std::time::Duration;

use tracing::debug;

use super::client::Client;
use crate::avro::Registered;
use crate::common::error::{Class, Failure};
use crate::common::log::LogCode;
use crate::common::record::Record;
use crate::config::Converters;
use crate::records::{
    ChangeRecords, Conversion, Item, Outcome, Pending, Poison, PoisonCause, RecordBuilder,
    SchemaRequest, WriteError,
};
use crate::source::row::Details;

pub(crate) struct Resolver {
    key: Option<Box<Client>>,
    value: Option<Box<Client>>,
}

impl Resolver {
    pub(crate) fn new(converters: &Converters) -> Self {
        Self {
            key: converters.key.avro().map(Client::new).map(Box::new),
            value: converters.value.avro().map(Client::new).map(Box::new),
        }
    }

    /// Looks schemas up, and never registers one. Another connector gets `patience` to do so.
    pub(crate) fn read_only(converters: &Converters, patience: Duration) -> Self {
        let client = |options| Box::new(Client::read_only(options, patience));
        Self {
            key: converters.key.avro().map(client),
            value: converters.value.avro().map(client),
        }
    }

    /// What becomes of an item, with any converter. The outer error is not the event's fault.
    pub(crate) async fn record_of(
        &mut self,
        record_builder: &mut RecordBuilder,
        item: &Item<'_>,
        now_ms: i64,
    ) -> Result<Result<Outcome<'static>, Poison>, Failure> {
        let (mut record, pending) = match record_builder.convert(item, now_ms) {
            Ok(Conversion::Record(record, pending)) => (record.into_owned(), pending),
            Ok(Conversion::Dropped(dropped)) => return Ok(Ok(Outcome::Dropped(dropped))),
            Err(poison) => return Ok(Err(poison)),
        };
        let completed = match pending {
            Some(mut pending) => {
                self.complete(record_builder, &mut record, &mut pending, now_ms)
                    .await?
            }
            None => Ok(()),
        };
        Ok(completed.map(|()| Outcome::Record(record)))
    }

    /// [`RecordBuilder::convert_change_event`] with all schema ids. The outer error is not the event's fault.
    pub(crate) async fn change_records_of(
        &mut self,
        record_builder: &mut RecordBuilder,
        item: &Item<'_>,
        details: &Details<'_>,
        now_us: i64,
    ) -> Result<Result<ChangeRecords<'static>, Poison>, Failure> {
        let mut converted = match record_builder.convert_change_event(item, details, now_us) {
            Ok(converted) => converted.into_owned(),
            Err(poison) => return Ok(Err(poison)),
        };
        for change in &mut converted.records {
            if let Some(mut pending) = change.pending.take()
                && let Err(poison) = self
                    .complete(
                        record_builder,
                        &mut change.record,
                        &mut pending,
                        now_us / 1000,
                    )
                    .await?
            {
                return Ok(Err(poison));
            }
        }
        Ok(Ok(converted))
    }

    /// Asks the registry. A rejection is poison.
    pub(crate) async fn fetch(&mut self, request: &SchemaRequest) -> Result<Registered, Failure> {
        let client = request.side.pick(&mut self.key, &mut self.value).as_mut();
        let client = client
            .ok_or_else(|| Failure::internal("a schema request without an Avro converter"))?;
        Box::pin(client.for_writing(&request.subject, &request.text, &request.scrubbed)).await
    }

    /// Writes the pending key and value into `record`. Cancel-safe.
    pub(crate) async fn complete(
        &mut self,
        record_builder: &mut RecordBuilder,
        record: &mut Record<'static>,
        pending: &mut Pending,
        now_ms: i64,
    ) -> Result<Result<(), Poison>, Failure> {
        loop {
            let request = match record_builder.avro().advance(record, pending, now_ms) {
                Ok(Some(request)) => request,
                Ok(None) => break,
                Err(error) => return pending.verdict(&record.topic, error).map(Err),
            };
            let response = match self.fetch(&request).await {
                Ok(registered) => {
                    debug!(
                        subject = request.subject.name,
                        id = registered.id,
                        "resolved an Avro schema"
                    );
                    Ok(registered)
                }
                Err(failure) if failure.class() == Class::Poison => Err(write_error(&failure)),
                Err(failure) => return Err(failure),
            };
            record_builder
                .avro()
                .resolved(&record.topic, &request, response, now_ms);
        }
        Ok(Ok(()))
    }
}

/// Converts a poison failure. Only a read-only client reports a missing schema as poison.
fn write_error(rejection: &Failure) -> WriteError {
    let cause = match rejection.code() {
        LogCode::SchemaMissing => PoisonCause::UnregisteredSchema,
        _ => PoisonCause::Unpublishable,
    };
    WriteError {
        cause,
        reason: rejection.to_string(),
    }
}
