//! Retention by series, its preview, and rewrites of history.

mod commands;
mod mistakes;
mod model;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMeta, BlockMetaExtras, BlockWriter, list_blocks};
use koios_chunk::{Aggregate, encode_floats};
use koios_cluster_tests::binary::koios;
use koios_cluster_tests::push::ms;
use koios_cluster_tests::{Node, NodeSpec};
use koios_model::{BlockId, Labels, SampleColumns};
use koios_store::CatalogueView;

const TIMEOUT: Duration = Duration::from_secs(180);
const HOUR: i64 = 3_600_000;
const INTERVAL: usize = 150_000;

/// Values by series and time.
type Samples = BTreeMap<Labels, BTreeMap<i64, i64>>;

/// The hour that begins this many days ago, at midnight.
fn days_ago(days: i64) -> i64 {
    (ms() / (24 * HOUR) - days) * 24 * HOUR
}

/// A retention under which the samples before a full hour have expired, for the next 55 minutes.
fn kept_from(t: i64) -> String {
    format!("{}s", (ms() - t) / 1000 - 300)
}

fn samples(series: &[Labels], (from, until): (i64, i64)) -> Samples {
    let values = |labels: &Labels| {
        (from + 7000..until)
            .step_by(INTERVAL)
            .map(|t| (t, t / 1000 % 100_000 + (labels.hash64() % 97) as i64))
            .collect()
    };
    series.iter().map(|labels| (labels.clone(), values(labels))).collect()
}

/// Adds a block to a bucket directory, as a node would have cut it.
fn write_block(bucket: &Path, series: &[Labels], range: (i64, i64)) -> BlockId {
    let id = BlockId::from_parts(range.1 as u64, series[0].hash64().into());
    let mut writer = BlockWriter::create(bucket, id).unwrap();
    for (labels, values) in samples(series, range) {
        writer
            .add_series(&labels, &encode_floats(values.into_iter().map(|(t, v)| (t, v as f64)), 50))
            .unwrap();
    }
    let tenant = series[0].get("__koios_tenant__").map(|name| ("tenant_id", name));
    let thanos = Some(ThanosMeta::new("koios", tenant.into_iter().chain([("replica", "0")])));
    writer.finish(range.0, range.1, BlockMetaExtras { thanos, ..Default::default() }).unwrap().ulid
}

/// The blocks of a resolution that are neither replaced nor marked for deletion.
fn blocks(bucket: &Path, resolution: i64) -> Vec<PathBuf> {
    let unmarked =
        list_blocks(bucket).unwrap().into_iter().filter(|b| !b.path.join("deletion-mark.json").exists());
    let metas = unmarked.filter_map(|b| Some((b.id, BlockMeta::read(&b.path).ok()?.into())));
    let view = CatalogueView::new(metas.collect(), BTreeMap::new());
    view.active_blocks()
        .filter(|m| m.resolution() == resolution)
        .map(|m| bucket.join(m.ulid.to_string()))
        .collect()
}

/// Of two values at one time the greater stays, as in Koios.
fn add(all: &mut Samples, labels: Labels, values: impl IntoIterator<Item = (i64, i64)>) {
    let mut known = all.remove(&labels).unwrap_or_default();
    for (t, v) in values {
        known.entry(t).and_modify(|old| *old = v.max(*old)).or_insert(v);
    }
    all.extend((!known.is_empty()).then_some((labels, known)));
}

/// The raw samples of a block, or the counts of its windows.
fn stored_in(block: &Block) -> Result<Samples, String> {
    let is_raw = block.meta().resolution() == 0;
    let mut all = Samples::new();
    for series in block.select(&[], i64::MIN, i64::MAX).map_err(|e| e.to_string())? {
        let mut read = SampleColumns::default();
        for chunk in series.chunks {
            let chunk = if is_raw { chunk } else { chunk.aggregate(Aggregate::Count).unwrap().unwrap() };
            chunk.read(i64::MIN, i64::MAX, &mut read).unwrap();
        }
        add(&mut all, series.labels, read.iter().map(|s| (s.t, s.v as i64)));
    }
    Ok(all)
}

/// The same of all blocks of one resolution in some buckets.
fn stored(buckets: &[PathBuf], resolution: i64) -> Result<Samples, String> {
    let mut all = Samples::new();
    for dir in buckets.iter().flat_map(|bucket| blocks(bucket, resolution)) {
        for (labels, values) in stored_in(&Block::open(&dir).map_err(|e| e.to_string())?)? {
            add(&mut all, labels, values);
        }
    }
    Ok(all)
}

/// Names the first difference.
fn same(what: &str, found: &Samples, wanted: &Samples) -> Result<(), String> {
    for (labels, values) in found.iter().chain(wanted).filter(|_| found != wanted) {
        for t in values.keys() {
            let [found, wanted] = [found, wanted].map(|all| all.get(labels).and_then(|values| values.get(t)));
            if found != wanted {
                return Err(format!("{what}: {labels} has {found:?} at {t}, not {wanted:?}"));
            }
        }
    }
    Ok(())
}

fn bucket_flag(bucket: &Path) -> String {
    std::fs::create_dir_all(bucket).unwrap();
    format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", bucket.display())
}

/// A node with a configuration file of its own.
fn node(name: &str, root: &Path, config: &str) -> NodeSpec {
    let spec = NodeSpec::new(name, root)
        .without_block_checks()
        .arg("--web.enable-admin-api")
        .arg("--web.enable-lifecycle");
    let file = spec.dir.with_extension("yml");
    std::fs::write(&file, config).unwrap();
    spec.config(&file)
}

async fn reload(node: &Node, config: &str) -> (u16, String) {
    std::fs::write(node.spec.dir.with_extension("yml"), config).unwrap();
    node.api().post_form("/-/reload", "").await.unwrap()
}

/// The output of a subcommand, as an error if it fails.
fn run(root: &Path, args: &[&str]) -> Result<String, String> {
    let out = std::process::Command::new(koios()).args(args).current_dir(root).output().unwrap();
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    if out.status.success() { Ok(text) } else { Err(text) }
}
