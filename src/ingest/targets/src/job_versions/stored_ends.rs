//! Ends the series that an earlier process of this node has scraped, if another target has taken their place since.
//!
//! No scraper knows them, so they are found in the head: the series with the labels of the target whose newest sample is from
//! before the start, and has a time of its schedule. Results of rules and series of other targets have other times.

use std::collections::HashMap;
use std::sync::Arc;

use futures::StreamExt;
use koios_heads::shard_routing::RoutedWrites;
use koios_heads::{HeadViews, SampleWrite, ShardAffinity, WriteKey};
use koios_model::{Matcher, stale_nan};
use koios_scrape::next_due;
use koios_tsdb::HeadView;
use koios_versions::{TargetEnd, TargetMark};

use crate::scrape_writer::WriterSetup;

/// Queries no longer show a series whose last sample is older than this at its end, milliseconds.
const LOOKBACK_MS_MAX: i64 = 3_600_000;

/// Targets whose markers share a sync of the WAL.
const APPENDS_AT_ONCE: usize = 16;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The markers of each target, with its key.
fn markers(
    head: &HeadView,
    ends: &HashMap<u64, Vec<(TargetMark, TargetEnd)>>,
) -> Result<Vec<(u64, Vec<SampleWrite>)>, Failure> {
    let ups = head.idle_since_start(&[Matcher::equal("__name__", "up")])?;
    let targets = ups.into_iter().map(|(_, up, _)| up.without(&["__name__", "__type__", "__unit__"]));
    let mut all = Vec::new();
    for (hash, target) in HashMap::<_, _>::from_iter(targets.map(|target| (target.hash64(), target))) {
        for (mark, end) in ends.get(&hash).into_iter().flatten() {
            let matchers = Vec::from_iter(target.iter().map(|(name, value)| Matcher::equal(name, value)));
            let is_scheduled = |t: &i64| next_due(mark.key, mark.interval_ms, t - 1) == *t;
            let marker = |(slot, labels, last_ms): (_, _, Option<i64>)| {
                let last_ms = last_ms.filter(is_scheduled)?;
                let t = Some(end.time(last_ms)).filter(|t| t - last_ms <= LOOKBACK_MS_MAX)?;
                Some(SampleWrite { series: WriteKey::Labels(slot, labels), t, v: stale_nan().into() })
            };
            all.push((mark.key, head.idle_since_start(&matchers)?.into_iter().filter_map(marker).collect()));
        }
    }
    Ok(all)
}

/// Writes the staleness markers of these targets.
pub(super) async fn write(
    heads: Arc<HeadViews>,
    writer: Arc<WriterSetup>,
    ends: Vec<(TargetMark, TargetEnd)>,
) {
    let mut by_labels = HashMap::<_, Vec<_>>::new();
    ends.into_iter().for_each(|(mark, end)| by_labels.entry(mark.labels).or_default().push((mark, end)));
    let ends = Arc::new(by_labels);
    let written = async {
        for head in heads.all()? {
            let ends = ends.clone();
            let found = writer.pool.run(move || markers(&head, &ends)).await??;
            let appends = found.into_iter().map(|(key, writes)| {
                let mut routed = RoutedWrites::new(
                    writer.router.shard_count(),
                    writes.len(),
                    ShardAffinity::BySource(key),
                );
                writes.into_iter().for_each(|write| routed.add(write));
                writer.router.append(routed)
            });
            let mut appends =
                futures::stream::iter(Vec::from_iter(appends)).buffer_unordered(APPENDS_AT_ONCE);
            while let Some(appended) = appends.next().await {
                appended?;
            }
        }
        Ok::<_, Failure>(())
    };
    if let Err(err) = written.await {
        tracing::warn!(%err, "could not write stale markers for targets that were replaced while this node was down");
    }
}
