//! Relays that admit four new connections a second to a `SASL_PLAINTEXT` cluster, as MSK's smallest
//! brokers do with IAM. They share one limit, which is stricter than one per broker.

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::ports;
use super::wire::{read_frame, write_frame};

const PER_SECOND: usize = 4;
const SASL_HANDSHAKE: u8 = 17;
const SASL_AUTHENTICATE: u8 = 36;
const SASL_AUTHENTICATION_FAILED: i16 = 58;

/// The ways to refuse a connection. They take turns.
#[derive(Clone, Copy, PartialEq)]
enum Refusal {
    CloseAtHandshake,
    TooManyConnects,
    CloseAtAuthenticate,
    CloseAtOnce,
}

#[derive(Default)]
struct State {
    /// The admissions of the last second.
    recent: VecDeque<Instant>,
    admitted: usize,
    refused: usize,
}

#[derive(Clone, Default)]
pub(crate) struct ConnectionLimit(Arc<Mutex<State>>);

impl ConnectionLimit {
    /// Starts a relay. Returns the port for a broker to bind, and the one for it to advertise.
    pub(crate) fn relay(&self) -> (u16, u16) {
        let (broker, front) = (ports::free(), ports::free());
        let listener = TcpListener::bind(("127.0.0.1", front)).unwrap();
        let limit = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let refusal = limit.judge();
                thread::spawn(move || serve(&client, broker, refusal));
            }
        });
        (broker, front)
    }

    /// The numbers of admitted and of refused connections so far.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.0.lock().unwrap();
        (state.admitted, state.refused)
    }

    fn judge(&self) -> Option<Refusal> {
        use Refusal::{CloseAtAuthenticate, CloseAtHandshake, CloseAtOnce, TooManyConnects};
        let mut state = self.0.lock().unwrap();
        state
            .recent
            .retain(|at| at.elapsed() < Duration::from_secs(1));
        if state.recent.len() < PER_SECOND {
            state.recent.push_back(Instant::now());
            state.admitted += 1;
            return None;
        }
        state.refused += 1;
        Some(
            [
                CloseAtOnce,
                CloseAtHandshake,
                TooManyConnects,
                CloseAtAuthenticate,
            ][state.refused % 4],
        )
    }
}

fn serve(client: &TcpStream, broker: u16, refusal: Option<Refusal>) -> io::Result<()> {
    let broker = TcpStream::connect(("127.0.0.1", broker))?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let Some(refusal) = refusal else {
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(client, &broker));
            copy(&broker, client);
        });
        return Ok(());
    };
    loop {
        let request = read_frame(client)?;
        match (refusal, request[1]) {
            (Refusal::CloseAtOnce, _)
            | (Refusal::CloseAtHandshake, SASL_HANDSHAKE)
            | (Refusal::CloseAtAuthenticate, SASL_AUTHENTICATE) => return Ok(()),
            (_, SASL_AUTHENTICATE) => {
                let (message, code) = (b"[1]: Too many connects", SASL_AUTHENTICATION_FAILED);
                // Version 1. No authentication bytes and no session lifetime follow the message.
                let length = [0, message.len() as u8];
                let parts: [&[u8]; 5] = [
                    &request[4..8],
                    &code.to_be_bytes(),
                    &length,
                    message,
                    &[0; 12],
                ];
                write_frame(client, &parts.concat())?;
                return read_frame(client).map(drop);
            }
            _ => {
                write_frame(&broker, &request)?;
                write_frame(client, &read_frame(&broker)?)?;
            }
        }
    }
}
