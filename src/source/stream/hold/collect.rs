//! Moves a window's messages from the stream into a spool, without the changes of other tables.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use super::merge::Merger;
use super::shape::{PartitionKeys, shapes};
use super::spool::Spool;
use super::table::OutboxLayout;
use super::window::{Window, WindowEnd};
use super::{Ahead, is_change, is_description};
use crate::common::error::Failure;
use crate::common::lsn::CommitInfo;
use crate::common::record::FastMap;
use crate::common::table::Oid;
use crate::config::{Database, SourceConnector};
use crate::postgres::{Frame, Session};
use crate::source::pgoutput::{self, Message};
use crate::source::stream::Source;
use crate::source::stream::in_progress::{join, spawn};
use crate::source::stream::relation::Described;
use crate::source::{Catalog, PublishedUpdates, StreamFacts};

#[derive(Default)]
pub(super) struct Collector {
    spool: Spool,
    /// The size of the spooled changes after the first, which is in memory in any case.
    bytes: usize,
    tables: FastMap<Oid, TableKind>,
    /// The outboxes' layouts, in the order of their descriptions.
    layouts: Vec<Arc<OutboxLayout>>,
    has_outbox_updates: bool,
    /// The outboxes that have an update without an old row.
    without_old_row: BTreeSet<Oid>,
    /// Whether the publication has updates, once that is known.
    publishes_updates: Option<bool>,
    /// A task of its own, because a paused pipeline does not poll the source.
    publication_lookup: Option<AbortOnDropHandle<bool>>,
}

#[derive(Clone, Copy)]
enum TableKind {
    /// With its index in [`Collector::layouts`].
    Outbox(usize),
    /// Its changes are spooled as they are.
    Selected,
    Foreign,
}

/// What has become of a message.
enum Collected {
    Taken,
    /// It needs the answer to a query.
    Waiting,
    After(WindowEnd),
}

impl Collector {
    pub(super) fn is_asking(&self) -> bool {
        self.publication_lookup.is_some()
    }

    /// Waits for the answer. Cancel-safe.
    pub(super) async fn answer(&mut self) -> Result<(), Failure> {
        if let Some(lookup) = &mut self.publication_lookup {
            let answer = join(lookup).await;
            self.publication_lookup = None;
            self.publishes_updates = Some(answer?);
        }
        Ok(())
    }

    pub(super) fn into_window(self, end: WindowEnd, partitions: &PartitionKeys) -> Window {
        let merger = Merger::new(shapes(&self.layouts, partitions, &self.without_old_row));
        Window::new(self.spool, merger, end, self.has_outbox_updates)
    }

    fn add_selected_table(&mut self, layout: Option<Arc<OutboxLayout>>) -> TableKind {
        let Some(layout) = layout else {
            return TableKind::Selected;
        };
        self.layouts.push(layout);
        TableKind::Outbox(self.layouts.len() - 1)
    }
}

impl Source {
    /// Takes the messages that have arrived. `None` if it needs more of them, or the answer to a query.
    pub(super) fn collect(
        &mut self,
        collector: &mut Collector,
    ) -> Result<Option<WindowEnd>, Failure> {
        while !collector.is_asking()
            && let Some((ahead, _)) = self.look_ahead(0)?
        {
            let frame = match self.replay {
                Some(_) => None,
                None => self.connection()?.peek()?,
            };
            let collected = match (ahead, &frame) {
                (Ahead::Message { lsn, range }, _) => {
                    self.collect_message(collector, lsn, range)?
                }
                (_, Some(frame)) => self.collect_frame(frame)?,
                (_, None) => Collected::Taken,
            };
            match collected {
                Collected::Taken => self.consume(frame),
                Collected::Waiting => break,
                Collected::After(end) => {
                    collector.spool.rewind()?;
                    return Ok(Some(end));
                }
            }
        }
        Ok(None)
    }

    /// Takes a frame without a pgoutput message.
    fn collect_frame(&mut self, frame: &Frame) -> Result<Collected, Failure> {
        if frame.tag == b'E' && self.connection()?.error(frame)?.is_about_a_row() {
            return Ok(Collected::After(WindowEnd::UnreadableRow));
        }
        // Any other error ends the stream here, and the next one reads the held rows again.
        self.handle_frame(frame)?;
        Ok(Collected::Taken)
    }

    fn collect_message(
        &mut self,
        collector: &mut Collector,
        lsn: u64,
        range: Range<usize>,
    ) -> Result<Collected, Failure> {
        let message = self.bytes(range.clone());
        if is_change(message) {
            return self.collect_change(collector, lsn, range);
        }
        // A message that no transaction has is reported when it is handled, as a malformed one is.
        if !is_description(message) {
            return Ok(Collected::After(WindowEnd::Commit));
        }
        if let Ok(Message::Relation(relation)) = pgoutput::parse(message, &mut Vec::new()) {
            let oid = relation.oid;
            let ancestors = self.take_ancestors(oid);
            let kind = match self.relations.identify(relation, ancestors.as_ref()) {
                Described::Ours(relation) => {
                    collector.add_selected_table(self.outbox_layout(&relation))
                }
                Described::Foreign => TableKind::Foreign,
                Described::AskCatalog(relation) => {
                    self.partitions.ask(relation, self.facts.clone());
                    return Ok(Collected::Waiting);
                }
            };
            collector.tables.insert(oid, kind);
        }
        collector.spool.push(lsn, None, self.bytes(range))?;
        Ok(Collected::Taken)
    }

    fn collect_change(
        &mut self,
        collector: &mut Collector,
        lsn: u64,
        range: Range<usize>,
    ) -> Result<Collected, Failure> {
        let message = self.bytes(range);
        let is_update = message.starts_with(b"U");
        if is_update {
            collector.publishes_updates = Some(true);
        }
        let is_first = collector.tables.is_empty();
        let mut layout = None;
        if let Some(oid) = pgoutput::table_of(message) {
            match self.table_kind(collector, oid) {
                TableKind::Outbox(index) => {
                    layout = Some(index);
                    collector.has_outbox_updates |= is_update;
                    if pgoutput::is_update_without_old_row(message) {
                        collector.without_old_row.insert(oid);
                    }
                }
                TableKind::Selected => {}
                TableKind::Foreign => {
                    self.skip_foreign_change(oid);
                    return Ok(Collected::Taken);
                }
            }
        }
        let bytes = collector.bytes + if is_first { 0 } else { message.len() };
        if bytes > self.hold.limit && !collector.spool.has_file() {
            let commit = self.transactions.current();
            match (collector.publishes_updates, &self.relations.routing) {
                (Some(false), _) => return Ok(Collected::After(WindowEnd::Limit)),
                (Some(true), _) | (None, None) => {
                    let xid = commit.map_or(0, |commit| commit.xid);
                    info!(xid, "spilling a large transaction to a temporary file");
                    collector.spool.spill()?;
                }
                (None, Some((connector, _))) => {
                    let database = self.hold.database.clone();
                    let lookup = may_have_updates(
                        database,
                        Arc::clone(connector),
                        self.facts.clone(),
                        commit,
                    );
                    collector.publication_lookup = Some(spawn(lookup));
                    return Ok(Collected::Waiting);
                }
            }
        }
        collector.spool.push(lsn, layout, message)?;
        collector.bytes = bytes;
        Ok(Collected::Taken)
    }

    /// Unless the window describes the table, the description from before the window applies.
    fn table_kind(&self, collector: &mut Collector, oid: Oid) -> TableKind {
        if let Some(kind) = collector.tables.get(&oid) {
            return *kind;
        }
        let kind = match self.relations.ours(oid) {
            // A premature description is repeated before the table's next row, which may then be selected.
            Ok(None) if !self.premature.contains_key(&oid) => TableKind::Foreign,
            _ => collector.add_selected_table(self.hold.outboxes.get(&oid).cloned()),
        };
        collector.tables.insert(oid, kind);
        kind
    }
}

/// Whether the server may send the updates of `commit`. Without an answer, a needless file is the lesser harm.
async fn may_have_updates(
    database: Database,
    connector: Arc<SourceConnector>,
    stream: StreamFacts,
    commit: Option<CommitInfo>,
) -> bool {
    let reading = async {
        let session = Session::open(&database, "large transaction").await?;
        PublishedUpdates::read(Catalog::new(&session), &connector, Some(&stream)).await
    };
    match reading.await {
        Ok(updates) => updates.are_sent(commit) != Some(false),
        Err(error) => {
            debug!(%error, "assuming that the publication has updates");
            true
        }
    }
}
