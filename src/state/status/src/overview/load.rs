//! The load of a node: its last week, and when its disk will be full. Pure.
//!
//! Bounds: one point for each reading of the last hour, for every five minutes of the disk's day, and for every half
//! hour of the last week.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Time between two readings.
pub const INTERVAL_MS: i64 = 5000;
/// An older reading no longer tells the load now.
const STALE_MS: i64 = 6 * INTERVAL_MS;
/// Maximum number of points of a graph, beside the one that is still being filled.
const GRAPH_POINTS: i64 = 60;
/// The lengths of the graphs that have more than the last hour.
const LONG_RANGES_MS: [i64; 2] = [DAY_MS, 7 * DAY_MS];
/// Time between two points of the week.
const WEEK_STEP_MS: i64 = 30 * MINUTE_MS;
/// Time between two points of the disk's day.
const DISK_STEP_MS: i64 = 5 * MINUTE_MS;
/// The trend of this last time counts if it fills the disk within `SOON_MS`. A slower one may be the WAL,
/// which grows until the next block is written.
const RECENT_MS: i64 = 10 * MINUTE_MS;
const SOON_MS: i64 = 2 * HOUR_MS;
/// Shortest time from which a trend is taken.
const MEASURED_MS_MIN: i64 = 2 * MINUTE_MS;
/// A disk that lasts longer counts as not filling.
const FORECAST_MS_MAX: i64 = 365 * DAY_MS;
/// Version of the JSON of `LoadHistory`.
const VERSION: u32 = 1;

/// The load of a node at one time. What is not known is `None`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Load {
    /// Series in the head.
    pub series: Option<f64>,
    /// Samples that the head takes, scraped and pushed ones.
    pub samples_per_second: Option<f64>,
    /// Targets that the node scrapes.
    pub targets: Option<f64>,
    /// Rule groups that it evaluates.
    pub rule_groups: Option<f64>,
    /// Queries that it coordinates, with the self check and without the rules.
    pub queries_per_second: Option<f64>,
    /// Those of them that run or wait now.
    pub running_queries: Option<f64>,
    /// Mean time until the response to a query over HTTP, in the last minute.
    pub query_latency_ms: Option<f64>,
    /// The same for remote write and OTLP.
    pub write_latency_ms: Option<f64>,
    /// CPU seconds per second.
    pub used_cores: Option<f64>,
    /// Cores that the process may use.
    pub cores: Option<f64>,
    /// Resident memory.
    pub memory_bytes: Option<f64>,
    /// Memory of the machine, or the limit of the process if that is lower.
    pub memory_limit_bytes: Option<f64>,
    /// Used space of the file system with the storage directory.
    pub disk_used_bytes: Option<f64>,
    /// The part of it that is a cache, and gives way to other data.
    pub disk_cache_bytes: Option<f64>,
    /// Used and available space together.
    pub disk_bytes: Option<f64>,
}

/// Counters since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Monotonic time of the reading, nanoseconds.
    pub mono_ns: u64,
    /// Samples that the head has taken.
    pub samples: Option<f64>,
    /// Queries that have begun.
    pub queries: Option<f64>,
    /// CPU time of the process.
    pub cpu_seconds: Option<f64>,
    /// The number of answered requests and the sum of their milliseconds: for queries, and for writes.
    pub requests: [[f64; 2]; 2],
}

/// The load over time, oldest first. Each list has one value for each time of `at`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LoadGraphs {
    /// End of the time that each value is the mean of.
    pub at: Vec<i64>,
    /// See `Load::series`.
    pub series: Vec<f64>,
    /// See `Load::samples_per_second`.
    pub samples_per_second: Vec<f64>,
    /// See `Load::queries_per_second`.
    pub queries_per_second: Vec<f64>,
    /// See `Load::used_cores`.
    pub used_cores: Vec<f64>,
    /// See `Load::memory_bytes`.
    pub memory_bytes: Vec<f64>,
    /// See `Load::disk_used_bytes`.
    pub disk_used_bytes: Vec<f64>,
    /// See `Load::query_latency_ms`; 0 for a time without requests.
    pub query_latency_ms: Vec<f64>,
    /// See `Load::write_latency_ms`; 0 for a time without requests.
    pub write_latency_ms: Vec<f64>,
}

/// When a disk will be full if it goes on as before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskForecast {
    /// `None` if it does not fill within a year.
    pub full_in_ms: Option<i64>,
    /// The time from which the trend was taken.
    pub measured_ms: i64,
}

/// A time, the first six values of `LoadGraphs`, and the growth of `Totals::requests` per hour.
type Point = (i64, [f64; 10]);
/// A time, and the used space without the cache.
type DiskPoint = (i64, f64);

/// The readings of one node. Its JSON lets the graphs and the forecast outlive a restart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LoadHistory {
    version: u32,
    points: VecDeque<Point>,
    week: VecDeque<Point>,
    disk_day: VecDeque<DiskPoint>,
    #[serde(skip)]
    disk_recent: VecDeque<DiskPoint>,
    #[serde(skip)]
    last: Option<(i64, Load, Totals)>,
}

/// Adds a point, and drops those that are older by `span_ms`, or newer because the clock was set back.
fn push<T>(points: &mut VecDeque<(i64, T)>, point: (i64, T), span_ms: i64) {
    points.retain(|(at, _)| (point.0 - span_ms..point.0).contains(at));
    points.push_back(point);
}

/// The mean of each value, at the time of the last point.
fn mean(points: &[&Point]) -> Point {
    let sum = |i: usize| points.iter().map(|point| point.1[i]).sum::<f64>();
    (points[points.len() - 1].0, std::array::from_fn(|i| round(sum(i) / points.len() as f64)))
}

/// The points of the last `range_ms` as means of equal times, which are shorter while the history is.
fn means(points: &VecDeque<Point>, interval_ms: i64, range_ms: i64) -> Vec<Point> {
    let end = points.back().map_or(0, |last| last.0);
    let points = since(points, end - range_ms);
    let span_ms = points.first().map_or(0, |first| end - first.0).clamp(0, range_ms - 1);
    let step_ms = (span_ms / (GRAPH_POINTS * interval_ms) + 1) * interval_ms;
    points.chunk_by(|a, b| a.0 / step_ms == b.0 / step_ms).map(mean).collect()
}

fn since(points: &VecDeque<Point>, start_ms: i64) -> Vec<&Point> {
    points.iter().filter(|point| point.0 >= start_ms).collect()
}

/// Of queries and of writes, in a result of `mean`. Each request has the same weight.
fn latencies((_, values): &Point) -> [Option<f64>; 2] {
    [6, 8].map(|i| (values[i] > 0.0).then(|| round(values[i + 1] / values[i])))
}

impl LoadGraphs {
    fn new(means: &[Point]) -> Self {
        let values = |i: usize| means.iter().map(|point| point.1[i]).collect();
        let latency = |i: usize| means.iter().map(|point| latencies(point)[i].unwrap_or(0.0)).collect();
        Self {
            at: means.iter().map(|point| point.0).collect(),
            series: values(0),
            samples_per_second: values(1),
            queries_per_second: values(2),
            used_cores: values(3),
            memory_bytes: values(4),
            disk_used_bytes: values(5),
            query_latency_ms: latency(0),
            write_latency_ms: latency(1),
        }
    }

    /// These graphs of an hour, or the result of `LoadHistory::long_graphs` that suits a range, if it reaches further back.
    pub(super) fn for_range<'a>(&'a self, long: &'a [Self; 2], range_ms: i64) -> &'a Self {
        let long = &long[usize::from(range_ms > DAY_MS)];
        if range_ms > HOUR_MS && !long.at.is_empty() && long.at.first() < self.at.first() {
            long
        } else {
            self
        }
    }
}

impl LoadHistory {
    /// Reads the result of `to_json`. Anything else gives an empty history.
    pub fn from_json(json: &[u8]) -> Self {
        serde_json::from_slice(json).ok().filter(|read: &Self| read.version == VERSION).unwrap_or_default()
    }

    /// The graphs and the disk's day.
    pub fn to_json(&self) -> Vec<u8> {
        let points = means(&self.points, INTERVAL_MS, HOUR_MS).into();
        let (week, disk_day) = (self.week.clone(), self.disk_day.clone());
        serde_json::to_vec(&Self { version: VERSION, points, week, disk_day, ..Self::default() })
            .unwrap_or_default()
    }

    /// Adds a reading. The rates of `load` are set from `totals`, so the first reading of a process is in no graph.
    pub fn record(&mut self, now_ms: i64, mut load: Load, totals: Totals) {
        if let Some((_, _, before)) = &self.last {
            let seconds = totals.mono_ns.saturating_sub(before.mono_ns).max(1) as f64 / 1e9;
            let rate =
                |of: fn(&Totals) -> Option<f64>| Some(round((of(&totals)? - of(before)?).max(0.0) / seconds));
            load.samples_per_second = rate(|t| t.samples);
            load.queries_per_second = rate(|t| t.queries);
            load.used_cores = rate(|t| t.cpu_seconds);
            let Load { series, samples_per_second, queries_per_second, used_cores, .. } = load;
            let values = [
                series,
                samples_per_second,
                queries_per_second,
                used_cores,
                load.memory_bytes,
                load.disk_used_bytes,
            ];
            let requests = totals.requests.iter().flatten().zip(before.requests.iter().flatten());
            let per_hour = requests.map(|(now, before)| (now - before).max(0.0) * 3600.0 / seconds);
            let mut values = values.into_iter().map(Option::unwrap_or_default).chain(per_hour);
            push(
                &mut self.points,
                (now_ms, std::array::from_fn(|_| values.next().unwrap_or_default())),
                HOUR_MS,
            );
            let minute = mean(&since(&self.points, now_ms - MINUTE_MS + INTERVAL_MS / 2));
            [load.query_latency_ms, load.write_latency_ms] = latencies(&minute);
            // Scrapes and refreshes are further apart than two readings.
            load.samples_per_second = samples_per_second.and(Some(minute.1[1]));
            load.queries_per_second = queries_per_second.and(Some(minute.1[2]));

            let step_start = now_ms - now_ms.rem_euclid(WEEK_STEP_MS);
            self.week.retain(|point| point.0 < step_start);
            push(&mut self.week, mean(&since(&self.points, step_start)), LONG_RANGES_MS[1]);
        }
        if let Some(used) = load.disk_used_bytes {
            let point = (now_ms, used - load.disk_cache_bytes.unwrap_or(0.0));
            push(&mut self.disk_recent, point, RECENT_MS);
            if self.disk_day.back().is_none_or(|(at, _)| !(0..DISK_STEP_MS).contains(&(now_ms - at))) {
                push(&mut self.disk_day, point, DAY_MS);
            }
        }
        self.last = Some((now_ms, load, totals));
    }

    /// The last reading; empty if that is old.
    pub fn load(&self, now_ms: i64) -> Load {
        let last = self.last.as_ref().filter(|(at, ..)| now_ms - at <= STALE_MS);
        last.map(|(_, load, _)| load.clone()).unwrap_or_default()
    }

    /// The last hour.
    pub fn graphs(&self) -> LoadGraphs {
        LoadGraphs::new(&means(&self.points, INTERVAL_MS, HOUR_MS))
    }

    /// The last day and the last week.
    pub fn long_graphs(&self) -> [LoadGraphs; 2] {
        LONG_RANGES_MS.map(|range_ms| LoadGraphs::new(&means(&self.week, WEEK_STEP_MS, range_ms)))
    }

    /// When the disk will be full: by the trend of the last day, or by that of the last minutes if it is steep.
    pub fn disk_forecast(&self) -> Option<DiskForecast> {
        let (_, load, _) = self.last.as_ref()?;
        let free = (load.disk_bytes? - self.disk_recent.back()?.1).max(0.0);
        let steep = forecast(&self.disk_recent, free).filter(|f| f.full_in_ms.is_some_and(|ms| ms < SOON_MS));
        steep.or_else(|| forecast(&self.disk_day, free))
    }
}

/// Three decimals, or none for a large number, which keeps the JSON short.
fn round(value: f64) -> f64 {
    if value >= 1000.0 { value.round() } else { (value * 1000.0).round() / 1000.0 }
}

/// Compares the two halves of the points. Both their lowest and their highest value must have grown, so that neither a
/// single jump nor the rise and fall of the WAL counts as a trend.
fn forecast(points: &VecDeque<DiskPoint>, free_bytes: f64) -> Option<DiskForecast> {
    let measured_ms = points.back()?.0 - points.front()?.0;
    let half = points.len() / 2;
    if half < 2 || measured_ms < MEASURED_MS_MIN {
        return None;
    }
    let summary = |first: usize| {
        let part = || points.range(first..first + half);
        let mean_ms = part().map(|point| point.0 as f64).sum::<f64>() / half as f64;
        (mean_ms, part().fold(f64::MAX, |min, p| min.min(p.1)), part().fold(f64::MIN, |max, p| max.max(p.1)))
    };
    let (early, late) = (summary(0), summary(points.len() - half));
    let bytes_per_ms = (late.1 - early.1).min(late.2 - early.2) / (late.0 - early.0);
    let full_in_ms = (bytes_per_ms > 0.0).then(|| (free_bytes / bytes_per_ms) as i64);
    Some(DiskForecast { full_in_ms: full_in_ms.filter(|ms| *ms <= FORECAST_MS_MAX), measured_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: f64 = 1e9;

    /// Readings of a disk of 100 GB. `used` gets the hours since the start.
    fn watched(minutes: i64, used: impl Fn(f64) -> f64) -> LoadHistory {
        let mut history = LoadHistory::default();
        for ms in (0..=minutes * MINUTE_MS).step_by(INTERVAL_MS as usize) {
            let used = Some(used(ms as f64 / HOUR_MS as f64) * GB);
            let load = Load { disk_used_bytes: used, disk_bytes: Some(100.0 * GB), ..Load::default() };
            let totals = Totals {
                mono_ns: ms as u64 * 1_000_000,
                samples: Some(ms as f64 * 2.0),
                ..Totals::default()
            };
            history.record(DAY_MS + ms, load, totals);
        }
        history
    }

    fn hours_left(history: &LoadHistory) -> Option<i64> {
        history.disk_forecast().unwrap().full_in_ms.map(|ms| (ms as f64 / HOUR_MS as f64).round() as i64)
    }

    #[test]
    fn only_a_lasting_or_steep_growth_fills_a_disk() {
        assert_eq!(watched(5, |h| 10.0 + h).disk_forecast(), None, "too early to say");
        assert_eq!(hours_left(&watched(600, |h| 10.0 + h)), Some(80));
        assert_eq!(
            hours_left(&watched(700, |h| 10.0 + 5.0 * (h % 2.0))),
            None,
            "the WAL is cut every two hours"
        );
        assert_eq!(hours_left(&watched(600, |h| if h < 8.0 { 10.0 } else { 60.0 })), None, "one import");
        assert_eq!(hours_left(&watched(600, |h| 90.0 - h)), None);
        assert_eq!(
            hours_left(&watched(600, |h| 10.0 + 60.0 * (h - 9.5).max(0.0))),
            Some(1),
            "a sudden flood"
        );
    }

    #[test]
    fn a_target_that_is_scraped_every_15_seconds_has_a_steady_rate() {
        let mut history = LoadHistory::default();
        for ms in (0..2 * MINUTE_MS).step_by(INTERVAL_MS as usize) {
            let samples = Some((ms / 15_000 * 300) as f64);
            history.record(
                ms,
                Load::default(),
                Totals { mono_ns: ms as u64 * 1_000_000, samples, ..Totals::default() },
            );
            assert!(ms < MINUTE_MS || history.load(ms).samples_per_second == Some(20.0), "at {ms}");
        }
    }

    #[test]
    fn each_request_has_the_same_weight_in_a_latency() {
        let mut history = LoadHistory::default();
        for (ms, queries) in
            [(0, [0.0, 0.0]), (5000, [9.0, 90.0]), (10_000, [9.0, 90.0]), (15_000, [10.0, 200.0])]
        {
            let totals =
                Totals { mono_ns: ms as u64 * 1_000_000, requests: [queries, [0.0; 2]], ..Totals::default() };
            history.record(ms, Load::default(), totals);
        }
        let load = history.load(15_000);
        assert_eq!((load.query_latency_ms, load.write_latency_ms), (Some(20.0), None));
        assert_eq!(history.graphs().query_latency_ms, [10.0, 0.0, 110.0]);
        assert_eq!(history.long_graphs()[0].query_latency_ms, [20.0]);
    }

    #[test]
    fn a_range_gets_the_hour_the_day_or_the_week() {
        let hours_shown = |hours: i64| {
            let mut history = LoadHistory::default();
            for step in 0..=2 * hours {
                history.record(step * WEEK_STEP_MS, Load::default(), Totals::default());
            }
            let history = LoadHistory::from_json(&history.to_json());
            let (hour, long) = (history.graphs(), history.long_graphs());
            assert_eq!(hour.for_range(&Default::default(), DAY_MS), &hour, "without long graphs");
            [HOUR_MS, DAY_MS, 30 * DAY_MS].map(|range_ms| {
                let at = &hour.for_range(&long, range_ms).at;
                assert!(at.len() <= 61);
                (at[at.len() - 1] - at[0]) / HOUR_MS
            })
        };
        assert_eq!(hours_shown(5), [1, 4, 4]);
        assert_eq!(hours_shown(9 * 24), [1, 24, 165], "the first mean has three hours");
    }

    #[test]
    fn graphs_have_the_last_hour_and_outlive_a_restart() {
        let history = watched(90, |_| 1.0);
        let graphs = history.graphs();
        assert_eq!((graphs.at.len(), graphs.at[60] - graphs.at[0] <= HOUR_MS), (61, true));
        assert!(graphs.samples_per_second.iter().all(|rate| *rate == 2000.0), "{graphs:?}");
        assert_eq!(LoadHistory::from_json(&history.to_json()).graphs(), graphs);
        assert_eq!(LoadHistory::from_json(b"{\"version\": 1, \"poi").graphs(), LoadGraphs::default());
        assert_eq!(watched(1, |_| 1.0).graphs().at.len(), 12, "a young node shows each reading");
        let end = DAY_MS + 90 * MINUTE_MS;
        assert_eq!(history.load(end).samples_per_second, Some(2000.0));
        assert_eq!(history.load(end + MINUTE_MS), Load::default());
    }
}
