//! Options of the Avro converters.

use std::time::Duration;

use crate::common::keystore::Stores;
use crate::config::Secret;

/// Confluent's or Apicurio's `AvroConverter`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AvroConverter {
    pub(crate) api: RegistryApi,
    pub(crate) registry: RegistryAccess,
    pub(crate) framing: Framing,
    pub(crate) subject: SubjectStrategy,
    /// Apicurio's group, in place of the strategy's.
    pub(crate) group: Option<String>,
    /// Apicurio's artifact id, in place of the strategy's.
    pub(crate) artifact: Option<String>,
    pub(crate) selection: SchemaSelection,
    pub(crate) normalize: bool,
    /// Records of a fetched schema must have the names of the event's.
    pub(crate) strict: bool,
    pub(crate) connect_metadata: bool,
    pub(crate) scrub_names: bool,
    pub(crate) null_to_default: bool,
}

impl Eq for AvroConverter {}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegistryApi {
    Confluent,
    ApicurioV2,
    ApicurioV3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Framing {
    /// The id is in Apicurio's headers.
    pub(crate) headers: bool,
    /// Otherwise it takes 4 or 8 bytes after the magic byte.
    pub(crate) id_bytes: usize,
    pub(crate) id: IdKind,
}

/// Apicurio numbers both versions and contents; Confluent only contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum IdKind {
    Global,
    Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SubjectStrategy {
    /// `<topic>-key` or `<topic>-value`.
    TopicAndSide,
    Topic,
    Record,
    TopicAndRecord,
}

/// Which schema a record is written with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SchemaSelection {
    /// The event's own, registered if necessary.
    Register,
    /// The event's own, which must be registered.
    Lookup,
    Latest {
        ttl: Option<Duration>,
    },
    Version(String),
    Id(u64),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RegistryAccess {
    /// Full name of the URL property, for messages.
    pub(crate) property: String,
    /// Without credentials or a trailing slash.
    pub(crate) urls: Vec<String>,
    pub(crate) auth: RegistryAuth,
    pub(crate) headers: Vec<(String, Secret)>,
    /// The first that has CA certificates supplies them; likewise for the client certificate.
    pub(crate) stores: Vec<Stores>,
    pub(crate) verify_certificate: bool,
    pub(crate) verify_hostname: bool,
    pub(crate) proxy: Option<String>,
    pub(crate) connect_timeout: Duration,
    pub(crate) read_timeout: Duration,
    pub(crate) retries: usize,
    pub(crate) retry_wait: Duration,
    pub(crate) max_retry_wait: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RegistryAuth {
    None,
    /// `user:password`.
    Basic(Secret),
    Bearer(Secret),
    /// OAuth's client credentials grant.
    OAuth {
        endpoint: String,
        client_id: String,
        client_secret: Secret,
        scope: Option<String>,
    },
}

impl AvroConverter {
    /// Whether records are written with a schema from the registry, instead of one derived from them.
    pub(crate) fn uses_registered_schema(&self) -> bool {
        !matches!(
            self.selection,
            SchemaSelection::Register | SchemaSelection::Lookup
        )
    }
}
