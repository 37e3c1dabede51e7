use std::time::Duration;

use bytes::BytesMut;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::super::fuzzing::check_responses;
use super::super::*;
use super::*;

/// A seed of the fuzz target, which kafka-clients 3.4.1 encoded.
fn java_frame(api: Api) -> Vec<u8> {
    let root = env!("CARGO_MANIFEST_DIR");
    std::fs::read(format!("{root}/fuzz/corpus/kafka_response/{api:?}")).unwrap()
}

fn response(api: Api) -> Response {
    let throttle_time_ms = 20;
    match api {
        Api::ApiVersions => Response::ApiVersions(ApiVersionsResponse {
            error: 35,
            apis: vec![ApiRange {
                key: 0,
                min: 3,
                max: 9,
            }],
        }),
        Api::Metadata => Response::Metadata(MetadataResponse {
            throttle_time_ms,
            brokers: vec![Broker {
                id: 1,
                host: "kafka".into(),
                port: 9092,
            }],
            cluster_id: Some("cluster".into()),
            topics: vec![TopicMetadata {
                error: 5,
                name: "orders".into(),
                id: 10,
                partitions: vec![PartitionMetadata {
                    partition: 2,
                    leader: 1,
                    leader_epoch: 4,
                }],
            }],
        }),
        Api::FindCoordinator => Response::FindCoordinator(FindCoordinatorResponse {
            throttle_time_ms,
            error: 15,
            coordinator: Broker {
                id: -1,
                host: String::new(),
                port: 0,
            },
        }),
        Api::InitProducerId => Response::InitProducerId(InitProducerIdResponse {
            throttle_time_ms,
            error: 14,
            producer: PRODUCER,
        }),
        Api::AddPartitionsToTxn => Response::AddPartitionsToTxn(AddPartitionsToTxnResponse {
            throttle_time_ms,
            topics: orders(PartitionError {
                partition: 2,
                error: 51,
            }),
        }),
        Api::EndTxn => Response::EndTxn(EndTxnResponse {
            throttle_time_ms,
            error: 90,
        }),
        Api::Produce => Response::Produce(ProduceResponse {
            throttle_time_ms,
            topics: orders(PartitionResult {
                partition: 2,
                error: 87,
                base_offset: 100,
                invalid_records: vec![1],
            }),
        }),
        Api::SaslHandshake => Response::SaslHandshake(SaslHandshakeResponse {
            error: 33,
            mechanisms: vec!["SCRAM-SHA-512".into()],
        }),
        Api::SaslAuthenticate => Response::SaslAuthenticate(SaslAuthenticateResponse {
            error: 58,
            message: Some("denied".into()),
            bytes: SaslBytes("secret".into()),
            session_lifetime_ms: 2000,
        }),
    }
}

#[test]
fn javas_responses_are_decoded() {
    for api in Api::ALL {
        let decoded = Response::decode(api, CORRELATION_ID, &java_frame(api));
        assert_eq!(decoded, Ok(response(api)));
    }
}

#[test]
fn a_truncated_extended_or_unrelated_response_is_rejected() {
    for api in Api::ALL {
        let decode = |frame: &[u8]| Response::decode(api, CORRELATION_ID, frame);
        let mut frame = java_frame(api);
        let unrelated = Malformed::Correlation {
            expected: 8,
            received: CORRELATION_ID,
        };
        assert_eq!(Response::decode(api, 8, &frame), Err(unrelated));
        for length in 0..frame.len() {
            assert_eq!(decode(&frame[..length]), Err(Malformed::Content(api)));
        }
        frame.push(0);
        assert_eq!(decode(&frame), Err(Malformed::Content(api)));
    }
}

#[test]
fn tagged_fields_of_newer_versions_are_skipped() {
    // The position of a count of tagged fields, from the end of the frame, and the value of tag 0.
    let current_leader: &[u8] = &[0, 0, 0, 1, 0, 0, 0, 4, 0];
    let node_endpoints: &[u8] = &[2, 0, 0, 0, 1, 2, b'k', 0, 0, 0, 9, 0, 0];
    let unknown: &[u8] = &[255];
    for (api, from_end, value) in [
        (Api::Produce, 7, current_leader),
        (Api::Produce, 6, unknown),
        (Api::Produce, 1, node_endpoints),
        (Api::Metadata, 1, unknown),
        (Api::FindCoordinator, 1, unknown),
        (Api::InitProducerId, 1, unknown),
        (Api::AddPartitionsToTxn, 1, unknown),
        (Api::EndTxn, 1, unknown),
    ] {
        let mut fields = vec![2, 0, value.len() as u8];
        fields.extend(value);
        fields.extend([99, 1, 255]);
        let mut frame = java_frame(api);
        let at = frame.len() - from_end;
        frame.splice(at..=at, fields);
        let decoded = Response::decode(api, CORRELATION_ID, &frame);
        assert_eq!(decoded, Ok(response(api)), "{api} {from_end}");
    }
}

#[test]
fn an_array_longer_than_its_frame_is_rejected() {
    let frame = b"\0\0\0\x07\0\xff\xff\xff\xff\x0f";
    let error = Response::decode(Api::Produce, CORRELATION_ID, frame).unwrap_err();
    assert_eq!(error.to_string(), "the response to Produce v9 is malformed");
}

#[test]
fn a_frame_is_taken_only_when_complete() {
    let mut buffer = BytesMut::new();
    for byte in b"\0\0\0\x02ab" {
        assert_eq!(take_frame(&mut buffer), Ok(None));
        buffer.extend([byte]);
    }
    assert_eq!(take_frame(&mut buffer), Ok(Some("ab".into())));
    assert!(buffer.is_empty());
}

#[test]
fn tls_http_and_negative_lengths_are_rejected_at_once() {
    for start in [b"\x15\x03\x03\0", b"HTTP", b"\xff\xff\xff\xff"] {
        let result = take_frame(&mut BytesMut::from(&start[..]));
        assert_eq!(result, Err(Malformed::TooLarge(u32::from_be_bytes(*start))));
    }
}

#[test]
fn a_broker_must_offer_the_exact_version() {
    let broker = |min, max| ApiVersionsResponse {
        error: code::NONE,
        apis: vec![ApiRange { key: 0, min, max }],
    };
    assert!(broker(9, 9).offers(Api::Produce));
    assert!(!broker(0, 8).offers(Api::Produce));
    assert!(!broker(10, 13).offers(Api::Produce));
    assert!(!broker(0, 13).offers(Api::Metadata));
}

#[test]
fn a_throttle_is_never_negative() {
    assert_eq!(response(Api::Produce).throttle(), Duration::from_millis(20));
    let negative = Response::EndTxn(EndTxnResponse {
        throttle_time_ms: -1,
        error: code::NONE,
    });
    assert_eq!(negative.throttle(), Duration::ZERO);
}

proptest! {
    #![proptest_config(seeded(2000))]

    #[test]
    fn a_damaged_response_never_panics(api in select(&Api::ALL[..]), edits: [(Index, u8); 3]) {
        let mut frame = java_frame(api);
        for (index, byte) in edits {
            *index.get_mut(&mut frame) = byte;
            check_responses(&frame);
        }
    }
}
