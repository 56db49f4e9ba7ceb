//! Generated series of hosts and pods, and panels in the style of the usual node exporter and Kubernetes dashboards.

use std::net::SocketAddr;
use std::path::Path;

use koios_cluster_tests::push::{Push, series};
use koios_cluster_tests::test_blocks::write_block_at;
use koios_model::{Labels, SampleColumns};

pub const HOUR: i64 = 3_600_000;
/// Time between two samples, milliseconds.
pub const INTERVAL: i64 = 30_000;

/// Metric names, each with the other labels of its series on one host.
const METRICS: [(&str, &str); 16] = [
    ("node_cpu_seconds_total", "cpu=0,1,2,3 mode=idle,iowait,system,user"),
    ("node_memory_MemAvailable_bytes", ""),
    ("node_memory_MemTotal_bytes", ""),
    ("node_load1", ""),
    ("node_vmstat_pgmajfault", ""),
    ("node_disk_io_time_seconds_total", "device=sda,sdb"),
    ("node_network_receive_bytes_total", "device=eth0,lo"),
    ("node_filesystem_avail_bytes", "mountpoint=/,/var"),
    ("node_filesystem_size_bytes", "mountpoint=/,/var"),
    ("container_cpu_usage_seconds_total", "pod=a,b,c,d container=app,proxy"),
    ("container_memory_working_set_bytes", "pod=a,b,c,d container=app,proxy"),
    ("container_network_receive_bytes_total", "pod=a,b,c,d"),
    ("kube_pod_container_resource_requests", "pod=a,b,c,d resource=cpu"),
    ("kube_pod_owner", "pod=a,b,c,d owner_name=web"),
    ("apiserver_request_total", "code=200,500 verb=GET,PUT"),
    ("apiserver_request_duration_seconds_bucket", "le=0.1,0.5,1.0,+Inf"),
];

/// `$H` is the host of the dashboard, `$N` its namespace, `$R` Grafana's rate interval.
const EXPRESSIONS: [&str; 17] = [
    "100 * (1 - avg(rate(node_cpu_seconds_total{mode='idle',$H}[$R])))",
    "sum by (mode) (irate(node_cpu_seconds_total{$H}[$R])) / scalar(count(count by (cpu) (node_cpu_seconds_total{$H})))",
    "100 * (1 - node_memory_MemAvailable_bytes{$H} / node_memory_MemTotal_bytes{$H})",
    "node_load1{$H}",
    "rate(node_vmstat_pgmajfault{$H}[$R])",
    "rate(node_disk_io_time_seconds_total{$H,device=~'sd.+'}[$R])",
    "8 * irate(node_network_receive_bytes_total{$H,device!='lo'}[$R])",
    "100 - 100 * node_filesystem_avail_bytes{$H} / node_filesystem_size_bytes{$H}",
    "sum by (pod) (rate(container_cpu_usage_seconds_total{$N}[$R]))",
    "sum by (pod) (container_memory_working_set_bytes{$N,container!=''})",
    "sum(rate(container_cpu_usage_seconds_total{$N}[$R])) / sum(kube_pod_container_resource_requests{$N,resource='cpu'})",
    "sum by (owner_name) (rate(container_cpu_usage_seconds_total{$N}[$R]) * on (instance, pod) group_left (owner_name) kube_pod_owner{$N})",
    "sort_desc(sum by (pod) (rate(container_network_receive_bytes_total{$N}[$R])))",
    "topk(3, sum by (pod) (container_memory_working_set_bytes{$N}))",
    "sum by (code) (rate(apiserver_request_total{$N}[$R]))",
    "sum(rate(apiserver_request_total{$N,code=~'5..'}[$R])) / sum(rate(apiserver_request_total{$N}[$R]))",
    "histogram_quantile(0.99, sum by (le) (rate(apiserver_request_duration_seconds_bucket{$N}[$R])))",
];

/// A query, its range and its step in milliseconds.
pub type Panel = (String, i64, i64);

/// 200 panels: a third each over an hour, a day and 30 days.
pub fn panels() -> Vec<Panel> {
    let panel = |n: usize| {
        let ((range, step), dashboard) =
            ([(HOUR, 15_000), (24 * HOUR, 120_000), (720 * HOUR, HOUR)][n % 3], n / 3 / EXPRESSIONS.len());
        let query = EXPRESSIONS[n / 3 % EXPRESSIONS.len()]
            .replace("$H", &format!("instance='h{dashboard}'"))
            .replace("$N", &format!("namespace='n{dashboard}'"))
            .replace("$R", &format!("{}ms", (step + INTERVAL).max(4 * INTERVAL)));
        (query, range, step)
    };
    (0..200).map(panel).collect()
}

/// Sorted.
pub fn all_series(hosts: i64) -> Vec<Labels> {
    let mut all = Vec::new();
    for (host, (name, labels)) in (0..hosts).flat_map(|host| METRICS.map(|metric| (host, metric))) {
        let (instance, namespace) = (format!("h{host}"), format!("n{}", host % 4));
        let mut sets = vec![vec![("__name__", name), ("instance", &instance), ("namespace", &namespace)]];
        for (label, values) in labels.split(' ').filter_map(|text| text.split_once('=')) {
            sets = sets
                .iter()
                .flat_map(|set| values.split(',').map(move |value| [&set[..], &[(label, value)]].concat()))
                .collect();
        }
        all.extend(sets.into_iter().map(Labels::from_pairs));
    }
    all.sort();
    all
}

fn samples(labels: &Labels, (from, until): (i64, i64)) -> impl Iterator<Item = (i64, f64)> + use<> {
    let is_counter = ["_total", "_bucket", "fault"].iter().any(|end| labels.metric_name().ends_with(end));
    let (seed, scale) = (
        (labels.without(&["le"]).hash64() % 97) as i64,
        labels.value("le").parse().map_or(0.25, |le: f64| le.min(2.0)),
    );
    (from / INTERVAL..until / INTERVAL).map(move |k| {
        let noise = (k * (7919 + seed)) % 101;
        (k * INTERVAL, scale * (if is_counter { k * (101 + seed) } else { 1000 } + noise) as f64)
    })
}

/// Writes blocks of two days that end at `until`.
pub fn write_blocks(dir: &Path, all: &[Labels], days: i64, until: i64) {
    for range in (0..(days + 1) / 2).map(|n| (until - (n + 1) * 48 * HOUR, until - n * 48 * HOUR)) {
        let one = |labels: &Labels| {
            let mut columns = SampleColumns::default();
            samples(labels, range).for_each(|(t, v)| columns.push(t, v));
            (labels.clone(), columns)
        };
        write_block_at(dir, range, all.iter().map(one));
    }
}

/// Sends the samples of a time range by remote write, ten minutes at a time.
pub async fn push(to: SocketAddr, all: &[Labels], (from, until): (i64, i64)) {
    for start in (from..until).step_by(HOUR as usize / 6) {
        let range = (start, until.min(start + HOUR / 6));
        let one = |l: &Labels| series(&Vec::from_iter(l.iter()), &Vec::from_iter(samples(l, range)));
        let reply = Push::v1(all.iter().map(one).collect()).to(to).await.expect("an answer");
        assert!(reply.status < 300, "{reply:?}");
    }
}
