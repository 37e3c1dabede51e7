//! Keys that are still blocked when the sink no longer uses its dead-letter queue.
//!
//! Such a sink would apply the later events of those keys, and a replay would then overwrite newer state. It therefore
//! refuses to start, unless `errors.deadletterqueue.order=none` accepts that.

use std::collections::HashSet;

use super::{blocks, visit_letters};
use crate::common::diagnostic::Step;
use crate::common::error::{Class, Failure};
use crate::common::text::counted;
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{LetterId, Log};
use crate::postgres::Transactional;

/// Fails if the sink would ignore a block whose dead letter may be pending. It writes nothing.
pub(in crate::sink) async fn require_settled(
    db: &Transactional,
    sink: &SinkConnector,
) -> Result<(), Failure> {
    if blocks::is_enabled(sink) || sink.errors.is_unordered {
        return Ok(());
    }
    let blocks = blocks::read(db, sink).await?;
    let mut letters: HashSet<LetterId> = blocks.iter().map(|block| block.letter).collect();
    if !letters.is_empty()
        && let Some(topics) = &sink.errors.dead_letters
    {
        match settled_letters(sink, topics).await {
            Ok(settled) => letters.retain(|letter| !settled.contains(letter)),
            Err(failure) if failure.class() == Class::Retriable => return Err(failure),
            Err(failure) => return Err(refusal(sink, letters.len()).caused_by(failure)),
        }
    }
    if letters.is_empty() {
        return Ok(());
    }
    Err(refusal(sink, letters.len()))
}

/// The dead letters of which the topic has a copy, but no pending one.
async fn settled_letters(
    sink: &SinkConnector,
    topics: &DeadLetters,
) -> Result<HashSet<LetterId>, Failure> {
    let log = Log::new(&sink.name, topics, &sink.producer);
    let mut settled = HashSet::new();
    let mut pending = HashSet::new();
    visit_letters(sink, &log, |found| {
        match found.settled {
            Some(_) => settled.insert(found.id),
            None => pending.insert(found.id),
        };
        Ok(())
    })
    .await?;
    settled.retain(|id| !pending.contains(id));
    Ok(settled)
}

fn refusal(sink: &SinkConnector, letters: usize) -> Failure {
    let mut failure = Failure::config(format!(
        "the sink no longer uses its dead-letter queue, but {}",
        counted(
            letters,
            "dead letter still blocks its key",
            "dead letters still block their keys"
        )
    ))
    .detail("The sink would apply later events of a blocked key, and a replay would then overwrite newer state.")
    .caveat("To accept such overwrites and release the keys, set errors.deadletterqueue.order=none instead.")
    .see("docs/dead-letter-queue.md#ordering-by-aggregate");
    if sink.errors.dead_letters.is_none() {
        let name_topic = Step::temporary_setting(
            "Name the previous dead-letter topic in place of TOPIC",
            "errors.deadletterqueue.topic.name",
            "TOPIC",
        );
        failure = failure.step(name_topic.manual());
    }
    if !sink.errors.tolerate {
        failure = failure.step(Step::temporary_setting(
            "Use the queue again",
            "errors.tolerance",
            "all",
        ));
    }
    let replay = Step::walpost(
        "Start the sink, which releases the keys of settled and lost dead letters. Then discard any pending \
         ones, or fix their cause and replay them",
        &["dlq", "replay", "--all"],
    );
    failure.step(replay.manual())
}
