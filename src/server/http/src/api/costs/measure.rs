//! Measures what the series with each value of some labels cost: by queries, and in the indexes of all buckets.

use std::collections::BTreeMap;

use koios_deletion::bucket_reports::{BytesByLabel, BytesRequest};
use koios_frontend::Caller;
use koios_model::format::go_quote;
use koios_model::{METRIC_NAME, Matcher};
use koios_promql::{QueryValue, SampleValue};
use koios_query::{MaxResolution, MissingRange, QueryOptions, QueryRequest};
use koios_tenant::TenantScope;

use crate::api_state::ApiState;
use crate::codec::response::ApiError;

/// Three figures for each combination of values.
pub(super) type Groups = BTreeMap<Vec<String>, [f64; 3]>;

/// Values, and their figures.
type Group<const N: usize> = (Vec<String>, [f64; N]);

/// Which series count, and how they are grouped.
pub(super) struct CostRequest {
    pub by: Vec<String>,
    pub matchers: Vec<Matcher>,
    pub tenants: Option<TenantScope>,
    pub caller: Caller,
}

fn selector<'a>(matchers: impl Iterator<Item = &'a Matcher>, more: &[&str]) -> String {
    let all = matchers.map(Matcher::to_string).chain(more.iter().map(|text| (*text).to_owned()));
    format!("{{{}}}", Vec::from_iter(all).join(","))
}

impl CostRequest {
    /// The series of the last two hours, which are about those of the head, how many of them are from the last hour, and the
    /// samples a second of the last five minutes.
    pub async fn series(
        &self,
        state: &ApiState,
        time_ms: i64,
        warnings: &mut Vec<String>,
    ) -> Result<Groups, ApiError> {
        // Looking at costs is no use of a metric.
        let all = selector(self.matchers.iter(), &[r#"__name__!="""#, r#"__ignore_usage__="""#]);
        let by = Vec::from_iter(self.by.iter().map(|name| go_quote(name))).join(",");
        let samples = format!("sum by ({by}) (count_over_time({all}[5m]))");
        let queries = [
            format!("count by ({by}) (last_over_time({all}[2h]))"),
            format!("count by ({by}) (last_over_time({all}[1h] offset 1h))"),
            if self.by.iter().any(|name| name == METRIC_NAME) {
                // This keeps the name, which count_over_time has marked for removal.
                format!(r#"label_replace({samples}, "__name__", "$1", "__name__", "(.*)")"#)
            } else {
                samples
            },
        ];
        let mut groups = Groups::new();
        for (at, query) in queries.into_iter().enumerate() {
            let options = QueryOptions {
                resolution: MaxResolution::Fixed(0),
                skips_remote_read: true,
                skips_sites: true,
                delays_name_removal: at == 2,
                tenants: self.tenants.clone(),
                ..QueryOptions::default()
            };
            let (start_ms, end_ms, lookback_ms, timeout_ms, partial) = (time_ms, time_ms, None, None, None);
            let request = QueryRequest {
                query,
                start_ms,
                end_ms,
                step_ms: 0,
                lookback_ms,
                timeout_ms,
                partial,
                options,
            };
            let response = state.frontend.query(request, self.caller.clone()).await?.response;
            warnings.extend(response.gaps.iter().map(MissingRange::to_warning));
            let QueryValue::Vector(rows) = response.output.value else {
                return Err(ApiError::internal("an aggregation returned no vector"));
            };
            for row in rows {
                let values = self.by.iter().map(|name| row.labels.value(name).to_owned()).collect();
                if let SampleValue::Float(value) = row.value {
                    groups.entry(values).or_default()[at] = value;
                }
            }
        }
        for [series, older, samples] in groups.values_mut() {
            (*older, *samples) = ((*series - *older).max(0.0), *samples / 300.0);
        }
        Ok(groups)
    }

    /// The bytes in all buckets, those of the last week, and those of the week before.
    pub async fn bytes(&self, state: &ApiState, time_ms: i64, warnings: &mut Vec<String>) -> Groups {
        let scope = self.tenants.as_ref();
        let allowed =
            scope.and_then(TenantScope::selectors).map_or_else(|| vec![Vec::new()], |s| s.all().to_vec());
        let request = BytesRequest {
            by: self.by.clone(),
            selectors: allowed.iter().map(|one| selector(one.iter().chain(&self.matchers), &[])).collect(),
            tenants: scope.filter(|scope| scope.has_tenants()).map(|scope| {
                [
                    scope.to_string(),
                    scope.default_tenant().to_owned(),
                    scope.shown_label().unwrap_or_default().to_owned(),
                ]
            }),
            time_ms,
        };
        let (buckets, absent) =
            state.node.deletions().ask_buckets::<BytesByLabel>(&state.calls, &request).await;
        let unread: u64 = buckets.iter().map(|bucket| bucket.unread).sum();
        warnings.extend(absent);
        warnings
            .extend((unread > 0).then(|| format!("blocks that cannot be read are not counted: {unread}")));
        let mut groups = Groups::new();
        for (values, bytes) in buckets.into_iter().flat_map(|bucket| bucket.groups) {
            add(groups.entry(values).or_default(), &bytes.map(f64::round));
        }
        groups
    }
}

fn add<const N: usize>(sums: &mut [f64; N], more: &[f64; N]) {
    sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

/// The `limit` groups with the largest figures, and the sums of the others. A group without values is among the others.
pub(super) fn largest<const N: usize>(
    groups: BTreeMap<Vec<String>, [f64; N]>,
    limit: usize,
) -> (Vec<Group<N>>, Option<[f64; N]>) {
    let (mut others, mut named): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|(values, _)| values.is_empty());
    named.sort_by(|(_, a), (_, b)| b.partial_cmp(a).unwrap_or(std::cmp::Ordering::Equal));
    others.extend(named.drain(limit.min(named.len())..));
    let mut sums = None;
    others.iter().for_each(|(_, more)| add(sums.get_or_insert([0.0; N]), more));
    (named, sums)
}
