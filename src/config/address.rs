//! Where the process that runs some files listens, and the names of their connectors.
//!
//! Only those properties are resolved, so a client needs none of the connectors' secrets.

use super::loading::definition::{Definition, LoadRequest};
use super::problem::{Findings, Notice, Problem};
use super::rest::BASIC_AUTH;
use super::settings::{Setting, Settings};
use super::validated::Listener;
use super::{value, worker};

const LISTENER_PROPERTIES: [&str; 3] = ["listeners", "rest.host.name", "rest.port"];

pub(crate) struct ProcessAddress {
    pub(crate) connectors: Vec<String>,
    /// A problem here does not concern a client that is given a URL.
    pub(crate) listeners: Result<Vec<Listener>, Problem>,
    /// Otherwise only the listeners on a loopback address do.
    pub(crate) all_accept_writes: bool,
    /// The warnings about a misread file, which may explain a wrong address or name.
    pub(crate) warnings: Vec<Notice>,
}

impl ProcessAddress {
    /// # Errors
    /// A file cannot be read, or the name of a connector is unknown.
    pub(crate) fn read(request: &LoadRequest) -> Result<Self, Problem> {
        let mut findings = Findings::default();
        let definition = Definition::read_what_is_valid(request, None, &mut findings);
        let lacks_connector = definition.connectors.len() < request.connector_files.len();
        let mut problem_of_listener = None;
        for problem in findings.problems {
            // Debezium Server's files have a prefix.
            let property = problem.property.as_deref();
            match property.map(|name| name.trim_start_matches("debezium.source.")) {
                None | Some("name") => return Err(problem),
                Some(_) if lacks_connector => return Err(problem),
                Some(name) if LISTENER_PROPERTIES.contains(&name) => {
                    problem_of_listener = Some(problem);
                }
                Some(_) => {}
            }
        }
        let mut connectors = Vec::new();
        for (origin, pairs) in &definition.connectors {
            if let Some((name, written)) = pairs.iter().rfind(|(name, _)| name == "name") {
                connectors.push(resolve(&definition, origin, name, written)?);
            }
        }
        let get = |name| definition.worker_value(name).unwrap_or_default();
        // A warning about a whole file may explain a wrong address; one about a property cannot.
        findings.notices.retain(|notice| notice.property.is_none());
        Ok(Self {
            connectors,
            warnings: findings.notices,
            listeners: problem_of_listener.map_or_else(|| listeners(&definition), Err),
            all_accept_writes: get("rest.write").trim().eq_ignore_ascii_case("all")
                || !get("rest.users.file").trim().is_empty()
                || get("rest.extension.classes").contains(BASIC_AUTH),
        })
    }
}

fn listeners(definition: &Definition) -> Result<Vec<Listener>, Problem> {
    let mut settings = Settings::new("worker");
    for name in LISTENER_PROPERTIES {
        let mut files = definition.worker.iter().chain(&definition.connectors).rev();
        let found = files.find_map(|(origin, pairs)| {
            let (_, written) = pairs.iter().rfind(|(property, _)| property == name)?;
            Some((origin, written))
        });
        let Some((origin, written)) = found else {
            continue;
        };
        let text = resolve(definition, origin, name, written)?;
        let is_valid = match name {
            "listeners" => value::listeners(&text).is_ok(),
            "rest.port" => value::number(&text, 0, u16::MAX.into()).is_ok(),
            _ => true,
        };
        if !is_valid {
            let text = format!("{written:?} is invalid");
            return Err(Problem::new(origin, Some(name), text));
        }
        settings.put(Setting::plain(origin, name.to_owned(), text));
        // It replaces the older properties.
        if name == "listeners" {
            break;
        }
    }
    Ok(worker::listeners(&settings))
}

fn resolve(
    definition: &Definition,
    origin: &str,
    name: &str,
    written: &str,
) -> Result<String, Problem> {
    let [placeholders, _] = definition.placeholders();
    if placeholders.is_deferred(written) {
        let text = "its config provider is not contacted by this command";
        return Err(Problem::new(origin, Some(name), text));
    }
    let resolved = placeholders.resolve(written, false);
    match resolved.problems.into_iter().next() {
        Some(text) => Err(Problem::new(origin, Some(name), text)),
        None => Ok(resolved.text),
    }
}
