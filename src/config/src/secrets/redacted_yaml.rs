//! The configuration as `/api/v1/status/config` shows it: the text of the file with the defaults of `global`
//! and of each job, with expanded external labels and with masked secrets.
//!
//! Invariant: the output contains neither a value that was read as a secret nor the password of a URL. The
//! layout is that of Prometheus, because Thanos' sidecar reads the external labels from it.

use koios_model::duration::format_duration;

use crate::config_file::Config;
use crate::reader::yaml::{YamlEntry, YamlKind, YamlNode, YamlSpan};
use crate::secrets::secret::{Secret, mask_url};

/// Renders the YAML tree of the file from which `config` was read.
pub(crate) fn render(root: &YamlNode, config: &Config, secrets: &[YamlSpan]) -> String {
    let mut tree = root.entries().to_vec();
    mask(&mut tree, secrets);
    if !tree.iter().any(|e| e.key == "global") {
        tree.insert(0, entry("global", YamlKind::Map(Vec::new())));
    }
    for e in &mut tree {
        match (e.key.as_str(), &mut e.value.kind) {
            ("global", kind) => global(kind, config),
            ("scrape_configs", YamlKind::Seq(jobs)) => {
                for (node, job) in jobs.iter_mut().zip(&config.scrape_configs) {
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
            _ => {}
        }
    }
    map_text(&tree)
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

pub(crate) fn scalar(text: String, plain: bool) -> YamlNode {
    YamlKind::Scalar { text, plain }.into()
}

pub(crate) fn entry(key: &str, kind: YamlKind) -> YamlEntry {
    YamlEntry { key: key.to_owned(), key_span: YamlSpan::default(), value: kind.into() }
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

/// The YAML of a mapping at the top level.
pub(crate) fn map_text(entries: &[YamlEntry]) -> String {
    let mut out = String::new();
    write_map(&mut out, entries, 0);
    out
}

/// The YAML of one field of a mapping.
pub(crate) fn field_text(key: &str, value: &YamlNode, indent: usize) -> String {
    let mut out = " ".repeat(indent);
    write_map(&mut out, &[entry(key, value.kind.clone())], indent);
    out
}

pub(crate) fn write_map(out: &mut String, entries: &[YamlEntry], indent: usize) {
    for (i, e) in entries.iter().enumerate() {
        if i > 0 || indent == 0 || out.ends_with('\n') {
            out.extend(std::iter::repeat_n(' ', indent));
        }
        write_text(out, &e.key, true);
        out.push(':');
        match &e.value.kind {
            YamlKind::Map(inner) if !inner.is_empty() => {
                out.push('\n');
                write_map(out, inner, indent + 2);
            }
            YamlKind::Seq(items) if !items.is_empty() => {
                out.push('\n');
                write_seq(out, items, indent);
            }
            _ => {
                out.push(' ');
                write_leaf(out, &e.value);
            }
        }
    }
}

fn write_seq(out: &mut String, items: &[YamlNode], indent: usize) {
    for item in items {
        out.extend(std::iter::repeat_n(' ', indent));
        out.push_str("- ");
        match &item.kind {
            YamlKind::Map(inner) if !inner.is_empty() => write_map(out, inner, indent + 2),
            YamlKind::Seq(inner) if !inner.is_empty() => {
                out.push('\n');
                write_seq(out, inner, indent + 2);
            }
            _ => write_leaf(out, item),
        }
    }
}

fn write_leaf(out: &mut String, node: &YamlNode) {
    match &node.kind {
        YamlKind::Scalar { text, plain } => write_text(out, text, *plain),
        YamlKind::Null => out.push_str("null"),
        YamlKind::Seq(_) => out.push_str("[]"),
        YamlKind::Map(_) => out.push_str("{}"),
    }
    out.push('\n');
}

/// Whether YAML reads a text as a string even without quotes.
fn is_word(text: &str) -> bool {
    let word = text.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'/' || b == b'_')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./".contains(&b));
    let special = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];
    word && !special.contains(&text.to_ascii_lowercase().as_str())
}

fn write_text(out: &mut String, text: &str, plain: bool) {
    let number = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._+-".contains(&b)) && !text.is_empty();
    if plain && (is_word(text) || (number && !text.starts_with('-')) || text == Secret::MASK) {
        return out.push_str(text);
    }
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            c if c.is_control() || c == '\u{feff}' => out.push_str(&format!("\\U{:08x}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_others() {
        for (text, want) in
            [("a-b", "a-b"), ("true", "\"true\""), ("1m30s", "\"1m30s\""), ("x: y", "\"x: y\"")]
        {
            let mut out = String::new();
            write_text(&mut out, text, is_word(text));
            assert_eq!(out, want);
        }
    }
}
