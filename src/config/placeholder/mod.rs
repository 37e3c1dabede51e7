//! `${env:NAME}`, `${file:/path:key}`, `${dir:/path:file}` and those of remote providers.
//!
//! Connect leaves a placeholder that it cannot resolve in place and goes on with the text; here it
//! is a problem, because a password called `${file:…}` helps nobody. Resolved values never enter a
//! message.

pub(super) mod disclosure;
mod provider_limits;
mod providers;
pub(crate) mod remote;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Component, Path};

use super::files::Pairs;
use super::{files, value};
use crate::common::decoding::{Decoded, NOT_UTF8, check_variable};
use provider_limits::Limit;
use providers::{BUILT_IN, Lookup, Provider, built_in, declare, restrict};
use remote::{Reference, RemoteValues};

const UNKNOWN_IN_SECRET: &str = "a placeholder cannot be resolved: unknown provider; set \
    config.providers.<name>.class and list it in config.providers, or, if ${ is part of the secret, \
    read the secret through ${file:…} or ${env:…}";

/// Limits for all placeholders of a configuration, since a short text can name a large file many times.
const MAX_COUNT: usize = 100_000;
const MAX_MIB: usize = 32;
/// The problems that are reported for one value.
const MAX_PROBLEMS: usize = 10;

/// Resolves the placeholders of one configuration.
#[derive(Clone)]
pub(super) struct Placeholders {
    environment: BTreeMap<String, String>,
    providers: BTreeMap<String, Provider>,
    /// The property that restricts variables, which a file under /proc would otherwise bypass.
    variable_limit: Option<String>,
    /// Only the providers that the worker declares and lists work.
    declared_only: bool,
    remote: RemoteValues,
    /// The placeholders resolved so far, and the bytes of their values.
    used: Cell<(usize, usize)>,
}

/// A text with its placeholders replaced.
#[derive(Default)]
pub(super) struct Resolved {
    pub(super) text: String,
    /// Each placeholder with its value.
    pub(super) values: Vec<(String, String)>,
    pub(super) problems: Vec<String>,
}

impl Placeholders {
    /// Connector files may declare providers too, but can only narrow the worker's restrictions.
    pub(super) fn new(
        environment: &[(String, String)],
        worker: &Pairs,
        connectors: &Pairs,
    ) -> Self {
        let all = [&worker[..], connectors].concat();
        let mut providers = built_in();
        declare(&all, &mut providers);
        restrict(worker, &mut providers);
        restrict(&all, &mut providers);
        let limits = Provider::new(Lookup::Env).limits_among(providers.values());
        Self {
            environment: environment.iter().cloned().collect(),
            providers,
            variable_limit: limits.first().map(|limit| limit.property().to_owned()),
            declared_only: false,
            remote: RemoteValues::default(),
            used: Cell::default(),
        }
    }

    /// Only what `worker` declares works, and as in Connect only what `config.providers` lists.
    pub(super) fn declared(environment: &[(String, String)], worker: &Pairs) -> Self {
        let listed = worker.iter().rfind(|(name, _)| name == "config.providers");
        let listed = listed.map(|(_, names)| value::list(names));
        let mut placeholders = Self::new(environment, worker, &Pairs::new());
        placeholders.declared_only = true;
        placeholders.providers.retain(|name, provider| {
            !provider.class.is_empty() && listed.as_ref().is_none_or(|it| it.contains(name))
        });
        placeholders
    }

    /// The properties that restrict a provider in a way that it does not support.
    pub(super) fn unenforced_limits(&self) -> impl Iterator<Item = &str> {
        let usable = self
            .providers
            .values()
            // A provider of an unsupported class resolves nothing. One without a class may be a typo.
            .filter(|it| it.kind != Lookup::Unknown || it.class.is_empty());
        usable.flat_map(|provider| {
            let limits = provider.declared_limits.iter();
            limits
                .filter(|it| !provider.can_enforce(it))
                .map(Limit::property)
        })
    }

    /// Resolves remote placeholders with the values that `remote` holds now.
    pub(super) fn with_remote(self, remote: &RemoteValues) -> Self {
        Self {
            remote: remote.detached(),
            ..self
        }
    }

    /// Replaces every placeholder; one that cannot be resolved adds a problem. In a secret, what looks
    /// like a placeholder of an unknown provider may be part of the password, and is not quoted.
    pub(super) fn resolve(&self, text: &str, is_secret: bool) -> Resolved {
        let mut resolved = Resolved::default();
        resolved.text = substitute(text, |whole, provider, path, key| {
            if self.is_exhausted() || resolved.problems.len() >= MAX_PROBLEMS {
                return String::new();
            }
            let is_known = self.providers.contains_key(provider)
                || BUILT_IN.iter().any(|(name, _)| *name == provider);
            let found = self.look_up(provider, path, key);
            let (count, bytes) = self.used.get();
            let size = found.as_ref().map_or(0, String::len);
            self.used.set((count + 1, bytes + size));
            let problem = match found {
                Ok(value) => {
                    resolved.values.push((whole.to_owned(), value.clone()));
                    return value;
                }
                Err(_) if is_secret && !is_known => UNKNOWN_IN_SECRET.to_owned(),
                Err(text) => format!("{whole} cannot be resolved: {text}"),
            };
            resolved.problems.push(problem);
            String::new()
        });
        if self.is_exhausted() && text.contains("${") {
            resolved.problems = vec![format!(
                "too many or too large placeholders: the limit is {MAX_COUNT}, with {MAX_MIB} MiB \
                 of values in all"
            )];
        }
        resolved
    }

    fn is_exhausted(&self) -> bool {
        let (count, bytes) = self.used.get();
        count > MAX_COUNT || bytes > MAX_MIB << 20
    }

    /// The valid remote placeholders in `text`.
    pub(super) fn references(&self, text: &str) -> Vec<Reference> {
        let mut found = Vec::new();
        substitute(text, |_, name, path, key| {
            if let Some(provider) = self.providers.get(name)
                && let Lookup::Remote(service) = provider.kind
            {
                found.extend(Reference::new(service, &provider.parameters, path, key));
            }
            String::new()
        });
        found
    }

    /// Whether `text` depends on a remote value that has not been fetched.
    pub(super) fn is_deferred(&self, text: &str) -> bool {
        self.references(text)
            .iter()
            .any(|reference| self.remote.get(reference).is_none())
    }

    fn look_up(&self, name: &str, path: &str, key: &str) -> Result<String, String> {
        let Some(provider) = self.providers.get(name) else {
            return Err(if self.declared_only {
                format!(
                    "the worker file declares no provider {name:?}; add \
                     config.providers.{name}.class to it, and list it in config.providers"
                )
            } else {
                format!(
                    "unknown provider {name:?}; use env, file or dir, or set config.providers.{name}.class"
                )
            });
        };
        match provider.kind {
            Lookup::Remote(service) => {
                let reference = Reference::new(service, &provider.parameters, path, key)?;
                match self.remote.get(&reference) {
                    Some(fetched) => Ok(fetched?.reveal().to_owned()),
                    None => Ok(reference.stand_in()),
                }
            }
            Lookup::Unknown => Err(format!(
                "the provider {} is not supported; mount the secret and use ${{file:…}} or \
                 ${{dir:…}}, or pass it as a variable and use ${{env:…}}",
                provider.class
            )),
            Lookup::Env if !path.is_empty() => {
                Err("a variable has no path; write ${env:NAME}".to_owned())
            }
            Lookup::Env => self.variable(provider, key),
            Lookup::File | Lookup::Dir if path.is_empty() => {
                Err("a path is missing; write ${file:/path:key} or ${dir:/path:file}".to_owned())
            }
            Lookup::File => from_file(self, provider, path, key),
            Lookup::Dir => from_folder(self, provider, path, key),
        }
    }

    fn read(&self, provider: &Provider, path: &Path) -> Result<Vec<u8>, String> {
        let real = provider.limits.check_path(path)?;
        let path = path.display();
        if let Some(property) = &self.variable_limit
            && provider_limits::is_environment(&real)
        {
            return Err(format!("{property} does not allow {path}"));
        }
        crate::common::file::read(real).map_err(|error| format!("cannot read {path}: {error}"))
    }

    fn variable(&self, provider: &Provider, name: &str) -> Result<String, String> {
        provider.limits.check_variable(name)?;
        let value = self
            .environment
            .get(name)
            .ok_or_else(|| format!("the variable {name} is not set"))?;
        check_variable(name, value)?;
        Ok(value.clone())
    }
}

/// Replaces each placeholder with `value`, without calling its provider.
pub(crate) fn replace_placeholders(text: &str, value: &str) -> String {
    substitute(text, |_, _, _, _| value.to_owned())
}

/// Replaces each placeholder with `replace(whole, provider, path, key)`.
fn substitute(text: &str, mut replace: impl FnMut(&str, &str, &str, &str) -> String) -> String {
    let mut resolved = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find("${")
        && let Some(length) = rest[start..].find('}')
    {
        let whole = &rest[start..=start + length];
        resolved.push_str(&rest[..start]);
        match whole[2..length].split_once(':') {
            // Without a colon it is a group of a Java replacement.
            None => resolved.push_str(whole),
            Some((provider, inner)) => {
                let (path, key) = inner.split_once(':').unwrap_or(("", inner));
                resolved.push_str(&replace(whole, provider, path, key));
            }
        }
        rest = &rest[start + whole.len()..];
    }
    resolved + rest
}

fn from_file(
    placeholders: &Placeholders,
    provider: &Provider,
    path: &str,
    key: &str,
) -> Result<String, String> {
    let bytes = placeholders.read(provider, Path::new(path))?;
    let decoded = Decoded::new(&bytes);
    let mut found = None;
    let mut has_undecodable_key = false;
    files::properties(&decoded.text, |name, value| {
        if decoded.is_undecodable(&name) {
            has_undecodable_key = true;
        } else if name == key {
            found = Some(value);
        }
    })
    .map_err(|line| format!("{path} is not a valid .properties file{line}"))?;
    match found {
        Some(value) if decoded.is_undecodable(&value) => {
            Err(format!("the value of {key:?} in {path} {NOT_UTF8}"))
        }
        Some(value) => Ok(value),
        None if has_undecodable_key => Err(format!("{path} has no key {key:?}, and {NOT_UTF8}")),
        None => Err(format!("{path} has no key {key:?}")),
    }
}

fn from_folder(
    placeholders: &Placeholders,
    provider: &Provider,
    path: &str,
    key: &str,
) -> Result<String, String> {
    let mut parts = Path::new(key).components();
    if !matches!(
        (parts.next(), parts.next()),
        (Some(Component::Normal(_)), None)
    ) {
        return Err(format!("{key:?} is not the name of a file"));
    }
    let file = Path::new(path).join(key);
    // Every byte belongs to the value, even a byte order mark, because the server may have got its
    // password from the same file.
    match String::from_utf8(placeholders.read(provider, &file)?) {
        Ok(text) if !text.contains('\0') => Ok(text),
        _ => Err(format!("{} {NOT_UTF8}", file.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolver(worker: &[(&str, String)]) -> Placeholders {
        let environment = [("DB_PASSWORD".to_owned(), "a$b{}".to_owned())];
        let worker: Pairs = worker
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        Placeholders::new(&environment, &worker, &Pairs::new())
    }

    fn resolve(placeholders: &Placeholders, text: &str) -> Result<String, Vec<String>> {
        let Resolved { text, problems, .. } = placeholders.resolve(text, false);
        if problems.is_empty() {
            Ok(text)
        } else {
            Err(problems)
        }
    }

    #[test]
    fn variables_files_and_folders_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display().to_string();
        std::fs::write(
            folder.path().join("db.properties"),
            "pass = x:y\\u0041\nother=1",
        )
        .unwrap();
        std::fs::write(folder.path().join("token"), "t\n").unwrap();
        let all = resolver(&[]);
        let text = format!("<${{env:DB_PASSWORD}}|${{file:{path}/db.properties:pass}}|");
        assert_eq!(resolve(&all, &text), Ok("<a$b{}|x:yA|".to_owned()));
        assert_eq!(
            resolve(&all, &format!("${{dir:{path}:token}}")),
            Ok("t\n".to_owned())
        );
    }

    #[test]
    fn groups_of_a_replacement_are_left_alone() {
        let text = "outbox.${routedByValue}.$1 ${ open";
        assert_eq!(resolve(&resolver(&[]), text), Ok(text.to_owned()));
    }

    #[test]
    fn what_cannot_be_resolved_is_told() {
        for text in [
            "${env:NOPE}",
            "${env:/x:DB_PASSWORD}",
            "${file:/no/such/file:key}",
            "${dir:/etc:../passwd}",
            "${vault:secret/db:pass}",
        ] {
            let problems = resolve(&resolver(&[]), text).unwrap_err();
            assert!(problems[0].starts_with(text), "{problems:?}");
        }
    }

    #[test]
    fn restrictions_hold_for_every_spelling() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("token"), "t").unwrap();
        let path = folder.path().display().to_string();
        let restricted = resolver(&[
            (
                "config.providers.dir.param.allowed.paths",
                format!("{path}/sub"),
            ),
            (
                "config.providers.env.param.allowlist.pattern",
                "PUBLIC_.*".to_owned(),
            ),
            (
                "config.providers.k8s.class",
                "io.strimzi.kafka.KubernetesSecretConfigProvider".to_owned(),
            ),
            (
                "config.providers.mine.class",
                "org.apache.kafka.common.config.provider.DirectoryConfigProvider".to_owned(),
            ),
        ]);
        for text in [
            format!("${{dir:{path}:token}}"),
            format!("${{dir:{path}/sub/..:token}}"),
            "${env:DB_PASSWORD}".to_owned(),
            "${k8s:../secret:key}".to_owned(),
        ] {
            assert!(resolve(&restricted, &text).is_err(), "{text}");
        }
        assert_eq!(
            resolve(&restricted, &format!("${{mine:{path}:token}}")),
            Ok("t".to_owned())
        );
    }
}
