//! What the periodic check of the catalog costs a connector with many tables.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use crate::harness::backlog::{Setup, Stage};
use crate::harness::options::Options;
use crate::harness::report;
use crate::support::{Postgres, Walpost, usage, wait};
use crate::tables::{TABLES, Tables};

/// The connector's pause between two checks.
const INTERVAL: Duration = Duration::from_secs(10);
const UNCHANGED_CHECKS: u32 = 2;
/// The most CPU time, as a multiple of the baseline's.
const TARGET: f64 = 2.0;
const LIMIT: Duration = Duration::from_secs(120);

pub(crate) fn measure(stage: &Stage, options: &Options) {
    report::headline(&format!("catalog: CPU time per check of {TABLES} tables"));
    let (ours, baseline) = options.paired(0, |baseline| {
        let setup = Setup {
            baseline,
            ..Setup::default()
        };
        Build::start(stage, setup)
    });
    let mut builds = vec![ours];
    builds.extend(baseline);
    for build in &mut builds {
        build.walpost.wait_streaming();
    }
    // The first check reads everything, as after a migration.
    wait_for_check(&mut builds);

    compare("unchanged", UNCHANGED_CHECKS, &mut builds, |_| {
        sleep(INTERVAL * UNCHANGED_CHECKS);
    });
    compare("after a migration", 1, &mut builds, |builds| {
        let migration = "alter table t0 add column added int default 1";
        for build in builds.iter_mut() {
            build.tables.scene.sql(migration);
        }
        wait_for_check(builds);
    });
    for build in &mut builds {
        build.walpost.stop();
    }
}

/// Prints what each build uses during `period`, which spans that many `checks`.
fn compare(case: &str, checks: u32, builds: &mut [Build], period: impl FnOnce(&mut [Build])) {
    let before = Vec::from_iter(builds.iter_mut().map(Build::cost));
    period(builds);
    let mut costs = Vec::new();
    for (build, before) in builds.iter_mut().zip(before) {
        let after = build.cost();
        costs.push(Cost {
            walpost: after.walpost.saturating_sub(before.walpost) / checks,
            postgres: after.postgres.saturating_sub(before.postgres) / checks,
        });
    }
    for (name, cost) in ["this build", "baseline"].into_iter().zip(&costs) {
        println!(
            "{case}, {name}: {:.1?} in walpost, {:.1?} in Postgres",
            cost.walpost, cost.postgres
        );
    }
    if let [ours, baseline] = costs[..] {
        for (process, ours, baseline) in [
            ("walpost", ours.walpost, baseline.walpost),
            ("Postgres", ours.postgres, baseline.postgres),
        ] {
            let ratio = ours.div_duration_f64(baseline);
            let verdict = if ratio <= TARGET { "met" } else { "MISSED" };
            println!("target {case}, in {process} / baseline <= {TARGET}: {ratio:.2}, {verdict}");
        }
    }
}

/// Waits until each build has begun a check, and then until all are idle. A check logs nothing.
fn wait_for_check(builds: &mut [Build]) {
    sleep(INTERVAL);
    let mut total = || -> Duration {
        let costs = builds.iter_mut().map(Build::cost);
        costs.map(|cost| cost.walpost + cost.postgres).sum()
    };
    wait::until("the checks have ended", LIMIT, || {
        let before = total();
        sleep(Duration::from_secs(1));
        total().saturating_sub(before) < Duration::from_millis(100)
    });
}

/// CPU time.
#[derive(Clone, Copy)]
struct Cost {
    walpost: Duration,
    postgres: Duration,
}

/// A running binary. It has its own Postgres, because ended sessions can only be counted per server.
struct Build {
    walpost: Walpost,
    tables: Tables,
}

impl Build {
    fn start(stage: &Stage, setup: Setup) -> Self {
        let postgres = Postgres::private(&[("autovacuum", "off")]);
        let mut tables = Tables::on(postgres, Arc::clone(&stage.scene.kafka), TABLES);
        tables.scene.sql("analyze");
        let connector = tables.connector().set("snapshot.mode", "no_data");
        let walpost = stage.start((tables.scene.worker(), connector), setup);
        Self {
            // The builds warn about a migration differently.
            walpost: walpost.allowing_any_warning(),
            tables,
        }
    }

    /// Since the start. The walsender is left out, because it runs no check.
    fn cost(&mut self) -> Cost {
        let scene = &mut self.tables.scene;
        let sql = "select pid from pg_stat_activity
                   where backend_type = 'client backend' and pid <> pg_backend_pid()";
        let sessions = scene.client().query(sql, &[]).unwrap();
        let open: Duration = sessions.iter().filter_map(|row| cpu(row.get(0))).sum();
        Cost {
            walpost: cpu(self.walpost.pid().cast_signed()).expect("walpost runs"),
            postgres: open + usage::cpu_with_children(scene.postgres.pid()),
        }
    }
}

/// `None` if the process has ended. [`usage::cpu`] counts in ticks, which can be longer than a check.
fn cpu(pid: libc::pid_t) -> Option<Duration> {
    let mut clock = 0;
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    #[expect(unsafe_code, reason = "the standard library has no CPU clocks")]
    // SAFETY: both pointers refer to locals that outlive the calls.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32))
}
