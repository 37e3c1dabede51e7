//! What a Postgres server sends.

use crate::postgres::protocol::{
    ReplicationFrame, parse_data_row, parse_frame, parse_row_description, split_message,
};
use crate::postgres::row::Span;
use crate::source::pgoutput::streamed::{self, StreamMessage};
use crate::source::pgoutput::{Message, parse};

fn assert_inside(spans: &[Span], bytes: &[u8]) {
    for span in spans {
        if let Span::Text { start, end } = *span {
            assert!(start <= end && end as usize <= bytes.len());
        }
    }
}

fn parse_version_1(bytes: &[u8]) -> Option<Message> {
    let mut spans = Vec::new();
    let message = parse(bytes, &mut spans);
    assert_inside(&spans, bytes);
    message.ok()
}

/// Panics unless a message of protocol version 2 has the same meaning after its translation to version 1.
fn check_translation(message: StreamMessage<'_>) {
    match message {
        StreamMessage::Relation(message) | StreamMessage::Truncate(message) => {
            parse_version_1(&message.to_version_1());
        }
        StreamMessage::Row {
            relation: oid,
            message,
        } => {
            if let Some(
                Message::Insert { relation, .. }
                | Message::Update { relation, .. }
                | Message::Delete { relation },
            ) = parse_version_1(&message.to_version_1())
            {
                assert_eq!(relation, oid);
            }
        }
        StreamMessage::Commit(commit) => {
            let begin = Message::Begin {
                final_lsn: commit.commit_lsn,
                time: commit.time,
                xid: commit.xid.as_u32(),
            };
            assert_eq!(parse_version_1(&commit.begin_message()), Some(begin));
            let end = Message::Commit {
                commit_lsn: commit.commit_lsn,
                end_lsn: commit.end_lsn,
                time: commit.time,
            };
            assert_eq!(parse_version_1(&commit.commit_message()), Some(end));
        }
        _ => {}
    }
}

/// Parses a message of pgoutput as protocol version 1, and as version 2 inside and outside a block.
pub fn check_pgoutput(bytes: &[u8]) {
    parse_version_1(bytes);
    for in_block in [false, true] {
        if let Ok(Some(message)) = streamed::parse(bytes, in_block) {
            check_translation(message);
        }
    }
}

pub fn check_query_rows(bytes: &[u8]) {
    let mut spans = Vec::new();
    let _ = parse_data_row(bytes, &mut spans);
    assert_inside(&spans, bytes);
    if let Ok(columns) = parse_row_description(bytes) {
        assert!(columns.len() * 19 <= bytes.len());
    }
}

pub fn check_replication_stream(bytes: &[u8]) {
    let mut rest = bytes;
    while let Ok(Some((tag, length))) = split_message(rest) {
        let Some(message) = rest.get(..length) else {
            break;
        };
        assert!(length >= 5);
        let body = &message[5..];
        if tag == b'd'
            && let Ok(ReplicationFrame::XLogData { payload, .. }) = parse_frame(body)
        {
            parse_version_1(&body[payload..]);
        }
        rest = &rest[length..];
    }
}
