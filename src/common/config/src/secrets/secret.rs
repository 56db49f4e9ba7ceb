//! Types for texts that must never be shown.
//!
//! All passwords, tokens and keys have the type `Secret`. Invariant: neither `Debug` nor `Display` shows the
//! text. Only `reveal` returns it, which is easy to search for.

use std::fmt;

use crate::secrets::sent_values::mask_query;

/// A password, token or key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Placeholder that is printed instead of a secret, as in Prometheus.
    pub const MASK: &'static str = "<secret>";

    /// Creates a secret from a text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself. Use it only where the secret is sent or checked.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::MASK)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::MASK)
    }
}

/// A URL that is printed without its password and without the values of its query.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct MaskedUrl(String);

impl MaskedUrl {
    /// Creates a masked URL from a text.
    pub fn new(url: impl Into<String>) -> Self {
        Self(url.into())
    }

    /// The complete URL with its password, for connecting.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The URL with its query and without its password: for what is told apart by its URL, and for labels
    /// that relabelling reads. It is not for display.
    pub fn with_query(&self) -> String {
        mask_url(&self.0).unwrap_or_else(|| self.0.clone())
    }

    /// Whether the URL is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for MaskedUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&mask_query(&self.with_query()))
    }
}

impl fmt::Debug for MaskedUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Where the password is in `scheme://user:password@host`, also one with a `/`, `?` or `#` that is not escaped.
pub(crate) fn url_password(text: &str) -> Option<std::ops::Range<usize>> {
    let start = text.find("://")? + 3;
    let rest = &text[start..];
    let authority = rest.split(['/', '?', '#']).next().unwrap_or(rest);
    let has_port = |(host, port): (&str, &str)| host.starts_with('[') || port.parse::<u16>().is_ok();
    let is_cut = authority.split_once(':').is_some_and(|parts| !has_port(parts));
    let end = authority.rfind('@').or_else(|| rest.rfind('@').filter(|_| is_cut))?;
    Some(start + rest[..end].find(':')? + 1..start + end)
}

/// Masks the password of a URL. `None` if it has none.
pub(crate) fn mask_url(text: &str) -> Option<String> {
    let password = url_password(text)?;
    Some([&text[..password.start], Secret::MASK, &text[password.end..]].concat())
}

/// Masks the password of a target's address, `user:password@host` or a URL. `None` if it has none.
pub fn mask_address(address: &str) -> Option<String> {
    if !address.contains('@') {
        return None;
    }
    if address.contains("://") {
        return mask_url(address);
    }
    mask_url(&format!("://{address}")).map(|masked| masked["://".len()..].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_never_printed() {
        let s = Secret::new("hunter2");
        assert_eq!(format!("{s} {s:?}"), "<secret> <secret>");
        assert_eq!(s.reveal(), "hunter2");
    }

    #[test]
    fn values_in_the_query_are_masked() {
        for (url, want) in [
            ("http://h/w?token=a&db=b&p=c=", "http://h/w?token=<secret>&db=b&p=<secret>"),
            ("http://h/w?abc&abc=&abc==", "http://h/w?<secret>&<secret>&<secret>"),
            ("http://u:p?q@h/w?k=1", "http://u:<secret>@h/w?k=<secret>"),
            ("http://h/w?", "http://h/w?"),
        ] {
            assert_eq!(MaskedUrl::new(url).to_string(), want);
            assert_eq!(mask_query(want), want);
        }
        assert_eq!(MaskedUrl::new("http://u:p@h/?k=1").with_query(), "http://u:<secret>@h/?k=1");
    }

    #[test]
    fn url_passwords_are_masked() {
        assert_eq!(mask_url("http://u:p@h/x@y").unwrap(), "http://u:<secret>@h/x@y");
        assert_eq!(mask_url("http://h/p:q@r"), None);
        assert_eq!(mask_url("http://u:p/q#r@h").unwrap(), "http://u:<secret>@h");
        assert_eq!(mask_url("plain"), None);
        assert_eq!(mask_address("u:p@h:1").unwrap(), "u:<secret>@h:1");
        assert_eq!(mask_address("https://u:p@h").unwrap(), "https://u:<secret>@h");
        assert_eq!([mask_address("h:1"), mask_address("u@h:1")], [None, None]);
        let url = MaskedUrl::new("http://u:p@h");
        assert_eq!(
            format!("{url} {url:?} {}", url.reveal()),
            "http://u:<secret>@h http://u:<secret>@h http://u:p@h"
        );
    }
}
