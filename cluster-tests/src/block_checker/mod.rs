//! Checks every bucket directory that a test's nodes write to: after any compaction, deduplication, downsampling,
//! retention and deletion, queries must still find exactly the right samples.
//!
//! The check starts with the first node on a directory (`NodeSpec::start`) and hard-links each new block beside the
//! test's storage (`block_links`). When the last node is gone, each visible compacted block is compared with its
//! sources (`lineage`, `compare`, `series`), and so are sources that were compacted themselves. The samples of each
//! deleted block must be in a block that still exists. A fault fails the test, unless it fails already.
//!
//! Not checked: remote stores, which have no directory; nodes that a test starts in other ways (`full_disk`); and
//! blocks whose sources were deleted before they could be linked or cannot be read. These are printed, and a test that
//! needs some blocks to be compared calls `checked`. If a test sets its own retention, deleted blocks are not reported.
//! Bounds: `SAMPLES_MAX` decoded samples each time the nodes end, and a twentieth of a core for watching the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use koios_model::BlockId;
use koios_objstore::{BucketConfig, Provider};
use koios_store::CatalogueView;
use parking_lot::Mutex;

mod block_links;
mod compare;
mod lineage;
mod series;

use block_links::BlockLinks;
use compare::CompareResult;
use lineage::SourceBlocks;
use series::DedupRule;

/// Maximum number of samples decoded when the nodes end.
const SAMPLES_MAX: u64 = 20_000_000;
/// Minimum time between two scans of the directory.
const PAUSE: Duration = Duration::from_millis(25);
/// How much older than the newest block a block may get before a node deletes it from its own directory, milliseconds.
const KEPT_MS: i64 = 15 * 24 * 3_600_000;

/// The checked directories by path, with the blocks seen and the results. The data is small.
static WATCHED: Mutex<BTreeMap<PathBuf, Arc<CheckedBucket>>> = Mutex::new(BTreeMap::new());

struct CheckedBucket {
    bucket: PathBuf,
    /// How long blocks are kept, milliseconds.
    kept_ms: i64,
    links: Mutex<BlockLinks>,
    writers: Mutex<BucketWriters>,
    findings: Mutex<CheckResults>,
}

#[derive(Default)]
struct BucketWriters {
    count: usize,
    looking: Option<(Sender<()>, JoinHandle<()>)>,
}

/// Results so far.
#[derive(Default)]
struct CheckResults {
    /// Compacted blocks that were checked, and whether they could be compared.
    made: BTreeMap<BlockId, bool>,
    /// Blocks whose samples were found missing.
    missing: BTreeSet<BlockId>,
}

/// A writer to a bucket directory. The check runs when the last one is dropped.
pub struct BucketUser(Arc<CheckedBucket>);

/// Starts the check for the bucket directory of a node with these flags. Returns `None` for a remote store, and prints
/// that.
pub fn of_node(storage: &Path, args: &[String]) -> Option<BucketUser> {
    let root = storage.parent().unwrap_or(storage);
    let writer = bucket_of(storage, args).map(|(bucket, kept_ms)| watch(&bucket, root, kept_ms));
    if writer.is_none() {
        eprintln!("block checker: blocks of {} are on a remote store and not looked at", storage.display());
    }
    writer
}

/// The directory of a node's blocks, and how long it keeps them: 0 if the test sets a retention.
fn bucket_of(storage: &Path, args: &[String]) -> Option<(PathBuf, i64)> {
    let value =
        |flag: &str| args.iter().find_map(|a| a.strip_prefix(flag)?.strip_prefix('=').map(str::to_owned));
    let text = |flag: &str| value(flag).map(|f| std::fs::read_to_string(f).unwrap_or_default());
    let said = args.iter().cloned().chain(text("--config.file")).any(|t| t.contains("retention"));
    let Some(yaml) = value("--objstore.config").or_else(|| text("--objstore.config-file")) else {
        return Some((storage.join("bucket"), if said { 0 } else { KEPT_MS }));
    };
    let base = storage.parent().unwrap_or(storage);
    match BucketConfig::parse(&yaml, base, &|name| std::env::var(name).ok()).ok()? {
        BucketConfig { provider: Provider::Filesystem(dir), prefix, .. } => {
            Some((dir.join(prefix).components().collect(), if said { 0 } else { i64::MAX }))
        }
        _ => None,
    }
}

/// Starts the check for `bucket`. It ends when the returned value and all others for the same directory are dropped.
/// Hard links are created below `root`, which must be on the same file system. A block is kept until it ends `kept_ms`
/// before the newest one.
pub fn watch(bucket: &Path, root: &Path, kept_ms: i64) -> BucketUser {
    let mut all = WATCHED.lock();
    let watched = all.entry(bucket.to_owned()).or_insert_with(|| {
        let free = (0..).map(|n| root.join(format!("checked-blocks-{n}"))).find(|p| !p.exists());
        let side = free.unwrap_or_else(|| root.join("checked-blocks"));
        let made = std::fs::create_dir_all(&side);
        made.unwrap_or_else(|e| panic!("{}: {e}", side.display()));
        let links = Mutex::new(BlockLinks::new(bucket, &side));
        let (writers, findings) = Default::default();
        Arc::new(CheckedBucket { bucket: bucket.to_owned(), kept_ms, links, writers, findings })
    });
    let watched = watched.clone();
    drop(all);
    let mut writers = watched.writers.lock();
    writers.count += 1;
    if writers.looking.is_none() {
        let (stop, stopped) = channel();
        let me = watched.clone();
        let looking = std::thread::spawn(move || {
            let mut pause = PAUSE;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let begun = Instant::now();
                me.links.lock().scan(false);
                pause = PAUSE.max(begun.elapsed() * 20);
            }
        });
        writers.looking = Some((stop, looking));
    }
    drop(writers);
    BucketUser(watched)
}

/// Number of compacted blocks in a bucket directory that were compared with their sources. Updated when the nodes end.
pub fn checked(bucket: &Path) -> usize {
    let watched = WATCHED.lock().get(bucket).cloned();
    watched.map_or(0, |w| w.findings.lock().made.values().filter(|compared| **compared).count())
}

impl BucketUser {
    /// Drops this writer and returns the result of `checked`.
    pub fn end(self) -> usize {
        let bucket = self.0.bucket.clone();
        drop(self);
        checked(&bucket)
    }
}

impl Drop for BucketUser {
    fn drop(&mut self) {
        let mut writers = self.0.writers.lock();
        writers.count -= 1;
        if writers.count > 0 {
            return;
        }
        if let Some((stop, looking)) = writers.looking.take() {
            drop(stop);
            let _ = looking.join();
        }
        if std::thread::panicking() {
            return;
        }
        let faults = self.0.check_block();
        drop(writers);
        assert!(faults.is_empty(), "{}:\n  {}", self.0.bucket.display(), faults.join("\n  "));
    }
}

impl CheckedBucket {
    /// Checks the blocks that were not checked before and returns the faults.
    fn check_block(&self) -> Vec<String> {
        let begun = Instant::now();
        let (mut links, mut findings) = (self.links.lock(), self.findings.lock());
        if !links.scan(true) {
            eprintln!("block checker: the directory {} is not there", self.bucket.display());
            let early = "the test's scratch directory went before the last node. Drop the node first";
            return if links.is_kept() { Vec::new() } else { vec![early.to_owned()] };
        }
        let mut faults = Vec::new();
        let mut budget = SAMPLES_MAX;
        let before = findings.made.len();
        let deleted = links.has_deletions();
        let metas = links.seen.values().filter(|s| s.there && !s.marked).map(|s| &s.meta);
        let view = CatalogueView::new(metas.map(|m| (m.ulid, m.clone().into())).collect(), BTreeMap::new());
        let mut next: Vec<BlockId> = view.active_blocks().map(|m| m.ulid).collect();
        while let Some(id) = next.pop() {
            let Some(seen) = links.seen.get(&id).filter(|s| lineage::is_made(s)) else { continue };
            if findings.made.contains_key(&id) {
                continue;
            }
            let origin = lineage::origin(&seen.meta, &links.seen, deleted);
            let verdict = compared(&links, id, &origin, &mut budget);
            findings.made.insert(id, matches!(verdict, CompareResult::Same | CompareResult::Differs(_)));
            match verdict {
                CompareResult::Same => {}
                CompareResult::Differs(hours) => {
                    faults.push(format!("block {id}, made of {origin:?}, differs from them:"));
                    faults.extend(hours.into_iter().map(|h| format!("  {h}")));
                }
                CompareResult::Unknown(why) => eprintln!("block checker: block {id} is not looked at: {why}"),
                CompareResult::TooMuch => {
                    eprintln!("block checker: block {id} is not looked at: too many samples")
                }
            }
            match origin {
                SourceBlocks::Merged(from) => next.extend(from),
                SourceBlocks::Coarse(from) => next.push(from),
                SourceBlocks::Unseen(_) => {}
            }
        }
        for id in lineage::missing(&links.seen, self.kept_ms) {
            if findings.missing.insert(id) && holds_samples(&links, id) {
                faults.push(format!("block {id} is gone, and no block that is there has its samples"));
            }
        }
        for (id, why) in &links.unseen {
            eprintln!("block checker: block {id} was not seen: {why}");
        }
        let compared = findings.made.values().filter(|c| **c).count();
        eprintln!(
            "block checker: {}: {} blocks seen, {} made ones looked at now, {compared} compared so far; {} samples, {:?}",
            self.bucket.display(),
            links.seen.len(),
            findings.made.len() - before,
            SAMPLES_MAX - budget,
            begun.elapsed()
        );
        faults
    }
}

fn compared(links: &BlockLinks, made: BlockId, origin: &SourceBlocks, budget: &mut u64) -> CompareResult {
    let from = match origin {
        SourceBlocks::Merged(from) => &from[..],
        SourceBlocks::Coarse(from) => std::slice::from_ref(from),
        SourceBlocks::Unseen(why) => return CompareResult::Unknown(why.clone()),
    };
    let mut sources = Vec::with_capacity(from.len());
    for id in from {
        match links.open(*id) {
            Ok(block) => sources.push(block),
            Err(e) => return CompareResult::Unknown(format!("source {id}: {e}")),
        }
    }
    let block = match links.open(made) {
        Ok(block) => block,
        Err(e) => return CompareResult::Differs(vec![format!("it cannot be read: {e}")]),
    };
    if matches!(origin, SourceBlocks::Coarse(_)) {
        return compare::coarse(&sources[0], &block, budget);
    }
    // Blocks of other producers may have been deduplicated by either rule. If labels were removed, it was usually by
    // penalty.
    let labels = block.meta().external_labels();
    let rules = if sources.iter().all(|s| s.meta().external_labels() == labels) {
        [DedupRule::Exact, DedupRule::Penalty]
    } else {
        [DedupRule::Penalty, DedupRule::Exact]
    };
    if !block.meta().is_foreign() {
        return compare::merged(&sources, &block, DedupRule::Exact, budget);
    }
    match compare::merged(&sources, &block, rules[0], budget) {
        CompareResult::Differs(_) => compare::merged(&sources, &block, rules[1], budget),
        verdict => verdict,
    }
}

/// Whether a block has samples that are not deleted. One that cannot be read counts as empty.
fn holds_samples(links: &BlockLinks, id: BlockId) -> bool {
    let Ok(block) = links.open(id) else { return false };
    let Ok(mut walk) = series::SeriesWalk::new([&block]) else { return false };
    while let Ok(Some((_, parts))) = walk.advance() {
        if parts.iter().flatten().any(|(_, chunks)| !chunks.is_empty()) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests;
