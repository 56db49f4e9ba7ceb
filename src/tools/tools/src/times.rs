//! Times and durations in the flags of all subcommands.

use std::sync::LazyLock;
use std::time::Duration;

use koios_model::SystemClock;
use koios_model::duration::parse_duration;
use koios_model::timestamp::{parse_time, push_json_timestamp};

/// "Now" for all flags of a command, Unix milliseconds, so that `--start=1h` gives exactly one hour.
pub(crate) static NOW_MS: LazyLock<i64> = LazyLock::new(|| SystemClock::shared().now_ms());

/// Reads Unix seconds, RFC 3339, a date in UTC, `now`, or a duration before now. Returns Unix milliseconds.
pub(crate) fn time(text: &str) -> Result<i64, String> {
    let ago = text.strip_prefix("now-").or(text.strip_prefix('-')).unwrap_or(text);
    let relative = || if text == "now" { Some(0) } else { parse_duration(ago).ok() };
    parse_time(text)
        .or_else(|| parse_time(&format!("{text}T00:00:00Z")))
        .or_else(|| NOW_MS.checked_sub(relative()?))
        .ok_or_else(|| {
            "write a duration before now like 1h, RFC 3339 like 2026-12-24T18:00:00Z, or Unix seconds"
                .to_owned()
        })
}

/// A time as a parameter of the HTTP API.
pub(crate) fn api_time(ms: i64) -> String {
    let mut text = String::new();
    push_json_timestamp(&mut text, ms);
    text
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let ms = parse_duration(text).map_err(|e| format!("{e}. Write a duration like 30s"))?;
    Ok(Duration::from_millis(ms.max(0).unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_before_now() {
        for text in ["1h", "-1h", "now-1h", "60m"] {
            assert_eq!(time(text), Ok(*NOW_MS - 3_600_000), "{text}");
        }
        assert_eq!(time("now"), Ok(*NOW_MS));
        for (text, ms) in [
            ("0", 0),
            ("1.5", 1500),
            ("-2", -2000),
            ("1970-01-01T01:00:01+01:00", 1000),
            ("1970-01-02", 86_400_000),
        ] {
            assert_eq!((time(text), time(&api_time(ms))), (Ok(ms), Ok(ms)), "{text}");
        }
        assert!(["", "yesterday", "now1h", "1970-13-01"].iter().all(|text| time(text).is_err()));
    }
}
