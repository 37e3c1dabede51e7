//! A client's settings as librdkafka would receive them, for a client that is not librdkafka.

use std::str::FromStr;

use rdkafka::config::ClientConfig;

use super::Settings;
use crate::common::error::Failure;
use crate::outbound::credentials::MskIam;

/// Properties under librdkafka's names, with the content of Java's stores as PEM text.
pub(crate) struct ResolvedSettings<'a> {
    settings: &'a Settings,
    config: ClientConfig,
}

impl<'a> ResolvedSettings<'a> {
    /// Reads the stores. Fails if a value is outside librdkafka's range for it.
    pub(crate) fn new(settings: &'a Settings) -> Result<Self, Failure> {
        let config = settings.credentials.with_stores(&settings.config)?;
        config
            .create_native_config()
            .map_err(|error| settings.creation_failure(&error))?;
        Ok(Self { settings, config })
    }

    /// The properties that have a value.
    pub(crate) fn names(&self) -> Vec<&str> {
        let names = self.config.config_map().into_keys();
        names.filter(|name| self.get(name).is_some()).collect()
    }

    /// An empty value counts as none.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.config.get(name).filter(|value| !value.is_empty())
    }

    pub(crate) fn parse<T: FromStr>(&self, name: &str, default: T) -> Result<T, Failure> {
        match self.get(name) {
            Some(value) => value.parse().map_err(|_| self.invalid(name)),
            None => Ok(default),
        }
    }

    /// The failure for an unusable value. It omits the value, which may be a secret.
    pub(crate) fn invalid(&self, name: &str) -> Failure {
        Failure::config(format!(
            "the Kafka client does not accept the value of {}",
            self.written_name(name)
        ))
    }

    /// The user's property from which `name` has its value.
    pub(crate) fn written_name<'n>(&'n self, name: &'n str) -> &'n str {
        let mut names = self.settings.names.iter();
        names
            .rfind(|(ours, java)| ours == name && !java.is_empty())
            .map_or(name, |(_, java)| java)
    }

    pub(crate) fn msk_iam(&self) -> Option<&MskIam> {
        self.settings.credentials.iam.as_ref()
    }
}
