//! The target groups of one role in one namespace: one group for each object, with the labels of related objects.
//!
//! A group is made again only if one of the objects that were read for it has changed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use koios_config::{AttachMetadata, KubernetesSd};
use koios_model::Labels;
use koios_scrape::{GroupList, TargetGroup};

use crate::labels::{MetaLabels, merge, meta};
use crate::object::Object;
use crate::scope::{Resource, Scope};
use crate::watch::Collection;

/// A lookup with its result.
type Dependency = (Resource, String, Option<Arc<Object>>);

struct CachedGroup {
    object: Arc<Object>,
    dependencies: Vec<Dependency>,
    group: Arc<TargetGroup>,
}

/// The target groups of one role, joined from the stores that it needs.
pub struct TargetView {
    role: Resource,
    attach: AttachMetadata,
    collections: BTreeMap<Resource, Arc<Collection>>,
    /// Of the collections, when `list` was made.
    revisions: Vec<u64>,
    cache: HashMap<Arc<str>, CachedGroup>,
    list: GroupList,
}

impl TargetView {
    /// `open` gives the collection of each scope that the role needs.
    pub fn new(
        config: &KubernetesSd,
        namespace: &str,
        mut open: impl FnMut(Scope) -> Arc<Collection>,
    ) -> Self {
        let (role, attach) = (Resource::from(config.role), config.attach);
        let has_backends = matches!(role, Resource::Endpoints | Resource::EndpointSlice);
        let has_pods = has_backends || role == Resource::Pod;
        let needed = [
            (role, true),
            (Resource::Service, has_backends),
            (Resource::Pod, has_backends),
            (Resource::Node, has_pods && attach.node),
            (Resource::ReplicaSet, has_pods && attach.deployment),
            (Resource::Job, has_pods && attach.cronjob),
            (Resource::Namespace, role.has_namespace() && attach.namespace),
        ];
        let collections = needed.into_iter().filter(|(_, is_needed)| *is_needed).map(|(resource, _)| {
            let selector = config.selectors.iter().find(|selector| resource == selector.role.into());
            let (label, field) = selector.map_or(("", ""), |selector| (&selector.label, &selector.field));
            (resource, open(Scope::new(resource, namespace, label, field)))
        });
        let (revisions, cache, list) = Default::default();
        Self { role, attach, collections: collections.collect(), revisions, cache, list }
    }

    /// Whether both always have the same groups.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.role, self.attach) == (other.role, other.attach)
            && self.collections.values().map(Arc::as_ptr).eq(other.collections.values().map(Arc::as_ptr))
    }

    /// Why groups may be missing or outdated.
    pub fn error(&self) -> Option<String> {
        self.collections.values().find_map(|collection| collection.error())
    }

    /// The current groups; `None` until every collection has a list, because labels would be missing.
    pub fn groups(&mut self) -> Option<GroupList> {
        let revisions =
            self.collections.values().map(|c| c.state.lock().store.revision()).collect::<Option<Vec<_>>>()?;
        if revisions != self.revisions {
            self.revisions = revisions;
            self.update();
        }
        Some(self.list.clone())
    }

    fn update(&mut self) {
        let (mut old, mut list) = (std::mem::take(&mut self.cache), Vec::new());
        let objects = self.collections[&self.role].state.lock().store.objects();
        for (key, object) in objects {
            let cached = match old.remove(&key) {
                Some(cached) if Arc::ptr_eq(&cached.object, &object) && self.is_current(&cached) => cached,
                outdated => {
                    let mut builder = GroupBuilder { view: self, dependencies: Vec::new() };
                    let group = builder.group(&key, &object);
                    let equal = outdated.map(|cached| cached.group).filter(|before| **before == group);
                    let group = equal.unwrap_or_else(|| group.into());
                    CachedGroup { object, dependencies: builder.dependencies, group }
                }
            };
            list.extend((!cached.group.targets.is_empty()).then(|| cached.group.clone()));
            self.cache.insert(key, cached);
        }
        if !list.iter().map(Arc::as_ptr).eq(self.list.iter().map(Arc::as_ptr)) {
            self.list = list.into();
        }
    }

    fn is_current(&self, cached: &CachedGroup) -> bool {
        cached.dependencies.iter().all(|(resource, key, found)| {
            let now = self.collections[resource].state.lock().store.get(key);
            now.as_ref().map(Arc::as_ptr) == found.as_ref().map(Arc::as_ptr)
        })
    }
}

struct GroupBuilder<'a> {
    view: &'a TargetView,
    dependencies: Vec<Dependency>,
}

impl GroupBuilder<'_> {
    /// `None` also if the view does not read this kind.
    fn get(&mut self, resource: Resource, key: &str) -> Option<Arc<Object>> {
        let found = self.view.collections.get(&resource)?.state.lock().store.get(key);
        self.dependencies.push((resource, key.to_owned(), found.clone()));
        found
    }

    fn labels(&mut self, resource: Resource, key: &str) -> Labels {
        self.get(resource, key).map(|object| object.labels.clone()).unwrap_or_default()
    }

    fn group(&mut self, key: &str, object: &Object) -> TargetGroup {
        let (role, namespace) = (self.view.role, meta(&object.labels, "namespace"));
        let mut labels = vec![object.labels.clone(), self.labels(Resource::Namespace, namespace)];
        let own_targets = || object.targets.iter().map(|target| target.labels.clone()).collect();
        let targets = match role {
            Resource::Pod => {
                let node = self.labels(Resource::Node, meta(&object.labels, "pod_node_name"));
                // So a selector for nodes selects their pods.
                let is_selected = !self.view.attach.node || !node.is_empty();
                labels.extend([node, self.owner_labels(object)]);
                if is_selected && has_address(object) { own_targets() } else { Vec::new() }
            }
            Resource::Endpoints => {
                labels.push(self.labels(Resource::Service, key));
                self.backend_targets(object)
            }
            Resource::EndpointSlice => {
                let name = meta(&object.labels, "endpointslice_label_kubernetes_io_service_name");
                let service = self.get(Resource::Service, &format!("{namespace}/{name}")).unwrap_or_default();
                labels.push(service.labels.clone());
                // The slice of the second family has the same pods again.
                let family = meta(&object.labels, "endpointslice_address_type");
                let is_primary = service.primary_family.is_empty() || service.primary_family == family;
                if is_primary { self.backend_targets(object) } else { Vec::new() }
            }
            _ => own_targets(),
        };
        TargetGroup { source: format!("{}/{key}", role.name()), labels: merge(&labels), targets }
    }

    fn owner_labels(&mut self, pod: &Object) -> Labels {
        let name = meta(&pod.labels, "pod_controller_name");
        let key = format!("{}/{name}", meta(&pod.labels, "namespace"));
        match meta(&pod.labels, "pod_controller_kind") {
            "ReplicaSet" => self.labels(Resource::ReplicaSet, &key),
            "Job" => {
                let name = if self.view.attach.job { name } else { "" };
                let of_job = MetaLabels::default().set("pod_job_name", name).build();
                merge([&of_job, &self.labels(Resource::Job, &key)])
            }
            _ => Labels::empty(),
        }
    }

    /// The endpoints with the labels of their pods, and then the other ports of these pods.
    fn backend_targets(&mut self, object: &Object) -> Vec<Labels> {
        let (mut targets, mut pods) = (Vec::new(), BTreeMap::new());
        for (target, backend) in object.targets.iter().filter_map(|t| Some((t, t.backend.as_ref()?))) {
            let mut labels = vec![target.labels.clone(), self.labels(Resource::Node, &backend.node)];
            if let Some(pod) = pods.entry(&backend.pod).or_insert_with(|| self.backend_pod(&backend.pod)) {
                labels.extend(pod.port_labels(&target.labels, &backend.port));
                labels.push(pod.labels.clone());
                pod.other_ports.retain(|port| port_number(port) != backend.port);
            }
            targets.push(merge(&labels));
        }
        for pod in pods.values().flatten() {
            targets.extend(pod.other_ports.iter().map(|port| merge([port, &pod.labels])));
        }
        targets
    }

    fn backend_pod(&mut self, key: &str) -> Option<BackendPod> {
        let pod = self.get(Resource::Pod, key)?;
        let ports =
            pod.targets.iter().map(|target| target.labels.without(&["__meta_kubernetes_pod_container_id"]));
        let ports: Vec<_> = ports.filter(|port| !port_number(port).is_empty()).collect();
        Some(BackendPod {
            labels: merge([&pod.labels.without(&["__meta_kubernetes_namespace"]), &self.owner_labels(&pod)]),
            other_ports: if has_address(&pod) { ports.clone() } else { Vec::new() },
            ports,
        })
    }
}

/// The labels that a pod gives to the targets of endpoints.
struct BackendPod {
    labels: Labels,
    ports: Vec<Labels>,
    /// Those that no endpoint has.
    other_ports: Vec<Labels>,
}

impl BackendPod {
    /// Of ports with one number, Prometheus takes the first in the last container that has one. The role `endpoints`
    /// gives it the protocol of the endpoint.
    fn port_labels(&self, endpoint: &Labels, number: &str) -> Option<Labels> {
        let mut ports = self.ports.iter().filter(|port| port_number(port) == number);
        let container = meta(ports.clone().next_back()?, "pod_container_name");
        let port = ports.find(|port| meta(port, "pod_container_name") == container)?;
        let protocol = meta(endpoint, "endpoint_port_protocol");
        Some(merge([&MetaLabels::default().set("pod_container_port_protocol", protocol).build(), port]))
    }
}

fn port_number(port: &Labels) -> &str {
    meta(port, "pod_container_port_number")
}

/// A pod has none while it starts and after an eviction.
fn has_address(pod: &Object) -> bool {
    !meta(&pod.labels, "pod_ip").is_empty()
}

#[cfg(test)]
mod tests {
    use koios_config::KubernetesRole;
    use serde_json::{Value, json};

    use super::*;

    /// A label of the targets of a role.
    fn values(role: KubernetesRole, objects: &[(Resource, Value)], name: &str) -> Vec<String> {
        let (connection, namespaces, selectors, attach) = Default::default();
        let config = KubernetesSd { role, connection, namespaces, own_namespace: false, selectors, attach };
        let mut view = TargetView::new(&config, "", |scope| {
            let of_scope = objects.iter().filter(|(resource, _)| *resource == scope.resource);
            let list = of_scope.map(|(resource, json)| crate::roles::reduce(*resource, json)).collect();
            let collection = Collection { scope, state: Arc::default() };
            collection.state.lock().store.replace(list);
            collection.into()
        });
        let groups = view.groups().unwrap();
        groups.iter().flat_map(|group| &group.targets).map(|target| meta(target, name).to_owned()).collect()
    }

    #[test]
    fn a_port_number_that_a_pod_has_several_times() {
        let port =
            |name, protocol| json!({ "name": name, "port": 53, "containerPort": 53, "protocol": protocol });
        let (metadata, ports) = (json!({ "name": "a" }), [port("dns", "UDP"), port("dns-tcp", "TCP")]);
        let containers =
            json!([{ "name": "first", "ports": [port("other", "TCP")] }, { "name": "last", "ports": ports }]);
        let endpoint =
            json!({ "ip": "::1", "addresses": ["::1"], "targetRef": { "kind": "Pod", "name": "a" } });
        let objects = [
            (Resource::Pod, json!({ "metadata": metadata, "spec": { "containers": containers } })),
            (
                Resource::Endpoints,
                json!({ "metadata": metadata, "subsets": [{ "ports": ports, "addresses": [endpoint] }] }),
            ),
            (
                Resource::EndpointSlice,
                json!({ "metadata": metadata, "ports": ports, "endpoints": [endpoint] }),
            ),
        ];
        for (role, protocols) in
            [(KubernetesRole::Endpoints, ["UDP", "TCP"]), (KubernetesRole::EndpointSlice, ["UDP"; 2])]
        {
            assert_eq!(values(role, &objects, "pod_container_port_name"), ["dns"; 2]);
            assert_eq!(values(role, &objects, "pod_container_port_protocol"), protocols);
        }
    }

    #[test]
    fn a_load_balancer_has_its_assigned_addresses_else_the_requested_one() {
        let service = |name, kind, ingress| {
            let spec = json!({ "type": kind, "loadBalancerIP": "::1", "ports": [{ "port": 1 }] });
            let status = json!({ "loadBalancer": { "ingress": ingress } });
            (Resource::Service, json!({ "metadata": { "name": name }, "spec": spec, "status": status }))
        };
        let objects = [
            service("a", "LoadBalancer", json!([{ "ip": "::2" }, { "hostname": "h" }, { "ip": "::3" }])),
            service("b", "LoadBalancer", json!([{ "hostname": "h" }])),
            service("c", "ClusterIP", json!([{ "ip": "::2" }])),
        ];
        assert_eq!(
            values(KubernetesRole::Service, &objects, "service_loadbalancer_ip"),
            ["::2,::3", "::1", ""]
        );
    }
}
