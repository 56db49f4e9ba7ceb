//! What a Prometheus object enforces on the objects of teams: the label of their namespace, and limits.

use koios_config::yaml::{self, whole_number};
use koios_config::{ScrapeConfig, ScrapeLimits};
use koios_model::Matcher;
use koios_model::size::parse_size;
use koios_promql::syntax::ast::ExprKind;
use serde_json::{Value, json};

use crate::labels::{entries, items, text};
use crate::scope::Resource;

/// The fields of the Prometheus object that are read here.
pub(super) const FIELDS: [&str; 13] = [
    "enforcedNamespaceLabel",
    "excludedFromEnforcement",
    "prometheusRulesExcludedFromEnforce",
    "enforcedBodySizeLimit",
    "enforcedSampleLimit",
    "enforcedTargetLimit",
    "enforcedLabelLimit",
    "enforcedLabelNameLengthLimit",
    "enforcedLabelValueLengthLimit",
    "enforcedKeepDroppedTargets",
    "overrideHonorLabels",
    "overrideHonorTimestamps",
    "ignoreNamespaceSelectors",
];

/// By default nothing is enforced.
#[derive(Clone, Debug, Default)]
pub(super) struct Enforcement {
    /// Empty if there is none.
    namespace_label: String,
    /// Objects without that label: `resource`, `namespace`, and `name` unless all are meant.
    excluded: Vec<Value>,
    /// 0 is no limit.
    limits: ScrapeLimits,
    overrides_honor_labels: bool,
    overrides_honor_timestamps: bool,
    pub ignores_namespace_selectors: bool,
}

impl Enforcement {
    pub fn read(spec: &Value) -> Result<Self, String> {
        let switch = |field: &str| match &spec[field] {
            Value::Null => Ok(false),
            value => yaml::flag(value).ok_or_else(|| format!("`{field}` must be true or false")),
        };
        // kube-prometheus-stack writes `false` for a setting that is off.
        let given = |field: &str| {
            Some(text(&spec[field])).filter(|text| !text.is_empty() && yaml::boolean(text) != Some(false))
        };
        let count = |field| {
            given(field).map_or(Ok(0), |text| {
                whole_number(&text).ok_or_else(|| format!("`{field}` must be a whole number"))
            })
        };
        let body_size = given("enforcedBodySizeLimit").map_or(Ok(0), |text| parse_size(&text));
        let rules = items(&spec["prometheusRulesExcludedFromEnforce"]).map(|rule| {
            json!({ "resource": "prometheusrules", "namespace": rule["ruleNamespace"], "name": rule["ruleName"] })
        });
        Ok(Self {
            namespace_label: given("enforcedNamespaceLabel").unwrap_or_default().into_owned(),
            excluded: items(&spec["excludedFromEnforcement"]).cloned().chain(rules).collect(),
            limits: ScrapeLimits {
                body_size: body_size.map_err(|_| "`enforcedBodySizeLimit` must be a size such as 10MB")?,
                samples: count("enforcedSampleLimit")?,
                targets: count("enforcedTargetLimit")?,
                labels: count("enforcedLabelLimit")?,
                label_name_length: count("enforcedLabelNameLengthLimit")?,
                label_value_length: count("enforcedLabelValueLengthLimit")?,
                keep_dropped_targets: count("enforcedKeepDroppedTargets")?,
            },
            overrides_honor_labels: switch("overrideHonorLabels")?,
            overrides_honor_timestamps: switch("overrideHonorTimestamps")?,
            ignores_namespace_selectors: switch("ignoreNamespaceSelectors")?,
        })
    }

    /// The label that the object `namespace/name` must have on all its series.
    fn label_of<'a>(&'a self, resource: Resource, key: &'a str) -> Option<(&'a str, &'a str)> {
        let (namespace, name) = key.split_once('/')?;
        let is_excluded = self.excluded.iter().any(|object| {
            object["resource"] == resource.plural()
                && object["namespace"] == namespace
                && ["", name].contains(&&*text(&object["name"]))
        });
        (!is_excluded && !self.namespace_label.is_empty())
            .then_some((self.namespace_label.as_str(), namespace))
    }

    /// Adds the last relabel rules of a generated job.
    pub fn label_job(&self, resource: Resource, key: &str, job: &mut Value) {
        let Some((label, namespace)) = self.label_of(resource, key) else { return };
        let set_label = json!({ "target_label": label, "replacement": namespace });
        for list in ["relabel_configs", "metric_relabel_configs"] {
            job[list] = items(&job[list]).chain([&set_label]).cloned().collect();
        }
    }

    pub fn limit_job(&self, job: &mut ScrapeConfig) {
        job.honor_labels &= !self.overrides_honor_labels;
        job.honor_timestamps &= !self.overrides_honor_timestamps;
        let own = &mut job.limits;
        let most = &self.limits;
        for (own, most) in [
            (&mut own.body_size, most.body_size),
            (&mut own.samples, most.samples),
            (&mut own.targets, most.targets),
            (&mut own.labels, most.labels),
            (&mut own.label_name_length, most.label_name_length),
            (&mut own.label_value_length, most.label_value_length),
            (&mut own.keep_dropped_targets, most.keep_dropped_targets),
        ] {
            if most > 0 && !(1..most).contains(&*own) {
                *own = most;
            }
        }
    }

    /// Makes a rule read and write only series of its namespace.
    pub fn label_rule(&self, key: &str, rule: &mut Value) {
        let Some((label, namespace)) = self.label_of(Resource::PrometheusRule, key) else { return };
        if !rule.is_object() {
            return;
        }
        let others = entries(&rule["labels"]).map(|(name, value)| (name.clone(), value.clone()));
        rule["labels"] = others.chain([(label.to_owned(), Value::from(namespace))]).collect();
        // What cannot be parsed here is refused when the rules are loaded.
        let Ok(mut expr) = koios_promql::parse(&text(&rule["expr"])) else { return };
        let mut open = vec![&mut expr];
        while let Some(part) = open.pop() {
            if !part.children().is_empty() {
                open.extend(part.children_mut());
                continue;
            }
            let matchers = match &mut part.kind {
                ExprKind::Vector(selector) => &mut selector.matchers,
                ExprKind::Matrix(range) => &mut range.selector.matchers,
                _ => continue,
            };
            matchers.retain(|matcher| matcher.name != label);
            matchers.insert(0, Matcher::equal(label, namespace));
        }
        rule["expr"] = expr.to_string().into();
    }
}
