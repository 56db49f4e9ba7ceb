//! The jobs of a ServiceMonitor, PodMonitor, Probe or ScrapeConfig, with the names and target labels that the
//! Prometheus operator gives them. Its rules for sharding are left out, because the cluster divides targets itself.

use serde_json::{Value, json};

use super::fields::{FieldConverter, ReadSecret};
use super::prometheus_spec::{PrometheusSpec, uses_slices};
use super::relabel_rules::{RelabelRules, Requirement};
use crate::labels::{entries, items, text};
use crate::scope::Resource;

/// Entries of `scrape_configs`. `key` is `namespace/name`.
pub(super) fn generate<'a>(
    resource: Resource,
    key: &'a str,
    spec: &'a Value,
    prometheus: &'a PrometheusSpec,
    read_secret: &'a mut ReadSecret<'a>,
) -> Result<Vec<Value>, String> {
    prometheus.node_access.check_files(key, spec)?;
    let mut jobs = as_written(resource, key, spec, prometheus, read_secret)?;
    jobs.iter_mut().for_each(|job| prometheus.enforcement.label_job(resource, key, job));
    Ok(jobs)
}

fn as_written<'a>(
    resource: Resource,
    key: &'a str,
    spec: &'a Value,
    prometheus: &'a PrometheusSpec,
    read_secret: &'a mut ReadSecret<'a>,
) -> Result<Vec<Value>, String> {
    let namespace = key.split('/').next().unwrap_or_default();
    let (mut fields, name) =
        (FieldConverter { namespace, read_secret }, format!("{}/{key}", resource.name()));
    let class = prometheus.class_of(spec)?;
    let builder = |job| JobBuilder { namespace, spec, prometheus, class, job, rules: RelabelRules::new() };
    let endpoints = match resource {
        Resource::ServiceMonitor => &spec["endpoints"],
        Resource::PodMonitor => &spec["podMetricsEndpoints"],
        Resource::Probe => {
            let targets = spec["targets"].get("staticConfig").unwrap_or(&spec["targets"]["ingress"]);
            let relabelings = json!({ "relabelings": targets["relabelingConfigs"] });
            let job = builder(
                fields.job(&[&json!({ "path": "/probe" }), spec, &spec["prober"], &relabelings], class)?,
            );
            return Ok(vec![job.probe()?.finish(name)]);
        }
        _ => {
            // Here the operator sets the name after the rules of the class.
            let set_name = json!({ "targetLabel": "job", "replacement": spec["jobName"] });
            let set_name = (!text(&spec["jobName"]).is_empty()).then_some(&set_name);
            let rules = Vec::from_iter(set_name.into_iter().chain(items(&spec["relabelings"])));
            return Ok(vec![
                builder(fields.job(&[spec, &json!({ "relabelings": rules })], class)?).finish(name),
            ]);
        }
    };
    let jobs = items(endpoints).enumerate().map(|(i, endpoint)| {
        let job = builder(fields.job(&[spec, endpoint], class)?);
        let job = if resource == Resource::PodMonitor {
            job.pod_monitor(key, endpoint)
        } else {
            job.service_monitor(endpoint)
        };
        Ok(job?.finish(format!("{name}/{i}")))
    });
    jobs.collect()
}

struct JobBuilder<'a> {
    namespace: &'a str,
    spec: &'a Value,
    prometheus: &'a PrometheusSpec,
    /// Null without a scrape class.
    class: &'a Value,
    job: Value,
    rules: RelabelRules,
}

impl JobBuilder<'_> {
    /// The relabel rules of the scrape class and of the object come last.
    fn finish(mut self, name: String) -> Value {
        self.rules.0.extend(items(&self.job["relabel_configs"]).cloned());
        self.job["relabel_configs"] = self.rules.0.into();
        self.job["job_name"] = name.into();
        self.job
    }

    /// Discovers the first of `roles`, where the labels of the last one match the selectors in `selection`.
    fn discover(&mut self, selection: &Value, roles: &[&str]) -> Result<(), String> {
        let namespaces = &selection["namespaceSelector"];
        let names = match items(&namespaces["matchNames"]).len() {
            _ if self.prometheus.enforcement.ignores_namespace_selectors => json!([self.namespace]),
            _ if namespaces["any"] == true => json!([]),
            0 => json!([self.namespace]),
            _ => namespaces["matchNames"].clone(),
        };
        let attach = match &selection["attachMetadata"] {
            Value::Null if roles[0] != "ingress" => &self.class["attachMetadata"],
            own => own,
        };
        let mut sd = json!({ "role": roles[0], "namespaces": { "names": names }, "attach_metadata": attach });
        let requirements = Requirement::all_of(&selection["selector"])?;
        if selection["selectorMechanism"] == "RoleSelector" {
            let label = Requirement::to_selector(&requirements);
            sd["selectors"] = roles.iter().map(|role| json!({ "role": role, "label": label })).collect();
        } else {
            requirements
                .iter()
                .for_each(|requirement| self.rules.require(roles[roles.len() - 1], requirement));
        }
        self.job["kubernetes_sd_configs"] = json!([sd]);
        Ok(())
    }

    /// Keeps the port of an endpoint on running pods. Returns the value of the label `endpoint`.
    fn select_port(&mut self, endpoint: &Value, name_label: &str) -> String {
        const NUMBER: &str = "pod_container_port_number";
        let target_label =
            if endpoint["targetPort"].is_string() { "pod_container_port_name" } else { NUMBER };
        let given = |field: &str| Some(text(&endpoint[field])).filter(|port| !port.is_empty() && port != "0");
        let choices = [("port", name_label), ("portNumber", NUMBER), ("targetPort", target_label)];
        if let Some((port, label)) = choices.iter().find_map(|(field, label)| Some((given(field)?, label))) {
            self.rules.filter("keep", &[label], &port);
        }
        if endpoint["filterRunning"] != false {
            self.rules.filter("drop", &["pod_phase"], "(Failed|Succeeded)");
        }
        given("port").or_else(|| given("targetPort")).unwrap_or_default().into_owned()
    }

    fn copy_target_labels(&mut self) {
        self.rules
            .copy("namespace", "namespace")
            .copy("pod_name", "pod")
            .copy("pod_container_name", "container");
        for (role, field) in [("service", "targetLabels"), ("pod", "podTargetLabels")] {
            items(&self.spec[field]).for_each(|key| self.rules.copy_label(role, key, None));
        }
        items(&self.prometheus.pod_target_labels).for_each(|key| self.rules.copy_label("pod", key, None));
    }

    fn service_monitor(mut self, endpoint: &Value) -> Result<Self, String> {
        let (role, prefix) = if uses_slices(self.spec)?.unwrap_or(self.prometheus.uses_slices) {
            ("endpointslice", "endpointslice")
        } else {
            ("endpoints", "endpoint")
        };
        self.discover(self.spec, &[role, "service"])?;
        let port = self.select_port(endpoint, &format!("{prefix}_port_name"));
        let [kind, name] = ["kind", "name"].map(|field| format!("{prefix}_address_target_{field}"));
        self.rules.replace(&[&kind, &name], "Node;(.*)", "node", "${1}");
        self.rules.copy("service_name", "service");
        self.copy_target_labels();
        self.rules.copy("service_name", "job");
        self.rules.copy_label("service", &self.spec["jobLabel"], Some("job"));
        self.rules.set("endpoint", &port);
        Ok(self)
    }

    fn pod_monitor(mut self, key: &str, endpoint: &Value) -> Result<Self, String> {
        self.discover(self.spec, &["pod"])?;
        let port = self.select_port(endpoint, "pod_container_port_name");
        self.copy_target_labels();
        self.rules.set("job", key);
        self.rules.copy_label("pod", &self.spec["jobLabel"], Some("job"));
        self.rules.set("endpoint", &port);
        Ok(self)
    }

    fn probe(mut self) -> Result<Self, String> {
        let (spec, prober) = (self.spec, text(&self.spec["prober"]["url"]));
        if prober.is_empty() || prober.contains('/') {
            return Err("`prober.url` must be host:port, without scheme and path".to_owned());
        }
        self.job["params"] =
            items(&spec["params"]).map(|p| (text(&p["name"]), p["values"].clone())).collect();
        if !text(&spec["module"]).is_empty() {
            self.job["params"]["module"] = json!([spec["module"]]);
        }
        self.rules.set("job", &text(&spec["jobName"]));
        if let Some(fixed) = spec["targets"].get("staticConfig") {
            let mut labels = json!({ "namespace": self.namespace });
            entries(&fixed["labels"]).for_each(|(name, value)| labels[name] = value.clone());
            self.job["static_configs"] = json!([{ "targets": fixed["static"], "labels": labels }]);
            self.rules.copy("__address__", "__param_target");
        } else {
            let ingress =
                spec["targets"].get("ingress").ok_or("`targets` needs `staticConfig` or `ingress`")?;
            self.discover(ingress, &["ingress"])?;
            let url = ["ingress_scheme", "__address__", "ingress_path"];
            self.rules.replace(&url, "(.+);(.+);(.+)", "__param_target", "${1}://${2}${3}");
            self.rules.copy("namespace", "namespace").copy("ingress_name", "ingress");
            self.rules.copy("__address__", "__tmp_ingress_address");
        }
        self.rules.copy("__param_target", "instance");
        self.rules.set("__address__", &prober);
        Ok(self)
    }
}
