//! A payload's number or time as text: converted to the same value, or rejected.
#![no_main]

use jiff::Timestamp;
use libfuzzer_sys::fuzz_target;
use num_bigint::BigInt;
use walpost::fuzzing::{avro_decimal, avro_floats, avro_integer, avro_time, is_same_number};

const SCALE: i32 = 3;

fuzz_target!(|text: &str| {
    check_numbers(text);
    check_times(text);
});

fn check_numbers(text: &str) {
    let decimal = avro_decimal(text, SCALE, 60);
    let unscaled = decimal.map(|bytes| BigInt::from_signed_bytes_be(&bytes));
    if let Some(unscaled) = &unscaled {
        assert!(is_same_number(text, &format!("{unscaled}e-{SCALE}")));
    }
    if let Some(integer) = avro_integer(text) {
        assert_eq!(unscaled, Some(BigInt::from(integer) * 1000));
        // The standard library reads the text independently.
        assert_eq!(text.parse::<f64>(), Ok(integer as f64));
    }
    let (float, double) = avro_floats(text);
    assert!(float.is_none_or(f32::is_finite));
    assert!(double.is_none_or(f64::is_finite));
}

fn check_times(text: &str) {
    let parse = |base, logical_type| avro_time(base, logical_type, text);
    let micros = parse("long", "timestamp-micros");
    if let (Some(micros), Ok(instant)) = (micros, text.parse::<Timestamp>()) {
        assert_eq!(i128::from(micros) * 1000, instant.as_nanosecond());
    }
    if let Some(millis) = parse("long", "timestamp-millis") {
        assert_eq!(micros, Some(millis * 1000));
    }
    let time_of_day = parse("long", "time-micros");
    assert!(time_of_day.is_none_or(|micros| (0..86_400_000_000).contains(&micros)));
    // No text is two kinds of time.
    let local = parse("long", "local-timestamp-micros");
    let kinds = [micros, local, time_of_day, parse("int", "date")];
    assert!(kinds.iter().flatten().count() <= 1);
}
