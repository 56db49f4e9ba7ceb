//! Masks what the pages of a node show but a bundle must not have, because it may be a key. Pure.

use koios_config::Secret;

/// The sections of the configuration whose values are sent as headers or URL parameters.
const SENT_SECTIONS: [&str; 4] = ["endpoint_params:", "headers:", "http_headers:", "params:"];

/// Masks the user and the parameters of each URL in a text, and the parameters of a path that an error page repeats.
/// JSON, YAML and logs keep their syntax.
pub(super) fn mask_urls(text: &str) -> String {
    let (mut masked, mut start) = (String::with_capacity(text.len()), 0);
    for (at, c) in text.char_indices() {
        // JSON may have `\u0026` for `&`. Any other escape is that of a quote or a line break.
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
    let split = word.split_once('?').filter(is_query);
    let mut parts = split.map_or(word, |(path, _)| path).split("://");
    masked.extend(parts.next());
    for part in parts {
        match part.split('/').next().and_then(|authority| authority.rfind('@')) {
            Some(at) => masked.extend(["://", Secret::MASK, &part[at..]]),
            None => masked.extend(["://", part]),
        }
    }
    for (at, pair) in split.iter().flat_map(|(_, query)| query.split('&')).enumerate() {
        masked.push(if at == 0 { '?' } else { '&' });
        // A key may stand without a name, and end with the padding of Base64.
        let name_bytes = pair.trim_end_matches('=').find('=').map_or(0, |at| at + 1);
        masked.extend([&pair[..name_bytes], if pair.is_empty() { "" } else { Secret::MASK }]);
    }
}

/// Masks all that a configuration can send as a header or a URL parameter.
pub(super) fn mask_config(yaml: &str) -> String {
    mask_hidden_labels(&mask_sent_sections(yaml))
}

/// Masks what targets and relabel rules give to labels such as `__param_key`, and `__tmp_key` on the way there.
fn mask_hidden_labels(yaml: &str) -> String {
    let is_hidden = |name: &str| {
        let name = name.trim_matches(['"', '\'']);
        name.starts_with("__param_") || (name.starts_with("__") && !name.ends_with("__"))
    };
    let mut lines = Vec::from_iter(yaml.lines().map(str::to_owned));
    // Of the current rule: its indent, whether it sets such a label, and the line of its replacement.
    let (mut rule_indent, mut sets_hidden, mut replacement) = (0, false, None);
    for (number, line) in yaml.lines().enumerate() {
        let content = line.trim_start_matches([' ', '-']);
        let indent = line.len() - content.len();
        if indent < rule_indent || (indent == rule_indent && line[..indent].contains('-')) {
            (sets_hidden, replacement) = (false, None);
        }
        let Some((key, value)) = content.split_once(": ") else { continue };
        let masked = || format!("{}{key}: {}", &line[..indent], Secret::MASK);
        match key {
            "target_label" => (rule_indent, sets_hidden) = (indent, is_hidden(value)),
            "replacement" if value.trim_matches(['"', '\'']) == "$1" => {}
            "replacement" => (rule_indent, replacement) = (indent, Some((number, masked()))),
            _ if is_hidden(key) => lines[number] = masked(),
            _ => {}
        }
        if let Some((number, masked)) = replacement.take_if(|_| sets_hidden) {
            lines[number] = masked;
        }
    }
    lines.join("\n") + "\n"
}

/// Masks the values in `SENT_SECTIONS`. A node writes its configuration with one value on each line.
fn mask_sent_sections(yaml: &str) -> String {
    let (mut masked, mut section_indent) = (String::new(), None::<usize>);
    for line in yaml.lines() {
        let content = line.trim_start_matches([' ', '-']);
        let indent = line.len() - content.len();
        section_indent = section_indent.filter(|outer| indent > *outer);
        if section_indent.is_none() || content.ends_with(':') {
            masked += line;
        } else {
            let is_item = line[..indent].contains('-');
            let key_bytes = content.find(": ").filter(|_| !is_item).map_or(0, |at| at + 2);
            masked.extend([&line[..indent + key_bytes], Secret::MASK]);
        }
        masked.push('\n');
        section_indent = section_indent.or(SENT_SECTIONS.contains(&content).then_some(indent));
    }
    masked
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
            (r#"{"u":"http://a?k=é\u0026l=2","v":"?a=b"}"#, r#"{"u":"http://a?k=<secret>","v":"?a=b"}"#),
            (r#"msg="at \"http://a?k=1\"""#, r#"msg="at \"http://a?k=<secret>\"""#),
            ("https://TOKEN@a/b@c,http://TOKEN:@d", "https://<secret>@a/b@c,http://<secret>@d"),
            (
                "Cannot POST /write?a=1&amp;b=2 why? a?b",
                "Cannot POST /write?a=<secret>&amp;b=<secret> why? a?b",
            ),
        ] {
            assert_eq!(mask_urls(text), want);
        }
    }

    #[test]
    fn values_of_headers_and_params_are_masked() {
        let yaml =
            "a:\n- headers:\n    X-Key: ONE\n- url: b\n  params:\n    key:\n    - \"TWO: 2\"\n  c: d\n";
        assert_eq!(
            mask_sent_sections(yaml),
            yaml.replace("ONE", "<secret>").replace("\"TWO: 2\"", "<secret>")
        );
    }

    #[test]
    fn values_of_parameter_labels_are_masked() {
        let yaml = "- labels:\n    __param_a: KEY\n    __scheme__: https\n  relabel_configs:\n  \
            - replacement: KEY\n    source_labels:\n    - a\n    target_label: __param_b\n  \
            - replacement: kept\n    target_label: team\n  - target_label: __tmp\n    replacement: KEY\n";
        assert_eq!(mask_config(yaml), yaml.replace("KEY", "<secret>"));
    }
}
