//! Proves that a source has nothing more to publish, without waiting for a quiet interval.
//!
//! The sentinel is a WAL position after everything that the test has committed. A source confirms it only
//! once Kafka has acknowledged every event before it. Unlike an outbox row, it changes no topic or count.

use std::sync::{Arc, Weak};

use postgres::Client;

use super::process;
use crate::support::{Postgres, wait};

/// The database that a topic's events come from.
pub(crate) struct Origin {
    postgres: Weak<Postgres>,
    database: String,
}

impl Origin {
    pub(crate) fn new(postgres: &Arc<Postgres>, database: &str) -> Self {
        Self {
            postgres: Arc::downgrade(postgres),
            database: database.to_owned(),
        }
    }

    /// Waits until the database's sources have passed a sentinel. Returns `false` if they have exited
    /// instead, which also proves that nothing follows.
    pub(in crate::support) fn pass_sentinel(&self) -> bool {
        let postgres = self.postgres.upgrade().expect("the server exists");
        let mut client = postgres.connect(&self.database);
        let sentinel = Sentinel::place(&mut client);
        // As walpost's commands do, so that an idle connector does not delay its offset.
        let announce =
            "select set_config('application_name', left('walpost awaits ' || slot_name, 63), false)
                        from pg_replication_slots
                        where database = current_database() and active and not temporary limit 1";
        client.batch_execute(announce).unwrap();
        wait::value(
            "the source passes the sentinel",
            wait::SOON,
            || match sentinel.is_passed(&mut client) {
                Some(true) => Some(true),
                None if !process::any_running() => Some(false),
                Some(false) | None => None,
            },
        )
    }
}

/// A WAL position.
pub(crate) struct Sentinel(i64);

impl Sentinel {
    /// Places it after every transaction that has committed synchronously.
    pub(crate) fn place(client: &mut Client) -> Self {
        let flushed = client.query_one("select (pg_current_wal_flush_lsn() - '0/0')::bigint", &[]);
        Self(flushed.unwrap().get(0))
    }

    /// Whether all active slots of the client's database have confirmed it; `None` if none is active.
    pub(crate) fn is_passed(&self, client: &mut Client) -> Option<bool> {
        let query = "select bool_and(coalesce(confirmed_flush_lsn - '0/0' >= $1::bigint, false))
                     from pg_get_replication_slots() s join pg_database d on d.oid = s.datoid
                     where datname = current_database() and active and not temporary";
        client.query_one(query, &[&self.0]).unwrap().get(0)
    }
}
