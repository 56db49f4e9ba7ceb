//! Reads what the cluster has stored of pushed series, for the totals of OTLP deltas.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use koios_model::{Labels, MatchType, Matcher, SystemClock};
use koios_query::request::fragment::SeriesForm;
use koios_query::{Deadline, EndpointOptions, Querier, QueryError, SelectParams};
use koios_remote_api::PushError;
use koios_remote_api::read::series_reader::{SeriesLookup, SeriesReader, StoredChunks};
use koios_tenant::STORED_LABEL;
use koios_tenant::names::stored_labels;

use crate::replica_client::unavailable;
use crate::write_relabel::{Relabelling, new_labels};

const TIMEOUT: Duration = Duration::from_secs(3);
const SELECT_BYTES_MAX: u64 = 128 << 20;
/// A label whose values have more bytes together does not narrow a select.
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// Reads through the querier of this node, without the limits of the tenant's queries.
pub struct ClusterSeries {
    /// Reads heads and blocks.
    pub querier: Arc<Querier>,
    /// The rules that series pass before they are stored.
    pub relabel: Relabelling,
}

/// Matchers that select at least these series.
fn matchers(series: &[&Labels]) -> Vec<Matcher> {
    let matcher = |(name, first): (&str, &str)| {
        let values = series.iter().map(|labels| labels.get(name)).collect::<Option<BTreeSet<&str>>>()?;
        if values.len() == 1 {
            return Some(Matcher::equal(name, first));
        }
        let mut pattern = String::new();
        for value in values {
            pattern.extend((!pattern.is_empty()).then_some('|'));
            pattern.extend(
                value
                    .chars()
                    .flat_map(|c| r"\.+*?()|[]{}^$".contains(c).then_some('\\').into_iter().chain([c])),
            );
        }
        (pattern.len() <= PATTERN_BYTES_MAX).then(|| Matcher::new(MatchType::Regex, name, pattern).ok())?
    };
    series.first().map(|first| first.iter().filter_map(matcher).collect()).unwrap_or_default()
}

#[async_trait::async_trait]
impl SeriesReader for ClusterSeries {
    async fn read(&self, lookup: SeriesLookup<'_>) -> Result<StoredChunks, PushError> {
        let mut found = StoredChunks { series: vec![None; lookup.series.len()], is_complete: true };
        let mut positions = HashMap::new();
        let rules = self.relabel.current();
        for (at, labels) in lookup.series.into_iter().enumerate() {
            if let Some(stored) = new_labels(&stored_labels(labels, lookup.mark), &rules) {
                positions.entry(stored).or_insert_with(Vec::new).push(at);
            }
        }
        if positions.is_empty() {
            return Ok(found);
        }
        let mut matchers = matchers(&Vec::from_iter(positions.keys()));
        matchers.push(Matcher::equal(STORED_LABEL, lookup.mark.unwrap_or_default()));
        let params = SelectParams {
            query_id: "otlp-deltas".to_owned(),
            mint: lookup.times.0,
            maxt: lookup.times.1,
            matchers,
            bytes_max: SELECT_BYTES_MAX,
            deadline: Deadline::after(SystemClock::shared(), TIMEOUT),
            outside: EndpointOptions { skips_all: true, ..EndpointOptions::default() },
            ..SelectParams::default()
        };
        let (view, form) =
            (self.querier.view(), if lookup.has_chunks { SeriesForm::Chunks } else { SeriesForm::Labels });
        match self.querier.coordinator().select_unmerged(&view, &params, form).await {
            Ok((copies, gaps)) => {
                found.is_complete = gaps.is_empty();
                for copy in copies {
                    for at in positions.get(&copy.labels).into_iter().flatten() {
                        found.series[*at].get_or_insert_default().extend(copy.chunks.iter().cloned());
                    }
                }
            }
            // A retry would meet the same limit.
            Err(QueryError::Limit(_)) => found.is_complete = false,
            Err(error) => {
                return Err(unavailable(format!("the stored totals of deltas cannot be read: {error}")));
            }
        }
        Ok(found)
    }
}
