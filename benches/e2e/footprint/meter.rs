//! Counts the work of one process, from outside.

use std::fmt;
use std::time::{Duration, Instant};

use super::installation::Process;
use crate::support::Scene;

/// What `log_connections` adds to the server's log for each login.
const LOGIN: &str = "LOG:  connection authorized";
const REPLICATION_LOGIN: &str = "LOG:  replication connection authorized";
const AUTHENTICATION: &str = "LOG:  connection authenticated";

/// The work of one process in a minute.
pub(super) struct Footprint {
    /// The sessions include walsenders.
    pub(super) fewest_sessions: i64,
    pub(super) most_sessions: i64,
    pub(super) logins: f64,
    pub(super) statements: f64,
    pub(super) blocks: f64,
    pub(super) wal_kb: f64,
    pub(super) server_log_lines: f64,
    pub(super) own_log_lines: f64,
    pub(super) kafka_requests: f64,
}

impl Footprint {
    pub(super) fn header() -> String {
        let names = [
            "sessions",
            "logins",
            "statements",
            "blocks",
            "WAL kB",
            "server log",
            "own log",
            "requests",
        ];
        names.map(|name| format!("{name:>10}")).join(" ")
    }
}

impl fmt::Display for Footprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sessions = format!("{} to {}", self.fewest_sessions, self.most_sessions);
        write!(
            f,
            "{sessions:>10} {:>10.1} {:>10.0} {:>10.0} {:>10.0} {:>10.1} {:>10.1} {:>10.0}",
            self.logins,
            self.statements,
            self.blocks,
            self.wal_kb,
            self.server_log_lines,
            self.own_log_lines,
            self.kafka_requests
        )
    }
}

/// The work of one process since its start.
struct Totals {
    logins: usize,
    statements: usize,
    blocks: usize,
    wal_bytes: usize,
    server_log_lines: usize,
    own_log_lines: usize,
    kafka_requests: usize,
}

impl Totals {
    fn read(scene: &mut Scene, process: &Process) -> Self {
        let sql = "select coalesce(sum(calls), 0)::bigint,
                          coalesce(sum(shared_blks_hit + shared_blks_read), 0)::bigint,
                          coalesce(sum(wal_bytes), 0)::bigint
                   from statistics.pg_stat_statements where userid = to_regrole($1)";
        let row = scene.client().query_one(sql, &[&process.role]).unwrap();
        let column = |index: usize| usize::try_from(row.get::<_, i64>(index)).unwrap();

        let log = scene.postgres.log();
        let prefix = format!("{} ", process.role);
        let lines = Vec::from_iter(log.lines().filter_map(|line| line.strip_prefix(&prefix)));
        let count = |start: &str| lines.iter().filter(|line| line.starts_with(start)).count();
        let logins = count(LOGIN) + count(REPLICATION_LOGIN);
        Self {
            logins,
            statements: column(0),
            blocks: column(1),
            wal_bytes: column(2),
            server_log_lines: lines.len() - logins - count(AUTHENTICATION),
            own_log_lines: process.walpost.log().lines().count(),
            kafka_requests: process.kafka_requests(),
        }
    }
}

/// A running measurement.
pub(super) struct Meter {
    role: &'static str,
    began: Instant,
    before: Totals,
    sessions: Vec<i64>,
}

impl Meter {
    pub(super) fn start(scene: &mut Scene, process: &Process) -> Self {
        Self {
            role: process.role,
            before: Totals::read(scene, process),
            began: Instant::now(),
            sessions: Vec::new(),
        }
    }

    /// A session that lasts less than the time between two samples may count only as a login.
    pub(super) fn sample_sessions(&mut self, scene: &mut Scene) {
        let sql = format!(
            "select count(*) from pg_stat_activity
             where usename = '{}' and backend_type <> 'parallel worker'",
            self.role
        );
        self.sessions.extend(scene.number(&sql));
    }

    pub(super) fn finish(self, scene: &mut Scene, process: &Process) -> Footprint {
        let elapsed = self.began.elapsed();
        let after = Totals::read(scene, process);
        let rate =
            |total: fn(&Totals) -> usize| per_minute(total(&after) - total(&self.before), elapsed);
        Footprint {
            fewest_sessions: *self.sessions.iter().min().unwrap(),
            most_sessions: *self.sessions.iter().max().unwrap(),
            logins: rate(|it| it.logins),
            statements: rate(|it| it.statements),
            blocks: rate(|it| it.blocks),
            wal_kb: rate(|it| it.wal_bytes) / 1e3,
            server_log_lines: rate(|it| it.server_log_lines),
            own_log_lines: rate(|it| it.own_log_lines),
            kafka_requests: rate(|it| it.kafka_requests),
        }
    }
}

pub(super) fn per_minute(count: usize, period: Duration) -> f64 {
    count as f64 * 60.0 / period.as_secs_f64()
}
