//! Masks what a node sends as a URL parameter or a header, wherever it is shown.
//!
//! Services call their keys `token`, `sig`, `code` or `p`, so every value counts as one unless it is known not to be.
//! This is only for display. Digests, `has_secret` and the keys of targets have these values, because all nodes must compute the same.

use koios_model::Labels;

use crate::reader::yaml::{self, YamlEntry, YamlKind, YamlNode};
use crate::relabel::RelabelRule;
use crate::secrets::secret::{Secret, mask_address};
use crate::yaml_writer::map_text;

/// Parameters that say which target, module, series or database a request is for.
const SHOWN_PARAMETERS: [&str; 9] =
    ["audience", "collect[]", "db", "exclude[]", "format", "match[]", "module", "name[]", "target"];
const SHOWN_HEADERS: [&str; 3] = ["accept", "thanos-tenant", "x-scope-orgid"];
/// Keys of a configuration whose values are sent.
pub(crate) const SENT_KEYS: [&str; 4] = ["endpoint_params", "headers", "http_headers", "params"];
pub(crate) const PARAMETER_LABEL: &str = "__param_";
/// Ends of the keys below which a URL becomes a label or is compared with one. Series have such a URL anyway.
const LABEL_KEY_ENDS: [&str; 4] = ["labels", "relabel_configs", "static_configs", "matchers"];

fn is_shown_parameter(name: &str, value: &str) -> bool {
    // A target may be a URL with a login or a query of its own.
    let has_key = name == "target" && value.contains(['@', '?']);
    SHOWN_PARAMETERS.contains(&name) && !has_key && value != Secret::MASK
}

/// Masks the values in the query of a URL.
pub(crate) fn mask_query(url: &str) -> String {
    let Some((before, query)) = url.split_once('?') else { return url.to_owned() };
    let mask = |pair: &str| match url::form_urlencoded::parse(pair.as_bytes()).next() {
        None => String::new(),
        // Further pairs or URLs may follow these characters. JSON may have `\u0026` for `&`.
        Some((name, value)) if is_shown_parameter(&name, &value) && !pair.contains(['\\', ';', '?', '@']) => {
            pair.to_owned()
        }
        // A key may stand without a name, and end with the padding of Base64.
        Some(_) => {
            let name_bytes = pair.trim_end_matches('=').find('=').map_or(0, |at| at + 1);
            [&pair[..name_bytes], Secret::MASK].concat()
        }
    };
    format!("{before}?{}", Vec::from_iter(query.split('&').map(mask)).join("&"))
}

/// Masks the user and the parameters of each URL in a text, and the parameters of a path that an error page repeats.
/// JSON, YAML and logs keep their syntax.
pub fn mask_urls(text: &str) -> String {
    let (mut masked, mut start) = (String::with_capacity(text.len()), 0);
    for (at, c) in text.char_indices() {
        // Any other escape than that of a character is that of a quote or a line break.
        if c.is_whitespace() || c == '"' || (c == '\\' && !text[at..].starts_with("\\u")) {
            push_word(&mut masked, &text[start..at]);
            masked.push(c);
            start = at + c.len_utf8();
        }
    }
    push_word(&mut masked, &text[start..]);
    masked
}

fn push_word(masked: &mut String, word: &str) {
    let is_query =
        |(path, query): &(&str, &str)| path.contains("://") || (!path.is_empty() && query.contains('='));
    let path = word.split_once('?').filter(is_query).map_or(word, |(path, _)| path);
    let mut parts = path.split("://");
    masked.extend(parts.next());
    for part in parts {
        match part.split('/').next().and_then(|authority| authority.rfind('@')) {
            Some(at) => masked.extend(["://", Secret::MASK, &part[at..]]),
            None => masked.extend(["://", part]),
        }
    }
    masked.push_str(&mask_query(&word[path.len()..]));
}

/// What is shown instead of the value of a target's label. `None` if the value itself is.
pub fn mask_label(name: &str, value: &str) -> Option<String> {
    let is_shown = match name.strip_prefix(PARAMETER_LABEL) {
        Some(parameter) => is_shown_parameter(parameter, value),
        None if name == "__address__" => return mask_address(value),
        // Of discovery by HTTP.
        None if name == "__meta_url" => return value.contains('?').then(|| mask_query(value)),
        // A label such as `__tmp_key` may be on its way to a parameter.
        None => !name.starts_with("__") || name.starts_with("__meta_") || name.ends_with("__"),
    };
    (!is_shown && !value.is_empty()).then(|| Secret::MASK.to_owned())
}

/// The labels of a target for display.
pub fn mask_labels(labels: Labels) -> Labels {
    if labels.iter().all(|(name, value)| mask_label(name, value).is_none()) {
        return labels;
    }
    let shown = |(name, value)| (name, mask_label(name, value).unwrap_or_else(|| value.to_owned()));
    Labels::from_pairs(labels.iter().map(shown))
}

/// A replacement such as `${1}:$2` has no value of its own.
fn mask_replacement(target_label: &str, replacement: &str) -> Option<String> {
    let mut parts = replacement.split('$');
    let first = parts.next();
    let after_references =
        parts.map(|part| part.trim_start_matches(|c: char| c == '{' || c.is_ascii_digit()));
    let has_text = first.into_iter().chain(after_references).any(|text| text.contains(char::is_alphanumeric));
    mask_label(target_label, replacement).filter(|_| has_text)
}

impl RelabelRule {
    /// For a rule of `relabel_configs`: what is shown instead of `replacement`. `None` if that itself is.
    pub fn masked_replacement(&self) -> Option<String> {
        mask_replacement(&self.target_label, &self.replacement)
    }
}

/// Masks the sent values in the YAML of a configuration or of a part of one. Invalid YAML is masked as a whole.
pub fn mask_sent_values(text: &str) -> String {
    let Ok(mut root) = yaml::parse(text, 0) else { return Secret::MASK.to_owned() };
    mask_node(&mut root, "", false);
    map_text(root.entries())
}

/// Masks the sent values in the entries of a mapping. `are_labels`: they are below one of `LABEL_KEY_ENDS`.
pub(crate) fn mask_entries(entries: &mut [YamlEntry], are_labels: bool) {
    for YamlEntry { key, value, .. } in entries {
        let are_labels = are_labels || LABEL_KEY_ENDS.iter().any(|end| key.ends_with(end));
        mask_node(value, key, are_labels);
    }
}

/// `key` is that of the node, or of the list that it is in.
fn mask_node(node: &mut YamlNode, key: &str, are_labels: bool) {
    match &mut node.kind {
        YamlKind::Scalar { text, .. } if !are_labels && text.contains("://") => *text = mask_query(text),
        YamlKind::Scalar { .. } | YamlKind::Null => {}
        YamlKind::Seq(nodes) => nodes.iter_mut().for_each(|node| mask_node(node, key, are_labels)),
        YamlKind::Map(entries) if SENT_KEYS.contains(&key) => {
            // A value that lacks the space after its name is a part of the name.
            entries.retain(|e| !(e.value.is_null() && e.key.contains([':', '=', ' '])));
            for YamlEntry { key: name, value, .. } in entries {
                let is_shown = |value: &str| match key {
                    "headers" | "http_headers" => SHOWN_HEADERS.iter().any(|h| h.eq_ignore_ascii_case(name)),
                    _ => is_shown_parameter(name, value),
                };
                replace(value, &|value| (!is_shown(value)).then(|| Secret::MASK.to_owned()));
            }
        }
        YamlKind::Map(entries) if key == "labels" => {
            for YamlEntry { key: name, value, .. } in entries {
                replace(value, &|value| mask_label(name, value));
            }
        }
        YamlKind::Map(entries) if key == "relabel_configs" => {
            let target = entries.iter().find(|e| e.key == "target_label").map(|e| e.value.kind.clone());
            let Some(YamlKind::Scalar { text: target, .. }) = target else { return };
            for e in entries.iter_mut().filter(|e| e.key == "replacement") {
                replace(&mut e.value, &|value| mask_replacement(&target, value));
            }
        }
        YamlKind::Map(entries) => mask_entries(entries, are_labels),
    }
}

/// Replaces each text below `node` for which `mask` has another. The `files` of a header are only paths.
fn replace(node: &mut YamlNode, mask: &dyn Fn(&str) -> Option<String>) {
    match &mut node.kind {
        YamlKind::Scalar { text, plain } => {
            if let Some(masked) = mask(text) {
                (*text, *plain) = (masked, true);
            }
        }
        YamlKind::Seq(nodes) => nodes.iter_mut().for_each(|node| replace(node, mask)),
        YamlKind::Map(entries) => {
            entries.iter_mut().filter(|e| e.key != "files").for_each(|e| replace(&mut e.value, mask));
        }
        YamlKind::Null => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_of_urls_are_masked() {
        for (text, want) in [
            (
                "http://a/b?key=1&x&p=2 http://c/d=e?",
                "http://a/b?key=<secret>&<secret>&p=<secret> http://c/d=e?",
            ),
            (r#"{"u":"http://a?db=é\u0026l=2","v":"?a=b"}"#, r#"{"u":"http://a?db=<secret>","v":"?a=b"}"#),
            (r#"msg="at \"http://a?k=1\"""#, r#"msg="at \"http://a?k=<secret>\"""#),
            ("https://TOKEN@a/b@c,http://TOKEN:@d", "https://<secret>@a/b@c,http://<secret>@d"),
            (
                "Cannot POST /write?a=1&amp;b=2 why? a?b",
                "Cannot POST /write?a=<secret>&amp;b=<secret> why? a?b",
            ),
            (
                "http://a?match%5B%5D=up&target=b%3A1&target=u%3Ap%40b&target=b%3Fk%3D1",
                "http://a?match%5B%5D=up&target=b%3A1&target=<secret>&target=<secret>",
            ),
        ] {
            assert_eq!(mask_urls(text), want);
        }
    }
}
