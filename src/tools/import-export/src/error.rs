//! Why a transfer or a comparison ends.

use koios_remote_api::import::ImportError;

/// The result of a step.
pub type Result<T = ()> = std::result::Result<T, TransferError>;

/// What may help after a request has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The same request, later.
    Temporary,
    /// The server has refused this request, perhaps because of a limit. A smaller one may succeed.
    Refused,
    /// The server refuses a time range that begins before its retention.
    Expired,
    /// The server has no such route.
    NoRoute,
    /// Only the user can help.
    Permanent,
}

/// Why a transfer or a comparison ends.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// A file or a flag is invalid.
    #[error("{location}: {why}")]
    Input {
        /// The flag, or the file with its line.
        location: String,
        /// What is wrong, and the fix.
        why: String,
    },
    /// A file cannot be read or written.
    #[error("{what}: {source}")]
    Io {
        /// The file.
        what: String,
        /// The error of the system.
        source: std::io::Error,
    },
    /// A request has failed.
    #[error("{url}: {why}")]
    Server {
        /// The server, without its password.
        url: String,
        /// What went wrong.
        why: String,
        /// What may help.
        fault: Fault,
    },
    /// One block cannot be restored.
    #[error("block {id} is left out: {why}")]
    Block {
        /// Its id in the backup.
        id: koios_model::BlockId,
        /// What is wrong with it, or why the node refuses it.
        why: String,
    },
    /// The place of the backups cannot be read or written.
    #[error(transparent)]
    Bucket(#[from] koios_objstore::ObjstoreError),
    /// A series cannot be stored.
    #[error(transparent)]
    Series(#[from] ImportError),
}

impl TransferError {
    pub(crate) fn input(location: impl ToString, why: impl ToString) -> Self {
        Self::Input { location: location.to_string(), why: why.to_string() }
    }

    /// For `map_err` after an operation on a file.
    pub(crate) fn io(what: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { what: what.to_string(), source }
    }

    pub(crate) fn fault(&self) -> Fault {
        if let Self::Server { fault, .. } = self { *fault } else { Fault::Permanent }
    }

    /// Adds a sentence to the error of a request.
    pub(crate) fn advise(mut self, advice: &str) -> Self {
        if let Self::Server { why, .. } = &mut self {
            *why = format!("{}. {advice}", why.trim_end_matches('.'));
        }
        self
    }
}
