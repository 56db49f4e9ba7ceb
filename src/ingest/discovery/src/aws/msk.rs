//! MSK: one target per endpoint of each broker and controller of the provisioned clusters.

use koios_config::StaticGroup;
use koios_http_client::api::{Cursor, Query, Reply, encode};
use koios_http_client::document::Document;
use reqwest::Method;
use serde_json::Value;

use super::Service;
use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const CLUSTER_LABELS: &Fields = &[
    ("cluster_name", "clusterName"),
    ("cluster_arn", "clusterArn"),
    ("cluster_state", "state"),
    ("cluster_type", "clusterType"),
    ("cluster_version", "currentVersion"),
    ("cluster_kafka_version", "provisioned.currentBrokerSoftwareInfo.kafkaVersion"),
    ("cluster_configuration_arn", "provisioned.currentBrokerSoftwareInfo.configurationArn"),
    ("cluster_configuration_revision", "provisioned.currentBrokerSoftwareInfo.configurationRevision"),
    ("cluster_jmx_exporter_enabled", "provisioned.openMonitoring.prometheus.jmxExporter.enabledInBroker"),
    ("cluster_tag_*", "tags"),
];
const NODE_LABELS: &Fields = &[
    ("node_arn", "nodeARN"),
    ("node_added_time", "addedToClusterTime"),
    ("node_instance_type", "instanceType"),
];
const BROKER_LABELS: &Fields = &[
    ("node_attached_eni", "attachedENIId"),
    ("broker_client_subnet", "clientSubnet"),
    ("broker_client_vpc_ip", "clientVpcIpAddress"),
];
const NODE_EXPORTER: &Fields =
    &[("broker_node_exporter_enabled", "provisioned.openMonitoring.prometheus.nodeExporter.enabledInBroker")];

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let kafka = Service::of(provider, "kafka").await?;
    let arns = provider.config.texts("clusters");
    let mut clusters = Vec::from_iter(arns.iter().map(|arn| ((*arn).to_owned(), None)));
    if arns.is_empty() {
        let query = [("clusterTypeFilter", "PROVISIONED")];
        let listed = list(&kafka, "/api/v2/clusters", &query, "clusterInfoList").await?;
        clusters.extend(listed.into_iter().map(|cluster| (cluster.text("clusterArn"), Some(cluster))));
    }
    let mut calls = Vec::new();
    for (arn, listed) in clusters {
        calls.push((arn.clone(), targets_of(&kafka, arn, listed, provider.port())));
    }
    Ok(last.parts("__meta_msk_cluster_arn", kafka.concurrency(), calls).await)
}

async fn targets_of(kafka: &Service<'_>, arn: String, listed: Option<Value>, port: u64) -> Targets {
    let cluster = &match listed {
        Some(cluster) => cluster,
        None => {
            let reply = get(kafka, &format!("/api/v2/clusters/{}", encode(&arn)), &[]).await?;
            reply.object_with("clusterInfo")?["clusterInfo"].take()
        }
    };
    // A serverless cluster has no nodes to list.
    if !cluster["provisioned"].is_object() {
        return Ok(Vec::new());
    }
    let path = format!("/v1/clusters/{}/nodes", encode(&arn));
    let nodes = list(kafka, &path, &[], "nodeInfoList").await?;
    Ok(nodes.iter().flat_map(|node| node_targets(cluster, node, port)).collect())
}

fn node_targets(cluster: &Value, node: &Value, port: u64) -> Vec<StaticGroup> {
    let mut labels = MetaLabels::new("msk").fields(cluster, CLUSTER_LABELS).fields(node, NODE_LABELS);
    let broker = &node["brokerNodeInfo"];
    let (role, details) = if broker.is_object() {
        // The id is sent as a floating-point number.
        let id = format!("{:.0}", broker["brokerId"].as_f64().unwrap_or_default());
        labels = labels.fields(broker, BROKER_LABELS).fields(cluster, NODE_EXPORTER).set("broker_id", id);
        ("broker", broker)
    } else {
        ("controller", &node["controllerNodeInfo"])
    };
    let labels = labels.set("node_type", role.to_uppercase());
    let endpoints = details.texts("endpoints", "").into_iter().enumerate();
    endpoints
        .map(|(i, host)| labels.clone().set(&format!("{role}_endpoint_index"), i).target(&host, port))
        .collect()
}

async fn get(kafka: &Service<'_>, path: &str, query: &Query<'_>) -> Result<Reply> {
    kafka.send(kafka.api.request(Method::GET, kafka.api.url(path, query)?).await?).await
}

async fn list(kafka: &Service<'_>, path: &str, query: &Query<'_>, field: &str) -> Result<Vec<Value>> {
    let mut items = Vec::new();
    let mut cursor = Cursor::default();
    loop {
        let query = [query, &[("nextToken", cursor.token.as_str())]].concat();
        let page = get(kafka, path, &query).await?.page(field, &[])?;
        items.extend_from_slice(page.items(field));
        if !cursor.advance(page.text("nextToken"))? {
            return Ok(items);
        }
    }
}
