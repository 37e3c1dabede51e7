//! Lists the manual's files for the web UI of a release build, and names the commit for `walpost --version`.

use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The files that the binary is built from.
const INPUTS: [&str; 6] = ["build.rs", "Cargo.lock", "Cargo.toml", "docs", "sql", "src"];

fn main() -> io::Result<()> {
    // Without any such directive, Cargo would run this script again after a change of any file.
    writeln!(io::stdout(), "cargo::rerun-if-changed=build.rs")?;
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    write_manual(is_release)?;
    set_commit(is_release)
}

/// Writes `manual.rs`, an expression with the files to embed.
///
/// Development builds embed none, because every edit of a page would then recompile the crate.
fn write_manual(is_release: bool) -> io::Result<()> {
    let files = if is_release {
        format!("Some(&[\n{}])\n", list_manual()?)
    } else {
        "None\n".to_owned()
    };
    let directory = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&directory).join("manual.rs"), files)
}

/// The elements of a slice with the name and text of each Markdown and SVG file in `docs/`.
fn list_manual() -> io::Result<String> {
    writeln!(io::stdout(), "cargo::rerun-if-changed=docs")?;
    let mut entries = Vec::new();
    for file in fs::read_dir("docs")? {
        let name = file?.file_name().to_string_lossy().into_owned();
        // Editors keep their lock files under hidden names.
        if !name.starts_with('.') && (name.ends_with(".md") || name.ends_with(".svg")) {
            let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/docs/", {name:?})"#);
            entries.push(format!("({name:?}, include_str!({path})),\n"));
        }
    }
    // The order of a directory differs between hosts, and releases are reproducible.
    entries.sort();
    Ok(entries.concat())
}

/// Sets `WALPOST_COMMIT`, unless the environment has set it.
///
/// Development builds do not ask Git, because every commit would then recompile the crate.
fn set_commit(is_release: bool) -> io::Result<()> {
    let mut cargo = io::stdout();
    writeln!(cargo, "cargo::rerun-if-env-changed=WALPOST_COMMIT")?;
    let is_given = env::var("WALPOST_COMMIT").is_ok_and(|commit| !commit.is_empty());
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
