//! A node without a shared bucket in the simulation: its blocks are on its disk. The choice of the retention is real code.

use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster_config::setting_choice::{SettingState, ValueSource, keeps};
use koios_config::cluster_settings::{CLUSTER_SETTINGS, ClusterSetting, RETENTION};
use koios_ledger::Event;
use koios_model::BlockId;
use serde_json::json;

use super::node::{Bug, Process};
use super::storage::meta_of;
use super::types::{BlockData, Msg};

fn retention_setting() -> &'static ClusterSetting {
    CLUSTER_SETTINGS.iter().find(|s| s.name == RETENTION).expect("BUG: no setting for the retention")
}

impl Process {
    /// Puts samples into the own bucket. `is_expected`: another node had them a moment ago.
    pub(super) fn add_block(&mut self, data: Rc<BlockData>, is_expected: bool) -> Option<BlockId> {
        let id = BlockId::from_parts(self.wall as u64, u128::from(self.rng.next_number()));
        let meta = Arc::new(meta_of(id, &data)?);
        if is_expected {
            self.disk.ledger.apply(Event::BlockExpected(&meta));
        }
        self.disk.blocks.insert(id, (meta, data));
        self.list_own_blocks();
        Some(id)
    }

    /// Imports history.
    pub fn import(&mut self, data: BlockData) {
        let id = self.add_block(Rc::new(data), false);
        if let Some(id) = id.filter(|_| self.common.bug == Bug::ImportCountsAsCopied) {
            let meta = &self.disk.blocks[&id].0;
            let revision = self.disk.ledger.revision();
            self.disk.ledger.apply(Event::BlockCompared { meta, revision, is_zone_safe: true });
        }
    }

    pub(super) fn list_own_blocks(&mut self) {
        self.loaded = self.disk.blocks.iter().map(|(id, (_, data))| (*id, data.clone())).collect();
        let metas: Vec<Arc<BlockMeta>> = self.disk.blocks.values().map(|(meta, _)| meta.clone()).collect();
        self.listed(&metas);
        self.disk.ledger.apply(Event::Listed { catalogue: &self.catalogue, now_ms: self.wall });
    }

    /// The first node has a retention of a year. The others have none of their own, and follow.
    pub(super) fn retention(&self) -> SettingState {
        let (source, time) =
            if self.me == 0 { (ValueSource::Own, "1y") } else { (ValueSource::Default, "15d") };
        let configured = || SettingState { source, value: json!({ "time": time }), changed_ms: 0 };
        self.disk.retention.clone().unwrap_or_else(configured)
    }

    pub(super) fn follow_retention(&mut self, of_peer: &SettingState) {
        if self.common.bug != Bug::RetentionOfNode {
            let followed =
                self.retention().follow(retention_setting(), &[of_peer], json!({ "time": "15d" }), false);
            self.disk.retention = Some(followed);
        }
    }

    /// Tells the peers the retention, and applies it each minute.
    pub(super) fn apply_retention(&mut self) {
        if self.ticks % 10 == 1 {
            for to in 0..self.common.names.len() {
                self.send(to, Msg::Retention(self.retention()));
            }
        }
        if self.ticks.is_multiple_of(60) {
            let kept_ms =
                keeps(retention_setting(), &self.retention().value).map_or(0, |kept| kept[0] as i64);
            let is_old = |meta: &BlockMeta| meta.max_time < self.wall - kept_ms;
            let old =
                Vec::from_iter(self.disk.blocks.values().filter(|(m, _)| is_old(m)).map(|(m, _)| m.ulid));
            self.disk.ledger.apply(Event::BlocksRetired(&old));
            self.disk.blocks.retain(|id, _| !old.contains(id));
            self.list_own_blocks();
        }
    }
}
