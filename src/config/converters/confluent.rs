//! Options of Confluent's Avro converter.

use std::time::Duration;

use super::registry;
use crate::config::problem::Findings;
use crate::config::properties::{AVRO, CLIENT_NAMESPACE, CONFLUENT_AVRO};
use crate::config::settings::{Settings, View};
use crate::config::{
    AvroConverter, Framing, IdKind, RegistryAccess, RegistryApi, RegistryAuth, SchemaSelection,
    Secret, SubjectStrategy,
};

const URL: &str = "schema.registry.url";
const STRATEGIES: [(&str, SubjectStrategy); 3] = [
    ("TopicNameStrategy", SubjectStrategy::TopicAndSide),
    ("RecordNameStrategy", SubjectStrategy::Record),
    ("TopicRecordNameStrategy", SubjectStrategy::TopicAndRecord),
];

pub(super) fn read(settings: &Settings, prefix: &str, findings: &mut Findings) -> AvroConverter {
    let view = settings.view(prefix, &CONFLUENT_AVRO);
    let side = prefix.split('.').next().unwrap_or_default();
    let strategy = format!("{side}.subject.name.strategy");
    let subject = registry::class(&view, &strategy, "io.confluent.", &STRATEGIES, findings);
    let selection = selection(&view, findings);
    let registry = access(settings, &view, findings);
    registry::warn_if_unencrypted(settings, &registry, findings);
    AvroConverter {
        api: RegistryApi::Confluent,
        registry,
        framing: Framing {
            headers: false,
            id_bytes: 4,
            id: IdKind::Content,
        },
        subject: subject.unwrap_or(SubjectStrategy::TopicAndSide),
        group: None,
        artifact: None,
        normalize: view.flag("normalize.schemas"),
        strict: match selection {
            SchemaSelection::Id(_) => view.flag("id.compatibility.strict"),
            SchemaSelection::Latest { .. } => view.flag("latest.compatibility.strict"),
            _ => false,
        },
        selection,
        connect_metadata: settings.view(prefix, &AVRO).flag("connect.meta.data"),
        scrub_names: view.flag("scrub.invalid.names"),
        null_to_default: super::avro_replaces_null(settings, prefix),
    }
}

fn selection(view: &View<'_>, findings: &mut Findings) -> SchemaSelection {
    let unsigned = |name| u64::try_from(view.number::<i64>(name)).ok();
    let selection = match unsigned("use.schema.id") {
        Some(id) => SchemaSelection::Id(id),
        None if view.flag("use.latest.version") => SchemaSelection::Latest {
            ttl: unsigned("latest.cache.ttl.sec").map(Duration::from_secs),
        },
        None => SchemaSelection::Lookup,
    };
    if !view.flag("auto.register.schemas") {
        return selection;
    }
    if selection != SchemaSelection::Lookup {
        let text = "is true, so use.latest.version and use.schema.id have no effect";
        view.notice("auto.register.schemas", text, findings);
    }
    SchemaSelection::Register
}

/// The name under which an option of the registry client is set. Java accepts each also behind
/// `schema.registry.`.
fn spelling(view: &View<'_>, option: &str) -> String {
    let prefixed = format!("{CLIENT_NAMESPACE}{option}");
    match view.configured(&prefixed) {
        Some(value) if !value.trim().is_empty() => prefixed,
        _ => option.to_owned(),
    }
}

fn access(settings: &Settings, view: &View<'_>, findings: &mut Findings) -> RegistryAccess {
    let (urls, in_url) = registry::urls(view, URL, findings);
    let mut headers = registry::headers(settings, &view.full("request.header."), findings);
    for (header, option) in [
        ("target-sr-cluster", "bearer.auth.logical.cluster"),
        ("Confluent-Identity-Pool-Id", "bearer.auth.identity.pool.id"),
    ] {
        headers.extend(
            view.optional(&spelling(view, option))
                .map(|value| (header.to_owned(), Secret::new(value.trim()))),
        );
    }
    let host = spelling(view, "proxy.host");
    let port = spelling(view, "proxy.port");
    let proxy = registry::proxy(view, [&host, &port], findings);
    RegistryAccess {
        property: view.full(URL),
        urls,
        auth: auth(view, in_url, findings),
        headers,
        stores: vec![registry::stores(view, "schema.registry.ssl.")],
        verify_certificate: true,
        verify_hostname: view
            .optional("schema.registry.ssl.endpoint.identification.algorithm")
            .is_some(),
        proxy,
        connect_timeout: view.millis(&spelling(view, "http.connect.timeout.ms")),
        read_timeout: view.millis(&spelling(view, "http.read.timeout.ms")),
        retries: view.number(&spelling(view, "max.retries")),
        retry_wait: view.millis(&spelling(view, "retries.wait.ms")),
        max_retry_wait: view.millis(&spelling(view, "retries.max.wait.ms")),
    }
}

fn auth(view: &View<'_>, in_url: Option<Secret>, findings: &mut Findings) -> RegistryAuth {
    const USER_INFO: &str = "basic.auth.user.info";
    if view.choice(&spelling(view, "bearer.auth.credentials.source")) == "OAUTHBEARER" {
        let endpoint = view.required(&spelling(view, "bearer.auth.issuer.endpoint.url"), findings);
        return registry::oauth(
            view,
            endpoint.unwrap_or_default(),
            ["client.id", "client.secret", "scope"]
                .map(|name| spelling(view, &format!("bearer.auth.{name}"))),
            findings,
        );
    }
    let user_info = view.optional(&spelling(view, USER_INFO));
    match (
        view.choice(&spelling(view, "basic.auth.credentials.source")),
        user_info,
    ) {
        ("USER_INFO", Some(text)) => return RegistryAuth::Basic(Secret::new(text.trim())),
        ("USER_INFO", None) => view.problem(USER_INFO, "is required", findings),
        (_, Some(_)) => view.notice(
            USER_INFO,
            "has no effect without basic.auth.credentials.source=USER_INFO",
            findings,
        ),
        (_, None) => {}
    }
    match view.optional(&spelling(view, "bearer.auth.token")) {
        Some(token) => RegistryAuth::Bearer(Secret::new(token.trim())),
        None => in_url.map_or(RegistryAuth::None, RegistryAuth::Basic),
    }
}
