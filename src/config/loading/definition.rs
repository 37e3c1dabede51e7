//! What the operator wrote, kept as it is written: a configuration can be made of it at any time,
//! with what its placeholders stand for by then.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::assemble::{Trust, assemble};
use super::edits::FileAsRead;
use super::effective::EffectiveConfig;
use super::environment::{self, ENVIRONMENT};
use super::written::{MASK, Properties, has_private_key, hides, is_secret};
use super::{legacy, precedence};
use crate::common::diagnostic::{ConnectorFiles, Step};
use crate::common::error::Failure;
use crate::config::check::belongs_to_worker;
use crate::config::connector::{is_reconciliation, is_sink};
use crate::config::files;
use crate::config::files::Pairs;
use crate::config::placeholder::disclosure::Secrets;
use crate::config::placeholder::remote::{Reference, RemoteValues};
use crate::config::placeholder::{Placeholders, Resolved};
use crate::config::problem::{Findings, Notice, Problem};
use crate::config::secret::Secret;
use crate::config::settings::{Setting, Settings};
use crate::config::validated::{Connector, SourceConnector, Worker};

/// Everything one process runs: the worker's settings and one or more connectors.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    /// Settings shared by all connectors of the process.
    pub(crate) worker: Worker,
    /// The connectors, in the order of the command line.
    pub(crate) connectors: Vec<Connector>,
    /// What it was made of.
    pub(crate) definition: Definition,
}

impl Config {
    /// The connector of a configuration that must contain exactly one.
    pub(crate) fn single(&self) -> Result<&Connector, Failure> {
        match self.connectors.as_slice() {
            [connector] => Ok(connector),
            _ => Err(Failure::config("specify exactly one connector file")),
        }
    }

    /// The connector of a configuration that must contain exactly one source.
    pub(crate) fn single_source(&self, command: &str) -> Result<&SourceConnector, Failure> {
        match self.single()? {
            Connector::Source(source) => Ok(source),
            other => Err(Failure::config(format!(
                "{}: {command} needs a source connector",
                other.origin()
            ))),
        }
    }
}

/// What to load.
#[derive(Clone, Default)]
pub(crate) struct LoadRequest {
    /// The worker file, `.properties`.
    pub(crate) worker_file: Option<PathBuf>,
    /// The connectors' files, JSON or `.properties`.
    pub(crate) connector_files: Vec<PathBuf>,
    /// The environment, for `CONNECT_*` and `${env:…}`.
    /// The values are those of [`crate::common::decoding::variable_text`].
    pub(crate) environment: Vec<(String, String)>,
}

/// A configuration and what there is to say about it.
#[derive(Debug, Clone)]
pub(crate) struct Loaded {
    /// The configuration.
    pub(crate) config: Config,
    /// Remarks for the operator.
    pub(crate) notices: Vec<Notice>,
}

/// Loads a configuration: connector file before worker file before environment. Stays offline:
/// `admin::load` also fetches the values of remote config providers, and reads offsets.
///
/// # Errors
/// Every problem found, none of which shows a secret.
pub(crate) fn load(request: &LoadRequest) -> Result<Loaded, Vec<Problem>> {
    let mut findings = Findings::default();
    Definition::read(request, None, &mut findings)?.resolve_with(findings)
}

/// [`load`], with one more connector whose file has not been written yet.
pub(crate) fn load_unwritten(request: &LoadRequest, pairs: Pairs) -> Result<Loaded, Vec<Problem>> {
    let mut findings = Findings::default();
    let connector = ("the new file".to_owned(), pairs);
    Definition::read(request, Some(connector), &mut findings)?.resolve_with(findings)
}

/// [`load`], with a call to `prepare` before the placeholders are resolved.
pub(crate) async fn load_with<E>(
    request: &LoadRequest,
    prepare: impl AsyncFnOnce(&mut Definition) -> Result<(), E>,
) -> Result<Result<Loaded, Vec<Problem>>, E> {
    let mut findings = Findings::default();
    let mut definition = Definition::read(request, None, &mut findings);
    if let Ok(definition) = &mut definition {
        prepare(definition).await?;
        definition.skip_exported_outboxes(&mut findings);
    }
    Ok(definition.and_then(|definition| definition.resolve_with(findings)))
}

/// Names and values of one file, and where they come from.
type Written = (String, Pairs);

/// A worker and its connectors in the operator's words, placeholders included.
#[derive(Clone, Default)]
pub(crate) struct Definition {
    /// For `${env:…}`.
    environment: Vec<(String, String)>,
    /// The worker's properties, the weakest first.
    pub(in crate::config) worker: Vec<Written>,
    /// How many of the last of them come from the files of other connectors.
    borrowed_layers: usize,
    pub(in crate::config) connectors: Vec<Written>,
    worker_file: Option<PathBuf>,
    /// The connectors' files, by origin.
    pub(super) files: BTreeMap<String, PathBuf>,
    /// What each file had, to notice an edit.
    pub(super) files_as_read: Arc<[FileAsRead]>,
    /// By origin, whether a connector that the worker's `change.events` may cover has an outbox offset.
    pub(super) outbox_offsets: BTreeMap<String, bool>,
    /// Origins of the connectors that are named after their file.
    unnamed: Vec<String>,
    /// Connectors come from a Connect cluster's topic: whoever may write them has no say over the
    /// worker.
    clustered: bool,
    remote: RemoteValues,
}

/// How to reach the database of a source.
const DATABASE: [&str; 3] = ["database.hostname", "database.user", "database.dbname"];

/// What a worker of a Connect cluster has to say.
const CLUSTER: [&str; 4] = [
    "group.id",
    "config.storage.topic",
    "offset.storage.topic",
    "status.storage.topic",
];

impl Definition {
    /// Reads the files of `request`.
    pub(super) fn read(
        request: &LoadRequest,
        unwritten: Option<Written>,
        findings: &mut Findings,
    ) -> Result<Self, Vec<Problem>> {
        let definition = Self::read_what_is_valid(request, unwritten, findings);
        if findings.problems.is_empty() {
            Ok(definition)
        } else {
            // Half a file would only raise problems that are not there.
            Err(std::mem::take(findings).into_problems())
        }
    }

    /// As [`Definition::read`], but leaves the problems in `findings`.
    pub(in crate::config) fn read_what_is_valid(
        request: &LoadRequest,
        unwritten: Option<Written>,
        findings: &mut Findings,
    ) -> Self {
        let variables = environment::worker_pairs(&request.environment, findings);
        let mut worker = vec![(ENVIRONMENT.to_owned(), variables)];
        let mut files_as_read = Vec::new();
        if let Some(path) = &request.worker_file {
            let pairs = files::read_with(path, findings, files::parse_worker);
            files_as_read.push(FileAsRead {
                path: path.clone(),
                is_worker: true,
                sections: vec![pairs.clone()],
            });
            worker.push((path.display().to_string(), pairs));
        }
        let mut definition = Self {
            environment: request.environment.clone(),
            worker,
            connectors: Vec::from_iter(unwritten),
            worker_file: request.worker_file.clone(),
            ..Self::default()
        };
        for path in &request.connector_files {
            let connectors = files::read_with(path, findings, |origin, bytes, findings| {
                definition.parse_connectors(origin, bytes, findings)
            });
            files_as_read.push(FileAsRead {
                path: path.clone(),
                is_worker: false,
                sections: connectors.iter().map(|(_, pairs)| pairs.clone()).collect(),
            });
            for (origin, mut pairs) in connectors {
                if !pairs.iter().any(|(name, _)| name == "name")
                    && let Some(stem) = path.file_stem()
                {
                    pairs.push(("name".to_owned(), stem.to_string_lossy().into_owned()));
                    definition.unnamed.push(origin.clone());
                }
                definition.files.insert(origin.clone(), path.clone());
                definition.connectors.push((origin, pairs));
            }
        }
        definition.files_as_read = files_as_read.into();
        let worker = &mut definition.worker;
        let connectors = &mut definition.connectors;
        precedence::drop_leftover_offset_file(worker, connectors, findings);
        definition.clustered = connectors.is_empty();
        if definition.clustered {
            worker.insert(0, as_connect(worker));
        }
        definition
    }

    /// The connectors in the `bytes` of a file that this worker runs.
    pub(super) fn parse_connectors(
        &self,
        origin: &str,
        bytes: &[u8],
        findings: &mut Findings,
    ) -> Result<Vec<Written>, String> {
        files::parse_connectors(
            origin,
            bytes,
            &self.environment,
            |connector| connector.is_supported() || self.may_publish_changes(connector),
            findings,
        )
    }

    /// One of its connectors by itself. What the files of the others say of the worker holds for it
    /// too.
    #[must_use]
    pub(crate) fn only(&self, connector: &Connector) -> Self {
        self.only_from(connector.origin())
    }

    pub(super) fn only_from(&self, own_origin: &str) -> Self {
        let (own, others) = self
            .connectors
            .iter()
            .cloned()
            .partition::<Vec<Written>, _>(|(origin, _)| origin == own_origin);
        let borrowed_layers = self.borrowed_layers + others.len();
        let of_worker = others.into_iter().map(|(origin, mut pairs)| {
            pairs.retain(|(name, _)| belongs_to_worker(name));
            (origin, pairs)
        });
        Self {
            worker: self.worker.iter().cloned().chain(of_worker).collect(),
            borrowed_layers,
            connectors: own,
            remote: self.remote.detached(),
            ..self.clone()
        }
    }

    /// What a step's command needs to select `connector`: the worker file, and its file or name.
    pub(crate) fn files_of(&self, connector: &Connector) -> ConnectorFiles {
        let connector = match self.files.get(connector.origin()) {
            _ if self.clustered => connector.name().to_owned(),
            Some(path) => path.display().to_string(),
            None => connector.origin().to_owned(),
        };
        ConnectorFiles {
            worker: self.worker_path(),
            connector,
            is_clustered: self.clustered,
        }
    }

    pub(crate) fn worker_path(&self) -> Option<String> {
        Some(self.worker_file.as_ref()?.display().to_string())
    }

    /// The file of its first connector. The connectors of a cluster have none.
    pub(crate) fn connector_path(&self) -> Option<String> {
        let (origin, _) = self.connectors.first()?;
        Some(self.files.get(origin)?.display().to_string())
    }

    /// A connector of the Connect cluster whose worker this is, by its name and properties.
    #[must_use]
    pub(crate) fn with(&self, name: &str, properties: &BTreeMap<String, String>) -> Self {
        let mut pairs: Pairs = properties.clone().into_iter().collect();
        pairs.retain(|(property, _)| property != "name");
        pairs.push(("name".to_owned(), name.to_owned()));
        Self {
            connectors: vec![(format!("connector {name:?}"), pairs)],
            outbox_offsets: BTreeMap::new(),
            clustered: true,
            remote: self.remote.detached(),
            ..self.clone()
        }
    }

    fn note_provenance(&self, connector: &mut Connector) {
        let files = self.files_of(connector);
        if let Connector::Source(source) = connector {
            let source = Arc::make_mut(source);
            source.file_arguments =
                crate::common::shell::arguments(&[], files.worker.as_deref(), &files.connector);
            source.provenance.named_after_file = self.unnamed.contains(&source.origin);
            source.provenance.debezium_image = environment::is_debezium_image(&self.environment);
        }
    }

    /// Forgets a property of the connectors, so that its placeholder is not resolved.
    pub(crate) fn remove_connector_property(&mut self, property: &str) {
        for (_, pairs) in &mut self.connectors {
            pairs.retain(|(name, _)| name != property);
        }
    }

    /// Its first connector as it is written.
    #[must_use]
    pub(crate) fn connector(&self) -> Properties {
        let pairs = self
            .connectors
            .first()
            .map(|(_, pairs)| pairs.iter().cloned());
        Properties(pairs.into_iter().flatten().collect())
    }

    /// What applies to its first connector.
    pub(crate) fn effective(&self) -> EffectiveConfig {
        let mut connector = self.connector().0;
        if self.why_no_change_events().is_none() {
            connector.insert("change.events".to_owned(), "true".to_owned());
        }
        let connector = connector.into_iter().collect();
        EffectiveConfig::new(&self.worker, &connector, self.clustered)
    }

    /// The configuration that it means now: files that placeholders name are read for it.
    ///
    /// # Errors
    /// Every problem found, none of which shows a secret.
    pub(crate) fn resolve(&self) -> Result<Loaded, Vec<Problem>> {
        self.resolve_with(Findings::default())
    }

    /// The value of a worker property, from a connector file too unless in cluster mode.
    pub(in crate::config) fn worker_value(&self, name: &str) -> Option<String> {
        let files = self.connectors.iter().filter(|_| !self.clustered);
        let mut pairs = self.worker.iter().chain(files).flat_map(|(_, pairs)| pairs);
        let (_, written) = pairs.rfind(|(property, _)| property == name)?;
        Some(self.placeholders()[0].resolve(written, false).text)
    }

    /// The placeholders of remote providers, sorted.
    pub(crate) fn remote_references(&self) -> Vec<Reference> {
        let mut references = self.map_placeholders(Placeholders::references).concat();
        references.sort();
        references
    }

    pub(crate) fn remote_values(&self) -> &RemoteValues {
        &self.remote
    }

    /// What the placeholders resolve to, or why they do not: a cheap way to detect a change.
    pub(crate) fn placeholder_values(&self) -> Vec<Secret> {
        self.map_placeholders(|placeholders, text| {
            let resolved = placeholders.resolve(text, false);
            Secret::new(resolved.text + &resolved.problems.concat())
        })
    }

    fn map_placeholders<T>(&self, map: impl Fn(&Placeholders, &str) -> T) -> Vec<T> {
        let mut mapped = Vec::new();
        for (files, placeholders) in [&self.worker, &self.connectors]
            .into_iter()
            .zip(self.placeholders())
        {
            let texts = files
                .iter()
                .flat_map(|(_, pairs)| pairs)
                .map(|(_, text)| text);
            mapped.extend(
                texts
                    .filter(|text| text.contains("${"))
                    .map(|text| map(&placeholders, text)),
            );
        }
        mapped
    }

    /// The providers of the worker and those of the connectors.
    pub(in crate::config) fn placeholders(&self) -> [Placeholders; 2] {
        let all = |written: &[Written]| -> Pairs {
            written
                .iter()
                .flat_map(|(_, pairs)| pairs.clone())
                .collect()
        };
        let (own, borrowed) = self
            .worker
            .split_at(self.worker.len() - self.borrowed_layers);
        let own = all(own);
        let mut of_connectors = all(borrowed);
        if !self.clustered {
            of_connectors.extend(all(&self.connectors));
        }
        let for_worker = Placeholders::new(&self.environment, &own, &of_connectors);
        let for_connectors = if self.clustered {
            Placeholders::declared(&self.environment, &own)
        } else {
            for_worker.clone()
        };
        [for_worker, for_connectors].map(|placeholders| placeholders.with_remote(&self.remote))
    }

    /// [`Definition::resolve`] with what was found before.
    pub(super) fn resolve_with(&self, mut findings: Findings) -> Result<Loaded, Vec<Problem>> {
        let [for_worker, for_connectors] = self.placeholders();
        for property in for_worker.unenforced_limits() {
            let text = "cannot be enforced: check the provider's name and class; allowed.paths \
                        restricts only providers of files and directories, and allowlist.pattern only \
                        those of variables";
            findings.problem("worker", property, text);
        }
        let mut resolved = |written: &[Written], placeholders: &Placeholders| -> Vec<Settings> {
            let files = written.iter();
            files
                .map(|(origin, pairs)| settings(origin, pairs, placeholders, &mut findings))
                .collect()
        };
        let worker = resolved(&self.worker, &for_worker);
        let mut connectors = resolved(&self.connectors, &for_connectors);
        // Whoever has a connector has found the cluster.
        if self.clustered && connectors.is_empty() {
            require_cluster(&worker, &mut findings);
        }
        for (settings, (_, pairs)) in connectors.iter_mut().zip(&self.connectors) {
            self.inherit_mode(pairs, settings, &mut findings);
            legacy::upgrade(settings, &worker, self.clustered, &mut findings);
            if self.clustered {
                leave_out_worker(settings, &mut findings);
                // Java's workers could not run a source without, should they come back.
                if !is_reconciliation(settings) {
                    require(settings, &["topic.prefix"], &mut findings);
                }
            }
            require(settings, &DATABASE, &mut findings);
            environment::warn_of_overwritten_converters(
                &self.environment,
                &worker,
                settings,
                &mut findings,
            );
            environment::warn_of_lost_trace_headers(&self.environment, settings, &mut findings);
        }
        if !crate::config::check::limits::admit(worker.iter().chain(&connectors), &mut findings) {
            return Err(findings.into_problems());
        }
        let secrets = Secrets::of(&worker, &connectors);
        let trust = Trust {
            borrowed_layers: self.borrowed_layers,
            clustered: self.clustered,
        };
        let (worker, mut connectors, mut notices) = assemble(&worker, &connectors, trust, findings)
            .map_err(|problems| secrets.redact_problems(problems))?;
        secrets.register(&mut notices);
        connectors
            .iter_mut()
            .for_each(|connector| self.note_provenance(connector));
        Ok(Loaded {
            config: Config {
                worker,
                connectors,
                definition: self.clone(),
            },
            notices,
        })
    }
}

/// Only where it comes from: what is written may be a secret.
impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let written = self.worker.iter().chain(&self.connectors);
        f.debug_list()
            .entries(written.map(|(origin, _)| origin))
            .finish()
    }
}

/// What holds for a worker of a Connect cluster as long as its file does not say otherwise.
fn as_connect(worker: &[Written]) -> Written {
    let mut pairs = vec![("unknown.properties".to_owned(), "warn".to_owned())];
    // The old form of `listeners` counts only without it.
    let old = ["rest.host.name", "rest.port"];
    let mut names = worker.iter().flat_map(|(_, pairs)| pairs);
    if !names.any(|(name, _)| old.contains(&name.as_str())) {
        pairs.push(("listeners".to_owned(), "http://:8083".to_owned()));
    }
    ("the defaults of a Connect cluster".to_owned(), pairs)
}

fn require_cluster(worker: &[Settings], findings: &mut Findings) {
    let is_missing = |name: &&str| {
        let mut given = worker.iter().filter_map(|layer| layer.get(name));
        given
            .next_back()
            .is_none_or(|value| value.trim().is_empty())
    };
    let missing = Vec::from_iter(CLUSTER.into_iter().filter(is_missing));
    if !missing.is_empty() {
        let text = format!(
            "no connector file is named. For cluster mode, set {} in the worker file",
            missing.join(", ")
        );
        findings.problems.push(Problem {
            origin: "command line".to_owned(),
            property: None,
            text,
            steps: vec![Step::walpost_exactly("Write a connector file", &["init"])],
        });
    }
}

/// As in Connect, what belongs to the worker has no effect in a connector.
fn leave_out_worker(settings: &mut Settings, findings: &mut Findings) {
    for name in settings.take(belongs_to_worker) {
        let text = "has no effect in a connector of a cluster: it belongs to the worker's file";
        findings.notice(settings.origin(), &name, text);
    }
}

/// What a source needs.
fn require(settings: &Settings, names: &[&str], findings: &mut Findings) {
    if is_sink(settings) {
        return;
    }
    for name in names {
        if !settings.is_set(name) {
            findings.problem(settings.origin(), name, "is required");
        }
    }
}

fn settings(
    origin: &str,
    pairs: &Pairs,
    placeholders: &Placeholders,
    findings: &mut Findings,
) -> Settings {
    let mut settings = Settings::new(origin);
    for (name, written) in pairs {
        let Resolved {
            text: value,
            values: mut resolved,
            problems,
        } = placeholders.resolve(written, written.contains("${") && hides(name, written));
        if has_private_key(written) {
            resolved.push((MASK.to_owned(), written.clone()));
        }
        // Strimzi reads the rack from a file that exists only with rack awareness.
        if name.ends_with("client.rack")
            && let Some(text) = problems.first()
        {
            findings.notice(origin, name, format!("ignored: {text}"));
            continue;
        }
        for text in problems {
            findings.problem_of_name(origin, name, text);
            findings.skip_value(origin, name);
        }
        if placeholders.is_deferred(written) {
            findings.defer(origin, name);
        }
        if value != *written && value.ends_with('\n') && is_secret(name) {
            findings.notice(
                origin,
                name,
                "ends in a line break, which is kept; write the file without one",
            );
        }
        settings.put(Setting {
            name: name.clone(),
            value,
            written: written.clone(),
            resolved,
            origin: origin.to_owned(),
        });
    }
    settings
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::config::{Connector, LoadRequest, load};

    #[test]
    fn one_of_several_connectors_is_made_anew_of_what_its_files_hold_by_now() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::write(path("secret"), "password=first\n").unwrap();
        let connector = |name: &str, more: String| {
            let text = format!(
                "database.hostname=db\ndatabase.user=u\ndatabase.dbname={name}\nslot.name={name}\n\
                 table.include.list=public.outbox\n{more}\n"
            );
            fs::write(path(name), text).unwrap();
            path(name)
        };
        let secret = format!(
            "database.password=${{file:{}:password}}",
            path("secret").display()
        );
        let request = LoadRequest {
            connector_files: vec![
                connector("one", secret),
                connector("two", "bootstrap.servers=kafka:9092".to_owned()),
            ],
            ..LoadRequest::default()
        };
        let config = load(&request).unwrap().config;
        let definition = config.definition.only(&config.connectors[0]);
        fs::write(path("secret"), "password=second\n").unwrap();
        let now = definition.resolve().unwrap().config;
        let [Connector::Source(one)] = &now.connectors[..] else {
            panic!("one connector went in");
        };
        let password = one.database.password.as_ref().map(|secret| secret.reveal());
        assert_eq!((&*one.name, password), ("one", Some("second")));
        // The worker is one for all files.
        assert_eq!(now.worker.client, config.worker.client);
        assert!(!format!("{definition:?}").contains("database"));

        fs::remove_file(path("secret")).unwrap();
        let problems = definition.resolve().unwrap_err();
        assert_eq!(problems.len(), 1, "{problems:?}");
    }
}
