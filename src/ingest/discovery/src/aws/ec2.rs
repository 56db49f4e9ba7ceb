//! EC2: one target per instance, at its private IPv4 address, else at its first IPv6 address.

use std::collections::{BTreeSet, HashMap};

use koios_config::StaticGroup;
use koios_http_client::api::{Cursor, Reply};
use koios_http_client::document::Document;
use serde_json::Value;

use super::{Service, filter_parameters};
use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

/// More than any instance type has.
const INTERFACES_MAX: usize = 1024;
/// The limit of the API.
const FILTER_VALUES_MAX: usize = 200;

const LABELS: &Fields = &[
    ("ami", "imageId"),
    ("architecture", "architecture"),
    ("availability_zone", "placement.availabilityZone"),
    ("instance_id", "instanceId"),
    ("instance_lifecycle", "instanceLifecycle"),
    ("instance_state", "instanceState.name"),
    ("instance_type", "instanceType"),
    ("platform", "platform"),
    ("private_dns_name", "privateDnsName"),
    ("private_ip", "privateIpAddress"),
];

async fn call(
    service: &Service<'_>,
    action: &str,
    parameters: &[(String, String)],
    page: &str,
) -> Result<Reply> {
    service.form_call(&[("Action", action), ("Version", "2016-11-15"), ("NextToken", page)], parameters).await
}

/// The instances with these ids.
pub(super) async fn instances(ec2: &Service<'_>, ids: BTreeSet<String>) -> Result<Vec<Value>> {
    let reservations = by_ids(ec2, ("DescribeInstances", "instance-id", "reservationSet.item"), ids).await?;
    Ok(reservations.iter().flat_map(|reservation| reservation.items("instancesSet.item")).cloned().collect())
}

/// The network interfaces with these ids.
pub(super) async fn interfaces(ec2: &Service<'_>, ids: BTreeSet<String>) -> Result<Vec<Value>> {
    by_ids(ec2, ("DescribeNetworkInterfaces", "network-interface-id", "networkInterfaceSet.item"), ids).await
}

/// With a filter, an object that has just been deleted is no error. A request without `MaxResults` has one page.
async fn by_ids(
    ec2: &Service<'_>,
    (action, filter, items): (&str, &str, &str),
    ids: BTreeSet<String>,
) -> Result<Vec<Value>> {
    let mut found = Vec::new();
    for batch in Vec::from_iter(ids).chunks(FILTER_VALUES_MAX) {
        let parameters = filter_parameters("Filter", "Value", &[(filter.to_owned(), batch.to_vec())]);
        let answer = call(ec2, action, &parameters, "").await?.xml(&format!("{action}Response"))?;
        found.extend_from_slice(answer.items(items));
    }
    Ok(found)
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let service = Service::of(provider, "ec2").await?;
    let zones = zones(&service).await.inspect_err(|error| last.report(error)).unwrap_or_default();
    let mut zone_ids = HashMap::new();
    let mut parameters = filter_parameters("Filter", "Value", provider.config.filters("filters"));
    parameters.push(("MaxResults".to_owned(), "1000".to_owned()));
    let (mut targets, mut cursor) = (Vec::new(), Cursor::default());
    loop {
        let page = call(&service, "DescribeInstances", &parameters, &cursor.token)
            .await?
            .xml("DescribeInstancesResponse")?;
        for reservation in page.items("reservationSet.item") {
            for instance in reservation.items("instancesSet.item") {
                let zone = instance.text("placement.availabilityZone");
                let id = zone_ids.entry(zone).or_insert_with_key(|zone| zone_id(&zones, last, zone));
                let labels = MetaLabels::new("ec2")
                    .set("region", service.region)
                    .set("owner_id", reservation.text("ownerId"))
                    .set("availability_zone_id", id);
                targets.extend(target(labels, instance, provider.port()));
            }
        }
        if !cursor.advance(page.text("nextToken"))? {
            return Ok(targets);
        }
    }
}

/// Null if the account may not list them. As in Prometheus, that permission is optional.
async fn zones(service: &Service<'_>) -> Result<Value> {
    let reply = call(service, "DescribeAvailabilityZones", &[], "").await?;
    if reply.status() == 403 { Ok(Value::Null) } else { reply.xml("DescribeAvailabilityZonesResponse") }
}

/// The id of a zone never changes, so the last targets have it when `zones` does not.
fn zone_id(zones: &Value, last: &LastTargets<'_>, name: &str) -> String {
    let listed = zones.item_with("availabilityZoneInfo.item", "zoneName", name).first_text(&["zoneId"]);
    let known = last.with("__meta_ec2_availability_zone", name).next();
    listed
        .or_else(|| Some(known?.labels.value("__meta_ec2_availability_zone_id").to_owned()))
        .unwrap_or_default()
}

fn target(mut labels: MetaLabels, instance: &Value, port: u64) -> Option<StaticGroup> {
    let (mut subnets, mut ipv6, mut primary_ipv6) = (Vec::new(), Vec::new(), Vec::new());
    for interface in instance.items("networkInterfaceSet.item") {
        let Some(subnet) = interface.first_text(&["subnetId"]) else { continue };
        if !subnets.contains(&subnet) {
            subnets.push(subnet);
        }
        ipv6.extend(interface.texts("ipv6AddressesSet.item", "ipv6Address"));
        // The position in the list is the index of the device, so there may be gaps.
        let primary = interface.item_with("ipv6AddressesSet.item", "isPrimaryIpv6", "true");
        let device = interface.number("attachment.deviceIndex") as usize;
        if !primary.is_null() && device < INTERFACES_MAX {
            primary_ipv6.resize(primary_ipv6.len().max(device + 1), String::new());
            primary_ipv6[device] = primary.text("ipv6Address");
        }
    }
    let default_ipv6 = primary_ipv6.iter().chain(&ipv6).find(|address| !address.is_empty()).cloned();
    let host = instance.first_text(&["privateIpAddress"]).or(default_ipv6.clone())?;
    if !instance["ipAddress"].is_null() {
        labels = labels.fields(instance, &[("public_ip", "ipAddress"), ("public_dns_name", "dnsName")]);
    }
    if !instance["vpcId"].is_null() {
        labels = labels
            .fields(instance, &[("vpc_id", "vpcId"), ("primary_subnet_id", "subnetId")])
            .set("subnet_id", format!(",{},", subnets.join(",")));
    }
    let labels = labels
        .fields(instance, LABELS)
        .set("default_ipv6_address", default_ipv6.unwrap_or_default())
        .list("ipv6_addresses", &ipv6, ",")
        .list("primary_ipv6_addresses", &primary_ipv6, ",")
        .pairs("tag_", instance.items("tagSet.item"), "key", "value");
    Some(labels.target(&host, port))
}
