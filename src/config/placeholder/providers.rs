//! The config providers that are built in or declared, and the restrictions that apply to each.

use std::collections::BTreeMap;

use super::provider_limits::{Limit, Limits};
use super::remote::Service;
use crate::config::files::Pairs;

/// Where a provider looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lookup {
    Env,
    File,
    Dir,
    Remote(Service),
    Unknown,
}

#[derive(Clone)]
pub(super) struct Provider {
    pub(super) kind: Lookup,
    pub(super) class: String,
    /// The restrictions that are declared under its name.
    pub(super) declared_limits: Vec<Limit>,
    /// The restrictions that apply to it.
    pub(super) limits: Limits,
    pub(super) parameters: BTreeMap<String, String>,
}

impl Provider {
    pub(super) fn new(kind: Lookup) -> Self {
        Self {
            kind,
            class: String::new(),
            declared_limits: Vec::new(),
            limits: Limits::default(),
            parameters: BTreeMap::new(),
        }
    }

    pub(super) fn can_enforce(&self, limit: &Limit) -> bool {
        match self.kind {
            Lookup::File | Lookup::Dir => limit.is_of_paths(),
            Lookup::Env => !limit.is_of_paths(),
            Lookup::Remote(_) | Lookup::Unknown => false,
        }
    }

    /// Those limits of `providers` that concern what this one reads.
    pub(super) fn limits_among<'a>(
        &self,
        providers: impl IntoIterator<Item = &'a Provider>,
    ) -> Vec<Limit> {
        let limits = providers.into_iter().flat_map(|it| &it.declared_limits);
        limits.filter(|it| self.can_enforce(it)).cloned().collect()
    }
}

/// The providers that need no declaration.
pub(super) const BUILT_IN: [(&str, Lookup); 5] = [
    ("env", Lookup::Env),
    ("strimzienv", Lookup::Env),
    ("file", Lookup::File),
    ("dir", Lookup::Dir),
    ("directory", Lookup::Dir),
];

pub(super) fn built_in() -> BTreeMap<String, Provider> {
    let providers = BUILT_IN.map(|(name, kind)| (name.to_owned(), Provider::new(kind)));
    providers.into()
}

/// Applies the restrictions that `pairs` declare. A provider that they neither declare nor restrict
/// may read only what their restricted providers may, so that no other name bypasses a restriction.
pub(super) fn restrict(pairs: &Pairs, providers: &mut BTreeMap<String, Provider>) {
    let mut declared = built_in();
    declare(pairs, &mut declared);
    for (name, provider) in providers {
        let namesake = declared.get(name).filter(|it| it.kind == provider.kind);
        let mut limits = provider.limits_among(namesake);
        if limits.is_empty() && namesake.is_none_or(|it| it.class.is_empty()) {
            limits = provider.limits_among(declared.values());
        }
        provider.limits.0.push(limits);
    }
}

/// Adds the providers that `worker` declares.
pub(super) fn declare(worker: &Pairs, providers: &mut BTreeMap<String, Provider>) {
    for (property, text) in worker {
        let Some((name, what)) = property
            .strip_prefix("config.providers.")
            .and_then(|rest| rest.split_once('.'))
        else {
            continue;
        };
        let provider = providers
            .entry(name.to_owned())
            .or_insert_with(|| Provider::new(Lookup::Unknown));
        match what {
            "class" => {
                provider.class = text.trim().to_owned();
                provider.kind = match provider.class.rsplit('.').next() {
                    Some("EnvVarConfigProvider") => Lookup::Env,
                    Some("FileConfigProvider") => Lookup::File,
                    Some("DirectoryConfigProvider") => Lookup::Dir,
                    _ => Service::of_class(&provider.class).map_or(Lookup::Unknown, Lookup::Remote),
                };
            }
            "param.allowed.paths" | "param.allowlist.pattern" => {
                provider
                    .declared_limits
                    .retain(|it| it.property() != property);
                provider
                    .declared_limits
                    .extend(Limit::new(property, what, text));
            }
            _ => {
                let name = what.strip_prefix("param.").filter(|_| !text.is_empty());
                provider
                    .parameters
                    .extend(name.map(|name| (name.to_ascii_lowercase(), text.clone())));
            }
        }
    }
}
