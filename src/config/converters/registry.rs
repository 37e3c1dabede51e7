//! Connection options that both Avro converters have, under different names.

use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use crate::common::keystore::Stores;
use crate::common::url::split_credentials;
use crate::config::problem::Findings;
use crate::config::settings::{Settings, View};
use crate::config::{RegistryAccess, RegistryAuth, Secret};

/// The URLs of a required property, and the first credentials in them.
pub(super) fn urls(
    view: &View<'_>,
    name: &str,
    findings: &mut Findings,
) -> (Vec<String>, Option<Secret>) {
    let list = view.list(name);
    if list.is_empty() {
        view.problem(name, "is required", findings);
    }
    let (urls, credentials): (Vec<_>, Vec<_>) =
        list.iter().filter_map(|url| split_url(url)).unzip();
    if urls.len() < list.len() {
        view.problem(
            name,
            "invalid URL; expected http[s]://host[:port][/path]",
            findings,
        );
    }
    (urls, credentials.into_iter().flatten().next())
}

fn split_url(text: &str) -> Option<(String, Option<Secret>)> {
    let url: Uri = text.parse().ok()?;
    let scheme = url
        .scheme_str()
        .filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let authority = url.authority()?.as_str();
    let (credentials, address) = split_credentials(authority);
    let host = url.host().filter(|host| !host.is_empty())?;
    // An `@` further on means that an unescaped password was taken for the host.
    let stray = url.path().contains('@') || text.contains(['?', '#']);
    if stray || (address != host && url.port().is_none()) {
        return None;
    }
    let credentials = percent_decode_str(credentials.unwrap_or_default())
        .decode_utf8()
        .ok()?;
    Some((
        format!("{scheme}://{address}{}", url.path().trim_end_matches('/')),
        (!credentials.is_empty()).then(|| Secret::new(credentials)),
    ))
}

pub(super) fn stores(view: &View<'_>, prefix: &str) -> Stores {
    Stores::new(&view.full(prefix), |name| {
        view.configured(&format!("{prefix}{name}"))
    })
}

/// The URL of the HTTP proxy, given the names of the properties for its host and port.
pub(super) fn proxy(
    view: &View<'_>,
    [host, port]: [&str; 2],
    findings: &mut Findings,
) -> Option<String> {
    let address = view.optional(host)?;
    let number: u16 = view.number(port);
    if number == 0 {
        view.problem(port, "is required with proxy.host", findings);
    }
    Some(format!("http://{}:{number}", address.trim()))
}

/// Warns about CA certificates that no connection uses.
pub(super) fn warn_if_unencrypted(
    settings: &Settings,
    access: &RegistryAccess,
    findings: &mut Findings,
) {
    let is_https = |url: &String| url.starts_with("https:");
    let has_https_token =
        matches!(&access.auth, RegistryAuth::OAuth { endpoint, .. } if is_https(endpoint));
    if access.stores.iter().any(Stores::has_trust)
        && !access.urls.iter().all(is_https)
        && !has_https_token
    {
        let text = "uses http, so the connection is not encrypted and the trust store has no effect; use https";
        findings.warn(settings.origin(), &access.property, text);
    }
}

pub(super) fn headers(
    settings: &Settings,
    prefix: &str,
    findings: &mut Findings,
) -> Vec<(String, Secret)> {
    let mut headers = Vec::new();
    for (name, setting) in settings.below(prefix) {
        let value = setting.value.trim();
        if HeaderName::try_from(name).is_err() || HeaderValue::try_from(value).is_err() {
            findings.problem(&setting.origin, &setting.name, "invalid HTTP header");
        }
        headers.push((name.to_owned(), Secret::new(value)));
    }
    headers
}

/// OAuth, given the names of the properties for the client's id, secret and scope.
pub(super) fn oauth(
    view: &View<'_>,
    endpoint: String,
    [id, secret, scope]: [String; 3],
    findings: &mut Findings,
) -> RegistryAuth {
    let mut required = |name| {
        view.required(name, findings)
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    RegistryAuth::OAuth {
        endpoint: endpoint.trim().to_owned(),
        client_id: required(&id),
        client_secret: Secret::new(required(&secret)),
        scope: view.optional(&scope),
    }
}

/// The meaning of a class-valued option. A user's own class of the same name is not the vendor's.
pub(super) fn class<T: Copy>(
    view: &View<'_>,
    name: &str,
    vendor: &str,
    supported: &[(&str, T)],
    findings: &mut Findings,
) -> Option<T> {
    let class = view.optional(name)?;
    let (package, simple) = class
        .trim()
        .rsplit_once('.')
        .unwrap_or((vendor, class.trim()));
    let found = supported
        .iter()
        .find(|(known, _)| *known == simple && package.starts_with(vendor));
    if found.is_none() {
        let names: Vec<_> = supported.iter().map(|(known, _)| *known).collect();
        view.problem(
            name,
            format!(
                "this class is not supported; use one of {}",
                names.join(", ")
            ),
            findings,
        );
    }
    found.map(|(_, meaning)| *meaning)
}
