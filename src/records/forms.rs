//! Chooses between the forms of an expanded document, and writes the record.
//!
//! The shallow form is Debezium 3.6's, and the only one up to walpost 0.7. Consumers and registries know its bytes
//! and schemas, so it stays unless it loses a member or is poison. Whether a form is poison depends on the
//! envelope, the transforms, the converter and the registry, so each form takes the whole way. The shallow form
//! always goes first, and only it defines the envelopes of later events.
//!
//! A form that loses a value counts as poison too, unless the [`Target`] tolerates that. A converter that writes no
//! schema then gets the exact form. The same holds for a form that would add too much to its document
//! (`expand/budget.rs`). The exact form adds nothing.

use super::Conversion;
use super::convert::avro::{AvroWriters, Fallback};
use super::expand::{Defect, Form, Forms, Target};
use super::poison::Poison;
use super::problem::RowProblem;
use super::transform::{ChainState, Routed};
use crate::avro::Side;
use crate::config::SourceConnector;

/// Stands for a topic's `max.message.bytes`, which is not known here: a little below Kafka's default.
const DEFAULT_MAX_RECORD_BYTES: usize = 1_000_000;

const ALTERED: &str = "the JSON cannot be converted to an inferred schema without dropping or altering a \
    value, as with an array of mixed types or a number with more digits than a double has; JsonConverter \
    with schemas.enable=false keeps every value, and event.converting.failure.handling.mode=warn would \
    publish the altered record";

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
    /// The record of one event. `run` takes the event through the chain, and may be called once for each form.
    pub(super) fn convert<'a>(
        mut self,
        chain: &mut ChainState,
        mut run: impl FnMut(&mut ChainState) -> Result<Routed<'a>, RowProblem>,
    ) -> Result<Conversion<'a>, Poison> {
        let forced = chain.forced_form.take();
        let target = match forced {
            Some(_) => Target::Lossy,
            None => Target::of(&self.connector.routing.converters.value, self.avro.failure),
        };
        chain.forms = Forms::new(target);
        let shallow = run(chain);
        let defect = chain.forms.defect;
        let is_altered = matches!(&shallow, Ok(Ok(draft)) if draft.altered);
        let mut deep = || {
            chain.forms.wanted = Form::Deep;
            let routed = run(chain);
            chain.forms.wanted = Form::Shallow;
            routed
        };
        let mut written = match (forced, defect) {
            (Some(Form::Shallow), _) | (_, None) => self.write(shallow, target),
            (Some(_), _) => self.write(deep(), target),
            // Only a registry minds that an object is required.
            (None, Some(Defect::RequiredObject)) if shallow.is_err() => self.write(shallow, target),
            (None, Some(Defect::LostMember)) => {
                let max_bytes = match target {
                    // No other form is allowed, so Kafka decides.
                    Target::Schema => usize::MAX,
                    _ => max_record_bytes(self.connector),
                };
                match deep() {
                    // The shallow form is poison too, but this problem says why its values cannot be kept.
                    Err(problem) if is_altered && target == Target::Schema => Err(problem),
                    routed => self.write_either(routed, max_bytes, || shallow, target),
                }
            }
            // The deep form would widen numbers that the exact form keeps.
            (None, Some(_)) if is_altered && target.is_schemaless() => self.write(shallow, target),
            (None, Some(_)) => self.write_either(shallow, usize::MAX, deep, target),
        };
        if written.is_err() && target.is_schemaless() && chain.forms.is_incomplete {
            chain.forms.wanted = Form::Exact;
            written = self.write(run(chain), target);
            chain.forms.wanted = Form::Shallow;
        }
        let (mut conversion, is_altered) = written.map_err(&self.poison)?;
        match &mut conversion {
            Conversion::Record(record, None) => {
                self.avro.count_altered(&record.topic, is_altered);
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
        target: Target,
    ) -> Result<Written<'a>, RowProblem> {
        let Ok((mut conversion, is_altered)) = self.write(preferred, target) else {
            return self.write(other(), target);
        };
        match &mut conversion {
            Conversion::Record(record, _) if record.size() > max_bytes => {
                return self.write(other(), target);
            }
            Conversion::Record(_, Some(pending)) => {
                if let Ok(Ok(draft)) = other()
                    && (target == Target::Lossy || !draft.altered)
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
        target: Target,
    ) -> Result<Written<'a>, RowProblem> {
        let mut draft = match routed? {
            Ok(draft) => draft,
            Err(dropped) => return Ok((Conversion::Dropped(dropped), false)),
        };
        draft.expand_key_and_headers(self.avro)?;
        let is_altered = draft.altered;
        if is_altered && target != Target::Lossy {
            return Err(RowProblem::new(ALTERED));
        }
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
