//! The subcommands and their arguments. Doc comments are the help texts.

use std::path::PathBuf;

use clap::Subcommand;

use crate::bench::BenchArgs;
use crate::client::ClientArgs;

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check files, metrics and service discovery, or whether a node is ready.
    Check {
        /// The subcommand.
        #[command(subcommand)]
        what: CheckCommand,
    },
    /// Show the state of the cluster.
    Cluster {
        /// The subcommand.
        #[command(subcommand)]
        what: ClusterCommand,
        /// How to connect to the node.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Try a configuration against a running cluster.
    Config {
        /// The subcommand.
        #[command(subcommand)]
        what: ConfigCommand,
        /// How to connect to the node.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Ask a running node for samples, series or labels.
    Query(crate::query::QueryArgs),
    /// Work with the rules of a running cluster.
    Rules {
        /// The subcommand.
        #[command(subcommand)]
        what: crate::rule_backfill::RulesCommand,
        /// How to connect to the node.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Import history of any age into a running cluster.
    ///
    /// It comes from files, or from a running Prometheus, Mimir, Thanos or VictoriaMetrics. The same command goes on
    /// after an interruption. The exit status is 3 if some samples were skipped. The node needs --web.enable-admin-api.
    Import(crate::transfer::ImportArgs),
    /// Write the samples of a running cluster as OpenMetrics text.
    ///
    /// With --output, the same command goes on after an interruption.
    Export(crate::transfer::ExportArgs),
    /// Back up all data of a running cluster to a directory or a bucket.
    ///
    /// Only new blocks are copied, and each is verified. The same command goes on after an interruption. The exit status
    /// is 3 if some data is missing. The node needs --web.enable-admin-api.
    Backup(crate::transfer::BackupArgs),
    /// Bring the samples of a backup into a running cluster.
    ///
    /// It also reads a copy of a bucket, or a snapshot. It sends only what the cluster lacks, and removes nothing, so it can
    /// be repeated. The exit status is 3 if some data is missing. The node needs --web.enable-admin-api.
    Restore(crate::transfer::RestoreArgs),
    /// Ask two servers the same queries and list the differences.
    ///
    /// The exit status is 0 if all answers are equal, 1 if some differ, and 2 if not all could be compared.
    Compare(crate::transfer::CompareArgs),
    /// Create and renew the certificates of nodes.
    Certs(crate::certs::CertsArgs),
    /// Run test files.
    Test {
        /// The subcommand.
        #[command(subcommand)]
        what: TestCommand,
    },
    /// Inspect TSDB blocks in a local directory.
    Tsdb {
        /// The subcommand.
        #[command(subcommand)]
        what: crate::tsdb::TsdbCommand,
    },
    /// Inspect and manage the blocks of a bucket.
    Bucket {
        /// The subcommand.
        #[command(subcommand)]
        what: crate::bucket::BlocksCommand,
    },
    /// Benchmark scraping, ingestion and queries on this machine.
    ///
    /// Compares with Prometheus if it is installed.
    Bench(BenchArgs),
    /// Try Koios: three nodes on this machine, with a month of made-up data.
    ///
    /// The keys 1, 2 and 3 kill and restart a node. Everything is deleted at the end.
    Demo(crate::demo::DemoArgs),
    /// Check a machine or a cluster, and say how to fix what is wrong.
    ///
    /// The checks cover ports, clocks, disks, limits, bucket rights and Alertmanagers. Give the flags of a node to
    /// check this machine before a start, or --url to check all nodes of a running cluster. The exit status is 1 if a
    /// check fails.
    Doctor(crate::doctor::DoctorArgs),
    /// Collect what helps to find a fault.
    Debug {
        /// The subcommand.
        #[command(subcommand)]
        what: crate::debug_bundle::DebugCommand,
        /// How to connect to the node.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Work with PromQL expressions.
    Promql {
        /// The subcommand.
        #[command(subcommand)]
        what: PromqlCommand,
    },
    /// Print the version.
    Version,
    /// Print the script that completes commands and flags in a shell.
    Completion {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Print the manual page, or write all pages to a directory.
    Man {
        /// The directory. It is created.
        directory: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub enum CheckCommand {
    /// Check rule files.
    Rules(crate::rule_files::CheckRulesArgs),
    /// Check files for --web.config.file, with their certificates.
    WebConfig {
        /// Files.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Check metrics in a text format for errors and unusual names.
    ///
    /// The exit status is 1 for an error, and 3 for other findings.
    Metrics(crate::check::metrics::MetricsArgs),
    /// Ask the service discovery of a job once.
    ///
    /// It prints the targets before and after relabelling as JSON.
    ServiceDiscovery(crate::check::discovery::DiscoveryArgs),
    /// Check whether a node is ready.
    ///
    /// The exit status is 0 if it is.
    Ready(crate::check::ProbeArgs),
    /// Check whether the process of a node answers.
    ///
    /// The exit status is 0 if it does.
    Healthy(crate::check::ProbeArgs),
    /// Check configuration files.
    Config {
        /// Do not read the files that they name, such as rules and secrets.
        #[arg(long)]
        syntax_only: bool,
        /// Files.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the health of the cluster, its problems and its nodes.
    Status {
        /// Show it again every 2 s, until interrupted.
        #[arg(long)]
        watch: bool,
        /// Show only this node, with its graphs and actors.
        #[arg(long)]
        node: Option<String>,
        /// Also show who would answer for this time: a duration before now like 1d, RFC 3339, or seconds.
        #[arg(long, value_parser = crate::times::time, allow_hyphen_values = true)]
        time: Option<i64>,
        /// A node's HTTP address.
        #[arg(long, default_value = "http://127.0.0.1:9090")]
        url: String,
    },
    /// Explain which nodes serve a query, or which nodes scrape a target.
    Explain {
        /// A node's HTTP address.
        #[arg(long, default_value = "http://127.0.0.1:9090")]
        url: String,
        /// PromQL.
        #[arg(long, required_unless_present = "target", conflicts_with = "target")]
        query: Option<String>,
        /// URL, instance or hash of a target.
        #[arg(long)]
        target: Option<String>,
        /// First time of the query: a duration before now like 1h, RFC 3339, or seconds.
        #[arg(long, value_parser = crate::times::time, allow_hyphen_values = true)]
        start: Option<i64>,
        /// Last time of the query. Default: now.
        #[arg(long, value_parser = crate::times::time, allow_hyphen_values = true)]
        end: Option<i64>,
    },
    /// Forget a dead node that never comes back, or data that a node has lost.
    ///
    /// The other nodes copy what it shared with them. The running node needs --web.enable-lifecycle.
    Forget {
        /// Name of the node.
        name: String,
        /// The node runs, but has lost data that had no second copy. Queries then answer without it.
        #[arg(long)]
        lost_data: bool,
        /// HTTP address of a running node.
        #[arg(long, default_value = "http://127.0.0.1:9090")]
        url: String,
    },
    /// Check whether a node can be stopped safely.
    ///
    /// The exit status is 0 if no data would be missing and no write would fail. Then no other node gets permission to
    /// stop until this one has left the cluster, or for 3 minutes.
    SafeToStop(crate::safe_to_stop::SafeToStopArgs),
    /// List the metrics that no query or rule has read.
    ///
    /// It shows their cost and the relabel rule that drops them.
    UnusedMetrics(crate::reports::unused_metrics::UnusedMetricsArgs),
    /// Show which team, job or metric costs what.
    ///
    /// For each value of a label it shows series, new series, samples and bytes, with their growth.
    Costs(crate::reports::costs::CostsArgs),
    /// Show what a retention would save.
    ///
    /// It also lists the rules and dashboards that read further back.
    RetentionPreview(crate::reports::retention_preview::RetentionPreviewArgs),
    /// Rename stored series or change their labels. Dry run by default.
    Rewrite(crate::reports::rewrite::ClusterRewriteArgs),
    /// Take back a deletion, a rewrite or a shorter retention.
    ///
    /// That is possible for a day. Put the earlier retention back first. The node needs --web.enable-admin-api.
    Undo(crate::reports::undo::UndoArgs),
    /// Show who has changed data or settings, and who was refused.
    ///
    /// It needs the role admin of an access policy, or else a node with --web.enable-admin-api.
    Audit(crate::reports::audit::AuditArgs),
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show what a configuration file would change. Nothing is changed.
    ///
    /// The exit status is 1 if a reload would refuse the file, and 3 if targets, series, rules, alerts or history would be lost.
    Plan(crate::reports::plan::PlanArgs),
}

#[derive(Debug, Subcommand)]
pub enum PromqlCommand {
    /// Print an expression in the standard layout.
    Format {
        /// PromQL. Default: standard input.
        expr: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum TestCommand {
    /// Run rule unit tests (the files of `promtool test rules`).
    Rules(crate::rule_files::TestRulesArgs),
    /// Run PromQL test scripts (the language of Prometheus' promqltest).
    Promql {
        /// Files.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}
