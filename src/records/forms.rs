//! Chooses between the two forms of an expanded document, and writes the record.
//!
//! The shallow form is Debezium 3.6's, and the only one up to walpost 0.7. Consumers and registries know its bytes
//! and schemas, so it stays unless it loses a member or is poison. Whether a form is poison depends on the
//! envelope, the transforms, the converter and the registry, so each form takes the whole way. The shallow form
//! always goes first, and only it defines the envelopes of later events.

use super::Conversion;
use super::convert::avro::{AvroWriters, Fallback};
use super::expand::{Defect, Form, Forms};
use super::poison::Poison;
use super::problem::RowProblem;
use super::transform::{ChainState, Routed};
use crate::avro::Side;
use crate::config::SourceConnector;

/// Stands for a topic's `max.message.bytes`, which is not known here: a little below Kafka's default.
const DEFAULT_MAX_RECORD_BYTES: usize = 1_000_000;

/// Turns what comes out of the chain into a record.
pub(super) struct Output<'o, P> {
    pub(super) connector: &'o SourceConnector,
    pub(super) avro: &'o mut AvroWriters,
    pub(super) now_ms: i64,
    /// Blames the event.
    pub(super) poison: P,
}

/// A conversion, and whether JSON expansion has dropped or altered one of its values.
type Written<'a> = (Conversion<'a>, bool);

impl<P: Fn(RowProblem) -> Poison> Output<'_, P> {
    /// The record of one event. `run` takes the event through the chain, and may be called twice.
    pub(super) fn convert<'a>(
        mut self,
        chain: &mut ChainState,
        mut run: impl FnMut(&mut ChainState) -> Result<Routed<'a>, RowProblem>,
    ) -> Result<Conversion<'a>, Poison> {
        let forced = chain.forced_form.take();
        chain.forms = Forms::new(Form::Shallow);
        let shallow = run(chain);
        let defect = chain.forms.defect;
        let mut deep = || {
            chain.forms.wanted = Form::Deep;
            let routed = run(chain);
            chain.forms.wanted = Form::Shallow;
            routed
        };
        let written = match (forced, defect) {
            (Some(Form::Shallow), _) | (_, None) => self.write(shallow),
            (Some(Form::Deep), _) => self.write(deep()),
            // Only a registry minds that an object is required.
            (None, Some(Defect::RequiredObject)) if shallow.is_err() => self.write(shallow),
            (None, Some(Defect::LostMember)) => {
                let max_bytes = max_record_bytes(self.connector);
                self.write_either(deep(), max_bytes, || shallow)
            }
            (None, Some(_)) => self.write_either(shallow, usize::MAX, deep),
        };
        let (mut conversion, is_altered) = written.map_err(&self.poison)?;
        match &mut conversion {
            Conversion::Record(record, None) => {
                self.avro.altered.add(&record.topic, is_altered.into());
            }
            Conversion::Record(_, Some(pending)) => {
                // The row is gone by the time the registry responds.
                pending.event = Some((self.poison)(RowProblem::new("")));
                pending.is_altered = is_altered;
            }
            Conversion::Dropped(_) => {}
        }
        Ok(conversion)
    }

    /// Writes `preferred`, or `other` if that is poison or has more than `max_bytes`.
    fn write_either<'a>(
        &mut self,
        preferred: Result<Routed<'a>, RowProblem>,
        max_bytes: usize,
        other: impl FnOnce() -> Result<Routed<'a>, RowProblem>,
    ) -> Result<Written<'a>, RowProblem> {
        let Ok((mut conversion, is_altered)) = self.write(preferred) else {
            return self.write(other());
        };
        match &mut conversion {
            Conversion::Record(record, _) if record.size() > max_bytes => {
                return self.write(other());
            }
            Conversion::Record(_, Some(pending)) => {
                if let Ok(Ok(draft)) = other()
                    && self.avro.handles(Side::Value, &draft.value)
                {
                    pending.fallback = Fallback::new(draft.value, draft.altered, max_bytes);
                }
            }
            Conversion::Record(_, None) | Conversion::Dropped(_) => {}
        }
        Ok((conversion, is_altered))
    }

    fn write<'a>(
        &mut self,
        routed: Result<Routed<'a>, RowProblem>,
    ) -> Result<Written<'a>, RowProblem> {
        let mut draft = match routed? {
            Ok(draft) => draft,
            Err(dropped) => return Ok((Conversion::Dropped(dropped), false)),
        };
        draft.expand_key_and_headers(self.avro)?;
        let is_altered = draft.altered;
        let converters = &self.connector.routing.converters;
        let (record, pending) = draft.finish(converters, self.avro, self.now_ms)?;
        Ok((Conversion::Record(record, pending), is_altered))
    }
}

/// The size up to which Kafka is expected to accept a record.
fn max_record_bytes(connector: &SourceConnector) -> usize {
    let setting = connector.delivery.producer.get("max.request.size");
    let bytes = setting.and_then(|text| text.trim().parse().ok());
    bytes.unwrap_or(DEFAULT_MAX_RECORD_BYTES)
}
