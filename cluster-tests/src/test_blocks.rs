//! Blocks with known content, and a node that serves them.
//!
//! For tests of queries that must not depend on when something was scraped.

use std::path::Path;
use std::time::Duration;

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_model::{BlockId, Labels, SampleColumns};

use crate::{Node, NodeSpec, until};

/// Start of every test block: a multiple of two hours, in milliseconds.
pub const START_MS: i64 = 1_700_006_400_000 / 7_200_000 * 7_200_000;
/// Interval between samples, in milliseconds.
pub const INTERVAL_MS: i64 = 15_000;
const FIRST_RANGE: (i64, i64) = (START_MS, START_MS + 7_200_000);

/// Writes a two-hour block of this cluster to `dir`. The series must be sorted by labels.
pub fn write_block(dir: &Path, series: impl IntoIterator<Item = (Labels, SampleColumns)>) {
    write_block_at(dir, FIRST_RANGE, series);
}

/// As `write_block`, for another time range. Its end is exclusive.
pub fn write_block_at(
    dir: &Path,
    range: (i64, i64),
    series: impl IntoIterator<Item = (Labels, SampleColumns)>,
) {
    write_block_of(dir, range, ("test", &[("replica", "0")]), series);
}

/// As `write_block`, but the producer is a Prometheus with these external labels.
pub fn write_foreign_block(
    dir: &Path,
    external: &[(&str, &str)],
    series: impl IntoIterator<Item = (Labels, SampleColumns)>,
) {
    write_block_of(dir, FIRST_RANGE, ("sidecar", external), series);
}

/// Writes a block with this source and these external labels. Its id depends on its start alone.
pub fn write_block_of(
    dir: &Path,
    (start, end): (i64, i64),
    (source, external): (&str, &[(&str, &str)]),
    series: impl IntoIterator<Item = (Labels, SampleColumns)>,
) {
    std::fs::create_dir_all(dir).expect("block directory");
    let id = BlockId::from_parts(start as u64, 42);
    let mut w = BlockWriter::create(dir, id).expect("block writer");
    for (labels, columns) in series {
        w.add_series(&labels, &encode_xor(&columns, 120)).expect("series");
    }
    let labels = external.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
    let thanos = ThanosMeta { labels, source: source.into(), ..ThanosMeta::default() };
    let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
    w.finish(start, end, extras).expect("finished block");
}

/// Samples every 15 s from the start of the block.
pub fn samples(n: i64, value: impl Fn(i64) -> f64) -> SampleColumns {
    let mut columns = SampleColumns::default();
    for k in 0..n {
        columns.push(START_MS + k * INTERVAL_MS, value(k));
    }
    columns
}

/// A node that scrapes nothing and serves the blocks in `bucket`. `koios` is the YAML of that section of the
/// configuration.
pub fn serving(root: &Path, bucket: &Path, koios: &str) -> NodeSpec {
    let (config, objstore) = (root.join("serving.yml"), root.join("serving-bucket.yml"));
    let text = format!("global: {{evaluation_interval: 1m}}\nkoios: {{{koios}}}\n");
    std::fs::write(&config, text).expect("configuration");
    let text = format!("type: FILESYSTEM\nconfig: {{directory: {}}}\n", bucket.display());
    std::fs::write(&objstore, text).expect("bucket configuration");
    NodeSpec::new("n", root).config(&config).arg(format!("--objstore.config-file={}", objstore.display()))
}

/// Waits until the node returns data of the block: the result of `query` in its middle must be one number.
pub async fn served(node: &Node, query: &str) {
    node.ready().await;
    let (api, at) = (node.api(), START_MS as f64 / 1000.0 + 3600.0);
    until("the block is served", Duration::from_secs(30), || api.number(query, at)).await;
}
