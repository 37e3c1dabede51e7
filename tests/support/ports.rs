//! Ports for servers.

use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{LazyLock, Mutex};

use tokio::net::TcpSocket;

/// A port nobody listens on, and no other run draws as long as this process lives. From outside
/// the range that outgoing connections use, so that it is still free when the server that is to
/// have it starts, or starts again.
pub(crate) fn free() -> u16 {
    free_with(&[])
}

/// As [`free`], and the same holds for the ports that are `distances` above it.
pub(crate) fn free_with(distances: &[u16]) -> u16 {
    static RANGE: LazyLock<Range<u16>> = LazyLock::new(|| quiet(outgoing()));
    loop {
        let port = fastrand::u16(RANGE.clone());
        let mut others = distances
            .iter()
            .map(|distance| port.saturating_add(*distance));
        if reserve(port) && others.all(|other| RANGE.contains(&other) && reserve(other)) {
            return port;
        }
    }
}

fn reserve(port: u16) -> bool {
    /// Abstract sockets, each named after a port, which the kernel forgets with the process.
    static TAKEN: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());
    let name = SocketAddr::from_abstract_name(format!("walpost-port-{port}")).unwrap();
    match UnixListener::bind_addr(&name) {
        Ok(taken) if can_bind(port) => {
            TAKEN.lock().unwrap().push(taken);
            true
        }
        _ => false,
    }
}

/// The probe must not listen. A process that another thread is starting has a copy of the socket
/// until its `exec`, and a listening copy would keep the server from binding the port.
fn can_bind(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], port).into()).is_ok()
}

/// The ports that the kernel gives to outgoing connections.
fn outgoing() -> Range<u16> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let limits: Vec<u16> = text
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|limit| limit.parse().ok())
        .collect();
    match limits[..] {
        [first, last] if first < last => first..last,
        // Linux's own default.
        _ => 32_768..60_999,
    }
}

/// The wider side of `outgoing`, without the ports of well-known services below.
fn quiet(outgoing: Range<u16>) -> Range<u16> {
    let below = 15_000..outgoing.start.max(15_000);
    let above = outgoing.end.saturating_add(1)..u16::MAX;
    let wider = if above.len() > below.len() {
        above
    } else {
        below
    };
    // A kernel may be told to use them all; then nothing is quiet.
    if wider.len() < 1_000 {
        15_000..32_000
    } else {
        wider
    }
}
