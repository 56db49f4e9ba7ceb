//! `koios debug bundle`: the state of a cluster, and log, metrics and a CPU profile of each node, in one archive.
//!
//! All requests go to one node, which passes them on. What cannot be had is listed in `missing.txt`, because a bundle
//! matters most when nodes are down. The nodes mask secrets as on their pages. A bundle is passed on to others, so the
//! same masks are applied to all its text, and it lacks the labels of service discovery: these can hold anything.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{join, join_all};
use koios_config::{mask_sent_values, mask_urls};
use koios_model::timestamp::rfc3339;
use serde_json::Value;

use crate::ToolResult;
use crate::client::{ClientArgs, ToolClient};
use crate::progress::ProgressLine;
use crate::times::NOW_MS;

/// Time for one response, beyond the length of a profile.
const TIMEOUT: Duration = Duration::from_secs(70);

/// Files of the whole cluster, and their routes.
const CLUSTER_FILES: &[(&str, &str)] = &[
    ("status.txt", "/cluster"),
    ("cluster.json", "/api/v1/cluster"),
    ("overview.json", "/api/v1/cluster/overview"),
    ("events.json", "/api/v1/cluster/events"),
    ("coverage.json", "/api/v1/cluster/coverage"),
    ("compactions.json", "/api/v1/cluster/compactions"),
    ("queries.json", "/api/v1/cluster/queries"),
    ("query-stats.json", "/api/v1/cluster/query_stats"),
    ("targets.json", "/api/v1/targets?state=active"),
    ("rules.json", "/api/v1/rules?exclude_alerts=true"),
    ("alertmanagers.json", "/api/v1/alertmanagers"),
    ("stores.json", "/api/v1/stores"),
    ("blocks.json", "/api/v1/blocks"),
    ("tsdb.json", "/api/v1/status/tsdb"),
];

/// Files of each node, and their routes.
const NODE_FILES: &[(&str, &str)] = &[
    ("log.txt", "/debug/node/logs"),
    ("metrics.txt", "/debug/node/metrics"),
    ("config.yml", "/debug/node/config"),
    ("flags.txt", "/debug/node/flags"),
    ("members.txt", "/debug/node/members"),
    ("threads.pb.gz", "/debug/pprof/threadcreate"),
    (PROFILE_FILE, "/debug/pprof/profile"),
];
const PROFILE_FILE: &str = "cpu.pb.gz";

#[derive(Debug, clap::Subcommand)]
pub enum DebugCommand {
    /// Write an archive for finding a fault.
    ///
    /// It has the state of the cluster, and the recent log, metrics and a CPU profile of each node. It has no
    /// passwords, tokens or keys.
    Bundle {
        /// A node's HTTP address.
        #[arg(long, default_value = "http://127.0.0.1:9090")]
        url: String,
        /// The archive. Default: koios-debug-TIME.tar.gz.
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
        /// Length of the CPU profiles. 0 leaves them out.
        #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(..=300))]
        seconds: u64,
    },
}

/// The name of a file in the archive, and its content or why it is missing.
type Entry = (String, ToolResult<Vec<u8>>);

/// `/api/v1/cluster` without its envelope, and the names of the nodes that have not left.
pub(crate) async fn cluster_state(client: &ToolClient, url: &str) -> ToolResult<(Value, Vec<String>)> {
    let fix = "Give --url the HTTP address of a Koios node";
    let (status, text) = client.request(reqwest::Method::GET, url, "/api/v1/cluster", &[], TIMEOUT).await?;
    let data =
        serde_json::from_str::<Value>(&text).unwrap_or_default().get("data").cloned().unwrap_or_default();
    let nodes = data["nodes"]
        .as_array()
        .ok_or_else(|| format!("/api/v1/cluster: {}. {fix}", crate::client::error_message(status, &text)))?;
    let names = nodes
        .iter()
        .filter(|node| node["state"] != "left")
        .filter_map(|node| node["name"].as_str())
        .map(str::to_owned)
        .collect();
    Ok((data, names))
}

pub(crate) async fn run(
    DebugCommand::Bundle { url, output, seconds }: DebugCommand,
    client: &ClientArgs,
) -> ToolResult<bool> {
    let client = client.open(true)?;
    let (_, nodes) = cluster_state(&client, &url).await?;
    let time = String::from_iter(rfc3339(*NOW_MS).chars().take(19).filter(|c| !"-:".contains(*c)));
    let path = output.unwrap_or_else(|| format!("koios-debug-{time}Z.tar.gz").into());
    let cannot_write =
        |e: std::io::Error| format!("cannot write {}: {e}. Choose another --output", path.display());
    // A wrong path should show before the wait for the profiles.
    let directory = path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
    tempfile::tempfile_in(directory).map_err(cannot_write)?;

    let progress = ProgressLine::new("collecting", None);
    progress.set_message(format!("the CPU profiles take {seconds} s"));
    let of_nodes = join_all(nodes.iter().map(|node| node_files(&client, &url, node, seconds)));
    let (mut entries, of_nodes) = join(cluster_files(&client, &url), of_nodes).await;
    entries.extend(of_nodes.into_iter().flatten());
    drop(progress);

    let (mut files, mut missing) = (Vec::new(), Vec::new());
    for (name, content) in entries {
        match content {
            Ok(bytes) if name.ends_with(".gz") => files.push((name, bytes)),
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes);
                let text = if name.ends_with(".yml") { mask_sent_values(&text).into() } else { text };
                files.push((name, mask_urls(&text).into_bytes()));
            }
            Err(why) => missing.push(format!("{name}: {why}\n")),
        }
    }
    let has_nodes = files.iter().any(|(name, _)| name.starts_with("nodes/"));
    if let Some(first) = missing.first() {
        eprintln!(
            "warning: missing.txt lists what is missing, {} in all. The first is {}",
            missing.len(),
            first.trim_end()
        );
        files.push(("missing.txt".to_owned(), mask_urls(&missing.concat()).into_bytes()));
    }
    write_archive(&path, &files).map_err(cannot_write)?;
    println!("wrote {}", path.display());
    Ok(has_nodes)
}

async fn cluster_files(client: &ToolClient, url: &str) -> Vec<Entry> {
    let fetch = async |(file, route): &(&str, &str)| {
        let content = client.get(url, route, &[], TIMEOUT).await;
        let content =
            if *file == "targets.json" { content.and_then(without_discovered_labels) } else { content };
        (format!("cluster/{file}"), content)
    };
    join_all(CLUSTER_FILES.iter().map(fetch)).await
}

fn without_discovered_labels(body: Vec<u8>) -> ToolResult<Vec<u8>> {
    let mut response: Value = serde_json::from_slice(&body)?;
    let targets = response.pointer_mut("/data/activeTargets").and_then(Value::as_array_mut);
    for target in targets.into_iter().flatten().filter_map(Value::as_object_mut) {
        target.shift_remove("discoveredLabels");
    }
    Ok(serde_json::to_vec(&response)?)
}

async fn node_files(client: &ToolClient, url: &str, node: &str, seconds: u64) -> Vec<Entry> {
    let params = [("node", node.to_owned()), ("seconds", seconds.max(1).to_string())];
    let mut entries = Vec::new();
    for (file, route) in NODE_FILES.iter().filter(|(file, _)| seconds > 0 || *file != PROFILE_FILE) {
        let content = client.get(url, route, &params, TIMEOUT + Duration::from_secs(seconds)).await;
        entries.push((format!("nodes/{}/{file}", directory_name(node)), content));
    }
    entries
}

/// No name from a server may lead out of the archive.
fn directory_name(node: &str) -> String {
    let has_only_dots = node.chars().all(|c| c == '.');
    let is_safe = |c: char| c.is_ascii_alphanumeric() || c == '-' || (c == '.' && !has_only_dots);
    node.chars().take(63).map(|c| if is_safe(c) { c } else { '_' }).collect()
}

/// Writes a tar archive with gzip. Only the owner may read the archive.
fn write_archive(path: &Path, files: &[(String, Vec<u8>)]) -> std::io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(file, flate2::Compression::default()));
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_mode(0o600);
        header.set_size(content.len() as u64);
        header.set_mtime(NOW_MS.unsigned_abs() / 1000);
        archive.append_data(&mut header, format!("koios-debug/{name}"), &content[..])?;
    }
    archive.into_inner()?.finish().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_inside_the_archive() {
        assert_eq!(["a.b-1", "..", "../x", "é"].map(directory_name), ["a.b-1", "__", ".._x", "_"]);
    }
}
