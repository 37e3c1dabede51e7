//! Finds a profile's settings in the config and credentials files.
//!
//! Repeated sections are merged, and the credentials file overrides the config file. An unreadable file or a
//! malformed line in any profile is an error, unless an earlier source has provided the keys and the region is
//! known. Files below a home directory that cannot be entered count as missing.
//!
//! Unlike in the AWS CLI, no profile inherits from `[DEFAULT]`, and variables in paths are not expanded.

use std::io;
use std::path::Path;

use reqsign_aws_v4::Credential;
use reqsign_core::Context;

use super::context::with_config;
use super::ini::{self, Section, Setting};
use crate::common::decoding::NOT_UTF8;
use crate::common::error::Failure;
use crate::common::log::LogCode;

/// A profile with one of these, or of [`SSO`], is meant to provide credentials.
const CREDENTIALS: [&str; 9] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "credential_process",
    "credential_source",
    "login_session",
    "role_arn",
    "source_profile",
    "web_identity_token_file",
];

pub(super) const SSO: [&str; 5] = [
    "sso_account_id",
    "sso_region",
    "sso_role_name",
    "sso_session",
    "sso_start_url",
];

/// The other settings whose values are sent to AWS as they are.
const SENT: [&str; 3] = ["aws_security_token", "external_id", "role_session_name"];

fn is_credential(name: &str) -> bool {
    CREDENTIALS.contains(&name) || SSO.contains(&name)
}

/// Unlike [`is_credential`], excludes the settings that only supplement another.
fn provides_credentials(name: &str) -> bool {
    is_credential(name) && !["aws_session_token", "credential_source"].contains(&name)
}

/// `name`, or else the profile that the environment selects.
pub(super) fn selected(context: &Context, name: Option<&str>) -> String {
    name.map(str::to_owned)
        .or_else(|| context.env_var("AWS_PROFILE"))
        .unwrap_or_else(|| "default".to_owned())
}

#[derive(Default)]
struct File {
    path: String,
    sections: Vec<Section>,
}

impl File {
    /// A file that does not exist is empty.
    fn read(context: &Context, variable: &str, default: &str) -> Result<Self, Failure> {
        let path = context.env_var(variable);
        let path = context.expand_home_dir(path.as_deref().unwrap_or(default));
        let Some(path) = path.filter(|path| may_exist(Path::new(path))) else {
            return Ok(Self::default());
        };
        let unreadable = |error: io::Error| invalid_file(&path, &error.to_string()).about_access();
        let bytes = crate::common::file::read(&path).map_err(unreadable)?;
        let sections = ini::parse(&bytes).map_err(|text| invalid_file(&path, &text))?;
        Ok(Self { path, sections })
    }

    /// The sections whose header matches, last first.
    fn find(&self, matches: impl Fn(&str) -> bool) -> Vec<(&str, &Section)> {
        let sections = self.sections.iter().rev();
        sections
            .filter(|section| matches(&section.header))
            .map(|section| (&*self.path, section))
            .collect()
    }
}

fn invalid_file(path: &str, problem: &str) -> Failure {
    Failure::config(format!("read the AWS profiles in {path}: {problem}"))
        .coded(LogCode::CredentialsUnavailable)
}

/// Also true in a directory that exists but cannot be searched.
fn may_exist(file: &Path) -> bool {
    file.try_exists()
        .unwrap_or_else(|_| file.parent().is_some_and(Path::exists))
}

/// Whether `header` is `kind name`. The name may be quoted.
fn is_header(header: &str, kind: &str, name: &str) -> bool {
    let Some((first, rest)) = header.split_once(char::is_whitespace) else {
        return false;
    };
    let rest = rest.trim_start();
    let unquoted = |quote| rest.strip_prefix(quote)?.strip_suffix(quote);
    first == kind && unquoted('"').or(unquoted('\'')).unwrap_or(rest) == name
}

pub(super) struct Profiles {
    config: File,
    credentials: File,
}

impl Profiles {
    pub(super) fn read(context: &Context) -> Result<Self, Failure> {
        Ok(Self {
            config: File::read(context, "AWS_CONFIG_FILE", "~/.aws/config")?,
            credentials: File::read(context, "AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?,
        })
    }

    /// The profile, which has no sections if it does not exist.
    pub(super) fn get<'a>(&'a self, name: &'a str) -> Profile<'a> {
        let config = self.config.find(|header| {
            is_header(header, "profile", name) || (header == "default" && name == "default")
        });
        // Of `[default]` and `[profile default]`, the later one with credentials applies.
        let is_short = |section: &Section| section.header == "default";
        let provides =
            |section: &Section| section.settings.keys().any(|it| provides_credentials(it));
        let winner = config
            .iter()
            .find(|(_, section)| provides(section))
            .map(|(_, section)| is_short(section));
        let (config, overridden): (Vec<_>, _) = config.into_iter().partition(|(_, section)| {
            winner.is_none_or(|short| short == is_short(section))
                || !section.settings.keys().any(|name| is_credential(name))
        });
        let mut sections = self.credentials.find(|header| header == name);
        sections.extend(config);
        Profile {
            name,
            sections,
            overridden,
        }
    }

    /// reqsign's providers look up the STS endpoint and the SSO session in the config file. In this
    /// context they find those of `profile`, as parsed here.
    pub(super) fn context_for(&self, context: &Context, profile: &Profile<'_>) -> Context {
        let others = [
            "endpoint_url",
            "ignore_configured_endpoint_urls",
            "services",
        ];
        let mut text = format!("[default]\n{}", profile.render(SSO.iter().chain(&others)));
        for (kind, setting, names) in [
            ("sso-session", "sso_session", &SSO[..]),
            ("services", "services", &["sts"]),
        ] {
            let Some(name) = profile.get(setting) else {
                continue;
            };
            let sections = self.config.find(|header| is_header(header, kind, name));
            let settings = Profile {
                name,
                sections,
                overridden: Vec::new(),
            }
            .render(names.iter());
            text = format!("{text}[{kind} {name}]\n{settings}");
        }
        with_config(context, text)
    }
}

#[derive(Clone)]
pub(super) struct Profile<'a> {
    pub(super) name: &'a str,
    /// With the path of their file. The first that has a setting decides it.
    sections: Vec<(&'a str, &'a Section)>,
    /// Sections of the default profile's other spelling, which do not apply. A mistake in them may be why.
    overridden: Vec<(&'a str, &'a Section)>,
}

impl<'a> Profile<'a> {
    pub(super) fn exists(&self) -> bool {
        !self.sections.is_empty()
    }

    fn setting(&self, name: &str) -> Option<&'a Setting> {
        let mut sections = self.sections.iter();
        sections.find_map(|(_, section)| section.settings.get(name))
    }

    /// The value, unless it is empty.
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        Some(&*self.setting(name)?.value).filter(|value| !value.is_empty())
    }

    /// The static keys. Secret and token must be in the same section as the key id.
    pub(super) fn keys(&self) -> Option<Credential> {
        let mut sections = self.sections.iter().map(|(_, section)| &section.settings);
        let settings = sections.find(|settings| settings.contains_key("aws_access_key_id"))?;
        let get = |name| Some(settings.get(name)?.value.clone()).filter(|it| !it.is_empty());
        Some(Credential {
            access_key_id: get("aws_access_key_id")?,
            secret_access_key: get("aws_secret_access_key")?,
            session_token: get("aws_session_token").or(get("aws_security_token")),
            expires_in: None,
        })
    }

    /// A setting that the AWS CLI would prefer to the profile's static keys.
    pub(super) fn overridden_by_keys(&self) -> Option<&'static str> {
        let others = ["credential_process", "web_identity_token_file"];
        let mut names = others.into_iter().chain(SSO);
        names.find(|name| self.get(name).is_some())
    }

    /// One of the settings that are meant to provide credentials, even if it is empty.
    pub(super) fn credential_setting(&self) -> Option<&'static str> {
        let mut names = CREDENTIALS.into_iter().chain(SSO);
        names.find(|name| provides_credentials(name) && self.setting(name).is_some())
    }

    /// Fails if a setting that decides the credentials is not UTF-8.
    pub(super) fn check_encoding(&self) -> Result<(), Failure> {
        for (path, section) in &self.sections {
            for (name, setting) in &section.settings {
                if setting.is_undecodable && (is_credential(name) || SENT.contains(&name.as_str()))
                {
                    let text = format!("{name} in line {} {NOT_UTF8}", setting.line);
                    return Err(invalid_file(path, &text));
                }
            }
        }
        Ok(())
    }

    /// Fails if indentation has made credentials part of another value, or if a section has them twice, as
    /// when the next section's header is commented out.
    pub(super) fn check_layout(&self) -> Result<(), Failure> {
        let hides = |line: &String| ini::assignment(line).is_some_and(|it| is_credential(&it.0));
        for (path, section) in self.sections.iter().chain(&self.overridden) {
            for (name, setting) in &section.settings {
                if is_credential(name) && setting.is_repeated {
                    let text = format!("line {} repeats {name} in its section", setting.line);
                    return Err(invalid_file(path, &text));
                }
                let is_one_line = is_credential(name) && name != "credential_process";
                let has_value = !setting.value.is_empty() || setting.is_repeated;
                let mut lines = setting.continuation.iter();
                if lines.any(|line| is_one_line || (has_value && hides(line))) {
                    let text = format!(
                        "the lines below line {} are indented further, so they continue its value",
                        setting.line
                    );
                    return Err(invalid_file(path, &text));
                }
            }
        }
        Ok(())
    }

    fn render<'n>(&self, names: impl Iterator<Item = &'n &'n str>) -> String {
        let mut text = String::new();
        for (name, setting) in names.filter_map(|name| Some((name, self.setting(name)?))) {
            text.extend([name, " = ", &setting.value, "\n"]);
            for line in &setting.continuation {
                text.extend(["  ", line, "\n"]);
            }
        }
        text
    }

    pub(super) fn invalid(&self, problem: &str) -> Failure {
        Failure::config(format!("the AWS profile {:?} {problem}", self.name))
            .coded(LogCode::CredentialsUnavailable)
    }
}
