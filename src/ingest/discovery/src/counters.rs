//! The counters that Prometheus has for single mechanisms. They count for the whole process.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) struct Counter {
    name: &'static str,
    help: &'static str,
    value: AtomicU64,
}

const fn counter(name: &'static str, help: &'static str) -> Counter {
    Counter { name, help, value: AtomicU64::new(0) }
}

impl Counter {
    pub(crate) fn increment(&self) {
        self.value.fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) static DNS_LOOKUPS: Counter =
    counter("prometheus_sd_dns_lookups_total", "DNS names that were looked up.");
pub(crate) static DNS_FAILURES: Counter =
    counter("prometheus_sd_dns_lookup_failures_total", "DNS lookups that failed.");
/// Failed refreshes by mechanism.
static FAILURES: [(&str, Counter); 5] = [
    ("azure", counter("prometheus_sd_azure_failures_total", "Failed refreshes from Azure.")),
    ("consul", counter("prometheus_sd_consul_rpc_failures_total", "Failed refreshes from Consul.")),
    ("kuma", counter("prometheus_sd_kuma_fetch_failures_total", "Failed refreshes from Kuma.")),
    ("linode", counter("prometheus_sd_linode_failures_total", "Failed refreshes from Linode.")),
    ("nomad", counter("prometheus_sd_nomad_failures_total", "Failed refreshes from Nomad.")),
];

pub(crate) fn count_failure(mechanism: &str) {
    FAILURES.iter().filter(|(name, _)| *name == mechanism).for_each(|(_, counter)| counter.increment());
}

/// Name, help and value of each counter.
pub fn counters() -> Vec<(&'static str, &'static str, u64)> {
    let all = [&DNS_LOOKUPS, &DNS_FAILURES].into_iter().chain(FAILURES.iter().map(|(_, counter)| counter));
    all.map(|counter| (counter.name, counter.help, counter.value.load(Ordering::Relaxed))).collect()
}
