//! Servers that another program starts and stops: `pg_ctl`, `pg_upgrade` or Patroni.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use super::super::services;
use super::{Postgres, Signal, cleanup, downloaded, initialise, reachable, wait};

/// A Postgres with all its tools, whatever `WALPOST_TEST_PG_BIN` is.
pub(crate) const DEBIAN_BIN: &str = "/usr/lib/postgresql/15/bin";

/// Postgres 17 with `pg_upgrade`.
pub(crate) fn upgrade_bin() -> &'static Path {
    static BIN: LazyLock<PathBuf> =
        LazyLock::new(|| reachable(services::installed("pg_upgrade").join("bin")));
    &BIN
}

/// A Postgres 15 that is no newer than [`upgrade_bin`]. Debian's receives updates, and `pg_upgrade` can fail
/// after them: 15.20 stores a column option, `pg_attver`, that 17.10 cannot restore.
pub(crate) fn upgradable_bin() -> PathBuf {
    downloaded(15)
}

impl Postgres {
    /// Debian's server, which has PostGIS, pg_partman and pg_repack.
    pub(crate) fn with_extensions() -> Arc<Postgres> {
        Self::installed(Path::new(DEBIAN_BIN), &[])
    }

    /// Postgres 17 with pgvector.
    pub(crate) fn with_pgvector() -> Arc<Postgres> {
        Self::installed(&reachable(services::installed("pgvector").join("bin")), &[])
    }

    /// A stopped server of a new cluster.
    pub(crate) fn new_cluster(bin: &Path) -> Arc<Postgres> {
        Arc::new(Self::of(bin, &initialise(bin), &[]))
    }

    /// A stopped server. Those of one `bin` have the same system identifier.
    pub(crate) fn stopped(bin: &Path) -> Arc<Postgres> {
        Arc::new(Self::over(bin, &[]))
    }

    /// A stopped standby without a slot. This server must have kept all its WAL.
    pub(crate) fn stopped_standby(&self) -> Arc<Postgres> {
        let standby = Self::stopped(&self.bin);
        standby.write_file("standby.signal", "");
        standby
    }

    pub(crate) fn bin(&self) -> &Path {
        &self.bin
    }

    /// Writes port and settings into `postgresql.conf`, so that another program can start the server.
    pub(crate) fn hand_over(&self) {
        let (port, folder) = (self.port, self.folder.display());
        let mut text = format!("port = {port}\nunix_socket_directories = '{folder}'\n");
        for (name, value) in self.settings.lock().unwrap().iter() {
            writeln!(text, "{name} = '{value}'").unwrap();
        }
        self.write_file("postgresql.conf", &text);
        cleanup::watch_cluster(&self.folder);
    }

    /// The postmaster, whichever program has started it.
    pub(crate) fn postmaster(&self) -> Option<u32> {
        let text = fs::read_to_string(self.folder.join("postmaster.pid")).ok()?;
        text.lines().next()?.parse().ok()
    }

    /// An immediate shutdown of a server that another program has started.
    pub(crate) fn stop_external(&self) {
        let Some(pid) = self.postmaster() else { return };
        // A killed server or a copied directory leaves a file that names another process.
        let directory = fs::read_link(format!("/proc/{pid}/cwd"));
        if directory.is_ok_and(|directory| directory == self.folder) {
            cleanup::signal(pid, Signal::QUIT);
            wait::until("Postgres ends", wait::SOON, || self.postmaster().is_none());
        }
    }
}
