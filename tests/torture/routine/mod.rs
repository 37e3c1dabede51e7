//! Rounds that make routine changes between a sink's writes, with the manual's statements and no safety property.
//! The read model must stay right, or the sink must stop before its first wrong write, and its steps must lead on.
//!
//! A round deals every change to one of the manual's read models. Each of them has its own database, topic and sink,
//! and they run side by side.

mod change;
mod deployment;
mod model;
mod source;

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use fastrand::Rng;

use crate::plan::mixed;
use crate::settings::{self, Settings};
use crate::stage::Servers;
use crate::support::{Kafka, Postgres, Scene};
use change::Change;
use deployment::Deployment;
use model::Model;

/// The changes of one read model, in their order.
#[derive(Debug)]
struct Plan {
    model: Model,
    changes: Vec<Change>,
    seed: u64,
}

fn draw_plans(rng: &mut Rng) -> [Plan; 5] {
    let mut changes = Change::ALL;
    rng.shuffle(&mut changes);
    let mut plans = Model::ALL.map(|model| Plan {
        model,
        changes: Vec::new(),
        seed: rng.u64(..),
    });
    for change in changes {
        let model = *rng.choice(change.models()).unwrap();
        let plan = plans.iter_mut().find(|plan| plan.model == model).unwrap();
        // The manual allows a rebuild only from a topic that has every event, and each key in one partition.
        let place = plan
            .changes
            .iter()
            .position(|earlier| change.rebuilds() && earlier.prevents_rebuild());
        plan.changes
            .insert(place.unwrap_or(plan.changes.len()), change);
    }
    plans
}

/// Plays round `number`. An error describes the round and its failure.
pub(crate) fn play(servers: &Servers, settings: &Settings, number: u64) -> Result<(), String> {
    let began = Instant::now();
    let plans = draw_plans(&mut mixed(settings.seed ^ 0x2071, number));
    let (postgres, kafka) = (&servers.postgres, &servers.kafka);
    let failures: String = thread::scope(|scope| {
        let threads: Vec<_> = plans
            .iter()
            .map(|plan| scope.spawn(move || run(postgres, kafka, plan, number)))
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().unwrap().err())
            .collect()
    });
    if !failures.is_empty() {
        return Err(failures + &settings.again(number));
    }
    println!(
        "torture: passed round {number} in {} s, with routine changes: {plans:?}",
        began.elapsed().as_secs()
    );
    Ok(())
}

/// A check fails by a panic, which prints its reason and the sink's log.
fn run(
    postgres: &Arc<Postgres>,
    kafka: &Arc<Kafka>,
    plan: &Plan,
    number: u64,
) -> Result<(), String> {
    settings::ROUND.set(Some(number));
    let mut journal = String::new();
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        let scene = Scene::bare("routine", Arc::clone(postgres), Arc::clone(kafka));
        let mut rng = Rng::with_seed(plan.seed);
        let mut sink = Deployment::open(scene, plan.model, &mut rng, &mut journal);
        for change in &plan.changes {
            sink.note(&format!("change: {change:?}"));
            // Otherwise the sink runs during the change, unless that needs a restart.
            if rng.bool() {
                sink.stop();
            }
            sink.source.write();
            change.make(&mut sink, &mut rng);
            sink.source.write();
            sink.expect_right();
        }
        sink.close();
    }));
    outcome.map_err(|_| {
        format!("\ntorture: FAILED in round {number}, with routine changes: {plan:?}\n{journal}")
    })
}
