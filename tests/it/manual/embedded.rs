//! Only a release build depends on `docs/`. A small program stands in for walpost, whose build takes minutes.

use std::fs;
use std::path::Path;
use std::process::Command;

use fancy_regex::Regex;

use super::{files, read, root};
use crate::support::cleanup;

const MAIN: &str = r##"
mod manual_files;

fn main() {
    let names = ["page.md", "picture.svg", ".hidden.md", "notes.txt", "../docs/page.md"];
    print!("{}", names.map(|name| manual_files::file(name).unwrap_or("-")).join(" "));
}
"##;

#[track_caller]
fn stdout(package: &Path, command: &mut Command) -> String {
    command.env("CARGO_MANIFEST_DIR", package);
    let output = command.env("OUT_DIR", package).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn compile(package: &Path, source: &Path, program: &str) {
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", "-o"]);
    stdout(package, rustc.arg(package.join(program)).arg(source));
}

#[test]
fn a_release_build_embeds_the_manual_and_a_debug_build_reads_it() {
    let package = cleanup::folder("package");
    let docs = package.join("docs");
    fs::create_dir(&docs).unwrap();
    for name in ["page.md", "picture.svg", ".hidden.md", "notes.txt"] {
        fs::write(docs.join(name), name).unwrap();
    }
    let module = read("src/worker/http/page/manual_files.rs");
    fs::write(package.join("manual_files.rs"), module).unwrap();
    fs::write(package.join("main.rs"), MAIN).unwrap();
    compile(&package, &root().join("build.rs"), "script");
    for (profile, watches_docs) in [("debug", false), ("release", true)] {
        let mut script = Command::new(package.join("script"));
        script.current_dir(&package).env("PROFILE", profile);
        let directives = stdout(&package, &mut script);
        // Without any such directive, Cargo would watch every file of the package.
        assert!(directives.contains("rerun-if-changed="), "{directives}");
        assert_eq!(directives.contains("docs"), watches_docs, "{directives}");
        compile(&package, &package.join("main.rs"), profile);
    }

    let run = |program: &str| stdout(&package, &mut Command::new(package.join(program)));
    fs::write(docs.join("page.md"), "edited").unwrap();
    assert_eq!(run("debug"), "edited picture.svg - - -");
    fs::remove_dir_all(&docs).unwrap();
    assert_eq!(run("debug"), "- - - - -");
    assert_eq!(run("release"), "page.md picture.svg - - -");
}

#[test]
fn no_source_file_includes_a_page() {
    let inclusion = Regex::new(r"include_(?:str|bytes)!\([^;]*?\bdocs/").unwrap();
    let mut sources = [files("src"), files("tests"), files("benches")].concat();
    sources.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    sources.retain(|path| inclusion.is_match(read(path).as_str()).unwrap());
    assert!(sources.is_empty(), "read the page at run time: {sources:?}");
}
