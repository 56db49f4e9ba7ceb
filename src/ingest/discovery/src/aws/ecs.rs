//! ECS: one target per task, at the address of its network interface, else at that of its EC2 instance.

use std::collections::BTreeSet;

use koios_config::StaticGroup;
use koios_http_client::api::Cursor;
use koios_http_client::document::{Document, Index};
use serde_json::{Value, json};

use super::{Service, ec2};
use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const TASK_LABELS: &Fields = &[
    ("task_group", "group"),
    ("task_arn", "taskArn"),
    ("task_definition", "taskDefinitionArn"),
    ("availability_zone", "availabilityZone"),
    ("launch_type", "launchType"),
    ("desired_status", "desiredStatus"),
    ("last_status", "lastStatus"),
    ("health_status", "healthStatus"),
    ("platform_family", "platformFamily"),
    ("platform_version", "platformVersion"),
    ("container_instance_arn", "containerInstanceArn"),
];
const SERVICE_LABELS: &Fields =
    &[("service", "serviceName"), ("service_arn", "serviceArn"), ("service_status", "status")];
const INSTANCE_LABELS: &Fields = &[
    ("ec2_instance_type", "instanceType"),
    ("ec2_instance_private_ip", "privateIpAddress"),
    ("ec2_instance_public_ip", "ipAddress"),
];

/// A call that describes objects: its action, the field of their names and of the result, and how many it takes.
type Describe = (&'static str, &'static str, usize);
const CLUSTERS: Describe = ("DescribeClusters", "clusters", 100);
const TASKS: Describe = ("DescribeTasks", "tasks", 100);
const SERVICES: Describe = ("DescribeServices", "services", 10);
const CONTAINER_INSTANCES: Describe = ("DescribeContainerInstances", "containerInstances", 100);

/// What the tasks of one cluster refer to.
struct Related {
    services: Index,
    container_instances: Index,
    instances: Index,
    interfaces: Index,
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let ecs = Service::of(provider, "ecs").await?;
    let mut names: BTreeSet<_> = provider.config.texts("clusters").into_iter().map(str::to_owned).collect();
    if names.is_empty() {
        names = list(&ecs, "ListClusters", "clusterArns", json!({})).await?;
    }
    let mut targets = Vec::new();
    for cluster in describe(&ecs, CLUSTERS, names, &json!({ "include": ["TAGS"] })).await? {
        let found = targets_of(&ecs, &cluster, provider.port()).await;
        targets.extend(last.part("__meta_ecs_cluster_arn", &cluster.text("clusterArn"), found));
    }
    Ok(targets)
}

async fn targets_of(ecs: &Service<'_>, cluster: &Value, port: u64) -> Targets {
    let arn = cluster.text("clusterArn");
    let task_arns = list(ecs, "ListTasks", "taskArns", json!({ "cluster": arn })).await?;
    let tasks = describe(ecs, TASKS, task_arns, &json!({ "cluster": arn, "include": ["TAGS"] })).await?;
    let related = related(ecs, &arn, &tasks).await?;
    let labels = MetaLabels::new("ecs")
        .set("region", ecs.region)
        .fields(cluster, &[("cluster", "clusterName"), ("cluster_arn", "clusterArn")])
        .pairs("tag_cluster_", cluster.items("tags"), "key", "value");
    Ok(tasks.iter().filter_map(|task| target(labels.clone(), task, &related, port)).collect())
}

async fn related(ecs: &Service<'_>, cluster: &str, tasks: &[Value]) -> Result<Related> {
    let scope = json!({ "cluster": cluster, "include": ["TAGS"] });
    let names = tasks.iter().filter_map(service_name).collect();
    let services = describe(ecs, SERVICES, names, &scope).await?;
    let arns = distinct(tasks.iter().map(|task| task.text("containerInstanceArn")));
    let hosts = describe(ecs, CONTAINER_INSTANCES, arns, &json!({ "cluster": cluster })).await?;
    let ec2 = ecs.other("ec2");
    let instances =
        ec2::instances(&ec2, distinct(hosts.iter().map(|host| host.text("ec2InstanceId")))).await?;
    let ids = distinct(tasks.iter().map(|task| interface_detail(task, "networkInterfaceId")));
    Ok(Related {
        services: Index::by("serviceName", services),
        container_instances: Index::by("containerInstanceArn", hosts),
        instances: Index::by("instanceId", instances),
        interfaces: Index::by("networkInterfaceId", ec2::interfaces(&ec2, ids).await?),
    })
}

fn target(labels: MetaLabels, task: &Value, related: &Related, port: u64) -> Option<StaticGroup> {
    let service = related.services.get(&service_name(task).unwrap_or_default());
    let instance_id =
        related.container_instances.get(&task.text("containerInstanceArn")).text("ec2InstanceId");
    let instance = related.instances.get(&instance_id);
    let (mode, address, subnet, public_ip) = if interface(task).is_null() {
        ("bridge", instance.text("privateIpAddress"), instance.text("subnetId"), instance.text("ipAddress"))
    } else {
        let detail = |name| interface_detail(task, name);
        let public_ip = related.interfaces.get(&detail("networkInterfaceId")).text("association.publicIp");
        ("awsvpc", detail("privateIPv4Address"), detail("subnetId"), public_ip)
    };
    if address.is_empty() {
        return None;
    }
    let labels = labels
        .fields(task, TASK_LABELS)
        .fields(service, SERVICE_LABELS)
        .fields(instance, INSTANCE_LABELS)
        .set("ec2_instance_id", instance_id)
        .set("network_mode", mode)
        .set("ip_address", &address)
        .set("subnet_id", subnet)
        .set("public_ip", public_ip)
        .pairs("tag_service_", service.items("tags"), "key", "value")
        .pairs("tag_task_", task.items("tags"), "key", "value")
        .pairs("tag_ec2_", instance.items("tagSet.item"), "key", "value");
    Some(labels.target(&address, port))
}

fn service_name(task: &Value) -> Option<String> {
    task.text("group").strip_prefix("service:").map(str::to_owned)
}

fn interface(task: &Value) -> &Value {
    task.item_with("attachments", "type", "ElasticNetworkInterface")
}

fn interface_detail(task: &Value, name: &str) -> String {
    interface(task).item_with("details", "name", name).text("value")
}

fn distinct(names: impl Iterator<Item = String>) -> BTreeSet<String> {
    names.filter(|name| !name.is_empty()).collect()
}

async fn call(ecs: &Service<'_>, action: &str, body: Value, result: &str) -> Result<Value> {
    let action = format!("AmazonEC2ContainerServiceV20141113.{action}");
    ecs.json_call(&action, &body).await?.object_with(result)
}

async fn list(ecs: &Service<'_>, action: &str, result: &str, mut body: Value) -> Result<BTreeSet<String>> {
    let mut arns = BTreeSet::new();
    let mut cursor = Cursor::default();
    loop {
        let page = call(ecs, action, body.clone(), result).await?;
        arns.extend(page.texts(result, ""));
        if !cursor.advance(page.text("nextToken"))? {
            return Ok(arns);
        }
        body["nextToken"] = cursor.token.clone().into();
    }
}

async fn describe(
    ecs: &Service<'_>,
    (action, field, batch_size): Describe,
    names: BTreeSet<String>,
    scope: &Value,
) -> Result<Vec<Value>> {
    let mut calls = Vec::new();
    for batch in Vec::from_iter(names).chunks(batch_size) {
        let mut body = scope.clone();
        body[field] = batch.into();
        calls.push(call(ecs, action, body, field));
    }
    Ok(ecs.all(calls).await?.iter().flat_map(|answer| answer.items(field)).cloned().collect())
}
