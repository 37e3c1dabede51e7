//! A relay that understands Kafka's framing. It imitates a managed service, which rejects requests that
//! a stock broker accepts, and fails single partitions of Produce requests (see [`produce`]).
//!
//! It writes its own port into metadata responses, so it works in front of the shared broker.

mod codec;
pub(crate) mod produce;

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, RwLock, RwLockWriteGuard, Weak};
use std::thread;
use std::time::Duration;

use kafka_protocol::messages::{ApiVersionsResponse, CreateTopicsRequest, MetadataResponse};

use super::delay::first_readable;
use super::wire::{read_frame, write_frame};
use super::{DelayRelay, Kafka, ports};
use produce::{Outcome, Outcomes};

pub(crate) const PRODUCE: i16 = 0;
pub(crate) const METADATA: i16 = 3;
const FIND_COORDINATOR: i16 = 10;
pub(crate) const JOIN_GROUP: i16 = 11;
pub(crate) const API_VERSIONS: i16 = 18;
pub(crate) const CREATE_TOPICS: i16 = 19;
pub(crate) const END_TXN: i16 = 26;
pub(crate) const DESCRIBE_CONFIGS: i16 = 32;

/// The end of a response, in which a leader's address can be.
const LEADER_HINT_BYTES: usize = 64;

/// What to do with a request.
pub(crate) enum Action {
    Forward,
    Disconnect,
    /// Neither forwards nor responds, so that the request times out.
    Ignore,
    /// Forwards the request, and disconnects instead of responding.
    LoseResponse,
    /// Responds with an error code for this topic. Produce, Metadata and CreateTopics only.
    Reject(String, i16),
    /// Leaves this topic out of a Metadata response, although the request names it.
    OmitTopic(String),
    /// Cuts the response off after its correlation id.
    TruncateResponse,
    /// Leaves this API out of an ApiVersions response.
    HideApi(i16),
    /// Lowers the highest version of an API in an ApiVersions response.
    LimitVersion {
        api: i16,
        max: i16,
    },
    /// Fails partitions of a Produce request after a delay, during which later requests wait behind it.
    FailProduce(Outcomes, Duration),
}

/// The message of a rejected CreateTopics request.
pub(crate) const POLICY_MESSAGE: &str = "Topic replication factor must be 3";

/// A request without its length.
#[derive(Clone)]
pub(crate) struct Request(Vec<u8>);

impl Request {
    pub(crate) fn api(&self) -> i16 {
        i16::from_be_bytes([self.0[0], self.0[1]])
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Sends it to the broker on a new connection, and waits for the response.
    pub(crate) fn send_to(&self, port: u16) {
        let broker = TcpStream::connect(("127.0.0.1", port)).unwrap();
        write_frame(&broker, &self.0).unwrap();
        read_frame(&broker).unwrap();
    }

    /// The value that a CreateTopics request gives to a setting of `topic`.
    pub(crate) fn topic_setting(&self, topic: &str, name: &str) -> Option<String> {
        if self.api() != CREATE_TOPICS {
            return None;
        }
        let topics = self.body::<CreateTopicsRequest>().topics;
        let topic = topics.iter().find(|new| new.name.as_str() == topic)?;
        let setting = topic
            .configs
            .iter()
            .find(|config| config.name.as_str() == name)?;
        Some(setting.value.as_ref()?.as_str().to_owned())
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        find(&self.0, text.as_bytes()).is_some()
    }
}

type Rule = Mutex<Box<dyn FnMut(&Request) -> Action + Send>>;

pub(crate) struct Gateway {
    /// What clients connect to; it starts without delay.
    pub(crate) front: DelayRelay,
    rule: Arc<Rule>,
    /// Locked for reading while the broker has a Produce or CreateTopics request.
    writing: Arc<RwLock<()>>,
}

impl Gateway {
    /// A gateway to a single broker that forwards everything.
    pub(crate) fn to(kafka: &Kafka) -> Self {
        Self::to_port(kafka.port())
    }

    /// As [`Gateway::to`], for a broker that need not run yet.
    pub(crate) fn to_port(broker: u16) -> Self {
        let port = ports::free();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let front = DelayRelay::to(port, Duration::ZERO);
        let rule: Arc<Rule> = Arc::new(Mutex::new(Box::new(|_| Action::Forward)));
        let (ports, shared) = ((broker, front.port()), Arc::downgrade(&rule));
        let writing = Arc::new(RwLock::new(()));
        let lock = Arc::clone(&writing);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (rule, lock) = (Weak::clone(&shared), Arc::clone(&lock));
                thread::spawn(move || serve(&client, ports, &rule, &lock));
            }
        });
        Self {
            front,
            rule,
            writing,
        }
    }

    pub(crate) fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.front.port())
    }

    pub(crate) fn set(&self, rule: impl FnMut(&Request) -> Action + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }

    /// Waits for the broker's responses to all Produce and CreateTopics requests, and holds further
    /// ones back for as long as the guard lives.
    pub(crate) fn hold_writes(&self) -> RwLockWriteGuard<'_, ()> {
        self.writing.write().unwrap()
    }
}

/// Handles one request at a time, as a broker does.
fn serve(
    client: &TcpStream,
    (real, advertised): (u16, u16),
    rule: &Weak<Rule>,
    writing: &RwLock<()>,
) -> io::Result<()> {
    let broker = TcpStream::connect(("127.0.0.1", real))?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let address = |port: u16| [b"127.0.0.1\0\0", &port.to_be_bytes()[..]].concat();
    loop {
        match first_readable([&broker, client], Duration::from_secs(60)) {
            // No response is due, so the broker has closed the connection.
            Some(0) => return client.shutdown(Shutdown::Both),
            Some(_) => {}
            None => continue,
        }
        let request = Request(read_frame(client)?);
        let exchange = |frame: &[u8]| {
            let writes = matches!(request.api(), PRODUCE | CREATE_TOPICS);
            let _writing = writes.then(|| writing.read().unwrap());
            write_frame(&broker, frame).and_then(|()| read_frame(&broker))
        };
        let forward = || exchange(&request.0);
        let action = rule.upgrade().map(|rule| rule.lock().unwrap()(&request));
        let mut response = match action.unwrap_or(Action::Disconnect) {
            Action::Forward => forward()?,
            Action::Disconnect => return client.shutdown(Shutdown::Both),
            Action::Ignore => continue,
            Action::LoseResponse => return forward().and_then(|_| client.shutdown(Shutdown::Both)),
            Action::Reject(topic, code) => match request.api() {
                METADATA => without_partitions(&request, &forward()?, &topic, code),
                PRODUCE => produce::fail(&request, &request.rejecting(&topic, code), exchange)?,
                _ => rejected_creation(&request, &topic, code),
            },
            Action::OmitTopic(topic) => exchange(&without_topic(&request, &topic))?,
            Action::TruncateResponse => forward()?[..4].to_vec(),
            Action::HideApi(api) => without_api(&request, &forward()?, api),
            Action::LimitVersion { api, max } => with_max_version(&request, &forward()?, api, max),
            Action::FailProduce(outcomes, delay) => {
                thread::sleep(delay);
                let response = produce::fail(&request, &outcomes, exchange)?;
                if outcomes.values().any(|it| *it == Outcome::DropResponse) {
                    continue;
                }
                response
            }
        };
        // A broker that rejects Produce or Fetch as a non-leader appends the leader's address
        // (KIP-951). With the real port, the client would bypass the gateway from then on.
        let from = match request.api() {
            METADATA | FIND_COORDINATOR => 0,
            _ => response.len().saturating_sub(LEADER_HINT_BYTES),
        };
        if let Some(at) = find(&response[from..], &address(real)).map(|at| from + at) {
            response.splice(at..at + address(real).len(), address(advertised));
        }
        write_frame(client, &response)?;
    }
}

fn rejected_creation(request: &Request, topic: &str, code: i16) -> Vec<u8> {
    let (api, version) = (request.api(), request.version());
    assert!(
        matches!((api, version), (CREATE_TOPICS, 2..=4)),
        "the gateway cannot reject version {version} of API {api}"
    );
    let (correlation, code, name) = (&request.0[4..8], code.to_be_bytes(), topic.as_bytes());
    let one_topic = [0, 0, 0, 0, 0, 0, 0, 1, 0, u8::try_from(name.len()).unwrap()];
    let message = POLICY_MESSAGE.as_bytes();
    [
        correlation,
        &one_topic,
        name,
        &code,
        &[0, message.len() as u8],
        message,
    ]
    .concat()
}

/// Turns the metadata of a topic into a topic-level error.
fn without_partitions(request: &Request, response: &[u8], topic: &str, code: i16) -> Vec<u8> {
    let mut response: MetadataResponse = request.decode_response(response);
    for entry in &mut response.topics {
        if entry.name.as_ref().is_some_and(|it| it.as_str() == topic) {
            entry.error_code = code;
            entry.partitions.clear();
        }
    }
    request.encode_response(&response)
}

/// Removes a topic from a Metadata request that names fewer than 127.
fn without_topic(request: &Request, topic: &str) -> Vec<u8> {
    assert!(matches!(
        (request.api(), request.version()),
        (METADATA, 11..=13)
    ));
    let mut bytes = request.0.clone();
    // Topic id, length and name, tags.
    let at = find(&bytes, topic.as_bytes()).unwrap();
    bytes.drain(at - 17..=at + topic.len());
    // The number of topics follows the client id and the header's tags.
    let count = 11 + usize::from(bytes[9]);
    bytes[count] -= 1;
    bytes
}

fn without_api(request: &Request, response: &[u8], api: i16) -> Vec<u8> {
    let mut response: ApiVersionsResponse = request.decode_response(response);
    response.api_keys.retain(|entry| entry.api_key != api);
    request.encode_response(&response)
}

fn with_max_version(request: &Request, response: &[u8], api: i16, max: i16) -> Vec<u8> {
    let mut response: ApiVersionsResponse = request.decode_response(response);
    let entry = response.api_keys.iter_mut().find(|it| it.api_key == api);
    entry.unwrap().max_version = max;
    request.encode_response(&response)
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}
