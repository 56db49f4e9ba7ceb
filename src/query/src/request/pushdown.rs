//! A part of a query that another node evaluates, and which of its copies of series it uses for that.

use std::sync::Arc;

use koios_model::{BlockId, Matcher};
use koios_promql::{PushdownPart, PushdownRows, QueryParams, Select};
use koios_tenant::TenantScope;

use koios_store::CatalogueView;

use crate::request::fragment::FragmentRequest;

/// The part of a query that a node should evaluate.
#[derive(Clone, Debug)]
pub struct PushdownRequest {
    /// Blocks and shard.
    pub scope: FragmentRequest,
    /// Text of the whole query.
    pub query: String,
    /// Time range and step. The limits are those of the node that evaluates.
    pub params: QueryParams,
    /// Which part of it.
    pub what: PushdownPart,
    /// Decline when the chunks are smaller than the result.
    pub only_if_smaller: bool,
    /// The heads that are asked (`Member::head_id`). Blocks that are copies of them have nothing else.
    pub heads: Arc<[String]>,
    /// The one tenant whose data is read, if the asking node has tenants.
    pub tenant: Option<Arc<TenantScope>>,
}

impl PushdownRequest {
    /// The matchers for the stored series of a select of the query.
    pub(crate) fn matchers(&self, select: &Select) -> Vec<Matcher> {
        let mut matchers = select.matchers.clone();
        if let Some(scope) = &self.tenant {
            scope.restrict(&mut matchers);
        }
        matchers
    }

    /// The blocks that may have samples which the heads that are asked do not have.
    pub(crate) fn blocks_beside_heads(
        &self,
        catalogue: &CatalogueView,
        (mint, maxt): (i64, i64),
    ) -> Vec<BlockId> {
        let copied =
            |id: &BlockId| catalogue.blocks().get(id).and_then(|m| m.copied_head().map(str::to_owned));
        let mut blocks = catalogue.covering_blocks(mint, maxt);
        blocks.retain(|id| copied(id).is_none_or(|head| !self.heads.contains(&head)));
        blocks
    }
}

/// The rows of the result, or why chunks have to be fetched.
pub(crate) type PushdownResult = Result<PushdownRows, String>;

/// Number of steps of a query.
pub(crate) fn steps(params: &QueryParams) -> i64 {
    match params.step_ms {
        0 => 1,
        step => (params.end_ms - params.start_ms) / step + 1,
    }
}

/// What a node does with each of its copies, by position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyChoice {
    pub evaluate: CopyBits,
    pub send: CopyBits,
}

/// A bit for each copy, starting with the lowest bit of the first byte.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyBits(pub Vec<u8>);

impl CopyBits {
    pub(crate) fn new(copies: usize) -> Self {
        Self(vec![0; copies.div_ceil(8)])
    }

    pub(crate) fn set(&mut self, at: usize) {
        self.0[at / 8] |= 1 << (at % 8);
    }

    pub(crate) fn has(&self, at: usize) -> bool {
        self.0.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use koios_block::BlockMeta;
    use koios_block::meta::ThanosMeta;

    use super::*;
    use crate::testing::scope;

    #[test]
    fn copies_of_heads_that_are_asked_are_not_needed() {
        let block = |n: u64, copied: Option<&str>| {
            let id = BlockId::from_parts(n, 1);
            let text = format!(
                r#"{{"ulid":"{id}","minTime":0,"maxTime":10,"stats":{{}},"compaction":{{"level":1,"sources":["{id}"]}},"version":1}}"#
            );
            let mut meta: BlockMeta = serde_json::from_str(&text).unwrap();
            let mut thanos = ThanosMeta::default();
            copied.into_iter().for_each(|head| thanos.set_copied_head(head));
            meta.thanos = Some(thanos);
            (id, Arc::new(meta))
        };
        let all = [block(1, Some("a/7")), block(2, Some("a/6")), block(3, Some("b/7")), block(4, None)];
        let ids = all.each_ref().map(|(id, _)| *id);
        let catalogue = CatalogueView::new(all.into_iter().collect(), BTreeMap::new());
        let request = |heads: &[&str]| PushdownRequest {
            tenant: None,
            scope: scope(),
            query: "x".into(),
            params: QueryParams::instant(5),
            what: PushdownPart { input: 0, place: (1, 1), partial: true, mean: false },
            only_if_smaller: false,
            heads: heads.iter().map(|h| (*h).to_owned()).collect(),
        };
        assert_eq!(request(&["a/7", "c/1"]).blocks_beside_heads(&catalogue, (0, 5)), ids[1..]);
        assert_eq!(request(&[]).blocks_beside_heads(&catalogue, (0, 5)), ids, "an earlier version asks");
        assert_eq!(request(&["a/7"]).blocks_beside_heads(&catalogue, (10, 20)), []);
    }
}
