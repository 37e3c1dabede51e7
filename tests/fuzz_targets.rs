//! The fuzz targets as modules of one test target, so that `make lint` checks them.
//!
//! Checking their own package would compile walpost and its dependencies once more.

#![allow(
    dead_code,
    unsafe_code,
    unused_attributes,
    clippy::unwrap_used,
    reason = "each module is a program that never runs here, with its own allocator and panics"
)]

extern crate self as libfuzzer_sys;

#[path = "../fuzz/fuzz_targets"]
mod targets {
    mod avro;
    mod avro_scalars;
    mod aws_profiles;
    mod change_keys;
    mod connector_file;
    mod date_pattern;
    mod json_expansion;
    mod kafka_response;
    mod key_list;
    mod keystore;
    mod pgoutput;
    mod query_rows;
    mod redact;
    mod replication_stream;
    mod request_body;
    mod row_values;
    mod signal;
    mod sink_commits;
    mod tables_record;
    mod template;
    mod topic_records;
}

/// Stands in for the macro of `libfuzzer-sys`. It comes last, so that the modules need their imports.
#[macro_export]
macro_rules! fuzz_target {
    (|$input:ident: $type:ty| $body:expr) => {
        fn run($input: $type) {
            $body
        }
    };
}
