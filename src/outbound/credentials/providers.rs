//! Fetches the values of remote config providers, so that `config` itself stays offline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::aws::secrets;
use super::cache::{Cache, Lease};
use super::kubernetes;
use crate::common::error::{Class, Failure};
use crate::common::log::{LogCode, warn};
use crate::config::placeholder::remote::{Reference, Resource, Service};
use crate::config::{Definition, Secret};

/// How long a response is reused. Values are only requested when a connection is opened or fails.
pub(super) const MAX_AGE: Duration = Duration::from_secs(5);

/// `None` stands for a resource that does not exist.
static RESPONSES: Cache<Resource, Option<Arc<Value>>> = Cache::new();

/// Records a value or an error for each remote placeholder. An outage keeps an earlier value.
///
/// # Errors
/// `Retriable`: a provider is unavailable, and there is no earlier value.
pub(crate) async fn fetch(definition: &Definition) -> Result<(), Failure> {
    let known = definition.remote_values();
    let mut values = BTreeMap::new();
    let mut outage = None;
    let mut kept = None;
    // One response for all keys of a resource, so that a user and its password change together.
    for references in definition
        .remote_references()
        .chunk_by(|a, b| a.resource == b.resource)
    {
        let resource = &references[0].resource;
        let response = RESPONSES
            .get(resource.clone(), request(resource.clone()))
            .await;
        for reference in references {
            let value = match (&response, known.get(reference)) {
                (Ok(response), _) => select(reference, response.as_deref()).map(Secret::new),
                (Err(failure), _) if failure.class() != Class::Retriable => {
                    Err(failure.to_string())
                }
                (Err(failure), Some(Ok(earlier))) => {
                    kept = Some(failure.to_string());
                    Ok(earlier)
                }
                (Err(failure), _) => Err(outage.insert(failure.to_string()).clone()),
            };
            values.insert(reference.clone(), value);
        }
    }
    let was_current = known.update(values, kept.is_none());
    if let Some(text) = kept.filter(|_| was_current) {
        warn!(
            LogCode::ConfigProviderUnavailable,
            "{text}; keeping the last values of the config provider"
        );
    }
    outage.map_or(Ok(()), |text| {
        Err(Failure::retriable(text).coded(LogCode::ConfigProviderUnavailable))
    })
}

async fn request(resource: Resource) -> Result<Lease<Option<Arc<Value>>>, Failure> {
    let response = match resource.service {
        Service::KubernetesSecret | Service::KubernetesConfigMap => {
            kubernetes::get(&resource).await
        }
        Service::SecretsManager | Service::ParameterStore => secrets::get(&resource).await,
    };
    let response = response.map_err(|failure| failure.within(&format!("read {resource}")))?;
    Ok(Lease {
        value: response.map(Arc::new),
        renew_after: MAX_AGE,
        expires_at: None,
    })
}

fn select(reference: &Reference, response: Option<&Value>) -> Result<String, String> {
    let Reference { resource, key } = reference;
    let value = response.map(|response| match resource.service {
        Service::KubernetesSecret | Service::KubernetesConfigMap => {
            kubernetes::select(reference, response)
        }
        Service::SecretsManager | Service::ParameterStore => secrets::select(reference, response),
    });
    match value
        .transpose()
        .map_err(|text| format!("{resource} {text}"))?
    {
        Some(Some(value)) => Ok(value),
        _ if resource.parameter("NotFoundStrategy") == Some("ignore") => Ok(String::new()),
        Some(None) => Err(format!("{resource} has no key {key:?}")),
        None => Err(format!("{resource} does not exist")),
    }
}
