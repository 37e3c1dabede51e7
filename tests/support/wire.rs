//! Kafka's framing and primitive types, for the gateway and for requests that librdkafka lacks.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

pub(super) fn read_frame(mut from: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut frame).map(|()| frame)
}

pub(super) fn write_frame(mut to: &TcpStream, frame: &[u8]) -> io::Result<()> {
    to.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat())
}

/// Reads a message of a flexible version. Panics at its end, since only real peers write it.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> &'a [u8] {
        self.0.split_off(..count).expect("a complete message")
    }

    pub(super) fn i16(&mut self) -> i16 {
        i16::from_be_bytes(self.take(2).try_into().unwrap())
    }

    pub(super) fn i32(&mut self) -> i32 {
        i32::from_be_bytes(self.take(4).try_into().unwrap())
    }

    /// The length of a compact array or string; 0 for null.
    pub(super) fn length(&mut self) -> usize {
        let (mut value, mut shift) = (0, 0);
        loop {
            let byte = self.take(1)[0];
            value |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 {
                return value.saturating_sub(1);
            }
        }
    }

    /// A compact string; empty for null.
    pub(super) fn string(&mut self) -> &'a str {
        let length = self.length();
        std::str::from_utf8(self.take(length)).unwrap()
    }

    /// An empty list of tagged fields.
    pub(super) fn tags(&mut self) {
        assert_eq!(self.take(1), [0], "no tagged fields");
    }
}

/// Builds a message of a flexible version.
#[derive(Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn i32(self, value: i32) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    /// The length of a compact array or string.
    pub(super) fn length(mut self, length: usize) -> Self {
        let mut value = length + 1;
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes(&[value as u8])
    }

    pub(super) fn string(self, text: &str) -> Self {
        self.length(text.len()).bytes(text.as_bytes())
    }

    pub(super) fn null(self) -> Self {
        self.bytes(&[0])
    }

    /// An empty list of tagged fields.
    pub(super) fn tags(self) -> Self {
        self.bytes(&[0])
    }
}
