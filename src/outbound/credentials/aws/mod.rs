//! AWS access keys and regions, and the tokens and requests that are signed with them.
//!
//! Unlike in the AWS CLI, half a pair of key variables is ignored with a warning.

mod context;
pub(crate) mod ini;
pub(super) mod msk;
mod profile;
pub(super) mod rds;
mod resolve;
pub(super) mod secrets;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider, IMDSv2RegionProvider,
    RequestSigner, StaticCredentialProvider,
};
use reqsign_core::{
    Context, ProvideCredential as _, ProvideCredentialDyn, SignRequest as _, Signer,
};

use super::cache::{Cache, Lease, RETRY_INTERVAL};
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::config::Secret;
use context::{context, failure, with_config};
use profile::{Profiles, selected};

/// The longest that MSK and RDS accept a token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(900);

/// Keys without an expiry can still be replaced in their file.
const REREAD_INTERVAL: Duration = Duration::from_secs(10);

/// Constant, because MSK rejects a reauthentication under another session name.
const SESSION_NAME: &str = "walpost";

static KEYS: Cache<(AwsIdentity, String), Credential> = Cache::new();

/// Whose keys sign; the default is the chain of AWS's SDKs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AwsIdentity {
    pub(crate) profile: Option<String>,
    pub(crate) role: Option<AssumeRole>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AssumeRole {
    pub(crate) arn: String,
    pub(crate) session_name: Option<String>,
    pub(crate) external_id: Option<Secret>,
    pub(crate) sts_region: Option<String>,
    /// Replaces the chain as the caller of STS.
    pub(crate) keys: Option<StaticKeys>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StaticKeys {
    pub(crate) id: String,
    pub(crate) secret: Secret,
    pub(crate) session_token: Option<Secret>,
}

impl AssumeRole {
    async fn assume(
        &self,
        context: &Context,
        caller: &Credential,
        region: &str,
        seconds: Option<u32>,
    ) -> Result<Credential, Failure> {
        let session_name = self.session_name.as_deref().unwrap_or(SESSION_NAME);
        let signer = signer(context, caller, "sts", region);
        let mut provider = AssumeRoleCredentialProvider::new(self.arn.clone(), signer)
            .with_role_session_name(session_name.to_owned())
            .with_region(region.to_owned())
            .with_regional_sts_endpoint();
        if let Some(id) = &self.external_id {
            provider = provider.with_external_id(id.reveal().to_owned());
        }
        if let Some(seconds) = seconds {
            provider = provider.with_duration_seconds(seconds);
        }
        // In a damaged file, the rest of the line may be the next setting, and so a secret.
        let arn = self.arn.split([' ', '\t']).next().unwrap_or_default();
        let attempt = format!("assume the AWS role {arn}");
        let keys = provider
            .provide_credential(context)
            .await
            .map_err(|error| failure(&attempt, &error))?;
        keys.ok_or_else(|| Failure::retriable(attempt).coded(LogCode::CredentialsUnavailable))
    }
}

/// A step of the credential chain.
enum Source<'a> {
    Provider(Box<dyn ProvideCredentialDyn<Credential = Credential>>),
    /// The named or default profile.
    Profile(Option<&'a str>),
}

impl AwsIdentity {
    /// `known`, or else the region of the environment, the profile or the instance.
    async fn region(&self, known: Option<&str>) -> Result<String, Failure> {
        let region = match known {
            Some(region) => Some(region.to_owned()),
            None => self.configured_region(&context()?).await?,
        };
        // It becomes part of host names.
        let valid = |region: &String| {
            region
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        region.filter(valid).ok_or_else(|| {
            Failure::config("the AWS region is unknown or invalid; set AWS_REGION")
                .coded(LogCode::CredentialsUnavailable)
        })
    }

    async fn configured_region(&self, context: &Context) -> Result<Option<String>, Failure> {
        if let Some(region) = environment_region(context) {
            return Ok(Some(region));
        }
        let name = selected(context, self.profile.as_deref());
        if let Some(region) = Profiles::read(context)?.get(&name).get("region") {
            return Ok(Some(region.to_owned()));
        }
        let region = IMDSv2RegionProvider::new().resolve_region(context).await;
        region.map_err(|error| failure("find the AWS region (set AWS_REGION)", &error))
    }

    async fn keys(&self, region: &str) -> Result<Credential, Failure> {
        let key = (self.clone(), region.to_owned());
        let (identity, region) = key.clone();
        KEYS.get(key, async move {
            let value = identity.load(&context()?, &region).await?;
            Ok(Lease {
                renew_after: remaining(&value)
                    .map_or(REREAD_INTERVAL, |left| RETRY_INTERVAL.max(left / 2)),
                expires_at: value.expires_in.map(|at| at.as_system_time()),
                value,
            })
        })
        .await
    }

    async fn load(&self, context: &Context, region: &str) -> Result<Credential, Failure> {
        let Some(role) = &self.role else {
            return self.chain(context, region).await;
        };
        let region = role
            .sts_region
            .as_deref()
            .filter(|region| *region != "aws-global")
            .unwrap_or(region);
        let caller = match &role.keys {
            Some(keys) => Credential {
                access_key_id: keys.id.clone(),
                secret_access_key: keys.secret.reveal().to_owned(),
                session_token: keys
                    .session_token
                    .as_ref()
                    .map(|token| token.reveal().to_owned()),
                expires_in: None,
            },
            None => self.chain(context, region).await?,
        };
        role.assume(&sts_context(context), &caller, region, None)
            .await
    }

    /// The first source that is configured decides. The crate's own chain continues after an error,
    /// which during an STS outage would replace a pod's role with that of its node.
    async fn chain(&self, context: &Context, region: &str) -> Result<Credential, Failure> {
        let session_name = context
            .env_var("AWS_ROLE_SESSION_NAME")
            .unwrap_or_else(|| SESSION_NAME.to_owned());
        let web_identity = AssumeRoleWithWebIdentityCredentialProvider::new()
            .with_role_session_name(session_name)
            .with_region(region.to_owned())
            .with_regional_sts_endpoint();
        let mut sources = Vec::new();
        if let Some(profile) = &self.profile {
            sources.push(Source::Profile(Some(profile)));
        }
        sources.extend([
            Source::Provider(Box::new(EnvCredentialProvider::new())),
            Source::Provider(Box::new(web_identity)),
            Source::Profile(None),
            Source::Provider(Box::new(ECSCredentialProvider::new())),
            Source::Provider(Box::new(IMDSv2CredentialProvider::new())),
        ]);
        ignored_variables(context).into_iter().for_each(warn_once);
        let sts = sts_context(context);
        for source in sources {
            let keys = match source {
                Source::Profile(name) => Box::pin(resolve::keys(context, name, region)).await?,
                Source::Provider(provider) => provider
                    .provide_credential_dyn(&sts)
                    .await
                    .map_err(|error| failure("load AWS credentials", &error))?,
            };
            if let Some(keys) = keys {
                return Ok(keys);
            }
        }
        let named = self
            .profile
            .iter()
            .map(|name| format!("; check profile {name:?}"));
        let variable = context
            .env_var("AWS_PROFILE")
            .map(|name| format!("; check AWS_PROFILE={name}"));
        Err(Failure::config(format!(
            "no AWS credentials in the environment, web identity, profile, container or instance{}",
            named.chain(variable).collect::<String>()
        ))
        .coded(LogCode::CredentialsUnavailable))
    }

    /// Presigns `GET url`, and returns it with its expiry.
    async fn presign(
        &self,
        url: &str,
        service: &str,
        region: &str,
    ) -> Result<(String, SystemTime), Failure> {
        let keys = self.keys(region).await?;
        let lifetime = remaining(&keys).map_or(TOKEN_LIFETIME, |left| left.min(TOKEN_LIFETIME));
        let request = hyper::Request::get(url).body(());
        let (mut request, ()) = request
            .map_err(|_| {
                Failure::config("invalid host for an AWS IAM token")
                    .coded(LogCode::CredentialsUnavailable)
            })?
            .into_parts();
        let expires_at = SystemTime::now() + lifetime;
        // As in AWS's libraries the URL states the full lifetime, even if the keys expire sooner.
        let keys = Credential {
            expires_in: None,
            ..keys
        };
        RequestSigner::new(service, region)
            .sign_request(
                &context::for_tokens(),
                &mut request,
                Some(&keys),
                Some(TOKEN_LIFETIME),
            )
            .await
            .map_err(|error| failure("sign an AWS IAM token", &error))?;
        Ok((request.uri.to_string(), expires_at))
    }
}

/// Warnings about variables with which the AWS CLI would use another identity, or fail.
fn ignored_variables(context: &Context) -> Vec<String> {
    let get = |name: &str| context.env_var(name).filter(|value| !value.is_empty());
    let mut warnings = Vec::new();
    for [first, second] in [
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        ["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"],
    ] {
        if get(first).is_some() != get(second).is_some() {
            warnings.push(format!(
                "only one of {first} and {second} is set, so it is ignored"
            ));
        }
    }
    if get("AWS_DEFAULT_PROFILE").is_some_and(|name| Some(name) != get("AWS_PROFILE")) {
        warnings.push("AWS_DEFAULT_PROFILE is ignored; set AWS_PROFILE".to_owned());
    }
    for name in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"] {
        let path = get(name).and_then(|path| context.expand_home_dir(&path));
        if path.is_some_and(|path| !Path::new(&path).exists()) {
            warnings.push(format!("{name} names no accessible file, so it is ignored"));
        }
    }
    warnings
}

/// Keys are loaded repeatedly, so each warning is logged only once.
fn warn_once(text: String) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock();
    if warned.insert(text.clone()) {
        warn!(LogCode::ConfigWarning, "{text}");
    }
}

fn environment_region(context: &Context) -> Option<String> {
    let region = context.env_var("AWS_REGION");
    region.or_else(|| context.env_var("AWS_DEFAULT_REGION"))
}

/// For roles that no profile names. They take only the STS endpoint from the environment's profile,
/// so a malformed file does not stop them.
fn sts_context(context: &Context) -> Context {
    match Profiles::read(context) {
        Ok(profiles) => profiles.context_for(context, &profiles.get(&selected(context, None))),
        Err(_) => with_config(context, String::new()),
    }
}

fn remaining(keys: &Credential) -> Option<Duration> {
    Some(
        keys.expires_in?
            .as_system_time()
            .duration_since(SystemTime::now())
            .unwrap_or_default(),
    )
}

fn signer(context: &Context, keys: &Credential, service: &str, region: &str) -> Signer<Credential> {
    let mut provider = StaticCredentialProvider::new(&keys.access_key_id, &keys.secret_access_key);
    if let Some(token) = &keys.session_token {
        provider = provider.with_session_token(token);
    }
    Signer::new(
        context.clone(),
        provider,
        RequestSigner::new(service, region),
    )
}

/// The region in the name of an MSK broker or RDS endpoint.
fn region_of(host: &str) -> Option<&str> {
    let (name, _) = host.split_once(".amazonaws.")?;
    let is_region = |label: &&str| {
        label.matches('-').count() >= 2 && label.ends_with(|c: char| c.is_ascii_digit())
    };
    name.rsplit('.').take(2).find(is_region)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_taken_from_aws_host_names_only() {
        for (host, region) in [
            (
                "b-1.a-b-1.x.c2.kafka.eu-west-1.amazonaws.com:9098,b-2",
                Some("eu-west-1"),
            ),
            (
                "boot-x.c1.kafka-serverless.us-gov-west-1.amazonaws.com",
                Some("us-gov-west-1"),
            ),
            (
                "my-db-1.cluster-x.us-east-2.rds.amazonaws.com",
                Some("us-east-2"),
            ),
            ("db.x.rds.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("my-db-1.global-x.global.rds.amazonaws.com", None),
            ("db.eu-west-1.example.com", None),
        ] {
            assert_eq!(region_of(host), region, "{host}");
        }
    }
}
