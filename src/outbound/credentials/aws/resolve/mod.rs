//! Obtains the keys of a profile: its first credentials, and then each role that leads from them.
//!
//! A profile with keys can be its own `source_profile`. Half a key pair, a role without a source, a
//! `source_profile` without a role, `credential_process` and `login_session` are errors. `mfa_serial` is
//! ignored.
//!
//! The precedence differs from that of the AWS CLI. A source profile that has both keys and a role with another
//! `source_profile` provides the role. A role's `source_profile` or `credential_source` precedes its
//! `web_identity_token_file`. With a warning, static keys precede an SSO login, `credential_process` and, in a
//! source profile, a web identity.

use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, SSOCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential as _};

use super::profile::{Profile, Profiles, SSO, selected};
use super::{AssumeRole, SESSION_NAME, environment_region, failure, warn_once};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::Secret;

/// Where the first credentials come from.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Origin {
    Keys,
    Sso,
    WebIdentity,
    Environment,
    Container,
    Instance,
}

struct Plan<'a> {
    origin: Origin,
    /// The profile that describes the origin.
    first: Profile<'a>,
    /// The profiles whose roles are assumed, starting with the selected one, which is assumed last.
    roles: Vec<Profile<'a>>,
}

/// The keys of the named or default profile; `None` only if it names no credentials.
pub(super) async fn keys(
    context: &Context,
    name: Option<&str>,
    region: &str,
) -> Result<Option<Credential>, Failure> {
    let profiles = Profiles::read(context)?;
    let name = selected(context, name);
    let profile = profiles.get(&name);
    if !profile.exists() && name != "default" {
        warn_once(format!(
            "the AWS profile {name:?} does not exist; trying the next source of keys"
        ));
    }
    let Some(plan) = plan(&profiles, profile.clone())? else {
        return Ok(None);
    };
    let configured = environment_region(context);
    let region = configured
        .as_deref()
        .or(profile.get("region"))
        .unwrap_or(region);
    let sts = profiles.context_for(context, &profile);
    let first_context = match plan.origin {
        Origin::Sso => profiles.context_for(context, &plan.first),
        _ => sts.clone(),
    };
    let mut keys = first_keys(&first_context, &plan, region).await?;
    for profile in plan.roles.iter().rev() {
        let role = AssumeRole {
            arn: profile.get("role_arn").unwrap_or_default().to_owned(),
            session_name: profile.get("role_session_name").map(str::to_owned),
            external_id: profile.get("external_id").map(Secret::new),
            sts_region: None,
            keys: None,
        };
        keys = role.assume(&sts, &keys, region, duration(profile)?).await?;
    }
    Ok(Some(keys))
}

/// Follows `source_profile`, without any request.
fn plan<'a>(profiles: &'a Profiles, mut profile: Profile<'a>) -> Result<Option<Plan<'a>>, Failure> {
    let mut roles: Vec<Profile<'a>> = Vec::new();
    let origin = loop {
        profile.check_layout()?;
        profile.check_encoding()?;
        let source = profile.get("source_profile");
        // A source provides its keys rather than its role, unless it continues the chain.
        let ends_chain = source.is_none_or(|source| source == profile.name);
        let provides_keys = !roles.is_empty() && ends_chain && profile.keys().is_some();
        if provides_keys || profile.get("role_arn").is_none() {
            match (own_origin(&profile)?, roles.last()) {
                (Some(origin), _) => break origin,
                (None, None) => return Ok(None),
                (None, Some(role)) => {
                    return Err(role.invalid("has a source_profile without credentials"));
                }
            }
        }
        if roles.iter().any(|role| role.name == profile.name) {
            return Err(profile.invalid("is part of a cycle of source_profile settings"));
        }
        match (source, profile.get("credential_source")) {
            (Some(_), Some(_)) => {
                return Err(profile.invalid("has both source_profile and credential_source"));
            }
            (Some(source), None) => {
                roles.push(std::mem::replace(&mut profile, profiles.get(source)))
            }
            (None, Some(source)) => {
                roles.push(profile.clone());
                break credential_source(&profile, source)?;
            }
            (None, None) if profile.get("web_identity_token_file").is_some() => {
                break Origin::WebIdentity;
            }
            (None, None) => {
                return Err(profile.invalid(
                    "needs source_profile, credential_source or web_identity_token_file",
                ));
            }
        }
    };
    Ok(Some(Plan {
        origin,
        first: profile,
        roles,
    }))
}

/// The credentials of a profile apart from a role.
fn own_origin(profile: &Profile<'_>) -> Result<Option<Origin>, Failure> {
    if profile.keys().is_some() {
        if let Some(ignored) = profile.overridden_by_keys() {
            warn_once(format!(
                "the AWS profile {:?} has both static keys and {ignored}; using the keys",
                profile.name
            ));
        }
        return Ok(Some(Origin::Keys));
    }
    if SSO.iter().any(|name| profile.get(name).is_some()) {
        return Ok(Some(Origin::Sso));
    }
    let Some(name) = profile.credential_setting() else {
        return Ok(None);
    };
    Err(profile.invalid(&match name {
        "credential_process" | "login_session" => {
            format!("uses {name}, which is not supported; use another profile")
        }
        _ if name.starts_with("aws_") => {
            "needs both aws_access_key_id and aws_secret_access_key".to_owned()
        }
        _ if profile.get(name).is_none() => format!("has an empty {name}"),
        _ => format!("has {name} without role_arn"),
    }))
}

fn credential_source(profile: &Profile<'_>, source: &str) -> Result<Origin, Failure> {
    match &*source.to_ascii_lowercase() {
        "environment" => Ok(Origin::Environment),
        "ecscontainer" => Ok(Origin::Container),
        "ec2instancemetadata" => Ok(Origin::Instance),
        _ => Err(profile.invalid(
            "is invalid: credential_source must be Environment, EcsContainer or Ec2InstanceMetadata",
        )),
    }
}

/// An origin without credentials is an error: continuing would use another identity.
async fn first_keys(
    context: &Context,
    plan: &Plan<'_>,
    region: &str,
) -> Result<Credential, Failure> {
    let profile = &plan.first;
    let keys = match plan.origin {
        Origin::Keys => Ok(profile.keys()),
        Origin::Sso => {
            SSOCredentialProvider::new()
                .provide_credential(context)
                .await
        }
        Origin::WebIdentity => {
            web_identity(profile, region)?
                .provide_credential(context)
                .await
        }
        Origin::Environment => {
            EnvCredentialProvider::new()
                .provide_credential(context)
                .await
        }
        Origin::Container => {
            ECSCredentialProvider::new()
                .provide_credential(context)
                .await
        }
        Origin::Instance => {
            IMDSv2CredentialProvider::new()
                .provide_credential(context)
                .await
        }
    };
    let attempt = format!("load AWS credentials for profile {:?}", profile.name);
    let source = profile.get("credential_source").unwrap_or("its source");
    keys.map_err(|error| failure(&attempt, &error))?
        .ok_or_else(|| {
            Failure::config(format!("{attempt}: {source} provides none"))
                .coded(LogCode::CredentialsUnavailable)
                .about_access()
        })
}

fn web_identity(
    profile: &Profile<'_>,
    region: &str,
) -> Result<AssumeRoleWithWebIdentityCredentialProvider, Failure> {
    let get = |name| profile.get(name).unwrap_or_default();
    let session_name = profile.get("role_session_name").unwrap_or(SESSION_NAME);
    let provider = AssumeRoleWithWebIdentityCredentialProvider::new()
        .with_role_arn(get("role_arn"))
        .with_web_identity_token_file(get("web_identity_token_file"))
        .with_role_session_name(session_name.to_owned())
        .with_region(region.to_owned())
        .with_regional_sts_endpoint();
    Ok(match duration(profile)? {
        Some(seconds) => provider.with_duration_seconds(seconds),
        None => provider,
    })
}

fn duration(profile: &Profile<'_>) -> Result<Option<u32>, Failure> {
    let seconds = profile.get("duration_seconds").map(str::parse).transpose();
    seconds.map_err(|_| profile.invalid("has a duration_seconds that is not a number"))
}

#[cfg(test)]
mod tests;
