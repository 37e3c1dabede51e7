//! Tells the incremental snapshots that the selected or published tables may have changed.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::source::CatalogListing;

#[derive(Default)]
pub(super) struct CatalogChange {
    notify: Notify,
    listing: Mutex<Option<CatalogListing>>,
}

impl CatalogChange {
    /// `listing` saves the snapshots a listing of their own, unless the catalog changes again.
    pub(super) fn announce(&self, listing: Option<CatalogListing>) {
        *self.listing.lock() = listing;
        self.notify.notify_one();
    }

    /// Cancel-safe.
    pub(super) async fn notified(&self) {
        self.notify.notified().await;
    }

    /// A listing is used only once, because it also has facts that the catalog's version does not cover.
    pub(super) fn take_listing(&self) -> Option<CatalogListing> {
        let mut listing = self.listing.lock();
        listing.take()
    }
}
