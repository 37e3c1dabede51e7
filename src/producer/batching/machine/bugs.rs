//! Injected bugs, each of which breaks one protocol rule, so that tests can show that they notice.
//!
//! Only unit tests are compiled with them.

use std::cell::Cell;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A request contains two batches of one partition.
    PartitionTwice,
    /// A batch has the sequence numbers of the one before it, if it is equally long.
    ReuseSequence,
    /// Batches follow a partition's first batch before it is acknowledged.
    PipelineFirstBatch,
    /// The broker is assumed to remember the producer id however long the partition was idle.
    IgnoreIdleExpiry,
    /// The broker is assumed to remember the producer id after a record with an old timestamp.
    IgnoreTimestampExpiry,
    /// A commit does not wait for the responses to its batches.
    CommitUnacknowledged,
    /// EndTxn is repeated after its response was lost, and the next transaction has the same epoch.
    RepeatEndTxn,
    /// An epoch bump does not name the current producer id and epoch.
    AnonymousBump,
    /// Sequence numbers continue after an epoch bump.
    ContinueSequences,
    /// A partition has more than five unacknowledged batches. Needs `max_in_flight` above five.
    SixthBatch,
    /// The entries of a Produce response are matched by position.
    MatchByPosition,
    /// A partition that is missing from a Produce response counts as acknowledged.
    MissingEntrySucceeds,
    /// A fenced producer requests a new epoch and continues.
    InitAgain,
    /// A successful batch also acknowledges the failed ones before it.
    ImplicitAck,
    /// `DUPLICATE_SEQUENCE_NUMBER` counts as an acknowledgement.
    DuplicateSucceeds,
    /// Sequence numbers overflow into negative numbers.
    NoSequenceWrap,
    /// Batches are sent before their partition has been added to the transaction.
    ProduceBeforeAdd,
    /// `throttle_time_ms` is ignored.
    IgnoreThrottle,
    /// Only batches have a size limit, and requests have none.
    UnlimitedRequest,
}

thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Runs `test` with this bug in every machine of the current thread.
    pub(crate) fn inject<T>(self, test: impl FnOnce() -> T) -> T {
        INJECTED.set(Some(self));
        let result = test();
        INJECTED.set(None);
        result
    }

    pub(super) fn is_injected(self) -> bool {
        INJECTED.get() == Some(self)
    }
}
