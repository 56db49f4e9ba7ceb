//! Ends the series that an earlier process of this node has scraped, if another target has taken their place since.
//!
//! No scraper knows them, so they are found in the head.

use std::collections::HashMap;
use std::sync::Arc;

use futures::StreamExt;
use koios_heads::shard_routing::RoutedWrites;
use koios_heads::{SampleWrite, ShardAffinity, WriteKey};
use koios_model::{Matcher, stale_nan};
use koios_tsdb::HeadView;
use koios_versions::{TargetEnd, TargetMark};

use crate::scrape_writer::WriterSetup;
use crate::scrape_writer::live_series::left_open;

/// Queries no longer show a series whose last sample is older than this at its end, milliseconds.
const LOOKBACK_MS_MAX: i64 = 3_600_000;

/// Targets whose markers share a sync of the WAL.
const APPENDS_AT_ONCE: usize = 16;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The markers of each target, with its key.
fn markers(
    (shard, head): (usize, &HeadView),
    ends: &HashMap<u64, Vec<(TargetMark, TargetEnd)>>,
) -> Result<Vec<(u64, Vec<SampleWrite>)>, Failure> {
    let ups = head.idle_since_start(&[Matcher::equal("__name__", "up")])?;
    let targets = ups
        .into_iter()
        .filter_map(|(up, _)| Some(head.series(up)?.1.without(&["__name__", "__type__", "__unit__"])));
    let mut all = Vec::new();
    for (hash, target) in HashMap::<_, _>::from_iter(targets.map(|target| (target.hash64(), target))) {
        for (mark, end) in ends.get(&hash).into_iter().flatten() {
            let marker = |(id, last_ms): (_, i64)| {
                let t = Some(end.time(last_ms)).filter(|t| t - last_ms <= LOOKBACK_MS_MAX)?;
                Some(SampleWrite { series: WriteKey::Id(id), t, v: stale_nan().into() })
            };
            let open = left_open((shard, head), &target, (mark.key, mark.interval_ms))?;
            all.push((mark.key, open.into_iter().filter_map(marker).collect()));
        }
    }
    Ok(all)
}

/// Writes the staleness markers of these targets.
pub(super) async fn write(writer: Arc<WriterSetup>, ends: Vec<(TargetMark, TargetEnd)>) {
    let mut by_labels = HashMap::<_, Vec<_>>::new();
    ends.into_iter().for_each(|(mark, end)| by_labels.entry(mark.labels).or_default().push((mark, end)));
    let ends = Arc::new(by_labels);
    let written = async {
        for (shard, head) in writer.heads.all()?.into_iter().enumerate() {
            let ends = ends.clone();
            let found = writer.pool.run(move || markers((shard, &head), &ends)).await??;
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
