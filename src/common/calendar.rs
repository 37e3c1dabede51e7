//! Converts between dates and days since 1970-01-01, also for years beyond the range of `jiff`.
//!
//! The *hybrid* calendar is that of `java.util.Date`: Julian before 1582-10-15, and Gregorian from then on.

/// First day of the Gregorian calendar, 1582-10-15.
const GREGORIAN_START: i64 = -141_427;

/// Days since 1970-01-01 of a proleptic Gregorian date; year 0 is 1 BC.
#[inline]
pub(crate) fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year - 719_468
}

/// Year, month and day of a day since 1970-01-01.
#[inline]
pub(crate) fn date(days: i64) -> (i64, i64, i64) {
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let day_of_era = shifted.rem_euclid(146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    from_march(year_of_era + era * 400, day_of_year)
}

/// Year, month and day of a day in a year that begins with March.
fn from_march(year: i64, day_of_year: i64) -> (i64, i64, i64) {
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 {
        shifted_month + 3
    } else {
        shifted_month - 9
    };
    (year + i64::from(month <= 2), month, day)
}

/// Year, month and day of a day since 1970-01-01 in the Julian calendar.
fn julian_date(days: i64) -> (i64, i64, i64) {
    let shifted = days + 719_470;
    let day_of_four_years = shifted.rem_euclid(1461);
    let year_of_four = (day_of_four_years - day_of_four_years / 1460) / 365;
    from_march(
        year_of_four + shifted.div_euclid(1461) * 4,
        day_of_four_years - 365 * year_of_four,
    )
}

/// As [`date`], in the hybrid calendar.
pub(crate) fn hybrid_date(days: i64) -> (i64, i64, i64) {
    if days < GREGORIAN_START {
        julian_date(days)
    } else {
        date(days)
    }
}

/// The inverse of [`hybrid_date`]. The day may lie outside its month.
pub(crate) fn hybrid_days(year: i64, month: i64, day: i64) -> i64 {
    let gregorian = days(year, month, day);
    if gregorian >= GREGORIAN_START {
        return gregorian;
    }
    // The calendars differ by the leap days of three centuries in four.
    let year = year - i64::from(month <= 2);
    gregorian + year.div_euclid(100) - year.div_euclid(400) - 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hybrid_calendar_skips_ten_days() {
        assert_eq!(hybrid_date(GREGORIAN_START - 1), (1582, 10, 4));
        assert_eq!(hybrid_date(GREGORIAN_START), (1582, 10, 15));
    }

    proptest::proptest! {
        #[test]
        fn every_day_has_one_hybrid_date(day in -1_000_000_i64..100_000) {
            let (year, month, day_of_month) = hybrid_date(day);
            proptest::prop_assert_eq!(hybrid_days(year, month, day_of_month), day);
        }
    }
}
