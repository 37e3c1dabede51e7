//! The APIs that the transport calls, each in one version that Kafka 3.0 to 4.3 offer.

use std::fmt;

use kafka_protocol::messages::ApiKey;

use super::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "these are Kafka's names")]
pub(crate) enum Api {
    ApiVersions,
    Metadata,
    FindCoordinator,
    InitProducerId,
    AddPartitionsToTxn,
    EndTxn,
    Produce,
    SaslHandshake,
    SaslAuthenticate,
}

impl Api {
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) const ALL: [Self; 9] = [
        Self::ApiVersions,
        Self::Metadata,
        Self::FindCoordinator,
        Self::InitProducerId,
        Self::AddPartitionsToTxn,
        Self::EndTxn,
        Self::Produce,
        Self::SaslHandshake,
        Self::SaslAuthenticate,
    ];

    pub(crate) fn key(self) -> i16 {
        ApiKey::from(self) as i16
    }

    pub(crate) fn version(self) -> i16 {
        match self {
            // Every broker answers this version, so one that is too old can be reported as such.
            Self::ApiVersions => 0,
            Self::Metadata => 11,
            Self::FindCoordinator | Self::AddPartitionsToTxn => 3,
            Self::InitProducerId => 4,
            // EndTxn v5 and Produce v12 would select version 2 of the transaction protocol.
            Self::EndTxn => 3,
            Self::Produce => 9,
            Self::SaslHandshake | Self::SaslAuthenticate => 1,
        }
    }
}

impl From<Api> for ApiKey {
    fn from(api: Api) -> Self {
        match api {
            Api::ApiVersions => Self::ApiVersions,
            Api::Metadata => Self::Metadata,
            Api::FindCoordinator => Self::FindCoordinator,
            Api::InitProducerId => Self::InitProducerId,
            Api::AddPartitionsToTxn => Self::AddPartitionsToTxn,
            Api::EndTxn => Self::EndTxn,
            Api::Produce => Self::Produce,
            Api::SaslHandshake => Self::SaslHandshake,
            Api::SaslAuthenticate => Self::SaslAuthenticate,
        }
    }
}

impl fmt::Display for Api {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{self:?} v{}", self.version())
    }
}

impl Request {
    pub(crate) fn api(&self) -> Api {
        match self {
            Self::ApiVersions => Api::ApiVersions,
            Self::Metadata { .. } => Api::Metadata,
            Self::FindCoordinator { .. } => Api::FindCoordinator,
            Self::InitProducerId { .. } => Api::InitProducerId,
            Self::AddPartitionsToTxn { .. } => Api::AddPartitionsToTxn,
            Self::EndTxn { .. } => Api::EndTxn,
            Self::Produce { .. } => Api::Produce,
            Self::SaslHandshake { .. } => Api::SaslHandshake,
            Self::SaslAuthenticate { .. } => Api::SaslAuthenticate,
        }
    }
}
