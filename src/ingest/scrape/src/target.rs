//! Turns discovered label sets into targets (Prometheus documentation, "relabel_config" and "scrape_config").
//!
//! Invariants: labels that start with `__` are never public; `instance` and `job` are always set. The key depends only
//! on job, public labels, URL and Unix socket, so every node computes the same.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use koios_config::{MaskedUrl, ScrapeConfig, is_loopback_address, mask_address, mask_labels, url_authority};
use koios_model::duration::{format_duration, parse_duration};
use koios_model::{Labels, LabelsBuilder};
use xxhash_rust::xxh3::xxh3_64;

use crate::parse::ParseOptions;

/// Label with the address, `host:port`.
pub const ADDRESS: &str = "__address__";
const SCHEME: &str = "__scheme__";
const METRICS_PATH: &str = "__metrics_path__";
const INTERVAL: &str = "__scrape_interval__";
const TIMEOUT: &str = "__scrape_timeout__";
const PARAM: &str = "__param_";
const UNIX_SOCKET: &str = "__unix_socket__";
const NATIVE: &str = "__scrape_native_histograms__";
const CONVERT_CLASSIC: &str = "__convert_classic_histograms_to_nhcb__";
const KEEP_CLASSIC: &str = "__always_scrape_classic_histograms__";

/// Targets with common labels, as service discovery found them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TargetGroup {
    /// Where it was found, for messages.
    pub source: String,
    /// Labels that all targets have.
    pub labels: Labels,
    /// Labels of each target, including `__address__`.
    pub targets: Vec<Labels>,
}

/// A target to scrape.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// Labels of its series.
    pub labels: Labels,
    /// Labels before relabelling, for display.
    pub discovered_labels: Labels,
    /// URL that is scraped.
    pub url: MaskedUrl,
    /// Name of its job.
    pub job: String,
    /// Scrape interval, milliseconds.
    pub interval_ms: i64,
    /// Scrape timeout, milliseconds.
    pub timeout_ms: i64,
    /// Which kinds of histograms are read.
    pub histograms: ParseOptions,
    /// The socket to connect to instead of the host of the URL.
    pub unix_socket: Option<PathBuf>,
    /// Hash that identifies the target, the same on every node. Ownership and schedule depend on it.
    pub key: u64,
}

impl Target {
    /// Host and port in its URL.
    pub fn host(&self) -> &str {
        self.url.reveal().split(['/', '?']).nth(2).unwrap_or_default()
    }

    /// Whether its address means another target on each machine. With a proxy it means one beside that proxy.
    pub fn is_on_this_machine(&self, job: &ScrapeConfig) -> bool {
        let proxy = job.http.proxy.url.as_ref();
        self.unix_socket.is_some()
            || (is_loopback_address(self.host()) && proxy.is_none_or(|url| is_loopback_address(url.reveal())))
    }

    /// Tells its series from those of the same target on other machines: `ip` replaces a loopback host in `instance`, or
    /// else becomes the label `machine_address`.
    pub fn name_machine(&mut self, ip: IpAddr) {
        let instance = self.labels.value("instance");
        let port = instance.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let (name, value) = match port {
            Some(port) if is_loopback_address(instance) && !instance.contains('/') => {
                ("instance", SocketAddr::new(ip, port).to_string())
            }
            _ => ("machine_address", ip.to_string()),
        };
        self.labels = LabelsBuilder::from_labels(&self.labels).set(name, &value).build();
        self.key = key(&self.job, &self.labels, &self.key.to_string());
    }
}

/// Why a discovered target cannot be scraped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// It has no address.
    #[error("no address")]
    NoAddress,
    /// The address contains a path or a scheme.
    #[error("{0:?} is not a valid hostname")]
    BadAddress(String),
    /// The scheme is neither http nor https.
    #[error("unsupported scheme {0:?}")]
    BadScheme(String),
    /// Interval or timeout is zero or no duration.
    #[error("error parsing scrape {0}: {1}")]
    BadDuration(&'static str, String),
    /// A label that switches an option is no boolean.
    #[error("error parsing {0}: {1:?} is neither true nor false")]
    BadSwitch(&'static str, String),
    /// The timeout is longer than the interval.
    #[error("scrape timeout cannot be greater than scrape interval ({0:?} > {1:?})")]
    TimeoutTooLong(String, String),
    /// A label name that is invalid under the job's name scheme.
    #[error("invalid label name {0:?}")]
    BadLabel(String),
}

/// The labels that a target gets from its job, unless it has them.
pub fn job_labels(job: &ScrapeConfig) -> Labels {
    let mut b = LabelsBuilder::new();
    let mut default = |name: &str, value: &str| _ = b.set(name, value);
    default("job", &job.job_name);
    default(INTERVAL, &format_duration(job.scrape_interval_ms));
    default(TIMEOUT, &format_duration(job.scrape_timeout_ms));
    default(METRICS_PATH, &job.metrics_path);
    default(SCHEME, job.scheme.as_str());
    default(NATIVE, &job.scrape_native_histograms.to_string());
    default(CONVERT_CLASSIC, &job.convert_classic_histograms_to_nhcb.to_string());
    default(KEEP_CLASSIC, &job.always_scrape_classic_histograms.to_string());
    for (name, values) in &job.params {
        if let Some(first) = values.first() {
            default(&format!("{PARAM}{name}"), first);
        }
    }
    b.build()
}

/// Labels before relabelling: those of the target, then those of its group, then `job_labels`.
pub(crate) fn discovered(target: &Labels, group: &Labels, job: &Labels) -> LabelsBuilder {
    LabelsBuilder::from_first([target, group, job])
}

/// Discovered labels for display, without the password of an address and the values of parameters.
pub(crate) fn shown(discovered: LabelsBuilder) -> Labels {
    mask_labels(discovered.build())
}

/// Converts one discovered label set to a target; `None` when relabelling drops it.
///
/// # Errors
/// Why it cannot be scraped.
pub fn populate_labels(
    target: &Labels,
    group: &Labels,
    job: &ScrapeConfig,
) -> Result<Option<Target>, TargetError> {
    relabel(&|| discovered(target, group, &job_labels(job)), job)
}

/// `populate_labels` for the labels that `discovered` makes.
pub(crate) fn relabel(
    discovered: &dyn Fn() -> LabelsBuilder,
    job: &ScrapeConfig,
) -> Result<Option<Target>, TargetError> {
    let mut b = discovered();
    if !koios_config::relabel::process_builder(&mut b, &job.relabel_configs) {
        return Ok(None);
    }
    let socket = b.get(UNIX_SOCKET).to_owned();
    if !socket.is_empty() && b.get(ADDRESS).is_empty() {
        b.set(ADDRESS, "localhost");
    }
    let address = b.get(ADDRESS).to_owned();
    if address.is_empty() {
        return Err(TargetError::NoAddress);
    }
    let has_path = address.contains('/');
    let address = mask_address(&address).unwrap_or(address);
    if has_path {
        return Err(TargetError::BadAddress(address));
    }
    let scheme = b.get(SCHEME);
    if !["http", "https"].iter().any(|known| known.eq_ignore_ascii_case(scheme)) {
        return Err(TargetError::BadScheme(scheme.to_owned()));
    }
    let (interval_ms, timeout_ms) = (time(&b, INTERVAL, "interval")?, time(&b, TIMEOUT, "timeout")?);
    if timeout_ms > interval_ms {
        return Err(TargetError::TimeoutTooLong(b.get(TIMEOUT).to_owned(), b.get(INTERVAL).to_owned()));
    }
    if b.get("instance").is_empty() {
        b.set("instance", &address);
    }
    let all = b.build();
    if let Some((name, _)) = all.iter().find(|(n, _)| !job.name_scheme.label_ok(n)) {
        return Err(TargetError::BadLabel(name.to_owned()));
    }
    let labels = Labels::from_sorted(all.iter().filter(|(n, _)| !n.starts_with("__")));
    let url = url(&all, job);
    let key = key(&job.job_name, &labels, &format!("{url}{socket}"));
    let histograms = ParseOptions {
        native: switch(&all, NATIVE, job.scrape_native_histograms)?,
        convert_classic: switch(&all, CONVERT_CLASSIC, job.convert_classic_histograms_to_nhcb)?,
        classic: switch(&all, KEEP_CLASSIC, job.always_scrape_classic_histograms)?,
        start_timestamps: job.start_timestamps,
    };
    Ok(Some(Target {
        labels,
        discovered_labels: shown(discovered()),
        url: MaskedUrl::new(url),
        job: job.job_name.clone(),
        interval_ms,
        timeout_ms,
        histograms,
        unix_socket: (!socket.is_empty()).then(|| socket.into()),
        key,
    }))
}

/// A boolean in the spellings of Go, or `default` if relabelling has removed the label.
fn switch(labels: &Labels, name: &'static str, default: bool) -> Result<bool, TargetError> {
    match labels.value(name) {
        "" => Ok(default),
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        other => Err(TargetError::BadSwitch(name, other.to_owned())),
    }
}

fn time(b: &LabelsBuilder, name: &str, what: &'static str) -> Result<i64, TargetError> {
    let ms = parse_duration(b.get(name)).map_err(|e| TargetError::BadDuration(what, e.to_string()))?;
    if ms == 0 { Err(TargetError::BadDuration(what, "cannot be 0".to_owned())) } else { Ok(ms) }
}

fn key(job: &str, labels: &Labels, url: &str) -> u64 {
    let pairs = labels.iter().flat_map(|(name, value)| [name, value]);
    let parts: Vec<&[u8]> = [job].into_iter().chain(pairs).chain(["", url]).map(str::as_bytes).collect();
    xxh3_64(&parts.join(&0xff))
}

/// The URL `scheme://address/path?params`, with parameters sorted by name. `__param_` labels replace the first value of
/// their parameter.
fn url(labels: &Labels, job: &ScrapeConfig) -> String {
    let mut params: Vec<(String, Vec<String>)> = job.params.clone();
    for (label, value) in labels {
        let Some(name) = label.strip_prefix(PARAM) else { continue };
        match params.iter_mut().find(|(n, _)| n == name) {
            Some((_, values)) if !values.is_empty() => value.clone_into(&mut values[0]),
            Some((_, values)) => values.push(value.to_owned()),
            None => params.push((name.to_owned(), vec![value.to_owned()])),
        }
    }
    params.sort();
    let path = labels.value(METRICS_PATH);
    let slash = if path.starts_with('/') || path.is_empty() { "" } else { "/" };
    let (scheme, host) = (labels.value(SCHEME).to_ascii_lowercase(), url_authority(labels.value(ADDRESS)));
    let mut out = format!("{scheme}://{host}{slash}");
    escape(&mut out, path, b"/$&+,;=:@-_.~!'()*");
    let mut lead = '?';
    for (name, values) in &params {
        for value in values {
            out.push(lead);
            escape(&mut out, name, b"-_.~");
            out.push('=');
            escape(&mut out, value, b"-_.~");
            lead = '&';
        }
    }
    out
}

fn escape(out: &mut String, text: &str, keep: &[u8]) {
    for b in text.bytes() {
        if b.is_ascii_alphanumeric() || keep.contains(&b) {
            out.push(char::from(b));
        } else if b == b' ' && !keep.contains(&b'/') {
            out.push('+');
        } else {
            let _ = write!(out, "%{b:02X}");
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::TargetSet;

    pub fn job(lines: &str) -> ScrapeConfig {
        let body: String = lines.lines().map(|l| format!("  {l}\n")).collect();
        let text = format!("scrape_configs:\n- job_name: j\n{body}");
        koios_config::parse(&text, "t.yml").unwrap_or_else(|e| panic!("{e}")).scrape_configs.remove(0)
    }

    #[test]
    fn a_target_on_this_machine_gets_its_address() {
        let job = job("");
        let named = |labels: &[(&str, &str)]| {
            let mut target =
                populate_labels(&Labels::from_pairs(labels.to_vec()), &Labels::empty(), &job).unwrap()?;
            target.is_on_this_machine(&job).then(|| target.name_machine([10, 0, 0, 2].into()))?;
            Some(target.labels.without(&["job"]).to_string())
        };
        for host in ["localhost", "LOCALHOST.", "a.localhost", "127.0.0.2", "[::1]", "0.0.0.0"] {
            assert_eq!(named(&[(ADDRESS, &format!("{host}:1"))]).unwrap(), r#"{instance="10.0.0.2:1"}"#);
        }
        let probe = named(&[(ADDRESS, "localhost:9115"), ("instance", "shop")]);
        assert_eq!(probe.unwrap(), r#"{instance="shop", machine_address="10.0.0.2"}"#);
        assert!(named(&[(ADDRESS, "a:1"), (UNIX_SOCKET, "/run/a")]).unwrap().contains("machine_address"));
        assert_eq!(
            [named(&[(ADDRESS, "localhost.example:1")]), named(&[(ADDRESS, "10.0.0.1:1")])],
            [None, None]
        );
    }

    fn at(address: &str) -> Labels {
        Labels::from_pairs([(ADDRESS, address)])
    }

    fn one(job: &ScrapeConfig, address: &str) -> Result<Option<Target>, TargetError> {
        populate_labels(&at(address), &Labels::from_pairs([("team", "x"), ("__meta_a", "1")]), job)
    }

    #[test]
    fn the_password_of_an_address_is_only_in_the_request() {
        let target = one(&job(""), "u:hunter2@h:1").unwrap().unwrap();
        assert_eq!(target.url.reveal(), "http://u:hunter2@h:1/metrics");
        let groups =
            [TargetGroup { targets: vec![at("u:hunter2@h:1"), at("u:hunter2@h/x")], ..Default::default() }];
        for lines in ["", "relabel_configs: [{action: drop, source_labels: [job], regex: j}]"] {
            let set = TargetSet::from_groups(&job(lines), &groups);
            let shown = format!("{set:?} {:?}", Vec::from_iter(set.dropped()));
            assert!(shown.contains("u:<secret>@h") && !shown.contains("hunter2"), "{shown}");
        }
        let text = "scrape_configs: [{job_name: j, static_configs: [{targets: ['u:hunter2@h:1']}]}]";
        assert!(!koios_config::parse(text, "t.yml").unwrap().redacted_yaml().contains("hunter2"));
    }

    #[test]
    fn addresses_and_schemes_are_taken_as_prometheus_takes_them() {
        let by_label = "relabel_configs: [{target_label: __scheme__, replacement: HTTPS}]";
        for (lines, address, url) in [
            ("scheme: HTTPS", "fd00::4:9100", "https://[fd00::4]:9100/metrics"),
            (by_label, "[fe80::4%eth0]:9100", "https://[fe80::4%25eth0]:9100/metrics"),
        ] {
            let target = one(&job(lines), address).unwrap().unwrap();
            assert_eq!((target.url.reveal(), target.labels.value("instance")), (url, address));
        }
    }

    #[test]
    fn defaults() {
        let t = one(&job("scrape_interval: 20s"), "h:1").unwrap().unwrap();
        assert_eq!(t.labels.to_string(), "{instance=\"h:1\", job=\"j\", team=\"x\"}");
        assert_eq!((t.url.reveal(), t.interval_ms, t.timeout_ms), ("http://h:1/metrics", 20_000, 10_000));
        assert_eq!(t.host(), "h:1");
        assert_eq!(
            t.discovered_labels.to_string(),
            "{__address__=\"h:1\", __always_scrape_classic_histograms__=\"false\", \
             __convert_classic_histograms_to_nhcb__=\"false\", \
             __meta_a=\"1\", __metrics_path__=\"/metrics\", __scheme__=\"http\", \
             __scrape_interval__=\"20s\", __scrape_native_histograms__=\"false\", \
             __scrape_timeout__=\"10s\", job=\"j\", team=\"x\"}"
        );
    }

    #[test]
    fn labels_switch_the_histogram_options_of_one_target() {
        let job = job("always_scrape_classic_histograms: true");
        let with = |name: &str, value: &str| {
            let target = populate_labels(&at("h"), &Labels::from_pairs([(name, value)]), &job);
            target.map(|t| t.unwrap().histograms).map(|h| (h.native, h.convert_classic, h.classic))
        };
        assert_eq!(with(NATIVE, ""), Ok((false, false, true)));
        assert_eq!(with(NATIVE, "true"), Ok((true, false, true)));
        assert_eq!(with(CONVERT_CLASSIC, "1"), Ok((false, true, true)));
        assert_eq!(with(KEEP_CLASSIC, "False"), Ok((false, false, false)));
        assert_eq!(with(NATIVE, "yes"), Err(TargetError::BadSwitch(NATIVE, "yes".into())));
    }

    #[test]
    fn urls() {
        for (lines, want) in [
            ("scheme: https\nmetrics_path: /a b", "https://h/a%20b"),
            ("metrics_path: probe", "http://h/probe"),
            (
                "params: {z: [1], 'match[]': ['{a=\"b c\"}', y]}",
                "http://h/metrics?match%5B%5D=%7Ba%3D%22b+c%22%7D&match%5B%5D=y&z=1",
            ),
            (
                "params: {target: [old, second]}\nrelabel_configs: [{source_labels: [team], target_label: __param_target}]",
                "http://h/metrics?target=x&target=second",
            ),
            ("relabel_configs: [{target_label: __param_new, replacement: v}]", "http://h/metrics?new=v"),
        ] {
            assert_eq!(one(&job(lines), "h").unwrap().unwrap().url.reveal(), want, "{lines}");
        }
    }

    #[test]
    fn relabelling_decides_and_mistakes_are_reported() {
        let rule = |label: &str, value: &str| {
            job(&format!("relabel_configs: [{{target_label: {label}, replacement: '{value}'}}]"))
        };
        assert_eq!(
            one(&job("relabel_configs: [{source_labels: [team], regex: x, action: drop}]"), "h"),
            Ok(None)
        );
        for (job, want) in [
            (rule("__address__", ""), "no address"),
            (rule("__address__", "h/p"), "\"h/p\" is not a valid hostname"),
            (rule("__scheme__", "ftp"), "unsupported scheme \"ftp\""),
            (
                rule("__scrape_interval__", "x"),
                "error parsing scrape interval: not a valid duration string: \"x\"",
            ),
            (rule("__scrape_interval__", "0"), "error parsing scrape interval: cannot be 0"),
            (
                rule("__scrape_timeout__", "2m"),
                "scrape timeout cannot be greater than scrape interval (\"2m\" > \"1m\")",
            ),
        ] {
            assert_eq!(one(&job, "h").unwrap_err().to_string(), want);
        }
        let t = one(&rule("__scrape_interval__", "5m"), "h").unwrap().unwrap();
        assert_eq!(t.interval_ms, 300_000);
        assert_eq!(one(&rule("instance", "name"), "h").unwrap().unwrap().labels.value("instance"), "name");
    }

    #[test]
    fn sets_are_deduplicated_and_limited() {
        let groups =
            [TargetGroup { targets: vec![at("a:1"), at("b:1"), at("a:1")], ..TargetGroup::default() }];
        let set = TargetSet::from_groups(&job(""), &groups);
        assert_eq!((set.active.len(), set.limit_error), (2, None));
        let set = TargetSet::from_groups(&job("target_limit: 1"), &groups);
        assert_eq!(set.limit_error.unwrap(), "target_limit exceeded (number of targets: 2, limit: 1)");
        let dropping = job("keep_dropped_targets: 1\nrelabel_configs: [{action: drop}]");
        let set = TargetSet::from_groups(&dropping, &groups);
        assert_eq!((set.active.len(), set.dropped().count(), set.dropped_count), (0, 1, 3));
    }

    #[test]
    fn keys_are_stable() {
        // Fixed values: a change here would move every target to another time and another node.
        let t = one(&job(""), "h:1").unwrap().unwrap();
        let mut bytes = b"j\xffinstance\xffh:1\xffjob\xffj\xffteam\xffx\xff\xff".to_vec();
        bytes.extend_from_slice(b"http://h:1/metrics");
        assert_eq!(t.key, xxh3_64(&bytes));
        assert_ne!(t.key, one(&job(""), "h:2").unwrap().unwrap().key);
        assert_ne!(t.key, one(&job("metrics_path: /x"), "h:1").unwrap().unwrap().key);
    }
}
