//! The configuration as `/api/v1/status/config` shows it: the text of the file with the defaults of `global`
//! and of each job, with expanded external labels and with masked secrets.
//!
//! Invariant: the output contains neither a value that was read as a secret nor the password of a URL, nor what
//! `sent_values` masks. The layout is that of Prometheus, because Thanos' sidecar reads the external labels from it.

use koios_model::duration::format_duration;

use crate::config_file::Config;
use crate::reader::yaml::{YamlEntry, YamlKind, YamlNode, YamlSpan};
use crate::scrape::ScrapeConfig;
use crate::secrets::secret::{Secret, mask_url};
use crate::secrets::sent_values::mask_entries;
use crate::yaml_writer::{entry, is_word, map_text, scalar};

/// Renders the YAML tree of the file from which `config` was read.
pub(crate) fn render(root: &YamlNode, config: &Config, secrets: &[YamlSpan]) -> String {
    let mut tree = root.entries().to_vec();
    mask(&mut tree, secrets);
    mask_entries(&mut tree, false);
    if !tree.iter().any(|e| e.key == "global") {
        tree.insert(0, entry("global", YamlKind::Map(Vec::new())));
    }
    for e in &mut tree {
        match (e.key.as_str(), &mut e.value.kind) {
            ("global", kind) => global(kind, config),
            ("scrape_configs", YamlKind::Seq(nodes)) => job_defaults(nodes, &config.scrape_configs),
            _ => {}
        }
    }
    map_text(&tree)
}

/// Renders the jobs of an included file as the items of a list.
pub(crate) fn render_jobs(root: &YamlNode, jobs: &[ScrapeConfig], secrets: &[YamlSpan]) -> String {
    let mut tree = root.entries().to_vec();
    mask(&mut tree, secrets);
    mask_entries(&mut tree, false);
    let [YamlEntry { value: YamlNode { kind: YamlKind::Seq(nodes), .. }, .. }] = &mut tree[..] else {
        return String::new();
    };
    job_defaults(nodes, jobs);
    map_text(&tree).split_once('\n').map(|(_, items)| items.to_owned()).unwrap_or_default()
}

/// Adds a result of `render_jobs` to one of `render`. The items of a list at the top are not indented.
pub(crate) fn with_jobs(config: &str, items: &str) -> String {
    if items.is_empty() {
        return config.to_owned();
    }
    let lines = Vec::from_iter(config.split_inclusive('\n'));
    let start = lines.iter().position(|line| line.starts_with("scrape_configs:")).unwrap_or(lines.len());
    let after = lines.get(start + 1..).unwrap_or_default();
    let (own, rest) = after.split_at(after.iter().take_while(|line| line.starts_with(['-', ' '])).count());
    [&lines[..start], &["scrape_configs:\n"], own, &[items], rest].concat().concat()
}

fn job_defaults(nodes: &mut [YamlNode], jobs: &[ScrapeConfig]) {
    for (node, job) in nodes.iter_mut().zip(jobs) {
        if let YamlKind::Map(fields) = &mut node.kind {
            default(fields, "honor_timestamps", job.honor_timestamps.to_string());
            default(fields, "scrape_interval", format_duration(job.scrape_interval_ms));
            default(fields, "scrape_timeout", format_duration(job.scrape_timeout_ms));
            default(fields, "metrics_path", job.metrics_path.clone());
            default(fields, "scheme", job.scheme.as_str().to_owned());
            default(fields, "enable_compression", job.enable_compression.to_string());
            default(fields, "follow_redirects", job.http.follow_redirects.to_string());
            default(fields, "enable_http2", job.http.enable_http2.to_string());
        }
    }
}

fn global(kind: &mut YamlKind, config: &Config) {
    if matches!(kind, YamlKind::Null) {
        *kind = YamlKind::Map(Vec::new());
    }
    let YamlKind::Map(fields) = kind else { return };
    let g = &config.global;
    default(fields, "scrape_interval", format_duration(g.scrape_interval_ms));
    default(fields, "scrape_timeout", format_duration(g.scrape_timeout_ms));
    default(fields, "evaluation_interval", format_duration(g.evaluation_interval_ms));
    if !fields.iter().any(|e| e.key == "scrape_protocols") {
        let words = g.scrape_protocols.iter().map(|p| scalar(p.as_str().to_owned(), true)).collect();
        fields.push(entry("scrape_protocols", YamlKind::Seq(words)));
    }
    fields.retain(|e| e.key != "external_labels");
    if !g.external_labels.is_empty() {
        let labels = g.external_labels.iter();
        let labels =
            labels.map(|(n, v)| entry(n, YamlKind::Scalar { text: v.to_owned(), plain: is_word(v) }));
        fields.push(entry("external_labels", YamlKind::Map(labels.collect())));
    }
}

fn default(fields: &mut Vec<YamlEntry>, key: &str, text: String) {
    match fields.iter_mut().find(|e| e.key == key) {
        None => fields.push(entry(key, YamlKind::Scalar { text, plain: true })),
        Some(e) if e.value.is_null() => e.value = scalar(text, true),
        Some(_) => {}
    }
}

fn mask(entries: &mut [YamlEntry], secrets: &[YamlSpan]) {
    for e in entries {
        if e.key_span.line > 0 && e.value.is_null() && secrets.contains(&e.key_span) {
            Secret::MASK.clone_into(&mut e.key);
        }
        mask_node(&mut e.value, secrets);
    }
}

pub(crate) fn mask_node(node: &mut YamlNode, secrets: &[YamlSpan]) {
    let secret = node.span.line > 0 && secrets.contains(&node.span);
    match &mut node.kind {
        YamlKind::Scalar { text, plain } => {
            if secret || crate::secrets::secret_text::has_secret_key(text) {
                (*text, *plain) = (Secret::MASK.to_owned(), true);
            } else if let Some(masked) = mask_url(text) {
                *text = masked;
            }
        }
        YamlKind::Seq(nodes) => nodes.iter_mut().for_each(|n| mask_node(n, secrets)),
        YamlKind::Map(entries) => mask(entries, secrets),
        YamlKind::Null => {}
    }
}
