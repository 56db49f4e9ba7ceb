//! The configuration of a bucket from `--objstore.config-file` or `--objstore.config`, for nodes and subcommands.

use std::path::{Path, PathBuf};

use super::BucketConfig;
use crate::error::ObjstoreError;

/// The flags give no valid configuration.
#[derive(Debug, thiserror::Error)]
pub enum BucketFlagError {
    /// The file cannot be read.
    #[error("--objstore.config-file {}: {source}. Check the path", file.display())]
    File {
        /// The value of the flag.
        file: PathBuf,
        /// Why it gives no text.
        source: koios_model::TextError,
    },
    /// The YAML is invalid.
    #[error("{origin}: {source}")]
    Invalid {
        /// The file, or the flag with the text.
        origin: String,
        /// The location, the cause and the fix.
        source: ObjstoreError,
    },
}

/// Parses the text or the file with the variables of this process. Default: the directory `bucket` below `storage`.
///
/// # Errors
/// The file cannot be read, or the YAML is invalid.
pub fn read_bucket(
    file: Option<&Path>,
    inline: Option<&str>,
    storage: &Path,
) -> Result<BucketConfig, BucketFlagError> {
    let Some((text, base)) = bucket_yaml(file, inline)? else {
        return Ok(BucketConfig::directory(storage.join("bucket")));
    };
    let origin =
        file.filter(|_| inline.is_none()).map_or("--objstore.config".into(), |f| f.display().to_string());
    BucketConfig::parse(&text, &base, &|name| std::env::var(name).ok())
        .map_err(|source| BucketFlagError::Invalid { origin, source })
}

/// The configuration as text, and the directory from which its relative paths start. `None` without both flags.
///
/// # Errors
/// The file cannot be read.
pub fn bucket_yaml(
    file: Option<&Path>,
    inline: Option<&str>,
) -> Result<Option<(String, PathBuf)>, BucketFlagError> {
    if let Some(text) = inline {
        return Ok(Some((text.to_owned(), PathBuf::from("."))));
    }
    let Some(file) = file else { return Ok(None) };
    let text = koios_model::read_text(file)
        .map_err(|source| BucketFlagError::File { file: file.to_owned(), source })?;
    Ok(Some((text, file.parent().unwrap_or(Path::new(".")).to_path_buf())))
}
