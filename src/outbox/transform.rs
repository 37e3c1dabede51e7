//! The chain of transforms around the router, each behind its predicate.

use std::borrow::Cow;

use super::changes::{Envelope, Op};
use super::columns::{Row, Table};
use super::draft::{Draft, DraftHeader};
use super::guess::literal;
use super::problem::RowProblem;
use super::router::{Content, Roles, RouterInput, RouterState};
use super::value::{Struct, Value};
use super::{Dropped, Subject, document, emitted, expand, router, topic};
use crate::config::internal::{Router, Transform, TransformKind};
use crate::config::{Predicate, PredicateTest};
use crate::source::TableRouter;

/// A change that no router has turned into a record yet.
#[derive(Debug)]
pub(super) struct Raw<'r, 'a> {
    pub(super) topic: Cow<'a, str>,
    pub(super) headers: Vec<DraftHeader<'a>>,
    pub(super) content: RawContent<'r, 'a>,
    /// The timestamp when no column gives one.
    pub(super) time_ms: i64,
    /// What the change becomes if no router takes it; `None` unless `change.events` is true.
    pub(super) envelope: Option<&'r Envelope<'r, 'a>>,
}

/// What the change holds.
#[derive(Debug)]
pub(super) enum RawContent<'r, 'a> {
    /// A row, and where each router finds its columns.
    Row(&'a Table, &'r Row<'a>, &'r [Roles]),
    /// A delete or a truncate.
    Absent,
    /// A logical message whose bytes nobody has looked at.
    Message {
        bytes: &'a [u8],
        /// See [`emitted::payload_form`].
        payload_as_text: bool,
        /// Values are written with a registered Avro schema, so nothing is inferred.
        registered: bool,
    },
    /// The members of a decoded message, its text, and whether decoding dropped or altered a value.
    Document(Struct<'static>, &'a str, bool),
}

enum ChainRecord<'r, 'a> {
    Raw(Raw<'r, 'a>),
    Routed(Draft<'a>),
}

/// The routers of a chain, in its order.
pub(super) fn routers(chain: &[Transform]) -> impl Iterator<Item = &Router> {
    chain.iter().filter_map(|transform| match &transform.kind {
        TransformKind::EventRouter(options) => Some(&**options),
        _ => None,
    })
}

/// The only transform, when it is a router that takes every change of `topic`.
pub(super) fn sole_router<'c>(chain: &'c [Transform], topic: &str) -> Option<&'c Router> {
    match chain {
        [_] => first_router(chain, topic),
        _ => None,
    }
}

/// The first router that takes every change of `topic`, unless a filter takes them before.
pub(super) fn first_router<'c>(chain: &'c [Transform], topic: &str) -> Option<&'c Router> {
    chain
        .iter()
        .filter(|transform| takes_all(transform.predicate.as_ref(), topic))
        .find_map(|transform| match &transform.kind {
            TransformKind::Filter => Some(None),
            TransformKind::EventRouter(options) => Some(Some(&**options)),
            _ => None,
        })
        .flatten()
}

/// The router that a change with this topic and these headers reaches, or why it reaches none.
pub(super) fn router_for<'c>(
    chain: &'c [Transform],
    topic: Cow<'c, str>,
    headers: Vec<DraftHeader<'c>>,
) -> Result<TableRouter<'c>, Dropped> {
    let mut record = ChainRecord::Raw(Raw {
        topic,
        headers,
        content: RawContent::Message {
            bytes: &[],
            payload_as_text: false,
            registered: false,
        },
        time_ms: 0,
        envelope: None,
    });
    for transform in chain {
        if !applies(transform.predicate.as_ref(), &record) {
            continue;
        }
        match &transform.kind {
            TransformKind::Filter => return Err(Dropped::Filtered),
            TransformKind::EventRouter(options) => {
                let alias = transform.property_alias();
                return Ok(TableRouter { alias, options });
            }
            // Only changes of topic and headers matter; a failure is reported with the row.
            kind => drop(apply(kind, &mut record)),
        }
    }
    Err(Dropped::NotRouted)
}

/// What the transforms after a router make of its topic. `None` if that depends on a record's time.
pub(super) fn final_topic(chain: &[Transform], topic: String) -> Option<String> {
    chain
        .iter()
        .try_fold(topic, |topic, transform| match &transform.kind {
            _ if !takes_all(transform.predicate.as_ref(), &topic) => Some(topic),
            TransformKind::RegexRouter(rewriter) => {
                Some(rewriter.rewrite(&topic).ok()?.unwrap_or(topic))
            }
            TransformKind::Filter | TransformKind::TimestampRouter { .. } => None,
            _ => Some(topic),
        })
}

/// What comes out of the chain: a record, or why there is none.
pub(super) type Routed<'a> = Result<Draft<'a>, Dropped>;

/// Runs a change through the chain.
pub(super) fn run<'a>(
    chain: &'a [Transform],
    routers: &mut [RouterState],
    raw: Raw<'_, 'a>,
) -> Result<Routed<'a>, RowProblem> {
    run_record(chain, routers, ChainRecord::Raw(raw))
}

/// Runs a record that is not a change through the chain. Routers leave it as it is.
pub(super) fn run_draft<'a>(
    chain: &'a [Transform],
    draft: Draft<'a>,
) -> Result<Routed<'a>, RowProblem> {
    run_record(chain, &mut [], ChainRecord::Routed(draft))
}

fn run_record<'a>(
    chain: &'a [Transform],
    routers: &mut [RouterState],
    mut record: ChainRecord<'_, 'a>,
) -> Result<Routed<'a>, RowProblem> {
    let mut router = 0;
    for Transform {
        predicate, kind, ..
    } in chain
    {
        let number = router;
        router += usize::from(matches!(kind, TransformKind::EventRouter(_)));
        if !applies(predicate.as_ref(), &record) {
            continue;
        }
        record = match kind {
            TransformKind::Filter => return Ok(Err(Dropped::Filtered)),
            // A second router takes what is no change as it is, but for a tombstone.
            TransformKind::EventRouter(_)
            | TransformKind::ExtractNewRecordState {
                drop_tombstones: true,
                ..
            } if record.is_tombstone() => {
                return Ok(Err(Dropped::Filtered));
            }
            TransformKind::EventRouter(options) => match unroutable(options, &record)? {
                Some(dropped) => return Ok(Err(dropped)),
                None => route(number, options, record, routers)?,
            },
            kind => {
                if needs_values(kind) {
                    record = record.with_envelope()?;
                }
                apply(kind, &mut record)?;
                record
            }
        };
    }
    Ok(match record.with_envelope()? {
        ChainRecord::Raw(_) => Err(Dropped::NotRouted),
        ChainRecord::Routed(draft) => Ok(draft),
    })
}

/// Whether a transform reads more of a record than its topic and headers.
fn needs_values(kind: &TransformKind) -> bool {
    !matches!(
        kind,
        TransformKind::DecodeMessage { .. }
            | TransformKind::RegexRouter(_)
            | TransformKind::InsertHeader { .. }
            | TransformKind::DropHeaders(_)
    )
}

/// Why a router drops this change event, if it does.
fn unroutable(
    options: &Router,
    record: &ChainRecord<'_, '_>,
) -> Result<Option<Dropped>, RowProblem> {
    match record.op() {
        Some(Op::Update) => router::drop_update(options.invalid_op).map(Some),
        Some(Op::Delete) => Ok(Some(Dropped::Delete)),
        Some(Op::Truncate) => Err(router::truncate_problem()),
        _ => Ok(None),
    }
}

impl<'a> ChainRecord<'_, 'a> {
    /// Builds the key and value of a change event. Any other record stays as it is.
    fn with_envelope(self) -> Result<Self, RowProblem> {
        let (raw, envelope) = match self {
            ChainRecord::Raw(
                raw @ Raw {
                    envelope: Some(envelope),
                    ..
                },
            ) => (raw, envelope),
            other => return Ok(other),
        };
        let (decoded, altered) = match raw.content {
            RawContent::Document(members, _, altered) => (Some(members), altered),
            _ => (None, false),
        };
        let (key, value) = envelope.build(decoded)?;
        Ok(ChainRecord::Routed(Draft {
            topic: raw.topic.into_owned(),
            partition: None,
            key,
            value,
            headers: raw.headers,
            timestamp_ms: raw.time_ms,
            altered,
        }))
    }

    /// The operation of a change event that has not been built.
    fn op(&self) -> Option<Op> {
        match self {
            ChainRecord::Raw(raw) => raw.envelope.map(|envelope| envelope.op),
            ChainRecord::Routed(_) => None,
        }
    }

    fn topic(&self) -> &str {
        match self {
            ChainRecord::Raw(raw) => &raw.topic,
            ChainRecord::Routed(draft) => &draft.topic,
        }
    }

    fn headers(&self) -> &[DraftHeader<'a>] {
        match self {
            ChainRecord::Raw(raw) => &raw.headers,
            ChainRecord::Routed(draft) => &draft.headers,
        }
    }

    fn headers_mut(&mut self) -> &mut Vec<DraftHeader<'a>> {
        match self {
            ChainRecord::Raw(raw) => &mut raw.headers,
            ChainRecord::Routed(draft) => &mut draft.headers,
        }
    }

    fn is_tombstone(&self) -> bool {
        match self {
            ChainRecord::Raw(_) => self.op() == Some(Op::Tombstone),
            ChainRecord::Routed(draft) => draft.value.value == Value::Null,
        }
    }
}

/// Whether a transform behind this predicate applies to every change of `topic`, as far as that can
/// be known beforehand.
fn takes_all(predicate: Option<&Predicate>, topic: &str) -> bool {
    predicate.is_none_or(|predicate| match &predicate.test {
        PredicateTest::TopicNameMatches(regex) => {
            regex.is_match(topic).unwrap_or(false) != predicate.negate
        }
        // A raw change is no tombstone; what headers it has differs from row to row.
        PredicateTest::RecordIsTombstone => predicate.negate,
        PredicateTest::HasHeaderKey(_) => false,
    })
}

fn applies(predicate: Option<&Predicate>, record: &ChainRecord<'_, '_>) -> bool {
    predicate.is_none_or(|predicate| {
        let holds = match &predicate.test {
            PredicateTest::TopicNameMatches(regex) => {
                regex.is_match(record.topic()).unwrap_or(false)
            }
            PredicateTest::HasHeaderKey(name) => {
                record.headers().iter().any(|(header, _)| header == name)
            }
            PredicateTest::RecordIsTombstone => record.is_tombstone(),
        };
        holds != predicate.negate
    })
}

/// What any transform but a router and a filter does.
fn apply<'a>(kind: &'a TransformKind, record: &mut ChainRecord<'_, 'a>) -> Result<(), RowProblem> {
    match (kind, record) {
        // `run` has looked after these.
        (TransformKind::EventRouter(_) | TransformKind::Filter, _) => {}
        (
            TransformKind::DecodeMessage {
                include_nulls,
                binary,
            },
            ChainRecord::Raw(raw),
        ) => decode(*include_nulls, *binary, raw)?,
        (TransformKind::DecodeMessage { .. }, ChainRecord::Routed(_)) => {}
        (TransformKind::RegexRouter(rewriter), record) => {
            if let Some(topic) = topic::rewritten(rewriter, record.topic())? {
                match record {
                    ChainRecord::Raw(raw) => raw.topic = Cow::Owned(topic),
                    ChainRecord::Routed(draft) => draft.topic = topic,
                }
            }
        }
        (TransformKind::InsertHeader { name, value }, record) => {
            let header = (Cow::Borrowed(name.as_str()), literal(value));
            record.headers_mut().push(header);
        }
        (
            TransformKind::ExtractNewRecordState {
                operation_headers, ..
            },
            record,
        ) => {
            if record.is_tombstone() {
                let names = operation_headers.iter();
                record
                    .headers_mut()
                    .extend(names.map(|name| (name.into(), literal("d"))));
            }
        }
        (TransformKind::DropHeaders(names), record) => record
            .headers_mut()
            .retain(|(header, _)| !names.iter().any(|name| header == name)),
        (TransformKind::TimestampRouter { .. }, ChainRecord::Raw(_)) => {
            return Err(too_early("TimestampRouter"));
        }
        (
            TransformKind::TimestampRouter {
                topic_format,
                timestamp_format,
            },
            ChainRecord::Routed(draft),
        ) => {
            let date = timestamp_format.format(draft.timestamp_ms);
            draft.topic = topic_format
                .replace("${topic}", &draft.topic)
                .replace("${timestamp}", &date);
        }
        (TransformKind::Fields(members), ChainRecord::Raw(_)) => {
            return Err(too_early(members.label()));
        }
        (TransformKind::Fields(members), ChainRecord::Routed(draft)) => {
            let part = if members.of_key {
                &mut draft.key
            } else {
                &mut draft.value
            };
            members.apply(part, &mut draft.headers)?;
        }
    }
    Ok(())
}

fn too_early(transform: &str) -> RowProblem {
    RowProblem::new(format!(
        "{transform} is not supported before the router; move it after the router"
    ))
}

/// DecodeLogicalDecodingMessageContent; a row passes.
fn decode(include_nulls: bool, binary: bool, raw: &mut Raw<'_, '_>) -> Result<(), RowProblem> {
    let RawContent::Message {
        bytes,
        payload_as_text,
        registered,
    } = raw.content
    else {
        return Ok(());
    };
    if !binary {
        return Err(RowProblem::new(
            "logical messages can be decoded with binary.handling.mode=bytes only",
        ));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| {
        RowProblem::new(
            "the logical message is not valid UTF-8; install the current sql/message.sql, or emit \
             convert_to(content, 'UTF8')",
        )
    })?;
    let emitted = payload_as_text.then(|| emitted::decode(text)).flatten();
    let mut altered = false;
    let members = emitted.or_else(|| match registered {
        true => document::of_message(include_nulls, text),
        false => expand::decode(include_nulls, text, &mut altered),
    });
    let members = members.ok_or_else(|| {
        RowProblem::new(
            "the content of the logical message is not a JSON object with an inferable Connect schema",
        )
    })?;
    raw.content = RawContent::Document(members, text, altered);
    Ok(())
}

/// Whom a logical message is about, where the chain decodes messages and this one can be read.
pub(super) fn subject(chain: &[Transform], content: &[u8]) -> Subject {
    let decodes = chain.iter().find_map(|transform| match transform.kind {
        TransformKind::DecodeMessage { include_nulls, .. } => Some(include_nulls),
        _ => None,
    });
    let content = String::from_utf8_lossy(content);
    let document = decodes.and_then(|nulls| {
        emitted::decode(&content)
            .or_else(|| expand::decode(nulls, &content, &mut false))
            .or_else(|| document::of_message(nulls, &content))
    });
    let (Some(document), Some(options)) = (document, routers(chain).next()) else {
        return Subject::default();
    };
    let text = |name: &str| {
        let at = document.schema.position(name)?;
        match document.values.get(at)? {
            Value::String(text) => Some(text.to_string()),
            Value::Int32(number) => Some(number.to_string()),
            Value::Int64(number) => Some(number.to_string()),
            _ => None,
        }
    };
    Subject {
        event_id: text(&options.id),
        aggregate: options.key_column().and_then(text).map(String::into_bytes),
    }
}

fn route<'r, 'a>(
    number: usize,
    options: &'a Router,
    record: ChainRecord<'r, 'a>,
    routers: &mut [RouterState],
) -> Result<ChainRecord<'r, 'a>, RowProblem> {
    let ChainRecord::Raw(raw) = record else {
        return Ok(record);
    };
    let Some(state) = routers.get_mut(number) else {
        return Ok(ChainRecord::Raw(raw));
    };
    let event = |content| RouterInput {
        content,
        headers: raw.headers.clone(),
        time_ms: raw.time_ms,
    };
    let draft = match &raw.content {
        RawContent::Message { .. } | RawContent::Absent => return Ok(ChainRecord::Raw(raw)),
        RawContent::Document(document, text, altered) => {
            let content = Content::Document(document, text);
            let roles = Roles::resolve(options, |name| content.position(name));
            let mut draft = router::route(options, &roles, state, event(content))?;
            draft.altered |= altered;
            draft
        }
        RawContent::Row(table, row, roles) => {
            let Some(roles) = roles.get(number) else {
                return Ok(ChainRecord::Raw(raw));
            };
            router::route(options, roles, state, event(Content::Row(table, row)))?
        }
    };
    Ok(ChainRecord::Routed(draft))
}
