//! The replication connection before it streams: creating the slot, starting the stream.

use std::time::Duration;

use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::common::lsn::{Lsn, ResumePoint};
use crate::config::{Database, Slot, SourceConnector, TableFilter};
use crate::offset::{Ownership, Partial};
use crate::postgres::{
    Connection, Doing, Purpose, ServerIdentity, identifier, is_refusal, unexpected_tag,
};
use crate::source::stream::Source;
use crate::source::stream::messages::MESSAGES_SINCE;
use crate::source::stream::protocol_v2::{Protocol, ProtocolSwitch};

/// The default cap on `wal_sender_timeout`: a host that vanishes without a word must not keep
/// the next one out. Lines that go on acknowledging for it do not matter to this clock.
const VANISHED_AFTER: Duration = Duration::from_secs(15);

/// First version with slots that follow a failover.
const FAILOVER_SINCE: u32 = 17;

/// A replication connection that does not stream yet.
pub(crate) struct Replication {
    pub(in crate::source) connection: Connection,
    database: Database,
    /// Replaces both the server's `wal_sender_timeout` and our cap.
    pub(super) sender_timeout: Option<Duration>,
}

/// A slot just created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CreatedSlot {
    /// Everything that commits from here on is in the slot, everything before in the snapshot.
    pub(crate) consistent_point: ResumePoint,
    /// Name of the exported snapshot; it lives as long as this connection does nothing else.
    pub(crate) snapshot_name: String,
}

/// What to stream, and from where.
#[derive(Debug, Clone)]
pub(crate) struct StartOptions {
    /// The slot.
    pub(crate) slot: String,
    /// The publication.
    pub(crate) publication: String,
    /// Where to start; everything that commits at or after it arrives.
    pub(crate) at: Lsn,
    /// Ask for logical messages (Postgres 14 and later; ignored before).
    pub(crate) messages: bool,
    /// The tables that are ours, by the names in the file.
    pub(crate) tables: TableFilter,
    /// The same as far as they are known beyond their names.
    pub(crate) ownership: Ownership,
    /// What to do with all others.
    pub(crate) foreign: Foreign,
    /// Further options of START_REPLICATION.
    pub(crate) stream_params: Vec<(String, String)>,
    /// How often to tell the server that we are alive.
    pub(crate) status_interval: Duration,
    /// A transaction of which a part was delivered before.
    pub(crate) skip: Option<Partial>,
}

impl StartOptions {
    /// The connector's tables in `slot`, from `at` on.
    pub(crate) fn new(
        connector: &SourceConnector,
        slot: &str,
        at: Lsn,
        ownership: Ownership,
    ) -> Self {
        Self {
            slot: slot.to_owned(),
            publication: connector.publication.name.clone(),
            at,
            messages: connector.wants_messages(),
            tables: connector.tables.clone(),
            ownership,
            foreign: Foreign::PassOver,
            stream_params: connector.slot.stream_params.clone(),
            status_interval: connector.status_interval,
            skip: None,
        }
    }
}

/// The server's process that streams to us.
pub(in crate::source) struct Walsender {
    pub(in crate::source) pid: i32,
    /// `wal_sender_timeout` before our cap; `None` when it is off.
    pub(in crate::source) configured: Option<Duration>,
}

impl Walsender {
    /// The longest that we stay silent.
    pub(in crate::source) fn timeout(&self) -> Duration {
        self.configured
            .map_or(VANISHED_AFTER, |configured| configured.min(VANISHED_AFTER))
    }
}

/// What changes of tables mean that are not ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Foreign {
    /// The publication is shared; they are passed over.
    PassOver,
    /// The file names no table that exists, so it may be about to name this one: the stream ends
    /// before its first change.
    Stop,
}

impl Replication {
    /// Connects with `replication=database` and fixes the session's settings.
    ///
    /// # Errors
    /// The server cannot be reached (retriable) or refuses us (configuration, about access).
    pub(crate) async fn open(db: &Database) -> Result<Replication, Failure> {
        Ok(Self {
            connection: Connection::open(db, Purpose::Replication).await?,
            database: db.clone(),
            sender_timeout: None,
        })
    }

    /// Connects on behalf of a connector, which its standbys can then recognise as the slot's holder.
    pub(crate) async fn connect_for(connector: &SourceConnector) -> Result<Replication, Failure> {
        let mut replication = Self::open(&connector.database).await?;
        replication.sender_timeout = connector.wal_sender_timeout;
        let attempt = "take the connector's advisory lock";
        let sql = format!(
            "{}, {}",
            super::holder::lock_statement(connector),
            super::holder_settings::lock_calls(connector)
        );
        match replication
            .connection
            .query(attempt, Doing::Anything, &sql)
            .await
        {
            Err(failure) if !is_refusal(&failure) => Err(failure),
            // Streaming does not depend on the lock; without it, standbys warn.
            _ => Ok(replication),
        }
    }

    /// Creates the slot and exports the snapshot that fits it. Waits until every transaction that
    /// is open now has ended; dropped before, there is no slot.
    ///
    /// # Errors
    /// The server refuses: `wal_level`, no slot free, a right, somebody was faster.
    pub(crate) async fn create_slot(&mut self, slot: &Slot) -> Result<CreatedSlot, Failure> {
        self.create(slot, "").await
    }

    /// The same, for a slot that only carries a snapshot and ends with this connection.
    ///
    /// # Errors
    /// As [`Replication::create_slot`].
    pub(crate) async fn create_temporary_slot(
        &mut self,
        slot: &Slot,
    ) -> Result<CreatedSlot, Failure> {
        let unsynchronised = Slot {
            failover: false,
            ..slot.clone()
        };
        self.create(&unsynchronised, "TEMPORARY ").await
    }

    async fn create(&mut self, slot: &Slot, lifetime: &str) -> Result<CreatedSlot, Failure> {
        let attempt = format!("create slot \"{}\"", slot.name);
        let failover = slot.failover && self.connection.server_major() >= FAILOVER_SINCE;
        if slot.failover && !failover {
            tracing::info!(
                slot = slot.name,
                "slot.failover has no effect before Postgres {FAILOVER_SINCE}"
            );
        }
        let options = if failover {
            "(SNAPSHOT 'export', FAILOVER true)"
        } else {
            "EXPORT_SNAPSHOT"
        };
        let sql = format!(
            "CREATE_REPLICATION_SLOT {} {lifetime}LOGICAL pgoutput {options}",
            identifier(&slot.name)
        );
        self.be_missed().await?;
        let (_, consistent_point, snapshot_name): (String, Lsn, String) = self
            .connection
            .query(&attempt, Doing::CreatingSlot, &sql)
            .await?
            .row()?;
        Ok(CreatedSlot {
            consistent_point: ResumePoint::slot_start(consistent_point),
            snapshot_name,
        })
    }

    /// Has the server look every second whether we are still there. It would otherwise wait on without
    /// us, and in the end leave a slot whose snapshot nobody has.
    async fn be_missed(&mut self) -> Result<(), Failure> {
        const ATTEMPT: &str = "set client_connection_check_interval";
        // An older server would log the unknown setting as an error.
        if self.connection.server_major() < 14 {
            return Ok(());
        }
        let set = "SET client_connection_check_interval = 1000";
        if let Err(failure) = self.connection.query(ATTEMPT, Doing::Anything, set).await {
            if !is_refusal(&failure) {
                return Err(failure);
            }
            tracing::debug!(error = %failure, "the server's platform cannot detect disconnected clients");
        }
        // Its clock starts with a statement, and CREATE_REPLICATION_SLOT is none.
        self.connection
            .query(ATTEMPT, Doing::Anything, "SELECT 1")
            .await
            .map(drop)
    }

    /// Makes sure that this connection leads to the same server as the session that gave
    /// `server`.
    ///
    /// # Errors
    /// It does not (retriable).
    pub(crate) async fn expect(&mut self, server: &ServerIdentity) -> Result<(), Failure> {
        const ATTEMPT: &str = "identify the server of the replication connection";
        let (system_id, timeline): (String, u32) = self
            .connection
            .query(ATTEMPT, Doing::Anything, "IDENTIFY_SYSTEM")
            .await?
            .row()?;
        // A standby follows timelines before its control file shows them.
        let same_timeline = server.in_recovery || timeline == server.timeline;
        if system_id == server.system_id && same_timeline {
            return Ok(());
        }
        Err(Failure::retriable(format!(
            "{ATTEMPT}: it is system {system_id}, timeline {timeline}, but the SQL session is connected to \
             system {}, timeline {}; name the servers themselves in database.hostname",
            server.system_id,
            server.timeline
        ))
        .coded(LogCode::PostgresWrongServer))
    }

    /// Where each timeline before `timeline` ended. Empty, with a warning, when the server has lost
    /// its history. A broken connection is an error, because it would hide a fork.
    pub(crate) async fn timeline_history(
        &mut self,
        timeline: u32,
    ) -> Result<Vec<(u32, Lsn)>, Failure> {
        let attempt = format!("read the history of timeline {timeline}");
        let sql = format!("TIMELINE_HISTORY {timeline}");
        match self.connection.query(&attempt, Doing::Anything, &sql).await {
            Ok(result) => {
                let (_, history): (String, String) = result.row()?;
                Ok(past_timelines(&history))
            }
            Err(failure) if is_refusal(&failure) => Ok(warn_history_unknown(failure)),
            Err(failure) => Err(failure),
        }
    }

    /// Ends the connection without having streamed.
    pub(crate) async fn close(self) {
        self.connection.terminate().await;
    }

    /// Starts streaming. An exported snapshot ends here.
    ///
    /// # Errors
    /// The slot is held by somebody else or cannot serve (retriable, gap).
    pub(crate) async fn start(mut self, options: StartOptions) -> Result<Source, Failure> {
        let walsender = self
            .start_replication(&options, Protocol::Committed)
            .await?;
        Ok(Source::new(
            self.connection,
            self.database,
            options,
            walsender,
        ))
    }

    /// As [`Replication::start`], but the source also receives in-progress transactions.
    pub(crate) async fn start_streaming(
        mut self,
        switch: ProtocolSwitch,
    ) -> Result<Source, Failure> {
        let options = switch.options.clone();
        let walsender = self.start_replication(&options, switch.protocol()).await?;
        let source = Source::new(self.connection, self.database, options, walsender);
        Ok(source.with_streaming(switch))
    }

    /// Runs START_REPLICATION.
    pub(in crate::source) async fn start_replication(
        &mut self,
        options: &StartOptions,
        protocol: Protocol,
    ) -> Result<Walsender, Failure> {
        let walsender = self.walsender().await?;
        let attempt = format!("stream from slot \"{}\" at {}", options.slot, options.at);
        let sql = start_statement(options, protocol, self.connection.server_major());
        self.connection.send_query(&sql).await?;
        loop {
            let frame = self.connection.frame().await?;
            match frame.tag {
                b'W' => return Ok(walsender),
                b'E' => {
                    let error = self.connection.error(&frame)?;
                    return Err(error.into_failure(&attempt, Doing::Streaming));
                }
                b'N' | b'S' => {}
                tag => return Err(unexpected_tag(&attempt, tag)),
            }
        }
    }

    /// Bounds how long the server keeps the slot for a host that has vanished.
    async fn walsender(&mut self) -> Result<Walsender, Failure> {
        const ATTEMPT: &str = "set wal_sender_timeout";
        let most = VANISHED_AFTER.as_millis();
        let sql = match self.sender_timeout.map(|timeout| timeout.as_millis()) {
            Some(wanted) => format!(
                "SELECT {wanted}, set_config('wal_sender_timeout', '{wanted}', false), pg_backend_pid()"
            ),
            None => format!(
                "SELECT setting, set_config(name, CASE WHEN setting::int BETWEEN 1 AND {most} \
                 THEN setting ELSE '{most}' END, false), pg_backend_pid() \
                 FROM pg_settings WHERE name = 'wal_sender_timeout'"
            ),
        };
        let (configured, _, pid): (u64, String, _) = self
            .connection
            .query(ATTEMPT, Doing::Anything, &sql)
            .await?
            .row()?;
        Ok(Walsender {
            configured: (configured > 0).then(|| Duration::from_millis(configured)),
            pid,
        })
    }
}

fn warn_history_unknown(failure: Failure) -> Vec<(u32, Lsn)> {
    warn!(
        LogCode::CheckNotRun,
        error = %failure,
        "cannot check whether the promoted server had every commit of its predecessor"
    );
    Vec::new()
}

/// A line of a history file is a timeline, the position at which it ended, and a reason.
fn past_timelines(history: &str) -> Vec<(u32, Lsn)> {
    let line = |line: &str| {
        let mut fields = line.split_whitespace();
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    history.lines().filter_map(line).collect()
}

/// A string constant of the replication grammar, which knows no escapes but the doubled quote.
fn constant(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn start_statement(options: &StartOptions, protocol: Protocol, server_major: u32) -> String {
    let version = match protocol {
        Protocol::Committed => "1",
        Protocol::Streaming => "2",
    };
    let mut parameters = vec![
        ("proto_version".to_owned(), version.to_owned()),
        (
            "publication_names".to_owned(),
            identifier(&options.publication),
        ),
    ];
    if protocol == Protocol::Streaming {
        parameters.push(("streaming".to_owned(), "on".to_owned()));
    }
    if options.messages && server_major >= MESSAGES_SINCE {
        parameters.push(("messages".to_owned(), "true".to_owned()));
    } else if options.messages {
        tracing::info!("logical messages are not published; that needs Postgres {MESSAGES_SINCE}");
    }
    parameters.extend(options.stream_params.iter().cloned());
    let parameters: Vec<String> = parameters
        .iter()
        .map(|(name, value)| format!("{} {}", identifier(name), constant(value)))
        .collect();
    format!(
        "START_REPLICATION SLOT {} LOGICAL {} ({})",
        identifier(&options.slot),
        options.at,
        parameters.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_says_where_each_timeline_ended() {
        let history = "1\t0/1500840\tno recovery target specified\n\n2\t1/0\tbefore 2026\n";
        let ends = [(1, "0/1500840"), (2, "1/0")].map(|(past, end)| (past, end.parse().unwrap()));
        assert_eq!(past_timelines(history), ends);
        assert_eq!(past_timelines("# a comment\n"), []);
    }

    #[test]
    fn names_with_quotes_survive_the_start_statement() {
        let options = StartOptions {
            slot: "s1".to_owned(),
            publication: "it's \"p\"".to_owned(),
            at: "16/B374D848".parse().unwrap(),
            messages: true,
            tables: TableFilter::default(),
            ownership: Ownership::default(),
            foreign: Foreign::PassOver,
            stream_params: vec![("origin".to_owned(), "any".to_owned())],
            status_interval: Duration::from_secs(10),
            skip: None,
        };
        assert_eq!(
            start_statement(&options, Protocol::Committed, 15),
            "START_REPLICATION SLOT \"s1\" LOGICAL 16/B374D848 (\"proto_version\" '1', \
             \"publication_names\" '\"it''s \"\"p\"\"\"', \"messages\" 'true', \"origin\" 'any')"
        );
        assert!(!start_statement(&options, Protocol::Committed, 13).contains("messages"));
    }
}
