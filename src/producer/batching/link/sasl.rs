//! SASL authentication: PLAIN, SCRAM, and OAUTHBEARER with MSK IAM tokens.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use openssl::hash::MessageDigest;

use super::super::wire::{Request, Response, SaslBytes, code};
use super::connection::Connection;
use super::scram::{Scram, ScramError};
use super::{Cause, LinkError, random_below};
use crate::common::error::{Class, Failure};
use crate::config::Secret;
use crate::kafka::{IAM_INVALID, IAM_UNAVAILABLE, is_refusal};
use crate::outbound::credentials::{MskIam, Token};

/// Sessions get ever shorter while a token approaches its expiry. This limits the rate of renewals.
const MIN_LIFETIME: Duration = Duration::from_millis(250);
/// Keeps a broker's number within the range of a timer.
const MAX_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// The configured way to authenticate.
pub(crate) struct Login(Source);

enum Source {
    Fixed(Credential),
    MskIam {
        iam: Box<MskIam>,
        has_worked: AtomicBool,
    },
}

/// What one connection authenticates with.
#[derive(Clone)]
pub(super) struct Credential {
    mechanism: String,
    method: Method,
    /// The password or token.
    secret: Secret,
}

#[derive(Clone)]
enum Method {
    Plain { user: String },
    Scram { user: String, digest: MessageDigest },
    Bearer,
}

/// An authentication that expires. After that, the broker closes the connection at the next request.
#[derive(Clone, Copy)]
pub(super) struct SaslSession {
    pub(super) renew_at: Instant,
    /// Leaves a request time to reach the broker.
    pub(super) usable_until: Instant,
}

impl Login {
    /// `None` if the mechanism takes no password.
    pub(crate) fn with_password(mechanism: &str, user: &str, password: &str) -> Option<Self> {
        let user = user.to_owned();
        let method = match mechanism {
            "PLAIN" => Method::Plain { user },
            "SCRAM-SHA-256" => Method::Scram {
                user,
                digest: MessageDigest::sha256(),
            },
            "SCRAM-SHA-512" => Method::Scram {
                user,
                digest: MessageDigest::sha512(),
            },
            _ => return None,
        };
        Some(Self(Source::Fixed(Credential {
            mechanism: mechanism.to_owned(),
            method,
            secret: Secret::new(password),
        })))
    }

    pub(crate) fn with_msk_iam(iam: MskIam) -> Self {
        Self(Source::MskIam {
            iam: Box::new(iam),
            has_worked: AtomicBool::new(false),
        })
    }

    /// Signs a new token each time, because a session ends with the token that it began with.
    pub(super) async fn credential(&self) -> Result<Credential, LinkError> {
        match &self.0 {
            Source::Fixed(credential) => Ok(credential.clone()),
            Source::MskIam { iam, has_worked } => {
                Credential::from_token(iam.token().await, has_worked)
            }
        }
    }
}

impl Credential {
    /// A configuration error is permanent only if no token has been created yet.
    pub(super) fn from_token(
        token: Result<Token, Failure>,
        has_worked: &AtomicBool,
    ) -> Result<Self, LinkError> {
        let has_worked = has_worked.fetch_or(token.is_ok(), Ordering::Relaxed);
        match token {
            Ok(token) if token.expires_at > SystemTime::now() => Ok(Self {
                mechanism: "OAUTHBEARER".to_owned(),
                method: Method::Bearer,
                secret: token.value,
            }),
            Ok(_) => Err(LinkError::new(
                Cause::TokenUnavailable,
                format!("{IAM_UNAVAILABLE}: the AWS credentials have expired"),
            )),
            Err(failure) if failure.class() == Class::Config && !has_worked => Err(LinkError::new(
                Cause::TokenInvalid,
                format!("{IAM_INVALID}: {failure}"),
            )),
            Err(failure) => Err(LinkError::new(
                Cause::TokenUnavailable,
                format!("{IAM_UNAVAILABLE}: {failure}"),
            )),
        }
    }

    /// Authenticates the connection, and sets its session.
    pub(super) async fn authenticate(&self, connection: &mut Connection) -> Result<(), LinkError> {
        select_mechanism(connection, &self.mechanism).await?;
        let secret = self.secret.reveal();
        match &self.method {
            Method::Plain { user } => {
                exchange(connection, &format!("\0{user}\0{secret}")).await?;
            }
            Method::Scram { user, digest } => {
                let scram = Scram::new(*digest, user, uuid::Uuid::new_v4().simple().to_string());
                let challenge = exchange(connection, &scram.first_message()).await?;
                let proof = scram.prove(secret, &challenge)?;
                let confirmation = exchange(connection, &proof.message).await?;
                proof.verify(&confirmation)?;
            }
            Method::Bearer => {
                let message = format!("n,,\x01auth=Bearer {secret}\x01\x01");
                // A broker rejects a token with a challenge that has no error code.
                let challenge = exchange(connection, &message).await?;
                if !challenge.is_empty() {
                    return Err(rejection(
                        code::SASL_AUTHENTICATION_FAILED,
                        &String::from_utf8_lossy(&challenge),
                    ));
                }
            }
        }
        Ok(())
    }
}

async fn select_mechanism(connection: &mut Connection, mechanism: &str) -> Result<(), LinkError> {
    let request = Request::SaslHandshake {
        mechanism: mechanism.to_owned(),
    };
    let Response::SaslHandshake(response) = connection.call(request).await? else {
        return Err(LinkError::unexpected_response());
    };
    if response.error == code::NONE {
        return Ok(());
    }
    let message = format!(
        "SASL {mechanism} mechanism handshake failed with error {}; the listener offers {:?}",
        response.error, response.mechanisms
    );
    Err(LinkError::new(Cause::Authentication, message))
}

/// Sends one SASL message, and returns the broker's.
async fn exchange(connection: &mut Connection, message: &str) -> Result<Vec<u8>, LinkError> {
    let sent_at = Instant::now();
    let request = Request::SaslAuthenticate {
        bytes: SaslBytes(message.into()),
    };
    let Response::SaslAuthenticate(response) = connection.call(request).await? else {
        return Err(LinkError::unexpected_response());
    };
    if response.error != code::NONE {
        let reason = response
            .message
            .unwrap_or_else(|| format!("error {}", response.error));
        return Err(rejection(response.error, &reason));
    }
    connection.session = SaslSession::new(sent_at, response.session_lifetime_ms);
    Ok(response.bytes.0)
}

/// MSK reports its limit on new connections with the code of wrong credentials.
fn rejection(error: i16, reason: &str) -> LinkError {
    let cause = if error == code::SASL_AUTHENTICATION_FAILED && !is_refusal(reason) {
        Cause::Authentication
    } else {
        Cause::SetupInterrupted
    };
    LinkError::new(cause, format!("SASL authentication error: {reason}"))
}

impl From<ScramError> for LinkError {
    fn from(error: ScramError) -> Self {
        rejection(code::SASL_AUTHENTICATION_FAILED, &error.to_string())
    }
}

impl SaslSession {
    fn new(began: Instant, lifetime_ms: i64) -> Option<Self> {
        let lifetime_ms = u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0)?;
        let percent = Duration::from_millis(lifetime_ms).clamp(MIN_LIFETIME, MAX_LIFETIME) / 100;
        Some(Self {
            // At random, because managed services limit the rate of new connections.
            renew_at: began + percent * (70 + random_below(16)),
            usable_until: began + percent * 90,
        })
    }
}
