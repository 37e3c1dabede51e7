//! The replication slot as the server's catalog shows it.
//!
//! `replication` creates the slot and starts its stream, under `lock`. `holder` names the connector that uses it.

pub(super) mod holder;
pub(super) mod holder_settings;
pub(super) mod lock;
pub(super) mod replication;
pub(super) mod temporary;
pub(super) mod undelivered;

use std::fmt;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::SetupLock;
use super::server::synchronous::MATCHES;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::xid::FullXid;
use crate::config::SourceConnector;
use crate::postgres::{Doing, QueryResult, Session, literal};
use lock::holders_query;

/// How often, and for how long, to check whether a walsender has released the slot.
const RELEASE_POLL: Duration = Duration::from_millis(10);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// A slot as the server describes it. What this server's version does not tell is `None`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SlotState {
    /// Output plugin; `None` for a physical slot.
    pub(crate) plugin: Option<String>,
    /// Database it belongs to; `None` for a physical slot.
    pub(crate) database: Option<String>,
    /// Process that streams from it.
    pub(crate) active_pid: Option<i32>,
    /// Application and address of that process, as far as our rights show them.
    pub(crate) active_client: Option<String>,
    /// `confirmed_flush_lsn`.
    pub(crate) confirmed: Option<Lsn>,
    /// `restart_lsn`; `None` also when its WAL is lost.
    pub(crate) restart: Option<Lsn>,
    /// `wal_status`: `reserved`, `extended`, `unreserved`, `lost`.
    pub(crate) wal_status: Option<String>,
    /// Bytes that may still be written before the slot is in danger of losing WAL.
    pub(crate) safe_wal_size: Option<i64>,
    /// Bytes of WAL that the slot keeps on disk.
    pub(crate) retained_bytes: Option<u64>,
    /// Why it was invalidated (17 and later; on 16 a recovery conflict).
    pub(crate) invalidation_reason: Option<String>,
    /// For how many seconds nobody has used it, by the server's clock (17 and later; `None` also
    /// while it is in use).
    pub(crate) inactive_seconds: Option<u64>,
    /// Whether it is synchronised to standbys (17 and later).
    pub(crate) failover: Option<bool>,
    /// Whether it is the copy of a primary's slot on a standby, which serves nobody before the
    /// standby is promoted (17 and later).
    pub(crate) synced: bool,
    /// Whether it dies with its session.
    pub(crate) temporary: bool,
    /// Whether prepared transactions come through it when they are prepared, not when they commit.
    pub(crate) two_phase: bool,
}

impl SlotState {
    /// Whether the server has given it up for good.
    pub(crate) fn is_lost(&self) -> bool {
        self.invalidation_reason.is_some() || self.wal_status.as_deref() == Some("lost")
    }
}

/// Whoever has a transaction open that something waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Holder {
    /// The server's process; 0 for a prepared transaction, which has none.
    pub(crate) pid: i32,
    user: Option<String>,
    /// Since when the transaction is open, as far as our rights show it.
    open_for: Option<Duration>,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.pid == 0 {
            return f.write_str("a prepared transaction (see pg_prepared_xacts)");
        }
        write!(f, "the transaction of server process {}", self.pid)?;
        if let Some(user) = &self.user {
            write!(f, ", user {user:?}")?;
        }
        match self.open_for {
            Some(time) => write!(f, ", open for {} s", time.as_secs()),
            None => Ok(()),
        }
    }
}

/// Where the server and the slot stand, for lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerSample {
    /// Current write position; on a standby the replay position.
    pub(crate) wal_position: Lsn,
    /// The server's clock, microseconds since the Unix epoch.
    pub(crate) clock_us: Option<i64>,
    /// The slot; `None` when there is none.
    pub(crate) slot: Option<SlotState>,
}

/// What the slot monitor reads.
pub(crate) struct MonitorSample {
    pub(crate) server: ServerSample,
    /// walpost would be a synchronous standby.
    pub(crate) is_synchronous: bool,
    /// See [`ReplicationSlot::begin_wait`].
    pub(crate) has_waiting_command: bool,
}

/// The row of the slot as JSON, so that columns which a version lacks are simply absent.
const SLOT: &str = "SELECT to_jsonb(s) AS slot, \
    concat_ws(' from ', nullif(a.application_name, ''), a.client_addr::text) AS client, \
    pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
    ELSE pg_current_wal_lsn() END, s.restart_lsn) AS retained_bytes, \
    extract(epoch FROM clock_timestamp() - (to_jsonb(s) ->> 'inactive_since')::timestamptz)::bigint \
    AS inactive_seconds FROM pg_replication_slots s LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid \
    WHERE s.slot_name = ";

/// A row of [`SLOT`]. An outer join makes each column NULL.
#[derive(Deserialize)]
struct SlotRow {
    slot: Option<Value>,
    client: Option<String>,
    retained_bytes: Option<i128>,
    inactive_seconds: Option<i64>,
}

const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
    ELSE pg_current_wal_lsn() END, \
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint";

/// Reads and changes one replication slot, which need not exist.
#[derive(Clone, Copy)]
pub(crate) struct ReplicationSlot<'a> {
    session: &'a Session,
    name: &'a str,
}

impl<'a> ReplicationSlot<'a> {
    pub(crate) fn new(session: &'a Session, name: &'a str) -> Self {
        Self { session, name }
    }

    /// The connector's own slot.
    pub(crate) fn of(session: &'a Session, connector: &'a SourceConnector) -> Self {
        Self::new(session, &connector.slot.name)
    }

    /// Reads the slot after a stream has started, and fails if it was recreated or advanced since
    /// `expected` was chosen. Postgres silently starts at the slot's LSN then. The next attempt
    /// handles the gap.
    pub(crate) async fn verify_has_not_moved(
        self,
        expected: Lsn,
    ) -> Result<Option<SlotState>, Failure> {
        let name = self.name;
        let slot = self.state().await?;
        match slot.as_ref().and_then(|slot| slot.confirmed) {
            Some(confirmed) if confirmed > expected => Err(Failure::retriable(format!(
                "start streaming: slot {name:?} has moved from {expected} to {confirmed} meanwhile"
            ))),
            _ => Ok(slot),
        }
    }

    /// Waits for the walsender `pid` of a closed connection to release the slot. After the timeout,
    /// START_REPLICATION reports that the slot is in use.
    pub(super) async fn wait_for_release(self, pid: i32) -> Result<(), Failure> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while Instant::now() < deadline {
            let slot = self.state().await?;
            if slot.is_none_or(|slot| slot.active_pid != Some(pid)) {
                break;
            }
            sleep(RELEASE_POLL).await;
        }
        Ok(())
    }

    /// The slot's state, or `None` when there is no such slot.
    pub(crate) async fn state(self) -> Result<Option<SlotState>, Failure> {
        let name = self.name;
        let attempt = format!("look up slot \"{name}\"");
        let sql = format!("{SLOT}{}", literal(name));
        let result = self.session.query_while(&attempt, Doing::ReadingWal, &sql);
        read(&result.await?)
    }

    /// [`Self::state`] and [`SetupLock::is_held`] in one query.
    pub(crate) async fn state_and_setup_lock(self) -> Result<(Option<SlotState>, bool), Failure> {
        let name = self.name;
        let attempt = format!("look up slot \"{name}\"");
        let sql = format!(
            "SELECT is_locked, found.* FROM (SELECT EXISTS ({}) AS is_locked) setup \
             LEFT JOIN ({SLOT}{}) found ON true",
            holders_query("=", name),
            literal(name)
        );
        let result = self
            .session
            .query_while(&attempt, Doing::ReadingWal, &sql)
            .await?;
        Ok((read(&result)?, result.row()?))
    }

    /// Asks the slot's connector not to delay idle offsets, until [`Self::end_wait`] or the end of the session.
    /// The connector notices that with its next sample of the slot.
    ///
    /// The request is the session's `application_name`, which every role can set and read, also on a standby.
    pub(crate) async fn begin_wait(self) -> Result<(), Failure> {
        let sql = format!("SET application_name = {}", self.waiter_name());
        self.session.run("begin to wait for the slot", &sql).await
    }

    pub(crate) async fn end_wait(self) -> Result<(), Failure> {
        self.session
            .run("end the wait for the slot", "RESET application_name")
            .await
    }

    /// An SQL literal. Postgres keeps 63 bytes of the name.
    fn waiter_name(self) -> String {
        literal(&format!("walpost awaits {:.48}", self.name))
    }

    /// The slot's `catalog_xmin` in 64 bits: it has provided every earlier transaction. 0 without a slot.
    pub(crate) async fn catalog_xmin(self) -> Result<FullXid, Failure> {
        let name = self.name;
        let attempt = format!("look up slot \"{name}\"");
        let sql = format!(
            "SELECT coalesce((SELECT greatest(0, x - ((x - catalog_xmin::text::bigint) & 4294967295)) \
             FROM pg_replication_slots, txid_snapshot_xmax(txid_current_snapshot()) x \
             WHERE slot_name = {}), 0)",
            literal(name)
        );
        self.session.row(&attempt, &sql).await
    }

    /// Whose transactions hold up the creation of a slot.
    pub(crate) async fn creation_waits_for(self) -> Result<Vec<Holder>, Failure> {
        const ATTEMPT: &str = "find the transaction that blocks slot creation";
        let sql = format!(
            "SELECT DISTINCT h.pid, a.usename, \
             extract(epoch FROM clock_timestamp() - a.xact_start)::bigint \
             FROM pg_replication_slots s CROSS JOIN unnest(pg_blocking_pids(s.active_pid)) AS h (pid) \
             LEFT JOIN pg_stat_activity a ON a.pid = h.pid WHERE s.slot_name = {} ORDER BY 1",
            literal(self.name)
        );
        let rows: Vec<(i32, Option<String>, Option<i64>)> =
            self.session.rows(ATTEMPT, &sql).await?;
        let holders = rows.into_iter().map(|(pid, user, seconds)| Holder {
            pid,
            user,
            open_for: seconds
                .and_then(|seconds| seconds.try_into().ok())
                .map(Duration::from_secs),
        });
        Ok(holders.collect())
    }

    /// Where server and slot stand now.
    pub(crate) async fn sample(self) -> Result<ServerSample, Failure> {
        Ok(self.monitor_sample().await?.server)
    }

    /// [`Self::sample`], and what waits for the slot, in one round trip.
    pub(crate) async fn monitor_sample(self) -> Result<MonitorSample, Failure> {
        let name = self.name;
        let attempt = format!("read the server's position and slot \"{name}\"");
        // The position first: measured later, the slot can only look better than it is.
        let sql = format!(
            "{POSITION}, {MATCHES}, EXISTS (SELECT FROM pg_stat_activity WHERE application_name = {}); \
             {SLOT}{}",
            self.waiter_name(),
            literal(name)
        );
        let mut result = self
            .session
            .query_while(&attempt, Doing::ReadingWal, &sql)
            .await?;
        let (wal_position, clock_us, is_synchronous, has_waiting_command) = result.take_row()?;
        Ok(MonitorSample {
            server: ServerSample {
                wal_position,
                clock_us,
                slot: read(&result)?,
            },
            is_synchronous,
            has_waiting_command,
        })
    }

    /// Drops the slot.
    ///
    /// # Errors
    /// It does not exist, is active, or the right is missing.
    pub(crate) async fn drop(self) -> Result<(), Failure> {
        let name = self.name;
        let sql = format!("SELECT pg_drop_replication_slot({})", literal(name));
        self.session
            .run(&format!("drop slot \"{name}\""), &sql)
            .await
    }

    /// Moves the slot forward without reading what it passes over.
    ///
    /// # Errors
    /// The slot is ahead of `to`, active, or `to` is beyond the server's position.
    pub(crate) async fn advance(self, to: Lsn) -> Result<(), Failure> {
        let name = self.name;
        let sql = format!(
            "SELECT pg_replication_slot_advance({}, '{to}')",
            literal(name)
        );
        self.session
            .run(&format!("advance slot \"{name}\" to {to}"), &sql)
            .await
    }

    /// Describes the reader of another logical slot of the database. The catalog does not say which
    /// publications a slot is read with, so that reader may depend on everything in ours.
    ///
    /// Call this after reading the publication. A connector holds its setup lock from before it adds a
    /// table until its slot exists, so it cannot slip between the two queries.
    pub(super) async fn other_reader(self) -> Result<Option<String>, Failure> {
        let is_starting = SetupLock::is_held_for_another(self.session, self.name).await?;
        let sql = format!(
            "SELECT min(slot_name::text) FROM pg_replication_slots \
             WHERE database = current_database() AND slot_name <> {}",
            literal(self.name)
        );
        let slot: Option<String> = self.session.row("look for other slots", &sql).await?;
        let reader = slot.map(|slot| format!("the reader of slot \"{slot}\""));
        Ok(reader.or(is_starting.then(|| "a connector that is creating its slot".to_owned())))
    }
}

/// An answer to [`SLOT`].
fn read(result: &QueryResult) -> Result<Option<SlotState>, Failure> {
    let Some(row) = result.optional_row::<SlotRow>()? else {
        return Ok(None);
    };
    let client = row.client.as_deref().filter(|client| !client.is_empty());
    Ok(row.slot.as_ref().map(|slot| SlotState {
        // A slot just created can be ahead of the position read a moment before.
        retained_bytes: row
            .retained_bytes
            .map(|bytes| u64::try_from(bytes).unwrap_or(0)),
        inactive_seconds: row
            .inactive_seconds
            .map(|seconds| u64::try_from(seconds).unwrap_or(0)),
        ..state(slot, client)
    }))
}

fn state(slot: &Value, client: Option<&str>) -> SlotState {
    let text = |name: &str| slot.get(name).and_then(Value::as_str).map(str::to_owned);
    let position = |name: &str| text(name).and_then(|text| text.parse().ok());
    let flag = |name: &str| slot.get(name).and_then(Value::as_bool);
    let conflict =
        || (flag("conflicting") == Some(true)).then(|| "conflict with recovery".to_owned());
    SlotState {
        plugin: text("plugin"),
        database: text("database"),
        active_pid: slot
            .get("active_pid")
            .and_then(Value::as_i64)
            .and_then(|pid| i32::try_from(pid).ok()),
        active_client: client.map(str::to_owned),
        confirmed: position("confirmed_flush_lsn"),
        restart: position("restart_lsn"),
        wal_status: text("wal_status"),
        safe_wal_size: slot.get("safe_wal_size").and_then(Value::as_i64),
        retained_bytes: None,
        inactive_seconds: None,
        invalidation_reason: text("invalidation_reason").or_else(conflict),
        failover: flag("failover"),
        synced: flag("synced").unwrap_or(false),
        temporary: flag("temporary").unwrap_or(false),
        two_phase: flag("two_phase").unwrap_or(false),
    }
}
