//! TCP connections whose writes another thread can stop.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, lookup_host};

use super::{Cause, LinkError};
use crate::kafka::Address;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressFamily {
    Any,
    V4,
    V6,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SocketOptions {
    pub(crate) family: AddressFamily,
    pub(crate) no_delay: bool,
    pub(crate) keepalive: bool,
    /// With 0, the system sizes a buffer.
    pub(crate) send_buffer_bytes: u32,
    pub(crate) receive_buffer_bytes: u32,
}

/// Stops the writes of all sockets that share it. Every write holds its lock.
#[derive(Clone, Default)]
pub(crate) struct WriteGate {
    closures: Arc<Mutex<usize>>,
}

impl WriteGate {
    /// Once this returns, no write is in progress and none begins.
    pub(crate) fn close(&self) {
        *self.closures.lock() += 1;
    }

    /// Undoes one [`WriteGate::close`]. This wakes no task, so the caller must poll the sockets.
    pub(crate) fn reopen(&self) {
        *self.closures.lock() -= 1;
    }
}

pub(super) struct Socket {
    tcp: TcpStream,
    gate: WriteGate,
}

impl Socket {
    /// The host's IP addresses, of which there is at least one.
    pub(super) async fn resolve(
        address: &Address,
        options: &SocketOptions,
    ) -> Result<Vec<SocketAddr>, LinkError> {
        let candidates: Vec<SocketAddr> = lookup_host((address.host.as_str(), address.port))
            .await
            .map_err(|error| {
                LinkError::new(
                    Cause::Unreachable,
                    format!("resolve the host name: {error}"),
                )
            })?
            .filter(|candidate| match options.family {
                AddressFamily::Any => true,
                AddressFamily::V4 => candidate.is_ipv4(),
                AddressFamily::V6 => candidate.is_ipv6(),
            })
            .collect();
        if candidates.is_empty() {
            let message = "the host has no address of broker.address.family";
            return Err(LinkError::new(Cause::Unreachable, message));
        }
        Ok(candidates)
    }

    pub(super) async fn connect(
        candidate: SocketAddr,
        options: &SocketOptions,
        timeout: Duration,
        gate: WriteGate,
    ) -> Result<Self, LinkError> {
        let connected = tokio::time::timeout(timeout, connect_to(candidate, options)).await;
        match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(tcp) => Ok(Self { tcp, gate }),
            Err(error) => {
                let message = format!("connect to {candidate}: {error}");
                Err(LinkError::new(Cause::Unreachable, message))
            }
        }
    }

    /// Otherwise the kernel keeps sending after the socket is closed, for minutes if the network is down.
    pub(super) fn discard_unsent_on_close(&self) {
        // If the option cannot be set, the connection has already ended.
        let _ = SockRef::from(&self.tcp).set_linger(Some(Duration::ZERO));
    }
}

async fn connect_to(address: SocketAddr, options: &SocketOptions) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_nodelay(options.no_delay)?;
    socket.set_keepalive(options.keepalive)?;
    if options.send_buffer_bytes > 0 {
        socket.set_send_buffer_size(options.send_buffer_bytes)?;
    }
    if options.receive_buffer_bytes > 0 {
        socket.set_recv_buffer_size(options.receive_buffer_bytes)?;
    }
    socket.connect(address).await
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tcp).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { tcp, gate } = self.get_mut();
        let closures = gate.closures.lock();
        if *closures > 0 {
            return Poll::Pending;
        }
        Pin::new(tcp).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tcp).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tcp).poll_shutdown(context)
    }
}
