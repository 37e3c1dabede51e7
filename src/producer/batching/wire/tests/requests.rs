use bytes::BytesMut;

use super::super::*;
use super::*;

/// It has a repeated header, null and empty fields, and timestamps out of order.
fn batch() -> PartitionBatch {
    let mut first = record(Some("k"), Some("v"), 1000);
    first.headers = vec![("h".into(), Some("1".into())), ("h".into(), None)];
    let records = [
        first,
        record(None, Some(""), 3000),
        record(Some(""), None, 10),
    ];
    PartitionBatch {
        partition: 2,
        batch: build(&records).seal(IDENTITY, &mut Compressor::new(Compression::None)),
    }
}

fn request(api: Api) -> Request {
    let transactional_id = "txn".to_owned();
    match api {
        Api::ApiVersions => Request::ApiVersions,
        Api::Metadata => Request::Metadata {
            topics: vec!["orders".into()],
        },
        Api::FindCoordinator => Request::FindCoordinator { transactional_id },
        Api::InitProducerId => Request::InitProducerId {
            transactional_id: None,
            transaction_timeout_ms: 60_000,
            current: None,
        },
        Api::AddPartitionsToTxn => Request::AddPartitionsToTxn {
            transactional_id,
            producer: PRODUCER,
            topics: orders(2),
        },
        Api::EndTxn => Request::EndTxn {
            transactional_id,
            producer: PRODUCER,
            commit: true,
        },
        Api::Produce => Request::Produce {
            transactional_id: Some(transactional_id),
            timeout_ms: 30_000,
            topics: orders(batch()),
        },
        Api::SaslHandshake => Request::SaslHandshake {
            mechanism: "PLAIN".into(),
        },
        Api::SaslAuthenticate => Request::SaslAuthenticate {
            bytes: SaslBytes("secret".into()),
        },
    }
}

/// The same request as kafka-clients 3.4.1 encodes it.
fn java_hex(api: Api) -> &'static str {
    match api {
        Api::ApiVersions => "00120000000000070003617070",
        Api::Metadata => {
            "0003000b000000070003617070000200000000000000000000000000000000076f72646572730000\
             0000"
        }
        Api::FindCoordinator => "000a0003000000070003617070000474786e0100",
        Api::InitProducerId => "0016000400000007000361707000000000ea60ffffffffffffffffffff00",
        Api::AddPartitionsToTxn => {
            "00180003000000070003617070000474786e0000000000000005000602076f726465727302000000\
             020000"
        }
        Api::EndTxn => "001a0003000000070003617070000474786e000000000000000500060100",
        Api::Produce => {
            "00000009000000070003617070000474786effff0000753002076f726465727302000000025e0000\
             00000000000000000051ffffffff02ce8e065200100000000200000000000003e80000000000000b\
             b80000000000000005000600000009000000031e000000026b027604026802310268010e00a01f02\
             0100000e00bb0f04000100000000"
        }
        Api::SaslHandshake => "001100010000000700036170700005504c41494e",
        Api::SaslAuthenticate => "0024000100000007000361707000000006736563726574",
    }
}

#[test]
fn requests_have_the_same_bytes_as_javas() {
    let mut stream = BytesMut::new();
    for api in Api::ALL {
        request(api).encode(CORRELATION_ID, "app", &mut stream);
    }
    for api in Api::ALL {
        let frame = take_frame(&mut stream).unwrap().unwrap();
        assert_eq!(format!("{frame:x}"), java_hex(api), "{api}");
    }
    assert!(stream.is_empty());
}

#[test]
fn the_overheads_bound_a_produce_frame() {
    let name = "n".repeat(249);
    let topic = Topic {
        name: name.clone(),
        partitions: vec![batch()],
    };
    for count in [0, 1, 200] {
        let request = Request::Produce {
            transactional_id: Some(name.clone()),
            timeout_ms: 0,
            topics: vec![topic.clone(); count],
        };
        let mut frame = BytesMut::new();
        request.encode(CORRELATION_ID, &name, &mut frame);
        let partitions = count * (partition_overhead(&name) + batch().batch.size());
        assert!(frame.len() <= produce_overhead(&name, Some(&name)) + partitions);
    }
}

#[test]
fn an_overlong_client_id_is_truncated() {
    let mut frame = BytesMut::new();
    Request::ApiVersions.encode(CORRELATION_ID, &"ö".repeat(20_000), &mut frame);
    assert_eq!(frame[12..14], 32_766_i16.to_be_bytes());
}

#[test]
fn debug_output_hides_credentials_and_records() {
    assert_eq!(format!("{:?}", SaslBytes("secret".into())), "SaslBytes(..)");
    assert_eq!(format!("{:?}", batch().batch), "SealedBatch(93 bytes)");
}

#[test]
fn an_epoch_bump_ends_with_the_current_id_and_epoch() {
    let request = Request::InitProducerId {
        transactional_id: Some("txn".to_owned()),
        transaction_timeout_ms: 60_000,
        current: Some(PRODUCER),
    };
    let mut frame = BytesMut::new();
    request.encode(CORRELATION_ID, "app", &mut frame);
    assert!(frame.ends_with(&[0, 0, 0, 0, 0, 0, 0, 5, 0, 6, 0]));
}
