//! Pushdown over recent samples: the nodes whose heads hold them evaluate a part of a query.
//!
//! Several heads have copies of a series. Each node first lists its copies and the times of their samples
//! (`head_copies` in `leaf`). This node then chooses one copy of each series to be evaluated where it is, or has all
//! copies sent if one alone is not enough (`copy_choice`); those it merges and evaluates itself. After any failure
//! the chunks are fetched as usual. Limits: those of the query on series, and of each node on its fragment.

use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{join, join_all};
use koios_chunk::{SeriesChunks, SeriesCopy};
use koios_cluster::{ClusterView, Member};
use koios_promql::{PushdownRows, QueryPlan, parse};

use super::copy_choice::choose;
use crate::coordinator::completeness::missing_ranges;
use crate::coordinator::fragment_plan;
use crate::coordinator::select::Coordinator;
use crate::leaf::head_copies::{rows, window};
use crate::request::error::QueryError;
use crate::request::pushdown::{CopyChoice, PushdownRequest, PushdownResult};
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;
use crate::samples::merge::MergedList;
use crate::traits::{run_cancellable, run_on_pool};

/// With fewer matching series in the own head the chunks are fetched: that takes one request to each node instead of
/// two.
const COPIES_MIN: usize = 500;

/// The final response of a node: its rows, and the chunks it was asked for.
pub(crate) type HeadAnswer = (PushdownResult, Vec<SeriesChunks>);

/// Channels to the call to one node.
pub(crate) struct HeadExchange {
    pub copies: oneshot::Sender<Vec<SeriesCopy>>,
    pub choice: oneshot::Receiver<CopyChoice>,
}

impl Coordinator {
    /// Rows of a part of a query from all heads. The inner `None` means that it failed and chunks have to be fetched,
    /// the outer one that it was not tried.
    pub(super) async fn push_heads(
        &self,
        view: &Arc<ClusterView>,
        request: &PushdownRequest,
        select: &SelectParams,
    ) -> Option<Option<Vec<PushdownRows>>> {
        // If this fails there must be time left to fetch chunks.
        let (mint, maxt, timeout) = (select.mint, select.maxt, select.timeout / 2);
        let avoid = |m: &Member| self.should_avoid(m);
        let first = fragment_plan::plan_fragments(
            view,
            &self.local_querier.catalogue.load(),
            &[],
            &avoid,
            (mint, maxt),
        );
        let others = || first.fragments.iter().filter(|f| f.node.name != view.me);
        if others().next().is_none() || !missing_ranges(&first.absent, mint, maxt).is_empty() {
            return None;
        }
        let declined =
            |why: &str| tracing::debug!(reason = why, "pushdown not possible; fetching chunks instead");
        if self.local_querier.head.matching(&select.matchers) < COPIES_MIN {
            return None;
        }
        let (mut copy_lists, mut choices, mut exchanges) = (Vec::new(), Vec::new(), Vec::new());
        for f in others() {
            let (copies, copy_list) = oneshot::channel();
            let (choice_made, choice) = oneshot::channel();
            copy_lists.push(copy_list);
            choices.push(choice_made);
            let exchange = HeadExchange { copies, choice };
            exchanges.push(self.evaluate_heads_at(&f.node, view.ring_hash(), request, exchange, timeout));
        }
        let (own_copies, own_list) = oneshot::channel();
        let (own_made, own_choice) = oneshot::channel();
        copy_lists.push(own_list);
        choices.push(own_made);
        let choosing = async {
            let holders = join_all(copy_lists).await.into_iter().collect::<Result<Vec<_>, _>>().ok()?;
            let most = request.scope.series_max;
            let window = part_window(request).ok()?;
            let made = run_on_pool(&*self.local_querier.pool, move || choose(&window, &holders, most))
                .await
                .ok()??;
            choices.into_iter().zip(made).try_for_each(|(to, choice)| to.send(choice)).ok()
        };
        let own = async {
            let mut held = self.local_querier.find_copies(request).await.map_err(|e| e.to_string())??;
            let nothing = || "another holder declined".to_owned();
            own_copies.send(std::mem::take(&mut held.copies)).map_err(|_| nothing())?;
            let choice = own_choice.await.map_err(|_| nothing())?;
            self.local_querier.answer(request, held, choice).await.map_err(|e| e.to_string())
        };
        let names: Vec<&String> = others().map(|f| &f.node.name).chain([&view.me]).collect();
        let (exchanges, begun) = (join_all(exchanges), self.hedger.now_us());
        let (_, (others, own)) = join(choosing, join(exchanges, own)).await;
        let others = others.into_iter().map(|a| a.map_err(|e| e.message().to_owned()));
        let answers: Result<Vec<HeadAnswer>, String> = others.chain([own]).collect();
        let rows = match answers {
            Ok(answers) => self.joined(request, answers).await,
            Err(why) => Err(why),
        };
        for (name, rows) in names.into_iter().zip(rows.iter().flatten()) {
            select.trace.add(name, "pushdown", SourceCost::of_rows(rows, &[], self.micros_since(begun)));
        }
        Some(rows.map_err(|why| declined(&why)).ok())
    }

    /// Joins the rows of all nodes with those of the series that were sent.
    async fn joined(
        &self,
        request: &PushdownRequest,
        answers: Vec<HeadAnswer>,
    ) -> Result<Vec<PushdownRows>, String> {
        let (mut parts, mut sent) = (Vec::new(), Vec::new());
        for (evaluated, series) in answers {
            parts.push(evaluated?);
            sent.extend(series);
        }
        if !sent.is_empty() {
            let (request, memory) = (request.clone(), Arc::new(self.local_querier.memory.request()));
            let work = run_cancellable(&*self.local_querier.pool, move |stop| {
                let plan = QueryPlan::new(&parse(&request.query)?, &request.params)?;
                let merged = MergedList::new(vec![sent], Default::default());
                rows(&plan, &request.what, merged, &stop.control(memory))
            });
            let rows = work.await.and_then(|rows| rows).map_err(|e| e.to_string())?;
            parts.push(rows?);
        }
        Ok(parts)
    }
}

fn part_window(request: &PushdownRequest) -> Result<koios_chunk::Window, QueryError> {
    let plan = QueryPlan::new(&parse(&request.query)?, &request.params)?;
    let select = plan.selects().get(request.what.input);
    let select = select.ok_or_else(|| QueryError::Internal("no such part".into()))?;
    Ok(window(select, request.params.lookback_ms))
}
