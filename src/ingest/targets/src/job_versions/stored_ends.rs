//! Ends the series that an earlier process of this node has scraped, if another target has taken their place since.
//!
//! No scraper knows them, so they are found in the head: the series with the labels of the target and a sample of its last scrape.

use std::collections::HashMap;
use std::sync::Arc;

use futures::StreamExt;
use koios_heads::shard_routing::RoutedWrites;
use koios_heads::{HeadViews, SampleWrite, ShardAffinity, WriteKey};
use koios_model::{Matcher, stale_nan};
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
    ends: &HashMap<u64, (u64, TargetEnd)>,
) -> Result<Vec<(u64, Vec<SampleWrite>)>, Failure> {
    let mut all = Vec::new();
    for up in head.select(&[Matcher::equal("__name__", "up")], i64::MIN, i64::MAX)? {
        let target = up.labels.without(&["__name__", "__type__", "__unit__"]);
        let Some((&(key, end), last)) = ends.get(&target.hash64()).zip(up.chunks.last()) else { continue };
        // If the same labels go on, the scrapes of this process are not those that end.
        let before_ms = if end.continues_series() { end.time(i64::MIN) - 1 } else { last.max_time };
        let samples = up.read(before_ms - LOOKBACK_MS_MAX, before_ms)?;
        let Some((&last_ms, value)) = samples.times.last().zip(samples.values.last()) else { continue };
        let t = end.time(last_ms);
        if koios_model::is_stale(*value) || t - last_ms > LOOKBACK_MS_MAX {
            continue;
        }
        let matchers = Vec::from_iter(target.iter().map(|(name, value)| Matcher::equal(name, value)));
        let mut series = head.select(&matchers, last_ms, i64::MAX)?;
        series.retain(|one| {
            one.slot == up.slot && one.chunks.last().is_some_and(|chunk| chunk.max_time == last_ms)
        });
        let writes = series.into_iter().map(|one| SampleWrite {
            series: WriteKey::Labels(one.slot, one.labels),
            t,
            v: stale_nan().into(),
        });
        all.push((key, writes.collect()));
    }
    Ok(all)
}

/// Writes the staleness markers of these targets.
pub(super) async fn write(
    heads: Arc<HeadViews>,
    writer: Arc<WriterSetup>,
    ends: Vec<(TargetMark, TargetEnd)>,
) {
    let ends =
        Arc::new(HashMap::from_iter(ends.into_iter().map(|(mark, end)| (mark.labels, (mark.key, end)))));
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
