//! Options of Apicurio's Avro converter. Versions 2 and 3 share the class name but not the default
//! framing, so the URL decides.

use std::time::Duration;

use super::registry;
use crate::config::problem::Findings;
use crate::config::properties::{APICURIO_AVRO, AVRO};
use crate::config::settings::{Settings, View};
use crate::config::{
    AvroConverter, Framing, IdKind, RegistryAccess, RegistryApi, RegistryAuth, SchemaSelection,
    Secret, SubjectStrategy,
};

const VENDOR: &str = "io.apicurio.";
const URL: &str = "apicurio.registry.url";
const HEADERS: &str = "apicurio.registry.headers.enabled";
const URL_VERSION: &str = "apicurio.registry.url.version";
const TLS: &str = "apicurio.registry.tls.";
const TRUST_ALL: &str = "apicurio.registry.tls.trust-all";
const PROXY: [&str; 2] = [
    "apicurio.registry.proxy.host",
    "apicurio.registry.proxy.port",
];
const TIMEOUT: Duration = Duration::from_secs(30);
const STRATEGIES: [(&str, SubjectStrategy); 4] = [
    ("TopicIdStrategy", SubjectStrategy::TopicAndSide),
    ("SimpleTopicIdStrategy", SubjectStrategy::Topic),
    ("RecordIdStrategy", SubjectStrategy::Record),
    ("TopicRecordIdStrategy", SubjectStrategy::TopicAndRecord),
];
const ID_HANDLERS: [(&str, usize); 4] = [
    ("DefaultIdHandler", 8),
    ("Legacy4ByteIdHandler", 4),
    ("Default4ByteIdHandler", 4),
    ("Legacy8ByteIdHandler", 8),
];

pub(super) fn read(settings: &Settings, prefix: &str, findings: &mut Findings) -> AvroConverter {
    let view = settings.view(prefix, &APICURIO_AVRO);
    let registry = access(settings, &view, findings);
    registry::warn_if_unencrypted(settings, &registry, findings);
    let v3 = match view.choice(URL_VERSION) {
        "" => registry.urls.iter().any(|url| url.ends_with("/v3")),
        version => version == "3",
    };
    let strategy = "apicurio.registry.artifact-resolver-strategy";
    let subject = registry::class(&view, strategy, VENDOR, &STRATEGIES, findings);
    AvroConverter {
        api: if v3 {
            RegistryApi::ApicurioV3
        } else {
            RegistryApi::ApicurioV2
        },
        registry,
        framing: framing(&view, v3, findings),
        subject: subject.unwrap_or(SubjectStrategy::TopicAndSide),
        group: view.trimmed("apicurio.registry.artifact.group-id"),
        artifact: view.trimmed("apicurio.registry.artifact.artifact-id"),
        selection: match view.trimmed("apicurio.registry.artifact.version") {
            _ if view.flag("apicurio.registry.auto-register") => SchemaSelection::Register,
            Some(version) => SchemaSelection::Version(version),
            None if view.flag("apicurio.registry.find-latest") => SchemaSelection::Latest {
                ttl: Some(view.millis("apicurio.registry.check-period-ms")),
            },
            None => SchemaSelection::Lookup,
        },
        normalize: false,
        strict: false,
        connect_metadata: settings.view(prefix, &AVRO).flag("connect.meta.data"),
        scrub_names: false,
        null_to_default: super::avro_replaces_null(settings, prefix),
    }
}

fn framing(view: &View<'_>, v3: bool, findings: &mut Findings) -> Framing {
    let headers = view.optional(HEADERS).map(|_| view.flag(HEADERS));
    if headers.is_none() && !v3 {
        let text = "is not set, so schema ids are in record headers, as with Apicurio's converter 2; \
                    for the framing of version 3, see docs/avro.md#framing";
        view.notice(HEADERS, text, findings);
    }
    let handler = registry::class(
        view,
        "apicurio.registry.id-handler",
        VENDOR,
        &ID_HANDLERS,
        findings,
    );
    Framing {
        headers: headers.unwrap_or(!v3),
        id_bytes: match handler {
            _ if view.flag("apicurio.registry.as-confluent") => 4,
            Some(bytes) => bytes,
            None if v3 => 4,
            None => 8,
        },
        id: match (view.choice("apicurio.registry.use-id"), v3) {
            ("contentId", _) | ("", true) => IdKind::Content,
            _ => IdKind::Global,
        },
    }
}

fn access(settings: &Settings, view: &View<'_>, findings: &mut Findings) -> RegistryAccess {
    let (mut urls, in_url) = registry::urls(view, URL, findings);
    let version = view.choice(URL_VERSION);
    for url in &mut urls {
        if !version.is_empty() {
            // A proxy may serve the API under any path.
            if url.matches('/').count() == 2 {
                *url = format!("{url}/apis/registry/v{version}");
            }
        } else if url.ends_with("/api") || url.ends_with("/v1") || url.contains("/ccompat") {
            view.problem(
                URL,
                "this API is not supported; use /apis/registry/v2 or /apis/registry/v3",
                findings,
            );
        } else if !url.ends_with("/v2") && !url.ends_with("/v3") {
            url.push_str("/apis/registry/v2");
        }
    }
    let mut prefixes = ["apicurio.auth.", "apicurio.registry.auth."].into_iter();
    let auth = prefixes.find_map(|prefix| auth(view, prefix, findings));
    let retry_wait = view.millis("apicurio.registry.retry-backoff-ms");
    let of_version_2 = registry::stores(view, "apicurio.registry.request.ssl.");
    let of_version_3 = registry::stores(view, TLS)
        .with_apicurio_pem(|name| view.configured(&format!("{TLS}{name}")));
    let trusts_all = view.flag(TRUST_ALL) && !of_version_2.has_trust();
    if trusts_all {
        view.notice(
            TRUST_ALL,
            "is true, so the registry's certificate is not verified",
            findings,
        );
    }
    RegistryAccess {
        property: view.full(URL),
        urls,
        auth: auth
            .or(in_url.map(RegistryAuth::Basic))
            .unwrap_or(RegistryAuth::None),
        headers: registry::headers(
            settings,
            &view.full("apicurio.registry.request.headers."),
            findings,
        ),
        stores: vec![of_version_2, of_version_3],
        verify_certificate: !trusts_all,
        verify_hostname: view.flag("apicurio.registry.tls.verify-host"),
        proxy: registry::proxy(view, PROXY, findings),
        connect_timeout: TIMEOUT,
        read_timeout: TIMEOUT,
        retries: view.number("apicurio.registry.retry-count"),
        retry_wait,
        max_retry_wait: retry_wait,
    }
}

fn auth(view: &View<'_>, prefix: &str, findings: &mut Findings) -> Option<RegistryAuth> {
    let optional = |name| view.optional(&format!("{prefix}{name}"));
    let endpoint = optional("service.token.endpoint").or_else(|| {
        let server = optional("service.url")?;
        let realm = view.required(&format!("{prefix}realm"), findings)?;
        let server = server.trim().trim_end_matches('/');
        Some(format!(
            "{server}/realms/{}/protocol/openid-connect/token",
            realm.trim()
        ))
    });
    if let Some(endpoint) = endpoint {
        return Some(registry::oauth(
            view,
            endpoint,
            ["id", "secret", "scope"].map(|name| format!("{prefix}client.{name}")),
            findings,
        ));
    }
    let user = optional("username")?;
    let password = view.required(&format!("{prefix}password"), findings)?;
    Some(RegistryAuth::Basic(Secret::new(format!(
        "{}:{}",
        user.trim(),
        password.trim()
    ))))
}
