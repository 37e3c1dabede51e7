//! `packaging/set-repository`, on a copy of the tree. The tests hold both before and after the real tree has been named.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use fancy_regex::Regex;

use super::links::resolves;
use super::{captures, files, read, root};
use crate::support::cleanup;
use crate::support::plain::plain;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What the script may change.
const COPIED: &str = "README.md Cargo.toml charts docker docs kubernetes monitoring packaging";

/// What the copied pages link to.
const LINKED: &str = "CHANGELOG.md LICENSE Makefile benches connector-configs fuzz sql src tests";

pub(crate) struct Tree {
    pub(crate) path: PathBuf,
}

impl Tree {
    pub(crate) fn copy() -> Self {
        let path = cleanup::folder("tree");
        let mut cp = plain("cp");
        cp.arg("-a").args(COPIED.split(' ')).arg(&path);
        assert!(cp.current_dir(root()).status().unwrap().success());
        for name in LINKED.split(' ') {
            std::os::unix::fs::symlink(root().join(name), path.join(name)).unwrap();
        }
        Self { path }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut script = plain(self.path.join("packaging/set-repository"));
        script.args(arguments).current_dir("/").output().unwrap()
    }

    #[track_caller]
    pub(crate) fn set_repository(&self, name: &str) {
        let output = self.run(&[name]);
        assert!(output.status.success(), "{name}: {output:#?}");
    }

    /// The text of each copied file, by its relative path.
    fn texts(&self) -> BTreeMap<PathBuf, String> {
        COPIED
            .split(' ')
            .flat_map(|name| files(self.path.join(name)))
            .map(|file| (file.strip_prefix(&self.path).unwrap().into(), read(&file)))
            .collect()
    }

    #[track_caller]
    fn assert_texts(&self, expected: &BTreeMap<PathBuf, String>, context: &str) {
        let mut differing = self.texts();
        assert_eq!(differing.len(), expected.len(), "{context}");
        differing.retain(|file, text| expected[file] != *text);
        assert!(differing.is_empty(), "{context}: {:?}", differing.keys());
    }
}

#[test]
fn the_name_is_written_everywhere_and_images_are_in_lower_case() {
    let tree = Tree::copy();
    tree.set_repository("Some-Owner/Wal.Post");
    let url = "https://github.com/Some-Owner/Wal.Post";
    let image = "ghcr.io/some-owner/wal.post";
    let download = format!("{url}/releases/download/v{VERSION}/walpost");
    let runbook = format!("runbook_url: {url}/blob/main/docs/alerts.md#");
    let tagged = format!("image: {image}:{VERSION}");
    let connect = format!("image: {image}-connect:{VERSION}");
    let texts = tree.texts();
    for (file, expected) in [
        ("README.md", format!("{download}-{VERSION}-")),
        ("Cargo.toml", format!("\nrepository = \"{url}\"\n")),
        ("docs/install.md", format!("{download}_{VERSION}_amd64.deb")),
        ("docs/install.md", format!("--git {url} walpost")),
        ("docs/install.md", format!(":ro\" {image}:{VERSION}\n")),
        (
            "docs/kubernetes.md",
            format!("oci://{image}/charts/walpost --version {VERSION} "),
        ),
        ("docs/migrating-from-debezium.md", connect),
        ("docker/compose.yaml", tagged.clone()),
        ("docker/Dockerfile", format!("image.source=\"{url}\"")),
        ("charts/walpost/Chart.yaml", format!("\nhome: {url}\n")),
        (
            "charts/walpost/values.yaml",
            format!("repository: {image}\n"),
        ),
        ("charts/walpost/files/alerts.yaml", runbook.clone()),
        ("kubernetes/kustomization.yaml", format!("name: {image},")),
        ("kubernetes/walpost.yaml", tagged.clone()),
        ("kubernetes/verify/cronjob.yaml", tagged),
        ("monitoring/alerts_test.yaml", runbook),
        ("packaging/debian/control", format!("\nHomepage: {url}\n")),
        ("packaging/debian/copyright", format!("\nSource: {url}\n")),
    ] {
        assert!(
            texts[Path::new(file)].contains(&expected),
            "{file} lacks {expected}"
        );
    }
    let (_, first_section) = texts[Path::new("README.md")].split_once("\n## ").unwrap();
    assert!(first_section.starts_with("Download\n"));

    let unpublished = r"localhost/walpost|image: walpost|runbook_url: docs|pull_policy";
    let unpublished = Regex::new(unpublished).unwrap();
    let link = Regex::new(r"\]\(([^):\s]+)\)").unwrap();
    for (file, text) in &texts {
        if !file.ends_with("set-repository") {
            assert!(!unpublished.is_match(text).unwrap(), "{file:?}");
        }
        if file.extension().is_some_and(|extension| extension == "md") && *text != read(file) {
            for link in captures(&link, text) {
                assert!(resolves(&tree.path.join(file), link), "{file:?}: {link}");
            }
        }
    }
}

#[test]
fn the_result_depends_only_on_the_last_name() {
    let tree = Tree::copy();
    tree.set_repository("Acme/walpost");
    let first = tree.texts();
    tree.set_repository("Acme/walpost");
    tree.assert_texts(&first, "the same name");
    for name in [
        "acme/walpost-connect",
        "Acme/wal",
        "a_corp/x__y--z.2",
        "walpost/charts",
        "0/1",
    ] {
        tree.set_repository(name);
        let direct = Tree::copy();
        direct.set_repository(name);
        tree.assert_texts(&direct.texts(), name);
    }
    tree.set_repository("Acme/walpost");
    tree.assert_texts(&first, "the first name again");
}

#[test]
fn a_new_name_keeps_links_to_other_repositories() {
    let tree = Tree::copy();
    tree.set_repository("acme/wal");
    let readme = tree.path.join("README.md");
    let others =
        "https://github.com/acme/wal-g https://github.com/acme/wal.js ghcr.io/acme/walrus:1";
    fs::write(&readme, format!("{others} https://github.com/acme/wal.")).unwrap();
    tree.set_repository("new/name");
    assert_eq!(
        read(readme),
        format!("{others} https://github.com/new/name.")
    );
}

#[test]
fn an_invalid_name_changes_nothing() {
    let tree = Tree::copy();
    let before = tree.texts();
    let long_owner = format!("{}/b", "a".repeat(40));
    let long_name = format!("a/{}", "b".repeat(101));
    for name in [
        "",
        "a",
        "a/",
        "/b",
        "a/b/c",
        "https://github.com/a/b",
        "a/b.git",
        "a.b/c",
        "-a/b",
        "a/.b",
        "a/b-",
        "a/b..c",
        "a/b c",
        "a/b\n",
        "a/b&c",
        r"a/\1",
        "a/bü",
        &long_owner,
        &long_name,
    ] {
        let output = tree.run(&[name]);
        assert_eq!(output.status.code(), Some(2), "{name:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("invalid name"),
            "{output:?}"
        );
    }
    assert_eq!(tree.run(&[]).status.code(), Some(2));
    assert_eq!(tree.run(&["a/b", "c/d"]).status.code(), Some(2));
    tree.assert_texts(&before, "invalid names");
}

#[test]
fn a_tree_that_the_script_does_not_recognize_is_left_alone() {
    let tree = Tree::copy();
    fs::write(tree.path.join("docs/kubernetes.md"), "").unwrap();
    for (field, message) in [
        ("license = \"Apache-2.0\"", ".md does not contain"),
        (
            "repository = \"https://example.com/a/b\"",
            "does not start with",
        ),
    ] {
        let manifest = format!("[package]\nversion = \"{VERSION}\"\n{field}\n");
        fs::write(tree.path.join("Cargo.toml"), manifest).unwrap();
        let before = tree.texts();
        let output = tree.run(&["a/b"]);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
        tree.assert_texts(&before, field);
    }
}

/// Without a repository, that means no image in a registry at all.
#[test]
fn only_the_images_of_this_repository_are_named() {
    let own = env!("CARGO_PKG_REPOSITORY")
        .replace("https://github.com/", "ghcr.io/")
        .to_lowercase();
    let address = Regex::new(r"(ghcr\.io/[\w./-]+)").unwrap();
    for file in COPIED.split(' ').flat_map(files) {
        // This page shows the pattern of the addresses.
        if file.ends_with("docs/releasing.md") {
            continue;
        }
        for image in captures(&address, &read(&file)) {
            assert!(
                !own.is_empty() && image.starts_with(&own),
                "{file:?}: {image}"
            );
        }
    }
}
