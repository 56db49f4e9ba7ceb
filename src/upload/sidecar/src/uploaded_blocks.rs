//! Which blocks of the bucket have data of the Prometheus, and with which external labels.
//!
//! The catalogue has the external labels of every block in the bucket. A block belongs to this Prometheus if its id, or
//! the id of a block that it was compacted from, is known from the data directory. Without `--prometheus.data-dir`, a
//! block belongs to the Prometheus if it has the current or former external labels (`former_labels`). Uploads that have
//! begun count too, because other nodes may see a new block before this node does. Bound: the number of blocks in the
//! data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_block::{BlockMeta, list_blocks};
use koios_model::{BlockId, Labels};
use koios_store::CatalogueView;
use parking_lot::Mutex;

use super::former_labels::FormerLabels;
use super::label_history::{BlockLabels, LabelHistory};

/// Value of `source` in blocks that a compactor of Thanos wrote.
const COMPACTOR: &str = "compactor";

/// Derives the `LabelHistory` of the Prometheus from its blocks in the bucket.
pub struct UploadedBlocks {
    catalogue: Arc<ArcSwap<CatalogueView>>,
    state: Mutex<State>,
}

struct State {
    /// Blocks of the data directory with the blocks that they were compacted from; `None` without that directory.
    local: Option<BTreeMap<BlockId, Vec<BlockId>>>,
    /// Uploads that have begun and that the catalogue does not show yet.
    uploads: BTreeMap<BlockId, BlockLabels>,
    former: FormerLabels,
    last: Option<LastHistory>,
}

/// The last history, with the catalogue and the labels that it was derived from.
struct LastHistory {
    view: Arc<CatalogueView>,
    current: Labels,
    history: Arc<LabelHistory>,
}

impl UploadedBlocks {
    /// Knows no block of the Prometheus yet.
    pub fn new(catalogue: Arc<ArcSwap<CatalogueView>>, former: FormerLabels) -> Self {
        let state = State { local: None, uploads: BTreeMap::new(), former, last: None };
        Self { catalogue, state: Mutex::new(state) }
    }

    /// Reads which blocks are in the data directory. If that fails, the last list stays.
    pub fn scan(&self, dir: &Path) {
        let Ok(found) = list_blocks(dir) else { return };
        let known = self.state.lock().local.clone().unwrap_or_default();
        let sources = |id: BlockId, path: &Path| match known.get(&id) {
            Some(sources) => Some(sources.clone()),
            // A block that is being written or deleted has no readable meta.json.
            None => BlockMeta::read(path).ok().map(|meta| meta.compaction.sources),
        };
        let local = found.iter().filter_map(|b| Some((b.id, sources(b.id, &b.path)?))).collect();
        let mut state = self.state.lock();
        if state.local.as_ref() != Some(&local) {
            state.uploads.retain(|id, _| local.contains_key(id));
            state.local = Some(local);
            state.last = None;
        }
    }

    /// Records the labels that the Prometheus has at `now_ms`. Must be called before `history` gets these labels.
    pub fn observe(&self, labels: &Labels, now_ms: i64) {
        let mut state = self.state.lock();
        if state.former.observe(labels, now_ms) {
            state.last = None;
        }
    }

    /// The labels with which a block is uploaded. From now on its samples have these labels.
    pub fn begin_upload(&self, meta: &BlockMeta, current: &Labels) -> Labels {
        let labels = self.history(current).for_block(meta.min_time).clone();
        let mut state = self.state.lock();
        state.uploads.insert(meta.ulid, (meta.min_time, meta.max_time, labels.clone()));
        state.last = None;
        labels
    }

    /// The labels of all samples, if the Prometheus has the labels `current` now.
    pub fn history(&self, current: &Labels) -> Arc<LabelHistory> {
        let view = self.catalogue.load_full();
        let mut state = self.state.lock();
        if let Some(last) = &state.last
            && Arc::ptr_eq(&last.view, &view)
            && last.current == *current
        {
            return last.history.clone();
        }
        state.uploads.retain(|id, _| !view.blocks().contains_key(id));
        let mut blocks: Vec<BlockLabels> = state.uploads.values().cloned().collect();
        let local =
            state.local.as_ref().map(|local| local.iter().flat_map(|(id, from)| from.iter().chain([id])));
        let local: Option<BTreeSet<&BlockId>> = local.map(Iterator::collect);
        for meta in view.active_blocks().filter(|m| m.is_foreign()) {
            let Some(thanos) = &meta.thanos else { continue };
            let is_here = match &local {
                Some(local) => {
                    meta.compaction.sources.iter().chain([&meta.ulid]).any(|id| local.contains(id))
                }
                None => state.former.has_block(&thanos.labels, meta.max_time, thanos.source == COMPACTOR),
            };
            if is_here {
                blocks.push((meta.min_time, meta.max_time, Labels::from_pairs(&thanos.labels)));
            }
        }
        let history = Arc::new(LabelHistory::new(current.clone(), blocks));
        state.last = Some(LastHistory { view, current: current.clone(), history: history.clone() });
        history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(site: &str) -> Labels {
        Labels::from_pairs([("site", site)])
    }

    fn id(n: u64) -> BlockId {
        BlockId::from_parts(n, 0)
    }

    /// A block of two hours; `sources` are the blocks that it was made from.
    fn meta(n: u64, hours: i64, sources: &[u64], thanos: &str) -> BlockMeta {
        let (from, to) = (hours * 3_600_000, (hours + 2) * 3_600_000);
        let sources: Vec<String> = sources.iter().map(|s| format!("\"{}\"", id(*s))).collect();
        let text = format!(
            r#"{{"ulid":"{}","minTime":{from},"maxTime":{to},"compaction":{{"level":1,"sources":[{}]}},"version":1{thanos}}}"#,
            id(n),
            sources.join(",")
        );
        BlockMeta::parse(text.as_bytes()).unwrap()
    }

    fn in_bucket(n: u64, hours: i64, sources: &[u64], site: &str) -> BlockMeta {
        let thanos = format!(r#","thanos":{{"labels":{{"site":"{site}"}},"source":"sidecar"}}"#);
        meta(n, hours, sources, &thanos)
    }

    fn view(blocks: Vec<BlockMeta>) -> Arc<CatalogueView> {
        let blocks = blocks.into_iter().map(|m| (m.ulid, Arc::new(m))).collect();
        Arc::new(CatalogueView::new(blocks, BTreeMap::new()))
    }

    fn put(dir: &Path, meta: &BlockMeta) {
        let at = dir.join(meta.ulid.to_string());
        std::fs::create_dir_all(&at).unwrap();
        meta.write(&at).unwrap();
    }

    #[test]
    fn blocks_are_recognized_by_the_ids_in_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let catalogue = Arc::new(ArcSwap::new(view(vec![])));
        let blocks = UploadedBlocks::new(catalogue.clone(), FormerLabels::open(dir.path(), "http://p"));
        (1..4).for_each(|n| put(dir.path(), &meta(n, n as i64 * 2, &[n], "")));
        blocks.scan(dir.path());
        let site = |current: &str, hours: i64| {
            blocks.history(&labels(current)).for_block(hours * 3_600_000).value("site").to_owned()
        };
        assert_eq!(site("new", 2), "new");
        assert_eq!(blocks.begin_upload(&meta(1, 2, &[1], ""), &labels("old")), labels("old"));
        assert_eq!((site("new", 2), site("new", 4)), ("old".into(), "new".into()), "from its beginning");
        // Another Prometheus has the new labels of this one for other times.
        catalogue.store(view(vec![in_bucket(9, 2, &[1, 7], "old"), in_bucket(8, 4, &[8], "other")]));
        assert_eq!((site("new", 2), site("new", 4)), ("old".into(), "new".into()), "merged by a compactor");
        assert_eq!(blocks.begin_upload(&meta(2, 4, &[2], ""), &labels("new")), labels("new"));
        assert_eq!([2, 4, 6].map(|hours| site("newer", hours)), ["old", "new", "newer"]);
    }

    #[test]
    fn without_the_directory_blocks_are_recognized_by_their_labels() {
        let dir = tempfile::tempdir().unwrap();
        let catalogue = view(vec![in_bucket(1, 2, &[1], "old"), in_bucket(2, 8, &[2], "old")]);
        let former = FormerLabels::open(dir.path(), "http://p");
        let blocks = UploadedBlocks::new(Arc::new(ArcSwap::new(catalogue)), former);
        blocks.observe(&labels("old"), 0);
        blocks.observe(&labels("new"), 5 * 3_600_000);
        let history = blocks.history(&labels("new"));
        assert_eq!(history.for_block(2 * 3_600_000), &labels("old"));
        assert_eq!(history.for_block(8 * 3_600_000), &labels("new"), "now another one has the old labels");
    }
}
