//! Test data of the benchmark: realistic, and the same in every run.
//!
//! A target is the kubelet of a node with 20 pods, each with 50 metrics. A scraped series has ten labels: the name,
//! seven exposed labels, job and instance. Of ten metrics, three are constant, four count events, one counts seconds,
//! one is a gauge with integer values, and one a float with random digits.

use std::fmt::Write as _;

use koios_model::Labels;

/// Series per target.
pub const TARGET: usize = 1000;
/// Pods per target.
const PODS: usize = 20;

/// Deterministic noise (SplitMix64, Steele et al. 2014).
pub(super) fn noise(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The kind of values of series `n`.
fn kind(n: usize) -> &'static str {
    match n / PODS % 10 {
        0..=2 => "limit_bytes",
        3..=6 => "events_total",
        7 => "seconds_total",
        8 => "memory_bytes",
        _ => "load",
    }
}

/// The value of series `n` at scrape `tick`.
pub(super) fn value(n: usize, tick: u64) -> f64 {
    let (size, r) = (noise(n as u64) % 2000 + 1, noise((n as u64) << 32 ^ tick));
    let count = (tick + 10_000) * size + r % size;
    match kind(n) {
        "limit_bytes" => (size << 20) as f64,
        "events_total" => count as f64,
        "seconds_total" => count as f64 / 1000.0,
        "memory_bytes" => ((size * 50 + r % 100) << 12) as f64,
        _ => (r >> 32) as f64 / 1e9,
    }
}

/// Metric name of series `n`.
pub(super) fn name(n: usize) -> String {
    format!("container_{}_{}", n % TARGET / PODS, kind(n))
}

/// Exposed labels of series `n`.
fn exposed(n: usize) -> [(&'static str, String); 7] {
    let pod = n / TARGET * PODS + n % PODS;
    let (service, uid) = (pod % 101, noise(pod as u64));
    [
        ("cluster", "prod-eu-central-1".to_owned()),
        ("container", format!("service-{service}")),
        ("id", format!("/kubepods/besteffort/pod{uid:016x}")),
        ("image", format!("registry.example.org/shop/service-{service}:2.{}.1", service % 17)),
        ("namespace", format!("team-{}", service % 25)),
        ("node", format!("node-{}", n / TARGET)),
        ("pod", format!("service-{service}-{:09x}", uid >> 28)),
    ]
}

/// All ten labels of series `n`, as after a scrape.
pub(super) fn labels(n: usize) -> Labels {
    let (name, target) = (name(n), n / TARGET);
    let instance = format!("10.0.{}.{}:10250", target / 250, target % 250);
    let exposed = exposed(n);
    let mut pairs: Vec<(&str, &str)> = exposed.iter().map(|(n, v)| (*n, v.as_str())).collect();
    pairs.extend([("__name__", name.as_str()), ("instance", instance.as_str()), ("job", "bench")]);
    Labels::from_pairs(pairs)
}

/// The exposition of a target at a scrape, Prometheus text format.
pub(super) fn exposition(target: usize, tick: u64) -> String {
    let mut out = String::with_capacity(TARGET * 280);
    for n in target * TARGET..(target + 1) * TARGET {
        let name = name(n);
        if n % PODS == 0 {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let _ = writeln!(out, "# HELP {name} A family of the bench.\n# TYPE {name} {kind}");
        }
        out.push_str(&name);
        for (i, (label, value)) in exposed(n).iter().enumerate() {
            let _ = write!(out, "{}{label}=\"{value}\"", if i == 0 { '{' } else { ',' });
        }
        let _ = writeln!(out, "}} {}", value(n, tick));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mix_is_as_promised() {
        let count = |k| (0..TARGET).filter(|n| kind(*n) == k).count();
        assert_eq!(
            ["limit_bytes", "events_total", "seconds_total", "memory_bytes", "load"].map(count),
            [300, 400, 100, 100, 100]
        );
        assert_eq!(labels(1234).len(), 10);
        assert!((1..100).all(|t| value(60, t) > value(60, t - 1)), "a counter rises");
    }

    #[test]
    fn series_of_a_target_differ_and_repeat() {
        let body = exposition(1, 7);
        let series: std::collections::BTreeSet<&str> = body
            .lines()
            .filter(|l| !l.starts_with('#'))
            .filter_map(|l| l.rsplit_once(' '))
            .map(|(s, _)| s)
            .collect();
        assert_eq!(series.len(), TARGET);
        assert_eq!(body, exposition(1, 7));
        let all: std::collections::BTreeSet<u64> = (0..3 * TARGET).map(|n| labels(n).hash64()).collect();
        assert_eq!(all.len(), 3 * TARGET);
    }
}
