//! How a message with steps appears on a terminal and in a pipe, and that its steps work with odd names.

use std::fs;
use std::path::PathBuf;

use crate::support::command::{binary, run};
use crate::support::plain::plain;
use crate::support::terminal::Terminal;
use crate::support::{Scene, Walpost, cleanup, wait};

const COLUMNS: u16 = 60;
const TABLE: &str = r#""Out'box; $(touch injected) ""x""""#;
const FILE: &str = "it's $(touch injected) `a` file.json";
const RED: &str = "\x1b[1;31m";

/// A stopped connector that has lost its slot, and whose file, table and slot have odd names.
struct LostSlot {
    scene: Scene,
    folder: PathBuf,
}

impl LostSlot {
    fn new() -> Self {
        let mut scene = Scene::new("layout");
        let slot = format!("0_select_{}", scene.name);
        scene.sql(&format!(
            "alter table outbox add created_at timestamptz not null default now();
             alter table outbox rename to {TABLE}"
        ));
        let connector = scene
            .connector()
            .stopping_at_gaps()
            .set("slot.name", &slot)
            .set("table.include.list", "public.Out.*");
        let folder = cleanup::folder("layout");
        scene.worker().write(&folder);
        fs::write(folder.join(FILE), connector.json()).unwrap();
        let mut lost = Self { scene, folder };

        let mut walpost = Walpost::start_files(lost.files(), &[]);
        walpost.wait_streaming();
        lost.insert("before");
        lost.scene.tail("order").at_least(1);
        walpost.stop();
        let drop = format!("select pg_drop_replication_slot('{slot}')");
        wait::until("the slot is dropped", wait::SOON, || {
            lost.scene.client().batch_execute(&drop).is_ok()
        });
        lost.insert("in the gap");
        lost
    }

    fn files(&self) -> Vec<String> {
        let path = |name| self.folder.join(name).display().to_string();
        vec!["-w".to_owned(), path("worker.properties"), path(FILE)]
    }

    fn insert(&mut self, key: &str) {
        self.scene.sql(&format!(
            "insert into {TABLE} (aggregatetype, aggregateid, payload) values ('order', '{key}', '1')"
        ));
    }

    /// What `walpost run` shows on a narrow terminal, until it stops at the gap.
    fn run_on_terminal(&self, environment: &[(&str, &str)]) -> String {
        let arguments = ["run", "-w", "worker.properties", FILE];
        let mut terminal = Terminal::start_with(&self.folder, &arguments, COLUMNS, environment);
        assert_eq!(terminal.wait().code(), Some(3), "{}", terminal.screen());
        wait::value("the error is shown", wait::SOON, || {
            Some(terminal.screen()).filter(|screen| screen.contains("\n  See docs/"))
        })
    }
}

fn is_command(line: &str) -> bool {
    line.trim_start().starts_with(binary().to_str().unwrap())
}

#[test]
fn a_gap_is_laid_out_for_its_reader_and_the_pasted_step_closes_it() {
    let lost = LostSlot::new();

    let files = lost.files();
    let mut arguments = vec!["check"];
    arguments.extend(files.iter().map(String::as_str));
    let piped = run(&arguments).expect(3).text();
    assert!(!piped.contains('\x1b'), "{piped}");
    assert!(piped.lines().any(is_command), "{piped}");
    let is_step = |line: &str| is_command(line) || line.ends_with(';');
    for line in piped.lines().filter(|line| !is_step(line)) {
        assert!(line.chars().count() <= 200, "{line}");
    }

    let coloured = lost.run_on_terminal(&[]);
    assert!(coloured.contains(&format!("{RED}error[")), "{coloured}");

    let screen = lost.run_on_terminal(&[("NO_COLOR", "1")]);
    assert!(!screen.contains('\x1b'), "{screen}");
    let lines = screen.lines().map(str::trim_end);
    let lines = lines.skip_while(|line| !line.starts_with("error["));
    let (commands, prose): (Vec<&str>, Vec<&str>) = lines
        .take_while(|line| !line.starts_with("  See docs/"))
        .partition(|line| is_command(line));
    assert!(prose.len() > 2, "{screen}");
    for line in prose {
        assert!(line.chars().count() <= COLUMNS.into(), "{screen}");
    }
    assert_eq!(commands.len(), 1, "{screen}");

    let pasted = plain("bash")
        .args(["-c", commands[0]])
        .current_dir(&lost.folder)
        .output()
        .unwrap();
    assert!(pasted.status.success(), "{pasted:?}");
    assert!(!lost.folder.join("injected").exists());
    lost.scene.tail("order").at_least(2);
}
