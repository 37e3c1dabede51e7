//! Runs the queries of incremental snapshots, one command at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::watch;
use tokio::time::timeout;

use super::connection::ChunkConnection;
use super::keyless::has_empty_file;
use super::plan::Plan;
use super::{Chunk, LatestKeys, Range, Wanted};
use crate::common::error::Failure;
use crate::common::xid::Xid;
use crate::config::internal::SourceConnector;
use crate::postgres::Session;
use crate::source::tables::{CapturedTables, ShapeOf, captured_tables};
use crate::source::{RouteTable, SessionFactory, follow_outboxes};

/// The connection is closed after this time without a command.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// `age` counts from the next id. A snapshot's `xmax` only follows the newest finished transaction.
const NEXT_XID: &str = "SELECT (x + age((x % 4294967296)::text::xid)) % 4294967296 \
    FROM txid_snapshot_xmax(txid_current_snapshot()) x";

pub(crate) enum Command {
    /// `known` has the OIDs that the offset lists, if it has a list.
    List { known: Option<BTreeSet<u32>> },
    /// For a table of the last list.
    Plan { table: String, wanted: Wanted },
    /// The chunk must see the transactions `must_see`.
    Read {
        plan: Arc<Plan>,
        range: Range,
        max_rows: usize,
        must_see: Vec<Xid>,
        latest_keys: Option<watch::Receiver<LatestKeys>>,
    },
}

pub(crate) enum Answer {
    /// The tables, and a transaction id that was unassigned after they were listed.
    Tables(Arc<CapturedTables>, Xid),
    Plan(Arc<Plan>),
    Chunk(Chunk),
    /// The table is gone, or its name or definition has changed.
    Outdated,
}

pub(crate) struct ChunkReader {
    sessions: SessionFactory,
    connector: Arc<SourceConnector>,
    routing: RouteTable,
    shape_of: ShapeOf,
    /// The result of the last [`Command::List`].
    listed: Arc<CapturedTables>,
    chunks: ChunkConnection,
}

impl ChunkReader {
    pub(crate) fn new(
        sessions: SessionFactory,
        connector: Arc<SourceConnector>,
        routing: RouteTable,
        shape_of: ShapeOf,
    ) -> Self {
        Self {
            sessions,
            connector,
            routing,
            shape_of,
            listed: Arc::default(),
            chunks: ChunkConnection::new(),
        }
    }

    /// Answers each command, until a channel is closed.
    pub(crate) async fn serve(
        mut self,
        mut commands: UnboundedReceiver<Command>,
        answers: UnboundedSender<Result<Answer, Failure>>,
    ) {
        loop {
            let answer = match timeout(IDLE_TIMEOUT, commands.recv()).await {
                Ok(Some(command)) => self.run(command).await,
                Ok(None) => return,
                Err(_) => {
                    self.chunks.disconnect().await;
                    continue;
                }
            };
            if !matches!(answer, Ok(Answer::Chunk(_) | Answer::Tables(..))) {
                self.chunks.disconnect().await;
            }
            if answers.send(answer).is_err() {
                return;
            }
        }
    }

    /// A session for the catalog, and the connector with the table names that the stream uses.
    async fn session(&self) -> Result<(Session, SourceConnector), Failure> {
        let (session, connector) = self
            .sessions
            .connect(&self.connector, "snapshot catalog")
            .await?;
        let renamed = connector.tables.renamed.clone();
        Ok((session, follow_outboxes(&connector, self.routing, renamed)))
    }

    async fn run(&mut self, command: Command) -> Result<Answer, Failure> {
        match command {
            Command::List { known } => {
                let (session, connector) = self.session().await?;
                let mut captured =
                    captured_tables(&session, &connector, self.routing, self.shape_of).await?;
                let next_xid = session
                    .number("read the next transaction id", NEXT_XID)
                    .await?;
                for table in &mut captured.tables {
                    let is_new = known
                        .as_ref()
                        .is_some_and(|it| !it.contains(&table.origin.oid));
                    if is_new && table.refusal.is_some() && !table.is_outbox {
                        table.is_known_empty = has_empty_file(&session, table).await;
                    }
                }
                self.listed = Arc::new(captured);
                Ok(Answer::Tables(Arc::clone(&self.listed), next_xid))
            }
            Command::Plan { table, wanted } => {
                let table = self.listed.tables.iter().find(|it| it.label == table);
                let Some(table) = table else {
                    return Ok(Answer::Outdated);
                };
                let (session, connector) = self.session().await?;
                let plan = Plan::new(&session, &connector, table, &wanted).await?;
                self.chunks.begin_table();
                Ok(plan.map_or(Answer::Outdated, |plan| Answer::Plan(Arc::new(plan))))
            }
            Command::Read {
                plan,
                range,
                max_rows,
                must_see,
                latest_keys,
            } => {
                #[cfg(debug_assertions)]
                crate::common::pause::at("chunk_read").await;
                let reading = self
                    .chunks
                    .read(&plan, (range, latest_keys), max_rows, &must_see);
                Ok(reading.await?.map_or(Answer::Outdated, Answer::Chunk))
            }
        }
    }
}
