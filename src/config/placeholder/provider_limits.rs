//! `allowed.paths` and `allowlist.pattern`: which files and variables a config provider may read.

use std::path::{Component, Path, PathBuf};

use crate::config::syntax::java;
use crate::config::value;

/// One restriction, with the worker property that sets it.
#[derive(Clone)]
pub(super) struct Limit {
    property: String,
    allowed: Allowed,
}

#[derive(Clone)]
enum Allowed {
    Paths(Vec<PathBuf>),
    /// Compiled only when used, since their number is not yet limited. An invalid pattern allows
    /// nothing.
    Variables(String),
}

impl Limit {
    /// The restriction that `property`, which ends in `parameter`, sets.
    pub(super) fn new(property: &str, parameter: &str, text: &str) -> Option<Self> {
        let allowed = match parameter {
            "param.allowed.paths" if !text.trim().is_empty() => {
                Allowed::Paths(value::list(text).into_iter().map(PathBuf::from).collect())
            }
            "param.allowlist.pattern" => Allowed::Variables(text.to_owned()),
            _ => return None,
        };
        let property = property.to_owned();
        Some(Self { property, allowed })
    }

    pub(super) fn property(&self) -> &str {
        &self.property
    }

    pub(super) fn is_of_paths(&self) -> bool {
        matches!(self.allowed, Allowed::Paths(_))
    }

    fn roots(&self) -> &[PathBuf] {
        match &self.allowed {
            Allowed::Paths(roots) => roots,
            Allowed::Variables(_) => &[],
        }
    }
}

/// Every group must allow an access, and does so if it is empty or one of its limits does.
#[derive(Clone, Default)]
pub(super) struct Limits(pub(super) Vec<Vec<Limit>>);

impl Limits {
    pub(super) fn check_variable(&self, name: &str) -> Result<(), String> {
        self.check(&format!("the variable {name}"), |limit| {
            let Allowed::Variables(pattern) = &limit.allowed else {
                return false;
            };
            java::whole(pattern).is_ok_and(|names| names.is_match(name).unwrap_or(false))
        })
    }

    /// The path to open. Links are resolved on both sides, and at each read, because Kubernetes
    /// replaces their targets.
    pub(super) fn check_path(&self, path: &Path) -> Result<PathBuf, String> {
        let real = path.canonicalize();
        let climbs = path.components().any(|part| part == Component::ParentDir);
        self.check(&path.display().to_string(), |limit| {
            limit.roots().iter().any(|root| match &real {
                Ok(real) => root.canonicalize().is_ok_and(|root| real.starts_with(root)),
                // Only within an allowed directory may the error tell that a file is missing.
                Err(_) => !climbs && path.starts_with(root),
            })
        })?;
        match real {
            // A pipe, such as /dev/stdin, has no real path.
            _ if self.0.iter().all(Vec::is_empty) => Ok(path.to_owned()),
            Ok(real) => Ok(real),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }

    fn check(&self, what: &str, allows: impl Fn(&Limit) -> bool) -> Result<(), String> {
        let denies = |group: &&Vec<Limit>| !group.is_empty() && !group.iter().any(&allows);
        match self.0.iter().find(denies) {
            Some(group) => Err(format!("{} does not allow {what}", group[0].property)),
            None => Ok(()),
        }
    }
}

/// Whether `path` holds the variables of a process.
pub(super) fn is_environment(path: &Path) -> bool {
    path.canonicalize()
        .is_ok_and(|real| real.starts_with("/proc") && real.ends_with("environ"))
}
