//! Collects the rule groups of all nodes and of external endpoints.
//!
//! Nodes leave out what was not asked for, but only to save time: endpoints report everything, so all
//! filters are applied here too. For a page, nodes first report only the names of their groups.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{SHA256, digest};
use futures::future::join;
use koios_peer_calls::rule_reports::GroupReport;
use koios_proto::thanos::RulesRequest;
use koios_proto::thanos::rules_request::Type;
use koios_query::thanos::rule_groups::{add_external_labels, merged_groups, pick_groups};
use koios_store::storeapi::WithWarnings;
use koios_store::storeapi::api_resources::ApiResourceRequest;

use crate::api_resources::ClusterApiResources;
use crate::codec::params::invalid;
use crate::codec::response::ApiError;
use crate::rule_api::{GroupDetail, RuleSelection};
use crate::tenants::{compute, visible};

/// If too few groups had matching rules, this many times more are read.
const PAGE_FACTOR: usize = 4;

type Groups = WithWarnings<GroupReport>;

/// The token of the page that begins with a group, as Prometheus makes it.
pub(super) fn token((file, name): &(String, String)) -> String {
    let hash = digest(&SHA256, format!("{file};{name}").as_bytes());
    let digits = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

impl ClusterApiResources {
    /// The matching groups, sorted. With `needs_alerts`, rules without alerts may be missing.
    pub(crate) async fn rule_groups(
        &self,
        request: &RulesRequest,
        via: &[String],
        detail: GroupDetail,
        needs_alerts: bool,
    ) -> Result<Groups, ApiError> {
        let wanted = RuleSelection { needs_alerts, ..self.selection(request) };
        let (own, outside) = join(self.own_groups(wanted, detail), self.endpoint_groups(request, via)).await;
        self.pick(own?, outside, request).await
    }

    /// The groups with matching rules from the one with the token `from` on: at least `count`, if there are so many.
    pub(super) async fn rule_page(
        &self,
        request: &RulesRequest,
        detail: GroupDetail,
        from: Option<String>,
        count: usize,
    ) -> Result<Groups, ApiError> {
        let listing = self.own_groups(self.selection(request), GroupDetail::Owner);
        let (listed, mut outside) = join(listing, self.endpoint_groups(request, &[])).await;
        let listed = listed?;
        let keys = BTreeSet::from_iter(listed.found.iter().chain(&outside.found).map(GroupReport::key));
        let is_first = |key: &_| from.as_ref().is_none_or(|from| token(key) == *from);
        let mut keys = keys.into_iter().skip_while(|key| !is_first(key)).peekable();
        let (mut found, mut size) = (Vec::new(), count);
        let mut warnings = BTreeSet::from_iter(listed.warnings.into_iter().chain(outside.warnings));
        while found.len() < count && keys.peek().is_some() {
            let part = BTreeSet::from_iter(keys.by_ref().take(size));
            let (files, groups) = part.iter().cloned().unzip();
            let wanted = RuleSelection { files, groups, ..self.selection(request) };
            let mut own = self.own_groups(wanted, detail).await?;
            own.found.retain(|group| part.contains(&group.key()));
            let others = outside.found.extract_if(.., |group| part.contains(&group.key())).collect();
            let picked = self.pick(own, Groups { found: others, warnings: Vec::new() }, request).await?;
            found.extend(picked.found.into_iter().filter(|group| !group.rules.is_empty()));
            warnings.extend(picked.warnings);
            size = size.saturating_mul(PAGE_FACTOR);
        }
        // Also for a group that the client may not see.
        if from.is_some() && !found.first().is_some_and(|group| is_first(&group.key())) {
            let why = "no group has it. If groups were changed, begin at the first page";
            return Err(invalid("group_next_token", why));
        }
        Ok(Groups { found, warnings: warnings.into_iter().collect() })
    }

    fn selection(&self, request: &RulesRequest) -> RuleSelection {
        let [files, groups, rules] =
            [&request.file, &request.rule_group, &request.rule_name].map(|all| all.iter().cloned().collect());
        let is_alerting =
            Some(request.r#type()).filter(|kind| *kind != Type::All).map(|kind| kind == Type::Alert);
        let tenants = self.tenants().and_then(visible::marks);
        RuleSelection { tenants, files, groups, rules, is_alerting, needs_alerts: false }
    }

    /// The groups of the nodes, as the client sees them.
    async fn own_groups(&self, wanted: RuleSelection, detail: GroupDetail) -> Result<Groups, ApiError> {
        let selectors = self.selectors().filter(|_| detail != GroupDetail::Owner).cloned();
        // Its alerts may be what makes a rule visible.
        let detail = if selectors.is_some() { GroupDetail::Alerts } else { detail };
        let mut own = self.node.rules().groups(wanted, detail).await;
        if let Some(scope) = self.tenants() {
            visible::retain_groups(scope, &mut own.groups);
        }
        if let Some(selectors) = selectors {
            let (metrics, groups) = (self.visible_metrics(&mut own.warnings).await, own.groups);
            own.groups = compute(move || metrics.visible_groups(&selectors, groups)).await?;
        }
        if self.is_external {
            add_external_labels(&mut own.groups, &own.external_labels);
        }
        Ok(Groups { found: own.groups, warnings: own.warnings })
    }

    async fn endpoint_groups(&self, request: &RulesRequest, via: &[String]) -> Groups {
        let request = ApiResourceRequest::Rules(request.clone());
        let WithWarnings { found, warnings } = self.endpoint_reports::<Vec<GroupReport>>(&request, via).await;
        Groups { found: found.into_iter().flatten().collect(), warnings }
    }

    async fn pick(&self, own: Groups, outside: Groups, request: &RulesRequest) -> Result<Groups, ApiError> {
        // Unless the answer is for another program, the external replica labels of endpoints are removed already.
        let labels = &self.querier.limits().replica_labels;
        let names = if self.is_external { &labels.names[..] } else { labels.of_own_series() }.to_vec();
        let request = request.clone();
        let all = own.found.into_iter().chain(outside.found);
        let found = compute(move || pick_groups(merged_groups(all, &names), &request)).await?;
        let found = found.map_err(|e| ApiError::bad_data(e.to_string()))?;
        Ok(Groups { found, warnings: [own.warnings, outside.warnings].concat() })
    }
}
