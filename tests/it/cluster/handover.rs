//! From real Debezium to walpost and back, as docs/migrating-from-debezium.md says: one worker file,
//! one connector file, one stored position, one slot, and not one event lost or doubled.

use std::path::PathBuf;
use std::time::Duration;

use crate::support::connect::{self, Connect};
use crate::support::manual::{indented_block, read};
use crate::support::plain::plain;
use crate::support::{Scene, Walpost, cleanup, command, wait};

const PAGE: &str = "docs/migrating-from-debezium.md";

/// The commands of one part of docs/migrating-from-debezium.md, in its order.
pub(crate) struct Page {
    blocks: Vec<String>,
    folder: PathBuf,
    exports: String,
    name: String,
    path: String,
}

impl Page {
    pub(crate) fn new(part: &str, folder: PathBuf, connect: &str, name: &str) -> Self {
        let text = read(PAGE);
        let part = text.split(&format!("\n## {part}\n")).nth(1).unwrap();
        let part = part.split("\n## ").next().unwrap();
        let blocks = part.split("```sh\n").skip(1);
        let blocks = blocks.map(|block| block.split("```").next().unwrap().to_owned());
        // Whatever the binary under test is called, the page says `walpost`.
        let tools = cleanup::folder("bin");
        std::os::unix::fs::symlink(command::binary(), tools.join("walpost")).unwrap();
        let tools = tools.display();
        let path = std::env::var("PATH").unwrap();
        Self {
            blocks: blocks.collect(),
            folder,
            exports: indented_block(PAGE, "export CONNECT=")
                .replace("http://connect:8083", connect)
                .replace("outbox-connector", name),
            name: name.to_owned(),
            path: format!("{tools}:{path}"),
        }
    }

    /// The one block with `word`.
    fn block(&self, word: &str) -> &str {
        let mut found = self.blocks.iter().filter(|block| block.contains(word));
        let block = found
            .next()
            .unwrap_or_else(|| panic!("no block with {word:?}"));
        assert!(found.next().is_none(), "two blocks with {word:?}");
        block
    }

    /// Runs a block as a reader would; gives what it said.
    pub(crate) fn run(&self, word: &str) -> String {
        self.run_expecting(word, 0)
    }

    fn run_expecting(&self, word: &str, code: i32) -> String {
        let script = format!("{}\n{}", self.exports, self.block(word));
        let output = plain("sh")
            .args(["-e", "-c", &script])
            .current_dir(&self.folder)
            .env("PATH", &self.path)
            .output()
            .unwrap();
        let text = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
        let text = text.concat();
        assert_eq!(output.status.code(), Some(code), "{word}: {text}");
        text
    }

    /// Starts `walpost run` as its block says: with these files, where the page may say `$NAME`.
    pub(crate) fn start(&self, files: &[&str]) -> Walpost {
        let line = self.block("walpost run").trim();
        let named = line.replace("$NAME", &self.name);
        let said = format!("walpost run -w {}", files.join(" "));
        assert_eq!(named.replace('"', ""), said);
        let files = files.iter().map(|name| self.folder.join(name));
        let files = files.map(|path| path.display().to_string());
        let arguments = std::iter::once("-w".to_owned()).chain(files);
        Walpost::start_files(arguments.collect(), &[])
            .allowing("cannot verify that the slot's holder")
    }
}

/// Debezium's unchanged file differs in the context headers, as the page says.
fn shadow(page: &Page, scene: &mut Scene) {
    std::thread::scope(|threads| {
        let run = threads.spawn(|| page.run_expecting("walpost shadow", 3));
        let created = "select count(confirmed_flush_lsn) from pg_replication_slots
                       where temporary and database = current_database()";
        wait::until("shadow has its slot", wait::SOON, || {
            scene.number(created) == Some(1)
        });
        scene.events("shadowed", "k", 1, 1000);
        let report = run.join().unwrap();
        assert!(
            report.contains("set extended.headers.enabled=true"),
            "{report}"
        );
    });
}

#[test]
fn the_migration_page_is_true() {
    let mut scene = Scene::new("handover");
    scene.create_slot();
    let (worker, connector) = (
        connect::worker(&scene),
        scene.connector().set("plugin.name", "pgoutput"),
    );
    let mut tail = scene.tail("order");
    let mut last = 0;
    let mut insert = |scene: &mut Scene| {
        // Transactions of several rows and of one.
        scene.events("order", "k", last + 1, last + 3);
        scene.event("k", last + 4);
        last += 4;
        usize::try_from(last).unwrap()
    };
    let folder = cleanup::folder("migration");
    worker.write(&folder);
    let wanted = insert(&mut scene);
    let mut connect = Connect::start(&worker);
    connect.create(&connector);
    tail.within(wanted, Duration::from_secs(180));
    let page = Page::new("One connector", folder, &connect.address, &connector.name);
    let file = format!("{}.json", connector.name);
    for _ in 0..2 {
        let wanted = insert(&mut scene);
        tail.within(wanted, Duration::from_secs(180));
        page.run("/config");
        let said = page.run("walpost check");
        for text in ["extended.headers.enabled=true", "would wait as standby"] {
            assert!(said.contains(text), "{said}");
        }
        shadow(&page, &mut scene);
        page.run("/stop");

        let wanted = insert(&mut scene);
        let mut walpost = page.start(&["worker.properties", &file]);
        walpost.wait_ready();
        walpost.wait_log("resuming from the stored offset");
        tail.exactly(wanted);
        let wanted = insert(&mut scene);
        tail.exactly(wanted);
        walpost.stop();
        let wanted = insert(&mut scene);
        page.run("/resume");
        tail.within(wanted, Duration::from_secs(180));
    }
    page.run("DELETE");
    let numbers: Vec<_> = scene
        .records("order")
        .iter()
        .map(|record| record.json()["n"].as_i64().unwrap())
        .collect();
    assert_eq!(
        numbers,
        (1..=last).collect::<Vec<_>>(),
        "each once, in order"
    );
}
