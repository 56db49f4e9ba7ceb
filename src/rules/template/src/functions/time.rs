//! Methods of Go's `time.Time` and `time.Duration`, which `toTime` and `toDuration` return.

use chrono::{
    DateTime, Datelike, Days, FixedOffset, Local, NaiveDate, NaiveDateTime, Offset, TimeDelta, TimeZone,
    Timelike, Utc,
};
use koios_model::format::float_g;

use super::Parameter::{self, Duration, Int, Text};
use super::{Function, fixed};
use crate::error::Result;
use crate::printf::action_text;
use crate::value::{IntType, Value};

const SECOND: i128 = 1_000_000_000;
/// Go rounds times relative to January 1 of the year 1. Nanoseconds from then to 1970.
const SINCE_YEAR_ONE: i128 = 62_135_596_800 * SECOND;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Time(pub(super) DateTime<FixedOffset>, Zone);

/// The offset of the local zone changes with the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Zone {
    #[default]
    Utc,
    Local,
}

impl Zone {
    fn of(value: &Value) -> Self {
        if let Value::Time(time) = value { time.1 } else { Self::Utc }
    }

    fn offset_at(self, utc: &NaiveDateTime) -> FixedOffset {
        if self == Self::Local { Local.offset_from_utc_datetime(utc) } else { Utc.fix() }
    }

    fn time(self, utc: Option<NaiveDateTime>) -> Result<Value> {
        let utc = utc.filter(|t| t.year().abs() < 100_000).ok_or("time out of range")?;
        Ok(Value::Time(Time(self.offset_at(&utc).from_utc_datetime(&utc), self)))
    }

    /// The moment at which the clocks show this time. Where they show it twice or never, Go chooses in the same way.
    fn to_utc(self, shown: NaiveDateTime) -> Option<NaiveDateTime> {
        let near = shown.checked_sub_offset(self.offset_at(&shown))?;
        shown.checked_sub_offset(self.offset_at(&near))
    }
}

impl Time {
    /// A time in UTC, cut to milliseconds.
    pub(super) fn from_seconds(seconds: f64) -> Result<Self> {
        if !seconds.is_finite() {
            return Err("value is NaN or Inf".into());
        }
        let nanoseconds = seconds * 1e9;
        if nanoseconds.abs() > i64::MAX as f64 {
            let seconds = float_g(seconds);
            return Err(format!(
                "{seconds} cannot be represented as a nanoseconds timestamp since it overflows int64"
            )
            .into());
        }
        Ok(Self(
            DateTime::from_timestamp_nanos(nanoseconds as i64 / 1_000_000 * 1_000_000).fixed_offset(),
            Zone::Utc,
        ))
    }
}

pub(super) const STRING: Function = fixed("String", &[], |_, a| Ok(action_text(&a[0]).into()));

pub(super) const TIME_METHODS: &[Function] = &[
    STRING,
    fixed("Format", &[Text], |_, a| Ok(Time(time(&a[0]), Zone::of(&a[0])).format(a[1].text()).into())),
    fixed("UTC", &[], |_, a| Zone::Utc.time(Some(time(&a[0]).naive_utc()))),
    fixed("Local", &[], |_, a| Zone::Local.time(Some(time(&a[0]).naive_utc()))),
    fixed("Location", &[], |_, a| {
        Ok(if time(&a[0]).offset().local_minus_utc() == 0 { "UTC" } else { "Local" }.into())
    }),
    fixed("Unix", &[], |_, a| int64(time(&a[0]).timestamp())),
    fixed("UnixMilli", &[], |_, a| int64(time(&a[0]).timestamp_millis())),
    fixed("UnixMicro", &[], |_, a| int64(time(&a[0]).timestamp_micros())),
    fixed("UnixNano", &[], |_, a| int64(nanoseconds(&a[0]) as i64)),
    fixed("Year", &[], |_, a| int(time(&a[0]).year())),
    fixed("Month", &[], |_, a| Ok(Value::Int(IntType::Month, time(&a[0]).month().into()))),
    fixed("Day", &[], |_, a| int(time(&a[0]).day())),
    fixed("YearDay", &[], |_, a| int(time(&a[0]).ordinal())),
    fixed("Weekday", &[], |_, a| {
        Ok(Value::Int(IntType::Weekday, time(&a[0]).weekday().num_days_from_sunday().into()))
    }),
    fixed("Hour", &[], |_, a| int(time(&a[0]).hour())),
    fixed("Minute", &[], |_, a| int(time(&a[0]).minute())),
    fixed("Second", &[], |_, a| int(time(&a[0]).second())),
    fixed("Nanosecond", &[], |_, a| int(time(&a[0]).nanosecond())),
    fixed("IsZero", &[], |_, a| Ok(Value::Bool(nanoseconds(&a[0]) == -SINCE_YEAR_ONE))),
    fixed("Add", &[Duration], |_, a| add(&a[0], a[1].int().into())),
    fixed("AddDate", &[Int, Int, Int], |_, a| {
        let shown = add_date(time(&a[0]).naive_local(), a[1].int(), a[2].int(), a[3].int());
        Zone::of(&a[0]).time(shown.and_then(|shown| Zone::of(&a[0]).to_utc(shown)))
    }),
    fixed("Sub", &[Parameter::Time], |_, a| duration(nanoseconds(&a[0]) - nanoseconds(&a[1]))),
    fixed("Before", &[Parameter::Time], |_, a| Ok(Value::Bool(time(&a[0]) < time(&a[1])))),
    fixed("After", &[Parameter::Time], |_, a| Ok(Value::Bool(time(&a[0]) > time(&a[1])))),
    fixed("Equal", &[Parameter::Time], |_, a| Ok(Value::Bool(time(&a[0]) == time(&a[1])))),
    fixed("Compare", &[Parameter::Time], |_, a| int(time(&a[0]).cmp(&time(&a[1])) as i8)),
    fixed("Truncate", &[Duration], |_, a| add(&a[0], -(nanoseconds(&a[0]) + SINCE_YEAR_ONE) % unit(&a[1]))),
    fixed("Round", &[Duration], |_, a| {
        let exact = nanoseconds(&a[0]) + SINCE_YEAR_ONE;
        add(&a[0], round(exact, unit(&a[1])) - exact)
    }),
];

pub(super) const DURATION_METHODS: &[Function] = &[
    STRING,
    fixed("Hours", &[], |_, a| in_units(&a[0], 3_600_000_000_000)),
    fixed("Minutes", &[], |_, a| in_units(&a[0], 60_000_000_000)),
    fixed("Seconds", &[], |_, a| in_units(&a[0], 1_000_000_000)),
    fixed("Milliseconds", &[], |_, a| int64(a[0].int() / 1_000_000)),
    fixed("Microseconds", &[], |_, a| int64(a[0].int() / 1000)),
    fixed("Nanoseconds", &[], |_, a| int64(a[0].int())),
    fixed("Abs", &[], |_, a| duration(i128::from(a[0].int()).abs())),
    fixed("Truncate", &[Duration], |_, a| duration(i128::from(a[0].int()) / unit(&a[1]) * unit(&a[1]))),
    fixed("Round", &[Duration], |_, a| duration(round(a[0].int().into(), unit(&a[1])))),
];

fn time(value: &Value) -> DateTime<FixedOffset> {
    if let Value::Time(time) = value { time.0 } else { DateTime::default() }
}

fn nanoseconds(value: &Value) -> i128 {
    i128::from(time(value).timestamp()) * SECOND + i128::from(time(value).nanosecond())
}

fn int(value: impl Into<i64>) -> Result<Value> {
    Ok(Value::Int(IntType::Int, value.into()))
}

fn int64(value: i64) -> Result<Value> {
    Ok(Value::Int(IntType::Int64, value))
}

fn duration(nanoseconds: i128) -> Result<Value> {
    Ok(Value::Int(IntType::Duration, nanoseconds.clamp(i64::MIN.into(), i64::MAX.into()) as i64))
}

/// Whole units and the rest are converted separately, which gives Go's last digit.
fn in_units(duration: &Value, unit: i64) -> Result<Value> {
    Ok(Value::Float((duration.int() / unit) as f64 + (duration.int() % unit) as f64 / unit as f64))
}

/// Rounding to a unit that is not positive changes nothing.
fn unit(duration: &Value) -> i128 {
    duration.int().max(1).into()
}

fn round(value: i128, unit: i128) -> i128 {
    (value + value.signum() * (unit / 2)) / unit * unit
}

fn add(value: &Value, nanoseconds: i128) -> Result<Value> {
    Zone::of(value)
        .time(time(value).naive_utc().checked_add_signed(TimeDelta::nanoseconds(nanoseconds as i64)))
}

/// Days that a month does not have carry over to the next one.
fn add_date(time: NaiveDateTime, years: i64, months: i64, days: i64) -> Option<NaiveDateTime> {
    let month =
        (i128::from(time.year()) + i128::from(years)) * 12 + i128::from(time.month0()) + i128::from(months);
    let first =
        NaiveDate::from_ymd_opt(month.div_euclid(12).try_into().ok()?, month.rem_euclid(12) as u32 + 1, 1)?;
    let date = first
        .checked_add_days(Days::new(time.day0().into()))?
        .checked_add_signed(TimeDelta::try_days(days)?)?;
    Some(date.and_time(time.time()))
}
