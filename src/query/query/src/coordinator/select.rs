//! Fetches the data of one select from the whole cluster: sends the requests of each round, and merges the responses
//! into series.
//!
//! `fragment_scheduler` decides which node is asked for what in each round. Here the requests are sent, within the
//! timeout of the query.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use koios_chunk::{InternedList, SeriesChunks};
use koios_cluster::ownership::replica_placement::FACTOR_MAX;
use koios_cluster::{ClusterView, Member};
use koios_model::{Matcher, TextSet};
use koios_promql::SeriesSet;
use koios_store::endpoints::EndpointSet;

use crate::coordinator::endpoints;
use crate::coordinator::fan_out::{FanOut, FragmentResult, FragmentTrailer, SendFragment};
use crate::coordinator::fragment_scheduler::FragmentScheduler;
use crate::coordinator::hedge::Hedger;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::selectors::fetch_each;
use crate::leaf::local_querier::LocalQuerier;
use crate::old_samples::OldSamples;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, FragmentResponse, LabelValues, SeriesForm};
use crate::request::fragment_limits::text_memory_bytes;
use crate::request::missing_range::MissingRange;
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;
use crate::request::thresholds::Work;
use crate::samples::merge::{MergedList, MergedSeries};
use crate::samples::sample_reader::SampleReader;
use crate::samples::selected_series::{SelectedSeries, SeriesContent};
use crate::stats::{CoordinatorStats, count};
use crate::target_leases::TargetLeases;
use crate::traits::run_on_pool;
use koios_peer_calls::{CallError, CallStreams, PeerClients};
use koios_scheduler::Deadline;

/// How long a node alone is waited for when other nodes have the same data. A node with data that no other has may
/// take as long as the query: `channels` and `health_calls` detect when it is silent.
pub(crate) const FRAGMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Series from the whole cluster.
#[derive(Debug, Default)]
pub struct SelectResult {
    /// Sorted by labels, each with all its replicas.
    pub series: SelectedSeries,
    /// What they are made of.
    pub content: SeriesContent,
    /// What may be missing.
    pub gaps: Vec<MissingRange>,
    /// Number of further series that were evaluated elsewhere, and the size of their chunks in bytes.
    pub evaluated: (u64, u64),
    /// As in `FragmentResponse`.
    pub is_truncated: bool,
}

impl SelectResult {
    /// Takes the series for an evaluation, and counts them as evaluated.
    pub(crate) fn take_series(&mut self) -> SelectedSeries {
        self.add(Self { evaluated: self.series.size(), ..Self::default() });
        std::mem::take(&mut self.series)
    }

    /// Adds what is known of further series that were evaluated elsewhere.
    pub(crate) fn add(&mut self, other: Self) {
        self.content = self.content.and(other.content);
        self.evaluated = (
            self.evaluated.0.saturating_add(other.evaluated.0),
            self.evaluated.1.saturating_add(other.evaluated.1),
        );
        self.gaps.extend(other.gaps);
    }
}

/// Fetches data from all nodes.
pub struct Coordinator {
    /// Clients of all peers.
    pub peers: Arc<PeerClients>,
    /// Small calls to all peers.
    pub streams: CallStreams,
    /// Which heads have older samples than gossip says.
    pub old_samples: Arc<OldSamples>,
    /// The leases that this node has granted.
    pub target_leases: Arc<TargetLeases>,
    /// This node's own data.
    pub local_querier: LocalQuerier,
    /// Counters for metrics.
    pub stats: Arc<CoordinatorStats>,
    /// Decides on hedged requests.
    pub hedger: Arc<Hedger>,
    /// Endpoints beside the cluster.
    pub endpoints: Arc<EndpointSet>,
}

/// What the requests for the series of one select have in common.
struct Fetch<'a> {
    view: &'a ClusterView,
    matchers: &'a [Matcher],
    form: SeriesForm,
    /// As in `SelectParams`.
    is_small: bool,
    /// Whether the heads of peers are likely to have few of the series.
    has_small_heads: bool,
    budget: &'a FetchBudget,
    deadline: &'a Deadline,
}

impl Coordinator {
    /// The series as the nodes and endpoints send them.
    pub(super) async fn fetch_range(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        form: SeriesForm,
    ) -> Result<SelectResult, QueryError> {
        self.check_selectors(select)?;
        let budget = &FetchBudget::new(select.bytes_max, self.local_querier.memory.request());
        let (answers, gaps) = match select.by_selector() {
            None => self.fetch_lists(view, select, form, budget).await?,
            Some(parts) => {
                let requests =
                    Vec::from_iter(parts.iter().map(|part| self.fetch_lists(view, part, form, budget)));
                let (answers, gaps) = fetch_each(requests).await?;
                (answers.into_iter().flatten().collect(), gaps)
            }
        };
        let is_truncated = answers.iter().any(|answer| answer.is_truncated);
        let merged =
            self.merge(answers.into_iter().map(|answer| answer.series).collect(), select, false).await?;
        select.check_size(merged.series.len() as u64, 0)?;
        Ok(SelectResult { gaps, is_truncated, ..merged })
    }

    /// What each source has for the matchers of a select.
    pub(super) async fn fetch_lists(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        form: SeriesForm,
        budget: &FetchBudget,
    ) -> Result<(Vec<FragmentResponse>, Vec<MissingRange>), QueryError> {
        if !select.site_labels().is_empty() {
            return self.lists_with_site_labels(view, select, form, budget).await;
        }
        let deadline = &rounds_deadline(select);
        let head = select.fragment(true, Vec::new(), false);
        let fetch = &Fetch {
            view,
            matchers: &select.matchers,
            form,
            is_small: select.is_small,
            // In a small cluster a peer has about as much as this node. In a large one it may have nothing.
            has_small_heads: select.is_small
                || view.members.len() > FACTOR_MAX
                || !select.needed.is_empty()
                || (view.members.len() > 1 && self.local_querier.is_small(&head, &select.matchers)),
            budget,
            deadline,
        };
        let send_fragment = |node: Arc<Member>,
                             mut scope: FragmentRequest|
         -> BoxFuture<'_, FragmentResult<FragmentResponse>> {
            Box::pin(async move {
                let _pending = select.pending.add(describe(&node, &scope));
                (scope.bytes_max, scope.timeout) = (budget.remaining(), deadline.time_left());
                scope.may_split &= form != SeriesForm::Labels;
                let begun = self.hedger.now_us();
                let answer = self.fetch_fragment(fetch, &node, &mut scope).await;
                let mut answer = answer.map_err(|e| budget.no_memory().map_or(e, CallError::NoMemory))?;
                let cost = SourceCost::of_response(&answer, self.micros_since(begun));
                select.trace.add(&node.name, scope.source_kind(), cost);
                let account = FragmentTrailer {
                    missing: std::mem::take(&mut answer.missing),
                    moved: std::mem::take(&mut answer.moved),
                    split: answer.split,
                };
                Ok((answer, account))
            })
        };
        let outside = self.endpoint_series(view, select, form, budget);
        let (inside, (beside, missing)) =
            tokio::join!(self.run_rounds(view, select, &send_fragment, false), outside);
        let (mut answers, mut gaps) = inside?;
        if let Some(e) = budget.no_memory() {
            return Err(e.into());
        }
        let merged = BTreeSet::from_iter(answers.iter().flat_map(|answer| &answer.warnings));
        gaps.extend(merged.into_iter().map(|why| MissingRange::of_merged_series(select, why)));
        answers.extend(beside);
        gaps.extend(missing);
        Ok((answers, gaps))
    }

    /// The series of one fragment, in the cheapest way that is likely to work.
    async fn fetch_fragment(
        &self,
        fetch: &Fetch<'_>,
        node: &Member,
        scope: &mut FragmentRequest,
    ) -> Result<FragmentResponse, CallError> {
        let &Fetch { view, matchers, form, is_small, has_small_heads, budget, deadline } = fetch;
        let (data, labels_only) = (&self.local_querier, form == SeriesForm::Labels);
        if node.name == view.me {
            return data.select(scope, matchers.to_vec(), form).await.map_err(own_failure);
        }
        if is_small || (has_small_heads && data.reads_only_head(scope)) {
            if let Some(answer) =
                self.small_select_at(view, node, scope, matchers, labels_only, budget).await?
            {
                return Ok(answer);
            }
            scope.timeout = deadline.time_left();
        }
        self.select_at(node, view.ring_hash(), scope, matchers, labels_only, budget).await
    }

    /// Merges the series of several sources, on the compute pool unless the change of thread would cost more. `has_keys` is
    /// as for `SelectedSeries::new`.
    pub(super) async fn merge(
        &self,
        lists: Vec<InternedList>,
        select: &SelectParams,
        has_keys: bool,
    ) -> Result<SelectResult, QueryError> {
        let size: usize = lists.iter().map(|list| list.series.len().max(list.chunks.len())).sum();
        let reader = select.reader.clone();
        let work = move || {
            let mut all = InternedList::default();
            lists.into_iter().for_each(|list| all.append(list));
            let series = SelectedSeries::new(all, &reader, has_keys);
            SelectResult { content: series.content(), series, ..SelectResult::default() }
        };
        run_on_pool(self.local_querier.pool_for(Work::chunks(size)), work).await
    }

    /// All matching series with replicas unmerged and chunks as they are stored: one entry for each label set and
    /// replica slot, in this order. `SelectParams::label_mode` says which labels they have. Duplicate chunks are
    /// removed.
    ///
    /// # Errors
    /// As `select`.
    pub async fn select_unmerged(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        form: SeriesForm,
    ) -> Result<(Vec<SeriesChunks>, Vec<MissingRange>), QueryError> {
        let reader =
            SampleReader { plain: true, tenants: select.reader.tenants.clone(), ..SampleReader::default() };
        let SelectResult { series, gaps, .. } =
            self.select(view, &SelectParams { reader, ..select.clone() }, form).await?;
        let memory = self.local_querier.memory.request();
        let parts = |list: MergedList| list.series.into_iter().flat_map(MergedSeries::into_parts).collect();
        Ok((
            run_on_pool(&*self.local_querier.pool, move || series.into_list(&memory).map(parts)).await??,
            gaps,
        ))
    }

    /// `label_values` as they are stored.
    pub(super) async fn fetch_label_values(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        name: &str,
    ) -> Result<(TextSet, Vec<MissingRange>), QueryError> {
        self.check_selectors(select)?;
        let Some(parts) = select.by_selector() else { return self.fetch_values(view, select, name).await };
        let requests = Vec::from_iter(parts.iter().map(|part| self.fetch_values(view, part, name)));
        fetch_each(requests).await.map(|(values, gaps)| (TextSet::union_of(values), gaps))
    }

    /// The same for the matchers of a select.
    pub(super) async fn fetch_values(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        name: &str,
    ) -> Result<(TextSet, Vec<MissingRange>), QueryError> {
        let (deadline, ring_hash) = (&rounds_deadline(select), view.ring_hash());
        let send_fragment =
            |node: Arc<Member>, mut scope: FragmentRequest| -> BoxFuture<'_, FragmentResult<LabelValues>> {
                Box::pin(async move {
                    let _pending = select.pending.add(describe(&node, &scope));
                    scope.timeout = deadline.time_left();
                    let mut values = if node.name == view.me {
                        let own = self
                            .local_querier
                            .label_values(&scope, name.to_owned(), select.matchers.clone())
                            .await;
                        own.map_err(own_failure)?
                    } else {
                        self.label_values_at(&node, ring_hash, &scope, name, &select.matchers).await?
                    };
                    let (missing, moved) =
                        (std::mem::take(&mut values.missing), std::mem::take(&mut values.moved));
                    Ok((values, FragmentTrailer { missing, moved, split: 0 }))
                })
            };
        let outside = async {
            if select.selectors.is_some() {
                return Box::pin(self.visible_values_of_endpoints(view, select, name)).await;
            }
            self.endpoint_values(view, select, name).await
        };
        let inside = async {
            if !select.site_labels().is_empty() {
                return self.values_of_own_site(view, select, name).await;
            }
            let (answers, gaps) = self.run_rounds(view, select, &send_fragment, true).await?;
            Ok((answers.into_iter().map(|answer| answer.values).collect(), gaps))
        };
        let (inside, (beside, missing)) = tokio::join!(inside, outside);
        let (values, mut gaps) = inside?;
        gaps.extend(missing);
        let all = TextSet::union_of(values.into_iter().chain([beside.into_iter().collect()]));
        self.local_querier.memory.request().add(text_memory_bytes(&all))?;
        Ok((all, gaps))
    }

    pub(crate) fn micros_since(&self, begun_us: u64) -> u64 {
        self.hedger.now_us().saturating_sub(begun_us)
    }

    /// Whether a node should be avoided.
    pub fn should_avoid(&self, m: &Member) -> bool {
        self.peers.reachability().is_ejected(&m.name, m.generation) || self.hedger.should_avoid(&m.name)
    }

    /// Peers that cannot be reached have their own event; it is not logged again for each query.
    fn log_failure(&self, node: &Member, e: &CallError) {
        if !self.peers.reachability().is_ejected(&node.name, node.generation) {
            tracing::warn!(
                node = node.name,
                err = e.message(),
                "a node did not respond to a fragment request"
            );
        }
    }

    async fn run_rounds<T: Send>(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        send_fragment: &SendFragment<'_, T>,
        is_for_labels: bool,
    ) -> Result<(Vec<T>, Vec<MissingRange>), QueryError> {
        // Without a view no node, not even this one, would be asked.
        let why = "this node has not joined the cluster yet. Try again when it is ready";
        view.local_member().ok_or_else(|| QueryError::Overloaded(why.into()))?;
        let hedger = &*self.hedger;
        let avoid = |m: &Member| self.should_avoid(m);
        let catalogue = || self.local_querier.catalogue.load_full();
        let deadline = rounds_deadline(select);
        let fan_out = FanOut { send_fragment, hedger, view, is_for_labels, deadline };
        let (mut rounds, mut questions) = FragmentScheduler::new(view, select, catalogue(), &avoid);
        let mut payloads = Vec::new();
        while !questions.is_empty() {
            let mut split = Vec::new();
            for (node, scope, result) in fan_out.send_all(&rounds, questions, &avoid).await {
                trace_failure(select, &node, &scope, &result);
                match result {
                    Ok((_, account)) if account.split > 0 => {
                        count(&self.stats.split);
                        split.extend(FragmentScheduler::split(&node, &scope, account.split));
                    }
                    Ok((payload, account)) => {
                        payloads.push(payload);
                        self.stats.missed(&account.missing);
                        rounds.record_response(&node, &scope, account.missing);
                        rounds.record_cut_blocks(&node, &account.moved);
                    }
                    Err(CallError::Limit(limit)) => return Err(QueryError::Limit(limit)),
                    Err(CallError::NoMemory(e)) => return Err(e.into()),
                    Err(CallError::Full(why)) => rounds.record_overloaded(
                        &node,
                        &scope,
                        &why,
                        hedger.record_overloaded(&node.name, !scope.blocks.is_empty()),
                    ),
                    Err(CallError::Late(why)) => {
                        count(&self.stats.unanswered);
                        if !hedger.lags(&node.name) {
                            tracing::warn!(
                                node = node.name,
                                err = why,
                                "a node did not answer a query in time"
                            );
                        }
                        rounds.record_late(&node, &scope, &why);
                    }
                    Err(e) => {
                        count(&self.stats.unanswered);
                        self.log_failure(&node, &e);
                        rounds.record_failure(&node, &scope, e.message());
                    }
                }
            }
            // Shards cannot be split again, so this ends.
            questions = if split.is_empty() { rounds.next_round(&catalogue, &avoid) } else { split };
            if questions.iter().any(|(node, _)| node.name == view.me) {
                count(&self.stats.self_reads);
            }
        }
        Ok((payloads, rounds.into_missing_ranges()))
    }
}

/// For all rounds of a select together.
fn rounds_deadline(select: &SelectParams) -> Deadline {
    select.deadline.within(endpoints::timeout_for(select))
}

/// What a request is for, for users.
fn describe(node: &Member, scope: &FragmentRequest) -> String {
    let what = if scope.own { "data" } else { "blocks" };
    format!("{what} from {}", node.name)
}

fn trace_failure<T>(
    select: &SelectParams,
    node: &Member,
    scope: &FragmentRequest,
    result: &FragmentResult<T>,
) {
    let error = match result {
        Ok((_, trailer)) => trailer.missing.first().map(|part| part.detail.clone()),
        Err(e) => Some(e.message().to_owned()),
    };
    if error.is_some() {
        let cost = SourceCost { requests: result.is_err().into(), error, ..SourceCost::default() };
        select.trace.add(&node.name, scope.source_kind(), cost);
    }
}

fn own_failure(e: QueryError) -> CallError {
    match e {
        QueryError::Limit(limit) => CallError::Limit(limit),
        QueryError::NoMemory(e) => CallError::NoMemory(e),
        QueryError::Overloaded(text) => CallError::Full(text),
        other => CallError::Refused(other.to_string()),
    }
}
