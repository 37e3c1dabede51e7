//! Puts worker and connectors together: precedence, worker properties inside connector files,
//! and what several connectors may not share.

use std::sync::Arc;

use super::environment::ENVIRONMENT;
use super::{legacy, precedence};
use crate::config::check::unknown::Unknown;
use crate::config::check::{self, differences, overrides, pitfalls, unenforceable};
use crate::config::connector::{is_debezium, is_reconciliation, is_sink};
use crate::config::problem::{Findings, Notice, Problem};
use crate::config::settings::Settings;
use crate::config::validated::{Connector, SourceConnector, Worker};
use crate::config::{WorkerPairs, reconcile, sink, source, worker};

/// Who wrote which settings.
#[derive(Clone, Copy, Default)]
pub(super) struct Trust {
    /// How many of the last worker layers come from the files of other connectors.
    pub(super) borrowed_layers: usize,
    /// The connectors come from the REST API, not from the operator's files.
    pub(super) clustered: bool,
}

/// From resolved settings to worker and connectors. `layers` are the worker's, the weakest first.
pub(super) fn assemble(
    layers: &[Settings],
    connectors: &[Settings],
    trust: Trust,
    mut findings: Findings,
) -> Result<(Worker, Vec<Connector>, Vec<Notice>), Vec<Problem>> {
    if !crate::config::check::limits::admit(layers.iter().chain(connectors), &mut findings) {
        return Err(findings.into_problems());
    }
    let mut worker_settings = merge(layers);
    for layer in layers {
        // A variable that merely starts with CONNECT_ may belong to something else.
        let unknown = match layer.origin() {
            ENVIRONMENT => Unknown::Warn,
            _ => Unknown::of(&[&worker_settings], connectors.iter().any(is_debezium)),
        };
        check::worker(layer, unknown, &mut findings);
    }
    for setting in layers.iter().chain(connectors).flat_map(Settings::iter) {
        pitfalls::warn(setting, &mut findings);
    }
    refuse_disagreement(connectors, &mut findings);
    for settings in connectors {
        let unknown = Unknown::of(&[settings, &worker_settings], is_debezium(settings));
        check::connector(settings, unknown, &mut findings);
        precedence::warn_of_overrides(settings, &worker_settings, &mut findings);
        differences::tell(settings, &worker_settings, &mut findings);
    }
    for setting in connectors.iter().flat_map(Settings::iter) {
        if check::belongs_to_worker(&setting.name) {
            worker_settings.put(setting.clone());
        }
    }
    let own = merge(&layers[..layers.len() - trust.borrowed_layers]);
    overrides::enforce(
        &own,
        &worker_settings,
        connectors,
        trust.clustered,
        &mut findings,
    );
    unenforceable::reject(&worker_settings, connectors, &mut findings);
    let worker = worker::read(&worker_settings, &mut findings);
    let connectors: Vec<Connector> = connectors
        .iter()
        .map(|settings| connector(settings, &worker_settings, &worker, &mut findings))
        .collect();
    refuse_sharing(&connectors, &mut findings);
    crate::config::check::unused::excuse(&worker, &connectors, &mut findings);
    if !findings.problems.is_empty() {
        return Err(findings.into_problems());
    }
    Ok((worker, connectors, findings.notices))
}

/// A source connector from its properties, without files, environment or placeholders; how to reach
/// Postgres may be missing.
///
/// # Errors
/// Every problem of the connector and of the worker's properties.
pub(crate) fn source_from_pairs(
    origin: &str,
    pairs: Vec<(String, String)>,
    worker: &WorkerPairs,
) -> Result<SourceConnector, Vec<Problem>> {
    let worker = Settings::plain("worker", worker.0.clone());
    let mut connector = Settings::plain(origin, pairs);
    legacy::upgrade(
        &mut connector,
        std::slice::from_ref(&worker),
        false,
        &mut Findings::default(),
    );
    let (_, mut connectors, _) = assemble(
        &[worker],
        &[connector],
        Trust::default(),
        Findings::default(),
    )?;
    // One set of properties went in, so one connector comes out.
    match connectors.remove(0) {
        Connector::Source(source) => Ok(Arc::unwrap_or_clone(source)),
        other => Err(vec![Problem::new(
            other.origin(),
            None,
            "describes no source",
        )]),
    }
}

fn merge(layers: &[Settings]) -> Settings {
    let mut merged = Settings::new("worker");
    for setting in layers.iter().flat_map(Settings::iter) {
        merged.put(setting.clone());
    }
    merged
}

/// Reads a connector whose properties were checked one by one.
fn connector(
    settings: &Settings,
    worker_settings: &Settings,
    worker: &Worker,
    findings: &mut Findings,
) -> Connector {
    if is_reconciliation(settings) {
        let reconciliation = reconcile::read(settings, worker_settings, worker, findings);
        return Connector::Reconciliation(Arc::new(reconciliation));
    }
    if is_sink(settings) {
        let sink = sink::read(settings, worker_settings, worker, findings);
        return Connector::Sink(Arc::new(sink));
    }
    let source = source::read(settings, worker_settings, worker, findings);
    Connector::Source(Arc::new(source))
}

/// A worker property holds for the whole process.
fn refuse_disagreement(connectors: &[Settings], findings: &mut Findings) {
    for (index, settings) in connectors.iter().enumerate() {
        for setting in settings.iter() {
            let earlier = connectors[..index].iter().find(|earlier| {
                earlier
                    .get(&setting.name)
                    .is_some_and(|value| value != setting.value)
            });
            if let Some(earlier) = earlier
                && check::belongs_to_worker(&setting.name)
            {
                findings.problem(
                    settings.origin(),
                    &setting.name,
                    format!(
                        "differs from {}; a worker property applies to all connectors of the process, so set \
                         it once, or run two processes",
                        earlier.origin()
                    ),
                );
            }
        }
    }
}

fn refuse_sharing(connectors: &[Connector], findings: &mut Findings) {
    for (index, connector) in connectors.iter().enumerate() {
        for earlier in &connectors[..index] {
            let origin = connector.origin();
            let before = earlier.origin();
            if connector.name() == earlier.name() {
                let text = format!("{:?} is also the name in {before}", connector.name());
                findings.problem(origin, "name", text);
            }
            if let (Connector::Source(one), Connector::Source(other)) = (connector, earlier)
                && one.slot.name == other.slot.name
                // Slot names are unique in a server, whatever the database.
                && one.database.hosts.iter().any(|host| other.database.hosts.contains(host))
            {
                findings.problem(
                    origin,
                    "slot.name",
                    format!(
                        "{:?} is also the slot in {before}, on the same server; give each \
                         connector its own",
                        one.slot.name
                    ),
                );
            }
        }
    }
}
