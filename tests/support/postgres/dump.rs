//! Logical backups.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Postgres, USER, bin, cleanup, plain, wait};

impl Postgres {
    /// `pg_dump` of a database.
    pub(crate) fn dump(&self, database: &str) -> PathBuf {
        let file = cleanup::folder("dump").join("dump");
        succeed(
            self.tool("pg_dump", database)
                .args(["-Fc", "-Z0", "--no-sync", "-f"])
                .arg(&file),
        );
        file
    }

    /// `pg_restore --clean`, one statement after the other, while other sessions stay connected.
    pub(crate) fn restore_dump(&self, database: &str, file: &Path) {
        succeed(
            self.tool("pg_restore", database)
                .args(["--clean", "--if-exists"])
                .arg(file),
        );
    }

    fn tool(&self, name: &str, database: &str) -> Command {
        let mut command = plain(bin().join(name));
        command.arg("-h").arg(self.socket_folder());
        command.args(["-p", &self.port().to_string(), "-U", USER, "-d", database]);
        command
    }
}

/// Repeats it only while the server is recovering from a crash.
fn succeed(command: &mut Command) {
    wait::until("the server accepts the tool", wait::SOON, || {
        let output = command.output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() || errors.contains("connection"),
            "{command:?}: {errors}"
        );
        output.status.success()
    });
}
