//! What a stream knows of its Relation messages, for those who look them up in the catalog.
//!
//! Postgres streams a commit before queries see it, for as long as it waits for a synchronous standby. If
//! that transaction has altered a table, the catalog still has the old definition.
//!
//! Each lookup therefore waits for a limited time, if that transaction holds a DDL lock on the table. Postgres
//! sends a Relation message only once, so after a lookup that was too early, the stream repeats it before the
//! table's next row in a later transaction.
//!
//! There is no wait if walpost is itself a synchronous standby.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::postgres::Session;
use crate::source::pgoutput::TypeName;
use crate::source::row::Relation;
use crate::source::{PublishedUpdates, Visibility};

const ATTEMPT: &str = "check whether a commit is visible";
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(10);
const VISIBILITY_POLL: Duration = Duration::from_millis(50);

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct StreamFacts(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    type_names: HashMap<Oid, TypeName>,
    /// The transaction of the last Relation message.
    xid: Option<Xid>,
    /// The last transaction that was found visible.
    visible: Option<Xid>,
    /// When the wait for a transaction ends, for all of its tables together.
    deadline: Option<(Xid, Instant)>,
    /// The relations that were looked up too early.
    premature: HashMap<Oid, Relation>,
    published_updates: Option<PublishedUpdates>,
}

impl StreamFacts {
    pub(in crate::source) fn published_updates(&self) -> Option<PublishedUpdates> {
        self.0.lock().published_updates
    }

    pub(in crate::source) fn set_published_updates(&self, updates: PublishedUpdates) {
        self.0.lock().published_updates = Some(updates);
    }

    pub(super) fn add_type(&self, name: TypeName) {
        self.0.lock().type_names.insert(name.oid, name);
    }

    /// Call this once for each Relation message, which replaces the earlier ones of its table.
    pub(super) fn on_relation(&self, oid: Oid, xid: Option<Xid>) {
        let mut state = self.0.lock();
        state.xid = xid;
        state.premature.remove(&oid);
    }

    pub(in crate::source) fn type_names(&self, relation: &Relation) -> HashMap<Oid, TypeName> {
        let state = self.0.lock();
        let columns = relation.columns.iter();
        let names = columns.filter_map(|column| state.type_names.get(&column.type_oid));
        names.map(|name| (name.oid, name.clone())).collect()
    }

    /// The relations that were looked up too early since the last call. Postgres does not send them again.
    pub(super) fn take_premature(&self) -> HashMap<Oid, Relation> {
        std::mem::take(&mut self.0.lock().premature)
    }

    /// Waits until the catalog shows what the transaction has done to the relation's table. Returns `false`
    /// after a timeout, and at once if the commit may be waiting for walpost.
    pub(in crate::source) async fn wait_for_catalog(
        &self,
        session: &Session,
        relation: &Relation,
    ) -> Result<bool, Failure> {
        while let Some(xid) = self.unseen_transaction() {
            let visibility = Visibility::read(session).await?;
            if !visibility.hides(xid) {
                self.0.lock().visible = Some(xid);
                break;
            }
            let may_alter: bool = session.row(ATTEMPT, &alters(xid, relation.oid)).await?;
            if !may_alter {
                break;
            }
            if visibility.may_await_walpost || Instant::now() >= self.deadline(xid) {
                self.note_premature(xid, relation);
                return Ok(false);
            }
            #[cfg(debug_assertions)]
            crate::common::pause::at("stream_waits_for_catalog").await;
            sleep(VISIBILITY_POLL).await;
        }
        Ok(true)
    }

    fn unseen_transaction(&self) -> Option<Xid> {
        let state = self.0.lock();
        state.xid.filter(|xid| state.visible != Some(*xid))
    }

    fn deadline(&self, xid: Xid) -> Instant {
        let mut state = self.0.lock();
        state.deadline.take_if(|(awaited, _)| *awaited != xid);
        let first = (xid, Instant::now() + VISIBILITY_TIMEOUT);
        state.deadline.get_or_insert(first).1
    }

    fn note_premature(&self, xid: Xid, relation: &Relation) {
        let earlier = self
            .0
            .lock()
            .premature
            .insert(relation.oid, relation.clone());
        if earlier.is_none() {
            warn!(
                LogCode::ReplicaAwaited,
                xid = xid.as_u32(),
                "a transaction that alters {} is not visible in the catalog yet, because its commit \
                 waits for a synchronous standby; its changes are described from the WAL: columns are \
                 nullable and have no defaults, and new types are text",
                relation.name
            );
        }
    }
}

/// A query for whether an invisible transaction may have altered the table. A transaction keeps its locks until it
/// is visible. `ALTER DOMAIN` locks no table, but marks the row that it replaces.
fn alters(xid: Xid, oid: Oid) -> String {
    format!(
        "WITH locks AS (SELECT * FROM pg_locks WHERE granted) \
         SELECT EXISTS (SELECT FROM locks held JOIN locks own USING (virtualtransaction) \
         WHERE own.transactionid = '{xid}'::xid AND held.relation = {oid} \
         AND held.mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')) \
         OR EXISTS (SELECT FROM pg_type WHERE typtype = 'd' AND age(xmax) <= age('{xid}'::xid))"
    )
}
