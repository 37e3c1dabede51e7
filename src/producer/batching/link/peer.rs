//! A scripted broker on the loopback interface. It leads the only partition of the topic `t`.

use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use openssl::ssl::SslAcceptor;
use parking_lot::Mutex;

use super::super::settings::{TransportSettings, tests::translate};
use super::super::wire::Api;

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

const APIS: [Api; 9] = [
    Api::ApiVersions,
    Api::Metadata,
    Api::FindCoordinator,
    Api::InitProducerId,
    Api::AddPartitionsToTxn,
    Api::EndTxn,
    Api::Produce,
    Api::SaslHandshake,
    Api::SaslAuthenticate,
];

#[derive(Clone)]
pub(crate) struct Received {
    /// Connections are numbered from 0.
    pub(crate) connection: usize,
    pub(crate) api: Api,
    pub(crate) frame: Vec<u8>,
}

#[derive(Clone)]
pub(crate) enum Action {
    Succeed,
    SucceedAndStopReading,
    /// Responds with these bytes after the correlation id.
    Respond(Vec<u8>),
    /// Writes these bytes without framing.
    Write(Vec<u8>),
    Ignore,
    Close,
}

pub(crate) struct Peer {
    pub(crate) port: u16,
    script: Box<dyn Fn(&Received) -> Action + Send + Sync>,
    tls: Option<SslAcceptor>,
    received: Mutex<Vec<Received>>,
    open: AtomicUsize,
}

impl Peer {
    pub(crate) fn start(
        tls: Option<SslAcceptor>,
        script: impl Fn(&Received) -> Action + Send + Sync + 'static,
    ) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = Arc::new(Self {
            port: listener.local_addr().unwrap().port(),
            script: Box::new(script),
            tls,
            received: Mutex::default(),
            open: AtomicUsize::new(0),
        });
        let shared = Arc::clone(&peer);
        thread::spawn(move || {
            for (connection, tcp) in listener.incoming().map_while(Result::ok).enumerate() {
                let peer = Arc::clone(&shared);
                peer.open.fetch_add(1, Ordering::SeqCst);
                thread::spawn(move || {
                    let _ = match &peer.tls {
                        None => peer.serve(connection, tcp),
                        Some(tls) => match tls.accept(tcp) {
                            Ok(stream) => peer.serve(connection, stream),
                            Err(_) => Ok(()),
                        },
                    };
                    peer.open.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        peer
    }

    /// A peer on which every other API succeeds.
    pub(crate) fn on(api: Api, action: Action) -> Arc<Self> {
        Self::start(None, move |request| {
            if request.api == api {
                action.clone()
            } else {
                Action::Succeed
            }
        })
    }

    pub(crate) fn settings(&self, properties: &[(&str, &str)]) -> TransportSettings {
        let servers = format!("127.0.0.1:{}", self.port);
        let mut all = vec![("bootstrap.servers", servers.as_str())];
        all.extend_from_slice(properties);
        translate(&all).unwrap()
    }

    pub(crate) fn received(&self, api: Api) -> Vec<Received> {
        let all = self.received.lock();
        all.iter().filter(|it| it.api == api).cloned().collect()
    }

    /// Afterwards the peer has seen everything that was written to it.
    pub(crate) async fn wait_until_closed(&self) {
        wait_until(|| self.open.load(Ordering::SeqCst) == 0).await;
    }

    fn serve(&self, connection: usize, mut stream: impl Read + Write) -> io::Result<()> {
        loop {
            let mut length = [0; 4];
            stream.read_exact(&mut length)?;
            let mut frame = vec![0_u8; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut frame)?;
            let key = i16::from_be_bytes([frame[0], frame[1]]);
            let api = APIS.into_iter().find(|api| api.key() == key).unwrap();
            let request = Received {
                connection,
                api,
                frame,
            };
            self.received.lock().push(request.clone());
            let framed = |body: &[u8]| {
                let length = body.len() as u32 + 4;
                join(&[&length.to_be_bytes(), &request.frame[4..8], body])
            };
            match (self.script)(&request) {
                Action::Succeed => stream.write_all(&framed(&self.success(api)))?,
                Action::SucceedAndStopReading => {
                    stream.write_all(&framed(&self.success(api)))?;
                    loop {
                        thread::park();
                    }
                }
                Action::Respond(body) => stream.write_all(&framed(&body))?,
                Action::Write(bytes) => stream.write_all(&bytes)?,
                Action::Ignore => {}
                Action::Close => return Ok(()),
            }
        }
    }

    /// All errors, ids, epochs and offsets are 0, and so are null strings and absent tagged fields.
    fn success(&self, api: Api) -> Vec<u8> {
        const ONE_ELEMENT: &[u8] = &[2];
        const NO_ELEMENT: u8 = 1;
        const TOPIC: &[u8] = b"\x02\x02t";
        let address = join(&[b"\x0a127.0.0.1", &i32::from(self.port).to_be_bytes()]);
        match api {
            Api::ApiVersions => versions_up_to(i16::MAX),
            Api::Metadata => {
                let brokers = join(&[ONE_ELEMENT, &[0; 4], &address, &[0; 2]]);
                let partitions = join(&[ONE_ELEMENT, &[0; 14], &[NO_ELEMENT; 3], &[0]]);
                let topics = join(&[
                    ONE_ELEMENT,
                    &[0; 2],
                    b"\x02t",
                    &[0; 17],
                    &partitions,
                    &[0; 5],
                ]);
                join(&[&[0; 5], &brokers, &[0; 5], &topics, &[0]])
            }
            Api::FindCoordinator => join(&[&[0; 12], &address, &[0]]),
            Api::InitProducerId => vec![0; 18],
            Api::AddPartitionsToTxn => join(&[&[0; 5], TOPIC, ONE_ELEMENT, &[0; 9]]),
            Api::EndTxn => vec![0; 8],
            Api::Produce => join(&[&[0], TOPIC, ONE_ELEMENT, &[0; 30], &[NO_ELEMENT], &[0; 8]]),
            Api::SaslHandshake => vec![0; 6],
            Api::SaslAuthenticate => sasl_response(0, "", 0),
        }
    }
}

fn join(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

pub(crate) fn versions_up_to(max: i16) -> Vec<u8> {
    let mut body = join(&[&[0; 2], &(APIS.len() as u32).to_be_bytes()]);
    for api in APIS {
        body.extend(join(&[
            &api.key().to_be_bytes(),
            &[0; 2],
            &max.to_be_bytes(),
        ]));
    }
    body
}

/// `text` is both the error message and the challenge.
pub(crate) fn sasl_response(error: i16, text: &str, lifetime_ms: i64) -> Vec<u8> {
    join(&[
        &error.to_be_bytes(),
        &(text.len() as u16).to_be_bytes(),
        text.as_bytes(),
        &(text.len() as u32).to_be_bytes(),
        text.as_bytes(),
        &lifetime_ms.to_be_bytes(),
    ])
}

pub(crate) async fn wait_until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "timed out");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
