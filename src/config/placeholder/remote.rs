//! Placeholders whose values live in another service. `credentials` fetches them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::config::secret::Secret;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Service {
    KubernetesSecret,
    KubernetesConfigMap,
    SecretsManager,
    ParameterStore,
}

impl Service {
    /// By full name: other vendors use the same simple names with another syntax.
    pub(super) fn of_class(class: &str) -> Option<Self> {
        const AWS: &str = "com.amazonaws.kafka.config.providers";
        Some(match class.rsplit_once('.')? {
            ("io.strimzi.kafka", "KubernetesSecretConfigProvider") => Self::KubernetesSecret,
            ("io.strimzi.kafka", "KubernetesConfigMapConfigProvider") => Self::KubernetesConfigMap,
            (AWS, "SecretsManagerConfigProvider") => Self::SecretsManager,
            (AWS, "SsmParamStoreConfigProvider") => Self::ParameterStore,
            _ => return None,
        })
    }
}

/// What one request returns.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Resource {
    pub(crate) service: Service,
    pub(crate) name: String,
    /// The provider's `param.*`, by lower-case name, which is all that `CONNECT_*` variables can express.
    parameters: BTreeMap<String, String>,
}

impl Resource {
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters
            .get(&name.to_ascii_lowercase())
            .map(|value| value.trim_end_matches(' '))
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.service {
            Service::KubernetesSecret => "Kubernetes Secret",
            Service::KubernetesConfigMap => "Kubernetes ConfigMap",
            Service::SecretsManager => "AWS secret",
            Service::ParameterStore => "SSM parameter",
        };
        write!(f, "{kind} {:?}", self.name)
    }
}

/// One placeholder.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) resource: Resource,
    /// Empty for the whole value.
    pub(crate) key: String,
}

impl Reference {
    /// From `${provider:path:key}`; without a second colon the path is empty.
    pub(super) fn new(
        service: Service,
        parameters: &BTreeMap<String, String>,
        path: &str,
        key: &str,
    ) -> Result<Self, &'static str> {
        let decoded = |text: &str| {
            percent_encoding::percent_decode_str(text)
                .decode_utf8()
                .map(String::from)
                .map_err(|_| "its percent-encoded bytes are not UTF-8")
        };
        // `?ttl=` asks Connect to poll; here each new connection gets current values.
        let bare_key = decoded(key.split('?').next().unwrap_or(key))?;
        let (name, key) = match service {
            Service::KubernetesSecret | Service::KubernetesConfigMap => {
                let is_name = |part: &str| part.starts_with(|c: char| c.is_ascii_alphanumeric());
                if key.is_empty() || path.matches('/').count() > 1 || !path.split('/').all(is_name)
                {
                    return Err("expected ${provider:[namespace/]name:key}");
                }
                (path.to_owned(), key.to_owned())
            }
            _ if path == "arn" => return Err("write the colons of an ARN as %3A"),
            Service::SecretsManager if !path.is_empty() => (decoded(path)?, bare_key),
            _ if bare_key.is_empty() => return Err("the name is missing"),
            _ => (bare_key, String::new()),
        };
        Ok(Self {
            resource: Resource {
                service,
                name,
                parameters: parameters.clone(),
            },
            key,
        })
    }

    /// Replaces the value in offline validation. Different placeholders get different ones.
    pub(super) fn stand_in(&self) -> String {
        let text = format!("unresolved_{}_{}", self.resource.name, self.key);
        text.to_ascii_lowercase()
            .replace(|c: char| !c.is_ascii_alphanumeric(), "_")
    }
}

/// The value of each placeholder, or why there is none.
pub(crate) type Values = BTreeMap<Reference, Result<Secret, String>>;

/// The values fetched so far. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RemoteValues(Arc<Mutex<Fetched>>);

#[derive(Clone, Default)]
struct Fetched {
    values: Values,
    /// `None` while a provider is unavailable.
    confirmed_at: Option<Instant>,
}

impl RemoteValues {
    pub(crate) fn get(&self, reference: &Reference) -> Option<Result<Secret, String>> {
        self.0.lock().values.get(reference).cloned()
    }

    /// Replaces the values, and returns whether the previous ones were current when they were stored.
    pub(crate) fn update(&self, values: Values, are_current: bool) -> bool {
        let fetched = Fetched {
            values,
            confirmed_at: are_current.then(Instant::now),
        };
        std::mem::replace(&mut *self.0.lock(), fetched)
            .confirmed_at
            .is_some()
    }

    /// Time since all providers confirmed the values.
    pub(crate) fn age(&self) -> Duration {
        self.0
            .lock()
            .confirmed_at
            .map_or(Duration::MAX, |at| at.elapsed())
    }

    /// A copy that is updated on its own.
    pub(in crate::config) fn detached(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }
}
