//! One round: load and faults together, then quiet, then the comparison.

use std::os::unix::process::ExitStatusExt as _;
use std::thread;
use std::time::{Duration, Instant};

use crate::act::Act;
use crate::plan::{Fault, Link, Plan};
use crate::recovery::PendingKill;
use crate::stage::Servers;
use crate::support::checker::Breach;
use crate::support::cleanup::{self, Signal};
use crate::support::postgres::Shutdown;
use crate::support::relay::Weather;

/// Longest time from the end of the faults until all is in Kafka, stored and confirmed.
const RECOVERY: Duration = Duration::from_secs(90);

/// Longest time for a clean stop, whatever is broken meanwhile.
const STOP: Duration = Duration::from_secs(20);

const EXIT_GAP: i32 = 3;

const TICK: Duration = Duration::from_millis(5);

/// What happens at a moment of the round.
#[derive(Debug, Clone, Copy)]
struct Turn {
    at: Duration,
    fault: Fault,
    /// Which process is struck, where there are several and it strikes one: as good as drawn.
    whom: usize,
    ends: bool,
}

/// Runs `plan`; what it finds is with the act. Gives the time from the end of load and faults until
/// everything had arrived and was confirmed.
pub(crate) fn run(act: &mut dyn Act, servers: &Servers, plan: &Plan) -> Duration {
    let writers = act.write(plan);
    let mut playing = Playing {
        ending: vec![None; act.stage().walposts.len()],
        act,
        servers,
        dump: None,
        kill: None,
        loses_slot: false,
        is_healed: false,
    };
    let turns = turns(plan, playing.ending.len());
    playing.play(&turns, || {
        writers.iter().all(thread::JoinHandle::is_finished)
    });
    playing.act.stage().heal(servers);
    for writer in writers {
        writer.join().expect("a writer does its work");
    }
    let has_restarted = playing.act.findings().is_empty() && playing.act.after_load();
    if has_restarted {
        playing.ending.fill(None);
    }
    playing.act.finish();
    // The judges of a round with a kill allow for one more.
    let has_kill = plan
        .faults
        .iter()
        .any(|(_, fault)| matches!(fault, Fault::Kill));
    if has_kill && !has_restarted && playing.act.findings().is_empty() {
        playing.replace_all_after_check();
    }
    let healed = Instant::now();
    playing.is_healed = true;
    playing.settle();
    healed.elapsed()
}

fn turns(plan: &Plan, processes: usize) -> Vec<Turn> {
    let mut turns = Vec::new();
    for &(at, fault) in &plan.faults {
        let whom = at.subsec_millis() as usize % processes;
        let turn = |at, ends| Turn {
            at,
            fault,
            whom,
            ends,
        };
        turns.push(turn(at, false));
        turns.extend(fault.lasts().map(|time| turn(at + time, true)));
    }
    turns.sort_by_key(|turn| turn.at);
    turns
}

struct Playing<'a> {
    act: &'a mut dyn Act,
    servers: &'a Servers,
    /// Which processes were asked to stop.
    ending: Vec<Option<Ending>>,
    /// The backup that is going to be restored.
    dump: Option<std::path::PathBuf>,
    kill: Option<PendingKill>,
    loses_slot: bool,
    /// The load and the faults are over.
    is_healed: bool,
}

/// A process that was asked to stop.
#[derive(Debug, Clone, Copy)]
struct Ending {
    since: Instant,
    /// The next one starts no sooner.
    until: Instant,
}

impl Playing<'_> {
    /// Plays `turns` until they and the load are `done`, or something was found.
    fn play(&mut self, turns: &[Turn], done: impl Fn() -> bool) {
        let start = Instant::now();
        let mut turns = turns.iter().peekable();
        while self.act.findings().is_empty()
            && (turns.peek().is_some() || self.kill.is_some() || !done())
        {
            match turns.next_if(|turn| start.elapsed() >= turn.at) {
                Some(turn) if turn.ends => self.end(turn.fault, turn.whom),
                Some(turn) => self.begin(turn.fault, turn.whom),
                None => self.act.look(TICK),
            }
            self.watch();
            self.kill_recovery();
        }
    }

    fn kill_recovery(&mut self) {
        let (events, _) = self.act.sums();
        let stage = &*self.act.stage();
        let due = self.kill.take_if(|kill| kill.is_due(stage, events));
        if due.is_some_and(|kill| kill.freeze_in_recovery(stage)) {
            self.replace(0, "after a SIGKILL during a recovery");
        }
    }

    fn begin(&mut self, fault: Fault, whom: usize) {
        let (stage, servers) = (self.act.stage(), self.servers);
        match fault {
            Fault::Kill => self.replace(whom, "after a SIGKILL"),
            Fault::Vanish => {
                let links = [Link::Postgres, Link::Kafka].map(|link| servers.relay(link));
                links.iter().for_each(|link| link.set(Weather::HalfOpen));
                stage.walposts[whom].kill();
                // Time for every line to swallow the farewell.
                thread::sleep(10 * TICK);
                links.iter().for_each(|link| link.set(Weather::Fair));
                self.replace(whom, "after its host vanished");
            }
            Fault::Terminate => self.terminate(whom, Duration::ZERO),
            Fault::Absent(time) => self.terminate(whom, time),
            Fault::Freeze(_) => stage.walposts[whom].signal(Signal::STOP),
            Fault::Clock(seconds) => stage.set_clock(seconds),
            Fault::DiskFull(_) => stage.walposts[whom].fill_disk(true),
            Fault::Cut(link) => servers.relay(link).cut(),
            Fault::Storm(link, weather, _) => servers.relay(link).set(weather),
            Fault::Silence(link, _) => servers.relay(link).set(Weather::HalfOpen),
            Fault::EndSessions => {
                stage.sessions("pg_terminate_backend(pid)");
            }
            Fault::Restore(_) => {
                stage.heal(servers);
                self.dump = Some(servers.postgres.dump(&stage.scene.name));
            }
            Fault::ExpireGroup => self.expire_group(),
            Fault::RecreateTopic | Fault::AddPartition | Fault::Relocate(..) => {}
            Fault::Broker(fault) => self.act.broker_fault(fault, false),
            Fault::LoseSlot(loss, kill) => {
                self.kill = kill.map(|delay| PendingKill::new(stage, delay));
                self.loses_slot = true;
                loss.inflict(stage);
            }
            Fault::NewPassword => stage.change_password(),
            Fault::KillSession => {
                if let Some(pid) = stage.sessions("pid").first() {
                    cleanup::signal(pid.parse().expect("a process id"), Signal::KILL);
                }
            }
            Fault::FreezePostgres(_) => {
                servers.postgres.freeze();
                stage.postgres_away = true;
            }
            Fault::FreezeKafka(_) => {
                servers.kafka.freeze();
                stage.kafka_away = true;
            }
            Fault::FreezeBroker { node, .. } => {
                servers.kafka.freeze_node(node);
                stage.kafka_away = true;
            }
            // An orderly stop waits for walpost, so nothing else may be in its way.
            Fault::RestartPostgres { crash } => {
                stage.heal(servers);
                servers.postgres.restart(if crash {
                    Shutdown::Immediate
                } else {
                    Shutdown::Fast
                });
            }
            Fault::RestartKafka { node, crash } => {
                stage.heal(servers);
                if crash {
                    servers.kafka.kill_node(node);
                } else {
                    servers.kafka.stop_node(node);
                }
                servers.kafka.start_node(node);
                servers.kafka.restore_leaders();
            }
        }
    }

    fn expire_group(&mut self) {
        let stage = self.act.stage();
        stage.heal(self.servers);
        stage.walposts.iter_mut().for_each(|walpost| walpost.kill());
        self.servers
            .kafka
            .delete_group(&format!("connect-{}", stage.scene.name));
        self.ending.fill(None);
        (0..self.ending.len()).for_each(|whom| self.start_again(whom));
    }

    /// Ends a process at once, if it still runs, and starts another.
    fn replace(&mut self, whom: usize, when: &str) {
        self.act.stage().walposts[whom].kill();
        self.ending[whom] = None;
        self.act.probe(when);
        self.start_again(whom);
    }

    /// A check among the faults would hold them up and prove nothing, so this one gets what they have left behind.
    fn replace_all_after_check(&mut self) {
        self.watch();
        let stage = self.act.stage();
        stage.walposts.iter_mut().for_each(|walpost| walpost.kill());
        self.ending.fill(None);
        if let Err(text) = stage.check_and_start_again() {
            self.act.findings().breach(Breach::Stuck, text);
        }
    }

    fn compare_with_check(&mut self, has_caught_up: bool) {
        if let Err(text) = self.act.stage().compare_with_check(has_caught_up) {
            self.act.findings().breach(Breach::Misreported, text);
        }
    }

    /// Asks a process to stop; the next one starts when it has, and not within `absent`.
    fn terminate(&mut self, whom: usize, absent: Duration) {
        if self.ending[whom].is_none() {
            self.act.stage().walposts[whom].signal(Signal::TERM);
            let since = Instant::now();
            let until = since + absent;
            self.ending[whom] = Some(Ending { since, until });
        }
    }

    fn start_again(&mut self, whom: usize) {
        if let Err(text) = self.act.stage().start_again(whom) {
            self.act.findings().breach(Breach::Stuck, text);
        }
    }

    fn end(&mut self, fault: Fault, whom: usize) {
        let (act, servers) = (&mut *self.act, self.servers);
        match fault {
            Fault::Freeze(_) => {
                act.probe("while walpost was frozen");
                act.stage().walposts[whom].signal(Signal::CONT);
            }
            Fault::Restore(_) => {
                // It needs the locks that a frozen process may hold.
                act.stage().heal(servers);
                let dump = self.dump.take().expect("the fault began with a dump");
                servers
                    .postgres
                    .restore_dump(&act.stage().scene.name, &dump);
                std::fs::remove_file(dump).unwrap();
            }
            Fault::DiskFull(_) => act.stage().walposts[whom].fill_disk(false),
            Fault::Storm(link, weather, _) => {
                let silent = matches!(weather, Weather::Stall | Weather::HalfOpen | Weather::Down);
                if silent && link == Link::Kafka {
                    act.probe("while nothing reached Kafka");
                }
                servers.relay(link).set(Weather::Fair);
                if weather == Weather::HalfOpen {
                    servers.relay(link).cut();
                }
            }
            Fault::Silence(link, _) => servers.relay(link).set(Weather::Fair),
            Fault::FreezePostgres(_) => {
                servers.postgres.thaw();
                act.stage().postgres_away = false;
            }
            Fault::FreezeKafka(_) => act.stage().thaw_kafka(),
            Fault::FreezeBroker { .. } => {
                act.stage().thaw_kafka();
                servers.kafka.restore_leaders();
            }
            Fault::Broker(fault) => act.broker_fault(fault, true),
            _ => {}
        }
    }

    /// Every process runs, unless it was asked to stop; then it starts again.
    fn watch(&mut self) {
        for whom in 0..self.ending.len() {
            let ending = self.ending[whom];
            let walpost = &mut self.act.stage().walposts[whom];
            if walpost.is_running() {
                if ending.is_some_and(|ending| ending.since.elapsed() > STOP) {
                    let text = format!("walpost still runs {STOP:?} after SIGTERM");
                    self.act.findings().breach(Breach::Stuck, text);
                }
                continue;
            }
            let status = walpost.wait_exit(Duration::ZERO);
            // Right after its start it does not yet listen to signals.
            let well = status.success() || status.signal() == Some(Signal::TERM.as_raw());
            // A shutdown does not recover a gap that it meets, but reports it.
            let log = (self.loses_slot && status.code() == Some(EXIT_GAP)).then(|| walpost.log());
            let well = well || log.is_some();
            match ending {
                // As under a service manager, until an operator has time.
                None if log.is_some_and(|log| self.act.may_stop(&log)) => {
                    self.compare_with_check(false);
                    if self.is_healed {
                        self.act.follow_advice();
                        self.act.stage().predict();
                    }
                    self.start_again(whom);
                }
                Some(ending) if well && Instant::now() < ending.until => {}
                Some(_) if well => {
                    self.ending[whom] = None;
                    self.act.probe("after a clean stop");
                    self.start_again(whom);
                }
                _ => {
                    let text = format!("walpost ended by itself, or not well: {status}");
                    self.act.findings().breach(Breach::Stuck, text);
                }
            }
        }
    }

    /// Waits until everything is confirmed, and compares.
    fn settle(&mut self) {
        let deadline = Instant::now() + RECOVERY;
        loop {
            if !self.act.findings().is_empty() {
                return;
            }
            self.act.look(TICK);
            self.watch();
            let arrived = self.act.arrived();
            if arrived.is_ok() && self.ending.iter().all(Option::is_none) {
                self.act.conclude();
                if self.act.findings().is_empty() {
                    self.compare_with_check(true);
                }
                return;
            }
            if Instant::now() > deadline {
                let missing = arrived.err().unwrap_or_default();
                let text = format!("{RECOVERY:?} after the last fault {missing}");
                return self.act.findings().breach(Breach::Stuck, text);
            }
        }
    }
}
