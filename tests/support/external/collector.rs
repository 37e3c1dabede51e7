//! An OpenTelemetry collector, and the spans that reached it.

use std::fs::File;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Stdio;

use serde_json::Value;

use crate::support::cleanup::{self, Service};
use crate::support::plain::plain;
use crate::support::tls::{Authority, Identity};
use crate::support::{random, services, wait};

/// A running collector.
#[derive(Debug)]
pub(crate) struct Collector {
    _service: Service,
    /// What it got, a line of JSON for each request.
    output: PathBuf,
}

/// A span as the collector has it.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    json: Value,
    service: String,
}

impl Collector {
    /// Listens on `port`. With an identity it speaks
    /// TLS, to clients that have one of the same authority.
    pub(crate) fn start(port: u16, identity: Option<(&Identity, &Authority)>) -> Self {
        let mut command = plain(services::collector());
        command.arg(format!("127.0.0.1:{port}"));
        if let Some((identity, authority)) = identity {
            command
                .args([&identity.certificate, &identity.key])
                .arg(authority.certificate());
        }
        let output = cleanup::run_folder().join(random::name("spans"));
        command
            .stdin(Stdio::null())
            .stdout(File::create(&output).unwrap())
            .stderr(Stdio::inherit());
        let service = Service::start(&mut command, "KILL");
        wait::until("the collector listens", wait::SOON, || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        Self {
            _service: service,
            output,
        }
    }

    /// All spans so far.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let text = std::fs::read_to_string(&self.output).unwrap();
        // The last line may still be written.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        whole.lines().flat_map(spans).collect()
    }

    /// Waits until there are so many spans.
    #[track_caller]
    pub(crate) fn at_least(&self, count: usize) -> Vec<Span> {
        wait::until("spans arrive", wait::SOON, || self.spans().len() >= count);
        self.spans()
    }
}

fn spans(request: &str) -> Vec<Span> {
    let request: Value = serde_json::from_str(request).unwrap();
    let list = |value: &Value, name: &str| value[name].as_array().cloned().unwrap_or_default();
    let mut found = Vec::new();
    for of_resource in list(&request, "resourceSpans") {
        let service = attribute(&of_resource["resource"], "service.name");
        for of_scope in list(&of_resource, "scopeSpans") {
            found.extend(list(&of_scope, "spans").into_iter().map(|json| Span {
                json,
                service: service.clone().unwrap_or_default(),
            }));
        }
    }
    found
}

/// An attribute of a span or a resource, as text.
fn attribute(of: &Value, name: &str) -> Option<String> {
    let attributes = of["attributes"].as_array()?;
    let found = attributes
        .iter()
        .find(|attribute| attribute["key"] == name)?;
    let value = found["value"].as_object()?.values().next()?;
    Some(
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    )
}

impl Span {
    /// A member of OTLP's JSON, as text; empty when there is none.
    pub(crate) fn get(&self, member: &str) -> &str {
        self.json[member].as_str().unwrap_or_default()
    }

    pub(crate) fn attribute(&self, name: &str) -> Option<String> {
        attribute(&self.json, name)
    }

    /// `service.name` of whoever sent it.
    pub(crate) fn service(&self) -> &str {
        &self.service
    }

    /// The context that it continues, as `traceparent` has it.
    pub(crate) fn parent(&self) -> String {
        format!("00-{}-{}-01", self.get("traceId"), self.get("parentSpanId"))
    }

    /// OTLP's number of its kind: 4 is a producer, 5 a consumer.
    pub(crate) fn kind(&self) -> i64 {
        self.json["kind"].as_i64().unwrap_or_default()
    }

    /// Whether its status is an error.
    pub(crate) fn failed(&self) -> bool {
        self.json["status"]["code"] == 2
    }

    /// Start and end, in microseconds since the Unix epoch.
    pub(crate) fn times(&self) -> (i64, i64) {
        let micros = |member| self.get(member).parse::<i64>().unwrap() / 1000;
        (micros("startTimeUnixNano"), micros("endTimeUnixNano"))
    }
}
