//! Describes the supported Connect plugins, and validates connector configurations.

use std::time::Duration;

use tokio::time::timeout;

use super::{Herder, Refusal, offsets::run_on_thread, table_wait};
use crate::common::error::Failure;
use crate::common::log::LogCode;
use crate::config::{
    Config, Connector, Definition, Field, Plugin, Problem, Properties, Validation, Worker,
    add_implied_properties, plugins,
};
use crate::postgres::Session;
use crate::worker::cluster;

/// How long a validation waits for a database connection. The timeout is short because an HTTP
/// client is waiting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Herder {
    /// Returns the property definitions of a plugin, such as a connector, converter or transform.
    ///
    /// # Errors
    /// There is no such plugin.
    pub(crate) fn plugin_fields(name: &str) -> Result<Vec<Field>, Refusal> {
        let found = plugins().into_iter().find(|plugin| plugin.is_called(name));
        found
            .map(|plugin| plugin.fields())
            .ok_or_else(|| Refusal::Unknown(format!("Unknown plugin {name}.")))
    }

    /// Validates `config`, and reports the errors of each property. Validation resolves secrets and
    /// connects to the database.
    ///
    /// # Errors
    /// The configuration is not for `plugin`, or there is no such plugin.
    pub(crate) async fn validate(
        &self,
        plugin: &str,
        mut config: Properties,
    ) -> Result<Validation, Refusal> {
        add_implied_properties(&mut config);
        let class = config.class();
        if !class.is_empty() && !names_class(class, plugin) {
            return Err(Refusal::Invalid(format!(
                "Included connector type {class} does not match request type {plugin}"
            )));
        }
        require_supported_class(&config)?;
        if let Ok(stored) = self.info(config.name()) {
            config.unmask(&stored.config);
        }
        let mut problems = self.checked(&config).await.err().unwrap_or_default();
        problems.extend(self.slot_conflict(&config).await);
        Ok(Validation::new(&config, &problems))
    }

    /// Completes a configuration, and rejects one that could not run. For a new source that may start before its table
    /// exists, also records whether the table exists.
    pub(super) async fn admit(&self, config: &mut Properties) -> Result<(), Refusal> {
        add_implied_properties(config);
        require_supported_class(config)?;
        let checked = self.checked(config).await;
        let (worker, connector) = checked.map_err(|problems| Refusal::of_problems(&problems))?;
        if let Connector::Source(source) = connector
            && source.waits_for_table
            && self.info(config.name()).is_err()
        {
            table_wait::begin(worker, source).await?;
        }
        Ok(())
    }

    /// Parses a connector's properties, and resolves their placeholders to the current values.
    pub(super) async fn resolve(
        &self,
        config: &Properties,
    ) -> Result<(Worker, Connector), Vec<Problem>> {
        let mut config = self.load(config).await?;
        // The definition has exactly one connector.
        Ok((config.worker, config.connectors.remove(0)))
    }

    async fn load(&self, config: &Properties) -> Result<Config, Vec<Problem>> {
        let definition = self.definition.with(config.name(), &config.0);
        let resolved =
            run_on_thread(async move { Ok(crate::admin::load::resolve(definition).await) }).await;
        let resolved =
            resolved.map_err(|refusal| vec![problem(config, "name", refusal.to_string())])?;
        Ok(resolved?.config)
    }

    /// Resolves the configuration, and connects to its database.
    async fn checked(&self, config: &Properties) -> Result<(Worker, Connector), Vec<Problem>> {
        // A mask that remains had no stored value to stand for, as in a copy of another connector.
        let masked: Vec<Problem> = config
            .masked_secrets()
            .map(|property| {
                let text = "is a masked secret, and no value is stored for it; send the real value";
                problem(config, property, text.to_owned())
            })
            .collect();
        if !masked.is_empty() {
            return Err(masked);
        }
        let taken = |definition: &Definition| match cluster::refusal(definition) {
            Some(reason) => Err(vec![problem(config, "connector.class", reason)]),
            None => Ok(()),
        };
        taken(&self.definition.with(config.name(), &config.0))?;
        let mut loaded = self.load(config).await?;
        // The stored offset may exclude the connector from the worker's `change.events`.
        taken(&loaded.definition)?;
        let connector = loaded.connectors.remove(0);
        let (database, property) = match &connector {
            Connector::Source(source) => (source.database.clone(), "database.hostname"),
            Connector::Sink(sink) => (sink.database.clone(), "connection.url"),
            Connector::Reconciliation(_) => return Ok((loaded.worker, connector)),
        };
        let login = run_on_thread(async move {
            let login = timeout(CONNECT_TIMEOUT, Session::open(&database, "validation")).await;
            login.unwrap_or_else(|_| {
                Err(Failure::retriable(format!(
                    "connect to the database: timed out after {} s",
                    CONNECT_TIMEOUT.as_secs()
                ))
                .coded(LogCode::PostgresUnreachable))
            })?;
            Ok(())
        });
        match login.await {
            Ok(()) => Ok((loaded.worker, connector)),
            Err(refusal) => Err(vec![problem(config, property, refusal.to_string())]),
        }
    }
}

pub(super) fn problem(config: &Properties, property: &str, text: String) -> Problem {
    Problem {
        origin: config.name().to_owned(),
        property: Some(property.to_owned()),
        text,
        steps: Vec::new(),
    }
}

/// Whether `plugin`, from a request path, names `class`. The package and the suffix `Connector` may
/// be omitted.
fn names_class(class: &str, plugin: &str) -> bool {
    let stem = |name: &str| name.strip_suffix("Connector").unwrap_or(name).to_owned();
    stem(class).ends_with(&stem(plugin))
}

/// Rejects a missing or unsupported `connector.class`. The messages are Connect's, because clients
/// such as kcctl match on them.
fn require_supported_class(config: &Properties) -> Result<(), Refusal> {
    let class = config.class();
    if class.is_empty() {
        // Connect quotes the whole configuration here, which would reveal secrets.
        let name = config.0.get("name").map(|name| format!("name={name}"));
        return Err(Refusal::Invalid(format!(
            "Connector config {{{}}} contains no connector type",
            name.unwrap_or_default()
        )));
    }
    let mut connectors = plugins();
    connectors.retain(Plugin::is_connector);
    if connectors.iter().any(|plugin| plugin.is_called(class)) {
        return Ok(());
    }
    let offered: Vec<_> = connectors.into_iter().map(|plugin| plugin.class).collect();
    Err(Refusal::Invalid(format!(
        "Failed to find any class that implements Connector and which name matches {class}, available \
         connectors are: {}",
        offered.join(", ")
    )))
}
