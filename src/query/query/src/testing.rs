//! Members and views for the tests of this crate.

use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block::meta::ThanosMeta;
use koios_cluster::{ClusterView, Member};
use koios_model::BlockId;
use koios_promql::{PushdownParts, QueryParams};

use crate::request::pushdown::PushdownRequest;
use crate::{FragmentRequest, SelectParams};

/// A ready member on a bucket.
pub fn member(name: &str, bucket: &str) -> Member {
    let mut member = koios_test_members::member(name, "z", 1);
    member.record.bucket = bucket.into();
    member
}

/// A request for all series, without limits.
pub fn scope() -> FragmentRequest {
    SelectParams::default().fragment(false, Vec::new(), false)
}

/// A view of `me` over `members`.
pub fn view(me: &str, members: Vec<Member>) -> ClusterView {
    let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
    ClusterView { seq: 1, me: me.into(), cluster: "test".into(), members, ..ClusterView::default() }
}

/// A request to evaluate a sum over the head.
pub fn pushdown_request() -> PushdownRequest {
    PushdownRequest {
        reader: Default::default(),
        taken: Default::default(),
        scope: FragmentRequest { own: true, ..scope() },
        query: "sum(x)".into(),
        params: QueryParams { lookback_ms: 7, ..QueryParams::range(1, 9, 2) },
        what: PushdownParts { input: 3, location: (1, 5), partial: true, ..PushdownParts::default() },
        heads: ["a/7".to_owned()].into(),
    }
}

/// A block of the first ten milliseconds, which may be a copy of a head.
pub fn block_meta(n: u64, copied: Option<&str>) -> (BlockId, Arc<BlockMeta>) {
    let id = BlockId::from_parts(n, 1);
    let text = format!(
        r#"{{"ulid":"{id}","minTime":0,"maxTime":10,"stats":{{}},"compaction":{{"level":1,"sources":["{id}"]}},"version":1}}"#
    );
    let mut meta: BlockMeta = serde_json::from_str(&text).unwrap();
    let mut thanos = ThanosMeta::default();
    copied.into_iter().for_each(|head| thanos.set_copied_head(head));
    meta.thanos = Some(thanos);
    (id, Arc::new(meta))
}
