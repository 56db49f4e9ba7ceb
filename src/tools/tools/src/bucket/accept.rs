//! `koios bucket accept`: tells a node that the configured bucket is right, although it knows another one
//! there.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use koios_node_bucket::known_buckets::{Acceptance, set_acceptance};

use crate::ToolResult;

#[derive(Args, Debug)]
pub struct AcceptArgs {
    /// Data directory of the node.
    #[arg(long = "storage.path", default_value = "./data", value_name = "DIR")]
    storage_path: PathBuf,
    /// Also give up the blocks in buckets that this node used before.
    #[arg(long)]
    forget_former: bool,
}

/// Writes the note for the next start of the node.
///
/// # Errors
/// An error message for the terminal.
pub(crate) fn run(args: &AcceptArgs, out: &mut dyn Write) -> ToolResult {
    let dir = &args.storage_path;
    if !dir.join("cluster").is_dir() {
        return Err(format!("{}: no node has its data here. Check --storage.path", dir.display()).into());
    }
    koios_migration::check_version(dir)?;
    set_acceptance(dir, Some(Acceptance { current: true, forget_former: args.forget_former }))?;
    crate::write_line(out, "accepted. Restart the node: it will use the configured bucket as it is")
}
