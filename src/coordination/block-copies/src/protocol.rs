//! What both sides of a copy share: the files of a block, the messages, and the record of how much was received.
//!
//! A copy keeps the id of its block. A node that already has the block, or a block compacted from it, receives nothing.

use std::collections::BTreeMap;
use std::path::Path;

use async_trait::async_trait;
use koios_compact::series_holdings::{Lacking, SeriesBatch};
use koios_ledger::block_text;
use koios_model::BlockId;
use koios_store::block_import::backup_list::is_block_file;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::error::CopyError;

/// Most bytes of a file in one message.
pub const PART_BYTES: usize = 4 << 20;
/// Most files of a block: chunk segments of 512 MiB and four other files.
const FILES_MAX: usize = 4096;

/// Size of each file, by path in the directory of the block.
pub type FileSizes = BTreeMap<String, u64>;

/// Request sent before a block is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOffer {
    /// Id of the block.
    #[serde(with = "block_text")]
    pub block: BlockId,
    /// Total size of its files, bytes.
    pub bytes: u64,
    /// Its end, milliseconds. `None` if it is not known.
    #[serde(default)]
    pub max_time: Option<i64>,
}

/// How much of a block a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// The bucket of the node already has the block.
    pub held: bool,
    /// Bytes received in an earlier attempt, by file.
    pub files: FileSizes,
    /// Why the node accepts no copy; empty if it accepts one.
    pub refused: String,
}

/// Position of a part of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPart {
    /// Id of the block.
    #[serde(with = "block_text")]
    pub block: BlockId,
    /// Path in the directory of the block.
    pub file: String,
    /// Offset of this part in the file, bytes.
    pub offset: u64,
}

/// Sent before the stream of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFile {
    /// Position of the first part of the stream.
    pub start: CopyPart,
    /// Size of the whole file, bytes.
    pub size: u64,
}

/// Sent after all parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyEnd {
    /// Id of the block.
    #[serde(with = "block_text")]
    pub block: BlockId,
    /// All files of the block.
    pub files: FileSizes,
}

/// A time range whose only copies may be those that a node received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAlone {
    /// First timestamp, milliseconds.
    pub from: i64,
    /// Last timestamp, milliseconds.
    pub until: i64,
    /// Other nodes have copies too, but all of them are in the zone of this node.
    pub zone: bool,
}

/// Asks a node which of some samples it lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HoldingsRequest {
    /// The tenant of the series; `None` for the default tenant.
    pub tenant: Option<String>,
    /// Whether all series are `up`.
    pub is_up: bool,
    /// The samples.
    pub batch: SeriesBatch,
}

/// What a node lacks of each series of a request.
pub type Holdings = Vec<Lacking>;

/// A node that may receive copies.
#[async_trait]
pub trait CopyTarget: Send + Sync {
    /// Asks how much of a block the node has.
    ///
    /// # Errors
    /// Why there is no response.
    async fn offer(&self, offer: &CopyOffer) -> Result<CopyState, CopyError>;
    /// Asks which of some samples the node lacks.
    ///
    /// # Errors
    /// Why there is no response.
    async fn holdings(&self, request: &HoldingsRequest) -> Result<Holdings, CopyError>;
    /// Sends the rest of a file as one stream of `parts`.
    ///
    /// # Errors
    /// Why the node did not write all parts.
    async fn stream(&self, file: &CopyFile, parts: mpsc::Receiver<Vec<u8>>) -> Result<(), CopyError>;
    /// Has the node verify the block and put it into its bucket. Returns when queries on the node see the
    /// block.
    ///
    /// # Errors
    /// Why the block was not accepted.
    async fn end(&self, end: &CopyEnd) -> Result<(), CopyError>;
    /// Has the node publish that a time range may have no other copy.
    ///
    /// # Errors
    /// Why the node did not record it.
    async fn alone(&self, alone: &CopyAlone) -> Result<(), CopyError>;
}

/// The files of a block to copy.
///
/// # Errors
/// When the directory cannot be read.
pub fn file_sizes(dir: &Path) -> Result<FileSizes, CopyError> {
    let mut files = FileSizes::new();
    for (below, prefix) in [(dir.to_path_buf(), ""), (dir.join("chunks"), "chunks/")] {
        let failed = |e| CopyError::directory(&below, e);
        for entry in std::fs::read_dir(&below).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
            if is_block_file(&path) {
                files.insert(path, entry.metadata().map_err(failed)?.len());
            }
        }
    }
    if files.len() <= FILES_MAX {
        Ok(files)
    } else {
        Err(CopyError::Refused(format!("{} has more than {FILES_MAX} files", dir.display())))
    }
}
