//! Service discovery: static targets, targets from files and from HTTP servers. `providers` has the others.

use std::collections::BTreeMap;
use std::path::PathBuf;

use koios_model::Labels;

use crate::error::ConfigErrors;
use crate::global::check_label_name;
use crate::http_client::{HttpClientConfig, url};
use crate::name_schemes::NameScheme;
use crate::reader::section_reader::{Ctx, Section, items};
use crate::secrets::secret::MaskedUrl;

/// A group of targets that share labels.
#[derive(Clone, Debug, PartialEq)]
pub struct StaticGroup {
    /// Addresses, `host:port`.
    pub targets: Vec<String>,
    /// Labels of all targets in the group.
    pub labels: Labels,
}

/// Target groups in JSON or YAML files.
#[derive(Clone, Debug, PartialEq)]
pub struct FileSd {
    /// Paths. The last element may contain wildcards.
    pub files: Vec<PathBuf>,
    /// Time after which the files are read again even without a notice of a change, milliseconds.
    pub refresh_ms: i64,
    /// For copies of another node's files: the directory of the copy, and the original directory. The
    /// original one is used in the names of target groups and in `__meta_filepath`.
    pub origins: BTreeMap<PathBuf, PathBuf>,
}

/// Target groups from an HTTP server, as JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpSd {
    /// URL of the target list.
    pub url: MaskedUrl,
    /// Time between two requests, milliseconds.
    pub refresh_ms: i64,
    /// HTTP client settings.
    pub http: HttpClientConfig,
}

pub(crate) fn http_sd(s: &mut Section<'_>) -> Option<HttpSd> {
    if s.raw("url").is_none() {
        s.missing("url", "add `url: http://HOST/PATH`; the server must return a JSON list of target groups");
    }
    let url = url(s, "url");
    let refresh_ms = s.nonzero_duration("refresh_interval").unwrap_or(60_000);
    let http = HttpClientConfig::read(s);
    Some(HttpSd { url: url?, refresh_ms, http })
}

/// `is_final` says that no relabel rule changes the addresses, so that they can be checked.
pub(crate) fn static_group(s: &mut Section<'_>, scheme: NameScheme, is_final: bool) -> StaticGroup {
    let mut targets = Vec::new();
    // As in Prometheus, an empty entry does not cost the other targets.
    for target in s.texts("targets").into_iter().filter(|t| !t.text.is_empty()) {
        let masked = crate::mask_address(&target.text).inspect(|_| s.ctx.mark_secret(target.span));
        if is_final && target.text.contains('/') {
            let shown = masked.as_deref().unwrap_or(&target.text);
            let (scheme, rest) = shown.split_once("://").unwrap_or(("", shown));
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            let mut fix = format!("write `{host}`");
            if !scheme.is_empty() {
                fix.push_str(&format!(", `scheme: {scheme}`"));
            }
            if !path.is_empty() {
                fix.push_str(&format!(", `metrics_path: /{path}`"));
            }
            let cause = format!("{shown:?} is not a host and port: a target has no scheme and no path");
            s.ctx.error(1209, target.span, cause, fix);
            continue;
        }
        targets.push(target.text);
    }
    let labels = s.pairs("labels");
    for (name, _) in &labels {
        check_label_name(s, scheme, name);
    }
    StaticGroup { targets, labels: Labels::from_pairs(labels.into_iter().map(|(n, v)| (n.text, v.text))) }
}

pub(crate) fn file_sd(s: &mut Section<'_>) -> FileSd {
    let mut files = Vec::new();
    for file in s.texts("files") {
        let lower = file.text.to_ascii_lowercase();
        if ![".json", ".yml", ".yaml"].iter().any(|end| lower.ends_with(end)) {
            let cause =
                format!("{:?} is not a target file: the name must end in .json, .yml or .yaml", file.text);
            s.ctx.error(1312, file.span, cause, "rename the file, or end the pattern with `.json` or `.yml`");
        } else if glob_outside_name(&file.text) {
            let cause = format!("{:?}: `*` is only allowed in the last path element", file.text);
            s.ctx.error(1312, file.span, cause, "list the directories one by one");
        }
        files.push(s.ctx.resolve(&file));
    }
    if files.is_empty() {
        s.missing("files", "list at least one target file, e.g. `files: ['targets/*.json']`");
    }
    let refresh_ms = s.nonzero_duration("refresh_interval").unwrap_or(300_000);
    FileSd { files, refresh_ms, origins: BTreeMap::new() }
}

/// Whether a pattern has a `*` before its last path element, which Prometheus refuses.
pub(crate) fn glob_outside_name(path: &str) -> bool {
    path.rsplit_once('/').is_some_and(|(dir, _)| dir.contains('*'))
}

/// Reads a YAML target file: a list of `targets` with `labels`.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_target_groups(text: &str, file_name: &str) -> Result<Vec<StaticGroup>, ConfigErrors> {
    let ctx = Ctx::new(file_name, text);
    let root = ctx.parse();
    let fix = "start each group with `- targets: [host:port]`";
    let list = items(&ctx, &root, "a target file must be a list of groups", fix);
    let sections = list.iter().zip(1..).map(|(node, i)| Section::open(&ctx, node, format!("group {i}")));
    let groups = sections.map(|group| group.read(|s| static_group(s, NameScheme::Utf8, false))).collect();
    ctx.finish().map(|_| groups)
}
