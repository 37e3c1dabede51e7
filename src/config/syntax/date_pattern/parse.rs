//! Reading a date as a lenient `SimpleDateFormat` does.

use super::{DAYS, DatePattern, MILLIS_PER_DAY, MONTHS, Piece};
use crate::common::calendar::hybrid_days;

/// What the text has set. A number beyond its range carries over, as the 13th month does.
#[derive(Default)]
struct Fields {
    year: Option<i64>,
    /// From 0.
    month: i64,
    /// From 0.
    day: i64,
    /// The day was last given as a day of the year.
    is_day_of_year: bool,
    hour_of_day: Option<i64>,
    hour_of_half_day: i64,
    is_afternoon: bool,
    minutes: i64,
    seconds: i64,
    millis: i64,
    offset_minutes: i64,
}

impl DatePattern {
    /// Milliseconds since the epoch. Whatever follows the pattern is ignored. `None` if the text does
    /// not match, has a two-digit year, whose century Java takes from the clock, or names a zone
    /// other than UTC or GMT.
    pub(crate) fn parse(&self, text: &str) -> Option<i64> {
        let mut fields = Fields::default();
        let mut rest = text;
        for (at, piece) in self.pieces.iter().enumerate() {
            rest = match *piece {
                Piece::Literal(literal) => rest.strip_prefix(literal)?,
                Piece::Field(letter, count) if is_number(piece) => {
                    // Only its width separates a number from the next one.
                    let width = if self.pieces.get(at + 1).is_some_and(is_number) {
                        count
                    } else {
                        rest.len()
                    };
                    let (number, length) = number(rest.get(..width)?)?;
                    let digits = skip_blanks(&rest[..length]);
                    if letter == 'y' && count <= 2 && digits.len() == 2 {
                        return None;
                    }
                    fields.set_number(letter, number);
                    &rest[length..]
                }
                Piece::Field(letter, count) => fields.set_text(letter, count, skip_blanks(rest))?,
            };
        }
        fields.epoch_ms().filter(|_| rest.len() < text.len())
    }
}

impl Fields {
    fn set_number(&mut self, letter: char, number: i64) {
        match letter {
            'y' => self.year = Some(number),
            'M' | 'L' => self.month = number - 1,
            'd' | 'D' => {
                self.day = number - 1;
                self.is_day_of_year = letter == 'D';
            }
            'k' if number == 24 => self.hour_of_day = Some(0),
            'H' | 'k' => self.hour_of_day = Some(number),
            'h' if number == 12 => self.hour_of_half_day = 0,
            'K' | 'h' => self.hour_of_half_day = number,
            'm' => self.minutes = number,
            's' => self.seconds = number,
            'S' => self.millis = number,
            // The day of the week follows from the date.
            _ => {}
        }
    }

    /// Returns the rest of the text.
    fn set_text<'t>(&mut self, letter: char, count: usize, text: &'t str) -> Option<&'t str> {
        let (value, rest) = match letter {
            'M' | 'L' => name(&MONTHS, text)?,
            'E' => name(&DAYS, text)?,
            'a' => name(&["AM", "PM"], text)?,
            'X' => match text.strip_prefix('Z') {
                Some(rest) => (0, rest),
                None => offset(text, [None, Some(""), Some(":")].get(count - 1).copied()?)?,
            },
            _ => zone(text)?,
        };
        match letter {
            'M' | 'L' => self.month = value,
            'E' => {}
            'a' => self.is_afternoon = value == 1,
            _ => self.offset_minutes = value,
        }
        Some(rest)
    }

    fn epoch_ms(&self) -> Option<i64> {
        let month = if self.is_day_of_year { 0 } else { self.month };
        let year = self.year.unwrap_or(1970) + month.div_euclid(12);
        let day = hybrid_days(year, month.rem_euclid(12) + 1, self.day + 1);
        let of_half_day = self.hour_of_half_day + 12 * i64::from(self.is_afternoon);
        let hours = self.hour_of_day.unwrap_or(of_half_day);
        let seconds = (hours * 60 + self.minutes - self.offset_minutes) * 60 + self.seconds;
        day.checked_mul(MILLIS_PER_DAY)?
            .checked_add(seconds * 1000 + self.millis)
    }
}

fn is_number(piece: &Piece) -> bool {
    match *piece {
        Piece::Literal(_) => false,
        Piece::Field('M' | 'L', count) => count < 3,
        Piece::Field(letter, _) => !matches!(letter, 'E' | 'a' | 'z' | 'Z' | 'X'),
    }
}

fn skip_blanks(text: &str) -> &str {
    text.trim_start_matches([' ', '\t'])
}

/// The number at the start, and the bytes up to its end.
fn number(text: &str) -> Option<(i64, usize)> {
    let signed = skip_blanks(text);
    let digits = signed.strip_prefix('-').unwrap_or(signed);
    let rest = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    let number: i32 = signed[..signed.len() - rest.len()].parse().ok()?;
    Some((number.into(), text.len() - rest.len()))
}

/// The position of the name or abbreviation at the start, and the rest.
fn name<'t>(names: &[&str], text: &'t str) -> Option<(i64, &'t str)> {
    (0..).zip(names).find_map(|(at, name)| {
        let rest = strip_name(text, name).or_else(|| strip_name(text, name.get(..3)?))?;
        Some((at, rest))
    })
}

fn strip_name<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name).then_some(rest)
}

/// The minutes east of UTC for `z` and `Z`, and the rest.
fn zone(text: &str) -> Option<(i64, &str)> {
    if let Some(rest) = strip_name(text, "GMT") {
        return if rest.starts_with(['+', '-']) {
            offset(rest, Some(":"))
        } else {
            Some((0, rest))
        };
    }
    let utc = strip_name(text, "UTC").or_else(|| strip_name(text, "Coordinated Universal Time"));
    utc.map(|rest| (0, rest)).or_else(|| offset(text, Some("")))
}

/// A sign and hours, and minutes if there is a `separator` to expect before them.
fn offset<'t>(text: &'t str, separator: Option<&str>) -> Option<(i64, &'t str)> {
    let two_digits = |text: &'t str, max: i64| {
        let (digits, rest) = text.split_at_checked(2)?;
        let number = digits.parse::<i64>().ok().filter(|number| *number <= max)?;
        digits
            .bytes()
            .all(|byte| byte.is_ascii_digit())
            .then_some((number, rest))
    };
    let (hours, rest) = two_digits(text.strip_prefix(['+', '-'])?, 23)?;
    let (minutes, rest) = match separator {
        Some(separator) => two_digits(rest.strip_prefix(separator)?, 59)?,
        None => (0, rest),
    };
    let sign = if text.starts_with('-') { -1 } else { 1 };
    Some((sign * (hours * 60 + minutes), rest))
}
