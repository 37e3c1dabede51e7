//! Bytes and bits.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};

use crate::config::BinaryMode;
use crate::records::value::Value;

/// Bytes as `binary.handling.mode` wants them.
pub(in crate::records) fn present(mode: BinaryMode, bytes: Cow<'_, [u8]>) -> Value<'_> {
    match mode {
        BinaryMode::Bytes => Value::Buffer(bytes),
        BinaryMode::Base64 => Value::String(STANDARD.encode(bytes).into()),
        BinaryMode::Base64UrlSafe => Value::String(URL_SAFE.encode(bytes).into()),
        BinaryMode::Hex => Value::String(faster_hex::hex_string(&bytes).into()),
    }
}

/// Reads Postgres' `\x0aff`.
pub(super) fn parse_bytea(text: &str) -> Option<Vec<u8>> {
    faster_hex::hex_decode_vec(text.strip_prefix("\\x")?.as_bytes()).ok()
}

/// Reads `0101` into little-endian bytes; bytes without a bit set are left off at the end.
pub(super) fn parse_bits(text: &str) -> Option<Vec<u8>> {
    let mut bytes = vec![0_u8; text.len().div_ceil(8)];
    for (at, bit) in text.bytes().rev().enumerate() {
        match bit {
            b'1' => *bytes.get_mut(at / 8)? |= 1 << (at % 8),
            b'0' => {}
            _ => return None,
        }
    }
    while bytes.last() == Some(&0) {
        bytes.pop();
    }
    Some(bytes)
}

/// A point in well-known binary form, little-endian.
pub(super) fn point_wkb(x: f64, y: f64) -> Vec<u8> {
    let mut wkb = vec![1, 1, 0, 0, 0];
    wkb.extend(x.to_le_bytes());
    wkb.extend(y.to_le_bytes());
    wkb
}
