//! Reports to peers how many samples of each tenant this node has admitted, and exports usage and limits as metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, ConfigurationIssue, Gossip, Member, NodeProblems, NodeRole, Problem};
use koios_heads::HeadViews;
use koios_peer_calls::{PeerCalls, PeerClients, Report};
use koios_runtime::{Tasks, next_tick};
use koios_telemetry::MetricWriter;
use koios_tenant::{Resource, STORED_LABEL, Tenancy};
use serde::{Deserialize, Serialize};

const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

type SampleCounts = BTreeMap<String, u64>;

koios_peer_calls::peer_call! {
    /// The samples of each tenant that a node has admitted. A node without tenants has no answer.
    TenantSamples = Read("tenant_samples", ()) -> SampleCounts;
}

/// The answer to `TenantSamples`, of a node that limits a rate.
#[derive(Serialize, Deserialize)]
struct UsageReport(SampleCounts);

impl Report for UsageReport {
    const NAME: &'static str = "tenant_samples";
}

/// The flags of a node that decide which tenant a sample belongs to, with their values.
#[derive(Serialize, Deserialize)]
struct TenantFlags(BTreeMap<String, String>);

impl Report for TenantFlags {
    const NAME: &'static str = "tenant_flags";
}

impl TenantFlags {
    fn of(tenancy: &Tenancy) -> Self {
        let flags = [
            ("--tenants.default", tenancy.default_tenant.clone()),
            (
                "--tenants.header",
                Vec::from_iter(BTreeSet::from_iter(tenancy.headers.iter().map(String::as_str))).join(","),
            ),
            ("--receive.split-tenant-label-name", tenancy.split_label.clone().unwrap_or_default()),
        ];
        Self(flags.into_iter().map(|(flag, value)| (flag.to_owned(), value)).collect())
    }
}

/// The last counts of a peer.
struct PeerUsage {
    /// The version of the report that had them; `None` if they are the answer to a call.
    version: Option<u64>,
    counts: SampleCounts,
}

fn sample_counts(tenancy: &Tenancy) -> SampleCounts {
    let usage = tenancy.usage.lock();
    usage
        .tenants
        .iter()
        .filter(|(_, usage)| usage.samples > 0)
        .map(|(name, usage)| (name.clone(), usage.samples))
        .collect()
}

/// Reports to the peers, and answers those that have no report.
pub fn register(calls: &PeerCalls, tenancy: Arc<Tenancy>) {
    let own = tenancy.clone();
    calls.register_blocking::<TenantSamples>(move |()| Ok(sample_counts(&own)));
    calls.reports().publish(Some(&TenantFlags::of(&tenancy)));
    calls.reports().publish_from(move || {
        tenancy.limits.get().has(Resource::SampleRate).then(|| UsageReport(sample_counts(&tenancy)))
    });
}

fn add_increase(tenancy: &Tenancy, before: &SampleCounts, now: &SampleCounts) {
    for (tenant, samples) in now {
        let new = samples.saturating_sub(before.get(tenant).copied().unwrap_or(0));
        if new > 0 {
            let scope = tenancy.scope(Some(tenant));
            let now_ns = tenancy.clock.mono_ns();
            if let Some(usage) = tenancy.usage.lock().entry(tenant, now_ns) {
                usage.add_from_peers(&scope, new, now_ns);
            }
        }
    }
}

/// Counts the samples that peers admit against the rates on this node, and reports peers without tenants.
#[derive(Clone)]
pub struct UsageExchange {
    /// The tenants of this node.
    pub tenancy: Arc<Tenancy>,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Calls the other nodes.
    pub peers: Arc<PeerClients>,
    /// The problems that `/cluster` shows.
    pub problems: Arc<NodeProblems>,
}

impl UsageExchange {
    /// Starts the loop. After a restart, the first response of each peer is only the base for the next one.
    pub fn start(self, tasks: &Tasks) {
        tasks.supervise("tenant-usage", self, Self::run);
    }

    async fn run(self) {
        let mut last: BTreeMap<(String, u64), PeerUsage> = BTreeMap::new();
        loop {
            next_tick(EXCHANGE_INTERVAL).await;
            let view = self.gossip.view();
            let mut before = std::mem::take(&mut last);
            let peers = view.peers().filter(|m| m.can_answer());
            let (peers, without): (Vec<_>, Vec<_>) = peers.partition(|m| m.record.protection.has_tenants);
            let without = Vec::from_iter(without.iter().map(|m| m.name.as_str())).join(", ");
            let problem = (!without.is_empty()).then(|| Problem {
                is_failing: false,
                cause: format!("tenants are not enabled on {without}"),
                advice: "start every node with --tenants.enabled".to_owned(),
            });
            let differences = problem.into_iter().chain(self.differing_flags(&view));
            self.problems.set_configuration(ConfigurationIssue::Differs, "flags of tenants", differences);
            if !self.tenancy.limits.get().has(Resource::SampleRate) {
                continue;
            }
            let updates = Vec::from_iter(peers.into_iter().map(|peer| {
                let process = (peer.name.clone(), peer.generation);
                let (this, before) = (&self, before.remove(&process));
                async move { Some((process, this.count_increase(peer, before).await?)) }
            }));
            last.extend(futures::future::join_all(updates).await.into_iter().flatten());
        }
    }

    /// One problem for each flag in which the receiving nodes differ. All nodes word it alike.
    fn differing_flags(&self, view: &ClusterView) -> Vec<Problem> {
        let mut nodes: BTreeMap<String, BTreeMap<String, &str>> = BTreeMap::new();
        for node in
            view.members.values().filter(|node| node.can_answer() && node.record.roles.has(NodeRole::Receive))
        {
            for (flag, value) in
                self.peers.reports().get::<TenantFlags>(node).into_iter().flat_map(|flags| flags.0)
            {
                nodes.entry(flag).or_default().entry(value).or_insert(&node.name);
            }
        }
        let problem = |(flag, values): (String, BTreeMap<String, &str>)| {
            let values =
                Vec::from_iter(values.iter().map(|(value, node)| format!("{value:?} on {node}"))).join(", ");
            let cause =
                format!("samples may go to the wrong tenant, because the nodes differ in {flag}: {values}");
            Problem::degraded(&cause, "start every node with the same value")
        };
        nodes.into_iter().filter(|(_, values)| values.len() > 1).map(problem).collect()
    }

    /// Counts what a peer has admitted since `before`. Returns the base for the next time.
    async fn count_increase(&self, peer: &Member, before: Option<PeerUsage>) -> Option<PeerUsage> {
        let version = self.peers.reports().version::<UsageReport>(peer);
        let counts = match version {
            Some(_) if before.as_ref().is_some_and(|before| before.version == version) => return before,
            Some(_) => self.peers.reports().get::<UsageReport>(peer)?.0,
            None => self.peers.call::<TenantSamples>(peer, &(), CALL_TIMEOUT).await.ok()?,
        };
        // A report may be older than the answer to a call, and then part of the increase would count twice.
        if let Some(before) = before.filter(|before| before.version.is_some() || version.is_none()) {
            add_increase(&self.tenancy, &before.counts, &counts);
        }
        Some(PeerUsage { version, counts })
    }
}

/// Writes the metrics. A tenant may read those that begin with `koios_tenant_` and have its name.
pub fn export(e: &mut MetricWriter, tenancy: &Tenancy, heads: &HeadViews) {
    let mut series = BTreeMap::<String, u64>::new();
    let views = heads.all().ok();
    for view in views.iter().flatten() {
        let marked = view.series_by_value(STORED_LABEL, usize::MAX);
        let others = view.stats().series.saturating_sub(marked.iter().map(|(_, count)| count).sum());
        for (tenant, count) in marked.into_iter().chain([(tenancy.default_tenant.clone(), others)]) {
            *series.entry(tenant).or_default() += count;
        }
    }
    let usages = tenancy.usage.lock().tenants.clone();
    let limits = tenancy.limits.get();
    for tenant in BTreeSet::from_iter(series.keys().chain(usages.keys()).chain(limits.tenants())) {
        let label = ("tenant", tenant.as_str());
        let mut usage = usages.get(tenant).cloned().unwrap_or_default();
        let count = series.get(tenant).copied().unwrap_or(0);
        // While a shard is replayed, 0 would be wrong.
        if views.is_some() {
            e.gauge(
                "koios_tenant_head_series",
                "Series of a tenant in the head of this node.",
                &[label],
                count as f64,
            );
        }
        for (name, help, count) in [
            (
                "koios_tenant_received_samples_total",
                "Admitted samples, after relabelling and with an HA pair once.",
                usage.samples,
            ),
            ("koios_tenant_received_bytes_total", "Uncompressed size of write requests.", usage.bytes),
            ("koios_tenant_read_requests_total", "HTTP requests that read data of a tenant.", usage.reads),
        ] {
            e.counter(name, help, &[label], count as f64);
        }
        usage.add_from_peers(&tenancy.scope(Some(tenant)), 0, tenancy.clock.mono_ns());
        e.gauge(
            "koios_tenant_burst_used_samples",
            "Used part of ingestion_burst_size, for the whole cluster.",
            &[label],
            usage.taken,
        );
        for (key, count) in usage.refused {
            let help = "Samples that a limit of their tenant has refused.";
            e.counter("koios_tenant_refused_samples_total", help, &[("limit", key), label], count as f64);
        }
        for limit in limits.of(tenant).values() {
            let help = "Limits of a tenant. Durations are seconds.";
            e.gauge("koios_tenant_limit", help, &[("limit", limit.key), label], limit.base_value());
        }
    }
}
