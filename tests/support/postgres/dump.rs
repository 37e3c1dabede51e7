//! Postgres's client programs: logical backups and `psql`.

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

    /// Runs a script with `psql`, which continues after errors, and returns the errors and warnings.
    pub(crate) fn psql(&self, database: &str, script: &str) -> String {
        let file = cleanup::folder("psql").join("script.sql");
        std::fs::write(&file, script).unwrap();
        let mut command = self.tool("psql", database);
        let output = command.args(["-X", "-f"]).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn tool(&self, name: &str, database: &str) -> Command {
        // A downloaded server has no client programs.
        let own = bin().join(name);
        let mut command = plain(if own.exists() { own } else { name.into() });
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
