//! `walpost verify` beside the writers, and the procedure for a slot that is lost under load.
//!
//! The load has no DDL, since a truncate or an added default makes a topic differ from its table.

use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::Value;

use super::event::Key;
use super::harm::Agreement;
use super::load::{self, NEW_VERSION, Statement, Transaction};
use super::tables::{ACCOUNTS, DOCUMENTS};
use super::{Changes, Setup, Snapshot, files, history, marker, mixed, snapshots};
use crate::act::Act;
use crate::plan::{Fault, Plan, Side};
use crate::recovery::SlotLoss;
use crate::source;
use crate::stage::{Servers, Stage};
use crate::support::checker::{Breach, Findings, Promise};
use crate::support::command::{self, Finished};
use crate::support::wait;

/// Rows that only one writer touches, one at a time, so that some of its changes fall into any gap.
const FIRST_QUIET_ROW: u32 = 600;
const LAST_QUIET_ROW: u32 = 679;

const VERIFY: [&str; 3] = ["verify", "--format", "json"];

pub(crate) struct Repairs<'a> {
    changes: Changes<'a>,
    /// Otherwise every second round loses the slot.
    loses_always: bool,
    plan: Option<Plan>,
    /// The results of `verify` in this round.
    runs: Arc<Mutex<Vec<Finished>>>,
    /// How many runs have compared the tables, and how many deletes the repairs have published.
    comparisons: usize,
    deletes: u64,
    /// The equal keys that the third oracle has checked, summed over the repairs.
    checked_keys: usize,
}

impl<'a> Repairs<'a> {
    pub(crate) fn open(
        servers: &'a Servers,
        (seed, number): (u64, u64),
        promise: Promise,
        loses_always: bool,
        environment: &[(&'a str, &'a str)],
    ) -> Self {
        let mut rng = mixed(seed ^ 0x4E9A, number);
        let store = source::store(seed, number, promise);
        let act = seed.wrapping_add(number);
        let drawn = Setup::draw(&mut rng, act, promise, store, environment);
        let setup = Setup {
            processes: 1,
            snapshot: Some(Snapshot {
                rows_per_table: drawn.method.many_rows(),
                interruption: None,
            }),
            ..drawn
        };
        let mut changes = Changes::with_setup(servers, seed, &mut rng, setup, environment);
        let (worker, connector) = files(servers, &changes.stage, setup, &changes.offset_file);
        let connector = connector.set("snapshot.mode", "when_needed");
        changes.stage.start(1, &worker, &connector, environment);
        wait::until("the initial snapshot is complete", wait::SOON, || {
            snapshots::completed(&changes.stage, &changes.migrated).is_ok()
        });
        Self {
            changes,
            loses_always,
            plan: None,
            runs: Arc::default(),
            comparisons: 0,
            deletes: 0,
            checked_keys: 0,
        }
    }

    fn loses_slot(&self, round: u64) -> bool {
        self.loses_always || round % 2 == 1
    }

    /// Runs `verify` until the writers have finished.
    fn verify_beside(&self, writers: Vec<JoinHandle<()>>) -> JoinHandle<()> {
        let files = self.changes.stage.files();
        let runs = Arc::clone(&self.runs);
        thread::spawn(move || {
            let words = Vec::from_iter(VERIFY.into_iter().chain(files.iter().map(String::as_str)));
            while !writers.iter().all(JoinHandle::is_finished) {
                let finished = command::run(&words);
                runs.lock().unwrap().push(finished);
            }
            writers.into_iter().for_each(|it| it.join().unwrap());
        })
    }

    fn repair(&mut self) -> Finished {
        let stage = &mut self.changes.stage;
        let url = format!("127.0.0.1:{}", stage.walposts[0].port());
        let options = ["--repair", "--max-deletes", "100000", "--url", &url];
        let finished = stage.run(&[&VERIFY[..], &options].concat());
        self.deletes += result(&finished)["repair"]["deletes"].as_u64().unwrap_or(0);
        finished
    }

    fn has_warning(&mut self) -> bool {
        let status = self.changes.stage.walposts[0].get("/status").json();
        !status["connectors"][0]["loss_causes"][0].is_null()
    }

    fn misreported(&mut self, text: String) {
        self.changes.findings.breach(Breach::Misreported, text);
    }

    fn compare_fold(&mut self) -> Agreement<Key> {
        let changes = &mut self.changes;
        changes.finish();
        wait::until("all has arrived", Duration::from_secs(60), || {
            changes.arrived().is_ok()
        });
        self.fold_new_events();
        let rows = self.changes.table_rows();
        self.changes.fold.compare(rows, &mut self.changes.findings)
    }

    fn fold_new_events(&mut self) {
        let changes = &mut self.changes;
        changes.servers.gateways.without_writes(|| ());
        let topics = changes.all_topics();
        let events = changes.new_events(&topics);
        changes.events += events.len() as u64;
        events
            .into_iter()
            .for_each(|event| changes.fold.apply(event));
    }

    /// Compares the fold after a repair, and applies the third oracle.
    fn judge_repair(&mut self, before: &Agreement<Key>) -> Agreement<Key> {
        let after = self.compare_fold();
        self.checked_keys += after.check_since(before, "the database", &mut self.changes.findings);
        after
    }

    /// Repairs under load. The fold is judged first, since it does not depend on what `verify` says.
    fn follow_procedure(&mut self, round: u64) {
        if !self.has_warning() {
            return self.misreported("the status does not warn of the gap".to_owned());
        }
        self.fold_new_events();
        let rows = self.changes.table_rows();
        // The differences that the gap has left are expected.
        let after_gap = self.changes.fold.compare(rows, &mut Findings::default());
        let mut rng = mixed(self.changes.seed ^ 0x4E9B, round);
        let writers = vec![load::writer(&mut rng, 40), load::writer(&mut rng, 40)];
        let writers = self.changes.spawn_writers(writers);
        let under_load = self.repair();
        writers.into_iter().for_each(|it| it.join().unwrap());
        let repaired = self.judge_repair(&after_gap);
        // Changes in flight can leave a key unproven, so a proof needs a quiet moment.
        let last = self.repair();
        self.judge_repair(&repaired);
        if !self.changes.findings.is_empty() {
            return;
        }
        let is_proven = ["verified", "repaired"]
            .iter()
            .any(|it| result(&last)["verdict"] == *it)
            && !self.has_warning();
        if under_load.code != Some(0) || !is_proven {
            self.misreported(format!(
                "the repair has not ended well: {under_load:?}, then {last:?}"
            ));
        }
    }

    fn judge_runs(&mut self, has_faults: bool) {
        let runs = std::mem::take(&mut *self.runs.lock().unwrap());
        for run in runs {
            assert_eq!(
                marker::excerpt(&run.text()),
                None,
                "in the output of verify"
            );
            let tables = result(&run)["tables"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            match run.code {
                Some(0) if tables.iter().all(|it| it["refused"].is_null()) => self.comparisons += 1,
                Some(5) if has_faults => {}
                _ => self.misreported(format!("a false alarm: {run:?}")),
            }
        }
        if self.has_warning() {
            self.misreported("the status warns without a gap".to_owned());
        }
    }
}

fn result(finished: &Finished) -> Value {
    serde_json::from_str(&finished.stdout).unwrap_or_default()
}

/// Deletes and updates the quiet rows, for about two seconds.
fn quiet_writer() -> Vec<Transaction> {
    let changes = (FIRST_QUIET_ROW..=LAST_QUIET_ROW).map(|n| {
        format!(
            "delete from accounts where n = {n}; update documents set {NEW_VERSION} where n = {n};
             select pg_sleep(0.02)"
        )
    });
    let fill = [ACCOUNTS, DOCUMENTS].map(|it| load::upsert(it, FIRST_QUIET_ROW, LAST_QUIET_ROW));
    Vec::from_iter(
        fill.into_iter()
            .chain(changes)
            .map(|sql| vec![Statement::Sql(sql)]),
    )
}

/// Commits that Kafka has long before queries see them.
fn delayed_writer(rng: &mut fastrand::Rng) -> Vec<Transaction> {
    let transaction = |n: u32| {
        let sql = format!("begin; {}", load::upsert(DOCUMENTS, n, n));
        let commit = Statement::DelayedCommit {
            delay: Duration::from_millis(rng.u64(300..1_500)),
            meanwhile: "select".to_owned(),
        };
        vec![Statement::Sql(sql), commit]
    };
    (LAST_QUIET_ROW + 1..LAST_QUIET_ROW + 4)
        .map(transaction)
        .collect()
}

impl Act for Repairs<'_> {
    fn name(&self) -> String {
        format!("repairs of {}", self.changes.name())
    }

    fn side(&self) -> Side {
        self.changes.side()
    }

    fn stage(&mut self) -> &mut Stage {
        &mut self.changes.stage
    }

    fn findings(&mut self) -> &mut Findings {
        &mut self.changes.findings
    }

    /// `verify` shares the connector's relays, and would wait out its timeouts on a silent one.
    fn adapt(&self, plan: &mut Plan) {
        let loses_slot = self.loses_slot(plan.round);
        plan.faults.retain(|(_, fault)| match fault {
            Fault::Kill | Fault::Cut(_) => true,
            Fault::Terminate | Fault::Freeze(_) | Fault::EndSessions => !loses_slot,
            _ => false,
        });
        let mut rng = mixed(self.changes.seed ^ 0x4E9C, plan.round);
        // Most faults would otherwise precede the first comparison.
        for (at, _) in &mut plan.faults {
            *at *= 6;
        }
        if loses_slot {
            let loss = [SlotLoss::Drop, SlotLoss::Drop, SlotLoss::Recreate][rng.usize(..3)];
            let at = Duration::from_millis(rng.u64(200..900));
            plan.faults.push((at, Fault::LoseSlot(loss, None)));
            plan.faults.sort_by_key(|(at, _)| *at);
        }
    }

    fn write(&mut self, plan: &Plan) -> Vec<JoinHandle<()>> {
        self.plan = Some(plan.clone());
        let mut rng = mixed(self.changes.seed ^ 0x10AD, plan.round);
        let mut writers = vec![quiet_writer(), delayed_writer(&mut rng)];
        writers.extend([40, 40].map(|size| load::writer(&mut rng, size)));
        writers[2].extend(marker::transactions(&mut rng, self.changes.setup.hiding));
        let writers = self.changes.spawn_writers(writers);
        if self.loses_slot(plan.round) {
            writers
        } else {
            vec![self.verify_beside(writers)]
        }
    }

    fn look(&mut self, patience: Duration) {
        self.changes.look(patience);
    }

    fn probe(&mut self, when: &str) {
        self.changes.probe(when);
    }

    fn finish(&mut self) {
        self.changes.finish();
    }

    fn arrived(&mut self) -> Result<(), String> {
        self.changes.arrived()
    }

    fn conclude(&mut self) {
        let plan = self.plan.take().unwrap();
        if self.loses_slot(plan.round) {
            self.follow_procedure(plan.round);
        } else {
            self.compare_fold();
            self.judge_runs(!plan.faults.is_empty());
        }
        self.changes.stage.ask_surely(history::TAKE);
    }

    fn sums(&self) -> (u64, u64) {
        self.changes.sums()
    }

    fn close(self: Box<Self>) {
        println!(
            "torture: {} comparisons beside the writers; repairs have published {} deletes; \
             {} equal keys checked for harm",
            self.comparisons, self.deletes, self.checked_keys
        );
        Box::new(self.changes).close();
    }
}
