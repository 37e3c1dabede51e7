//! Children that know nothing of how the run was started.

use std::ffi::OsStr;
use std::process::Command;

/// What a program needs to find others, and to say where it panicked. The packaging scripts run Cargo, whose
/// toolchain and registry are outside the home directory in Rust's container image.
const KEPT: [&str; 6] = [
    "PATH",
    "HOME",
    "TMPDIR",
    "RUST_BACKTRACE",
    "RUSTUP_HOME",
    "CARGO_HOME",
];

/// `program` without what this process inherited: neither its other variables (a locale that is not
/// installed, a proxy, options for Java or Postgres) nor the signals it ignores (as under `nohup`).
pub(crate) fn plain(program: impl AsRef<OsStr>) -> Command {
    super::timing::record();
    // With a bare name and a changed PATH, Rust forks this large process instead of using posix_spawn.
    let mut command = Command::new("/usr/bin/env");
    command.arg("--default-signal").arg(program).env_clear();
    // No child may find real AWS credentials, in the home directory or in instance metadata.
    command.envs([
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    ]);
    // A recovery would otherwise wait 11 s for deletes that the server's statistics have yet to count.
    command.env("WALPOST_SKIP_STATISTICS_WAIT", "true");
    for name in KEPT {
        if let Some(value) = std::env::var_os(name) {
            command.env(name, value);
        }
    }
    // `tests/services/install.sh` creates this link if the Java on PATH is too old for Kafka.
    let java = super::services::cache().join("java/bin");
    if java.exists() {
        let mut path = java.into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        command.env("PATH", path);
    }
    command
}
