//! What a chain does to a table's changes, as far as that is known without a row.

use std::borrow::Cow;

use super::{logical_table, structs};
use crate::config::{
    ChangeTransform, FieldAction, FieldTransform, Predicate, PredicateTest, Router,
    SourceConnector, Transform, TransformKind,
};
use crate::records::Dropped;
use crate::records::draft::DraftHeader;
use crate::source::TableRouter;

/// The routers of a chain, in its order.
pub(in crate::records) fn routers(chain: &[Transform]) -> impl Iterator<Item = &Router> {
    chain.iter().filter_map(|transform| match &transform.kind {
        TransformKind::EventRouter(options) => Some(&**options),
        _ => None,
    })
}

/// The only transform, when it is a router that takes every change of `topic`.
pub(in crate::records) fn sole_router<'c>(
    chain: &'c [Transform],
    topic: &str,
) -> Option<&'c Router> {
    match chain {
        [_] => first_router(chain, topic),
        _ => None,
    }
}

/// The first router that takes every change of `topic`, unless a filter takes them before.
pub(in crate::records) fn first_router<'c>(
    chain: &'c [Transform],
    topic: &str,
) -> Option<&'c Router> {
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

/// The router that an insert with this topic and these headers reaches, or why it reaches none.
pub(in crate::records) fn router_for<'c>(
    connector: &'c SourceConnector,
    mut topic: Cow<'c, str>,
    headers: Vec<DraftHeader<'c>>,
) -> Result<TableRouter<'c>, Dropped> {
    let mut headers: Vec<&str> = headers.iter().map(|(name, _)| &**name).collect();
    let mut is_envelope = true;
    for transform in &connector.routing.transforms {
        let has_header = |name: &str| headers.contains(&name);
        if !super::holds(transform.predicate.as_ref(), &topic, has_header, false) {
            continue;
        }
        if let Some(Some(new)) = renamed(&transform.kind, &topic) {
            topic = Cow::Owned(new);
        }
        match &transform.kind {
            TransformKind::Filter => return Err(Dropped::Filtered),
            TransformKind::EventRouter(options) if is_envelope => {
                let alias = transform.property_alias();
                return Ok(TableRouter { alias, options });
            }
            TransformKind::InsertHeader { name, .. } => headers.push(name),
            TransformKind::DropHeaders(names) => {
                headers.retain(|header| !names.iter().any(|name| name == header));
            }
            // The others fail before the router, which is reported with the row.
            _ if connector.change_events.is_none() => {}
            TransformKind::TimestampRouter {
                topic_format,
                timestamp_format,
            } => topic = Cow::Owned(super::dated(&topic, topic_format, timestamp_format, 0)),
            TransformKind::Change(ChangeTransform::Unwrap(options)) if is_envelope => {
                // Any later predicate depends on the row.
                if options.route_by.is_some() {
                    break;
                }
                headers.extend(options.headers.iter().map(|added| added.name.as_str()));
                is_envelope = false;
            }
            TransformKind::Fields(FieldTransform { of_key, action, .. }) => match action {
                FieldAction::HeaderFrom { headers: names, .. } => {
                    headers.extend(names.iter().map(String::as_str));
                }
                FieldAction::ExtractField(_) => is_envelope &= *of_key,
                FieldAction::SetSchemaMetadata { name, .. } => {
                    is_envelope &= *of_key || name.as_deref().is_none_or(structs::is_envelope_name);
                }
                FieldAction::ReplaceField { .. } => {}
            },
            _ => {}
        }
    }
    Err(Dropped::NotRouted)
}

/// What these transforms make of a topic. `None` if that depends on the record, or a filter drops it.
pub(in crate::records) fn final_topic<'c>(
    chain: impl IntoIterator<Item = &'c Transform>,
    topic: String,
) -> Option<String> {
    chain
        .into_iter()
        .try_fold(topic, |topic, transform| match &transform.kind {
            _ if !takes_all(transform.predicate.as_ref(), &topic) => Some(topic),
            TransformKind::Filter | TransformKind::TimestampRouter { .. } => None,
            TransformKind::Change(ChangeTransform::Unwrap(it)) if it.route_by.is_some() => None,
            kind => Some(renamed(kind, &topic)?.unwrap_or(topic)),
        })
}

/// The transforms that may apply to some record of this topic.
pub(in crate::records) fn possible_transforms(
    chain: &[Transform],
    topic: String,
) -> Vec<&Transform> {
    possible_steps(chain, topic)
        .into_iter()
        .map(|step| step.transform)
        .collect()
}

/// A transform that may apply to some record of a table.
pub(in crate::records) struct ChainStep<'c> {
    pub(in crate::records) transform: &'c Transform,
    /// The topic of the records that reach it; `None` if that depends on the record.
    pub(in crate::records) topic: Option<String>,
}

/// [`possible_transforms`], each with the topic that it sees.
pub(in crate::records) fn possible_steps(chain: &[Transform], topic: String) -> Vec<ChainStep<'_>> {
    // `None` once it depends on the record.
    let mut topic = Some(topic);
    let mut possible = Vec::new();
    for transform in chain {
        let predicate = transform.predicate.as_ref();
        let is_by_topic =
            predicate.is_none_or(|it| matches!(it.test, PredicateTest::TopicNameMatches(_)));
        if is_by_topic && topic.as_ref().is_some_and(|it| !takes_all(predicate, it)) {
            continue;
        }
        possible.push(ChainStep {
            transform,
            topic: topic.clone(),
        });
        topic = topic.and_then(|old| match renamed(&transform.kind, &old)? {
            Some(new) => is_by_topic.then_some(new),
            None => Some(old),
        });
    }
    possible
}

/// The topic that a transform's regular expression gives, if any. The outer `None` is a failure.
fn renamed(kind: &TransformKind, topic: &str) -> Option<Option<String>> {
    match kind {
        TransformKind::RegexRouter(rewriter) => rewriter.rewrite(topic).ok(),
        TransformKind::Change(ChangeTransform::LogicalTable(options)) => {
            logical_table::new_topic(options, topic).ok()
        }
        _ => Some(None),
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
