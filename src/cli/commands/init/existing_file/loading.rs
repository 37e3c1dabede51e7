//! Reads the file of one source, also where its password is not available.

use std::path::Path;

use super::START_OVER;
use crate::admin::load::{load, prepare};
use crate::cli::commands::init::InitRequest;
use crate::common::diagnostic::{Diagnostic, Step};
use crate::common::error::{Class, Failure};
use crate::config::{Config, Connector, Definition, Problem, SourceConnector, load_with};

const PASSWORD: &str = "database.password";

pub(super) struct ExistingFile {
    pub(super) config: Config,
    pub(super) source: SourceConnector,
    /// Why the placeholder for the password has no value here. An administrator need not have that secret.
    pub(super) unknown_password: Option<Diagnostic>,
}

impl ExistingFile {
    pub(super) async fn load(request: &InitRequest, path: &Path) -> Result<Self, Failure> {
        let files = request.files(path);
        let mut loaded = load(&files).await?;
        let mut unknown_password = None;
        if let Err(problems) = &loaded
            && let Some(problem) = problems
                .iter()
                .find(|problem| problem.property.as_deref() == Some(PASSWORD))
        {
            unknown_password = Some(problem.diagnostic());
            let without_password = load_with(&files, async |definition: &mut Definition| {
                definition.remove_connector_property(PASSWORD);
                prepare(definition).await
            });
            loaded = without_password.await?;
        }
        let config = loaded.map_err(|problems| invalid(path, &problems))?.config;
        let source = single_source(request, path, &config)?.clone();
        Ok(Self {
            config,
            source,
            unknown_password,
        })
    }
}

fn invalid(path: &Path, problems: &[Problem]) -> Failure {
    let mut failure = Failure::config(format!(
        "nothing was changed: cannot load {}",
        path.display()
    ));
    for problem in problems {
        let problem = problem.diagnostic();
        failure = failure.detail(format!(
            "{}.",
            problem.without_remedy().trim_end_matches('.')
        ));
        failure = failure.steps(problem.steps);
    }
    failure
}

fn single_source<'c>(
    request: &InitRequest,
    path: &Path,
    config: &'c Config,
) -> Result<&'c SourceConnector, Failure> {
    let file = path.display();
    match &config.connectors[..] {
        [Connector::Source(source)] => Ok(source),
        [Connector::Sink(_)] => {
            let problem = Diagnostic::new(format!("{file} is a sink, and --for needs a source connector"))
                .detail("A sink has no slot or publication. It needs the tables of its inbox and read model.")
                .step(Step::walpost("See what its database lacks", &["check"]))
                .see(START_OVER)
                .for_connector(&request.connector_files(path));
            Err(Failure::of(Class::Config, problem))
        }
        [_] => Err(Failure::config(format!(
            "{file}: --for needs a source connector"
        ))),
        connectors => Err(Failure::config(format!(
            "{file} has {} connectors, and --for needs exactly one",
            connectors.len()
        ))
        .detail("Copy the source that you mean into a file of its own.")),
    }
}
