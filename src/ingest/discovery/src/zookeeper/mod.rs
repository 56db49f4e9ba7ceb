//! Serversets and Nerve: one target per ZooKeeper node below `paths` that holds a member as JSON.

mod session;

use std::io;
use std::path::Path;
use std::time::Duration;

use koios_config::StaticGroup;
use koios_http_client::document::Document;
use koios_model::Labels;
use serde_json::Value;

use crate::last_targets::LastTargets;
use crate::target::MetaLabels;
use crate::{Provider, Targets, Watch};

pub(crate) use session::Session;

const NODES_MAX: usize = 1_000_000;
/// Sum of all paths and values, bytes.
const BYTES_MAX: usize = 256 << 20;

/// Makes a target of the path and the value of a node.
type Format = fn(&str, &Value) -> Option<StaticGroup>;

pub(crate) fn nerve(path: &str, member: &Value) -> Option<StaticGroup> {
    let fields = &[("endpoint_host", "host"), ("endpoint_port", "port|0"), ("endpoint_name", "name")];
    let labels = MetaLabels::new("nerve").set("path", path).fields(member, fields);
    Some(labels.target(&member.first_text(&["host"])?, member.number("port")))
}

pub(crate) fn serverset(path: &str, member: &Value) -> Option<StaticGroup> {
    let main = &member["serviceEndpoint"];
    let mut labels = MetaLabels::new("serverset")
        .set("path", path)
        .set("status", member.text("status"))
        .set("shard", member.number("shard"))
        .fields(main, &[("endpoint_host", "host"), ("endpoint_port", "port|0")]);
    for (name, endpoint) in member.entries("additionalEndpoints") {
        labels = labels
            .set(&format!("endpoint_host_{name}"), endpoint.text("host"))
            .set(&format!("endpoint_port_{name}"), endpoint.number("port"));
    }
    Some(labels.target(&main.first_text(&["host"])?, main.number("port")))
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>, format: Format) -> Targets {
    let mut failures = Vec::new();
    for server in provider.config.texts("servers") {
        match read_trees(provider, last, server, format).await {
            Ok(targets) => return Ok(targets),
            Err(why) => failures.push(format!("ZooKeeper {server}: {why}")),
        }
    }
    Err(failures.join("; ").into())
}

async fn read_trees(
    provider: &Provider,
    last: &LastTargets<'_>,
    server: &str,
    format: Format,
) -> io::Result<Vec<StaticGroup>> {
    let mut session = Session::open(server, Duration::from_millis(provider.config.number("timeout"))).await?;
    let mut paths: Vec<String> =
        provider.config.texts("paths").iter().map(|p| format!("/{}", p.trim_matches('/'))).collect();
    let (mut targets, mut nodes, mut bytes) = (Vec::new(), 0, 0);
    let label = format!("__meta_{}_path", provider.config.mechanism);
    while let Some(path) = paths.pop() {
        let data = match session.data(&path).await {
            Err(why) if why.kind() == io::ErrorKind::PermissionDenied => {
                let is_below = |labels: &Labels| Path::new(labels.value(&label)).starts_with(&path);
                targets.extend(last.part_where(&path, is_below, Err(why.to_string().into())));
                continue;
            }
            data => data?,
        };
        let Some(data) = data else { continue };
        let children = session.children(&path).await?;
        nodes += children.len();
        bytes += data.len() + children.iter().map(|child| path.len() + child.len()).sum::<usize>();
        if nodes > NODES_MAX || bytes > BYTES_MAX {
            let why = format!("more than {NODES_MAX} nodes or {} MiB; narrow `paths`", BYTES_MAX >> 20);
            return Err(io::Error::other(why));
        }
        let member = serde_json::from_slice(&data).ok().and_then(|member| format(&path, &member));
        targets.extend(last.part(&label, &path, Ok(Vec::from_iter(member))));
        paths.extend(children.iter().map(|child| format!("{}/{child}", path.trim_end_matches('/'))));
    }
    *provider.watch.lock() = Some(Watch::ZooKeeper(session));
    Ok(targets)
}
