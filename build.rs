//! Sets `WALPOST_COMMIT` for `walpost --version`, unless the environment has set it.
//!
//! Development builds do not ask Git, because every commit would then recompile the crate.

use std::env;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

/// The files that the binary is built from.
const INPUTS: [&str; 6] = ["build.rs", "Cargo.lock", "Cargo.toml", "docs", "sql", "src"];

fn main() -> io::Result<()> {
    let mut cargo = io::stdout();
    writeln!(cargo, "cargo::rerun-if-env-changed=WALPOST_COMMIT")?;
    let is_given = env::var("WALPOST_COMMIT").is_ok_and(|commit| !commit.is_empty());
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    // Without its own .git, Git would report the commit of an enclosing repository.
    if is_given || !is_release || !Path::new(".git").exists() {
        return Ok(());
    }
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else {
        return Ok(());
    };
    let changes = git(&[&["status", "--porcelain", "--"], &INPUTS[..]].concat());
    let suffix = match changes.as_deref() {
        Some("") => "",
        _ => "-dirty",
    };
    writeln!(cargo, "cargo::rustc-env=WALPOST_COMMIT={commit}{suffix}")?;
    let refs = ["HEAD", "logs/HEAD"].map(|file| git(&["rev-parse", "--git-path", file]));
    for path in refs.iter().flatten().map(String::as_str).chain(INPUTS) {
        // Cargo treats a missing file as changed in every build.
        if Path::new(path).exists() {
            writeln!(cargo, "cargo::rerun-if-changed={path}")?;
        }
    }
    Ok(())
}

/// The output of a Git command; `None` if Git is missing or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git
        .arg("--no-optional-locks")
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
