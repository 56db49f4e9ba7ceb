//! Timestamps: `i64` milliseconds since the epoch, and their formats in the API.
//!
//! Invariant: times are formatted without calendar types, so there is no limit on the year.

use crate::format::parse_go_float;

/// Appends a sample timestamp like Prometheus' JSON: seconds, with exactly three decimals if the milliseconds are
/// not zero.
pub fn push_json_timestamp(out: &mut String, ms: i64) {
    use std::fmt::Write as _;
    let negative = ms < 0;
    let abs = ms.unsigned_abs();
    if negative {
        out.push('-');
    }
    out.push_str(itoa::Buffer::new().format(abs / 1000));
    let fraction = abs % 1000;
    if fraction != 0 {
        let _ = write!(out, ".{fraction:03}");
    }
}

/// Parses a time parameter: float seconds (rounded to milliseconds) or RFC 3339. `None` when the text is neither,
/// or too large for milliseconds. The first and last time of Prometheus become times that leave room for sums.
pub fn parse_time(text: &str) -> Option<i64> {
    const FAR_MS: i64 = i64::MAX / 1_000_000;
    match (text, parse_go_float(text).map(|seconds| (seconds * 1000.0).round())) {
        ("-292273086-05-16T16:47:06Z", _) => Some(-FAR_MS),
        ("292277025-08-18T07:12:54.999999999Z", _) => Some(FAR_MS),
        (_, Some(ms)) if ms.abs() < 9.2e18 => Some(ms as i64),
        (_, Some(ms)) => (ms.abs() <= i64::MAX as f64).then(|| FAR_MS * ms.signum() as i64),
        (_, None) => parse_rfc3339(text),
    }
}

/// Parses RFC 3339 with an optional fraction into milliseconds.
pub fn parse_rfc3339(text: &str) -> Option<i64> {
    chrono::DateTime::parse_from_rfc3339(text).ok().map(|time| time.timestamp_millis())
}

/// Formats milliseconds as RFC 3339 in UTC with a millisecond fraction, e.g. `2026-11-23T02:33:15.120Z`.
pub fn rfc3339(ms: i64) -> String {
    let days = ms.div_euclid(86_400_000);
    let rest = ms.rem_euclid(86_400_000);
    let (year, month, day) = civil_from_days(days);
    let (h, m, s, f) = (rest / 3_600_000, rest / 60_000 % 60, rest / 1000 % 60, rest % 1000);
    format!("{year:04}-{month:02}-{day:02}T{h:02}:{m:02}:{s:02}.{f:03}Z")
}

/// Days since 1970-01-01 of a proleptic Gregorian date (Howard Hinnant, "chrono-compatible low-level date
/// algorithms", `days_from_civil`).
pub fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let y = if month <= 2 { year - 1 } else { year };
    let era = y.div_euclid(400);
    let yoe = y.rem_euclid(400);
    let doy = (153 * (month + if month > 2 { -3 } else { 9 }) + 2) / 5 + day - 1;
    let doe = yoe * 365 + yoe / 4 - yoe / 100 + doy;
    era * 146_097 + doe - 719_468
}

/// Year, month (1-12) and day (1-31) of a day count since 1970-01-01 (`civil_from_days` of the same source).
pub fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let z = days + 719_468;
    let era = z.div_euclid(146_097);
    let doe = z.rem_euclid(146_097);
    let yoe = (doe - doe / 1460 + doe / 36_524 - doe / 146_096) / 365;
    let doy = doe - (365 * yoe + yoe / 4 - yoe / 100);
    let mp = (5 * doy + 2) / 153;
    let day = doy - (153 * mp + 2) / 5 + 1;
    let month = if mp < 10 { mp + 3 } else { mp - 9 };
    (yoe + era * 400 + i64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_timestamps() {
        for (ms, want) in
            [(0, "0"), (1_435_781_451_781, "1435781451.781"), (10, "0.010"), (-1500, "-1.500"), (5000, "5")]
        {
            let mut out = String::new();
            push_json_timestamp(&mut out, ms);
            assert_eq!(out, want);
        }
    }

    #[test]
    fn reads_seconds_and_rfc3339() {
        assert_eq!(parse_time("1435781451.7814"), Some(1_435_781_451_781));
        assert_eq!(parse_time("1e3"), Some(1_000_000));
        assert_eq!(parse_time("2015-07-01T20:10:51.781Z"), Some(1_435_781_451_781));
        assert_eq!(parse_time("2015-07-01T22:10:51.781+02:00"), Some(1_435_781_451_781));
        for bad in ["", "abc", "NaN", "2015-13-01T00:00:00Z", "2015-01-01T00:00:00", "1e300"] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
        for (day, exists) in [("2026-02-29", false), ("2028-02-29", true), ("2026-04-31", false)] {
            assert_eq!(parse_time(&format!("{day}T00:00:00Z")).is_some(), exists, "{day}");
        }
        assert_eq!(parse_time("-9223309901257974"), Some(i64::MIN / 1_000_000));
        assert_eq!(parse_time("9223309901257974.999"), parse_time("292277025-08-18T07:12:54.999999999Z"));
    }

    #[test]
    fn civil_round_trip() {
        for days in (-800_000..800_000).step_by(97) {
            let (y, m, d) = civil_from_days(days);
            assert_eq!(days_from_civil(y, m, d), days);
        }
        assert_eq!(rfc3339(1_435_781_451_781), "2015-07-01T20:10:51.781Z");
    }
}
