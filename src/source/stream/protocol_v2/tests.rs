use proptest::prelude::*;

use super::buffer::MAX_BYTES;
use super::switch::has_streaming_fixes;
use super::{Fallback, InProgress};
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::source::pgoutput::streamed::{StreamCommit, StreamMessage, Streamed, parse};

fn commit(xid: u32) -> StreamCommit {
    StreamCommit {
        xid: Xid::new(xid),
        commit_lsn: 100,
        end_lsn: 101,
        time: 5,
    }
}

fn insert(buffer: &mut InProgress, xid: u32, body: &[u8]) -> Result<(), Fallback> {
    buffer.add_change(
        1,
        Some(Oid(9)),
        Streamed {
            xid: Xid::new(xid),
            tag: b'I',
            body,
        },
    )
}

#[test]
fn only_versions_with_the_fixes_stream() {
    for first in [140_019, 150_014, 160_010, 170_006, 180_000] {
        assert!(has_streaming_fixes(first));
        assert!(first == 180_000 || !has_streaming_fixes(first - 1));
    }
    assert!(!has_streaming_fixes(130_022));
}

#[test]
fn a_transaction_whose_start_is_missing_or_repeated_needs_a_fallback() {
    let mut buffer = InProgress::default();
    let unexpected = Some(Fallback::UnexpectedMessage);
    buffer.abort(Xid::new(7), Xid::new(8));
    assert_eq!(buffer.start_block(Xid::new(7), false).err(), unexpected);
    assert_eq!(buffer.commit(commit(7)).err(), unexpected);
    assert_eq!(insert(&mut buffer, 7, b"row").err(), unexpected);
    buffer.start_block(Xid::new(7), true).unwrap();
    assert_eq!(buffer.start_block(Xid::new(7), true).err(), unexpected);
    assert!(parse(b"E", false).is_err());
    assert!(parse(b"B\0\0\0\x07", true).is_err());
}

#[test]
fn the_limit_is_shared_and_every_end_releases_memory() {
    let mut buffer = InProgress::default();
    let row = vec![0; MAX_BYTES / 2];
    for xid in [10, 30] {
        buffer.start_block(Xid::new(xid), true).unwrap();
        insert(&mut buffer, xid + 1, &row).unwrap();
        match xid {
            10 => buffer.abort(Xid::new(xid), Xid::new(xid)),
            _ => drop(buffer.commit(commit(xid)).unwrap()),
        }
    }
    buffer.start_block(Xid::new(20), true).unwrap();
    insert(&mut buffer, 20, &row).unwrap();
    buffer.start_block(Xid::new(40), true).unwrap();
    assert_eq!(insert(&mut buffer, 40, &row), Err(Fallback::BufferFull));
}

#[test]
fn only_a_transaction_that_continues_after_a_rollback_needs_a_fallback() {
    let mut buffer = InProgress::default();
    for xid in [10, 20] {
        buffer.start_block(Xid::new(xid), true).unwrap();
        buffer.stop_block();
        buffer.abort(Xid::new(xid), Xid::new(xid + 1));
    }
    buffer.abort(Xid::new(10), Xid::new(10));
    buffer.start_block(Xid::new(30), true).unwrap();
    assert!(buffer.commit(commit(30)).is_ok());
    assert_eq!(
        buffer.start_block(Xid::new(20), false),
        Err(Fallback::SavepointRollback)
    );
}

proptest! {
    /// Each row is written by the transaction, which has id 1, or by a subtransaction.
    #[test]
    fn the_replay_has_every_row_unless_a_savepoint_was_rolled_back(
        writers in prop::collection::vec(1..6u32, 1..60),
        rolled_back in prop::option::of(2..9u32),
    ) {
        let mut buffer = InProgress::default();
        buffer.start_block(Xid::new(1), true).unwrap();
        let mut rows = Vec::new();
        for (n, xid) in (0u8..).zip(&writers) {
            insert(&mut buffer, *xid, &[n]).unwrap();
            rows.push(vec![b'I', n]);
        }
        if let Some(subxid) = rolled_back {
            buffer.abort(Xid::new(1), Xid::new(subxid));
            prop_assert_eq!(buffer.commit(commit(1)).err(), Some(Fallback::SavepointRollback));
            return Ok(());
        }
        let (check, replay) = buffer.commit(commit(1)).unwrap();
        prop_assert!(writers.iter().all(|xid| *xid == 1 || check.subxids.contains(&Xid::new(*xid))));
        let mut replay = replay.unwrap();
        let mut messages = Vec::new();
        while let Some((_, range)) = replay.peek() {
            messages.push(replay.bytes(range).to_vec());
            replay.consume();
        }
        rows.insert(0, commit(1).begin_message());
        rows.push(commit(1).commit_message());
        prop_assert_eq!(messages, rows);
    }

    #[test]
    fn any_streamed_message_is_parsed_or_rejected(
        tag in prop::sample::select(&b"SEcARIUDTMOYB"[..]),
        rest in prop::collection::vec(any::<u8>(), 0..40),
        in_block: bool,
    ) {
        let bytes = [&[tag], &rest[..]].concat();
        if let Ok(Some(StreamMessage::Row { message, .. })) = parse(&bytes, in_block) {
            prop_assert_eq!(message.to_version_1(), [&[tag], &rest[4..]].concat());
        }
    }
}
