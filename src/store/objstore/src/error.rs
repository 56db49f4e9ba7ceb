//! Errors of buckets.

use std::sync::Arc;

use koios_model::{ErrorCode, HasErrorCode};

/// Errors of the objstore crate.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ObjstoreError {
    /// The configuration of the bucket is invalid.
    #[error("object store configuration{place}: {cause}. To fix it: {fix}")]
    Config {
        /// ` line L column C`, or empty.
        place: String,
        /// What is wrong.
        cause: String,
        /// How to fix it.
        fix: String,
    },
    /// There is no object with this path.
    #[error("object {0} does not exist")]
    NotFound(String),
    /// A create-if-absent found an existing object.
    #[error("object {0} already exists")]
    Exists(String),
    /// The object exceeds the size limit.
    #[error("object {path} has {bytes} bytes, more than the {bytes_max} it may have")]
    TooLarge {
        /// Object path.
        path: String,
        /// Its size, in bytes.
        bytes: u64,
        /// The limit, in bytes.
        bytes_max: u64,
    },
    /// The store answered with an error.
    #[error("object store, {op} {path}: {detail}")]
    Store {
        /// The operation that failed.
        op: &'static str,
        /// Object path.
        path: String,
        /// Error of the store.
        detail: String,
        /// Whether it has answered that this client may not do that.
        is_denied: bool,
    },
    /// The store stayed silent, although it was asked several times.
    #[error("{store} does not answer: no data for {seconds} s")]
    NoAnswer {
        /// Object path.
        path: String,
        /// Name of the store.
        store: Arc<str>,
        /// Length of the silence.
        seconds: u64,
    },
    /// The store did not send everything before the caller had to go on. It is still being read.
    #[error("{store} has not sent it yet")]
    Late {
        /// Name of the store.
        store: Arc<str>,
    },
    /// The bucket is not open yet.
    #[error("{0}")]
    Closed(String),
    /// There is no bucket where this node has one.
    #[error("there is no bucket at {place}. {hint}")]
    Missing {
        /// Path or URL.
        place: String,
        /// What this node knows about it.
        hint: String,
    },
    /// The directory now contains another bucket.
    #[error("{path} is another bucket ({found}) than the one that this node knows. Is the volume mounted?")]
    Replaced {
        /// Path of the directory.
        path: String,
        /// Identity found there.
        found: String,
    },
    /// The first installation of the bucket has another cluster name.
    #[error(
        "cluster {found:?} uses this bucket with the same external labels (object {path}), but this node belongs to \
         {own:?}. If this is a separate installation, give it its own global.external_labels, or another prefix in \
         --objstore.config-file. Otherwise set --cluster.name={found}, or delete the object if that cluster no longer \
         exists"
    )]
    OtherCluster {
        /// Object path.
        path: String,
        /// Name of the cluster that owns the bucket.
        found: String,
        /// Name of this node's cluster.
        own: String,
    },
    /// A local file operation failed.
    #[error("{op} {path}: {detail}")]
    Local {
        /// The operation that failed.
        op: &'static str,
        /// Path of the file.
        path: String,
        /// Error of the operating system.
        detail: String,
    },
}

impl ObjstoreError {
    pub(crate) fn store(op: &'static str, path: &object_store::path::Path, e: object_store::Error) -> Self {
        if let object_store::Error::Generic { source, .. } = &e
            && let Some(Self::NoAnswer { store, seconds, .. }) = source.downcast_ref()
        {
            return Self::NoAnswer { path: path.to_string(), store: store.clone(), seconds: *seconds };
        }
        match e {
            object_store::Error::NotFound { .. } => ObjstoreError::NotFound(path.to_string()),
            object_store::Error::AlreadyExists { .. } => ObjstoreError::Exists(path.to_string()),
            other => {
                let (detail, is_denied) = (other.to_string(), is_denied(&other));
                ObjstoreError::Store { op, path: path.to_string(), detail, is_denied }
            }
        }
    }

    /// Whether the store works and denies access. That may concern one object alone: by its owner, key or storage class.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Store { is_denied: true, .. })
    }

    pub(crate) fn local(op: &'static str, path: &std::path::Path, e: std::io::Error) -> Self {
        ObjstoreError::Local { op, path: path.display().to_string(), detail: e.to_string() }
    }
}

fn is_denied(error: &object_store::Error) -> bool {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let mut of_system = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    matches!(error, object_store::Error::PermissionDenied { .. })
        || of_system.any(|cause| cause.kind() == std::io::ErrorKind::PermissionDenied)
}

impl HasErrorCode for ObjstoreError {
    fn code(&self) -> ErrorCode {
        match self {
            ObjstoreError::Config { .. } | ObjstoreError::OtherCluster { .. } => ErrorCode::BadData,
            ObjstoreError::NotFound(_) => ErrorCode::NotFound,
            ObjstoreError::Exists(_) | ObjstoreError::TooLarge { .. } => ErrorCode::Execution,
            ObjstoreError::Store { .. }
            | ObjstoreError::NoAnswer { .. }
            | ObjstoreError::Late { .. }
            | ObjstoreError::Closed(_)
            | ObjstoreError::Missing { .. }
            | ObjstoreError::Replaced { .. }
            | ObjstoreError::Local { .. } => ErrorCode::Unavailable,
        }
    }
}
