//! A real Apicurio Registry, in memory. It also serves Confluent's API.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::cleanup::{self, Service};
use crate::support::plain::plain;
use crate::support::{Connector, http, logs, ports, services, timing, wait};

pub(crate) const CONFLUENT: &str = "io.confluent.connect.avro.AvroConverter";
pub(crate) const APICURIO: &str = "io.apicurio.registry.utils.converter.AvroConverter";
pub(crate) const CONFLUENT_API: &str = "/apis/ccompat/v6";
pub(crate) const APICURIO_API: &str = "/apis/registry/v2";

/// A directory that the `registry` part of the install script has filled.
pub(crate) fn installed(name: &str) -> PathBuf {
    let folder = services::cache().join(name);
    assert!(
        folder.join("complete").exists(),
        "{} is missing: run `tests/services/install.sh registry`",
        folder.display()
    );
    folder
}

pub(crate) struct Registry {
    service: Mutex<Service>,
    pub(crate) port: u16,
}

impl Registry {
    pub(crate) fn shared() -> &'static Self {
        static SHARED: LazyLock<Registry> = LazyLock::new(|| {
            let registry = Registry::start();
            timing::record_shared("registry", registry.service.lock().unwrap().pid());
            registry
        });
        &SHARED
    }

    pub(crate) fn start() -> Self {
        let port = ports::free();
        let log = cleanup::folder("registry").join("registry.log");
        let output = logs::open(&log);
        let mut command = plain("java");
        command
            .args(["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
            .args([
                "-XX:+UnlockDiagnosticVMOptions",
                "-XX:-BytecodeVerificationRemote",
            ])
            .args([
                "-Dquarkus.http.host=127.0.0.1",
                "-Dregistry.enable.sentry=false",
            ])
            .arg(format!("-Dquarkus.http.port={port}"))
            .arg("-jar")
            .arg(installed("apicurio-registry").join("registry.jar"))
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output);
        let mut service = Service::start(&mut command, "KILL");
        wait::until("the registry is up", Duration::from_secs(300), || {
            let log = || std::fs::read_to_string(&log).unwrap();
            assert!(service.ended().is_none(), "{}", log());
            http::get(port, &format!("{CONFLUENT_API}/subjects"))
                .is_some_and(|answer| answer.status == 200)
        });
        let registry = Self {
            service: Mutex::new(service),
            port: serialize_writes(port),
        };
        // The first write is slow, and others would queue behind it.
        registry.register(
            "warm-up",
            &json!({"type": "record", "name": "WarmUp", "fields": []}),
        );
        registry
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }

    /// The body of a successful request. Server errors are retried.
    pub(crate) fn call(&self, method: &str, path: &str, body: &str) -> String {
        wait::value("the registry responds", wait::SOON, || {
            let request = ureq::http::Request::builder()
                .method(method)
                .uri(self.url(path))
                .header("content-type", "application/json");
            let mut response = http::agent(wait::SOON)
                .run(request.body(body).unwrap())
                .unwrap();
            let text = response.body_mut().read_to_string().unwrap();
            assert!(!response.status().is_client_error(), "{path}: {text}");
            response.status().is_success().then_some(text)
        })
    }

    pub(crate) fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.call("GET", path, "")).unwrap()
    }

    /// Registers a schema through Confluent's API, and returns its id.
    pub(crate) fn register(&self, subject: &str, schema: &Value) -> u32 {
        self.register_with(subject, schema, &json!([]))
    }

    pub(crate) fn register_with(&self, subject: &str, schema: &Value, references: &Value) -> u32 {
        let path = format!("{CONFLUENT_API}/subjects/{subject}/versions");
        let body = json!({"schema": schema.to_string(), "references": references});
        let response: Value =
            serde_json::from_str(&self.call("POST", &path, &body.to_string())).unwrap();
        response["id"].as_u64().unwrap().try_into().unwrap()
    }

    pub(crate) fn set_compatibility(&self, subject: &str, level: &str) {
        let body = json!({ "compatibility": level }).to_string();
        self.call("PUT", &format!("{CONFLUENT_API}/config/{subject}"), &body);
    }
}

/// The port of a proxy that admits one write at a time: the in-memory store answers concurrent
/// registrations with conflicts and incomplete responses.
fn serialize_writes(registry: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || proxy(&client, registry));
        }
    });
    port
}

/// A write holds the lock from the start of its request to the start of its response.
fn proxy(client: &TcpStream, registry: u16) -> io::Result<()> {
    // Tokio's guard can be released by another thread.
    static WRITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let server = TcpStream::connect(("127.0.0.1", registry))?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    let held = Mutex::new(None::<tokio::sync::MutexGuard<'static, ()>>);
    std::thread::scope(|scope| {
        scope.spawn(|| forward(&server, client, |_| *held.lock().unwrap() = None));
        forward(client, &server, |bytes| {
            if bytes.starts_with(b"POST /") || bytes.starts_with(b"PUT /") {
                let guard = WRITING.blocking_lock();
                *held.lock().unwrap() = Some(guard);
            }
        });
    });
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, before_write: impl Fn(&[u8])) {
    let mut buffer = [0; 8192];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        before_write(&buffer[..length]);
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

impl Connector {
    /// Sets an option of both the key and the value converter.
    #[must_use]
    pub(crate) fn converters(self, option: &str, value: &str) -> Self {
        self.set(&format!("key.converter.{option}"), value)
            .set(&format!("value.converter.{option}"), value)
    }

    /// Confluent's converter for keys and values, with the registry on `port`.
    #[must_use]
    pub(crate) fn confluent_avro(self, port: u16) -> Self {
        self.set("key.converter", CONFLUENT)
            .set("value.converter", CONFLUENT)
            .converters(
                "schema.registry.url",
                &format!("http://127.0.0.1:{port}{CONFLUENT_API}"),
            )
    }

    /// Apicurio's converter for keys and values, registering schemas on `port`.
    #[must_use]
    pub(crate) fn apicurio_avro(self, port: u16) -> Self {
        self.set("key.converter", APICURIO)
            .set("value.converter", APICURIO)
            .converters(
                "apicurio.registry.url",
                &format!("http://127.0.0.1:{port}{APICURIO_API}"),
            )
            .converters("apicurio.registry.auto-register", "true")
    }
}
