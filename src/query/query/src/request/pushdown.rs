//! The select of a query that other nodes read for a pushdown, and the part that they evaluate.

use std::sync::Arc;

use koios_model::Matcher;
use koios_promql::{PushdownParts, QueryParams};
use koios_store::{BlockRanges, CatalogueView};

use crate::request::fragment::FragmentRequest;
use crate::request::taken_shares::TakenShares;
use crate::samples::sample_reader::SampleReader;

/// Why all copies of a select are fetched instead of a pushdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its text")]
pub enum Fallback {
    #[error("data may be missing")]
    MissingData,
    #[error("some blocks are coarser than the requested resolution")]
    Resolution,
    #[error("endpoints beside the cluster take part")]
    Endpoints,
    #[error("the request asks for external labels, or leaves out this node")]
    Request,
    #[error("nodes did not answer in time")]
    Node,
}

/// The names of `Fallback` in metrics, in its order.
pub(crate) const FALLBACKS: [&str; 5] = ["missing_data", "resolution", "endpoints", "request", "node"];

/// The part of a query that a node should evaluate.
#[derive(Clone, Debug)]
pub struct PushdownRequest {
    /// Times, limits and blocks. The head is always read. The limit on series is for those of the result, not for copies.
    pub scope: FragmentRequest,
    /// Text of the whole query.
    pub query: String,
    /// Time range and step. The limits are those of the node that evaluates.
    pub params: QueryParams,
    /// Which parts of it. If no rows are asked for, only their select counts.
    pub what: PushdownParts,
    /// The heads that are asked (`Member::head_id`). Blocks that are copies of them have nothing else.
    pub heads: Arc<[String]>,
    /// Tenants, replicas and shard. The node that evaluates takes the rest from the query.
    pub reader: SampleReader,
    /// What sites evaluate. It does not travel: a peer is told its blocks.
    pub taken: TakenShares,
}

impl PushdownRequest {
    /// The blocks that may have samples which the heads that are asked do not have.
    pub(crate) fn blocks(
        &self,
        catalogue: &CatalogueView,
        matchers: &[Matcher],
    ) -> Result<BlockRanges, Fallback> {
        let scope = &self.scope;
        let mut blocks =
            catalogue.matching_block_ranges((scope.mint, scope.maxt), scope.max_resolution_ms, [matchers]);
        let is_asked = |head: &str| self.heads.iter().any(|asked| asked == head);
        blocks.retain(|id, _| {
            !catalogue.blocks()[id].copied_head().is_some_and(is_asked)
                && !self.taken.has_block(&catalogue.blocks()[id])
        });
        // What is read of such a block depends on what all nodes have beyond the range: see `finest_samples`.
        if blocks.keys().any(|id| catalogue.blocks()[id].resolution() > scope.max_resolution_ms) {
            return Err(Fallback::Resolution);
        }
        if catalogue.knows_blocks_from(scope.mint) { Ok(blocks) } else { Err(Fallback::MissingData) }
    }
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
            PushdownRequest { heads, scope, ..pushdown_request() }
                .blocks(catalogue, &[])
                .ok()
                .map(|blocks| Vec::from_iter(blocks.into_keys()))
        };
        assert_eq!(blocks(&["a/7", "c/1"], 0, &catalogue).unwrap(), ids[1..]);
        assert_eq!(blocks(&[], 0, &catalogue).unwrap(), ids);
        assert_eq!(blocks(&["a/7"], 10, &catalogue).unwrap(), []);
        assert_eq!(blocks(&[], 0, &CatalogueView::default()), None, "the bucket was not read");
    }
}
