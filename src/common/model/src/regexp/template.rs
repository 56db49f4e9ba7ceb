//! Replacement templates with `$1`, `${1}`, `$name`, `${name}`, and `$$` for a dollar, like Go's `Regexp.Expand`.
//!
//! Without braces, a name includes all following letters, digits and underscores, so `$1x` refers to the group
//! `1x`. A group that does not exist or did not match is replaced by nothing. A dollar without a valid name after
//! it stays as it is.

/// A reference to a group in a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupRef<'a> {
    /// The group with this number.
    Number(usize),
    /// The group with this name.
    Text(&'a str),
}

/// Maximum digits of a group number. No pattern has more groups.
const NUMBER_DIGITS_MAX: usize = 8;

/// Replaces the group references in a template.
pub(super) fn expand<'v>(template: &str, group: impl Fn(GroupRef<'_>) -> Option<&'v str>) -> String {
    let mut out = String::with_capacity(template.len());
    let mut rest = template;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some((name, after)) = name(rest) {
            out.push_str(group(name).unwrap_or(""));
            rest = after;
        } else {
            out.push('$');
        }
    }
    out.push_str(rest);
    out
}

/// Parses the name at the start of `text`. Returns it and the rest.
fn name(text: &str) -> Option<(GroupRef<'_>, &str)> {
    let braced = text.strip_prefix('{');
    let body = braced.unwrap_or(text);
    let len = body.find(|c: char| !(c == '_' || c.is_alphanumeric())).unwrap_or(body.len());
    let (name, after) = body.split_at(len);
    let after = if braced.is_some() { after.strip_prefix('}')? } else { after };
    if name.is_empty() {
        return None;
    }
    let number = name.len() <= NUMBER_DIGITS_MAX
        && name.bytes().all(|b| b.is_ascii_digit())
        && (name.len() == 1 || !name.starts_with('0'));
    let number = name.parse().ok().filter(|_| number);
    Some((number.map_or(GroupRef::Text(name), GroupRef::Number), after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_names_as_go_does() {
        let group = |name: GroupRef<'_>| match name {
            GroupRef::Number(0) => Some("all"),
            GroupRef::Number(1) => Some("one"),
            GroupRef::Text("port") => Some("80"),
            _ => None,
        };
        for (template, want) in [
            ("$1", "one"),
            ("${1}x", "onex"),
            ("$1x", ""),
            ("$0-$port", "all-80"),
            ("${port}${none}", "80"),
            ("$$1", "$1"),
            ("a$", "a$"),
            ("$ 1", "$ 1"),
            ("${}", "${}"),
            ("${1", "${1"),
            ("${a-b}", "${a-b}"),
            ("$01", ""),
            ("é$1é", "é"),
        ] {
            assert_eq!(expand(template, group), want, "{template}");
        }
    }
}
