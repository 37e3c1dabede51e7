//! Clears an outbox's warnings that Kafka may lack events, for `walpost verify` and its `--dismiss`.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use super::OutboxLosses;
use crate::common::lasting_losses::LastingLoss;
use crate::offset::OffsetStore;
use crate::publish::context::Context;
use crate::publish::possible_loss;
use crate::publish::requests::{Clearance, SnapshotReceipt};

pub(super) struct Clearances {
    /// `None` with change events, whose incremental snapshots take these requests.
    incoming: Option<mpsc::Receiver<Clearance>>,
    store: Arc<OffsetStore>,
    orders_dead_letters: bool,
    causes: OutboxLosses,
    replies: Vec<PendingReply>,
}

struct PendingReply {
    /// The write of the offset that must precede the reply.
    write: u64,
    client: oneshot::Sender<SnapshotReceipt>,
    receipt: SnapshotReceipt,
}

impl Clearances {
    pub(super) fn accept(context: &Context, store: &Arc<OffsetStore>) -> Self {
        let is_outbox = context.connector.change_events.is_none();
        let letters = context.connector.errors.letters_in_use();
        Self {
            incoming: is_outbox.then(|| context.requests.accept_clearances()),
            store: Arc::clone(store),
            orders_dead_letters: letters.is_some_and(|letters| letters.by_aggregate),
            causes: context.observers.causes.clone(),
            replies: Vec::new(),
        }
    }

    /// Replies to the requests whose effect is stored, and applies the next request; `None` if none can come.
    /// Cancel-safe.
    pub(super) async fn serve(&mut self) -> Option<()> {
        let writes = self.store.write_requests();
        for reply in self.replies.extract_if(.., |it| writes.is_stored(it.write)) {
            // The client may have gone.
            drop(reply.client.send(reply.receipt));
        }
        let (id, client) = self.incoming.as_mut()?.recv().await?;
        let losses = self.store.possible_losses();
        let has_lost_letters = losses.has_lasting(|loss| *loss == LastingLoss::LostDeadLetters);
        let mut receipt = possible_loss::clear(&self.store, id.as_deref());
        if id.is_none() {
            self.causes.dismiss();
            receipt.needs_restart = has_lost_letters && self.orders_dead_letters;
        }
        self.replies.push(PendingReply {
            write: writes.add(),
            client,
            receipt,
        });
        Some(())
    }
}
