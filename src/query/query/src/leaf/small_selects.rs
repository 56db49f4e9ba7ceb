//! Serves selects that read few series, in one message.
//!
//! Any other select gets no response here, and neither does one that fails: its coordinator then sends it as a gRPC call of
//! its own. The smallest ones are read on the thread of the caller, because a change of thread costs more than they do.

use std::borrow::Cow;
use std::ops::RangeBounds;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use async_trait::async_trait;
use koios_model::{MatchType, Matcher};
use koios_peer_calls::{CallRefusal, CallStreams, PeerCalls, Protobuf};
use koios_proto::peer as pb;
use koios_scheduler::ComputeError;
use koios_scheduler::request_queue::RequestKind;
use koios_store::ExternalLabelMode;
use koios_tenant::names::selected_mark;

use crate::leaf::local_querier::LocalQuerier;
use crate::leaf::query_server::QueryServer;
use crate::old_samples::OldSamples;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, FragmentResponse, SeriesForm, selectors};
use crate::request::fragment_pb;
use crate::request::thresholds::Work;
use crate::traits::CpuPool;

koios_peer_calls::peer_call! {
    /// Sent only through `CallStreams`.
    pub(crate) SmallSelect = Query("small_select", Protobuf<pb::SmallSelectRequest>) -> Protobuf<pb::SmallSelectReply>;
}

/// Runs jobs on the thread of the caller.
struct ThisThread;

#[async_trait]
impl CpuPool for ThisThread {
    async fn run(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), QueryError> {
        // A query may have very many small selects.
        tokio::task::coop::consume_budget().await;
        catch_unwind(AssertUnwindSafe(job))
            .map_err(|_| QueryError::Internal(ComputeError::Panicked.to_string()))
    }
}

/// The work of a head to find series. It applies the equality matchers first, and then spends on each other matcher at most
/// its postings, or a test of each series that is left. `postings` is `HeadReader::matching_at_most` for one matcher.
fn work_to_find(matchers: &[Matcher], postings: &dyn Fn(&Matcher) -> usize) -> Work {
    if matchers.is_empty() || matchers.iter().any(Matcher::needs_automaton) {
        return Work::UNBOUNDED;
    }
    let left =
        matchers.iter().filter(|m| m.kind == MatchType::Equal).map(postings).min().unwrap_or(usize::MAX);
    let values = |m: &Matcher| m.regexp().map_or(1, |r| r.literal_set().map_or(usize::MAX, <[String]>::len));
    let lookups = Work::lookups(matchers.iter().map(values).fold(0, usize::saturating_add));
    let intersections = Work::scanned(matchers.iter().map(postings).fold(0, usize::saturating_add));
    Work::lookups(left.saturating_mul(matchers.len())).min(lookups.max(intersections))
}

impl LocalQuerier {
    /// Whether work takes less time than a change of thread.
    pub(crate) fn is_quick(&self, work: Work) -> bool {
        work <= self.thresholds.quick_work_max
    }

    /// Where work is done: on the compute pool, unless it is quick.
    pub(crate) fn pool_for(&self, work: Work) -> &dyn CpuPool {
        if self.is_quick(work) { &ThisThread } else { &*self.pool }
    }

    /// Whether a request reads the head of this node and no block.
    pub(crate) fn reads_only_head(&self, scope: &FragmentRequest) -> bool {
        scope.own && !self.reads_blocks(scope) && self.catalogue.load().status().former().is_empty()
    }

    /// The work to find and read the series of a request in the head.
    fn work_in_head(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> Work {
        if scope.label_mode != ExternalLabelMode::WithoutClusterLabels {
            return Work::UNBOUNDED;
        }
        let parts = scope.needed.len().max(1);
        let is_few = |series: usize| self.is_quick(Work::series(series.saturating_mul(parts)));
        let mut series = 0;
        for matchers in selectors(&scope.needed, matchers) {
            let Some(found) = self.count_quickly(matchers, is_few) else { return Work::UNBOUNDED };
            series += found;
            if !self.is_quick(Work::series(series)) {
                break;
            }
        }
        Work::series(series)
    }

    /// The number of matching series in the head, or an upper bound that `is_few`. `None` if they are not found quickly.
    fn count_quickly(&self, matchers: &[Matcher], is_few: impl Fn(usize) -> bool) -> Option<usize> {
        if !self.is_quick(work_to_find(matchers, &|m| self.head.matching_at_most(std::slice::from_ref(m)))) {
            return None;
        }
        let bound = self.head.matching_at_most(matchers);
        Some(if is_few(bound) { bound } else { self.head.matching(matchers) })
    }

    /// An upper bound of the matching series in the head. If that by single matchers is within `unclear`, a closer one is tried.
    pub fn series_at_most(
        &self,
        mut matchers: Cow<'_, [Matcher]>,
        unclear: impl RangeBounds<usize>,
    ) -> usize {
        let bound = self.head.matching_at_most(&matchers);
        if !unclear.contains(&bound) {
            return bound;
        }
        if matchers.iter().any(Matcher::needs_automaton) {
            matchers.to_mut().retain(|m| !m.needs_automaton());
        }
        self.count_quickly(&matchers, |bound| bound == 0).unwrap_or(bound)
    }

    /// Whether a request that reads only the head takes a few milliseconds at most.
    pub(crate) fn is_small(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> bool {
        self.request_kind(scope, matchers) == RequestKind::Small
            || self.is_quick(self.work_in_head(scope, matchers))
    }

    /// Where the head is read for a request.
    pub(super) fn pool_for_head(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> &dyn CpuPool {
        self.pool_for(self.work_in_head(scope, matchers))
    }

    /// The position of a matcher whose label no series of the head has.
    fn lacking_label(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> Option<usize> {
        let is_lacking = |m: &Matcher| {
            m.kind == MatchType::Equal
                && !m.value.is_empty()
                && self.head.matching_at_most(std::slice::from_ref(m)) == 0
        };
        let any = matchers.iter().position(is_lacking);
        any.filter(|_| scope.label_mode == ExternalLabelMode::WithoutClusterLabels)
    }
}

impl QueryServer {
    /// Answers small selects, and the calls of `old_samples`.
    pub fn register_small_selects(self: &Arc<Self>, calls: &PeerCalls, old_samples: Arc<OldSamples>) {
        old_samples.register(calls);
        let server = self.clone();
        calls.register::<SmallSelect, _>(move |Protobuf(request)| {
            let (server, old_samples) = (server.clone(), old_samples.clone());
            async move {
                server.small_select(request, &old_samples).await.map(Protobuf).ok_or(CallRefusal::NoAnswer)
            }
        });
    }

    async fn small_select(
        &self,
        request: pb::SmallSelectRequest,
        old_samples: &OldSamples,
    ) -> Option<pb::SmallSelectReply> {
        let (data, select) = (&self.local_querier, request.select?);
        let (mut scope, matchers) = self.decode_request(select.scope, &select.matchers).ok()?;
        if !self.is_caught_up() {
            return None;
        }
        let reads_only_head = data.reads_only_head(&scope);
        let form = if select.labels_only { SeriesForm::Labels } else { SeriesForm::Chunks };
        if reads_only_head && let Some(at) = data.lacking_label(&scope, &matchers) {
            // Without the other matchers, whose patterns would be compiled. A series may have come meanwhile.
            scope.needed = Arc::default();
            let answer = data.select(&scope, vec![matchers[at].clone()], form).await.ok()?;
            if !answer.series.series.is_empty() || !answer.missing.is_empty() {
                return None;
            }
            return Some(to_reply(answer));
        }
        if reads_only_head && !data.is_small(&scope, &matchers) {
            return None;
        }
        // The size in blocks is not known beforehand. Reading stops at what a response may have.
        (scope.bytes_max, scope.may_split) =
            (scope.bytes_max.min(CallStreams::RESPONSE_BYTES_MAX as u64), false);
        let kind = if reads_only_head { RequestKind::Small } else { RequestKind::Blocks };
        let (peer, mark) = (old_samples.address_of(&request.node)?, selected_mark(&matchers));
        let (_permit, querier) = self.admit(peer, mark, kind, &mut scope).await.ok()?;
        Some(to_reply(querier.select(&scope, matchers, form).await.ok()?))
    }
}

fn to_reply(answer: FragmentResponse) -> pb::SmallSelectReply {
    let trailer = fragment_pb::trailer_to_pb(&answer);
    let series = fragment_pb::reply_to_pb(&answer.series, &answer.series.series);
    pb::SmallSelectReply { reply: Some(pb::SelectReply { trailer: Some(trailer), ..series }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::thresholds::Thresholds;

    #[test]
    fn patterns_are_quick_if_they_name_their_values_or_test_few_series() {
        for (series, pattern, is_quick) in [
            (10_000, "1[0-9]", true),
            (10_000, "1.*", false),
            (100, "1.*", true),
            (100, "[a-z]+", false),
            (1_000_000, "1|2", false),
        ] {
            let matchers =
                [Matcher::equal("job", "a"), Matcher::new(MatchType::Regex, "n", pattern).unwrap()];
            let work = work_to_find(&matchers, &|_| series);
            assert_eq!(work <= Thresholds::default().quick_work_max, is_quick, "{series} {pattern}");
        }
    }
}
