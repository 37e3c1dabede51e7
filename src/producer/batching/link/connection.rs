//! Pipelined requests and their responses on one stream. A blocked write does not delay a read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use super::super::wire::{Api, Request, Response, take_frame};
use super::sasl::SaslSession;
use super::socket::Socket;
use super::{Cause, LinkError, LinkSettings};
use crate::common::tls::TlsStream;

const READ_BYTES: usize = 8 << 10;

/// A larger write buffer is freed once every request has its response.
const IDLE_BUFFER_BYTES: usize = 128 << 10;

/// A socket with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {
    fn socket(&self) -> &Socket;
}

impl Stream for Socket {
    fn socket(&self) -> &Socket {
        self
    }
}

impl Stream for TlsStream<Socket> {
    fn socket(&self) -> &Socket {
        self.get_ref()
    }
}

struct InFlight {
    api: Api,
    correlation_id: i32,
}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    settings: Arc<LinkSettings>,
    /// `None` if the authentication never expires.
    pub(super) session: Option<SaslSession>,
    /// Encoding copies a request's batches, so it waits until the previous frame is written.
    queued: VecDeque<Request>,
    frame: BytesMut,
    /// How many bytes of `frame` the stream has taken.
    written: usize,
    in_flight: VecDeque<InFlight>,
    correlation_id: i32,
    received: BytesMut,
}

impl Connection {
    pub(super) fn new(stream: Box<dyn Stream>, settings: Arc<LinkSettings>) -> Self {
        Self {
            stream,
            settings,
            session: None,
            queued: VecDeque::new(),
            frame: BytesMut::new(),
            written: 0,
            in_flight: VecDeque::new(),
            correlation_id: 0,
            received: BytesMut::new(),
        }
    }

    /// Whether a request is still without its response.
    pub(super) fn is_busy(&self) -> bool {
        !self.queued.is_empty() || !self.in_flight.is_empty()
    }

    /// Queues a request, which [`Connection::poll_response`] writes.
    pub(super) fn send(&mut self, request: Request) {
        self.queued.push_back(request);
    }

    /// Sends a request on a connection that is not busy, and waits for its response.
    pub(super) async fn call(&mut self, request: Request) -> Result<Response, LinkError> {
        self.send(request);
        poll_fn(|context| self.poll_response(context)).await
    }

    /// Returns the next response, and writes while there is none. Reading comes first, so that a
    /// failed write does not hide the responses that have arrived.
    pub(super) fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Response, LinkError>> {
        let response = self.poll_read(context);
        if response.is_pending() {
            ready!(self.poll_write(context))?;
        }
        response
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<Response, LinkError>> {
        loop {
            if let Some(response) = self.take_response()? {
                return Poll::Ready(Ok(response));
            }
            self.received.reserve(READ_BYTES);
            let read = pin!(self.stream.read_buf(&mut self.received));
            if ready!(read.poll(context))? == 0 {
                let message = "disconnected: the broker closed the connection";
                return Poll::Ready(Err(LinkError::new(Cause::Lost, message)));
            }
        }
    }

    fn take_response(&mut self) -> Result<Option<Response>, LinkError> {
        let length = self
            .received
            .first_chunk()
            .copied()
            .map_or(0, u32::from_be_bytes);
        if length > self.settings.max_response_bytes {
            let message = format!("a response of {length} bytes exceeds receive.message.max.bytes");
            return Err(LinkError::new(Cause::BadResponse, message));
        }
        let Some(frame) = take_frame(&mut self.received)? else {
            return Ok(None);
        };
        let request = self
            .in_flight
            .pop_front()
            .ok_or_else(LinkError::unexpected_response)?;
        Ok(Some(Response::decode(
            request.api,
            request.correlation_id,
            &frame,
        )?))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.written < self.frame.len() {
                let rest = &self.frame[self.written..];
                match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.written += count,
                }
            }
            self.frame.clear();
            self.written = 0;
            let Some(request) = self.queued.pop_front() else {
                if !self.is_busy() && self.frame.capacity() > IDLE_BUFFER_BYTES {
                    self.frame = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            };
            self.correlation_id = self.correlation_id.checked_add(1).unwrap_or(1);
            request.encode(
                self.correlation_id,
                &self.settings.client_id,
                &mut self.frame,
            );
            self.in_flight.push_back(InFlight {
                api: request.api(),
                correlation_id: self.correlation_id,
            });
        }
    }
}

impl Drop for Connection {
    /// An abandoned request should not reach the broker after those of the next producer.
    fn drop(&mut self) {
        if self.is_busy() {
            self.stream.socket().discard_unsent_on_close();
        }
    }
}
