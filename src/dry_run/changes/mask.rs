//! The parts of a change event that differ between two correct runs.
//!
//! They are found by their values in our own record, not by their names. So they are found wherever a
//! transform has put them, and a column named `version` or `ts_ms` is still compared.
//!
//! The same places are cut from the live record, so Avro needs no decoding.
//!
//! These are not compared, also where a transform has copied or renamed them: the envelope's `ts_ms`, `ts_us` and
//! `ts_ns`, `source.version`, the run id, the first element of `source.sequence`, and the position in
//! `transaction.id`. A time that TimestampConverter formats counts as a difference.

use std::borrow::Cow;

use crate::common::record::{Header, Record};
use crate::common::varint;
use crate::records::{Item, SOURCE_VERSION};

/// A value that may differ, by how it is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Span {
    /// A time with this many digits, and so in the same unit.
    Time(usize),
    /// A version, a run id or an LSN.
    Word,
    /// The first element of `sequence`: `null`, or a quoted LSN.
    PreviousCommit,
    /// A time with this many bytes.
    AvroTime(usize),
    /// A string under 64 bytes, of which this many bytes at the start and at the end must not differ.
    AvroString(usize, usize),
}

impl Span {
    /// The length of the span at the start of `bytes`, and the parts of it that must not differ.
    fn measure(self, bytes: &[u8]) -> Option<(usize, [&[u8]; 2])> {
        let run = |belongs: fn(&u8) -> bool| bytes.iter().take_while(|it| belongs(it)).count();
        let length = match self {
            Span::Time(digits) => Some(run(u8::is_ascii_digit)).filter(|it| *it == digits)?,
            Span::Word => run(|it| it.is_ascii_alphanumeric() || b"._+-".contains(it)),
            Span::PreviousCommit if bytes.starts_with(b"null") => 4,
            Span::PreviousCommit => run(|it| it.is_ascii_digit() || b"\\\"".contains(it)),
            Span::AvroTime(size) => {
                Some(run(|it| *it >= 0x80) + 1).filter(|it| *it == size && size <= bytes.len())?
            }
            Span::AvroString(start, end) => {
                let zigzag = bytes.first().filter(|it| **it & 0x81 == 0)?;
                let text = bytes.get(1..=usize::from(zigzag / 2))?;
                let end = text.get(text.len().checked_sub(end)?..)?;
                return Some((1 + text.len(), [text.get(..start)?, end]));
            }
        };
        (length > 0).then_some((length, [&bytes[..0]; 2]))
    }
}

/// Bytes of our record, and the span that begins this far into them.
type Needle = (Vec<u8>, usize, Span);

/// Each span, after the number of bytes between it and the previous one.
type Spans = Vec<(usize, Span)>;

/// The values with which the records of one change were built.
pub(super) struct Volatile {
    text: Vec<Needle>,
    avro: Vec<Needle>,
}

impl Volatile {
    /// For records that were built at `now_us`, and without a previous commit.
    pub(super) fn new(item: &Item<'_>, now_us: i64, run_id: &str) -> Self {
        let mut text = Vec::new();
        let mut avro = Vec::new();
        let mut string = |value: &str, start, end| {
            let bytes = [avro_long(value.len() as u64), value.into()].concat();
            avro.push((bytes, 0, Span::AvroString(start, end)));
        };
        for word in [SOURCE_VERSION, run_id] {
            text.push((word.into(), 0, Span::Word));
            string(word, 0, 0);
        }
        let lsn = item.lsn().as_u64();
        let sequence = format!(r#"[null,"{lsn}"]"#);
        string(&sequence, 1, sequence.len() - "[null".len());
        for form in [sequence.replace('"', "\\\""), sequence] {
            text.push((form.into(), 1, Span::PreviousCommit));
        }
        if let Some(commit) = item.commit() {
            let xid = format!("{}:", commit.xid);
            let id = format!("{xid}{lsn}");
            string(&id, xid.len(), 0);
            text.push((id.into(), xid.len(), Span::Word));
        }
        for time in [now_us / 1000, now_us, now_us.saturating_mul(1000)] {
            let digits = time.to_string();
            let bytes = avro_long(time.unsigned_abs());
            let spans = (Span::Time(digits.len()), Span::AvroTime(bytes.len()));
            text.push((digits.into(), 0, spans.0));
            avro.push((bytes, 0, spans.1));
        }
        Self { text, avro }
    }
}

fn avro_long(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    varint::write_unsigned(&mut bytes, number << 1);
    bytes
}

/// Where the volatile values of a record are.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Mask {
    value: Spans,
    /// By name. Only those with a span.
    headers: Vec<(String, Spans)>,
}

impl Mask {
    pub(super) fn of(ours: &Record<'_>, volatile: &Volatile, value_is_avro: bool) -> Self {
        let needles = if value_is_avro {
            &volatile.avro
        } else {
            &volatile.text
        };
        let headers = ours.headers.iter().filter_map(|header| {
            let spans = find(header.value.as_deref()?, &volatile.text);
            (!spans.is_empty()).then(|| (header.name.to_string(), spans))
        });
        Self {
            value: find(ours.value.as_deref().unwrap_or_default(), needles),
            headers: headers.collect(),
        }
    }

    pub(super) fn has_spans_in_value(&self) -> bool {
        !self.value.is_empty()
    }

    /// A quick test that most masks of other records fail.
    pub(super) fn fits(&self, record: &Record<'_>) -> bool {
        let value = record.value.as_deref().unwrap_or_default();
        walk(value, &self.value, |_| {}).is_some()
    }

    /// The record without its volatile values. A value or header in which they are elsewhere stays whole.
    pub(super) fn apply<'r>(&self, record: &'r Record<'_>) -> Record<'r> {
        let headers = record.headers.iter().map(|header| {
            let masked = self.headers.iter().find(|(name, _)| *name == header.name);
            let spans = masked.map_or(&[][..], |(_, spans)| spans.as_slice());
            Header {
                name: Cow::Borrowed(&*header.name),
                value: header.value.as_deref().map(|bytes| strip(bytes, spans)),
            }
        });
        Record {
            topic: Cow::Borrowed(&*record.topic),
            partition: record.partition,
            key: record.key.as_deref().map(Cow::Borrowed),
            value: record
                .value
                .as_deref()
                .map(|bytes| strip(bytes, &self.value)),
            headers: headers.collect(),
            timestamp_ms: record.timestamp_ms,
        }
    }
}

fn find(bytes: &[u8], needles: &[Needle]) -> Spans {
    let mut is_first_byte = [false; 256];
    for (needle, ..) in needles {
        is_first_byte[usize::from(needle[0])] = true;
    }
    let mut spans = Spans::new();
    let mut at = 0_usize;
    let mut previous_end = 0_usize;
    while let Some(byte) = bytes.get(at) {
        if !is_first_byte[usize::from(*byte)] {
            at += 1;
            continue;
        }
        let rest = &bytes[at..];
        let mut present = needles.iter().filter(|it| rest.starts_with(&it.0));
        let found = present
            .find_map(|(_, offset, span)| Some((offset, span, span.measure(&rest[*offset..])?.0)));
        match found {
            Some((offset, span, length)) => {
                spans.push((at + offset - previous_end, *span));
                at += offset + length;
                previous_end = at;
            }
            None => at += 1,
        }
    }
    spans
}

/// Passes on everything but the volatile values. `None` if a span is not in its place.
fn walk(mut bytes: &[u8], spans: &[(usize, Span)], mut keep: impl FnMut(&[u8])) -> Option<()> {
    for (distance, span) in spans {
        let (before, rest) = bytes.split_at_checked(*distance)?;
        let (length, [start, end]) = span.measure(rest)?;
        for part in [before, start, &b"*"[..], end] {
            keep(part);
        }
        bytes = &rest[length..];
    }
    keep(bytes);
    Some(())
}

fn strip<'b>(bytes: &'b [u8], spans: &[(usize, Span)]) -> Cow<'b, [u8]> {
    let mut kept = Vec::new();
    if !spans.is_empty() && walk(bytes, spans, |part| kept.extend_from_slice(part)).is_some() {
        Cow::Owned(kept)
    } else {
        Cow::Borrowed(bytes)
    }
}
