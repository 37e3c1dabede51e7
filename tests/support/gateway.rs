//! A relay that imitates a managed Kafka service: it rejects requests that a stock broker accepts.
//!
//! It writes its own port into metadata responses, so it works in front of the shared broker. Responses
//! are built for the versions that librdkafka uses.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use super::{DelayRelay, Kafka, ports};

pub(crate) const PRODUCE: i16 = 0;
pub(crate) const METADATA: i16 = 3;
const FIND_COORDINATOR: i16 = 10;
pub(crate) const CREATE_TOPICS: i16 = 19;
pub(crate) const DESCRIBE_CONFIGS: i16 = 32;

/// What to do with a request.
pub(crate) enum Action {
    Forward,
    Disconnect,
    /// Responds with an error code for this topic. Produce, Metadata and CreateTopics only.
    Reject(String, i16),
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
}

impl Gateway {
    /// A gateway to a single broker that forwards everything.
    pub(crate) fn to(kafka: &Kafka) -> Self {
        let port = ports::free();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let front = DelayRelay::to(port, Duration::ZERO);
        let rule: Arc<Rule> = Arc::new(Mutex::new(Box::new(|_| Action::Forward)));
        let (ports, shared) = ((kafka.port(), front.port()), Arc::downgrade(&rule));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let rule = Weak::clone(&shared);
                thread::spawn(move || serve(&client, ports, &rule));
            }
        });
        Self { front, rule }
    }

    pub(crate) fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.front.port())
    }

    pub(crate) fn set(&self, rule: impl FnMut(&Request) -> Action + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }
}

/// Handles one request at a time, as a broker does.
fn serve(client: &TcpStream, (real, advertised): (u16, u16), rule: &Weak<Rule>) -> io::Result<()> {
    let broker = TcpStream::connect(("127.0.0.1", real))?;
    client.set_nodelay(true)?;
    let address = |port: u16| [b"127.0.0.1\0\0", &port.to_be_bytes()[..]].concat();
    loop {
        let request = Request(read_frame(client)?);
        let forward = || write_frame(&broker, &request.0).and_then(|()| read_frame(&broker));
        let action = rule.upgrade().map(|rule| rule.lock().unwrap()(&request));
        let mut response = match action.unwrap_or(Action::Disconnect) {
            Action::Forward => forward()?,
            Action::Disconnect => return client.shutdown(Shutdown::Both),
            Action::Reject(topic, code) if request.api() == METADATA => {
                without_partitions(&request, &forward()?, &topic, code)
            }
            Action::Reject(topic, code) => rejection(&request, &topic, code),
        };
        if matches!(request.api(), METADATA | FIND_COORDINATOR)
            && let Some(at) = find(&response, &address(real))
        {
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
    assert_eq!(request.0[3], 13, "the Metadata version");
    let at = find(response, topic.as_bytes()).unwrap();
    // Length and name, topic id, is_internal.
    let identity = &response[at - 1..at + topic.len() + 17];
    // No partitions, no authorized operations, no tags, no top-level error.
    let rest = [1, 0x80, 0, 0, 0, 0, 0, 0, 0];
    [&response[..at - 3], &code.to_be_bytes(), identity, &rest].concat()
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

fn read_frame(mut from: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut frame).map(|()| frame)
}

fn write_frame(mut to: &TcpStream, frame: &[u8]) -> io::Result<()> {
    to.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat())
}
