//! Secrets and ConfigMaps from the Kubernetes API, with the pod's service account. The variables
//! that override it are those of the Java client in Strimzi's providers. Kubeconfig files are not read.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::header::AUTHORIZATION;
use hyper::{Request, StatusCode};
use serde_json::Value;

use crate::common::decoding::{Decoded, NOT_UTF8, check_variables};
use crate::common::error::Failure;
use crate::common::keystore;
use crate::config::placeholder::remote::{Reference, Resource, Service};
use crate::outbound::http_client::{HttpClient, HttpOptions, encode_component, is_transient};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The object, if it exists.
pub(super) async fn get(resource: &Resource) -> Result<Option<Value>, Failure> {
    let response = {
        let request = request(resource)?;
        client()?.send(request).await?
    };
    match response.status() {
        StatusCode::OK => serde_json::from_slice(response.body())
            .map(Some)
            .map_err(|_| Failure::retriable("the response is not JSON")),
        StatusCode::NOT_FOUND => Ok(None),
        StatusCode::FORBIDDEN => Err(Failure::config(
            "permission denied; grant the service account the verb \"get\" on it",
        )),
        status if is_transient(status) => Err(Failure::retriable(format!("HTTP status {status}"))),
        status => Err(Failure::config(format!("HTTP status {status}"))),
    }
}

/// The values of all keys that match, where `*` and `?` are wildcards, in the order of their names.
pub(super) fn select(
    reference: &Reference,
    object: &Value,
) -> Result<Option<String>, &'static str> {
    let pattern = fancy_regex::escape(&reference.key)
        .replace(r"\*", ".*")
        .replace(r"\?", ".");
    let pattern =
        fancy_regex::Regex::new(&format!("^{pattern}$")).map_err(|_| "cannot match this key")?;
    let entries = object["data"].as_object().into_iter().flatten();
    let matching = entries.filter(|(key, _)| pattern.is_match(key).unwrap_or(false));
    let values = matching.map(|(_, value)| match reference.resource.service {
        Service::KubernetesSecret => {
            String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
        }
        _ => value.as_str().map(str::to_owned),
    });
    let values = values
        .collect::<Option<Vec<_>>>()
        .ok_or("holds binary data; mount it as a file")?;
    let separator = reference.resource.parameter("separator").unwrap_or("\n");
    Ok((!values.is_empty()).then(|| values.join(separator)))
}

fn request(resource: &Resource) -> Result<Request<Bytes>, Failure> {
    check_variables("KUBERNETES_").map_err(Failure::config)?;
    let server = server()?;
    let (namespace, name) = match (resource.name.split_once('/'), variable("NAMESPACE")) {
        (Some((namespace, name)), _) => (namespace.to_owned(), name),
        (None, Some(namespace)) => (namespace, &*resource.name),
        (None, None) => (read_text(None, "namespace")?, &*resource.name),
    };
    let kind = match resource.service {
        Service::KubernetesSecret => "secrets",
        _ => "configmaps",
    };
    // The kubelet rotates the token, so it is read for each request.
    let token = match variable("AUTH_TOKEN") {
        Some(token) => token,
        None => read_text(variable("AUTH_SERVICEACCOUNT_TOKEN"), "token")?,
    };
    let namespace = encode_component(&namespace);
    let name = encode_component(name);
    Request::get(format!(
        "{server}/api/v1/namespaces/{namespace}/{kind}/{name}"
    ))
    .header(AUTHORIZATION, format!("Bearer {token}"))
    .body(Bytes::new())
    .map_err(|_| Failure::config("invalid address or token for the Kubernetes API"))
}

fn server() -> Result<String, Failure> {
    let port = variable("SERVICE_PORT").unwrap_or_else(|| "443".to_owned());
    match (variable("MASTER"), variable("SERVICE_HOST")) {
        (Some(url), _) => Ok(url.trim_end_matches('/').to_owned()),
        (None, Some(host)) if host.contains(':') => Ok(format!("https://[{host}]:{port}")),
        (None, Some(host)) => Ok(format!("https://{host}:{port}")),
        (None, None) => Err(Failure::config(
            "not running in a pod; set KUBERNETES_MASTER, KUBERNETES_CERTS_CA_FILE and KUBERNETES_AUTH_TOKEN",
        )),
    }
}

fn client() -> Result<HttpClient, Failure> {
    let pem = read(variable("CERTS_CA_FILE"), "ca.crt")?;
    let trust = keystore::certificates(&pem, None)
        .map_err(|error| Failure::config(format!("the cluster's CA file {error}")))?;
    HttpClient::new(HttpOptions {
        trust: Some(trust),
        timeout: Duration::from_secs(10),
        ..HttpOptions::default()
    })
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("KUBERNETES_{name}"))
        .ok()
        .filter(|value| !value.is_empty())
}

/// The file at `path`, or else the service account's file of this name.
fn read(path: Option<String>, name: &str) -> Result<Vec<u8>, Failure> {
    let path = path.unwrap_or_else(|| format!("{SERVICE_ACCOUNT}/{name}"));
    crate::common::file::read(&path).map_err(|error| {
        Failure::config(format!(
            "cannot read {path} (a pod needs automountServiceAccountToken): {error}"
        ))
    })
}

fn read_text(path: Option<String>, name: &str) -> Result<String, Failure> {
    let bytes = read(path, name)?;
    let decoded = Decoded::new(&bytes);
    if !decoded.is_intact() {
        return Err(Failure::config(format!(
            "the service account's {name} {NOT_UTF8}"
        )));
    }
    Ok(decoded.text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undecodable_token_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display().to_string();
        std::fs::write(&file, b"t\n").unwrap();
        assert_eq!(read_text(Some(path.clone()), "token").unwrap(), "t");
        std::fs::write(&file, b"planted\xfc").unwrap();
        let text = read_text(Some(path), "token").unwrap_err().to_string();
        assert!(
            text.contains(NOT_UTF8) && !text.contains("planted"),
            "{text}"
        );
    }
}
