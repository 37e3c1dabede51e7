//! Converts decimal text to Avro's numeric types, or reports that a type cannot hold it.
//!
//! A `float` or `double` must hold an integer exactly, but may round a number with an exponent. `jsonb`
//! replaces exponents with zeros, so an integer that ends in 0 may be rounded too if it has at most 17
//! significant digits. For a `float` up to 2^64, it must also be the shortest form of a `float`.

use std::fmt::LowerExp;
use std::str::FromStr;

use num_bigint::BigInt;
use smallvec::SmallVec;

pub(super) const OUT_OF_RANGE: &str = "the number is out of range for the schema's type";
pub(super) const INEXACT: &str = "the schema's floating-point type cannot hold the integer exactly";
pub(super) const NOT_DECIMAL: &str = "expected a decimal number";
const TOO_PRECISE: &str = "the number has more digits than the decimal's precision";
/// Any `numeric` has fewer. An exponent must not ask for gigabytes of zeros.
const MAX_DIGITS: u64 = 150_000;
const I128_DIGITS: u64 = 38;
/// Enough to tell any two doubles apart.
const DOUBLE_DIGITS: u64 = 17;
/// Up to here, even a `float` holds every integer.
const ALWAYS_EXACT: f64 = (1 << 24) as f64;

/// A number as `whole` and `fraction` digits, without zeros at either end, times a power of ten.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Digits<'t> {
    negative: bool,
    whole: &'t str,
    fraction: &'t str,
    exponent: i64,
}

impl<'t> Digits<'t> {
    /// Reads an optional sign, digits, an optional fraction and an optional exponent.
    pub(crate) fn parse(text: &'t str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
        let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return None;
        }
        let mut whole = whole.trim_start_matches('0');
        let mut fraction = fraction.trim_end_matches('0');
        let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - fraction.len() as i64;
        if whole.is_empty() {
            fraction = fraction.trim_start_matches('0');
        } else if fraction.is_empty() {
            let trimmed = whole.trim_end_matches('0');
            exponent += (whole.len() - trimmed.len()) as i64;
            whole = trimmed;
        }
        let zero = whole.is_empty() && fraction.is_empty();
        Some(Self {
            negative: !zero && text.starts_with('-'),
            whole,
            fraction,
            exponent: if zero { 0 } else { exponent },
        })
    }

    /// Whether `text` is the same number.
    pub(crate) fn equals(self, text: &str) -> bool {
        Digits::parse(text).is_some_and(|other| {
            (self.negative, self.exponent) == (other.negative, other.exponent)
                && self.digits().eq(other.digits())
        })
    }

    fn digits(self) -> impl Iterator<Item = u8> {
        let digits = self.whole.bytes().chain(self.fraction.bytes());
        digits.map(|digit| digit - b'0')
    }

    fn len(self) -> u64 {
        (self.whole.len() + self.fraction.len()) as u64
    }

    /// The zeros after the digits in the unscaled integer; `None` if digits would be lost.
    fn zeros(self, scale: i32) -> Option<u64> {
        match self.len() {
            0 => Some(0),
            _ => u64::try_from(self.exponent + i64::from(scale)).ok(),
        }
    }

    fn unscaled(self, zeros: u64) -> Option<i128> {
        (self.len() + zeros <= I128_DIGITS).then(|| {
            let digits = self
                .digits()
                .fold(0, |sum, next| sum * 10 + i128::from(next));
            digits * 10_i128.pow(zeros as u32) * if self.negative { -1 } else { 1 }
        })
    }
}

pub(crate) fn integer(text: &str) -> Result<i64, &'static str> {
    let digits = Digits::parse(text).ok_or(OUT_OF_RANGE)?;
    let zeros = digits.zeros(0).ok_or("the number is not an integer")?;
    let number = digits.unscaled(zeros).and_then(|wide| wide.try_into().ok());
    number.ok_or(OUT_OF_RANGE)
}

/// The unscaled integer, in the shortest big-endian two's complement.
pub(crate) fn decimal(
    text: &str,
    scale: i32,
    precision: Option<u64>,
) -> Result<SmallVec<u8, 16>, &'static str> {
    let digits = Digits::parse(text).ok_or(NOT_DECIMAL)?;
    let zeros = digits.zeros(scale);
    let zeros = zeros.ok_or("the number has more fractional digits than the decimal's scale")?;
    if digits.len() + zeros > precision.unwrap_or(MAX_DIGITS).min(MAX_DIGITS) {
        return Err(TOO_PRECISE);
    }
    if let Some(unscaled) = digits.unscaled(zeros) {
        let sign_bits = (unscaled ^ (unscaled >> 127)).leading_zeros() as usize;
        return Ok(unscaled.to_be_bytes()[(sign_bits - 1) / 8..].into());
    }
    let sign = if digits.negative { "-" } else { "" };
    let number = BigInt::from_str(&[sign, digits.whole, digits.fraction].concat());
    let unscaled = number.map_err(|_| OUT_OF_RANGE)? * BigInt::from(10).pow(zeros as u32);
    Ok(unscaled.to_signed_bytes_be().into())
}

/// The scale that a number is written with: 2 for `1.50`, and -3 for `1e3`.
pub(super) fn written_scale(text: &str) -> Option<i32> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (_, fraction) = mantissa.split_once('.').unwrap_or_default();
    i32::try_from(fraction.len())
        .ok()?
        .checked_sub(exponent.parse().ok()?)
}

/// Checks bytes that a consumer will read as a decimal's unscaled integer.
pub(super) fn check_unscaled(bytes: &[u8], precision: Option<u64>) -> Result<(), &'static str> {
    if bytes.is_empty() {
        return Err("a decimal needs at least one byte");
    }
    let unscaled = BigInt::from_signed_bytes_be(bytes);
    let digits = precision.unwrap_or(MAX_DIGITS).min(MAX_DIGITS);
    // 2³ < 10, so the power is needed only for a number near the limit or beyond it.
    let fits = unscaled.bits() <= 3 * digits
        || unscaled.magnitude() < BigInt::from(10).pow(digits as u32).magnitude();
    fits.then_some(()).ok_or(TOO_PRECISE)
}

/// The nearest `f32` or `f64`. Only a fraction, or a number with an exponent, may be rounded.
pub(crate) fn float<F>(text: &str) -> Result<F, &'static str>
where
    F: Copy + FromStr + LowerExp + Into<f64>,
{
    let nearest: F = text.parse().map_err(|_| OUT_OF_RANGE)?;
    let wide: f64 = nearest.into();
    if wide != 0.0 && wide.abs() < ALWAYS_EXACT {
        return Ok(nearest);
    }
    let digits = Digits::parse(text).ok_or(OUT_OF_RANGE)?;
    if !wide.is_finite() || (wide == 0.0) != (digits.len() == 0) {
        return Err(OUT_OF_RANGE);
    }
    let may_round = wide == 0.0 || digits.exponent < 0 || text.contains(['e', 'E']);
    // `jsonb` replaces an exponent with zeros. What remains has a double's digits at most. Since
    // those cover most integers, a `float` takes them only beyond the integer types.
    let was_exponent = || {
        let was_double = digits.exponent > 0 && digits.len() <= DOUBLE_DIGITS;
        (was_double && (size_of::<F>() == size_of::<f64>() || wide.abs() > u64::MAX as f64))
            || digits.equals(&format!("{nearest:e}"))
    };
    (may_round || digits.equals(&format!("{wide:.0}")) || was_exponent())
        .then_some(nearest)
        .ok_or(INEXACT)
}

/// Whether a consumer that reads `nearest` as a double sees another number than `text`: another
/// integer, or another shortest form of a fraction.
pub(super) fn is_rounded(text: &str, nearest: f64) -> bool {
    Digits::parse(text).is_some_and(|digits| match digits.exponent {
        0.. => !digits.equals(&format!("{nearest:.0}")),
        _ => !digits.equals(&format!("{nearest:e}")),
    })
}
