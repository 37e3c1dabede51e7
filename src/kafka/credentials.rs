//! What librdkafka cannot obtain by itself: the content of Java's stores, and MSK IAM tokens.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use rdkafka::ClientContext;
use rdkafka::client::Client;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::producer::{BaseProducer, Producer as _, ProducerContext};

use crate::common::error::{Class, Failure};
use crate::common::foreign;
use crate::common::keystore::{Stores, certificates_to_pem, key_to_pem};
use crate::common::tls;
use crate::outbound::credentials::{self, MskIam, Token};

/// Prefixes of walpost's own token errors, which pass through librdkafka as text.
pub(crate) const IAM_UNAVAILABLE: &str = "no MSK IAM token, retrying";
pub(crate) const IAM_INVALID: &str = "cannot create an MSK IAM token";

/// Signing is local, and a session lasts only as long as the token that it began with.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ClientCredentials {
    pub(super) broker_stores: Option<Stores>,
    pub(super) token_endpoint_stores: Option<Stores>,
    pub(super) iam: Option<MskIam>,
}

/// Everything from which a client is created. It changes when credentials are rotated.
#[derive(PartialEq)]
pub(super) struct Identity {
    /// librdkafka's properties, each with the content of the file that it names.
    properties: Vec<(String, String, Option<Vec<u8>>)>,
    iam: Option<MskIam>,
}

impl ClientCredentials {
    pub(super) fn identity(&self, config: &ClientConfig) -> Result<Identity, Failure> {
        let config = self.with_stores(config)?;
        // The map's own values would not do, because it masks secrets.
        let properties = config.config_map().into_keys().map(|name| {
            let value = config.get(name).unwrap_or_default();
            let is_path = name.ends_with(".location") || name.ends_with(".file");
            let content = is_path.then(|| std::fs::read(value).ok()).flatten();
            (name.to_owned(), value.to_owned(), content)
        });
        Ok(Identity {
            properties: properties.collect(),
            iam: self.iam.clone(),
        })
    }

    /// `config` with the current content of the stores. Decrypted keys stay in memory.
    pub(super) fn with_stores(&self, config: &ClientConfig) -> Result<ClientConfig, Failure> {
        foreign::verify_as_java()?;
        let mut config = config.clone();
        for (stores, name) in [
            (&self.broker_stores, "ssl.ca"),
            (&self.token_endpoint_stores, "https.ca"),
        ] {
            let mut trust = stores.as_ref().map(Stores::trust).transpose()?.flatten();
            // librdkafka's probe finds the distribution's certificates, but ignores the environment.
            if trust.is_none()
                && config.get(&format!("{name}.location")) == Some("probe")
                && config.get(&format!("{name}.pem")).is_none()
            {
                trust = tls::extended_roots();
            }
            if let Some(certificates) = trust {
                config.remove(&format!("{name}.location"));
                config.set(format!("{name}.pem"), certificates_to_pem(&certificates));
            }
        }
        if let Some(stores) = &self.broker_stores
            && let Some(identity) = stores.identity()?
        {
            config.set("ssl.key.pem", key_to_pem(&identity.key));
            config.set("ssl.certificate.pem", certificates_to_pem(&identity.chain));
        }
        Ok(config)
    }

    /// Supplies `client` with tokens for as long as it exists; it connects once it has the first.
    /// rdkafka's own callback would not do: it runs only during a poll.
    pub(super) fn supply_tokens<T: KafkaClient>(&self, client: &Arc<T>) -> Result<(), Failure> {
        if let Some(iam) = &self.iam {
            credentials::spawn(renew_tokens(iam.clone(), Arc::downgrade(client)))?;
        }
        Ok(())
    }
}

/// Periodically signs a new MSK IAM token and sets it on the client, until the client is dropped.
async fn renew_tokens<T: KafkaClient>(iam: MskIam, client: Weak<T>) {
    let mut has_worked = false;
    while client.strong_count() > 0 {
        let token = iam.token().await;
        has_worked |= token.is_ok();
        let lifetime = token
            .as_ref()
            .ok()
            .and_then(|token| token.expires_at.duration_since(SystemTime::now()).ok());
        let client = Weak::clone(&client);
        // This may turn out to be the last reference, and destroying a client blocks.
        tokio::task::spawn_blocking(move || {
            if let Some(client) = client.upgrade() {
                set_token_or_failure(client.native(), token, has_worked);
            }
        });
        let interval = lifetime.unwrap_or_default() / 4;
        tokio::time::sleep(interval.clamp(MIN_RENEWAL_INTERVAL, MAX_RENEWAL_INTERVAL)).await;
    }
}

/// Sets the token on the client, or reports why there is none. A configuration error is permanent
/// only if no token has been created yet.
fn set_token_or_failure<C: ClientContext>(
    client: &Client<C>,
    token: Result<Token, Failure>,
    has_worked: bool,
) {
    let error = match token {
        Ok(token) if foreign::set_token(client, token.value.reveal(), token.expires_at) => return,
        Ok(_) => format!("{IAM_UNAVAILABLE}: the AWS credentials have expired"),
        Err(failure) if failure.class() == Class::Config && !has_worked => {
            format!("{IAM_INVALID}: {failure}")
        }
        Err(failure) => format!("{IAM_UNAVAILABLE}: {failure}"),
    };
    foreign::set_token_failure(client, &error);
}

/// A producer or a consumer.
pub(crate) trait KafkaClient: Send + Sync + 'static {
    fn native(&self) -> &Client<impl ClientContext>;
}

impl<C: ProducerContext + 'static> KafkaClient for BaseProducer<C> {
    fn native(&self) -> &Client<impl ClientContext> {
        self.client()
    }
}

impl<C: ConsumerContext + 'static> KafkaClient for BaseConsumer<C> {
    fn native(&self) -> &Client<impl ClientContext> {
        self.client()
    }
}
