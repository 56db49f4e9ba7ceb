//! Writes JSON without an intermediate tree, for large responses.

use koios_model::{Labels, TextSet};

pub use koios_model::format::push_json_string as push_string;

/// Writes a label set as an object with sorted keys.
pub fn push_labels(out: &mut String, labels: &Labels) {
    out.push('{');
    for (i, (n, v)) in labels.iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        push_string(out, n);
        out.push(':');
        push_string(out, v);
    }
    out.push('}');
}

/// Writes a list. `push` writes each item.
pub fn push_list<T>(
    out: &mut String,
    items: impl IntoIterator<Item = T>,
    mut push: impl FnMut(&mut String, T),
) {
    out.push('[');
    for (i, item) in items.into_iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        push(out, item);
    }
    out.push(']');
}

/// A JSON list of the first `count` texts.
pub fn strings(texts: &TextSet, count: usize) -> String {
    // Each has two quotes and a comma.
    let mut out = String::with_capacity(texts.bytes() + 3 * count + 2);
    push_list(&mut out, texts.iter().take(count), push_string);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_gos_encoder_does() {
        let mut out = String::new();
        push_string(&mut out, "a\"\\\n\u{1}<é&");
        assert_eq!(out, "\"a\\\"\\\\\\n\\u0001\\u003cé\\u0026\"");
        assert_eq!(strings(&TextSet::from_iter(["a", "b", "c"]), 2), "[\"a\",\"b\"]");
    }
}
