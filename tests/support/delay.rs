//! A TCP relay that adds network latency.
//!
//! Unlike [`Weather::Delay`](super::relay::Weather), it keeps reading while earlier bytes are in
//! flight, so pipelined requests share one round trip. An idle connection costs no CPU time.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes in flight in one direction: Linux's largest TCP send buffer by default.
const WINDOW: usize = 4 << 20;

/// With this many bytes in flight, a connection carries a continuous stream.
const STREAMING: usize = 16 << 10;

/// Pause between reads of a continuous stream, like a network card's interrupt coalescing.
const COALESCE: Duration = Duration::from_micros(500);

/// A relay from a free port to a local port. Dropping it closes the listener.
#[derive(Debug)]
pub(crate) struct DelayRelay {
    port: u16,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    one_way_us: AtomicU64,
    closed: AtomicBool,
}

impl DelayRelay {
    /// A relay to `127.0.0.1:target` that delays each direction by half of `round_trip`.
    pub(crate) fn to(target: u16, round_trip: Duration) -> Self {
        let port = super::ports::free();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let state = Arc::new(State::default());
        let relay = Self {
            port,
            state: Arc::clone(&state),
        };
        relay.set_round_trip(round_trip);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if state.closed.load(Ordering::Acquire) {
                    return;
                }
                // If the target is down, the client sees its connection closed.
                let _ = connect(client, target, &state);
            }
        });
        relay
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Changes the latency, also of open connections.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        let one_way_us = u64::try_from(round_trip.as_micros() / 2).unwrap();
        self.state.one_way_us.store(one_way_us, Ordering::Relaxed);
    }
}

impl Drop for DelayRelay {
    fn drop(&mut self) {
        self.state.closed.store(true, Ordering::Release);
        // Wakes the thread that blocks in accept.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn connect(client: TcpStream, target: u16, state: &Arc<State>) -> io::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", target))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        let state = Arc::clone(state);
        thread::spawn(move || {
            let _closed = forward(&from, &to, &state);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
    Ok(())
}

/// Forwards one direction until the sender has closed and everything in flight has arrived.
fn forward(mut from: &TcpStream, mut to: &TcpStream, state: &State) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let (mut bytes, mut open) = (0, true);
    while open || !in_flight.is_empty() {
        let now = Instant::now();
        if let Some((_, chunk)) = in_flight.pop_front_if(|(due, _)| *due <= now) {
            bytes -= chunk.len();
            to.write_all(&chunk)?;
            continue;
        }
        match in_flight.front().map(|(due, _)| *due - now) {
            Some(wait) if !open || bytes >= WINDOW => thread::sleep(wait),
            Some(wait) if first_readable([from], wait).is_none() => {}
            _ => match from.read(&mut buffer) {
                Ok(0) | Err(_) => open = false,
                Ok(count) => {
                    let delay = Duration::from_micros(state.one_way_us.load(Ordering::Relaxed));
                    in_flight.push_back((Instant::now() + delay, buffer[..count].to_vec()));
                    bytes += count;
                    // A walsender writes each message separately, and waking for each slows it down.
                    if count < buffer.len() && bytes > STREAMING {
                        thread::sleep(COALESCE);
                    }
                }
            },
        }
    }
    Ok(())
}

/// Waits for data or the end of a stream, and returns the socket's index. A socket's own read timeout
/// is rounded up to the kernel's tick.
pub(super) fn first_readable<const N: usize>(
    sockets: [&TcpStream; N],
    timeout: Duration,
) -> Option<usize> {
    let mut watched = sockets.map(|socket| libc::pollfd {
        fd: socket.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    });
    let timeout = libc::timespec {
        tv_sec: timeout.as_secs().cast_signed(),
        tv_nsec: timeout.subsec_nanos().into(),
    };
    #[expect(unsafe_code, reason = "the standard library has no ppoll")]
    // SAFETY: both pointers refer to locals that outlive the call.
    let _ready = unsafe {
        libc::ppoll(
            watched.as_mut_ptr(),
            N as libc::nfds_t,
            &raw const timeout,
            std::ptr::null(),
        )
    };
    watched.iter().position(|socket| socket.revents != 0)
}
