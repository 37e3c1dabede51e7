//! One message of the output plugin: understood or refused, never a panic, spans always inside.
//! It is parsed as protocol version 1, and as version 2 inside and outside a block.
#![no_main]

use libfuzzer_sys::fuzz_target;
use walpost::fuzzing::{Streamed, parse_streamed};
use walpost::postgres::row::Span;
use walpost::source::pgoutput::{Message, parse};

fn parse_version_1(bytes: &[u8]) -> Option<Message> {
    let mut spans = Vec::new();
    let message = parse(bytes, &mut spans);
    for span in spans {
        if let Span::Text { start, end } = span {
            assert!(start <= end && end as usize <= bytes.len());
        }
    }
    message.ok()
}

fuzz_target!(|bytes: &[u8]| {
    parse_version_1(bytes);
    for in_block in [false, true] {
        match parse_streamed(bytes, in_block) {
            Some(Streamed::Table(message)) => {
                parse_version_1(&message);
            }
            Some(Streamed::Row {
                relation: oid,
                message,
            }) => {
                if let Some(
                    Message::Insert { relation, .. }
                    | Message::Update { relation, .. }
                    | Message::Delete { relation },
                ) = parse_version_1(&message)
                {
                    assert_eq!(relation, oid);
                }
            }
            Some(Streamed::Commit {
                xid,
                commit_lsn,
                end_lsn,
                time,
                begin_and_commit,
            }) => {
                let begin = Message::Begin {
                    final_lsn: commit_lsn,
                    time,
                    xid,
                };
                assert_eq!(parse_version_1(&begin_and_commit[0]), Some(begin));
                let end = Message::Commit {
                    commit_lsn,
                    end_lsn,
                    time,
                };
                assert_eq!(parse_version_1(&begin_and_commit[1]), Some(end));
            }
            None => {}
        }
    }
});
