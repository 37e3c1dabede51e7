//! A walpost that runs, watched from outside.
//!
//! Every process is held to what a careful operator would ask: no warning or error that the test
//! did not announce or that lacks a code, and never one of the planted secrets in anything it says.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::codes;
use super::command::{no_secret, through};
use super::connector::{Connector, Worker, write_files};
use super::http::{self, Answer, Metrics};
use crate::support::cleanup::{self, Service, Signal};
use crate::support::plain::plain;
use crate::support::{logs, random, usage, wait};

/// A running `walpost run`. Its log goes to a file, so that it may outlive its starter.
#[derive(Debug)]
pub(crate) struct Walpost {
    service: Service,
    log: PathBuf,
    started: Instant,
    allowed: Vec<String>,
    allowed_codes: Vec<&'static str>,
    files: Vec<String>,
    environment: Vec<(String, String)>,
    surroundings: Vec<String>,
    /// Whether its disk has been full, so that any line may be missing from the log.
    has_lossy_log: AtomicBool,
}

thread_local! {
    /// The processes that this test has started and not yet dropped.
    static STARTED: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
}

/// Whether a walpost that this test's thread has started is still running.
pub(super) fn any_running() -> bool {
    STARTED.with_borrow(|pids| pids.iter().copied().any(usage::is_running))
}

/// Lets a process outlive a write beyond its file size limit, as it would a full disk.
const SURVIVES_FULL_DISK: [&str; 2] = ["env", "--ignore-signal=XFSZ"];

impl Walpost {
    /// Starts `walpost run` with these files.
    pub(crate) fn start(worker: &Worker, connectors: &[&Connector]) -> Self {
        Self::start_files(write_files(worker, connectors), &[])
    }

    /// Starts `walpost run FILES`, with environment variables.
    pub(crate) fn start_files(files: Vec<String>, environment: &[(&str, &str)]) -> Self {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self::launch(files, environment.iter().map(own).collect(), Vec::new())
    }

    /// As [`Walpost::start`], by way of a command that changes what the process sees of the machine
    /// (see [`super::surroundings`]).
    pub(crate) fn start_in(
        surroundings: Vec<String>,
        worker: &Worker,
        connectors: &[&Connector],
    ) -> Self {
        Self::launch(write_files(worker, connectors), Vec::new(), surroundings)
    }

    /// As [`Walpost::start`], with another `binary` than the one under test. It cannot be started [`Walpost::again`].
    pub(crate) fn start_binary(binary: &Path, worker: &Worker, connectors: &[&Connector]) -> Self {
        let mut command = plain(binary);
        command.args(["run", "--log-format", "json"]);
        command.args(write_files(worker, connectors));
        Self::watch(command)
    }

    /// Starts once more with the files of a former process.
    pub(crate) fn again(&self) -> Self {
        self.again_with(self.files.clone())
    }

    /// As [`Walpost::again`], with other files.
    pub(crate) fn again_with(&self, files: Vec<String>) -> Self {
        let mut next = Self::launch(files, self.environment.clone(), self.surroundings.clone());
        next.allowed.clone_from(&self.allowed);
        next.allowed_codes.clone_from(&self.allowed_codes);
        next
    }

    fn launch(
        files: Vec<String>,
        environment: Vec<(String, String)>,
        surroundings: Vec<String>,
    ) -> Self {
        let mut arguments: Vec<String> =
            ["run", "--log-format", "json"].map(str::to_owned).to_vec();
        arguments.extend(files.iter().cloned());
        let mut way = surroundings.clone();
        way.extend(SURVIVES_FULL_DISK.map(str::to_owned));
        let mut command = through(&way, &arguments);
        command.envs(environment.iter().cloned());
        let mut started = Self::watch(command);
        started.files = files;
        started.environment = environment;
        started.surroundings = surroundings;
        started
    }

    /// Starts a command that becomes a walpost with `--log-format json`.
    pub(crate) fn watch(mut command: Command) -> Self {
        let log = cleanup::run_folder().join(random::name("log"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(logs::open(&log));
        let started = Instant::now();
        let service = Service::start(&mut command, "KILL");
        STARTED.with_borrow_mut(|pids| pids.push(service.pid()));
        Self {
            service,
            log,
            started,
            allowed: Vec::new(),
            allowed_codes: Vec::new(),
            files: Vec::new(),
            environment: Vec::new(),
            surroundings: Vec::new(),
            has_lossy_log: AtomicBool::new(false),
        }
    }

    /// The arguments of `walpost run` that the test has given.
    pub(crate) fn arguments(&self) -> &[String] {
        &self.files
    }

    pub(crate) fn pid(&self) -> u32 {
        self.service.pid()
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    /// Announces warnings and errors with these codes, such as [`codes::KAFKA_OUTAGE`].
    #[must_use]
    #[track_caller]
    pub(crate) fn allowing_codes(mut self, allowed: &[&'static str]) -> Self {
        self.allow_codes(allowed);
        self
    }

    /// As [`Walpost::allowing_codes`].
    #[track_caller]
    pub(crate) fn allow_codes(&mut self, allowed: &[&'static str]) {
        for code in allowed {
            codes::assert_known(code);
        }
        self.allowed_codes.extend_from_slice(allowed);
    }

    /// Announces warnings and errors that contain `text`.
    #[must_use]
    pub(crate) fn allowing(mut self, text: &str) -> Self {
        self.allow(text);
        self
    }

    /// As [`Walpost::allowing`].
    pub(crate) fn allow(&mut self, text: &str) {
        assert!(!text.is_empty(), "use allow_any_warning");
        self.allowed.push(text.to_lowercase());
    }

    /// Turns off the rule that an unexpected warning or error fails the test. This is for faults whose
    /// codes cannot be listed; otherwise use [`Walpost::allowing_codes`].
    #[must_use]
    pub(crate) fn allowing_any_warning(mut self) -> Self {
        self.allow_any_warning();
        self
    }

    /// As [`Walpost::allowing_any_warning`].
    pub(crate) fn allow_any_warning(&mut self) {
        self.allowed.push(String::new());
    }

    /// Everything logged so far.
    pub(crate) fn log(&self) -> String {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The file the log goes to.
    pub(crate) fn log_file(&self) -> &Path {
        &self.log
    }

    /// Lines of level `WARN` or `ERROR`.
    pub(crate) fn complaints(&self) -> Vec<String> {
        let log = self.log();
        let complaints = log.lines().filter(|line| complains(line));
        complaints.map(str::to_owned).collect()
    }

    /// Waits for a log line that contains `text`, in any case of letters.
    #[track_caller]
    pub(crate) fn wait_log(&mut self, text: &str) -> String {
        let wanted = text.to_lowercase();
        let began = Instant::now();
        loop {
            let ended = self.service.ended().is_some();
            // Only whole lines: the last one may still be written.
            let log = self.log();
            let whole = log.rfind('\n').map_or("", |end| &log[..end]);
            let mut lines = whole.lines();
            if let Some(line) = lines.find(|line| line.to_lowercase().contains(&wanted)) {
                return line.to_owned();
            }
            assert!(!ended, "walpost ended, no line {text:?}:\n{log}");
            assert!(began.elapsed() < wait::SOON, "no log line {text:?}:\n{log}");
            wait::pause(began);
        }
    }

    /// Waits for a warning or an error that contains all of `texts`, also of a process that ended.
    #[track_caller]
    pub(crate) fn wait_complaint(&mut self, texts: &[&str]) -> String {
        self.wait_matching(texts, |line, text| line.contains(text))
    }

    /// Waits for a warning or an error with this code, also of a process that ended. It does not allow it.
    #[track_caller]
    pub(crate) fn wait_code(&mut self, code: &str) -> String {
        codes::assert_known(code);
        self.wait_matching(&[code], codes::matches)
    }

    #[track_caller]
    fn wait_matching(&mut self, texts: &[&str], matches: fn(&str, &str) -> bool) -> String {
        let began = Instant::now();
        loop {
            let ended = self.service.ended().is_some();
            let complaints = self.complaints();
            let holds = |line: &&String| texts.iter().all(|text| matches(line, text));
            if let Some(line) = complaints.iter().find(holds) {
                return line.clone();
            }
            assert!(
                !ended && began.elapsed() < wait::SOON,
                "no complaint with {texts:?}:\n{}",
                self.log()
            );
            wait::pause(began);
        }
    }

    /// The port that `listeners` with port 0 was given, from the log if that is complete.
    pub(crate) fn port(&mut self) -> u16 {
        if self.has_lossy_log.load(Ordering::Relaxed) {
            return wait::value("a port", wait::SOON, || usage::listening_port(self.pid()));
        }
        let line = self.wait_log("listening");
        let parsed: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
        let address = parsed["address"].as_str().unwrap_or_default();
        let port = address.rsplit_once(':').map(|(_, port)| port.parse());
        port.and_then(Result::ok)
            .unwrap_or_else(|| panic!("no port in {line}"))
    }

    /// GET `path` on its HTTP port.
    pub(crate) fn get(&mut self, path: &str) -> Answer {
        let port = self.port();
        let answer = wait::value("HTTP answers", wait::SOON, || http::get(port, path));
        no_secret(&answer.body);
        answer
    }

    pub(crate) fn metrics(&mut self) -> Metrics {
        let port = self.port();
        let metrics = wait::value("metrics", wait::SOON, || Metrics::scrape(port));
        no_secret(metrics.text());
        metrics
    }

    /// Waits until `/health/ready` answers 200.
    #[track_caller]
    pub(crate) fn wait_ready(&mut self) {
        self.wait_readiness(200);
    }

    /// Waits until the first connector streams: ready, and past any snapshot.
    #[track_caller]
    pub(crate) fn wait_streaming(&mut self) {
        self.wait_ready();
        wait::until("the connector streams", Duration::from_secs(60), || {
            self.get("/status").json()["connectors"][0]["state"] == "streaming"
        });
    }

    /// Waits until `/health/ready` answers `status`.
    #[track_caller]
    pub(crate) fn wait_readiness(&mut self, status: u16) {
        let port = self.port();
        let began = Instant::now();
        loop {
            let answer = http::get(port, "/health/ready");
            if answer
                .as_ref()
                .is_some_and(|answer| answer.status == status)
            {
                return;
            }
            if let Some(ended) = self.service.ended() {
                panic!("walpost ended ({ended}):\n{}", self.log());
            }
            assert!(
                began.elapsed() < wait::SOON,
                "readiness is not {status} but {answer:?}:\n{}",
                self.log()
            );
            wait::pause(began);
        }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.service.signal(signal);
        // SIGSTOP reaches one thread, and the others continue until the kernel has scheduled that one.
        if signal == Signal::STOP {
            wait::until("all threads have stopped", wait::SOON, || {
                !self.has_active_thread()
            });
        }
    }

    fn has_active_thread(&self) -> bool {
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.pid())) else {
            return false;
        };
        threads.flatten().any(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(") ")
                .is_some_and(|(_, state)| state.starts_with(['R', 'S', 'D']))
        })
    }

    /// Makes a debug build check the catalog now instead of within 10 s. It does not wait for the check.
    pub(crate) fn check_catalog(&self) {
        self.signal(Signal::WINCH);
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.service.ended().is_none()
    }

    /// SIGTERM; returns the exit code and how long it took.
    #[track_caller]
    pub(crate) fn terminate(&mut self) -> (Option<i32>, Duration) {
        // One that has just been started would end by the signal itself.
        let began = Instant::now();
        while self.is_running()
            && !self.treats("SigCgt", Signal::TERM)
            && began.elapsed() < wait::SOON
        {
            thread::sleep(wait::POLL);
        }
        let asked = Instant::now();
        self.signal(Signal::TERM);
        let status = self.wait_exit(wait::SOON);
        (status.code(), asked.elapsed())
    }

    /// SIGTERM, and the process must end well.
    #[track_caller]
    pub(crate) fn stop(&mut self) {
        let (code, _) = self.terminate();
        assert_eq!(code, Some(0), "a clean stop:\n{}", self.log());
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.service.kill();
    }

    /// Waits for the process to end by itself.
    #[track_caller]
    pub(crate) fn wait_exit(&mut self, limit: Duration) -> ExitStatus {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(status) = self.service.ended() {
                return status;
            }
            assert!(
                Instant::now() < deadline,
                "walpost still runs after {limit:?}:\n{}",
                self.log()
            );
            thread::sleep(wait::POLL);
        }
    }

    /// Waits for an end with `code`, and announces the complaints that explain it.
    #[track_caller]
    pub(crate) fn expect_exit(&mut self, code: i32, texts: &[&str]) {
        let status = self.wait_exit(Duration::from_secs(60));
        let log = self.log();
        assert_eq!(status.code(), Some(code), "{log}");
        let complaints = self.complaints().join("\n").to_lowercase();
        for text in texts {
            assert!(
                complaints.contains(&text.to_lowercase()),
                "{text:?} is not said:\n{log}"
            );
        }
        self.allow_any_warning();
    }

    /// Lets the process run on when this value, and the run, end.
    pub(crate) fn leave_running(self) {
        std::mem::forget(self);
    }

    /// Makes every write of the process to a file fail, or takes that back.
    pub(crate) fn fill_disk(&self, full: bool) {
        use rustix::process::{Pid, Resource, Rlimit, prlimit};
        self.has_lossy_log.fetch_or(full, Ordering::Relaxed);
        let limit = Rlimit {
            current: full.then_some(0),
            maximum: None,
        };
        // What comes before walpost in the same process is not made to outlive it.
        let began = Instant::now();
        while full
            && !self.treats("SigIgn", Signal::XFSZ)
            && began.elapsed() < Duration::from_secs(1)
        {
            std::thread::sleep(wait::POLL);
        }
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        // The process may have ended meanwhile.
        let _ = prlimit(pid, Resource::Fsize, limit);
    }

    /// Whether `signal` is among those that the kernel lists as caught (`SigCgt`) or ignored (`SigIgn`).
    fn treats(&self, list: &str, signal: Signal) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()));
        let status = status.unwrap_or_default();
        let mut lines = status.lines().filter_map(|line| line.split_once(":\t"));
        let mask = lines.find(|(name, _)| *name == list);
        let mask = mask.and_then(|(_, mask)| u64::from_str_radix(mask, 16).ok());
        mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
    }

    /// Resident memory now, in bytes.
    pub(crate) fn memory(&self) -> u64 {
        usage::memory(self.pid())
    }

    /// Open file descriptors.
    pub(crate) fn descriptors(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.pid())).map_or(0, Iterator::count)
    }

    /// Highest resident memory so far, in bytes.
    pub(crate) fn peak_memory(&self) -> u64 {
        usage::peak_memory(self.pid())
    }

    /// Processor time used so far.
    pub(crate) fn cpu_time(&self) -> Duration {
        usage::cpu(self.pid())
    }

    fn unannounced(&self, complaints: Vec<String>) -> Vec<String> {
        let announced = |line: &String| {
            let line = line.to_lowercase();
            let has_code = |code: &&str| codes::matches(&line, code);
            self.allowed.iter().any(|text| line.contains(text))
                || self.allowed_codes.iter().any(has_code)
                // A start logs this for nearly every table with a text column, whatever the test does.
                || line.contains(r#""code":"records_at_risk""#)
        };
        complaints
            .into_iter()
            .filter(|line| !announced(line))
            .collect()
    }
}

impl Drop for Walpost {
    fn drop(&mut self) {
        STARTED.with_borrow_mut(|pids| pids.retain(|pid| *pid != self.pid()));
        if self.service.ended().is_none() {
            self.kill();
        }
        if thread::panicking() {
            eprintln!("walpost {} said:\n{}", self.pid(), self.log());
            return;
        }
        no_secret(&self.log());
        let complaints = self.complaints();
        if codes::are_logged()
            && let Some(line) = complaints.iter().find(|line| codes::is_missing(line))
        {
            panic!("a warning or an error has no code:\n{line}");
        }
        let unannounced = self.unannounced(complaints);
        assert!(
            unannounced.is_empty(),
            "complaints the test did not announce:\n{}",
            unannounced.join("\n")
        );
    }
}

/// JSON lines carry their level; anything else on stderr (a panic) is a complaint, but for the
/// remarks on a configuration.
fn complains(line: &str) -> bool {
    let parsed: Result<serde_json::Value, _> = serde_json::from_str(line);
    match parsed
        .as_ref()
        .ok()
        .and_then(|value| value["level"].as_str())
    {
        Some(level) => matches!(level, "WARN" | "ERROR"),
        None => !line.trim().is_empty() && !line.starts_with("notice: "),
    }
}
