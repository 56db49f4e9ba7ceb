//! The flags that select blocks, which a node and the commands for buckets share.

use std::path::PathBuf;

use clap::Args;
use koios_store::block_selector::{BlockSelector, SelectorError};

/// Flags that select blocks.
#[derive(Args, Clone, Debug, Default)]
pub struct SelectorArgs {
    /// File with relabel rules (keep, drop, hashmod) that select blocks by external labels and __block_id. On a node without an object store they select endpoints.
    #[arg(long = "selector.relabel-config-file", value_name = "FILE")]
    pub selector_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "selector.relabel-config", value_name = "YAML", conflicts_with = "selector_file")]
    pub selector: Option<String>,
    /// Leave out blocks that end before this time: RFC 3339, or relative to now, e.g. -2w. Queries leave out none of Koios.
    #[arg(long = "min-time", value_name = "TIME")]
    pub min_time: Option<String>,
    /// Leave out blocks that begin after this time.
    #[arg(long = "max-time", value_name = "TIME")]
    pub max_time: Option<String>,
}

impl SelectorArgs {
    /// Reads the flags and the file.
    ///
    /// # Errors
    /// The flag, the cause and the fix.
    pub fn read(&self) -> Result<BlockSelector, SelectorError> {
        let (origin, yaml) = match &self.selector_file {
            Some(file) => {
                let origin = format!("--selector.relabel-config-file {}", file.display());
                let yaml =
                    koios_model::read_text(file).map_err(|e| SelectorError::File(origin.clone(), e))?;
                (origin, yaml)
            }
            None => ("--selector.relabel-config".to_owned(), self.selector.clone().unwrap_or_default()),
        };
        BlockSelector::parse(&yaml, &origin, self.min_time.as_deref(), self.max_time.as_deref())
    }
}
