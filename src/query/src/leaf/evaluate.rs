//! Evaluates a part of a query over blocks of this node, for a pushdown.

use std::sync::Arc;

use koios_promql::{QueryPlan, parse};

use crate::leaf::head_copies::rows;
use crate::leaf::local_querier::LocalQuerier;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, SeriesForm};
use crate::request::pushdown::{PushdownRequest, PushdownResult, steps};
use crate::samples::merge::MergedList;
use crate::samples::sample_reader::SampleReader;
use crate::traits::run_cancellable;

impl LocalQuerier {
    /// Evaluates a part of a query over blocks of this node. Dropping the future stops the work.
    ///
    /// # Errors
    /// When the query is invalid or exceeds a limit.
    pub(crate) async fn evaluate(&self, request: &PushdownRequest) -> Result<PushdownResult, QueryError> {
        let plan = self.plan_of(request)?;
        let what = request.what.clone();
        let Some(select) = plan.selects().get(what.input) else { return Ok(Err("no such part".into())) };
        let scope =
            FragmentRequest { mint: select.min_time_ms, maxt: select.max_time_ms, ..request.scope.clone() };
        let answer = self.select(&scope, request.matchers(select), SeriesForm::Chunks).await?;
        if let Some(m) = answer.missing.first() {
            return Ok(Err(format!("a block is missing: {}", m.detail)));
        }
        let (only_if_smaller, memory) = (request.only_if_smaller, Arc::new(self.memory.request()));
        let reader = SampleReader { tenants: request.tenant.clone(), ..SampleReader::default() };
        let row_bytes = steps(&request.params).saturating_mul(8);
        run_cancellable(&*self.pool, move |stop| {
            let list = MergedList::new(vec![answer.series], reader);
            let bytes: usize = list.series.iter().map(|s| s.chunk_bytes()).sum();
            if only_if_smaller && (list.series.len() as i64).saturating_mul(row_bytes) >= bytes as i64 {
                return Ok(Err("fetching the chunks needs less data than pushdown".into()));
            }
            rows(&plan, &what, list, &stop.control(memory))
        })
        .await?
    }

    /// The plan of the query, with the limits of this node.
    pub(super) fn plan_of(&self, request: &PushdownRequest) -> Result<QueryPlan, QueryError> {
        let mut params = request.params.clone();
        params.limits.bytes_max = self.limits.bytes_max;
        params.limits.series_max = self.limits.series_max;
        Ok(QueryPlan::new(&parse(&request.query)?, &params)?)
    }
}
