//! Integers of variable length, with seven bits in each byte and the lowest bits first.

#[inline]
pub(crate) fn write_unsigned(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes a `long` of Avro, which is also a varint of Kafka's records.
#[inline]
pub(crate) fn write(out: &mut Vec<u8>, number: i64) {
    write_unsigned(out, zigzag(number));
}

/// The number of bytes that [`write()`] appends.
#[inline]
pub(crate) fn size(number: i64) -> usize {
    (zigzag(number) | 1).ilog2() as usize / 7 + 1
}

fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}
