//! A relay that understands Kafka's framing. It imitates a managed service, which rejects requests that
//! a stock broker accepts, and fails single Produce requests (see [`produce`]).
//!
//! It writes its own port into metadata responses, so it works in front of the shared broker. Responses
//! are built for the versions that librdkafka uses.

pub(crate) mod produce;

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, RwLock, RwLockWriteGuard, Weak};
use std::thread;
use std::time::Duration;

use super::delay::first_readable;
use super::wire::{read_frame, write_frame};
use super::{DelayRelay, Kafka, ports};
use produce::Outcome;

pub(crate) const PRODUCE: i16 = 0;
pub(crate) const METADATA: i16 = 3;
const FIND_COORDINATOR: i16 = 10;
pub(crate) const API_VERSIONS: i16 = 18;
pub(crate) const CREATE_TOPICS: i16 = 19;
pub(crate) const DESCRIBE_CONFIGS: i16 = 32;

/// The end of a response, in which a leader's address can be.
const LEADER_HINT_BYTES: usize = 64;

/// What to do with a request.
pub(crate) enum Action {
    Forward,
    Disconnect,
    /// Responds with an error code for this topic. Produce, Metadata and CreateTopics only.
    Reject(String, i16),
    /// Leaves this topic out of a Metadata response, although the request names it.
    OmitTopic(String),
    /// Leaves this API out of an ApiVersions response.
    HideApi(i16),
    /// Fails a Produce request after a delay, during which later requests wait behind it.
    FailProduce(Outcome, Duration),
}

/// The message of a rejected CreateTopics request.
pub(crate) const POLICY_MESSAGE: &str = "Topic replication factor must be 3";

/// A request without its length.
pub(crate) struct Request(Vec<u8>);

impl Request {
    pub(crate) fn api(&self) -> i16 {
        i16::from_be_bytes([self.0[0], self.0[1]])
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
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
        let forward = || {
            let writes = matches!(request.api(), PRODUCE | CREATE_TOPICS);
            let _writing = writes.then(|| writing.read().unwrap());
            write_frame(&broker, &request.0).and_then(|()| read_frame(&broker))
        };
        let action = rule.upgrade().map(|rule| rule.lock().unwrap()(&request));
        let mut response = match action.unwrap_or(Action::Disconnect) {
            Action::Forward => forward()?,
            Action::Disconnect => return client.shutdown(Shutdown::Both),
            Action::Reject(topic, code) if request.api() == METADATA => {
                without_partitions(&request, &forward()?, &topic, code)
            }
            Action::Reject(topic, code) => rejection(&request, &topic, code),
            Action::OmitTopic(topic) => {
                write_frame(&broker, &without_topic(&request, &topic))?;
                read_frame(&broker)?
            }
            Action::HideApi(api) => without_api(&request, forward()?, api),
            Action::FailProduce(outcome, delay) => {
                thread::sleep(delay);
                if !matches!(outcome, Outcome::Reject(_)) {
                    forward()?;
                }
                let (Outcome::Reject(code) | Outcome::FailAfterAppend(code)) = outcome else {
                    continue;
                };
                rejection(&request, request.produces_to().unwrap().0, code)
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

fn rejection(request: &Request, topic: &str, code: i16) -> Vec<u8> {
    let (correlation, code, name) = (&request.0[4..8], code.to_be_bytes(), topic.as_bytes());
    let length = u8::try_from(name.len()).unwrap();
    match (request.api(), request.0[3]) {
        (PRODUCE, 9..=12) => {
            let at = find(&request.0, name).unwrap() + name.len() + 1;
            let (partition, no_offsets) = (&request.0[at..at + 4], [0xff; 24]);
            // No record errors, no message, no tags, no throttle time.
            let rest = [1, 0, 0, 0, 0, 0, 0, 0, 0];
            [
                correlation,
                &[0, 2, length + 1],
                name,
                &[2],
                partition,
                &code,
                &no_offsets,
                &rest,
            ]
            .concat()
        }
        (CREATE_TOPICS, 2..=4) => {
            let one_topic = [0, 0, 0, 0, 0, 0, 0, 1, 0, length];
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
        (api, version) => panic!("the gateway cannot reject version {version} of API {api}"),
    }
}

/// Turns the metadata of a single topic into a topic-level error.
fn without_partitions(request: &Request, response: &[u8], topic: &str, code: i16) -> Vec<u8> {
    let version = request.0[3];
    assert!(matches!(version, 12 | 13), "the Metadata version");
    let at = find(response, topic.as_bytes()).unwrap();
    // Length and name, topic id, is_internal.
    let identity = &response[at - 1..at + topic.len() + 17];
    // No partitions, no authorized operations, no tags, and from version 13 on no top-level error.
    let mut rest = vec![1, 0x80, 0, 0, 0, 0, 0];
    if version == 13 {
        rest.extend([0, 0]);
    }
    [&response[..at - 3], &code.to_be_bytes(), identity, &rest].concat()
}

/// Removes a topic from a Metadata request that names fewer than 127.
fn without_topic(request: &Request, topic: &str) -> Vec<u8> {
    assert!(matches!((request.api(), request.0[3]), (METADATA, 12 | 13)));
    let mut bytes = request.0.clone();
    // Topic id, length and name, tags.
    let at = find(&bytes, topic.as_bytes()).unwrap();
    bytes.drain(at - 17..=at + topic.len());
    // The number of topics follows the client id and the header's tags.
    let count = 11 + usize::from(bytes[9]);
    bytes[count] -= 1;
    bytes
}

/// Removes an API from an ApiVersions response that lists fewer than 127.
fn without_api(request: &Request, mut response: Vec<u8>, api: i16) -> Vec<u8> {
    assert_eq!((request.api(), request.0[3]), (API_VERSIONS, 3));
    // The number of entries follows the correlation id and the error. An entry has the key, two
    // versions and tags.
    let mut entries = response[7..].chunks(7).take(usize::from(response[6] - 1));
    let index = entries.position(|entry| entry[..2] == api.to_be_bytes());
    let at = 7 + 7 * index.unwrap();
    response.drain(at..at + 7);
    response[6] -= 1;
    response
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}
