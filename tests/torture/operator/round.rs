//! Carries out the operations of a plan, follows walpost's advice, and judges the result.

use std::path::PathBuf;

use fastrand::Rng;
use serde_json::Value;

use super::deleted_events::Trace;
use super::deployment::Deployment;
use super::growth::{self, Growth};
use super::journal::Journal;
use super::oracle::Oracle;
use super::plan::{Operation, Phase, Plan, Run};
use super::process::{AUTOMATIC_RECOVERY, Process};
use super::self_healing::SelfHealing;
use super::tables::{Load, Tables, Writer};
use crate::support::Kafka;
use crate::support::advice::{self, Follower, Meanwhile, Prediction, State};
use crate::support::command::Finished;
use crate::support::sentinel::Sentinel;
use crate::support::table_oracle::problems;

const MAX_STEPS_TO_RESUME: usize = 3;

struct Round<'a> {
    plan: &'a Plan,
    journal: &'a mut Journal,
    random: Rng,
    load: Load,
    writers: Vec<Writer>,
    deployment: Deployment<'a>,
    /// The latest process, which may have ended.
    process: Process,
    /// Of its start, until that is compared.
    prediction: Option<Prediction>,
    /// The dump or the disk snapshot that a later operation restores.
    backup: Option<PathBuf>,
    oracle: Oracle,
    self_healing: SelfHealing,
    /// As [`Plan::grows_from`], until the topic has grown.
    grows_from: Option<usize>,
    has_deleted_delivered_rows: bool,
    /// A restored disk has left the WAL behind the offset, and writes can remove that evidence.
    has_short_wal: bool,
}

/// Panics if the round fails.
pub(super) fn play(kafka: &Kafka, plan: &Plan, journal: &mut Journal) {
    let mut deployment = Deployment::new(kafka, plan);
    journal.count(&format!("file: {}", plan.setup()));
    let mut random = Rng::with_seed(plan.seed);
    let load = Load::new(plan, &deployment.name, &mut deployment.client);
    let backup = take_backup(&mut deployment, None, &mut random);
    let meanwhile = if plan.writers == 0 {
        Meanwhile::Nothing
    } else {
        Meanwhile::Writes
    };
    let prediction = deployment.predict(meanwhile);
    let mut writers = Vec::new();
    for _ in 0..plan.writers {
        writers.push(load.start_writer(deployment.connect(), random.fork()));
    }
    let holds_snapshot = matches!(plan.runs[0].until, Phase::Snapshot(_));
    let mut round = Round {
        plan,
        journal,
        random,
        load,
        writers,
        process: Process::start(&deployment, holds_snapshot),
        prediction: Some(prediction),
        deployment,
        backup,
        oracle: Oracle::default(),
        self_healing: SelfHealing::new(plan),
        grows_from: plan.grows_from,
        has_deleted_delivered_rows: false,
        has_short_wal: false,
    };
    for (index, run) in plan.runs.iter().enumerate() {
        if index > 0 && run.until != Phase::Stopped {
            round.start(run.until);
        }
        round.run(index, run);
    }
    round.start(Phase::Judged);
    round.judge(plan.runs.len());
    round.process.stop(true);
    round.deployment.wipe_kafka();
}

/// Takes the backup that is due during `run`, if there is one.
fn take_backup(
    deployment: &mut Deployment<'_>,
    run: Option<usize>,
    random: &mut Rng,
) -> Option<PathBuf> {
    if let Operation::RestoreDump { .. } = deployment.plan.restore_to(run)? {
        return Some(deployment.dump());
    }
    // Without a checkpoint, the slot on disk may be older than the one in memory.
    if random.bool() {
        deployment.client.batch_execute("checkpoint").unwrap();
    }
    Some(deployment.take_disk_snapshot())
}

impl Round<'_> {
    fn start_writers(&mut self) {
        while self.writers.len() < self.plan.writers.into() {
            let client = self.deployment.connect();
            self.writers
                .push(self.load.start_writer(client, self.random.fork()));
        }
    }

    fn stop_writers(&mut self) {
        self.writers.drain(..).for_each(Writer::stop);
    }

    fn write(&mut self) {
        self.load
            .commit_some(&mut self.deployment.client, &mut self.random);
    }

    /// `None` if nothing can be said of a start from a check before it.
    fn meanwhile(&self) -> Option<Meanwhile> {
        if self.writers.is_empty() {
            Some(Meanwhile::Nothing)
        } else if self.has_short_wal {
            None
        } else {
            Some(Meanwhile::Writes)
        }
    }

    /// Half of the starts have no writers, so that `check` must predict any stop.
    fn start(&mut self, until: Phase) {
        if self.random.bool() {
            self.stop_writers();
        } else if until == Phase::Judged {
            self.start_writers();
        }
        self.prediction = self
            .meanwhile()
            .map(|meanwhile| self.deployment.predict(meanwhile));
        let holds_snapshot = matches!(until, Phase::Snapshot(_));
        self.process = Process::start(&self.deployment, holds_snapshot);
        let log = self.process.walpost.log_file().file_name().unwrap();
        self.journal
            .note(&format!("started walpost with {}", log.display()));
    }

    /// With `may_wait`, it lets the start catch up if that can prove the check wrong.
    fn compare_with_check(&mut self, may_wait: bool) {
        let Some(prediction) = self.prediction.take() else {
            return;
        };
        let mut has_caught_up = false;
        if may_wait && (self.writers.is_empty() || prediction.is_stop()) {
            self.process.advance(0);
            has_caught_up = self.await_delivery();
        }
        if prediction.is_stop() {
            self.journal.count("check: it has failed before a start");
        }
        if let Err(failure) = prediction.compare(&mut self.process.walpost, has_caught_up) {
            panic!("{failure}");
        }
    }

    fn stop(&mut self, is_killed: bool) {
        self.process.stop(is_killed);
        advice::wait_for_disconnect(&mut self.deployment.client);
    }

    fn run(&mut self, index: usize, run: &Run) {
        match run.until {
            Phase::Stopped => {}
            Phase::Starting => self
                .process
                .wait_until("the slot is in use", |_| self.deployment.is_slot_active()),
            Phase::Snapshot(reads) => self.process.advance(reads),
            Phase::Streaming => self.process.advance(0),
            Phase::Judged => self.judge(index),
        }
        self.compare_with_check(run.until == Phase::Streaming);
        self.start_writers();
        if let Some(backup) = take_backup(&mut self.deployment, Some(index), &mut self.random) {
            self.journal.note("took the backup");
            self.backup = Some(backup);
        }
        self.write();
        if run.until != Phase::Stopped {
            self.finish_phase();
            self.grow_if_due(index);
        }
        // A kill then leaves unacknowledged records on both sides of the growth.
        if run.is_live || !run.is_killed {
            growth::end_stall(&self.deployment);
        }
        if run.is_live {
            self.operate(index, run.operation);
            if self.random.bool() {
                self.await_delivery();
            }
            self.stop(run.is_killed);
        } else {
            self.stop(run.is_killed);
            growth::end_stall(&self.deployment);
            self.operate(index, run.operation);
        }
    }

    /// The caller must end the stall of the old partitions.
    fn grow_if_due(&mut self, run: usize) {
        if self.grows_from.is_none_or(|first| run < first) || !self.process.is_streaming() {
            return;
        }
        let topic = self.deployment.event_topics().remove(0);
        if !self.deployment.kafka.topics().contains_key(&topic) {
            return;
        }
        self.grows_from = None;
        self.journal.count("operation: a growth of the topic");
        let earlier_events = self.load.lock_order().len();
        let growth = Growth::begin(&mut self.deployment, &topic, |client| {
            self.load.commit_to_each_key(client, &mut self.random);
        });
        self.oracle.note_growth(growth, earlier_events);
    }

    fn finish_phase(&mut self) {
        // Only a stored offset can show that a restore has removed published commits.
        let awaits_restore = self.backup.is_some();
        if awaits_restore {
            self.process.advance(0);
        }
        let awaits_delivery = self.random.bool() || awaits_restore;
        if self.process.is_held() {
            self.journal.note("a snapshot is interrupted");
        } else if awaits_delivery {
            self.await_delivery();
        }
        if self.process.is_streaming() {
            self.oracle.note_stream(&self.load);
        }
        self.check_alarms();
    }

    /// Returns whether the connector has caught up, and has not stopped.
    fn await_delivery(&mut self) -> bool {
        if !self.process.is_streaming() {
            return false;
        }
        self.process.walpost.check_catalog();
        let client = &mut self.deployment.client;
        let sentinel = Sentinel::place(client);
        self.process.wait_until("the slot advances", |process| {
            process.is_held() || sentinel.is_passed(client) == Some(true)
        });
        sentinel.is_passed(client) == Some(true) && !self.process.is_stopped()
    }

    fn operate(&mut self, index: usize, operation: Operation) {
        self.journal
            .count(&format!("operation: {}", operation.name()));
        self.self_healing.note_operation(operation);
        let new_name = format!("{}.v{}", self.deployment.name, index + 2);
        match operation {
            Operation::Kill => {}
            Operation::Rename => self.deployment.rename_connector(&new_name),
            Operation::NewPrefix => self.deployment.set("topic.prefix", &new_name),
            Operation::NewHost => self.deployment.change_host(),
            Operation::Redeploy => {
                self.deployment.rename_connector(&new_name);
                self.deployment.change_host();
                self.deployment.set("snapshot.existing.slot", "stream");
            }
            Operation::Reset => {
                let finished = self.deployment.reset_offsets();
                self.follow_output(&finished);
            }
            Operation::SkipForward => {
                self.write();
                self.maybe_clean_up();
                let finished = self.deployment.set_offset_to_wal_end();
                if finished.code == Some(0) {
                    self.oracle.deleted_events.note_offset_set();
                    if self.plan.is_hasty {
                        self.oracle.note_skipped_events();
                    }
                }
                self.follow_output(&finished);
            }
            Operation::WipeKafka => {
                let marked = self.deployment.marked_ids();
                self.oracle.sent_before_wipe.extend(marked);
                self.deployment.wipe_kafka();
            }
            Operation::Poison => self.load.commit_poison(&mut self.deployment.client),
            Operation::SkipEvent => {
                self.deployment.set("errors.tolerance", "all");
                self.load.commit_poison(&mut self.deployment.client);
            }
            Operation::ExpireRecords => {
                let records = self.deployment.expire_records(&mut self.random);
                self.journal
                    .note(&format!("{} records have expired", records.len()));
                self.oracle.expired.extend(records);
            }
            Operation::Crash => {
                self.stop_writers();
                self.deployment.crash();
            }
            Operation::Unpublish => self.unpublish(),
            Operation::DropSlot | Operation::RecreateSlot => self.lose_slot(operation),
            Operation::RestoreDisk { passes_offset, .. } => self.restore_disk(passes_offset),
            Operation::RestoreDump { .. } => {
                self.stop_writers();
                self.deployment.restore_dump(&self.backup.take().unwrap());
            }
            Operation::DropSchema => {
                self.has_deleted_delivered_rows = true;
                self.stop_writers();
                self.deployment.recreate_schema();
            }
            Operation::RenameDatabase => {
                self.stop_writers();
                self.deployment.rename_database();
            }
            Operation::Move => {
                self.stop_writers();
                self.deployment.move_to_new_cluster();
            }
        }
        let has_slot = self.deployment.slot().is_some();
        self.oracle.note_operation(operation, has_slot);
        if self.random.bool() {
            self.write();
        }
    }

    fn unpublish(&mut self) {
        let table = self.plan.tables.first();
        let Some(publication) = self.deployment.unpublish(table) else {
            return;
        };
        self.write();
        if self.random.bool()
            && let Some(id) = self.load.commit_and_delete(&mut self.deployment.client)
        {
            self.journal.note("wrote and deleted an event");
            self.oracle.deleted_events.add(id, Trace::Statistics);
        }
        if self.random.bool() {
            self.await_delivery();
        }
        self.deployment.publish(&publication, table);
        self.oracle.note_skipped_events();
    }

    fn lose_slot(&mut self, operation: Operation) {
        let Some(slot) = self.deployment.slot() else {
            return;
        };
        self.deployment.drop_slot(&slot);
        self.write();
        self.maybe_clean_up();
        if operation == Operation::RecreateSlot {
            self.deployment.create_slot(&slot);
        }
    }

    /// Lets a cleanup delete an event that the slot will not deliver.
    fn maybe_clean_up(&mut self) {
        if self.random.bool()
            && !self.plan.loses_only_its_slot
            && self.oracle.deleted_events.are_owed()
            && let Some(id) = self.load.commit_and_clean_up(&mut self.deployment.client)
        {
            self.journal.count("operation: a cleanup in the gap");
            self.oracle.deleted_events.add(id, Trace::Cleanup);
            self.self_healing.note_deleted_rows();
            self.has_deleted_delivered_rows = true;
        }
    }

    fn restore_disk(&mut self, passes_offset: bool) {
        self.stop_writers();
        let lost_wal_end = self.deployment.wal_end();
        self.deployment.restore_disk(&self.backup.take().unwrap());
        self.has_short_wal = !passes_offset;
        if passes_offset {
            self.write();
            self.deployment.write_wal_past(lost_wal_end);
            self.start_writers();
        }
    }

    /// Takes the steps that an operation's command has printed. A later status must repeat those that need the stream.
    fn follow_output(&mut self, finished: &Finished) {
        self.journal.note(&finished.text());
        if self.plan.is_hasty {
            return;
        }
        let mut follower = Follower::new(&self.deployment.connector_file);
        let result = follower.follow_output(
            &finished.text(),
            &mut self.process.walpost,
            &mut self.deployment.client,
        );
        self.record(&follower, result);
    }

    fn follow_advice(&mut self) {
        self.await_self_healing();
        let mut follower = Follower::new(&self.deployment.connector_file);
        if let Some(meanwhile) = self.meanwhile() {
            follower = follower.checking(meanwhile, None);
        }
        let walpost = &mut self.process.walpost;
        let result = if self.plan.is_hasty {
            follower.resume(walpost, &mut self.deployment.client)
        } else {
            follower.follow(walpost, &mut self.deployment.client)
        };
        self.record(&follower, result.map(drop));
        for problem in &follower.problems {
            self.oracle.expect_cause(problem);
        }
        // Without the last delivered row, `offsets set` accepts the gap before the usual steps of a recovery.
        assert!(
            follower.steps_to_resume
                <= MAX_STEPS_TO_RESUME + usize::from(self.has_deleted_delivered_rows),
            "delivery has resumed only after {} steps",
            follower.steps_to_resume
        );
        self.check_alarms();
    }

    /// Sees what the connector achieves before the first step.
    fn await_self_healing(&mut self) {
        if self.self_healing.is_owed() {
            advice::settle(&mut self.process.walpost, &mut self.deployment.client, &[]).unwrap();
            self.check_alarms();
        }
    }

    fn record(&mut self, follower: &Follower, result: Result<(), String>) {
        if !follower.transcript.is_empty() {
            self.journal.note(&follower.transcript);
        }
        for step in &follower.taken {
            self.journal.count(&format!("step: {}", step.label()));
            self.oracle.note_step(step);
        }
        if let Err(failure) = result {
            panic!("{failure}");
        }
    }

    fn check_alarms(&mut self) {
        for alarm in self.process.alarms() {
            self.journal.note(&alarm);
            self.oracle.expect_cause(&alarm);
            if !alarm.starts_with(AUTOMATIC_RECOVERY) {
                if self.self_healing.is_owed() {
                    self.journal.count("result: a lost slot needs an operator");
                }
                self.self_healing
                    .expect_reason(&mut self.deployment, &alarm);
            } else if self.self_healing.is_owed() {
                self.journal.count("result: a recovery without an operator");
            }
        }
    }

    /// Follows the advice beside the writers, and again without them. Then judges a new process.
    fn judge(&mut self, run: usize) {
        self.compare_with_check(true);
        self.start_writers();
        self.follow_advice();
        self.grow_if_due(run);
        growth::end_stall(&self.deployment);
        self.stop_writers();
        self.write();
        if self.plan.updates_events {
            let marking = if self.plan.is_marked {
                "with"
            } else {
                "without"
            };
            self.journal.count(&format!(
                "writers: updates beyond the buffer, {marking} marking"
            ));
            self.load
                .commit_small_and_large(&mut self.deployment.client, &mut self.random);
        }
        self.follow_advice();
        let status = self.restart();
        self.check_alarms();
        if self.plan.tables == Tables::Outbox
            && self.oracle.judge_order(&self.deployment, &self.load)
        {
            self.journal.count("result: the order of keys was compared");
        }
        let kafka = if let Some(report) = self.oracle.judge(&mut self.deployment, &status) {
            println!("Kafka differs in {}\n  {report}", self.plan);
            self.journal.note(&report);
            "Kafka differs"
        } else {
            "Kafka matches"
        };
        if problems(&status).is_empty() {
            self.journal.count("result: all is well");
        }
        let operator = if self.plan.is_hasty {
            "a hasty operator"
        } else {
            "all steps"
        };
        for problem in problems(&status) {
            let code = problem["code"].as_str().unwrap();
            self.journal
                .count(&format!("result: {code} after {operator}, and {kafka}"));
        }
    }

    /// Returns the status of the new process, which must deliver without a further step.
    fn restart(&mut self) -> Value {
        let is_killed = self.random.bool();
        self.stop(is_killed);
        self.start(Phase::Streaming);
        match advice::settle(&mut self.process.walpost, &mut self.deployment.client, &[]) {
            Ok(State::Delivering(status)) => {
                let prediction = self.prediction.take().expect("the writers have stopped");
                prediction.compare(&mut self.process.walpost, true).unwrap();
                status
            }
            Ok(State::Stopped { message, .. }) | Err(message) => {
                panic!("delivery does not resume after a restart: {message}")
            }
        }
    }
}
