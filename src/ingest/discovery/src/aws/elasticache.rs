//! ElastiCache: one target per serverless cache and per node of a cluster, at its endpoint.

use futures::TryFutureExt;
use koios_config::StaticGroup;
use koios_http_client::document::Document;
use serde_json::Value;

use super::Service;
use super::query_api::list;
use crate::last_targets::LastTargets;
use crate::target::MetaLabels;
use crate::{Provider, Result, Targets};

const SERVERLESS: (&str, &str) = ("DescribeServerlessCaches", "ServerlessCaches.member");
const CLUSTERS: (&str, &str) = ("DescribeCacheClusters", "CacheClusters.CacheCluster");
const TAGS: (&str, &str) = ("ListTagsForResource", "TagList.Tag");

/// The names of the limits lack an underscore in Prometheus too.
const SERVERLESS_FIELDS: &str = "ARN name=ServerlessCacheName Status Engine FullEngineVersion MajorEngineVersion
    Description CreateTime KmsKeyId UserGroupId DailySnapshotTime SnapshotRetentionLimit Endpoint.Address Endpoint.Port
    endpoint_reader_address=ReaderEndpoint.Address endpoint_reader_port=ReaderEndpoint.Port
    cache_usage_limit_data_storagemaximum=CacheUsageLimits.DataStorage.Maximum
    cache_usage_limit_data_storageminimum=CacheUsageLimits.DataStorage.Minimum
    cache_usage_limit_data_storageunit=CacheUsageLimits.DataStorage.Unit
    cache_usage_limit_ecpu_per_secondmaximum=CacheUsageLimits.ECPUPerSecond.Maximum
    cache_usage_limit_ecpu_per_secondminimum=CacheUsageLimits.ECPUPerSecond.Minimum";
const CLUSTER_FIELDS: &str = "ARN CacheClusterId CacheClusterStatus AtRestEncryptionEnabled AuthTokenEnabled
    auth_token_last_modified=AuthTokenLastModifiedDate AutoMinorVersionUpgrade CacheClusterCreateTime CacheNodeType
    cache_parameter_group=CacheParameterGroup.CacheParameterGroupName CacheSubnetGroupName ClientDownloadLandingPage
    ConfigurationEndpoint.Address ConfigurationEndpoint.Port Engine EngineVersion IpDiscovery NetworkType
    notification_topic_arn=NotificationConfiguration.TopicArn notification_topic_status=NotificationConfiguration.TopicStatus
    NumCacheNodes PreferredAvailabilityZone PreferredMaintenanceWindow PreferredOutpostArn ReplicationGroupId
    ReplicationGroupLogDeliveryEnabled SnapshotRetentionLimit SnapshotWindow TransitEncryptionEnabled TransitEncryptionMode
    PendingModifiedValues.AuthTokenStatus PendingModifiedValues.CacheNodeType PendingModifiedValues.EngineVersion
    PendingModifiedValues.NumCacheNodes PendingModifiedValues.TransitEncryptionEnabled
    PendingModifiedValues.TransitEncryptionMode";
const LOG_FIELDS: &str = "DestinationType LogFormat LogType Status Message
    log_group=DestinationDetails.CloudWatchLogsDetails.LogGroup
    delivery_stream=DestinationDetails.KinesisFirehoseDetails.DeliveryStream";
const NODE_FIELDS: &str = "id=CacheNodeId status=CacheNodeStatus create_time=CacheNodeCreateTime
    availability_zone=CustomerAvailabilityZone CustomerOutpostArn SourceCacheNodeId ParameterGroupStatus Endpoint.Address
    Endpoint.Port";

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let service = Service::of(provider, "elasticache").await?;
    let arns = provider.config.texts("clusters");
    let mut caches = list(&service, SERVERLESS, &[]).await?;
    let mut clusters = list(&service, CLUSTERS, &[("ShowCacheNodeInfo".into(), "true".into())]).await?;
    caches.retain(|cache| is_chosen(&arns, "serverlesscache", &[cache.text("ServerlessCacheName")]));
    clusters.retain(|cluster| {
        is_chosen(
            &arns,
            "replicationgroup",
            &[cluster.text("ReplicationGroupId"), cluster.text("CacheClusterId")],
        )
    });
    let mut targets = Vec::new();
    for (label, objects, of_object) in [
        ("__meta_elasticache_serverless_cache_arn", caches, serverless_target as fn(&Value, &[Value]) -> _),
        ("__meta_elasticache_cache_cluster_arn", clusters, node_targets),
    ] {
        let mut calls = Vec::new();
        for object in &objects {
            // AWS refuses the tags of a cluster while it takes a snapshot or changes.
            calls.push((
                object.text("ARN"),
                tags(&service, object).map_ok(move |tags| of_object(object, &tags)),
            ));
        }
        targets.extend(last.parts(label, service.concurrency(), calls).await);
    }
    Ok(targets)
}

/// As in Prometheus, ARNs of one kind do not limit the objects of the other kind.
fn is_chosen(arns: &[&str], kind: &str, names: &[String]) -> bool {
    let marker = format!(":{kind}:");
    let chosen: Vec<_> = arns.iter().filter_map(|arn| Some(arn.split_once(&marker)?.1)).collect();
    chosen.is_empty() || names.iter().any(|name| chosen.contains(&name.as_str()))
}

async fn tags(service: &Service<'_>, object: &Value) -> Result<Vec<Value>> {
    list(service, TAGS, &[("ResourceName".into(), object.text("ARN"))]).await
}

fn at_endpoint(labels: MetaLabels, object: &Value) -> Option<StaticGroup> {
    Some(labels.target(&object.first_text(&["Endpoint.Address"])?, object.text("Endpoint.Port")))
}

fn serverless_target(cache: &Value, tags: &[Value]) -> Vec<StaticGroup> {
    let labels = MetaLabels::new("elasticache")
        .set("deployment_option", "serverless")
        .named_fields("serverless_cache_*", cache, SERVERLESS_FIELDS)
        .numbered_fields(
            "serverless_cache_",
            cache.items("SecurityGroupIds.SecurityGroupId"),
            "security_group_id=",
        )
        .numbered_fields("serverless_cache_", cache.items("SubnetIds.SubnetId"), "subnet_id=")
        .pairs("serverless_cache_tag_", tags, "Key", "Value");
    Vec::from_iter(at_endpoint(labels, cache))
}

fn node_targets(cluster: &Value, tags: &[Value]) -> Vec<StaticGroup> {
    let logs = cluster.items("LogDeliveryConfigurations.LogDeliveryConfiguration");
    let groups = cluster.items("SecurityGroups.member");
    let to_remove = cluster.texts("PendingModifiedValues.CacheNodeIdsToRemove.CacheNodeId", "");
    let labels = MetaLabels::new("elasticache")
        .set("deployment_option", "node")
        .named_fields("cache_cluster_*", cluster, CLUSTER_FIELDS)
        .numbered_fields("cache_cluster_log_delivery_configuration_", logs, LOG_FIELDS)
        .numbered_fields("cache_cluster_security_group_membership_", groups, "id=SecurityGroupId Status")
        .set("cache_cluster_pending_modified_values_cache_node_ids_to_remove", to_remove.join(","))
        .pairs("cache_cluster_tag_", tags, "Key", "Value");
    let target =
        |node| at_endpoint(labels.clone().named_fields("cache_cluster_node_*", node, NODE_FIELDS), node);
    cluster.items("CacheNodes.CacheNode").iter().filter_map(target).collect()
}
