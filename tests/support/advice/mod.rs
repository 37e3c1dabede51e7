//! Takes the steps that walpost gives, literally, and then those that its commands print. It knows no remedy of its
//! own, and dismisses no warning.

mod prediction;
mod shell;
mod state;
mod step;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use postgres::Client;
use serde_json::Value;

use super::Walpost;
use super::postgres::PASSWORD;
use super::table_oracle::problems;
pub(crate) use prediction::{Meanwhile, Prediction};
pub(crate) use shell::paste;
pub(crate) use state::{State, describe, exit_message, settle, wait_for_disconnect};
pub(crate) use step::{Kind, Step};

/// Advice that needs more steps than this goes in circles.
const MAX_STEPS: usize = 16;

/// The operator of a process with one source connector, which is the only one of its database.
///
/// Its methods take a superuser's session on that database. They replace the process if it has exited, or if a step
/// has changed its file. An error means that the advice leads nowhere.
pub(crate) struct Follower {
    connector_file: PathBuf,
    pending: VecDeque<Step>,
    needs_start: bool,
    is_stopped: bool,
    /// Set if `walpost check` must predict each start.
    meanwhile: Option<Meanwhile>,
    /// Of the latest start, until it is compared or a step outdates it.
    prediction: Option<Prediction>,
    /// The steps so far, in their order.
    pub(crate) taken: Vec<Step>,
    /// How many steps it took to resume delivery. A restart is not counted, and consecutive statements count as one.
    pub(crate) steps_to_resume: usize,
    /// The problems whose steps were taken.
    pub(crate) problems: Vec<String>,
    /// The problems, the steps and their output.
    pub(crate) transcript: String,
}

impl Follower {
    /// Settings go into `connector_file`, which has the shape `{"name": …, "config": {…}}`.
    pub(crate) fn new(connector_file: impl AsRef<Path>) -> Self {
        Self {
            connector_file: connector_file.as_ref().to_owned(),
            pending: VecDeque::new(),
            needs_start: false,
            is_stopped: false,
            meanwhile: None,
            prediction: None,
            taken: Vec::new(),
            steps_to_resume: 0,
            problems: Vec::new(),
            transcript: String::new(),
        }
    }

    /// Compares each of its starts and restarts with a [`Prediction`]. `first` is that of the present process.
    #[must_use]
    pub(crate) fn checking(self, meanwhile: Meanwhile, first: Option<Prediction>) -> Self {
        Self {
            meanwhile: Some(meanwhile),
            prediction: first,
            ..self
        }
    }

    /// Takes steps only until the connector delivers and has caught up. Returns its `/status`.
    pub(crate) fn resume(
        &mut self,
        walpost: &mut Walpost,
        client: &mut Client,
    ) -> Result<Value, String> {
        loop {
            self.take_pending(walpost, client)?;
            if std::mem::take(&mut self.needs_start) {
                stop(walpost, client);
                self.predict(walpost);
                *walpost = walpost.again();
                self.transcript += "started walpost again\n";
            }
            let state = settle(walpost, client, &self.taken)?;
            if let Some(prediction) = self.prediction.take() {
                let has_caught_up = matches!(state, State::Delivering(_));
                prediction.compare(walpost, has_caught_up)?;
                // The comparison has waited for the stop.
                if has_caught_up && prediction.is_stop() {
                    continue;
                }
            }
            match state {
                State::Delivering(status) => {
                    self.is_stopped = false;
                    return Ok(status);
                }
                // A person takes a manual step too if nothing else resumes delivery.
                State::Stopped { message, mut steps } => {
                    steps.retain(Step::is_remedy);
                    if steps.iter().all(|step| step.needs_stream) {
                        return Err(format!("no step resumes delivery after {message}"));
                    }
                    self.is_stopped = true;
                    self.needs_start = !walpost.is_running();
                    self.note_problem(message);
                    self.enqueue(steps);
                }
            }
        }
    }

    /// Resumes delivery, and then takes the steps of each problem once, up to its first manual step. Returns the
    /// `/status` that remains.
    pub(crate) fn follow(
        &mut self,
        walpost: &mut Walpost,
        client: &mut Client,
    ) -> Result<Value, String> {
        let first = self.taken.len();
        loop {
            let status = self.resume(walpost, client)?;
            if let Some(step) = self.pending.pop_front() {
                self.take(step, walpost, client)?;
                continue;
            }
            for problem in problems(&status) {
                let steps = Vec::from_iter(
                    Step::listed_in(problem)
                        .into_iter()
                        .take_while(|step| !step.is_manual && step.is_remedy()),
                );
                let taken = &self.taken[first..];
                if steps.iter().any(|step| !step.is_among(taken)) {
                    self.note_problem(describe(problem));
                    self.enqueue(steps);
                    break;
                }
            }
            if self.pending.is_empty() {
                return Ok(status);
            }
        }
    }

    /// Takes the steps in the `output` of a command that the test has run. Those that need a streaming connector
    /// are left for [`Follower::follow`].
    pub(crate) fn follow_output(
        &mut self,
        output: &str,
        walpost: &mut Walpost,
        client: &mut Client,
    ) -> Result<(), String> {
        self.enqueue(printed_remedies(output));
        self.take_pending(walpost, client)
    }

    fn predict(&mut self, walpost: &Walpost) {
        if let Some(meanwhile) = self.meanwhile {
            self.prediction = Some(Prediction::make(walpost.arguments(), meanwhile));
        }
    }

    fn note_problem(&mut self, message: String) {
        self.transcript += &format!("problem: {message}\n");
        self.problems.push(message);
    }

    /// New steps come before the pending ones, except from the first that must wait for the stream.
    fn enqueue(&mut self, mut steps: Vec<Step>) {
        steps.retain(|step| !step.is_among(self.pending.make_contiguous()));
        let immediate = steps.iter().take_while(|step| !step.needs_stream).count();
        self.pending.extend(steps.split_off(immediate));
        for step in steps.into_iter().rev() {
            self.pending.push_front(step);
        }
    }

    fn take_pending(&mut self, walpost: &mut Walpost, client: &mut Client) -> Result<(), String> {
        while self.pending.front().is_some_and(|step| !step.needs_stream) {
            let step = self.pending.pop_front().unwrap();
            self.take(step, walpost, client)?;
        }
        Ok(())
    }

    fn take(
        &mut self,
        step: Step,
        walpost: &mut Walpost,
        client: &mut Client,
    ) -> Result<(), String> {
        if step.is_temporary {
            return Err(format!("a setting must be changed back: {}", step.text));
        }
        if self.taken.len() == MAX_STEPS {
            let labels = Vec::from_iter(self.taken.iter().map(Step::label));
            return Err(format!("the steps do not end: {}", labels.join(", ")));
        }
        let continues_script =
            step.kind == Kind::Sql && self.taken.last().is_some_and(|last| last.kind == Kind::Sql);
        if self.is_stopped && !step.is_restart() && !continues_script {
            self.steps_to_resume += 1;
        }
        if step.needs_stop() {
            stop(walpost, client);
            self.needs_start = true;
        }
        self.prediction = None;
        if step.is_restart() && !self.needs_start {
            self.predict(walpost);
        }
        self.transcript += &format!("$ {}\n", step.text);
        self.taken.push(step.clone());
        match step.kind {
            Kind::Command => self.run(&step, walpost),
            Kind::Sql => client
                .batch_execute(&step.text)
                .map_err(|error| format!("the step {} has failed: {error:?}", step.text)),
            Kind::Setting => {
                self.set(&step.text);
                Ok(())
            }
        }
    }

    fn run(&mut self, step: &Step, walpost: &mut Walpost) -> Result<(), String> {
        let port = if walpost.is_running() {
            walpost.port()
        } else {
            0
        };
        // A variable stays in the operator's shell, once a step has asked for it.
        let has_password = self
            .taken
            .iter()
            .any(|taken| taken.instruction.contains("PGPASSWORD"));
        let line = if has_password {
            format!("export PGPASSWORD={PASSWORD}; {}", step.text)
        } else {
            step.text.clone()
        };
        let finished = paste(&line, port);
        let output = format!("{}{}", finished.stderr, finished.stdout);
        self.transcript += &output;
        // After a restart, the status or the exit message has the next problem.
        if step.is_restart() && matches!(finished.code, Some(0 | 3 | 5)) {
            return Ok(());
        }
        let printed = printed_remedies(&output);
        // With 3, a comparison reports differences, which the status then has too.
        if printed.is_empty() && !matches!(finished.code, Some(0 | 3)) {
            return Err(format!(
                "the step {} has ended with {:?}, and gives no further step: {}",
                step.label(),
                finished.code,
                finished.unwrapped()
            ));
        }
        self.enqueue(printed);
        Ok(())
    }

    fn set(&mut self, setting: &str) {
        let (property, value) = setting.split_once('=').unwrap();
        let text = std::fs::read(&self.connector_file).unwrap();
        let mut connector: Value = serde_json::from_slice(&text).unwrap();
        connector["config"][property] = value.into();
        std::fs::write(&self.connector_file, connector.to_string()).unwrap();
        self.needs_start = true;
    }
}

fn printed_remedies(output: &str) -> Vec<Step> {
    let mut steps = Step::printed_in(output);
    // The follower starts the process itself, and the tests do their own cleanup.
    steps.retain(|step| {
        step.is_remedy() && !step.is_command("run") && !step.text.contains(" --cleanup ")
    });
    steps
}

fn stop(walpost: &mut Walpost, client: &mut Client) {
    if walpost.is_running() {
        walpost.terminate();
    }
    wait_for_disconnect(client);
}
