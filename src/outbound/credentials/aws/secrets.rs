//! AWS Secrets Manager and the Parameter Store of Systems Manager, which share one protocol.

use bytes::Bytes;
use hyper::{Request, Response};
use reqsign_core::Context;
use reqsign_core::hash::hex_sha256;
use serde_json::{Value, json};

use super::context::{context, failure};
use super::{AwsIdentity, signer};
use crate::common::error::Failure;
use crate::config::placeholder::remote::{Reference, Resource, Service};

/// The response for a secret or parameter, if it exists.
pub(in crate::outbound::credentials) async fn get(
    resource: &Resource,
) -> Result<Option<Value>, Failure> {
    let name = &resource.name;
    let (service, variable, action, body) = match resource.service {
        Service::SecretsManager => (
            "secretsmanager",
            "SECRETS_MANAGER",
            "secretsmanager.GetSecretValue",
            json!({ "SecretId": name }),
        ),
        _ => (
            "ssm",
            "SSM",
            "AmazonSSM.GetParameter",
            json!({ "Name": name, "WithDecryption": true }),
        ),
    };
    let identity = AwsIdentity::default();
    let context = context()?;
    let of_arn = name
        .strip_prefix("arn:")
        .and_then(|rest| rest.split(':').nth(2));
    let region = identity
        .region(of_arn.or(resource.parameter("region")))
        .await?;
    let url = endpoint_override(&context, resource, variable).unwrap_or_else(|| {
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        format!("https://{service}.{region}.amazonaws.com{suffix}/")
    });
    let signer = signer(&context, &identity.keys(&region).await?, service, &region);
    let response = async {
        let body = Bytes::from(body.to_string());
        let (mut head, body) = Request::post(url)
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", action)
            .header(
                "x-amz-content-sha256",
                hex_sha256(context.crypto_provider()?, &body)?,
            )
            .body(body)?
            .into_parts();
        signer.sign(&mut head, None).await?;
        context.http_send(Request::from_parts(head, body)).await
    };
    outcome(&response.await.map_err(|error| failure(action, &error))?)
}

fn endpoint_override(context: &Context, resource: &Resource, service: &str) -> Option<String> {
    let variables = [&format!("AWS_ENDPOINT_URL_{service}"), "AWS_ENDPOINT_URL"]
        .map(|name| context.env_var(name));
    let configured = resource.parameter("endpoint").map(str::to_owned);
    configured
        .into_iter()
        .chain(variables.into_iter().flatten())
        .find(|url| !url.is_empty())
}

/// Only the error code is reported: the message can quote the request with its session token.
fn outcome(response: &Response<Bytes>) -> Result<Option<Value>, Failure> {
    let status = response.status();
    let body: Value = serde_json::from_slice(response.body())
        .map_err(|_| Failure::retriable(format!("HTTP status {status} without a JSON body")))?;
    if status.is_success() {
        return Ok(Some(body));
    }
    let code = body["__type"]
        .as_str()
        .and_then(|name| name.rsplit('#').next())
        .unwrap_or_default();
    let text = format!("HTTP status {status}: {code:.64}");
    match code {
        "ResourceNotFoundException" | "ParameterNotFound" => Ok(None),
        "ThrottlingException" | "ExpiredTokenException" => Err(Failure::retriable(text)),
        _ => Err(Failure::config(text)),
    }
}

/// The whole value, or one member of a secret that is a JSON object.
pub(in crate::outbound::credentials) fn select(
    reference: &Reference,
    response: &Value,
) -> Result<Option<String>, &'static str> {
    let text = response["SecretString"]
        .as_str()
        .or(response["Parameter"]["Value"].as_str());
    let text = text.ok_or("holds binary data, which is not supported")?;
    if reference.key.is_empty() {
        return Ok(Some(text.to_owned()));
    }
    let members: Value = serde_json::from_str(text).map_err(|_| "is not JSON; omit the key")?;
    Ok(match &members[&reference.key] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        // Secrets that RDS manages hold the port as a number.
        other => Some(other.to_string()),
    })
}
