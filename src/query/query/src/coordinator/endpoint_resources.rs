//! Rules, targets, metadata, exemplars and head statistics of endpoints, and the external labels in them.
//!
//! The two Prometheus of an HA pair give equal answers once their replica labels are removed, and the callers merge equal
//! entries. Head statistics have no labels: of a pair, those of the larger head are taken.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use koios_model::{Labels, MatchType, Matcher};
use koios_store::endpoints::{Endpoint, EndpointSet};
use koios_store::served_block::match_external_labels;
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::{ApiResource, ApiResourceRequest};
use serde_json::{Map, Value};

use crate::coordinator::endpoints::forward_path;
use crate::samples::replica_labels::ReplicaLabels;

/// Timeout of a request to an endpoint.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A request to all endpoints.
pub struct ResourceQuery<'a> {
    /// What is asked.
    pub request: &'a ApiResourceRequest,
    /// Koios clusters that forwarded the request.
    pub via: &'a [String],
    /// The labels in which the replicas of a pair differ.
    pub replica_labels: &'a ReplicaLabels,
    /// Whether they stay, for a client that removes them itself.
    pub keeps_replica_labels: bool,
}

fn label_sets(endpoint: &Endpoint) -> &[Labels] {
    endpoint.info.as_ref().map_or(&[], |info| &info.label_sets)
}

impl ResourceQuery<'_> {
    /// The answers of all endpoints that have the resource, and what is missing.
    pub async fn send(&self, endpoints: &EndpointSet) -> WithWarnings<Value> {
        let mut response = WithWarnings { found: Vec::new(), warnings: Vec::new() };
        let Some(via) = forward_path(endpoints, self.via) else { return response };
        let (resource, view) = (self.request.resource(), endpoints.view());
        let (mut requests, mut absent, mut answering) = (Vec::new(), Vec::new(), Vec::new());
        for endpoint in view.values().filter(|e| !e.is_among(self.via)) {
            match (&endpoint.info, &endpoint.error) {
                (Some(info), _) if !info.offers.contains(&resource) => {}
                (Some(_), None) => {
                    requests.extend(self.request_for(endpoint).map(|request| (&**endpoint, request)))
                }
                (_, Some(why)) => absent.push((&**endpoint, why.clone())),
                _ => {}
            }
        }
        let (via, mut calls) = (&via, Vec::new());
        for (endpoint, request) in &requests {
            calls.push(endpoints.call(endpoint, move |client| async move {
                client.api_resource(request.clone(), via, TIMEOUT).await
            }));
        }
        let mut answers = Vec::new();
        for (answer, (endpoint, _)) in join_all(calls).await.into_iter().zip(&requests) {
            match answer {
                Ok(more) => {
                    answering.extend(&endpoint.info);
                    answers.extend(more.found.into_iter().map(|value| (*endpoint, value)));
                    let name = endpoint.display_name();
                    response
                        .warnings
                        .extend(more.warnings.into_iter().map(|w| format!("warning from {name}: {w}")));
                }
                Err(e) => absent.push((*endpoint, e.message().to_owned())),
            }
        }
        for (endpoint, why) in absent {
            if !endpoint.info.iter().any(|info| answering.iter().any(|other: &&_| info.has_copy_in(other))) {
                response.warnings.push(format!(
                    "no {} from {}: {why}",
                    resource.as_str(),
                    endpoint.display_name()
                ));
            }
        }
        response.found = match resource {
            ApiResource::Status => self.one_head_of_each_pair(answers),
            _ => answers
                .into_iter()
                .map(|(endpoint, value)| self.without_replica_labels(endpoint, value))
                .collect(),
        };
        response
    }

    /// Thanos' sidecar leaves matchers on its external labels to the client. `None` if they rule the endpoint out.
    fn request_for(&self, endpoint: &Endpoint) -> Option<ApiResourceRequest> {
        let mut request = self.request.clone();
        if let (ApiResourceRequest::Exemplars(exemplars), [external]) = (&mut request, label_sets(endpoint))
            && let Ok(query) = without_external_matchers(&exemplars.query, external)
        {
            exemplars.query = query?;
        }
        Some(request)
    }

    fn without_replica_labels(&self, endpoint: &Endpoint, mut value: Value) -> Value {
        let ReplicaLabels { names, is_named, .. } = self.replica_labels;
        let is_external = |name: &str, value: &Value| {
            label_sets(endpoint).iter().any(|set| set.get(name).is_some_and(|external| value == external))
        };
        if !self.keeps_replica_labels {
            change_label_sets(self.request.resource(), &mut value, |labels| {
                labels
                    .retain(|name, value| !(names.contains(name) && (*is_named || is_external(name, value))));
            });
        }
        value
    }

    fn one_head_of_each_pair(&self, answers: Vec<(&Endpoint, Value)>) -> Vec<Value> {
        let series = |heads: &Value| -> u64 {
            let heads = heads.as_object().into_iter().flat_map(Map::values);
            heads.filter_map(|head| head["headStats"]["numSeries"].as_u64()).sum()
        };
        let mut largest: BTreeMap<(Vec<Labels>, &str), Value> = BTreeMap::new();
        for (endpoint, heads) in answers {
            let pair = Vec::from_iter(
                label_sets(endpoint).iter().map(|set| set.without(&self.replica_labels.names)),
            );
            // Without external labels an endpoint is the replica of no other.
            let address = if pair.is_empty() { endpoint.client.address() } else { "" };
            let known = largest.entry((pair, address)).or_default();
            if series(&heads) >= series(known) {
                *known = heads;
            }
        }
        largest.into_values().collect()
    }
}

/// Changes each label set in an answer that has the format which `ApiResourceRequest` documents.
fn change_label_sets(resource: ApiResource, answer: &mut Value, change: impl Fn(&mut Map<String, Value>)) {
    fn each(list: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
        list.and_then(Value::as_array_mut).into_iter().flatten()
    }
    let apply = |owner: &mut Value, field: &str| {
        let labels = owner.as_object_mut().map(|fields| fields.entry(field).or_insert(Map::new().into()));
        labels.and_then(Value::as_object_mut).into_iter().for_each(&change);
    };
    match resource {
        ApiResource::Rules => {
            for rule in each(Some(answer)).flat_map(|group| each(group.get_mut("rules"))) {
                apply(rule, "labels");
                each(rule.get_mut("alerts")).for_each(|alert| apply(alert, "labels"));
            }
        }
        ApiResource::Targets => {
            each(answer.get_mut("active")).for_each(|target| apply(target, "labels"));
            for list in ["active", "dropped"] {
                each(answer.get_mut(list)).for_each(|target| apply(target, "discoveredLabels"));
            }
        }
        ApiResource::Exemplars => each(Some(answer)).for_each(|series| apply(series, "seriesLabels")),
        ApiResource::Metadata | ApiResource::Status => {}
    }
}

/// Puts external labels into each label set of an answer. They override labels of the same name.
pub fn put_external_labels(resource: ApiResource, answer: &mut Value, external: &Labels) {
    change_label_sets(resource, answer, |labels| {
        labels.extend(external.iter().map(|(n, v)| (n.to_owned(), v.into())))
    });
}

/// A selector as text, with a matcher added if necessary: Prometheus rejects selectors that match everything.
pub fn selector_text(matchers: &[Matcher]) -> String {
    let any = matchers
        .iter()
        .all(|m| m.matches(""))
        .then(|| Matcher::new(MatchType::NotEqual, "__name__", "").ok());
    let texts = Vec::from_iter(matchers.iter().chain(any.flatten().as_ref()).map(Matcher::to_string));
    format!("{{{}}}", texts.join(","))
}

/// The selectors of an expression without matchers on these external labels. `None` if no selector matches them.
///
/// # Errors
/// When the expression does not parse.
pub fn without_external_matchers(
    query: &str,
    external: &Labels,
) -> Result<Option<String>, koios_promql::ParseError> {
    let expr = koios_promql::parse(query)?;
    let inner =
        expr.selectors().into_iter().filter_map(|s| match_external_labels(external, s)).map(Vec::from);
    let texts = Vec::from_iter(inner.map(|matchers| selector_text(&matchers)));
    Ok((!texts.is_empty()).then(|| texts.join(" or ")))
}
