//! Disk snapshots, which include the replication slots and keep the timeline.

use std::path::{Path, PathBuf};

use super::{Postgres, Shutdown};

impl Postgres {
    /// The files of a running server as a crash leaves them. Ends all connections.
    pub(crate) fn disk_snapshot(&self) -> PathBuf {
        self.stop(Shutdown::Immediate);
        let snapshot = self.backup();
        self.start();
        snapshot
    }

    /// Restarts a running server from a snapshot.
    pub(crate) fn restore_disk(&self, snapshot: &Path) {
        self.stop(Shutdown::Immediate);
        self.restore(snapshot);
        self.start();
    }

    /// Writes WAL that no slot of another database sends, until the server is past `position`.
    pub(crate) fn write_wal_past(&self, position: i64) {
        let sql = format!(
            "select pg_logical_emit_message(true, 'filler',
               repeat('x', ({position} - (pg_current_wal_lsn() - '0/0'))::int))"
        );
        self.connect("postgres").batch_execute(&sql).unwrap();
    }
}
