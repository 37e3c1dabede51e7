//! Ends every connection as the protocol asks, also if its task is cancelled or its runtime ends.
//!
//! Postgres logs a connection that closes without a Terminate message if it is in a transaction, streams, or
//! uses TLS.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::task::unconstrained;

const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// How long the exit of the process waits for threads that are still closing their connections.
const EXIT_TIMEOUT: Duration = Duration::from_millis(250);

/// The number of [`ClosingStream`]s in the process.
static OPEN: AtomicUsize = AtomicUsize::new(0);

/// A stream that sends Terminate when it is dropped. Each write must end with a whole message.
#[derive(Debug)]
pub(super) struct ClosingStream<S: AsyncWrite + Unpin> {
    stream: S,
    /// Set by the stream's user. Before that, Terminate is a protocol violation.
    pub(super) is_logged_in: Arc<AtomicBool>,
    /// The last write was incomplete, so further bytes would become part of its message.
    is_in_message: bool,
    is_shut_down: bool,
}

impl<S: AsyncWrite + Unpin> ClosingStream<S> {
    pub(super) fn new(stream: S) -> Self {
        OPEN.fetch_add(1, Relaxed);
        Self {
            stream,
            is_logged_in: Arc::default(),
            is_in_message: false,
            is_shut_down: false,
        }
    }

    async fn close(&mut self) -> io::Result<()> {
        if self.is_logged_in.load(Relaxed) {
            self.stream.write_all(TERMINATE).await?;
        }
        self.stream.shutdown().await
    }
}

impl<S: AsyncWrite + Unpin> Drop for ClosingStream<S> {
    fn drop(&mut self) {
        if !self.is_in_message && !self.is_shut_down {
            // One poll suffices unless the server has stopped reading.
            let closing = pin!(unconstrained(self.close()));
            drop(closing.poll(&mut Context::from_waker(Waker::noop())));
        }
        OPEN.fetch_sub(1, Relaxed);
    }
}

/// Blocks briefly until all connections are closed. Background threads are cancelled, but not joined.
pub(crate) fn wait_for_closed_connections() {
    let began = Instant::now();
    while OPEN.load(Relaxed) > 0 && began.elapsed() < EXIT_TIMEOUT {
        std::thread::sleep(Duration::from_millis(1));
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClosingStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClosingStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.is_in_message = !matches!(written, Poll::Ready(Ok(count)) if count == bytes.len());
        written
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.is_shut_down = true;
        Pin::new(&mut this.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, duplex};

    use super::*;

    /// What a server receives that has room for 16 bytes, and reads 8 just before the stream is dropped.
    async fn received(is_logged_in: bool, message: &[u8], shuts_down: bool) -> Vec<u8> {
        let (client, mut server) = duplex(16);
        let mut stream = ClosingStream::new(client);
        stream.is_logged_in.store(is_logged_in, Relaxed);
        assert!(stream.write(message).await.unwrap() >= 8);
        if shuts_down {
            stream.shutdown().await.unwrap();
        }
        let mut bytes = vec![0; 8];
        server.read_exact(&mut bytes).await.unwrap();
        drop(stream);
        server.read_to_end(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn terminate_follows_only_a_login_and_a_whole_message() {
        let message = [7; 8];
        let terminated = [&message[..], TERMINATE].concat();
        assert_eq!(received(true, &message, false).await, terminated);
        assert_eq!(received(false, &message, false).await, message);
        assert_eq!(received(true, &message, true).await, message);
        assert_eq!(received(true, &[7; 20], false).await, [7; 16]);
    }
}
