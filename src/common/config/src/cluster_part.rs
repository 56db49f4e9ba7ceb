//! The part of a configuration that belongs to the cluster and not to one node: scrape jobs, rule files,
//! `alerting`, `remote_write`, `remote_read`, `otlp`, `tracing`, `global`, `koios.scrape`, `koios.security`.
//!
//! Renders this part as YAML that has the same meaning on every node: included files are merged, environment
//! variables are expanded, and paths are those of the node that has the file. Name, zone, addresses, storage
//! and bucket of a node are never part of it; `cluster_settings` has what nodes share of these.
//! This module does not open the files that the configuration
//! names. Invariant: neither `Debug` nor `shown` reveals a secret. Only `text` contains secrets.

use std::path::{Path, PathBuf};

use crate::config_file::Config;
use crate::http_client::{HttpClientConfig, SecretSource, TlsConfig};
use crate::reader::yaml::{YamlEntry, YamlKind, YamlNode, YamlSpan};
use crate::scrape::ScrapeConfig;
use crate::secrets::redacted_yaml::mask_node;
use crate::secrets::secret::{Secret, mask_url};
use crate::yaml_writer::{entry, field_text, map_text, scalar, write_map};

/// Fields of `global` and of jobs that concern one node.
const OF_ONE_NODE: [&str; 2] = ["query_log_file", "scrape_failure_log_file"];

/// Positions of secrets and of resolved paths in a file.
pub(crate) struct Marks {
    pub(crate) secrets: Vec<YamlSpan>,
    pub(crate) paths: Vec<(YamlSpan, PathBuf)>,
}

/// A scrape job, or a section such as `alerting`, that other nodes may use.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedJob {
    /// `job_name`.
    pub name: String,
    /// Whether the job contains an inline secret.
    pub has_secret: bool,
    /// YAML as written, with masked secrets. Jobs with equal texts are equal.
    shown: String,
    /// YAML with its secrets and resolved paths.
    text: Secret,
}

/// The cluster's part of a configuration, as YAML that has the same meaning on every node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterPart {
    /// YAML of `global` and `koios.scrape`, with expanded external labels.
    head: String,
    /// The same, as written in the file.
    shown_head: String,
    /// Rule file patterns.
    pub rule_files: Vec<PathBuf>,
    shown_rules: String,
    /// Scrape jobs, including those of `scrape_config_files`.
    pub jobs: Vec<SharedJob>,
    /// The section `alerting`, unless it is empty.
    pub alerting: Option<SharedJob>,
    /// The section `remote_write`, unless it is empty.
    pub remote_write: Option<SharedJob>,
    /// The section `otlp`, unless it is empty. Without it a node would give the same metrics other names.
    pub otlp: Option<SharedJob>,
    /// The section `tracing`.
    pub tracing: Option<SharedJob>,
    /// The section `remote_read`, unless it is empty.
    pub remote_read: Option<SharedJob>,
    /// `koios.security`, indented as a field of `koios`.
    security: Option<SharedJob>,
}

impl ClusterPart {
    /// Extracts the cluster's part from a file that was read into `config`.
    pub(crate) fn of(root: &YamlNode, config: &Config, marks: &Marks) -> Self {
        let mut written = root.get("global").map_or(&[][..], YamlNode::entries).to_vec();
        written.retain(|e| !OF_ONE_NODE.contains(&e.key.as_str()));
        let mut expanded = written.clone();
        if let Some(labels) = expanded.iter_mut().find(|e| e.key == "external_labels") {
            let label =
                |(name, value): (&str, &str)| entry(name, scalar(value.replace('$', "$$"), false).kind);
            labels.value.kind = YamlKind::Map(config.external_labels().iter().map(label).collect());
        }
        let of_koios = |key| root.get("koios")?.get(key);
        let scrape = Vec::from_iter(of_koios("scrape").map(|node| entry("scrape", node.kind.clone())));
        let head = |global: Vec<YamlEntry>| {
            let sections = [("global", global), ("koios", scrape.clone())];
            let kept = sections.into_iter().filter(|(_, fields)| !fields.is_empty());
            map_text(&Vec::from_iter(kept.map(|(name, fields)| entry(name, YamlKind::Map(fields)))))
        };
        let security = |node| SharedJob::of("koios.security", node, marks, |n| field_text("security", n, 2));
        let section = |name: &str| {
            let node = root.get(name).filter(|node| !node.is_empty())?;
            Some(SharedJob::of(name, node, marks, |n| field_text(name, n, 0)))
        };
        Self {
            head: head(expanded),
            shown_head: head(written),
            rule_files: config.rule_files.clone(),
            shown_rules: root.get("rule_files").map(|n| field_text("rule_files", n, 0)).unwrap_or_default(),
            jobs: jobs(root, &config.scrape_configs, marks),
            security: of_koios("security").map(security),
            alerting: section("alerting"),
            remote_write: section("remote_write"),
            otlp: section("otlp"),
            tracing: section("tracing"),
            remote_read: section("remote_read"),
        }
    }

    /// Name and text of each part, as written and without secrets. Two configurations are equal if all their
    /// parts are equal. `alerting`, the remote servers, `otlp` and `tracing` are none of them, so that nodes of versions
    /// that do not share them agree.
    pub fn shown(&self) -> impl Iterator<Item = (String, &str)> {
        let first = [("global".to_owned(), &*self.shown_head), ("rule_files".to_owned(), &*self.shown_rules)];
        let jobs = self.jobs.iter().map(|j| (format!("job {}", j.name), &*j.shown));
        let security = self.security.iter().map(|s| (s.name.clone(), &*s.shown));
        first.into_iter().filter(|(_, text)| !text.is_empty()).chain(security).chain(jobs)
    }

    /// Name and text of the sections that `shown` leaves out.
    pub fn shown_sections(&self) -> impl Iterator<Item = (String, &str)> {
        self.sections().map(|section| (section.name.clone(), &*section.shown))
    }

    /// The name of each part that has secrets, and the lines with them.
    pub fn secret_lines(&self) -> impl Iterator<Item = (String, Vec<&str>)> {
        let jobs = self.jobs.iter().map(|job| (format!("job {}", job.name), job));
        let sections = self.sections().chain(&self.security).map(|section| (section.name.clone(), section));
        jobs.chain(sections).filter(|(_, part)| part.has_secret).map(|(name, part)| {
            let lines = part.shown.lines().zip(part.text.reveal().lines());
            (name, lines.filter(|(shown, _)| shown.contains(Secret::MASK)).map(|(_, line)| line).collect())
        })
    }

    fn sections(&self) -> impl Iterator<Item = &SharedJob> {
        [&self.alerting, &self.remote_write, &self.remote_read, &self.otlp, &self.tracing]
            .into_iter()
            .flatten()
    }

    /// YAML that contains secrets. It has the jobs and sections where `takes` is true, and the rule files
    /// if `with_rules` is set.
    pub fn text(&self, with_rules: bool, takes: &dyn Fn(&SharedJob) -> bool) -> String {
        let mut out = self.head.clone();
        // Never left out: a node without it would serve the cluster's data to everyone. It requires a cluster secret.
        if let Some(security) = &self.security {
            if !out.lines().any(|line| line == "koios:") {
                out.push_str("koios:\n");
            }
            out.push_str(security.text.reveal());
        }
        if with_rules && !self.rule_files.is_empty() {
            let files = self.rule_files.iter().map(|p| scalar(p.to_string_lossy().into_owned(), false));
            write_map(&mut out, &[entry("rule_files", YamlKind::Seq(files.collect()))], 0);
        }
        out.extend(self.sections().filter(|section| takes(section)).map(|section| section.text.reveal()));
        out.push_str("scrape_configs:\n");
        self.jobs.iter().filter(|j| takes(j)).for_each(|j| out.push_str(j.text.reveal()));
        out
    }
}

/// The scrape jobs of one file.
pub(crate) fn jobs(root: &YamlNode, read: &[ScrapeConfig], marks: &Marks) -> Vec<SharedJob> {
    let Some(YamlKind::Seq(nodes)) = root.get("scrape_configs").map(|n| &n.kind) else {
        return Vec::new();
    };
    nodes.iter().zip(read).map(|(node, job)| SharedJob::of(&job.job_name, node, marks, item)).collect()
}

impl SharedJob {
    fn of(name: &str, node: &YamlNode, marks: &Marks, render: impl Fn(&YamlNode) -> String) -> Self {
        let (mut shown, mut text) = (node.clone(), node.clone());
        mask_node(&mut shown, &marks.secrets);
        resolve(&mut text, &marks.paths);
        Self {
            name: name.to_owned(),
            has_secret: has_secret(node, &marks.secrets),
            shown: render(&shown),
            text: Secret::new(render(&text)),
        }
    }
}

/// Renders a job as an entry of a YAML list.
fn item(node: &YamlNode) -> String {
    let mut out = "- ".to_owned();
    let shared = node.entries().iter().filter(|e| !OF_ONE_NODE.contains(&e.key.as_str()));
    write_map(&mut out, &Vec::from_iter(shared.cloned()), 2);
    out
}

pub(crate) fn has_secret(node: &YamlNode, secrets: &[YamlSpan]) -> bool {
    match &node.kind {
        YamlKind::Scalar { text, .. } => secrets.contains(&node.span) || mask_url(text).is_some(),
        YamlKind::Seq(nodes) => nodes.iter().any(|n| has_secret(n, secrets)),
        YamlKind::Map(entries) => entries.iter().any(|e| has_secret(&e.value, secrets)),
        YamlKind::Null => false,
    }
}

/// Replaces paths with their resolved form.
pub(crate) fn resolve(node: &mut YamlNode, paths: &[(YamlSpan, PathBuf)]) {
    match &mut node.kind {
        YamlKind::Scalar { text, plain } => {
            if let Some((_, path)) = paths.iter().find(|(span, _)| *span == node.span) {
                (*text, *plain) = (path.to_string_lossy().into_owned(), false);
            }
        }
        YamlKind::Seq(nodes) => nodes.iter_mut().for_each(|n| resolve(n, paths)),
        YamlKind::Map(entries) => entries.iter_mut().for_each(|e| resolve(&mut e.value, paths)),
        YamlKind::Null => {}
    }
}

impl ScrapeConfig {
    /// Every file that the job names. Each may be a pattern.
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        self.clone().replace_paths(&mut |path| {
            found.push(path.to_owned());
            path.to_owned()
        });
        found
    }

    /// Replaces the path of each file with the result of `new_path`. `origins` keeps the old directory, which
    /// the targets still show as their source.
    pub fn replace_paths(&mut self, new_path: &mut dyn FnMut(&Path) -> PathBuf) {
        for sd in &mut self.file_sd_configs {
            for file in &mut sd.files {
                let copy = new_path(file);
                if let (Some(old), Some(new)) = (file.parent(), copy.parent())
                    && old != new
                {
                    sd.origins.insert(new.to_owned(), old.to_owned());
                }
                *file = copy;
            }
        }
        for file in self.kubernetes_sd_configs.iter_mut().filter_map(|sd| sd.connection.kubeconfig.as_mut()) {
            *file = new_path(file);
        }
        let clients = self.http_sd_configs.iter_mut().map(|sd| &mut sd.http).chain([&mut self.http]);
        let clients = clients.chain(self.kubernetes_sd_configs.iter_mut().map(|sd| &mut sd.connection.http));
        let of_providers = self.providers.iter_mut().flat_map(|provider| provider.secret_sources());
        for path in clients.flat_map(secret_sources).chain(of_providers).filter_map(SecretSource::path_mut) {
            *path = new_path(path);
        }
    }
}

impl HttpClientConfig {
    /// Every file with a certificate, a key or another secret.
    pub fn files(&self) -> Vec<PathBuf> {
        secret_sources(&mut self.clone())
            .into_iter()
            .filter_map(|source| source.path_mut().cloned())
            .collect()
    }
}

pub(crate) fn secret_sources(http: &mut HttpClientConfig) -> Vec<&mut SecretSource> {
    fn of_tls(tls: &mut TlsConfig) -> impl Iterator<Item = &mut SecretSource> {
        [&mut tls.ca, &mut tls.cert, &mut tls.key].into_iter().flatten()
    }
    let basic = http.basic_auth.iter_mut().flat_map(|b| [&mut b.username, &mut b.password]).flatten();
    let header = http.authorization.iter_mut().filter_map(|a| a.credentials.as_mut());
    let oauth = http.oauth2.iter_mut().flat_map(|o| {
        let key = o.jwt.iter_mut().filter_map(|jwt| jwt.key.as_mut());
        o.client_secret.iter_mut().chain(key).chain(of_tls(&mut o.tls))
    });
    let headers = http.headers.iter_mut().flat_map(|h| &mut h.values);
    basic.chain(header).chain(oauth).chain(of_tls(&mut http.tls)).chain(headers).collect()
}
