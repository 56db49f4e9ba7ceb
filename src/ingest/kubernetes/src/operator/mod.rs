//! Scrape jobs and rule files from the objects of the Prometheus operator.
//!
//! An object becomes the text of the jobs that the operator would generate (`jobs`), which is then read and checked
//! like a configuration file. An invalid object keeps its last valid jobs and affects no other object.

mod enforcement;
mod fields;
mod jobs;
mod node_access;
mod prometheus_spec;
mod relabel_rules;
mod scrape_class;
mod secrets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_config::{GlobalConfig, KubernetesConnection, ScrapeConfig};
use koios_runtime::Tasks;
use serde_json::Value;

use crate::client::{ACCOUNT, ApiClient};
use crate::object::Object;
use crate::scope::{Resource, Scope};
use crate::watch::Collection;
use enforcement::Enforcement;
pub use prometheus_spec::{PrometheusSpec, PrometheusSpecError};
use secrets::{SecretCache, SecretData};

/// Default of `keep_dropped_targets`. Each of these jobs drops nearly all pods of its namespaces.
const DROPPED_TARGETS: u64 = 100;

/// Which objects are read.
#[derive(Clone, Debug)]
pub struct OperatorOptions {
    /// The API server, also for the targets of the jobs.
    pub connection: KubernetesConnection,
    /// Empty for all.
    pub namespaces: BTreeSet<String>,
    /// Label selector for the kinds that have none in `prometheus`; empty for all.
    pub selector: String,
    /// What applies to all objects.
    pub prometheus: PrometheusSpec,
}

#[derive(Default)]
struct ObjectJobs {
    object: Arc<Object>,
    /// Holding them keeps them up to date.
    secrets: Vec<Arc<SecretData>>,
    jobs: Vec<Arc<ScrapeConfig>>,
    error: Option<String>,
}

/// The objects of the operator that a node reads, with the jobs and rule files made from them.
pub struct OperatorObjects {
    collections: Vec<Arc<Collection>>,
    /// For the kinds that are read only from namespaces with certain labels.
    namespaces: BTreeMap<Resource, Arc<Collection>>,
    connection: KubernetesConnection,
    prometheus: PrometheusSpec,
    secrets: SecretCache,
    /// What the jobs were made from.
    revisions: Vec<Option<u64>>,
    global: GlobalConfig,
    /// Both by `kind/namespace/name`.
    jobs: BTreeMap<String, ObjectJobs>,
    rule_files: BTreeMap<String, String>,
}

/// JSON is YAML, and the fields of a PrometheusRule are those of a rule file. For the operator, an empty duration is not set.
fn rule_file(key: &str, spec: &str, enforcement: &Enforcement) -> String {
    let remove_empty = |object: &mut serde_json::Value, keys: [&str; 2]| {
        let fields = object.as_object_mut();
        fields
            .into_iter()
            .for_each(|fields| fields.retain(|key, value| !keys.contains(&&**key) || *value != ""));
    };
    let Ok(mut json) = serde_json::from_str::<serde_json::Value>(spec) else { return spec.to_owned() };
    for group in json.get_mut("groups").and_then(|all| all.as_array_mut()).into_iter().flatten() {
        remove_empty(group, ["interval", "query_offset"]);
        for rule in group.get_mut("rules").and_then(|all| all.as_array_mut()).into_iter().flatten() {
            remove_empty(rule, ["for", "keep_firing_for"]);
            enforcement.label_rule(key, rule);
        }
    }
    json.to_string()
}

impl OperatorObjects {
    /// `open` gives the collection of each scope. `client` reads Secrets and ConfigMaps, under `tasks`.
    pub fn new(
        options: &OperatorOptions,
        client: Arc<ApiClient>,
        tasks: Tasks,
        mut open: impl FnMut(Scope) -> Arc<Collection>,
    ) -> Self {
        let namespaces =
            options.namespaces.iter().map(String::as_str).chain(options.namespaces.is_empty().then_some(""));
        let selector = |resource| options.prometheus.selectors.get(&resource).unwrap_or(&options.selector);
        let kinds =
            Resource::OF_OPERATOR.into_iter().filter(|kind| !options.prometheus.unread.contains(kind));
        let scopes = namespaces.flat_map(|n| kinds.clone().map(move |r| Scope::new(r, n, selector(r), "")));
        let by_label = options.prometheus.namespace_selectors.iter();
        let mut prometheus = options.prometheus.clone();
        // With a kubeconfig file, the objects may be those of another cluster than that of the pod.
        if options.connection.kubeconfig.is_none() {
            let own = std::fs::read_to_string(format!("{ACCOUNT}/namespace")).unwrap_or_default();
            prometheus.node_access.add_own_namespace(own.trim());
        }
        Self {
            collections: scopes.map(&mut open).collect(),
            namespaces: by_label
                .map(|(kind, labels)| (*kind, open(Scope::new(Resource::Namespace, "", labels, ""))))
                .collect(),
            connection: options.connection.clone(),
            prometheus,
            secrets: SecretCache::new(client, tasks),
            revisions: Vec::new(),
            global: GlobalConfig::default(),
            jobs: BTreeMap::new(),
            rule_files: BTreeMap::new(),
        }
    }

    /// Reads the current objects. Returns whether jobs or rule files may have changed.
    pub fn update(&mut self, global: &GlobalConfig) -> bool {
        let revisions: Vec<_> = self.all_collections().map(|c| c.state.lock().store.revision()).collect();
        let (new_secrets, new_global) = (self.secrets.take_changed(), *global != self.global);
        if revisions == self.revisions && !new_secrets && !new_global {
            return false;
        }
        (self.revisions, self.global) = (revisions, global.clone());
        let mut old = std::mem::take(&mut self.jobs);
        self.rule_files.clear();
        for collection in self.collections.clone() {
            let (resource, objects) = (collection.scope.resource, collection.state.lock().store.objects());
            for (key, object) in objects {
                if !self.is_in_selected_namespace(resource, &key) {
                    continue;
                }
                let name = format!("{}/{key}", resource.name());
                if resource == Resource::PrometheusRule {
                    self.rule_files.insert(name, rule_file(&key, &object.spec, &self.prometheus.enforcement));
                    continue;
                }
                let mut entry = old.remove(&name).unwrap_or_default();
                if new_global
                    || (new_secrets && !entry.secrets.is_empty())
                    || !Arc::ptr_eq(&entry.object, &object)
                {
                    entry.object = object;
                    self.make_jobs(resource, &key, &mut entry);
                }
                self.jobs.insert(name, entry);
            }
        }
        true
    }

    fn all_collections(&self) -> impl Iterator<Item = &Arc<Collection>> {
        self.collections.iter().chain(self.namespaces.values())
    }

    fn is_in_selected_namespace(&self, resource: Resource, key: &str) -> bool {
        let namespace = key.split('/').next().unwrap_or_default();
        self.namespaces
            .get(&resource)
            .is_none_or(|selected| selected.state.lock().store.get(namespace).is_some())
    }

    fn make_jobs(&mut self, resource: Resource, key: &str, entry: &mut ObjectJobs) {
        let spec = serde_json::from_str(&entry.object.spec).unwrap_or_default();
        let (mut used, mut is_waiting) = (Vec::new(), false);
        let generated = jobs::generate(resource, key, &spec, &self.prometheus, &mut |reference| {
            let data = self.secrets.open(&reference);
            used.push(data.clone());
            data.value(&reference).unwrap_or_else(|| {
                // Go on, so that all its secrets are requested at once.
                is_waiting = true;
                Ok(String::new())
            })
        });
        entry.secrets = used;
        if !is_waiting {
            let jobs = generated.and_then(|jobs| jobs.iter().map(|job| self.read_job(key, job)).collect());
            entry.error = jobs.map(|jobs| entry.jobs = jobs).err();
        }
    }

    fn read_job(&self, key: &str, generated: &Value) -> Result<Arc<ScrapeConfig>, String> {
        let mut job = ScrapeConfig::parse(&generated.to_string(), &self.global).map_err(|e| e.to_string())?;
        self.prometheus.node_access.check_discovery(key, &job)?;
        for sd in job.kubernetes_sd_configs.iter_mut().filter(|sd| sd.connection.api_server.is_none()) {
            sd.connection = self.connection.clone();
        }
        if job.limits.keep_dropped_targets == 0 {
            job.limits.keep_dropped_targets = DROPPED_TARGETS;
        }
        self.prometheus.enforcement.limit_job(&mut job);
        Ok(Arc::new(job))
    }

    /// The jobs of all objects.
    pub fn jobs(&self) -> impl Iterator<Item = &Arc<ScrapeConfig>> {
        self.jobs.values().flat_map(|entry| &entry.jobs)
    }

    /// The text of a rule file for each PrometheusRule, by name.
    pub fn rule_files(&self) -> &BTreeMap<String, String> {
        &self.rule_files
    }

    /// Messages about kinds of objects that cannot be read.
    pub fn failures(&self) -> impl Iterator<Item = String> {
        self.all_collections()
            .filter_map(|c| Some(format!("objects of the Prometheus operator: {}", c.error()?)))
    }

    /// Messages about objects that cannot be used.
    pub fn invalid_objects(&self) -> impl Iterator<Item = String> {
        self.jobs.iter().filter_map(|(name, entry)| {
            let result = if entry.jobs.is_empty() { "is not used" } else { "is used in its last valid form" };
            Some(format!("{name} {result}: {}", entry.error.as_ref()?))
        })
    }
}
