//! Holds back chunks and replies to clients until the offset has the state that they depend on.
//!
//! A checkpoint is a numbered copy of the snapshot queue, which becomes durable with a later offset.

use tokio::sync::oneshot;

use crate::publish::requests::SnapshotReceipt;

/// A placeholder for the number of the snapshot queue's next checkpoint, which is assigned only when the queue is next
/// encoded for the offset.
const NEXT: u64 = u64::MAX;

/// Which checkpoints of the snapshot queue are durable in the offset, and what waits for the others.
pub(super) struct Checkpoints {
    /// Whether the snapshot queue has changed since its last checkpoint.
    pub(super) is_dirty: bool,
    /// Whether a client waits for the next checkpoint, which is then stored without the usual delay.
    pub(super) has_waiting_client: bool,
    /// The number of the snapshot queue's newest checkpoint that is known to be durable.
    pub(super) stored: u64,
    /// The number of the checkpoint that must be durable before a chunk or a tombstone is published.
    required: u64,
    replies: Vec<PendingReply>,
}

/// A reply to a client, which is sent once the checkpoint with the effect of its request is durable.
struct PendingReply {
    checkpoint: u64,
    client: oneshot::Sender<SnapshotReceipt>,
    receipt: SnapshotReceipt,
}

impl Checkpoints {
    pub(super) fn new() -> Self {
        Self {
            is_dirty: true,
            has_waiting_client: false,
            stored: 0,
            required: 0,
            replies: Vec::new(),
        }
    }

    /// Holds back snapshot chunks and tombstones until the present snapshot queue is durably stored in the offset.
    pub(super) fn store_before_publishing(&mut self) {
        self.required = NEXT;
        self.is_dirty = true;
    }

    pub(super) fn allow_publishing(&self) -> bool {
        self.stored >= self.required
    }

    /// Sends `receipt` to `client` once the present snapshot queue is durably stored in the offset.
    pub(super) fn reply_once_stored(
        &mut self,
        client: oneshot::Sender<SnapshotReceipt>,
        receipt: SnapshotReceipt,
    ) {
        self.replies.push(PendingReply {
            checkpoint: NEXT,
            client,
            receipt,
        });
        self.is_dirty = true;
        self.has_waiting_client = true;
    }

    /// Records that the snapshot queue was encoded for the offset as checkpoint `number`. The replies and chunks that
    /// were held back now wait until that checkpoint is durable.
    pub(super) fn on_taken(&mut self, number: u64) {
        for reply in &mut self.replies {
            reply.checkpoint = number.min(reply.checkpoint);
        }
        self.required = number.min(self.required);
        self.is_dirty = false;
        self.has_waiting_client = false;
    }

    pub(super) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(super) fn send_due_replies(&mut self) {
        let stored = self.stored;
        for reply in self.replies.extract_if(.., |it| it.checkpoint <= stored) {
            // The client may have gone.
            drop(reply.client.send(reply.receipt));
        }
    }
}
