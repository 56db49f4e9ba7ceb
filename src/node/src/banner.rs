//! The startup message: where to query, write, see the status, and join.

use std::io::IsTerminal;

use koios_model::format::counted;

/// Contents of the startup message.
pub struct Banner {
    pub version: &'static str,
    pub seconds: f64,
    pub cluster: String,
    pub node: String,
    pub zone: String,
    /// URL of the HTTP server, without a slash at the end.
    pub http: String,
    /// How further nodes join.
    pub join: String,
    pub ready_nodes: usize,
    /// Whether remote write is accepted.
    pub receives: bool,
    /// Whether OTLP is accepted.
    pub receives_otlp: bool,
    pub data: String,
    pub config: Option<String>,
    pub warnings: Vec<String>,
}

impl Banner {
    /// Prints a table on a terminal. A log gets the same content as fields of one line, and a line for each warning.
    pub fn print(&self) {
        let Self { version, cluster, node, zone, http, data, .. } = self;
        let config = self.config.as_deref().unwrap_or("none; only the nodes of the cluster are scraped");
        let (nodes, seconds) = (counted(self.ready_nodes, "node"), format!("{:.2}", self.seconds));
        let members = format!("({nodes}; {})", self.join);
        let write = self.receives.then(|| format!("{http}/api/v1/write"));
        let otlp = self.receives_otlp.then(|| format!("{http}/v1/metrics"));
        if !std::io::stderr().is_terminal() {
            tracing::info!(
                version,
                seconds,
                cluster,
                zone,
                url = http,
                query = format_args!("{http}/api/v1/query"),
                status = format_args!("{http}/cluster"),
                write,
                otlp,
                data,
                config,
                "ready {members}"
            );
            return self.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        eprintln!("koios {version} ready in {seconds} s     cluster {cluster:?}   node {node}   zone {zone}");
        eprintln!("  pages    {http}/query\n  query    {http}/api/v1/query");
        match write {
            Some(url) => eprintln!("  write    {url} (remote write 1.0 and 2.0), and by scraping"),
            None => eprintln!("  write    remote write is off (by flag or role)"),
        }
        otlp.iter().for_each(|url| eprintln!("  otlp     {url}, and on the gRPC port"));
        eprintln!("  cluster  {http}/cluster {members}\n  data     {data}\n  config   {config}");
        self.warnings.iter().for_each(|warning| eprintln!("  warn     {warning}"));
    }
}
