//! Runs the queries of incremental snapshots, one command at a time.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::connection::ChunkConnection;
use super::empty_tables::find_empty_parts;
use super::plan::Plan;
use super::{Chunk, LatestKeys, Range, Wanted};
use crate::common::error::Failure;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::postgres::Session;
use crate::source::tables::{CapturedTables, ShapeOf, StreamTables, list_tables};
use crate::source::{CatalogListing, RouteTable, SessionFactory, follow_outboxes};

const PURPOSE: &str = "snapshot catalog";

/// A connection is closed after this time without use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Postgres overestimates the recursive queries for a table's relatives, and would scan all of `pg_class` for each
/// table.
const PREFER_INDEXES: &str =
    "SET enable_seqscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off";

/// Undoes [`PREFER_INDEXES`] for a listing, which reads whole catalogs.
const ALLOW_SCANS: &str = "RESET enable_seqscan; RESET enable_hashjoin; RESET enable_mergejoin";

/// `age` counts from the next id. A snapshot's `xmax` only follows the newest finished transaction.
const NEXT_XID: &str = "SELECT (x + age((x % 4294967296)::text::xid)) % 4294967296 \
    FROM txid_snapshot_xmax(txid_current_snapshot()) x";

pub(crate) enum Command {
    /// `known` has the OIDs that the offset lists, if it has a list. `checked` is the listing of the publication's
    /// last check.
    List {
        known: Option<BTreeSet<Oid>>,
        checked: Option<Box<CatalogListing>>,
    },
    /// For a table of the last list.
    Plan { table: String, wanted: Wanted },
    /// Tests whether a table of the last list can be read, by a query that sees the transactions `must_see`.
    Probe {
        table: String,
        wanted: Wanted,
        must_see: Vec<Xid>,
    },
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
    /// A probe has succeeded.
    Readable,
    /// The table is gone, or its name or definition has changed.
    Outdated,
}

/// The session that plans one table after another.
struct PlanningSession {
    session: Session,
    /// The connector with the session's credentials.
    connector: SourceConnector,
    /// The same with the table names that the stream uses. The first plan after each listing reads them.
    following: Option<SourceConnector>,
    /// The last plan was for named keys. Their client may send another request at once, so the session also serves
    /// the next listing.
    is_for_keys: bool,
    last_used: Instant,
}

pub(crate) struct ChunkReader {
    sessions: SessionFactory,
    connector: Arc<SourceConnector>,
    routing: RouteTable,
    shape_of: ShapeOf,
    /// The result of the last [`Command::List`].
    listed: Arc<CapturedTables>,
    /// The index of each listed table, by its label.
    positions: HashMap<String, usize>,
    planning: Option<PlanningSession>,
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
            positions: HashMap::new(),
            planning: None,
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
            let command = timeout(IDLE_TIMEOUT, commands.recv()).await;
            self.planning
                .take_if(|it| it.last_used.elapsed() >= IDLE_TIMEOUT || it.session.is_closed());
            let answer = match command {
                Ok(Some(command)) => self.run(command).await,
                Ok(None) => return,
                Err(_) => {
                    self.chunks.disconnect().await;
                    continue;
                }
            };
            if matches!(answer, Ok(Answer::Outdated) | Err(_)) {
                self.planning = None;
                self.chunks.disconnect().await;
            }
            if answers.send(answer).is_err() {
                return;
            }
            // Without the flush, a chunk only waits longer.
            if let Err(failure) = self.chunks.request_wal_flush().await {
                tracing::debug!("{failure}");
                self.chunks.disconnect().await;
            }
        }
    }

    async fn open_session(&self) -> Result<PlanningSession, Failure> {
        let (session, connector) = self.sessions.open(&self.connector, PURPOSE).await?;
        Ok(PlanningSession {
            session,
            connector,
            following: None,
            is_for_keys: false,
            last_used: Instant::now(),
        })
    }

    async fn plan(&mut self, label: &str, wanted: &Wanted) -> Result<Answer, Failure> {
        let Some(&position) = self.positions.get(label) else {
            return Ok(Answer::Outdated);
        };
        let mut open = if let Some(open) = self.planning.take() {
            open
        } else {
            // Both connections must have the same credentials and role settings.
            self.chunks.disconnect().await;
            self.open_session().await?
        };
        let session = &open.session;
        let connector = if let Some(following) = open.following.take() {
            following
        } else {
            let connector = self
                .sessions
                .with_current_names(session, open.connector.clone())
                .await?;
            session.run("configure the session", PREFER_INDEXES).await?;
            follow_outboxes(&connector, self.routing, connector.tables.renamed.clone())
        };
        let table = &self.listed.tables[position];
        let Some(plan) = Plan::new(session, &connector, table, wanted).await? else {
            return Ok(Answer::Outdated);
        };
        self.planning = Some(PlanningSession {
            following: Some(connector),
            is_for_keys: matches!(wanted, Wanted::Keys(_)),
            last_used: Instant::now(),
            ..open
        });
        self.chunks.begin_table(&plan).await;
        Ok(Answer::Plan(Arc::new(plan)))
    }

    /// Reads one row, and discards it. The running snapshot reconnects afterwards, so a probe needs no further
    /// connection.
    async fn probe(
        &mut self,
        label: &str,
        wanted: &Wanted,
        must_see: &[Xid],
    ) -> Result<Answer, Failure> {
        let Answer::Plan(plan) = self.plan(label, wanted).await? else {
            return Ok(Answer::Outdated);
        };
        self.chunks.disconnect().await;
        // The size of this table's rows must not decide the size of the running snapshot's next chunk.
        let mut connection = ChunkConnection::new();
        let chunk = connection
            .read(&plan, (Range::Start, None), 1, must_see)
            .await;
        connection.disconnect().await;
        Ok(chunk?.map_or(Answer::Outdated, |_| Answer::Readable))
    }

    async fn run(&mut self, command: Command) -> Result<Answer, Failure> {
        match command {
            Command::List { known, checked } => {
                let mut open = match self.planning.take() {
                    Some(open) if open.is_for_keys => {
                        open.session
                            .run("configure the session", ALLOW_SCANS)
                            .await?;
                        open
                    }
                    _ => self.open_session().await?,
                };
                // The table names of a plan must not be older than the list.
                open.following = None;
                let session = &open.session;
                let stream = StreamTables {
                    own: self.sessions.ownership.all(),
                    checked: checked.as_deref(),
                };
                let mut captured = list_tables(
                    session,
                    &open.connector,
                    self.routing,
                    self.shape_of,
                    Some(&stream),
                )
                .await?;
                let next_xid = session
                    .row("read the next transaction id", NEXT_XID)
                    .await?;
                for table in &mut captured.tables {
                    if let Some(known) = &known
                        && !table.is_outbox
                    {
                        find_empty_parts(session, table, known).await;
                    }
                }
                // Names with dots can share a label, which then stands for the first table.
                let tables = captured.tables.iter().enumerate().rev();
                self.positions = tables.map(|(at, it)| (it.label.clone(), at)).collect();
                self.listed = Arc::new(captured);
                self.planning = open.is_for_keys.then_some(open);
                Ok(Answer::Tables(Arc::clone(&self.listed), next_xid))
            }
            Command::Plan { table, wanted } => Box::pin(self.plan(&table, &wanted)).await,
            Command::Probe {
                table,
                wanted,
                must_see,
            } => Box::pin(self.probe(&table, &wanted, &must_see)).await,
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
