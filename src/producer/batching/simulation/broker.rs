//! What the model and a real broker have in common. The integration tests include this file too, so
//! it imports nothing from the crate.

/// A Kafka error code other than `NONE`.
pub(super) type ErrorCode = i16;

/// Identifies a record. A record with a negative value is invalid, and a broker rejects its batch.
pub(super) type Value = i64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Idempotent,
    Transactional,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Commit,
    Abort,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Producer {
    pub(super) id: i64,
    pub(super) epoch: i16,
    pub(super) mode: Mode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) producer: Producer,
    pub(super) partition: usize,
    /// The sequence number of the first record.
    pub(super) sequence: i32,
    pub(super) values: Vec<Value>,
}

/// A partition's entry in a Produce response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    /// Success, with the offset of the first record.
    Offset(i64),
    /// `INVALID_RECORD`, with the record's index in its batch.
    InvalidRecord(usize),
    Error(ErrorCode),
}

/// A broker with two empty partitions and an unused transactional id. An implementation retries while
/// the coordinator is loading or writing markers.
pub(super) trait Broker {
    fn init_producer_id(&mut self, mode: Mode) -> Producer;

    /// InitProducerId with the producer's current id and epoch.
    fn bump_epoch(&mut self, current: Producer) -> Result<Producer, ErrorCode>;

    fn add_partition(&mut self, producer: Producer, partition: usize) -> Result<(), ErrorCode>;

    /// Sends one request, and returns the entries of its response in partition order.
    fn produce(&mut self, batches: &[Batch]) -> Vec<Answer>;

    fn end_transaction(&mut self, producer: Producer, outcome: Outcome) -> Result<(), ErrorCode>;

    /// What a `read_committed` consumer receives. No transaction may be open.
    fn committed(&mut self, partition: usize) -> Vec<Value>;
}
