//! The flags for pushed samples that have the names of Thanos Receive.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use koios_config::{RelabelRule, parse_relabel_list};

/// Flags for pushed samples.
#[derive(Args, Clone, Debug)]
pub struct ReceiveArgs {
    /// A further address to listen on, which takes only pushed samples.
    #[arg(long = "remote-write.address", value_name = "ADDR", value_parser = super::cli::listen_address)]
    pub write_listen: Option<SocketAddr>,
    /// With 3, a sample is acknowledged only when two nodes have it, also in a cluster of fewer than three. A cluster
    /// always keeps three copies if it can.
    #[arg(long = "receive.replication-factor", default_value_t = 1, value_name = "N", value_parser = factor)]
    pub replication_factor: usize,
    /// File with relabel rules for all series that are pushed to this node.
    #[arg(long = "receive.relabel-config-file", value_name = "FILE")]
    receive_relabel_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "receive.relabel-config", value_name = "YAML", conflicts_with = "receive_relabel_file")]
    receive_relabel: Option<String>,
}

fn factor(text: &str) -> Result<usize, &'static str> {
    let why = "write 1, 2 or 3: Koios keeps at most three copies. See docs/migrate/thanos-command-lines.md";
    text.parse().ok().filter(|factor| (1..=3).contains(factor)).ok_or(why)
}

impl ReceiveArgs {
    /// # Errors
    /// The flag, the cause and the fix.
    pub fn relabel_rules(&self) -> Result<Vec<RelabelRule>, String> {
        let (text, file) = (&self.receive_relabel, &self.receive_relabel_file);
        super::alerting::read_yaml("--receive.relabel-config", text, file, parse_relabel_list)
    }
}
