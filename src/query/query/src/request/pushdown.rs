//! The select of a query that other nodes read for a pushdown, and the part that they evaluate.

use std::sync::Arc;

use koios_chunk::Window;
use koios_model::{BlockId, Matcher};
use koios_promql::{PushdownPart, QueryParams, Select};
use koios_tenant::TenantScope;

use koios_store::CatalogueView;

use crate::request::fragment::FragmentRequest;

/// Maximum number of blocks that a node reads for one request.
const BLOCKS_MAX: usize = 64;

/// The part of a query that a node should evaluate.
#[derive(Clone, Debug)]
pub struct PushdownRequest {
    /// Times, limits and blocks. The head is always read, and the shard holds only for the blocks.
    pub scope: FragmentRequest,
    /// Text of the whole query.
    pub query: String,
    /// Time range and step. The limits are those of the node that evaluates.
    pub params: QueryParams,
    /// Which part of it. If no rows are asked for, only its select counts.
    pub what: PushdownPart,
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

    /// The blocks that may have samples which the heads that are asked do not have. `None` if they are not known or too
    /// many, or if one is downsampled or of another producer: how those are read depends on the whole query.
    pub(crate) fn raw_blocks(&self, catalogue: &CatalogueView, matchers: &[Matcher]) -> Option<Vec<BlockId>> {
        let (scope, mut blocks) = (&self.scope, Vec::new());
        for id in catalogue.covering_block_ranges(scope.mint, scope.maxt, scope.max_resolution_ms).into_keys()
        {
            let meta = catalogue.blocks().get(&id)?;
            let is_copy = meta.copied_head().is_some_and(|head| self.heads.iter().any(|asked| asked == head));
            if is_copy || catalogue.is_of_other_tenant(id, matchers) {
                continue;
            }
            if meta.is_foreign() || meta.resolution() > 0 {
                return None;
            }
            blocks.push(id);
        }
        (catalogue.was_read() && blocks.len() <= BLOCKS_MAX).then_some(blocks)
    }
}

/// The samples that a select reads.
pub(crate) fn window(select: &Select, lookback_ms: i64) -> Window {
    let (mint, maxt) = (select.min_time_ms, select.max_time_ms);
    let newest_at = (select.hints.range_ms == 0).then(|| mint.saturating_add(lookback_ms - 1));
    Window { mint, maxt, newest_at }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{block_meta, pushdown_request, scope};

    #[test]
    fn copies_of_heads_that_are_asked_are_not_needed() {
        let all = [
            block_meta(1, Some("a/7")),
            block_meta(2, Some("a/6")),
            block_meta(3, Some("b/7")),
            block_meta(4, None),
        ];
        let ids = all.each_ref().map(|(id, _)| *id);
        let catalogue = CatalogueView::new(all.into_iter().collect(), Default::default());
        let blocks = |heads: &[&str], mint, catalogue: &CatalogueView| {
            let heads = heads.iter().map(|h| (*h).to_owned()).collect();
            let scope = FragmentRequest { mint, maxt: mint + 5, ..scope() };
            PushdownRequest { heads, scope, ..pushdown_request() }.raw_blocks(catalogue, &[])
        };
        assert_eq!(blocks(&["a/7", "c/1"], 0, &catalogue).unwrap(), ids[1..]);
        assert_eq!(blocks(&[], 0, &catalogue).unwrap(), ids);
        assert_eq!(blocks(&["a/7"], 10, &catalogue).unwrap(), []);
        assert_eq!(blocks(&[], 0, &CatalogueView::default()), None, "the bucket was not read");
    }
}
