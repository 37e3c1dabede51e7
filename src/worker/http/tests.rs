use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener as StdListener, TcpStream};
use std::time::Duration;

use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::listeners::{CONNECTION_TIMEOUT, CONNECTIONS_MAX, REQUEST_BYTES_MAX};
use super::*;
use crate::common::error::{Class, Failure};
use crate::config::{Config, Listener, LoadRequest, load};
use crate::observability::{About, Direction, State as Doing, Telemetry};
use crate::worker::fleet::Fleet;

/// A running HTTP server, which shuts down when this value is dropped.
struct Server {
    address: SocketAddr,
    telemetry: Telemetry,
    shutdown: CancellationToken,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

fn loopback(port: u16) -> Listener {
    Listener {
        host: "127.0.0.1".to_owned(),
        port,
        tls: false,
    }
}

fn worker_with(listener: Listener, change: impl FnOnce(&mut Config)) -> Config {
    // A worker without connector files requires these properties.
    let topics = [
        "GROUP_ID",
        "CONFIG_STORAGE_TOPIC",
        "OFFSET_STORAGE_TOPIC",
        "STATUS_STORAGE_TOPIC",
    ];
    let request = LoadRequest {
        environment: topics
            .map(|name| (format!("CONNECT_{name}"), "unused".to_owned()))
            .into(),
        ..LoadRequest::default()
    };
    let mut config = load(&request).unwrap().config;
    config.worker.listeners = vec![listener];
    change(&mut config);
    config
}

/// Serves a worker without connectors.
async fn serve(
    config: Config,
    shutdown: &CancellationToken,
) -> Result<(SocketAddr, Herder), Failure> {
    let listeners = Listeners::open(&config.worker).await?;
    let address = listeners.addresses()?[0];
    let fleet = Fleet::new(CancellationToken::new());
    let herder = Herder::for_files(fleet, listeners.worker_id(), config)?;
    listeners.serve(herder.clone(), shutdown.clone()).await?;
    Ok((address, herder))
}

fn start() -> Server {
    start_with(|_| {})
}

fn start_with(change: impl FnOnce(&mut Config)) -> Server {
    let shutdown = CancellationToken::new();
    let config = worker_with(loopback(0), change);
    let (address, herder) = block_on(serve(config, &shutdown)).unwrap();
    let telemetry = herder.observability().connector(About {
        name: "orders".to_owned(),
        direction: Direction::Source,
        slot: Some("orders_slot".to_owned()),
        topic_prefix: Some("shop".to_owned()),
        database: "shop".to_owned(),
        offsets: "topic connect-offsets".to_owned(),
        dead_letters: None,
    });
    Server {
        address,
        telemetry,
        shutdown,
    }
}

impl Server {
    fn send(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    fn get(&self, path: &str) -> (u16, String) {
        let answer = self.send(&format!("GET {path} HTTP/1.1\r\nHost: here\r\n\r\n"));
        split(&answer)
    }

    fn json(&self, path: &str) -> (u16, Value) {
        let (code, body) = self.get(path);
        (code, serde_json::from_str(&body).unwrap())
    }
}

fn split(answer: &str) -> (u16, String) {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), body.to_owned())
}

#[test]
fn every_page_answers_and_a_free_port_is_found() {
    let server = start();
    assert_ne!(server.address.port(), 0);
    server.telemetry.state(Doing::Streaming);
    for path in [
        "/",
        "/metrics",
        "/health",
        "/health/live",
        "/livez",
        "/health/ready",
        "/readyz",
        "/status",
    ] {
        assert_eq!(server.get(path).0, 200, "{path}");
    }
    assert_eq!(
        server.json("/status").1["version"],
        env!("CARGO_PKG_VERSION")
    );
}

#[test]
fn readiness_follows_the_state_in_the_http_code() {
    let server = start();
    let (code, body) = server.json("/health/ready");
    assert_eq!((code, &body["status"]), (503, &Value::from("DOWN")));
    assert_eq!(body["reasons"][0]["connector"], "orders");
    server.telemetry.state(Doing::Standby {
        holder: "pid 7".to_owned(),
    });
    assert_eq!(server.json("/health/ready").0, 200);
    server.telemetry.state(Doing::Retrying {
        error: "connect to kafka:9092".to_owned(),
        attempt: 2,
        next_in: Duration::from_secs(3),
    });
    let (code, body) = server.json("/readyz");
    assert_eq!(code, 503);
    let reason = body["reasons"][0]["reason"].as_str().unwrap();
    assert!(reason.contains("connect to kafka:9092"), "{reason}");
    assert_eq!(server.get("/health/live").0, 200);
    assert_eq!(server.get("/health").0, 200);
}

#[test]
fn status_tells_role_positions_and_the_last_error() {
    let server = start();
    server.telemetry.topic("outbox.event.order").add(3, 33);
    server.telemetry.error(Class::Retriable);
    server.telemetry.state(Doing::Retrying {
        error: "connect to kafka:9092".to_owned(),
        attempt: 2,
        next_in: Duration::from_secs(3),
    });
    server.telemetry.progress(&crate::observability::Progress {
        stored: crate::common::lsn::Lsn::new(0x16_0000_0001),
        ..Default::default()
    });
    let (code, page) = server.json("/status");
    assert_eq!(code, 200);
    let connector = &page["connectors"][0];
    assert_eq!(connector["role"], "none");
    assert_eq!(connector["state"], "retrying");
    assert_eq!(connector["next_attempt"], 2);
    assert_eq!(connector["positions"]["stored"]["lsn"], "16/1");
    assert_eq!(connector["positions"]["received"], Value::Null);
    assert_eq!(connector["lag"]["stored"]["bytes"], Value::Null);
    assert_eq!(connector["topics"]["outbox.event.order"]["events"], 3);
    assert_eq!(connector["last_error"]["class"], "retriable");
    assert_eq!(connector["last_error"]["error"], "connect to kafka:9092");
    assert_eq!(connector["slot"]["name"], "orders_slot");
    server.telemetry.state(Doing::Streaming);
    let page = server.json("/status").1;
    assert_eq!(page["connectors"][0]["role"], "active");
}

#[test]
fn pages_are_only_read_and_what_is_not_there_is_not_found() {
    let server = start();
    let (code, body) = server.json("/nowhere");
    assert_eq!((code, &body["error_code"]), (404, &Value::from(404)));
    for method in ["POST", "PUT", "DELETE", "PATCH"] {
        let answer = server.send(&format!(
            "{method} /status HTTP/1.1\r\nHost: here\r\nContent-Length: 0\r\n\r\n"
        ));
        assert_eq!(split(&answer).0, 405, "{method}: {answer}");
        assert!(
            answer.to_ascii_lowercase().contains("allow: get,head"),
            "{answer}"
        );
    }
}

#[test]
fn a_scraper_gets_the_format_it_asks_for() {
    let server = start();
    let plain = server.send("GET /metrics HTTP/1.1\r\nHost: here\r\n\r\n");
    assert!(
        plain.contains("content-type: text/plain; version=0.0.4"),
        "{plain}"
    );
    let open = server.send(
        "GET /metrics HTTP/1.1\r\nHost: here\r\nAccept: application/openmetrics-text; version=1.0.0\r\n\r\n",
    );
    assert!(
        open.contains("application/openmetrics-text; version=1.0.0"),
        "{open}"
    );
    assert!(open.ends_with("# EOF\n"), "{open}");
}

#[test]
fn a_request_that_is_too_large_is_refused() {
    let server = start();
    let padding = "x".repeat(2 * REQUEST_BYTES_MAX);
    let mut stream = TcpStream::connect(server.address).unwrap();
    // The server may close before it has read all.
    let _ = stream.write_all(format!("GET / HTTP/1.1\r\nPadding: {padding}\r\n\r\n").as_bytes());
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    assert!(!String::from_utf8_lossy(&answer).contains("200 OK"));
    assert_eq!(server.get("/").0, 200);
}

/// A health probe succeeds although unfinished requests amount to three times the connection limit.
#[test]
fn clients_that_dawdle_keep_nobody_out() {
    let server = start();
    let dawdlers: Vec<TcpStream> = (0..3 * CONNECTIONS_MAX)
        .map(|_| {
            let mut stream = TcpStream::connect(server.address).unwrap();
            stream.write_all(b"GET /metrics HTTP/1.1\r\nX").unwrap();
            stream
        })
        .collect();
    let asked = std::time::Instant::now();
    assert_eq!(server.get("/health/live").0, 200);
    assert!(asked.elapsed() < CONNECTION_TIMEOUT / 2, "answered at once");
    drop(dawdlers);
}

#[test]
fn a_port_in_use_is_a_configuration_error() {
    let taken = StdListener::bind(("127.0.0.1", 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    let config = worker_with(loopback(port), |_| {});
    let error = block_on(Listeners::open(&config.worker)).unwrap_err();
    assert_eq!(error.class(), Class::Config);
    let text = error.to_string();
    assert!(
        text.contains("listeners") && text.contains(&port.to_string()),
        "{text}"
    );
}

#[test]
fn an_unknown_host_is_a_configuration_error() {
    let listener = Listener {
        host: "no-such-host.invalid".to_owned(),
        port: 0,
        tls: false,
    };
    let config = worker_with(listener, |_| {});
    let error = block_on(Listeners::open(&config.worker)).unwrap_err();
    assert_eq!(error.class(), Class::Config);
}

#[test]
fn an_empty_host_is_every_address_and_shutdown_frees_the_port() {
    let everywhere = Listener {
        host: String::new(),
        port: 0,
        tls: false,
    };
    let shutdown = CancellationToken::new();
    let config = worker_with(everywhere, |_| {});
    let (address, _) = block_on(serve(config, &shutdown)).unwrap();
    let reach = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port());
    drop(TcpStream::connect(reach).unwrap());
    shutdown.cancel();
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    while TcpStream::connect(reach).is_ok() {
        assert!(std::time::Instant::now() < deadline, "still listening");
        std::thread::yield_now();
    }
}

/// Sends a request, and returns the status code and the response's `message`, which may be empty.
fn ask(server: &Server, method: &str, path: &str, headers: &str) -> (u16, String) {
    let answer = server.send(&format!("{method} {path} HTTP/1.1\r\n{headers}\r\n"));
    let (code, body) = split(&answer);
    let message = serde_json::from_str(&body).unwrap_or(Value::Null)["message"].clone();
    (code, message.as_str().unwrap_or_default().to_owned())
}

#[test]
fn web_pages_of_others_change_nothing() {
    let server = start();
    let pause = |headers: &str| ask(&server, "PUT", "/connectors/x/pause", headers);
    for allowed in [
        "Host: localhost:8083\r\n",
        "Host: 127.0.0.1\r\n",
        "Host: [::1]:8083\r\nOrigin: http://[::1]:8083\r\n",
    ] {
        assert_eq!(
            pause(allowed),
            (404, "Unknown connector x".to_owned()),
            "{allowed}"
        );
    }
    for (refused, word) in [
        ("Host: rebound.example:8083\r\n", "Host"),
        ("Host: localhost.example\r\n", "Host"),
        (
            "Host: localhost\r\nOrigin: http://shop.example\r\n",
            "Origin",
        ),
        ("Host: localhost\r\nOrigin: null\r\n", "Origin"),
        (
            "Host: localhost:8083\r\nOrigin: http://localhost:3000\r\n",
            "Origin",
        ),
    ] {
        let (code, message) = pause(refused);
        assert_eq!(code, 403, "{refused}");
        assert!(message.contains(word), "{refused}: {message}");
    }
}

#[test]
fn other_hosts_change_connectors_only_when_the_worker_file_says_so() {
    let everywhere = |config: &mut Config| config.worker.listeners[0].host = "0.0.0.0".to_owned();
    let server = start_with(everywhere);
    let headers = "Host: connect:8083\r\n";
    let (code, message) = ask(&server, "PUT", "/connectors/x/pause", headers);
    assert_eq!(code, 403);
    let (safer, _) = message.split_once("rest.write=all").unwrap();
    assert!(safer.contains(",http://127.0.0.1:8084"), "{message}");
    assert_eq!(ask(&server, "GET", "/connectors/", headers).0, 200);
    let server = start_with(|config| {
        everywhere(config);
        config.worker.writers = Writers::All;
    });
    assert_eq!(ask(&server, "PUT", "/connectors/x/pause", headers).0, 404);
}

#[test]
fn a_port_that_is_published_on_loopback_accepts_changes_only_under_a_local_host_name() {
    let server = start_with(|config| {
        config.worker.listeners[0].host = "0.0.0.0".to_owned();
        config.worker.writers = Writers::Localhost;
    });
    for (host, expected) in [
        ("127.0.0.1:18083", 404),
        ("localhost:18083", 404),
        ("rebound.example:18083", 403),
    ] {
        let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\n");
        let (code, _) = ask(&server, "PUT", "/connectors/x/pause", &headers);
        assert_eq!(code, expected, "{host}");
    }
}

#[test]
fn clients_of_connect_find_out_what_a_path_takes_and_whether_the_worker_is_up() {
    let server = start();
    let options = server.send("OPTIONS /connectors/ HTTP/1.1\r\nHost: here\r\n\r\n");
    assert_eq!(split(&options), (200, String::new()));
    assert!(
        options
            .to_ascii_lowercase()
            .contains("allow: get,head,post")
    );

    let post = |headers: &str| ask(&server, "POST", "/connectors", headers).0;
    let json = "Content-Type: application/JSON; charset=utf-8\r\n";
    let local = "Host: localhost\r\nContent-Length:";
    assert_eq!(post(&format!("{local} 2\r\n\r\n{{}}")), 415);
    assert_eq!(post(&format!("{json}{local} 2\r\n\r\n{{}}")), 400);
    assert_eq!(post(&format!("{local} 0\r\n")), 400);

    let (code, health) = server.json("/health");
    assert_eq!((code, &health["status"]), (200, &Value::from("healthy")));
    for plugin in server
        .json("/connector-plugins?connectorsOnly=false")
        .1
        .as_array()
        .unwrap()
    {
        let class = plugin["class"].as_str().unwrap();
        let (code, fields) = server.json(&format!("/connector-plugins/{class}/config"));
        assert_eq!(code, 200, "{class}");
        assert!(fields.is_array(), "{class}");
    }
}
