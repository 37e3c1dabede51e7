//! Kafka's wire format, as far as a producer needs it. It does no I/O.
//!
//! kafka-protocol encodes the messages. Record batches are built here, because that crate keeps a
//! record's headers in a map, which would drop repeated names.

mod api;
mod batch;
pub(crate) mod code;
mod compression;
mod decode;
mod encode;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod messages;
#[cfg(test)]
pub(crate) mod read_back;
#[cfg(test)]
mod tests;

pub(crate) use api::Api;
pub(crate) use batch::{BatchBuilder, BatchIdentity, Record, SealedBatch};
pub(crate) use compression::{Compression, Compressor};
pub(crate) use decode::{Malformed, take_frame};
pub(crate) use encode::{partition_overhead, produce_overhead};
pub(crate) use messages::*;
