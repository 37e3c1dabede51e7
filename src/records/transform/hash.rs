//! The two hash functions of PartitionRouting. Each returns `None` for a value whose hash in Debezium depends
//! on the identity of a Java object, and so changes with every restart.

use num_bigint::{BigInt, Sign};

use crate::records::java::string_hash;
use crate::records::value::Value;

/// Java's `hashCode`.
pub(super) fn java_hash(value: &Value<'_>) -> Option<i32> {
    let of_long = |bits: i64| (bits ^ (bits >> 32)) as i32;
    let step = |hash: i32, next: i32| hash.wrapping_mul(31).wrapping_add(next);
    Some(match value {
        Value::Null => 0,
        Value::Boolean(true) => 1231,
        Value::Boolean(false) => 1237,
        Value::Int8(number) => (*number).into(),
        Value::Int16(number) => (*number).into(),
        Value::Int32(number) => *number,
        Value::Int64(number) | Value::Date(number) => of_long(*number),
        Value::Float32(number) => number.to_bits().cast_signed(),
        Value::Float64(number) => of_long(number.to_bits().cast_signed()),
        Value::String(text) => string_hash(text).cast_signed(),
        Value::Buffer(bytes) => {
            let bytes = bytes.iter().rev();
            bytes.map(|byte| byte.cast_signed().into()).fold(1, step)
        }
        Value::Decimal(number) => {
            let unscaled = BigInt::from_signed_bytes_be(&number.unscaled_bytes());
            let (sign, words) = unscaled.to_u32_digits();
            let words = words.into_iter().rev().map(u32::cast_signed);
            let magnitude = words.fold(0, step);
            let signed = match sign {
                Sign::Minus => magnitude.wrapping_neg(),
                Sign::NoSign | Sign::Plus => magnitude,
            };
            step(signed, number.scale())
        }
        Value::List(items) => {
            let mut items = items.iter();
            items.try_fold(1, |hash, item| Some(step(hash, java_hash(item)?)))?
        }
        Value::Map(entries) => entries.iter().try_fold(0_i32, |sum, (key, value)| {
            Some(sum.wrapping_add(string_hash(key).cast_signed() ^ java_hash(value)?))
        })?,
        Value::Bytes(_) | Value::Struct(_) | Value::Document(_) | Value::Json(_) => return None,
    })
}

/// The hash of a text or of bytes, and of the [`java_hash`] of anything else.
pub(super) fn murmur_hash(value: &Value<'_>) -> Option<i32> {
    Some(match value {
        Value::String(text) => murmur(text.as_bytes()),
        Value::Bytes(bytes) => murmur(bytes),
        other => murmur(&java_hash(other)?.to_le_bytes()),
    })
}

/// A draft of the 64-bit MurmurHash3, whose constants and results differ from the final algorithm.
fn murmur(bytes: &[u8]) -> i32 {
    const SEED: u64 = 9001;
    let mut state = Murmur {
        hashes: [0x9368_e53c_2f6a_f274 ^ SEED, 0x586d_cd20_8f7c_d3fd ^ SEED],
        factors: [0x87c3_7b91_1142_53d5, 0x4cf5_ad43_2745_937f],
    };
    for block in bytes.chunks(16) {
        let mut words = [0_u64; 2];
        for (at, byte) in block.iter().enumerate() {
            // The bytes of an incomplete block count as signed.
            let byte = match block.len() {
                16 => u64::from(*byte),
                _ => i64::from(byte.cast_signed()).cast_unsigned(),
            };
            words[at / 8] ^= byte << (at % 8 * 8);
        }
        state.mix(words);
    }
    let [low, high] = state.hashes;
    let high = high ^ bytes.len() as u64;
    let low = low.wrapping_add(high);
    let high = high.wrapping_add(low);
    (avalanche(low).wrapping_add(avalanche(high)) >> 32) as i32
}

struct Murmur {
    hashes: [u64; 2],
    factors: [u64; 2],
}

impl Murmur {
    fn mix(&mut self, [first, second]: [u64; 2]) {
        let [one, other] = self.factors;
        let scramble = |word: u64, before, after| {
            let rotated = word.wrapping_mul(before).rotate_left(23);
            rotated.wrapping_mul(after)
        };
        let [low, high] = self.hashes;
        let low = (low ^ scramble(first, one, other)).wrapping_add(high);
        let high = (high.rotate_left(41) ^ scramble(second, other, one)).wrapping_add(low);
        self.hashes = [
            low.wrapping_mul(3).wrapping_add(0x52dc_e729),
            high.wrapping_mul(3).wrapping_add(0x3849_5ab5),
        ];
        self.factors = [
            one.wrapping_mul(5).wrapping_add(0x7b7d_159c),
            other.wrapping_mul(5).wrapping_add(0x6bce_6396),
        ];
    }
}

fn avalanche(hash: u64) -> u64 {
    let fold = |hash: u64| hash ^ (hash >> 33);
    let hash = fold(hash).wrapping_mul(0xff51_afd7_ed55_8ccd);
    fold(fold(hash).wrapping_mul(0xc4ce_b9fe_1a85_ec53))
}
