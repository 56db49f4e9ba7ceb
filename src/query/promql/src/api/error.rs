//! Errors of an evaluation.

use koios_model::{ErrorCode, HasErrorCode, NoMemory};

/// An evaluation error. `Display` gives the same text as Prometheus.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// The expression cannot be evaluated with these data or parameter values.
    #[error("{0}")]
    Execution(String),
    /// The request itself is invalid.
    #[error("{0}")]
    BadData(String),
    /// The deadline has passed.
    #[error("query timed out in expression evaluation")]
    Timeout,
    /// The query was cancelled.
    #[error("query was canceled in expression evaluation")]
    Canceled,
    /// The query holds more samples than allowed.
    #[error(
        "query processing would load too many samples into memory in query execution; narrow the selectors or the \
         range, or raise --query.max-samples (koios.query.max_samples)"
    )]
    TooManySamples,
    /// The query needs more bytes of memory than allowed.
    #[error(
        "query needs more than {0} bytes of memory; narrow the selectors or the range, or raise the limit"
    )]
    TooManyBytes(u64),
    /// The query reads more series than allowed.
    #[error("query selects more than {0} series; narrow the selectors or raise the limit")]
    TooManySeries(u64),
    /// The process has no memory left for the query.
    #[error(transparent)]
    NoMemory(#[from] NoMemory),
    /// Series could not be read from their source.
    #[error("expanding series: {0}")]
    Source(String),
}

impl EvalError {
    /// The error for series that cannot be read.
    pub fn unreadable(cause: impl std::fmt::Display) -> Self {
        Self::Source(cause.to_string())
    }

    pub(crate) fn exec(text: impl Into<String>) -> Self {
        Self::Execution(text.into())
    }
}

impl HasErrorCode for EvalError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::BadData(_) => ErrorCode::BadData,
            Self::Timeout => ErrorCode::Timeout,
            Self::Canceled => ErrorCode::Canceled,
            Self::NoMemory(_) => ErrorCode::Unavailable,
            Self::Execution(_)
            | Self::TooManySamples
            | Self::TooManyBytes(_)
            | Self::TooManySeries(_)
            | Self::Source(_) => ErrorCode::Execution,
        }
    }
}
