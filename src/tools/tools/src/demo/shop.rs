//! The made-up samples of the demo: four servers of a web shop, with a daily and a weekly rhythm and some incidents.
//!
//! Every value is a function of the time, so scrapes continue the history without a jump. Counters are integrals of
//! positive rates. The last server has an incident that began ten minutes before the demo.

use std::f64::consts::TAU;
use std::path::Path;

use koios_block::BlockWriter;
use koios_chunk::encode_xor;
use koios_model::{Labels, METRIC_NAME, ReplicaSlot, SampleColumns};
use koios_node_storage::block_ids::block_id;
use koios_node_storage::head_parts::block_meta_extras;

use crate::ToolResult;

pub(super) const JOBS: [&str; 2] = ["catalogue", "checkout"];
/// Each name begins with its job.
pub(super) const INSTANCES: [&str; 4] = ["catalogue-1", "catalogue-2", "checkout-1", "checkout-2"];

pub(super) const SCRAPE_MS: i64 = 5000;
const DAY_MS: i64 = 86_400_000;
const HISTORY_MS: i64 = 30 * DAY_MS;
/// A length that compaction makes too.
const BLOCK_MS: i64 = 2 * DAY_MS;

/// Name, type and help of each metric.
const FAMILIES: [(&str, &str, &str); 3] = [
    ("shop_requests_total", "counter", "Requests by their HTTP status."),
    ("shop_request_duration_seconds", "histogram", "Time to answer a request."),
    ("shop_memory_bytes", "gauge", "Memory in use."),
];

/// Name and label of each series of a server, in the order of `Shop::values`. A scrape adds the last one itself.
const SERIES: [(&str, (&str, &str)); 11] = [
    ("shop_requests_total", ("code", "200")),
    ("shop_requests_total", ("code", "500")),
    ("shop_request_duration_seconds_bucket", ("le", "0.05")),
    ("shop_request_duration_seconds_bucket", ("le", "0.1")),
    ("shop_request_duration_seconds_bucket", ("le", "0.25")),
    ("shop_request_duration_seconds_bucket", ("le", "1.0")),
    ("shop_request_duration_seconds_bucket", ("le", "+Inf")),
    ("shop_request_duration_seconds_sum", ("", "")),
    ("shop_request_duration_seconds_count", ("", "")),
    ("shop_memory_bytes", ("", "")),
    ("up", ("", "")),
];

#[derive(Clone, Copy)]
pub(super) struct Shop {
    /// The first time of the history, milliseconds.
    start_ms: i64,
}

impl Shop {
    pub fn new(now_ms: i64) -> Self {
        Self { start_ms: now_ms - HISTORY_MS }
    }

    fn values(&self, instance: usize, time_ms: i64) -> [f64; SERIES.len()] {
        let (t, n) = ((time_ms - self.start_ms) as f64 / 1000.0, instance as f64);
        // The integral of `size * sin`, from 0 to `t`.
        let wave = |size: f64, period: f64, phase: f64| {
            size * period / TAU * (phase.cos() - (TAU * t / period + phase).cos())
        };
        let steady = [16.0, 15.0, 6.0, 5.0][instance] * t;
        let rhythm = wave(0.6, 86_400.0, n / 8.0)
            + wave(0.2, 604_800.0, 1.0)
            + wave(0.08, 3100.0, n)
            + wave(0.05, 470.0, 2.0 * n);
        let busy = [40.0, 38.0, 16.0, 15.0][instance] * (t + rhythm);
        // Seconds of incidents so far: three hours in every eight to eleven days, and the current one.
        let (every, since_first) = ((8.0 + n) * 86_400.0, (t - (2.5 + n) * 86_400.0).max(0.0));
        let earlier = (since_first / every).floor() * 10_800.0 + (since_first % every).min(10_800.0);
        let current = if instance == 3 { (t - (HISTORY_MS / 1000 - 600) as f64).max(0.0) } else { 0.0 };
        let errors = (0.002 * busy + 4.0 * (earlier + current)).floor();
        // The requests in each bucket alone. Those of the busy hours are slower.
        let shares = [(0.8, 0.3), (0.15, 0.4), (0.04, 0.22), (0.01, 0.08)];
        let [a, b, c, d] =
            shares.map(|(of_steady, of_busy): (f64, f64)| (of_steady * steady + of_busy * busy).floor());
        let (good, seconds) =
            (a + b + c + d, (0.03 * a + 0.07 * b + 0.16 * c + 0.5 * d + 2.0 * errors).floor());
        // A leak that a restart ends every few days.
        let memory_mib = 300.0
            + 40.0 * n
            + 200.0 * (t / 86_400.0 / (3.0 + n)).fract()
            + 12.0 * (TAU * t / 900.0 + n).sin();
        let memory = (memory_mib * 16.0).floor() * 65_536.0;
        [good, errors, a, a + b, a + b + c, good, good + errors, seconds, good + errors, memory, 1.0]
    }

    /// What a scrape of a server gets.
    pub fn page(&self, instance: usize, now_ms: i64) -> String {
        let (values, mut text) = (self.values(instance, now_ms), String::new());
        for (family, kind, help) in FAMILIES {
            text += &format!("# HELP {family} {help}\n# TYPE {family} {kind}\n");
            for ((name, (label, of_label)), value) in
                SERIES.iter().zip(values).filter(|(s, _)| s.0.starts_with(family))
            {
                let labels =
                    if label.is_empty() { String::new() } else { format!("{{{label}=\"{of_label}\"}}") };
                text += &format!("{name}{labels} {value}\n");
            }
        }
        text
    }

    /// Writes the blocks of the month, with a sample for each scrape of the last day, and for each minute before.
    pub fn write_history(&self, bucket: &Path) -> ToolResult {
        std::fs::create_dir_all(bucket)?;
        let (end_ms, slot) = (self.start_ms + HISTORY_MS, ReplicaSlot(0));
        for number in self.start_ms / BLOCK_MS..=(end_ms - 1) / BLOCK_MS {
            let (from, until) = (self.start_ms.max(number * BLOCK_MS), end_ms.min((number + 1) * BLOCK_MS));
            // Counted from the end, so that the first scrape follows the last sample closely.
            let ages = (end_ms - until) / SCRAPE_MS..=(end_ms - from) / SCRAPE_MS;
            let is_kept = |age: &i64| age % 60_000 == 0 || *age < DAY_MS;
            let times = ages.rev().map(|n| n * SCRAPE_MS).filter(is_kept).map(|age| end_ms - 1 - age);
            let times = Vec::from_iter(times.filter(|time| (from..until).contains(time)));
            let mut series = Vec::new();
            for (at, instance) in INSTANCES.into_iter().enumerate().filter(|_| !times.is_empty()) {
                let mut columns = SERIES.map(|_| SampleColumns::default());
                for time in &times {
                    columns
                        .iter_mut()
                        .zip(self.values(at, *time))
                        .for_each(|(column, value)| column.push(*time, value));
                }
                let target =
                    [("instance", instance), ("job", instance.split('-').next().unwrap_or_default())];
                let labels = SERIES.map(|(name, label)| {
                    Labels::from_pairs([(METRIC_NAME, name), label].into_iter().chain(target))
                });
                series.extend(labels.into_iter().zip(columns));
            }
            if !series.is_empty() {
                series.sort_by(|a, b| a.0.cmp(&b.0));
                let mut writer = BlockWriter::create(bucket, block_id("demo", slot, (from, until), 0))?;
                series
                    .iter()
                    .try_for_each(|(labels, columns)| writer.add_series(labels, &encode_xor(columns, 120)))?;
                writer.finish(from, until, block_meta_extras(&Labels::default(), slot))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_only_grow_and_one_server_fails_now() {
        let shop = Shop::new(HISTORY_MS);
        for instance in 0..INSTANCES.len() {
            for time in (0..HISTORY_MS + 7 * DAY_MS).step_by(97_000) {
                let (before, after) = (shop.values(instance, time), shop.values(instance, time + 5000));
                assert!(
                    before[..9].iter().zip(after).all(|(b, a)| 0.0 <= *b && *b <= a),
                    "{before:?} {after:?}"
                );
            }
            let (before, now) =
                (shop.values(instance, HISTORY_MS - 300_000), shop.values(instance, HISTORY_MS));
            assert_eq!((now[1] - before[1]) / (now[8] - before[8]) > 0.03, instance == 3);
        }
    }
}
