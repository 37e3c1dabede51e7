//! The commit that `build.rs` finds for `walpost --version`.

use std::fs;
use std::process::Command;

use super::root;
use crate::support::cleanup;

#[track_caller]
fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_release_build_names_its_own_commit_and_needs_no_git() {
    let checkout = cleanup::folder("checkout");
    let script = checkout.join("script");
    stdout(
        Command::new("rustc")
            .args(["--edition=2024", "-o"])
            .args([&script, &root().join("build.rs")]),
    );
    let git = |arguments: &str| {
        let mut git = Command::new("git");
        git.args(["-c", "user.name=test", "-c", "user.email=test@localhost"]);
        stdout(git.args(arguments.split(' ')).current_dir(&checkout))
    };
    let commit = |directory: &str, environment: &[(&str, &str)]| {
        let package = checkout.join(directory);
        fs::create_dir_all(package.join("docs")).unwrap();
        let mut build = Command::new(&script);
        build.env("OUT_DIR", &checkout);
        build.env_remove("WALPOST_COMMIT").env("PROFILE", "release");
        build.envs(environment.iter().copied());
        let output = stdout(build.current_dir(package));
        let found = output.split_once("rustc-env=WALPOST_COMMIT=");
        found.map(|(_, rest)| rest.lines().next().unwrap().to_owned())
    };
    assert_eq!(commit(".", &[]), None);
    git("init --quiet");
    git("commit --quiet --allow-empty --no-gpg-sign --message first");
    let head = git("rev-parse --short=12 HEAD").trim().to_owned();
    assert_eq!(commit(".", &[]), Some(head.clone()));
    for environment in [
        ("PROFILE", "debug"),
        ("PATH", "/none"),
        ("WALPOST_COMMIT", "given"),
    ] {
        assert_eq!(commit(".", &[environment]), None, "{environment:?}");
    }
    assert_eq!(commit("vendored", &[]), None);
    fs::write(checkout.join("Cargo.toml"), "").unwrap();
    assert_eq!(commit(".", &[]), Some(head + "-dirty"));
}
