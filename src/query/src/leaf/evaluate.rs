//! Evaluates a part of a query over blocks of this node, for a pushdown.

use std::sync::Arc;

use koios_promql::{QueryControl, QueryPlan, parse};

use crate::leaf::local_querier::LocalQuerier;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, SeriesForm};
use crate::request::pushdown::{PushdownRequest, PushdownResult, steps};
use crate::samples::merge::{MergedList, merge_lists};
use crate::samples::sample_reader::SampleReader;
use crate::traits::run_cancellable;

impl LocalQuerier {
    /// Evaluates a part of a query over blocks of this node. Dropping the future stops the work.
    ///
    /// # Errors
    /// When the query is invalid or exceeds a limit.
    pub async fn evaluate(&self, request: &PushdownRequest) -> Result<PushdownResult, QueryError> {
        let mut params = request.params.clone();
        params.limits.bytes_max = self.limits.bytes_max;
        params.limits.series_max = self.limits.series_max;
        let plan = QueryPlan::new(&parse(&request.query)?, &params)?;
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
        run_cancellable(&*self.pool, move |stop| {
            let list = merge_lists(vec![answer.series], &reader);
            let bytes: usize = list.iter().map(|s| s.chunk_bytes()).sum();
            if only_if_smaller && list.len() as i64 * steps(&params).saturating_mul(8) >= bytes as i64 {
                return Ok(Err("fetching the chunks needs less data than pushdown".into()));
            }
            let stop = stop.clone();
            let control = QueryControl::with_deadline(move || stop.is_set()).with_memory(memory);
            let rows = plan.evaluate_part(
                &what,
                Box::new(MergedList { series: list, reader: SampleReader::default() }),
                &control,
            )?;
            Ok(rows.ok_or_else(|| "pushdown would lose series".to_owned()))
        })
        .await?
    }
}
