use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use super::super::{Compression, Compressor};
use super::*;

const CODECS: [Compression; 7] = [
    Compression::None,
    Compression::Gzip { level: None },
    Compression::Gzip { level: Some(12) },
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd { level: None },
    Compression::Zstd { level: Some(-5) },
];

fn any_field() -> impl Strategy<Value = Option<Vec<u8>>> {
    // A length takes a second byte from 64, and a third from 8,192.
    let length = prop_oneof![0..2_usize, 50..70_usize, 8180..8200_usize];
    option::of(prop_oneof![
        vec(any::<u8>(), 0..20),
        length.prop_map(|length| vec![b'x'; length])
    ])
}

fn any_record() -> impl Strategy<Value = ReadRecord> {
    let headers = btree_map(vec(b'a'..=b'z', 0..4), any_field(), 0..3);
    let timestamp = prop_oneof![0..200_i64, 0..i64::MAX];
    (any_field(), any_field(), headers, timestamp).prop_map(
        |(key, value, headers, timestamp_ms)| ReadRecord {
            key,
            value,
            headers: headers.into_iter().collect(),
            timestamp_ms,
        },
    )
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn a_batch_reads_back_unchanged(
        records in vec(any_record(), 1..6),
        codec in proptest::sample::select(&CODECS[..]),
        id in 0..i64::MAX,
        epoch in 0..i16::MAX,
        base_sequence in prop_oneof![0..i32::MAX, Just(i32::MAX)],
        transactional: bool,
    ) {
        let producer = ProducerId { id, epoch };
        let identity = BatchIdentity { producer, base_sequence, transactional };
        let builder = build(&records);
        let size = builder.size();
        let batch = builder.seal(identity, &mut Compressor::new(codec));
        prop_assert!(batch.size() <= size);
        let read = batch.read();
        prop_assert_eq!(read.identity, identity);
        prop_assert_eq!(read.records, records);
    }

    #[test]
    fn the_size_limit_is_exact(first in any_record(), second in any_record()) {
        let size = build(&[first.clone(), second.clone()]).size();
        let mut builder = BatchBuilder::with_capacity(0);
        prop_assert!(try_push(&mut builder, &first, 0));
        prop_assert!(!try_push(&mut builder, &second, size - 1));

        let mut compressor = Compressor::new(Compression::None);
        let first = [first];
        let untouched = build(&first).seal(IDENTITY, &mut compressor);
        prop_assert_eq!(builder.seal(IDENTITY, &mut compressor), untouched);
        prop_assert!(try_push(&mut build(&first), &second, size));
    }
}

#[test]
fn every_codec_compresses_consecutive_batches_of_several_blocks() {
    for codec in CODECS {
        let mut compressor = Compressor::new(codec);
        for word in ["created ", "shipped "] {
            let records = vec![record(None, Some(&word.repeat(100)), 1); 200];
            let batch = build(&records).seal(IDENTITY, &mut compressor);
            assert_eq!(batch.size() < 20_000, codec != Compression::None);
            assert!(batch.read().records == records, "{codec:?}");
        }
    }
}

#[test]
fn a_batch_that_would_grow_stays_uncompressed() {
    let records = [record(None, Some("v"), 1)];
    let seal = |codec| build(&records).seal(IDENTITY, &mut Compressor::new(codec));
    for codec in CODECS {
        assert_eq!(seal(codec), seal(Compression::None));
    }
}

#[test]
fn the_framing_of_snappy_costs_no_compression() {
    let mut rng = fastrand::Rng::with_seed(1);
    let items = (0..1000).map(|_| format!("item={:016x},", rng.u64(..)));
    let text = items.collect::<String>().repeat(10).into_bytes();
    let unframed = snap::raw::Encoder::new().compress_vec(&text).unwrap();
    let framed = Compressor::new(Compression::Snappy)
        .compress(&text)
        .unwrap();
    assert!(framed.len() < unframed.len() + 100, "{}", framed.len());
}
