//! RDS: one target per instance of a database cluster, at the host of its endpoint.

use koios_http_client::document::Document;
use serde_json::Value;

use super::query_api::list;
use super::{Service, filter_parameters};
use crate::last_targets::LastTargets;
use crate::target::MetaLabels;
use crate::{Provider, Targets};

const ARN: &str = "__meta_rds_cluster_arn";
const CLUSTERS: (&str, &str) = ("DescribeDBClusters", "DBClusters.DBCluster");
const INSTANCES: (&str, &str) = ("DescribeDBInstances", "DBInstances.DBInstance");

/// Fields of both clusters and instances.
const COMMON_FIELDS: &str = "ActivityStreamKinesisStreamName ActivityStreamKmsKeyId ActivityStreamMode
    ActivityStreamStatus AllocatedStorage AutoMinorVersionUpgrade AutomaticRestartTime AwsBackupRecoveryPointArn
    BackupRetentionPeriod CharacterSetName CopyTagsToSnapshot DBSystemId DatabaseInsightsMode DeletionProtection Engine
    EngineLifecycleSupport EngineVersion IAMDatabaseAuthenticationEnabled Iops KmsKeyId LatestRestorableTime
    MasterUsername MonitoringInterval MonitoringRoleArn MultiAZ NetworkType PercentProgress PerformanceInsightsEnabled
    PerformanceInsightsKMSKeyId PerformanceInsightsRetentionPeriod PreferredBackupWindow PreferredMaintenanceWindow
    PubliclyAccessible StorageEncrypted StorageEncryptionType StorageThroughput StorageType UpgradeRolloutOrder";
const CLUSTER_FIELDS: &str = "arn=DBClusterArn identifier=DBClusterIdentifier instance_class=DBClusterInstanceClass
    parameter_group=DBClusterParameterGroup subnet_group=DBSubnetGroup resource_id=DbClusterResourceId
    BacktrackConsumedChangeRecords BacktrackWindow Capacity CloneGroupId ClusterCreateTime ClusterScalabilityType
    CrossAccountClone DatabaseName EarliestBacktrackTime EarliestRestorableTime Endpoint EngineMode
    GlobalClusterIdentifier GlobalWriteForwardingRequested GlobalWriteForwardingStatus HostedZoneId HttpEndpointEnabled
    IOOptimizedNextAllowedModificationTime LocalWriteForwardingStatus Port ReaderEndpoint ReplicationSourceIdentifier
    ServerlessV2PlatformVersion Status";
const INSTANCE_FIELDS: &str = "arn=DBInstanceArn identifier=DBInstanceIdentifier class=DBInstanceClass
    status=DBInstanceStatus port=DbInstancePort resource_id=DbiResourceId subnet_group=DBSubnetGroup.DBSubnetGroupName
    ActivityStreamEngineNativeAuditFieldsIncluded ActivityStreamPolicyStatus AutomationMode AvailabilityZone BackupTarget
    CACertificateIdentifier CustomIamInstanceProfile CustomerOwnedIpEnabled DBClusterIdentifier DBName DedicatedLogVolume
    Endpoint.Address Endpoint.HostedZoneId Endpoint.Port EnhancedMonitoringResourceArn InstanceCreateTime
    IsStorageConfigUpgradeAvailable LicenseModel ListenerEndpoint.Address ListenerEndpoint.HostedZoneId
    ListenerEndpoint.Port MaxAllocatedStorage MultiTenant NcharCharacterSetName PromotionTier
    ReadReplicaSourceDBClusterIdentifier ReadReplicaSourceDBInstanceIdentifier ReplicaMode ResumeFullAutomationModeTime
    SecondaryAvailabilityZone StorageVolumeStatus TdeCredentialArn Timezone";

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let rds = Service::of(provider, "rds").await?;
    let chosen = provider.config.texts("clusters");
    let mut clusters = Vec::new();
    if chosen.is_empty() {
        clusters = list(&rds, CLUSTERS, &[]).await?;
    }
    let mut targets = Vec::new();
    for name in chosen {
        match list(&rds, CLUSTERS, &[("DBClusterIdentifier".into(), name.into())]).await {
            Ok(found) => clusters.extend(found),
            Err(error) if name.starts_with("arn:") => targets.extend(last.part(ARN, name, Err(error))),
            Err(error) => targets.extend(last.part("__meta_rds_cluster_identifier", name, Err(error))),
        }
    }
    let mut calls = Vec::new();
    for cluster in &clusters {
        calls.push((cluster.text("DBClusterArn"), targets_of(provider, &rds, cluster)));
    }
    targets.extend(last.parts(ARN, rds.concurrency(), calls).await);
    Ok(targets)
}

async fn targets_of(provider: &Provider, rds: &Service<'_>, cluster: &Value) -> Targets {
    let mut filters = vec![("db-cluster-id".to_owned(), vec![cluster.text("DBClusterArn")])];
    filters.extend_from_slice(provider.config.filters("filters"));
    let parameters = filter_parameters("Filters.Filter", "Values.Value", &filters);
    let instances = list(rds, INSTANCES, &parameters).await?;
    let of_cluster = MetaLabels::new("rds")
        .named_fields("cluster_*", cluster, COMMON_FIELDS)
        .named_fields("cluster_*", cluster, CLUSTER_FIELDS)
        .pairs("cluster_tag_", cluster.items("TagList.Tag"), "Key", "Value");
    let target = |instance: &Value| {
        let name = instance.text("DBInstanceIdentifier");
        let member = cluster.item_with("DBClusterMembers.DBClusterMember", "DBInstanceIdentifier", &name);
        let labels = of_cluster
            .clone()
            .named_fields("instance_*", instance, COMMON_FIELDS)
            .named_fields("instance_*", instance, INSTANCE_FIELDS)
            .named_fields("instance_*", member, "IsClusterWriter")
            .pairs("instance_tag_", instance.items("TagList.Tag"), "Key", "Value");
        Some(labels.target(&instance.first_text(&["Endpoint.Address"])?, provider.port()))
    };
    Ok(instances.iter().filter_map(target).collect())
}
