//! The startup message: where to query, write, see the status, and join.

use std::io::IsTerminal;
use std::net::SocketAddr;

/// Contents of the startup message.
pub struct Banner {
    pub version: &'static str,
    pub seconds: f64,
    pub cluster: String,
    pub node: String,
    pub zone: String,
    /// URL of the HTTP server, without a slash at the end.
    pub http: String,
    pub gossip: SocketAddr,
    pub ready_nodes: usize,
    /// Whether remote write is accepted.
    pub receives: bool,
    pub data: String,
    pub config: Option<String>,
    pub warnings: Vec<String>,
}

impl Banner {
    /// Prints plain text on a terminal, and log lines otherwise. The content is the same.
    pub fn print(&self) {
        let config = self.config.as_deref().unwrap_or("none; only the nodes of the cluster are scraped");
        let plural = if self.ready_nodes == 1 { "" } else { "s" };
        let lines = [
            format!(
                "koios {} ready in {:.2} s     cluster {:?}   node {}   zone {}",
                self.version, self.seconds, self.cluster, self.node, self.zone
            ),
            format!("  pages    {}/query", self.http),
            format!("  query    {}/api/v1/query", self.http),
            if self.receives {
                format!("  write    {}/api/v1/write (remote write 1.0 and 2.0), and by scraping", self.http)
            } else {
                "  write    remote write is off (by flag or role); data comes from scraping only".to_owned()
            },
            format!(
                "  cluster  {}/cluster ({} node{plural}; start others with: koios --join {})",
                self.http, self.ready_nodes, self.gossip
            ),
            format!("  data     {}", self.data),
            format!("  config   {config}"),
        ];
        let warnings = self.warnings.iter().map(|w| format!("  warn     {w}"));
        if std::io::stderr().is_terminal() {
            lines.into_iter().chain(warnings).for_each(|l| eprintln!("{l}"));
        } else {
            for line in lines.into_iter().chain(warnings) {
                tracing::info!("{}", line.trim());
            }
        }
    }
}
