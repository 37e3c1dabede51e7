//! The read buffer of a connection. Messages are parsed in place.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

use super::cursor::Malformed;
use super::protocol::{MESSAGE_HEADER, split_message};
use super::read_delay::{ReadDelay, ReadHints};
use crate::common::foreign::release_free_memory;

/// Bytes taken by one wake-up at most, and what the buffer shrinks back to.
const USUAL: usize = 1 << 20;

/// How long a buffer stays large after it has grown for a look-ahead. Growing again for each large transaction
/// would cost a page fault for each page.
const SHRINK_DELAY: Duration = Duration::from_secs(10);

/// One message of the server in the buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) tag: u8,
    /// Where its body stands in the buffer, until the next fill.
    pub(crate) body: Range<usize>,
}

impl Frame {
    /// Its bytes, with the header.
    pub(crate) fn size(&self) -> usize {
        MESSAGE_HEADER + self.body.len()
    }
}

/// Bytes received and not yet consumed.
#[derive(Debug)]
pub(crate) struct ReadBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    /// How many consumed bytes have been removed from the front.
    removed: u64,
    /// See [`ReadBuffer::wait_beyond`].
    ahead: usize,
    /// See [`SHRINK_DELAY`].
    stays_large_until: Instant,
    delay: ReadDelay,
    has_delay: bool,
    last_read: Instant,
    /// The last read filled the buffer, so the kernel probably has more.
    was_filled: bool,
}

impl ReadBuffer {
    /// For a connection whose kernel buffer holds the messages of a long read delay, or does not.
    pub(crate) fn new(is_roomy: bool) -> Self {
        let now = Instant::now();
        Self {
            bytes: Vec::new(),
            start: 0,
            end: 0,
            removed: 0,
            ahead: 0,
            stays_large_until: now,
            delay: ReadDelay::new(now, is_roomy),
            has_delay: true,
            last_read: now,
            was_filled: false,
        }
    }

    /// For a connection whose reader waits for each response.
    pub(crate) fn disable_delay(&mut self) {
        self.has_delay = false;
    }

    pub(crate) fn set_hints(&mut self, hints: ReadHints) {
        self.delay.hints = hints;
    }

    pub(crate) fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.bytes.get(range).unwrap_or_default()
    }

    /// When bytes last came in; a long message is a sign of life long before it is whole.
    pub(crate) fn last_read(&self) -> Instant {
        self.last_read
    }

    /// How many bytes of the connection have been consumed.
    pub(crate) fn consumed(&self) -> u64 {
        self.removed + self.start as u64
    }

    /// The first whole message, which stays in the buffer until it is consumed.
    pub(crate) fn peek(&self) -> Result<Option<Frame>, Malformed> {
        self.peek_at(0)
    }

    /// The whole message that follows `distance` bytes of unconsumed messages.
    #[inline]
    pub(crate) fn peek_at(&self, distance: usize) -> Result<Option<Frame>, Malformed> {
        let start = self.start + distance;
        Ok(match self.announced(distance)? {
            Some((tag, length)) if length <= self.end - start => Some(Frame {
                tag,
                body: start + MESSAGE_HEADER..start + length,
            }),
            _ => None,
        })
    }

    /// Makes a fill wait for the message that follows `distance` bytes of unconsumed messages, until one of
    /// them is consumed.
    pub(crate) fn wait_beyond(&mut self, distance: usize) {
        self.ahead = distance;
    }

    /// Whether further messages have already arrived, here or in the kernel.
    pub(crate) fn has_unread(&self) -> bool {
        self.was_filled || matches!(self.peek_at(self.ahead), Ok(Some(_)))
    }

    /// Moves past `frame`; its bytes stay readable until the next fill.
    pub(crate) fn consume(&mut self, frame: &Frame) {
        self.start = frame.body.end;
        self.ahead = 0;
    }

    /// Reads until a whole message is there; `false` when the server closed the connection.
    /// Cancel-safe: what was read stays.
    pub(crate) async fn fill(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<bool, ReadError> {
        while self.peek_at(self.ahead)?.is_none() {
            if self.read(stream).await? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// One wake-up: all that has arrived, as far as the buffer has room.
    async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<usize, ReadError> {
        let limit = self.make_room()?;
        self.delay.wait().await;
        let free = self.bytes.get_mut(self.end..limit).unwrap_or_default();
        let room = free.len();
        let count = read_available(stream, free).await?;
        self.end += count;
        self.last_read = Instant::now();
        self.was_filled = count == room;
        if self.has_delay {
            self.delay.on_read(self.last_read, count, self.was_filled);
        }
        Ok(count)
    }

    /// Moves the unconsumed bytes to the front, and makes room for all of the awaited message. Returns where the
    /// next read must end.
    fn make_room(&mut self) -> Result<usize, Malformed> {
        let length = self.announced(self.ahead)?.map_or(0, |(_, length)| length);
        let wanted = USUAL.max(self.ahead + length.max(USUAL / 2));
        if self.start > 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.removed += self.start as u64;
            self.start = 0;
        }
        let is_looking_far = self.ahead > 0 && wanted > USUAL;
        if is_looking_far {
            self.stays_large_until = self.last_read + SHRINK_DELAY;
        }
        let size = if is_looking_far && wanted > self.bytes.len() {
            wanted.max(2 * self.bytes.len())
        } else if self.last_read < self.stays_large_until {
            wanted.max(self.bytes.len())
        } else {
            wanted
        };
        if self.bytes.len() != size {
            // Unlike `resize`, this leaves the pages that a quiet stream never uses untouched.
            let mut bytes = vec![0; size];
            bytes[..self.end].copy_from_slice(&self.bytes[..self.end]);
            self.bytes = bytes;
            if is_looking_far {
                // The outgrown buffer would stay resident while the transaction's records are produced.
                release_free_memory();
            }
        }
        Ok(wanted)
    }

    /// Tag and whole length of the message after `distance` unconsumed bytes, once its header is there.
    fn announced(&self, distance: usize) -> Result<Option<(u8, usize)>, Malformed> {
        split_message(self.bytes(self.start + distance..self.end))
    }
}

/// Why reading failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("invalid Postgres protocol message: {0}")]
    Malformed(#[from] Malformed),
}

/// Waits for the first byte, then takes what is there without waiting again.
async fn read_available(
    stream: &mut (impl AsyncRead + Unpin),
    free: &mut [u8],
) -> io::Result<usize> {
    let mut buffer = ReadBuf::new(free);
    poll_fn(|context| {
        loop {
            let before = buffer.filled().len();
            match Pin::new(&mut *stream).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) => {
                    let after = buffer.filled().len();
                    if after == before || buffer.remaining() == 0 {
                        return Poll::Ready(Ok(after));
                    }
                }
                // Bytes first; the error comes again with the next read.
                Poll::Ready(Err(_)) | Poll::Pending if before > 0 => {
                    return Poll::Ready(Ok(before));
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(tag: u8, body: &[u8]) -> Vec<u8> {
        let mut bytes = vec![tag];
        bytes.extend((u32::try_from(body.len()).unwrap() + 4).to_be_bytes());
        bytes.extend(body);
        bytes
    }

    async fn frames(mut input: &[u8]) -> Vec<(u8, Vec<u8>)> {
        let mut buffer = ReadBuffer::new(true);
        let mut found = Vec::new();
        while buffer.fill(&mut input).await.unwrap() {
            while let Some(frame) = buffer.peek().unwrap() {
                buffer.consume(&frame);
                found.push((frame.tag, buffer.bytes(frame.body).to_vec()));
            }
        }
        found
    }

    #[tokio::test]
    async fn a_message_longer_than_the_buffer_fits_and_the_buffer_shrinks_again() {
        let long = vec![7; 3 * USUAL];
        let mut input = message(b'd', &long);
        for _ in 0..3 {
            input.extend(message(b'd', b"x"));
        }
        let mut input = &input[..];
        let mut buffer = ReadBuffer::new(true);
        assert!(buffer.fill(&mut input).await.unwrap());
        let frame = buffer.peek().unwrap().unwrap();
        assert_eq!(frame.body.len(), long.len());
        buffer.consume(&frame);
        assert!(buffer.fill(&mut input).await.unwrap());
        assert!(buffer.bytes.capacity() <= 2 * USUAL);
    }

    #[tokio::test]
    async fn messages_are_unread_until_the_connection_is_empty() {
        let input = message(b'd', &vec![7; USUAL / 3]).repeat(4);
        let mut input = &input[..];
        let mut buffer = ReadBuffer::new(true);
        for has_unread in [true, true, true, false] {
            assert!(buffer.fill(&mut input).await.unwrap());
            buffer.consume(&buffer.peek().unwrap().unwrap());
            assert_eq!(buffer.has_unread(), has_unread);
        }
    }

    #[tokio::test]
    async fn a_look_ahead_keeps_all_messages_that_it_has_passed() {
        let bodies: Vec<Vec<u8>> = (0..20).map(|byte| vec![byte; USUAL / 3]).collect();
        let input: Vec<u8> = bodies.iter().flat_map(|body| message(b'd', body)).collect();
        let mut input = &input[..];
        let mut buffer = ReadBuffer::new(true);
        let mut distance = 0;
        for _ in &bodies {
            buffer.wait_beyond(distance);
            assert!(buffer.fill(&mut input).await.unwrap());
            distance += buffer.peek_at(distance).unwrap().unwrap().size();
        }
        for body in &bodies {
            let frame = buffer.peek().unwrap().unwrap();
            buffer.consume(&frame);
            assert_eq!(buffer.bytes(frame.body), body.as_slice());
        }
    }

    #[tokio::test]
    async fn an_impossible_length_is_refused_before_memory_is_taken() {
        for length in [0u32, 3, u32::MAX] {
            let mut input = vec![b'd'];
            input.extend(length.to_be_bytes());
            let mut buffer = ReadBuffer::new(true);
            assert!(buffer.fill(&mut &input[..]).await.is_err());
            assert!(buffer.bytes.capacity() <= USUAL);
        }
    }

    proptest::proptest! {
        #[test]
        fn messages_come_out_as_sent_however_they_are_cut(
            bodies: Vec<Vec<u8>>,
            piece in 1usize..64,
        ) {
            let input: Vec<u8> = bodies.iter().flat_map(|body| message(b'd', body)).collect();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time().start_paused(true).build().unwrap();
            let (whole, cut) = runtime.block_on(async {
                let (mut writer, mut reader) = tokio::io::duplex(piece);
                let copy = input.clone();
                let writing = tokio::spawn(async move {
                    tokio::io::AsyncWriteExt::write_all(&mut writer, &copy).await.unwrap();
                });
                let mut buffer = ReadBuffer::new(true);
                let mut cut = Vec::new();
                while buffer.fill(&mut reader).await.unwrap() {
                    while let Some(frame) = buffer.peek().unwrap() {
                        buffer.consume(&frame);
                        cut.push((frame.tag, buffer.bytes(frame.body).to_vec()));
                    }
                }
                writing.await.unwrap();
                (frames(&input).await, cut)
            });
            proptest::prop_assert_eq!(&whole, &cut);
            proptest::prop_assert_eq!(whole.len(), bodies.len());
        }
    }
}
