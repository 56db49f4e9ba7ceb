//! The error of parsing and expanding, with the texts of Go and Prometheus.

use std::fmt;

pub(crate) type Result<T> = std::result::Result<T, TemplateError>;

/// Why a template cannot be parsed or expanded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct TemplateError {
    text: String,
    /// Where the cause begins in `text`.
    cause_at: usize,
    is_limit: bool,
}

impl TemplateError {
    /// Whether a limit was reached. The template would probably reach it for other alerts too.
    pub fn is_limit(&self) -> bool {
        self.is_limit
    }

    /// The text without `error parsing template NAME: `, as Prometheus reports it for rule files.
    pub fn cause(&self) -> &str {
        &self.text[self.cause_at..]
    }

    pub(crate) fn limit(text: String) -> Self {
        Self { is_limit: true, ..text.into() }
    }

    pub(crate) fn within(self, context: impl fmt::Display) -> Self {
        Self { text: format!("{context}: {}", self.text), ..self }
    }

    pub(crate) fn during(self, step: &str, name: &str) -> Self {
        let prefix = format!("error {step} {name}: ");
        Self { cause_at: prefix.len(), text: prefix + &self.text, ..self }
    }
}

impl From<String> for TemplateError {
    fn from(text: String) -> Self {
        Self { text, cause_at: 0, is_limit: false }
    }
}

impl From<&str> for TemplateError {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}
