//! Service discovery: static targets, targets from files, from HTTP servers and from `providers`. Other
//! mechanisms are accepted and find no targets. The job keeps their names, so that the node can say so.

use std::collections::BTreeMap;
use std::path::PathBuf;

use koios_model::Labels;

use crate::error::ConfigErrors;
use crate::global::check_label_name;
use crate::http_client::{HttpClientConfig, url};
use crate::name_schemes::NameScheme;
use crate::reader::section_reader::{Ctx, Section};
use crate::reader::yaml;
use crate::reader::yaml::{YamlKind, YamlNode};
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

/// Mechanisms of Prometheus 3.14 that are not supported yet.
const UNSUPPORTED: &[&str] = &["oci_sd_configs"];

/// All sources of targets of one job.
pub(crate) struct DiscoverySources {
    pub(crate) groups: Vec<StaticGroup>,
    pub(crate) files: Vec<FileSd>,
    pub(crate) https: Vec<HttpSd>,
    pub(crate) unsupported: Vec<&'static str>,
}

/// Reads the service discovery fields of the section `s`. `plain` means that there are no relabel rules, so
/// the addresses are final and can be checked.
pub(crate) fn read(s: &mut Section<'_>, scheme: NameScheme, plain: bool) -> DiscoverySources {
    let groups = s.sections("static_configs").into_iter().map(|g| group(g, scheme, plain)).collect();
    let files = s.sections("file_sd_configs").into_iter().map(file_sd).collect();
    let https = s.sections("http_sd_configs").into_iter().filter_map(http_sd).collect();
    let unsupported = UNSUPPORTED.iter().copied().filter(|name| s.skip(name)).collect();
    DiscoverySources { groups, files, https, unsupported }
}

fn http_sd(mut s: Section<'_>) -> Option<HttpSd> {
    if s.raw("url").is_none() {
        s.missing("url", "add `url: http://HOST/PATH`; the server must return a JSON list of target groups");
    }
    let url = url(&mut s, "url");
    let refresh_ms = s.duration("refresh_interval").filter(|v| *v > 0).unwrap_or(60_000);
    let http = HttpClientConfig::read(&mut s);
    s.finish();
    Some(HttpSd { url: url?, refresh_ms, http })
}

fn group(mut s: Section<'_>, scheme: NameScheme, plain: bool) -> StaticGroup {
    let mut targets = Vec::new();
    // As in Prometheus, an empty entry does not cost the other targets.
    for target in s.texts("targets").into_iter().filter(|t| !t.text.is_empty()) {
        if plain && target.text.contains('/') {
            let (scheme, rest) = target.text.split_once("://").unwrap_or(("", &target.text));
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            let mut fix = format!("write `{host}`");
            if !scheme.is_empty() {
                fix.push_str(&format!(", `scheme: {scheme}`"));
            }
            if !path.is_empty() {
                fix.push_str(&format!(", `metrics_path: /{path}`"));
            }
            let cause =
                format!("{:?} is not a host and port: a target has no scheme and no path", target.text);
            s.ctx.error(1209, target.span, cause, fix);
            continue;
        }
        targets.push(target.text);
    }
    let labels = s.pairs("labels");
    for (name, _) in &labels {
        check_label_name(&s, scheme, name);
    }
    s.finish();
    StaticGroup { targets, labels: Labels::from_pairs(labels.into_iter().map(|(n, v)| (n.text, v.text))) }
}

pub(crate) fn file_sd(mut s: Section<'_>) -> FileSd {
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
    let refresh_ms = s.duration("refresh_interval").filter(|v| *v > 0).unwrap_or(300_000);
    s.finish();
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
    let no_env = |_: &str| None;
    let ctx = Ctx::new(file_name, text, &no_env);
    let mut out = Vec::new();
    match yaml::parse(text) {
        Err(fault) => ctx.fault(*fault),
        Ok(YamlNode { kind: YamlKind::Null, .. }) => {}
        Ok(YamlNode { kind: YamlKind::Seq(nodes), .. }) => {
            for (i, node) in nodes.iter().enumerate() {
                let section = Section::open(&ctx, node, format!("group {}", i + 1));
                out.push(group(section, NameScheme::Utf8, false));
            }
        }
        Ok(other) => {
            let cause = format!("a target file must be a list of groups, this is {}", other.describe());
            ctx.error(1102, other.span, cause, "start each group with `- targets: [host:port]`");
        }
    }
    let (errors, _) = ctx.finish();
    if errors.is_empty() { Ok(out) } else { Err(ConfigErrors(errors)) }
}
