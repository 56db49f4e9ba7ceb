//! Why a query failed.

use koios_model::{ErrorCode, HasErrorCode, NoMemory};
use koios_peer_calls::protocol::ExceededLimit;
use koios_promql::{EvalError, ParseError};

use crate::request::missing_range::MissingRange;
use crate::request::pending_requests::PendingRequests;

/// Errors of the query crate.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The expression does not parse; the text is Prometheus'.
    #[error("{0}")]
    Parse(#[from] ParseError),
    /// The evaluation failed.
    #[error(transparent)]
    Eval(#[from] EvalError),
    /// The request is invalid.
    #[error("{0}")]
    BadData(String),
    /// Data may be missing, and a partial response was not asked for.
    #[error("{}", describe(.0))]
    Incomplete(Vec<MissingRange>),
    /// Too many requests are running.
    #[error("{0}")]
    Overloaded(String),
    /// The timeout passed while data was fetched.
    #[error("query timed out in query execution")]
    Timeout,
    /// The timeout passed while these requests were running.
    #[error("query timed out in query execution, while it waited for {0}")]
    TimeoutWaiting(String),
    /// The query would fetch more than its limits allow.
    #[error("{0}")]
    Limit(ExceededLimit),
    /// This node has no memory left for the request.
    #[error(transparent)]
    NoMemory(#[from] NoMemory),
    /// The same for another node, without which the result would be incomplete.
    #[error("{0}: {1}")]
    NoMemoryOnPeer(String, NoMemory),
    /// A bug.
    #[error("{0}")]
    Internal(String),
}

impl QueryError {
    /// The error of a query whose time limit has passed. Waits for peers and for memory end at the same moment as the
    /// query, and which timer fires first must not decide the type of the error.
    pub(crate) fn after_deadline(self) -> Self {
        match self.code() {
            ErrorCode::Unavailable => Self::TimeoutWaiting(format!("data or memory: {self}")),
            _ => self,
        }
    }

    /// The error for a query whose timeout passed while these requests were running.
    pub(crate) fn timeout(pending: &PendingRequests) -> Self {
        match pending.describe() {
            what if what.is_empty() => Self::Timeout,
            what => Self::TimeoutWaiting(what),
        }
    }
}

fn describe(gaps: &[MissingRange]) -> String {
    let list: Vec<String> = gaps.iter().take(5).map(MissingRange::to_warning).collect();
    format!("{}. Try again, or set partial_response=true to get the available data", list.join("; "))
}

impl QueryError {
    /// The memory that was missing, if that is why the query failed.
    pub fn no_memory(&self) -> Option<NoMemory> {
        match self {
            QueryError::NoMemory(e) | QueryError::Eval(EvalError::NoMemory(e)) => Some(*e),
            // The memory of this node does not tell when to try again.
            QueryError::NoMemoryOnPeer(_, e) => Some(NoMemory { needed: 0, ..*e }),
            _ => None,
        }
    }
}

impl HasErrorCode for QueryError {
    fn code(&self) -> ErrorCode {
        match self {
            QueryError::Parse(_) | QueryError::BadData(_) => ErrorCode::BadData,
            QueryError::Eval(e) => e.code(),
            QueryError::Incomplete(_)
            | QueryError::Overloaded(_)
            | QueryError::NoMemory(_)
            | QueryError::NoMemoryOnPeer(..) => ErrorCode::Unavailable,
            QueryError::Timeout | QueryError::TimeoutWaiting(_) => ErrorCode::Timeout,
            QueryError::Limit(_) => ErrorCode::Execution,
            QueryError::Internal(_) => ErrorCode::Internal,
        }
    }
}
