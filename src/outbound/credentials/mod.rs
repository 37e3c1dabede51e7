//! Passwords, tokens and certificates that change while walpost runs.
//!
//! Requests to issuers run on one background thread, which starts at the first of them, and their
//! results are cached for all connectors. An unreachable issuer is a retriable error.
//!
//! A Kafka client keeps its password and certificates, so an attempt restarts if the client is failing and they
//! have changed. MSK IAM tokens are instead pushed into each client.

pub(crate) mod aws;
mod cache;
mod kubernetes;
pub(crate) mod providers;
mod source;

pub(crate) use aws::msk::{MskIam, Token};
pub(crate) use aws::rds::with_iam_token;
pub(crate) use aws::{AssumeRole, AwsIdentity, StaticKeys};
pub(crate) use cache::{RETRY_INTERVAL, spawn};
pub(crate) use source::{CredentialSource, Credentials, POLL_INTERVAL};
