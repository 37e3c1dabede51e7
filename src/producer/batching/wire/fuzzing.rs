//! The body of the fuzz target `kafka_response`.

use bytes::BytesMut;

use super::{Api, Response, take_frame};

/// Reads `bytes` as one response and as a stream of frames, for every API. Panics if a response is
/// still accepted without its last byte, or for another request.
pub(crate) fn check_responses(bytes: &[u8]) {
    check_frame(bytes);
    let mut stream = BytesMut::from(bytes);
    while let Ok(Some(frame)) = take_frame(&mut stream) {
        check_frame(&frame);
    }
}

fn check_frame(frame: &[u8]) {
    let correlation_id = frame.first_chunk().copied().map_or(0, i32::from_be_bytes);
    for api in Api::ALL {
        if Response::decode(api, correlation_id, frame).is_ok() {
            assert!(Response::decode(api, correlation_id, &frame[..frame.len() - 1]).is_err());
            assert!(Response::decode(api, !correlation_id, frame).is_err());
        }
    }
}
