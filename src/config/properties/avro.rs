//! Options of the Avro converters.

use super::{Family, Kind, no_effect, refused, works};

const CACHE: &str = "the schema cache has a fixed limit";
const DETECTED: &str = "the format is detected from the content";
const JAVA: &str = "Java classes cannot be loaded";
const CONFLUENT_PREFIX: &str = "the schema id is always written in front of the data";
const INLINE: &str = "nested records are written inline, and references are resolved when reading";

/// The optional prefix of the options of Confluent's registry client.
pub(in super::super) const CLIENT_NAMESPACE: &str = "schema.registry.";

/// `name` without [`CLIENT_NAMESPACE`], if it is such an option of `family`.
pub(super) fn client_option<'n>(family: &Family, name: &'n str) -> Option<&'n str> {
    const STARTS: [&str; 6] = [
        "basic.auth.",
        "bearer.auth.",
        "proxy.",
        "http.",
        "max.retries",
        "retries.",
    ];
    let option = name.strip_prefix(CLIENT_NAMESPACE)?;
    let is_client_option = STARTS.iter().any(|start| option.starts_with(start));
    (is_client_option && std::ptr::eq(family, &CONFLUENT_AVRO)).then_some(option)
}

#[rustfmt::skip] // one row per property
pub(in super::super) static AVRO: Family = Family {
    title: "Avro converters",
    intro: "Options of both Avro converters; see [Avro](avro.md).",
    prefix: "<key|value>.converter.",
    properties: &[
        works("connect.meta.data", Kind::Flag, "true", "Add `connect.*` attributes to schemas."),
        works("ignore.default.for.nullables", Kind::Flag, "true", "Write NULL instead of an optional field's default. For keys the default is `false`."),
        no_effect("enhanced.avro.schema.support", Kind::Flag, "false", "Preserve Avro enums and package names.", "schemas derived from Postgres have no Avro enums"),
        no_effect("schemas.cache.config", Kind::Number(-1, i32::MAX as i64), "1000", "Number of cached schemas.", CACHE),
        no_effect("schemas.enable", Kind::Flag, "true", "An option of `JsonConverter`.", "Avro data always has a schema"),
    ],
};

#[rustfmt::skip] // one row per property
pub(in super::super) static CONFLUENT_AVRO: Family = Family {
    title: "Confluent's Avro converter",
    intro: "Options of `io.confluent.connect.avro.AvroConverter`. Those for authentication, the proxy, timeouts and retries may \
            also have the prefix `schema.registry.`, which takes precedence.",
    prefix: "<key|value>.converter.",
    properties: &[
        works("schema.registry.url", Kind::List, "", "Registry URLs, tried in turn. Required."),
        works("auto.register.schemas", Kind::Flag, "true", "Register new schemas."),
        works("normalize.schemas", Kind::Flag, "false", "Have the registry normalize schemas."),
        works("use.schema.id", Kind::Number(-1, i32::MAX as i64), "-1", "Without auto-registration, write with this schema."),
        works("use.latest.version", Kind::Flag, "false", "Without auto-registration, write with the subject's latest schema."),
        works("latest.cache.ttl.sec", Kind::Number(-1, i32::MAX as i64), "-1", "How long the latest schema is cached; -1 is until the connector reconnects."),
        works("id.compatibility.strict", Kind::Flag, "true", "With `use.schema.id`, the record names of envelopes and of `SetSchemaMetadata` must match."),
        works("latest.compatibility.strict", Kind::Flag, "true", "With `use.latest.version`, the record names of envelopes and of `SetSchemaMetadata` must match."),
        works("key.subject.name.strategy", Kind::Class, "TopicNameStrategy", "Subject of key schemas: `TopicNameStrategy`, `RecordNameStrategy` or `TopicRecordNameStrategy`."),
        works("value.subject.name.strategy", Kind::Class, "TopicNameStrategy", "Subject of value schemas: `TopicNameStrategy`, `RecordNameStrategy` or `TopicRecordNameStrategy`."),
        works("scrub.invalid.names", Kind::Flag, "false", "Replace characters that Avro names cannot contain."),
        works("basic.auth.credentials.source", Kind::Choice(&["URL", "USER_INFO"]), "URL", "Source of basic authentication credentials."),
        works("basic.auth.user.info", Kind::Secret, "", "`user:password`, for `USER_INFO`."),
        works("schema.registry.basic.auth.user.info", Kind::Secret, "", "Old name of `basic.auth.user.info`."),
        works("bearer.auth.credentials.source", Kind::Choice(&["STATIC_TOKEN", "OAUTHBEARER"]), "STATIC_TOKEN", "Source of the bearer token."),
        works("bearer.auth.token", Kind::Secret, "", "Static bearer token."),
        works("bearer.auth.issuer.endpoint.url", Kind::Text, "", "OAuth token endpoint."),
        works("bearer.auth.client.id", Kind::Text, "", "OAuth client id."),
        works("bearer.auth.client.secret", Kind::Secret, "", "OAuth client secret."),
        works("bearer.auth.scope", Kind::Text, "", "OAuth scope."),
        works("bearer.auth.logical.cluster", Kind::Text, "", "Sent as header `target-sr-cluster`."),
        works("bearer.auth.identity.pool.id", Kind::Text, "", "Sent as header `Confluent-Identity-Pool-Id`."),
        works("request.header.<name…>", Kind::Secret, "", "An extra HTTP header."),
        works("schema.registry.ssl.truststore.location", Kind::Path, "", "CA certificates: PEM, JKS or PKCS#12. The default is those of the system."),
        works("schema.registry.ssl.truststore.password", Kind::Secret, "", "Password of the trust store."),
        works("schema.registry.ssl.keystore.location", Kind::Path, "", "Client certificate and key: PEM, JKS or PKCS#12."),
        works("schema.registry.ssl.keystore.password", Kind::Secret, "", "Password of the key store."),
        works("schema.registry.ssl.key.password", Kind::Secret, "", "Password of the private key."),
        no_effect("schema.registry.ssl.truststore.type", Kind::Text, "", "Format of the trust store.", DETECTED),
        no_effect("schema.registry.ssl.keystore.type", Kind::Text, "", "Format of the key store.", DETECTED),
        no_effect("schema.registry.ssl.protocol", Kind::Text, "", "Version of TLS.", "TLS 1.2 and 1.3 are always enabled"),
        works("schema.registry.ssl.truststore.certificates", Kind::Text, "", "CA certificates as PEM text."),
        works("schema.registry.ssl.keystore.certificate.chain", Kind::Text, "", "Client certificate as PEM text."),
        works("schema.registry.ssl.keystore.key", Kind::Secret, "", "Private key as PEM text."),
        works("schema.registry.ssl.endpoint.identification.algorithm", Kind::Text, "https", "Empty disables host name verification."),
        works("proxy.host", Kind::Text, "", "Host of an HTTP proxy."),
        works("proxy.port", Kind::Number(-1, 65535), "-1", "Port of the HTTP proxy."),
        works("http.connect.timeout.ms", Kind::Millis(1), "60000", "Connection timeout."),
        works("http.read.timeout.ms", Kind::Millis(1), "60000", "Request timeout."),
        works("max.retries", Kind::Number(0, i32::MAX as i64), "3", "Retries after HTTP 408, 429 or 5xx, before the connector's own backoff."),
        works("retries.wait.ms", Kind::Millis(0), "1000", "First retry delay."),
        works("retries.max.wait.ms", Kind::Millis(0), "20000", "Maximum retry delay."),
        no_effect("max.schemas.per.subject", Kind::Number(-1, i32::MAX as i64), "1000", "Number of cached schemas.", CACHE),
        no_effect("latest.cache.size", Kind::Number(-1, i32::MAX as i64), "1000", "Number of cached latest versions.", CACHE),
        refused("key.schema.id.serializer", Kind::Class, "io.confluent.kafka.serializers.schema.id.PrefixSchemaIdSerializer", "Framing of keys.", CONFLUENT_PREFIX),
        refused("value.schema.id.serializer", Kind::Class, "io.confluent.kafka.serializers.schema.id.PrefixSchemaIdSerializer", "Framing of values.", CONFLUENT_PREFIX),
        refused("context.name.strategy", Kind::Class, "io.confluent.kafka.serializers.context.NullContextNameStrategy", "Chooses a schema context.", "put /contexts/NAME at the end of schema.registry.url"),
        refused("use.latest.with.metadata", Kind::Text, "", "Selects a schema by its metadata.", "set use.schema.id or use.latest.version"),
        refused("rule.<option…>", Kind::Secret, "", "Data contract rules.", "rules and field-level encryption are not supported"),
    ],
};

#[rustfmt::skip] // one row per property
pub(in super::super) static APICURIO_AVRO: Family = Family {
    title: "Apicurio's Avro converter",
    intro: "Options of `io.apicurio.registry.utils.converter.AvroConverter`. The API version in the URL selects the default framing.",
    prefix: "<key|value>.converter.",
    properties: &[
        works("apicurio.registry.url", Kind::Text, "", "Registry URL, ending in `/apis/registry/v2` or `/apis/registry/v3`. Required."),
        works("apicurio.registry.url.version", Kind::Choice(&["2", "3"]), "", "The API version, for a URL with another path."),
        works("apicurio.registry.auto-register", Kind::Flag, "false", "Register new schemas."),
        works("apicurio.registry.auto-register.if-exists", Kind::Choice(&["RETURN_OR_UPDATE", "FIND_OR_CREATE_VERSION"]), "RETURN_OR_UPDATE", "Both values reuse a matching version, or add one."),
        works("apicurio.registry.find-latest", Kind::Flag, "false", "Without auto-registration, write with the artifact's latest schema."),
        works("apicurio.registry.check-period-ms", Kind::Millis(0), "30000", "How long the latest schema is cached."),
        works("apicurio.registry.artifact-resolver-strategy", Kind::Class, "TopicIdStrategy", "`TopicIdStrategy`, `SimpleTopicIdStrategy`, `RecordIdStrategy` or `TopicRecordIdStrategy`."),
        works("apicurio.registry.artifact.group-id", Kind::Text, "", "Group, in place of the strategy's."),
        works("apicurio.registry.artifact.artifact-id", Kind::Text, "", "Artifact id, in place of the strategy's."),
        works("apicurio.registry.artifact.version", Kind::Text, "", "Without auto-registration, write with this version."),
        works("apicurio.registry.headers.enabled", Kind::Flag, "", "Put the schema id in a record header. Default: true for v2, false for v3."),
        works("apicurio.registry.use-id", Kind::Choice(&["globalId", "contentId"]), "", "The id in records. Default: `globalId` for v2, `contentId` for v3."),
        works("apicurio.registry.as-confluent", Kind::Flag, "false", "Without headers, use a 4-byte id."),
        works("apicurio.registry.id-handler", Kind::Class, "", "One of Apicurio's 4-byte or 8-byte id handlers. Default: 8 bytes for v2, 4 for v3."),
        works("apicurio.auth.username", Kind::Text, "", "User for basic authentication (Apicurio 2)."),
        works("apicurio.auth.password", Kind::Secret, "", "Password for basic authentication (Apicurio 2)."),
        works("apicurio.auth.service.token.endpoint", Kind::Text, "", "OAuth token endpoint (Apicurio 2)."),
        works("apicurio.auth.service.url", Kind::Text, "", "Keycloak URL, in place of a token endpoint (Apicurio 2)."),
        works("apicurio.auth.realm", Kind::Text, "", "Keycloak realm (Apicurio 2)."),
        works("apicurio.auth.client.id", Kind::Text, "", "OAuth client id (Apicurio 2)."),
        works("apicurio.auth.client.secret", Kind::Secret, "", "OAuth client secret (Apicurio 2)."),
        works("apicurio.auth.client.scope", Kind::Text, "", "OAuth scope (Apicurio 2)."),
        works("apicurio.registry.auth.username", Kind::Text, "", "User for basic authentication (Apicurio 3)."),
        works("apicurio.registry.auth.password", Kind::Secret, "", "Password for basic authentication (Apicurio 3)."),
        works("apicurio.registry.auth.service.token.endpoint", Kind::Text, "", "OAuth token endpoint (Apicurio 3)."),
        works("apicurio.registry.auth.service.url", Kind::Text, "", "Keycloak URL, in place of a token endpoint (Apicurio 3)."),
        works("apicurio.registry.auth.realm", Kind::Text, "", "Keycloak realm (Apicurio 3)."),
        works("apicurio.registry.auth.client.id", Kind::Text, "", "OAuth client id (Apicurio 3)."),
        works("apicurio.registry.auth.client.secret", Kind::Secret, "", "OAuth client secret (Apicurio 3)."),
        works("apicurio.registry.auth.client.scope", Kind::Text, "", "OAuth scope (Apicurio 3)."),
        works("apicurio.registry.request.headers.<name…>", Kind::Secret, "", "An extra HTTP header."),
        works("apicurio.registry.request.ssl.truststore.location", Kind::Path, "", "CA certificates: PEM, JKS or PKCS#12. The default is those of the system."),
        works("apicurio.registry.request.ssl.truststore.certificates", Kind::Text, "", "CA certificates as PEM text."),
        works("apicurio.registry.request.ssl.truststore.password", Kind::Secret, "", "Password of the trust store."),
        works("apicurio.registry.request.ssl.keystore.location", Kind::Path, "", "Client certificate and key: PEM, JKS or PKCS#12."),
        works("apicurio.registry.request.ssl.keystore.password", Kind::Secret, "", "Password of the key store."),
        works("apicurio.registry.request.ssl.key.password", Kind::Secret, "", "Password of the private key."),
        no_effect("apicurio.registry.request.ssl.truststore.type", Kind::Text, "", "Format of the trust store.", DETECTED),
        no_effect("apicurio.registry.request.ssl.keystore.type", Kind::Text, "", "Format of the key store.", DETECTED),
        works("apicurio.registry.tls.truststore.location", Kind::Path, "", "CA certificates (Apicurio 3), unless `request.ssl` has a trust store."),
        works("apicurio.registry.tls.truststore.password", Kind::Secret, "", "Password of that trust store."),
        works("apicurio.registry.tls.certificates", Kind::Text, "", "CA certificates as PEM text, or a list of PEM files."),
        works("apicurio.registry.tls.keystore.location", Kind::Path, "", "Client certificate and key (Apicurio 3), unless `request.ssl` has a key store."),
        works("apicurio.registry.tls.keystore.password", Kind::Secret, "", "Password of that key store."),
        works("apicurio.registry.tls.client-certificate", Kind::Text, "", "Client certificate as PEM text or file."),
        works("apicurio.registry.tls.client-key", Kind::Secret, "", "Private key as PEM text or file."),
        works("apicurio.registry.tls.key.password", Kind::Secret, "", "Password of an encrypted private key."),
        works("apicurio.registry.proxy.host", Kind::Text, "", "Host of an HTTP proxy."),
        works("apicurio.registry.proxy.port", Kind::Number(-1, 65535), "-1", "Port of the HTTP proxy."),
        works("apicurio.registry.tls.verify-host", Kind::Flag, "true", "Verify the host name in the registry's certificate."),
        works("apicurio.registry.tls.trust-all", Kind::Flag, "false", "Accept any certificate, unless `request.ssl` has a trust store. Insecure."),
        no_effect("apicurio.registry.tls.truststore.type", Kind::Text, "", "Format of the trust store.", DETECTED),
        no_effect("apicurio.registry.tls.keystore.type", Kind::Text, "", "Format of the key store.", DETECTED),
        works("apicurio.registry.retry-count", Kind::Number(0, i32::MAX as i64), "3", "Retries after HTTP 408, 429 or 5xx, before the connector's own backoff."),
        works("apicurio.registry.retry-backoff-ms", Kind::Millis(0), "300", "Retry delay."),
        no_effect("apicurio.registry.dereference-schema", Kind::Flag, "true", "Inline referenced schemas.", INLINE),
        no_effect("apicurio.registry.serializer.dereference-schema", Kind::Flag, "true", "Inline referenced schemas.", INLINE),
        no_effect("apicurio.registry.deserializer.dereference-schema", Kind::Flag, "true", "Inline referenced schemas.", INLINE),
        no_effect("apicurio.registry.fault-tolerant-refresh", Kind::Flag, "false", "Keep an expired schema during an outage.", "the connector waits for the registry"),
        refused("apicurio.registry.avro.encoding", Kind::Text, "BINARY", "Avro encoding.", "only the binary encoding is supported"),
        refused("apicurio.registry.schema-resolver", Kind::Class, "io.apicurio.registry.resolver.DefaultSchemaResolver", "Custom schema resolver.", JAVA),
        refused("apicurio.registry.headers.handler", Kind::Class, "io.apicurio.registry.serde.headers.DefaultHeadersHandler", "Custom header handler.", JAVA),
        refused("apicurio.registry.headers.<side>.<id>.name", Kind::Text, "", "Custom header name.", "only the default header names are supported"),
        refused("apicurio.registry.fallback.<option…>", Kind::Text, "", "Schema for records without an id.", "every record must carry its schema id"),
    ],
};
