//! Dead letters of a sink for `walpost dlq`: found again in their topic, and applied after all.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rdkafka::message::{BorrowedMessage, Headers as _, Message, OwnedMessage};

use super::event::{Decoder, Event};
use super::letters::{Content, Letters, Origin, Refused};
use super::read_model::ReadModel;
use super::store::Changes;
use crate::config::{DeadLetters, SinkConnector};
use crate::deadletter::{Action, Audit, FoundLetter, LetterId, Log, Unlike};
use crate::error::{Class, Failure};

/// A dead letter: the record that could not be applied, and why.
#[derive(Debug)]
pub(crate) struct SinkLetter {
    pub(crate) record: OwnedMessage,
    /// `__walpost.errors.*`, without that prefix.
    pub(crate) errors: BTreeMap<String, String>,
}

/// Who does something with letters, and when.
pub(crate) type By<'b> = (&'b str, i64);

/// What stands before the names of the headers that describe a letter.
const PREFIX: &str = "__walpost.errors.";

impl SinkLetter {
    /// What a header says of the letter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.errors.get(name).map(String::as_str)
    }

    /// The record's key; an Avro key as text.
    pub(crate) fn aggregate(&self) -> Option<&[u8]> {
        self.get("aggregate")
            .map(str::as_bytes)
            .or(self.record.key())
    }

    /// When it was set aside; its record has the time of its event.
    pub(crate) fn time_ms(&self) -> i64 {
        match self.get("time") {
            Some(_) => self.number("time"),
            None => self.record.timestamp().to_millis().unwrap_or_default(),
        }
    }

    fn number<N: std::str::FromStr + Default>(&self, name: &str) -> N {
        let number = self.get(name).and_then(|text| text.parse().ok());
        number.unwrap_or_default()
    }
}

/// The dead letters of the sink that are `wanted`, in the order of its topic.
pub(crate) async fn letters(
    sink: &SinkConnector,
    log: &Log,
    wanted: impl Fn(&FoundLetter<SinkLetter>) -> bool + Send + 'static,
) -> Result<Vec<FoundLetter<SinkLetter>>, Failure> {
    let (sender, found) = std::sync::mpsc::channel();
    let connector = sink.name.clone();
    let decode = move |record: &BorrowedMessage<'_>| decode(record, &connector);
    let take = move |letter| {
        if wanted(&letter) {
            // The receiver waits until all is read.
            drop(sender.send(letter));
        }
    };
    log.read_as(decode, take).await?;
    Ok(found.into_iter().collect())
}

fn decode(record: &BorrowedMessage<'_>, connector: &str) -> Result<(LetterId, SinkLetter), Unlike> {
    let headers = record
        .headers()
        .into_iter()
        .flat_map(|headers| headers.iter());
    let errors: BTreeMap<String, String> = headers
        .filter_map(|header| {
            let value = String::from_utf8_lossy(header.value?).into_owned();
            Some((header.key.strip_prefix(PREFIX)?.to_owned(), value))
        })
        .collect();
    let of = errors.get("connector").ok_or(Unlike::Letter)?;
    if of != connector {
        return Err(Unlike::Connector);
    }
    let names = ["topic", "partition", "offset", "event.id"];
    let parts = names.map(|name| errors.get(name).map_or("", String::as_str));
    let id = LetterId::of(&parts);
    let record = record.detach();
    Ok((id, SinkLetter { record, errors }))
}

/// Applies letters through the inbox, those of an aggregate in the order of their versions. Returns how
/// many, and why one of the others is refused still.
pub(crate) async fn replay(
    sink: &SinkConnector,
    topics: &DeadLetters,
    mut letters: Vec<FoundLetter<SinkLetter>>,
    by: By<'_>,
) -> Result<(usize, Option<Failure>), Failure> {
    let mut decoder = Decoder::new(sink);
    let version = |found: &FoundLetter<SinkLetter>| decoder.version(&found.letter.record);
    // Those without keep their place among themselves.
    letters.sort_by_cached_key(version);
    let read_model = ReadModel::open(sink).await?;
    let writer = Letters::open(sink, topics).await?;
    let (mut replayed, mut refused) = (0, None);
    for found in &letters {
        let letter = &found.letter;
        let place = (
            letter.get("topic").unwrap_or_default().to_owned(),
            letter.number("partition"),
        );
        decoder.fetch_schemas(sink, &letter.record).await?;
        let event = match decoder.read(&letter.record, None) {
            Ok(event) => event,
            Err(unreadable) => {
                refused = Some(Failure::poison(unreadable.to_string()));
                continue;
            }
        };
        // A record without an id was given one by its place, which is another now.
        let event = Event {
            id: letter.get("event.id").map_or(event.id, Cow::Borrowed),
            topic: place.0.as_str().into(),
            legacy_id: None,
            ..event
        };
        let mut aside = Vec::new();
        let refusal = loop {
            let Err(refusal) = read_model
                .apply(&Changes::default(), &[&event], &aside)
                .await
            else {
                break None;
            };
            if refusal.failure.class() != Class::Poison {
                return Err(refusal.failure);
            }
            let Some(waited) = refusal.waited else {
                break Some(refusal.failure);
            };
            // The one that released it takes effect without it.
            let again = Refused {
                content: Content::Waited(&waited),
                origin: Origin {
                    topic: &place.0,
                    partition: place.1,
                    offset: letter.number("offset"),
                    time_ms: found.time_ms,
                },
                id: &waited.id,
                reason: &refusal.failure.to_string(),
            };
            writer.write(&again).await?;
            refused = Some(refusal.failure.within(&format!("event {:?}", waited.id)));
            aside.push(*waited);
        };
        if let Some(failure) = refusal {
            refused = Some(failure.within(&format!("event {:?}", event.id)));
            continue;
        }
        writer
            .note(&audit(sink, found, Action::Replayed, by))
            .await?;
        replayed += 1;
    }
    Ok((replayed, refused))
}

/// Gives letters up.
pub(crate) async fn discard(
    sink: &SinkConnector,
    topics: &DeadLetters,
    letters: &[FoundLetter<SinkLetter>],
    by: By<'_>,
) -> Result<(), Failure> {
    let writer = Letters::open(sink, topics).await?;
    for found in letters {
        writer
            .note(&audit(sink, found, Action::Discarded, by))
            .await?;
    }
    Ok(())
}

fn audit(
    sink: &SinkConnector,
    found: &FoundLetter<SinkLetter>,
    action: Action,
    by: By<'_>,
) -> Audit {
    Audit {
        connector: sink.name.clone(),
        action,
        letter: Some(found.id),
        event_id: found.letter.get("event.id").map(str::to_owned),
        table: None,
        lsn: None,
        aggregate: found.letter.record.key().map(<[u8]>::to_vec),
        outcome: None,
        by: by.0.to_owned(),
        time_ms: by.1,
    }
}
