//! Selects the exposition format and the escaping of names by the header `Accept`.
//!
//! Prometheus documentation: "Scrape protocol content negotiation" and "UTF-8 metric and label name escaping schemes".

use std::borrow::Cow;
use std::fmt::Write as _;

use koios_config::EscapingScheme as Escaping;

/// An exposition format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    OpenMetrics,
    Protobuf,
}

/// A format and its escaping of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpositionOptions {
    pub(super) format: Format,
    escaping: Escaping,
}

impl ExpositionOptions {
    /// `Content-Type` of the response.
    pub fn content_type(self) -> String {
        let media = match self.format {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Format::Protobuf => {
                "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
            }
        };
        format!("{media}; escaping={}", self.escaping.as_str())
    }

    /// A name as the client wants it. As in Prometheus, valid legacy names stay as they are in every scheme.
    pub(super) fn escape(self, name: &str, is_metric: bool) -> Cow<'_, str> {
        let fits = |(i, c): (usize, char)| {
            c == '_' || c.is_ascii_alphabetic() || (i > 0 && c.is_ascii_digit()) || (is_metric && c == ':')
        };
        if self.escaping == Escaping::AllowUtf8 || name.char_indices().all(fits) {
            return name.into();
        }
        let mut out = String::from(if self.escaping == Escaping::Values { "U__" } else { "" });
        for (i, c) in name.char_indices() {
            match (self.escaping, c) {
                (Escaping::Dots | Escaping::Values, '_') => out.push_str("__"),
                _ if fits((i, c)) => out.push(c),
                (Escaping::Dots, '.') => out.push_str("_dot_"),
                (Escaping::Dots, _) => out.push_str("__"),
                (Escaping::Values, _) => {
                    let _ = write!(out, "_{:x}_", u32::from(c));
                }
                _ => out.push('_'),
            }
        }
        out.into()
    }
}

/// Selects the format with the highest quality in `Accept`, and the first one of several equal ones. The
/// default is the Prometheus text format.
pub fn negotiate(accept: &str) -> ExpositionOptions {
    let (mut best, mut any_escaping) = ((0.0, Format::Text, None), None);
    for range in accept.split(',') {
        let media = range.split(';').next().unwrap_or("").trim().to_ascii_lowercase();
        let parameter = |name: &str| {
            let mut all = range.split(';').filter_map(|p| p.split_once('='));
            all.find(|(n, _)| n.trim() == name).map(|(_, value)| value.trim().trim_matches('"'))
        };
        let format = match (media.as_str(), parameter("version").unwrap_or("")) {
            ("application/openmetrics-text", "" | "0.0.1" | "1.0.0") => Format::OpenMetrics,
            ("text/plain", "" | "0.0.4" | "1.0.0") | ("text/*" | "*/*", _) => Format::Text,
            ("application/vnd.google.protobuf", _)
                if parameter("proto") == Some("io.prometheus.client.MetricFamily")
                    && parameter("encoding") == Some("delimited") =>
            {
                Format::Protobuf
            }
            _ => continue,
        };
        let escaping =
            Escaping::CHOICES.iter().find(|(name, _)| parameter("escaping") == Some(name)).map(|(_, e)| *e);
        any_escaping = any_escaping.or(escaping);
        let q = parameter("q").map_or(1.0, |q| q.parse().unwrap_or(0.0));
        if q > best.0 {
            best = (q, format, escaping);
        }
    }
    let (_, format, escaping) = best;
    // Prometheus states its scheme only beside the text formats. Its names must not depend on the format.
    let escaping = escaping.or(any_escaping.filter(|_| format == Format::Protobuf));
    ExpositionOptions { format, escaping: escaping.unwrap_or(Escaping::Underscores) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_as_asked_in_every_format() {
        let protobuf =
            "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited";
        for (scheme, want) in [
            ("underscores", "_a_b_c_"),
            ("dots", "__a_dot_b__c__"),
            ("values", "U___31_a_2e_b__c_fc_"),
            ("allow-utf-8", "1a.b_cü"),
        ] {
            for media in
                ["text/plain", "application/openmetrics-text", protobuf, &format!("{protobuf},text/plain")]
            {
                let options = negotiate(&format!("{media};escaping={scheme}"));
                assert_eq!(options.escape("1a.b_cü", true), want);
                assert_eq!(options.escape("a_b:c", true), "a_b:c");
                assert!(options.content_type().starts_with(media.split(';').next().unwrap()));
                assert!(options.content_type().ends_with(scheme));
            }
        }
    }
}
