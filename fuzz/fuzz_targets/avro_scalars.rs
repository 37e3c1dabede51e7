//! A payload's number or time as text: converted to the same value, or rejected.
#![no_main]
#![allow(dead_code, reason = "the target uses part of each included file")]

#[path = "../../src/avro/number.rs"]
mod number;
#[path = "../../src/avro/time.rs"]
mod time;

use jiff::Timestamp;
use libfuzzer_sys::fuzz_target;
use num_bigint::BigInt;
use serde_json::json;
use time::TimeUnit;

const SCALE: i32 = 3;

fuzz_target!(|text: &str| {
    check_numbers(text);
    check_times(text);
});

fn check_numbers(text: &str) {
    let is_same = |other: String| number::Digits::parse(text).is_some_and(|own| own.equals(&other));
    let decimal = number::decimal(text, SCALE, Some(60));
    let unscaled = decimal.map(|bytes| BigInt::from_signed_bytes_be(&bytes));
    if let Ok(unscaled) = &unscaled {
        assert!(is_same(format!("{unscaled}e-{SCALE}")));
    }
    if let Ok(integer) = number::integer(text) {
        assert_eq!(unscaled, Ok(BigInt::from(integer) * 1000));
        // The standard library reads the text independently.
        assert_eq!(text.parse::<f64>(), Ok(integer as f64));
    }
    assert!(number::float::<f32>(text).ok().is_none_or(f32::is_finite));
    assert!(number::float::<f64>(text).ok().is_none_or(f64::is_finite));
}

fn check_times(text: &str) {
    let parse = |base: &str, name: &str| {
        let unit = TimeUnit::of_type(base, &json!({ "logicalType": name }));
        unit.expect("a logical type").parse(text).ok()
    };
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
