//! Times as spreadsheets and programs write them.

use chrono::{FixedOffset, Local, NaiveDate, NaiveTime, TimeZone};

use super::Readings;

/// The day 1970-01-01 as spreadsheets count days.
const EPOCH_DAY: f64 = 25_569.0;
const YEAR_FIRST: [&str; 3] = ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d"];
/// Short years come first, because `%Y` takes them too.
const CERTAIN: [&str; 8] =
    ["%d.%m.%y", "%d.%m.%Y", "%d %B %y", "%d %B %Y", "%d-%B-%y", "%d-%B-%Y", "%B %d, %Y", "%B %d %Y"];
const BY_CONVENTION: [[&str; 3]; 2] =
    [["%d/%m/%y", "%d/%m/%Y", "%d-%m-%Y"], ["%m/%d/%y", "%m/%d/%Y", "%m-%d-%Y"]];
const CLOCKS: [&str; 4] = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Time {
    /// Since the epoch. Without a zone, as if the time were in UTC.
    pub ms: i64,
    pub has_zone: bool,
}

impl Time {
    /// Milliseconds since the epoch. `None` for a local time that a change of the clocks skips or repeats.
    pub fn in_zone(self, is_local: bool) -> Option<i64> {
        if self.has_zone || !is_local {
            return Some(self.ms);
        }
        let shown = chrono::DateTime::from_timestamp_millis(self.ms)?.naive_utc();
        Local.from_local_datetime(&shown).single().map(|time| time.timestamp_millis())
    }
}

/// The time with the day first, and with the month first.
pub(super) fn read(cell: &str) -> Readings<Time> {
    let is_year_first = cell.bytes().take(4).all(|b| b.is_ascii_digit());
    let formats: &[&str] = if is_year_first { &YEAR_FIRST } else { &CERTAIN };
    match of_date(cell, formats).or_else(|| of_number(cell)) {
        None => BY_CONVENTION.map(|formats| of_date(cell, &formats)),
        certain => [certain; 2],
    }
}

/// Whether a cell has a time of day without a date.
pub(super) fn is_clock(cell: &str) -> bool {
    cell.find(':').is_some_and(|at| at <= 2)
}

/// The size tells the unit: the day of a spreadsheet, or Unix time from 1980 on.
fn of_number(cell: &str) -> Option<Time> {
    // A spreadsheet saves a long number as it shows it, 1.76723E+12, which is hours off.
    if cell.find(['e', 'E']).is_some_and(|digits| digits < 11) {
        return None;
    }
    super::numbers::read(cell).into_iter().flatten().map(f64::from_bits).find_map(|number| {
        if (EPOCH_DAY..80_000.0).contains(&number) {
            return Some(Time {
                ms: ((number - EPOCH_DAY) * 86_400.0).round() as i64 * 1000,
                has_zone: false,
            });
        }
        let ms = [1e3, 1.0, 1e-3, 1e-6]
            .map(|unit| number * unit)
            .into_iter()
            .find(|ms| (3.15e11..1e14).contains(ms))?;
        Some(Time { ms: ms.round() as i64, has_zone: true })
    })
}

fn of_date(cell: &str, formats: &[&str]) -> Option<Time> {
    let mut dates = formats.iter().filter_map(|format| NaiveDate::parse_and_remainder(cell, format).ok());
    let (date, rest) = dates
        .find(|(date, rest)| chrono::Datelike::year(date) >= 1000 && !rest.starts_with(char::is_numeric))?;
    let rest = rest.trim_start_matches(['T', 't', ',']).trim_start().replace(',', ".");
    let (clock, zone) = match &*rest {
        "" => (NaiveTime::MIN, ""),
        rest => CLOCKS.iter().find_map(|format| NaiveTime::parse_and_remainder(rest, format).ok())?,
    };
    // Go writes the name of the zone after its offset.
    let offset =
        zone.split_whitespace().next().map(|zone| zone.trim_start_matches("UTC").trim_start_matches("GMT"));
    let seconds = match offset {
        None | Some("" | "Z" | "z") => 0,
        Some(hours) if hours.len() <= 3 && hours.starts_with(['+', '-']) => hours.parse::<i32>().ok()? * 3600,
        Some(offset) => offset.parse::<FixedOffset>().ok()?.local_minus_utc(),
    };
    let ms = date.and_time(clock).and_utc().timestamp_millis() - i64::from(seconds) * 1000;
    Some(Time { ms, has_zone: offset.is_some() })
}
