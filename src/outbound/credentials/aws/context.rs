//! Connects reqsign to our HTTP client, file reader and OpenSSL.

use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, Response};
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sha;
use openssl::sign::Signer;
use reqsign_aws_v4::EMPTY_STRING_SHA256;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Context, Error, ErrorKind, FileRead, HttpSend, StaticEnv};

use crate::common::decoding::{NOT_UTF8, check_variables};
use crate::common::error::Failure;
use crate::common::keystore;
use crate::common::log::LogCode;
use crate::outbound::http_client::{HttpClient, HttpOptions, Proxy, is_transient};

/// No file can have this path.
const PARSED_CONFIG: &str = "\0config";

pub(super) fn context() -> Result<Context, Failure> {
    check_variables("AWS_")
        .map_err(|text| Failure::config(text).coded(LogCode::CredentialsUnavailable))?;
    let bundle = std::env::var("AWS_CA_BUNDLE")
        .ok()
        .filter(|path| !path.is_empty());
    let trust = bundle.map(|path| {
        let invalid = |text: String| {
            Failure::config(format!("AWS_CA_BUNDLE {path} {text}"))
                .coded(LogCode::CredentialsUnavailable)
        };
        let bytes = crate::common::file::read(&path)
            .map_err(|error| invalid(format!("cannot be read: {error}")))?;
        keystore::certificates(&bytes, None).map_err(|error| invalid(error.to_string()))
    });
    let options = || HttpOptions {
        connect_timeout: Duration::from_secs(3),
        timeout: Duration::from_secs(10),
        ..HttpOptions::default()
    };
    let http = Http {
        plain: HttpClient::new(options())?,
        secure: HttpClient::new(HttpOptions {
            trust: trust.transpose()?,
            proxy: Proxy::Environment,
            ..options()
        })?,
    };
    // reqsign's `OsEnv` panics when it lists the variables, if any of them is not UTF-8.
    let environment = StaticEnv {
        home_dir: std::env::home_dir(),
        envs: std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect(),
    };
    Ok(Context::new()
        .with_env(environment)
        .with_file_read(Files::default())
        .with_http_send(http)
        .with_crypto(Crypto::Standard))
}

/// `context` with `config` as its config file, of which the default profile is selected. It has no credentials
/// file, because reqsign would parse that by its own rules.
pub(super) fn with_config(context: &Context, config: String) -> Context {
    let mut envs = context.env_vars();
    envs.remove("AWS_PROFILE");
    envs.insert("AWS_CONFIG_FILE".to_owned(), PARSED_CONFIG.to_owned());
    envs.insert(
        "AWS_SHARED_CREDENTIALS_FILE".to_owned(),
        "/dev/null".to_owned(),
    );
    let home_dir = context.home_dir();
    context
        .clone()
        .with_env(StaticEnv { home_dir, envs })
        .with_file_read(Files { config })
}

/// For presigning only.
pub(super) fn for_tokens() -> Context {
    Context::new().with_crypto(Crypto::EmptyPayload)
}

pub(super) fn failure(attempt: &str, error: &Error) -> Failure {
    // A response follows the first colon, and can quote the request with its session token.
    let message = error.to_string();
    let mut text = format!(
        "{attempt}: {}",
        message.split(':').next().unwrap_or_default()
    );
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    let transport = causes.find_map(|cause| cause.downcast_ref::<Failure>());
    if let Some(cause) = transport {
        text = format!("{text}: {cause}");
    }
    let is_outage =
        transport.is_some() || error.is_retryable() || message.starts_with("IDPCommunicationError");
    match error.kind() {
        ErrorKind::Unexpected | ErrorKind::RateLimited => {
            Failure::retriable(text).coded(LogCode::CredentialsUnavailable)
        }
        _ if is_outage => Failure::retriable(text).coded(LogCode::CredentialsUnavailable),
        _ => Failure::config(text)
            .coded(LogCode::CredentialsUnavailable)
            .about_access(),
    }
}

#[derive(Debug)]
struct Http {
    /// Container and instance credentials are local and unencrypted: they must not pass a proxy.
    plain: HttpClient,
    secure: HttpClient,
}

impl HttpSend for Http {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let client = match request.uri().scheme_str() {
            Some("https") => &self.secure,
            _ => &self.plain,
        };
        let response = client
            .send(request)
            .await
            .and_then(|response| match response.status() {
                status if is_transient(status) => {
                    Err(Failure::retriable(format!("HTTP status {status}")))
                }
                _ => Ok(response),
            });
        response.map_err(|failure| Error::unexpected("request failed").with_source(failure))
    }
}

/// Reads token files as they are. reqsign would replace the bytes that are not UTF-8.
#[derive(Default)]
struct Files {
    /// The content of [`PARSED_CONFIG`].
    config: String,
}

impl fmt::Debug for Files {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Files")
    }
}

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        if path == PARSED_CONFIG {
            return Ok(self.config.clone().into_bytes());
        }
        let bytes = crate::common::file::read(path)?;
        if str::from_utf8(&bytes).is_err() || bytes.contains(&0) {
            let cause = Failure::config(format!("{path} {NOT_UTF8}"));
            return Err(Error::config_invalid("invalid token file").with_source(cause));
        }
        Ok(bytes)
    }
}

#[derive(Debug)]
enum Crypto {
    Standard,
    /// reqsign presigns as S3 requires, with `UNSIGNED-PAYLOAD` at the end of the canonical request,
    /// and has no option for it. MSK and RDS require the hash of an empty body there.
    EmptyPayload,
}

impl CryptoProvider for Crypto {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        Ok(sha::sha1(input))
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(match (self, input.strip_suffix(b"UNSIGNED-PAYLOAD")) {
            (Self::EmptyPayload, Some(request)) => {
                sha::sha256(&[request, EMPTY_STRING_SHA256.as_bytes()].concat())
            }
            _ => sha::sha256(input),
        })
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        hmac(MessageDigest::sha1(), key, input)
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        hmac(MessageDigest::sha256(), key, input)
    }
}

fn hmac<const N: usize>(
    digest: MessageDigest,
    key: &[u8],
    input: &[u8],
) -> reqsign_core::Result<[u8; N]> {
    let mac = PKey::hmac(key).and_then(|key| Signer::new(digest, &key)?.sign_oneshot_to_vec(input));
    mac.ok()
        .and_then(|mac| mac.try_into().ok())
        .ok_or_else(|| Error::unexpected("HMAC failed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_undecodable_token_file_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"planted\xfc").unwrap();
        let path = file.path().to_str().unwrap();
        let error = Files::default().file_read(path).await.unwrap_err();
        let text = failure("load AWS credentials", &error).to_string();
        assert!(
            text.contains(NOT_UTF8) && !text.contains("planted"),
            "{text}"
        );
    }
}
