//! Serves selects that read few series of the head, in one message.
//!
//! Any other select gets no response here, and neither does one that fails: its coordinator then sends it as a gRPC call of
//! its own. The smallest ones are read on the thread of the caller, because a change of thread costs more than they do.

use std::sync::Arc;

use async_trait::async_trait;
use koios_model::{MatchType, Matcher};
use koios_peer_calls::{CallRefusal, PeerCalls, Protobuf};
use koios_proto::peer as pb;
use koios_scheduler::request_queue::RequestKind;
use koios_store::ExternalLabelMode;
use koios_tenant::names::selected_mark;

use crate::leaf::local_querier::LocalQuerier;
use crate::leaf::query_server::QueryServer;
use crate::old_samples::OldSamples;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentRequest, FragmentResponse, SeriesForm};
use crate::request::fragment_pb;
use crate::traits::CpuPool;

/// The most series that are read without the compute pool, and the most postings that are intersected for them. Each takes
/// about a tenth of a millisecond.
const QUICK_SERIES_MAX: usize = 256;
const QUICK_POSTINGS_MAX: usize = 65_536;

koios_peer_calls::peer_call! {
    /// Sent only through `CallStreams`.
    pub(crate) SmallSelect = Query("small_select", Protobuf<pb::SmallSelectRequest>) -> Protobuf<pb::SmallSelectReply>;
}

/// How much work a select is for the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeadWork {
    /// Less than a change of thread.
    Quick,
    /// A few milliseconds.
    Small,
    /// Possibly more.
    Large,
}

/// Runs jobs on the thread of the caller.
struct ThisThread;

#[async_trait]
impl CpuPool for ThisThread {
    async fn run(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), QueryError> {
        job();
        Ok(())
    }
}

impl LocalQuerier {
    /// Whether a request reads the head of this node and no block.
    pub(crate) fn reads_only_head(&self, scope: &FragmentRequest) -> bool {
        scope.own
            && self.request_kind(scope, &[]) != RequestKind::Blocks
            && self.catalogue.load().status().former().is_empty()
    }

    /// The work for a request that reads only the head.
    pub(crate) fn head_work(&self, scope: &FragmentRequest, matchers: &[Matcher]) -> HeadWork {
        let postings = |m: &Matcher| match m.kind {
            MatchType::Equal | MatchType::NotEqual => self.head.matching_at_most(std::slice::from_ref(m)),
            MatchType::Regex | MatchType::NotRegex => usize::MAX,
        };
        let is_quick = scope.label_mode == ExternalLabelMode::WithoutClusterLabels
            && !matchers.is_empty()
            && matchers.iter().map(postings).fold(0, usize::saturating_add) <= QUICK_POSTINGS_MAX
            && (self.head.matching_at_most(matchers) <= QUICK_SERIES_MAX
                || self.head.matching(matchers) <= QUICK_SERIES_MAX);
        if is_quick {
            HeadWork::Quick
        } else if self.request_kind(scope, matchers) == RequestKind::Small {
            HeadWork::Small
        } else {
            HeadWork::Large
        }
    }

    /// The same data without the compute pool, for `HeadWork::Quick`.
    pub(crate) fn on_this_thread(&self) -> Self {
        Self { pool: Arc::new(ThisThread), ..self.clone() }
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
        let (mut scope, matchers, timeout) = self.decode_request(select.scope, &select.matchers).ok()?;
        if !self.is_caught_up() || !data.reads_only_head(&scope) {
            return None;
        }
        let form = if select.labels_only { SeriesForm::Labels } else { SeriesForm::Chunks };
        if let Some(at) = data.lacking_label(&scope, &matchers) {
            // Without the other matchers, whose patterns would be compiled. A series may have come meanwhile.
            let answer = data.on_this_thread().select(&scope, vec![matchers[at].clone()], form).await.ok()?;
            if !answer.series.series.is_empty() || !answer.missing.is_empty() {
                return None;
            }
            return Some(to_reply(answer, select.takes_list));
        }
        let querier = match data.head_work(&scope, &matchers) {
            HeadWork::Quick => data.on_this_thread(),
            HeadWork::Small => self.querier_for(selected_mark(&matchers)).into_owned(),
            HeadWork::Large => return None,
        };
        let permit =
            self.admit(old_samples.address_of(&request.node)?, RequestKind::Small, timeout).await.ok()?;
        scope.timeout = permit.time_left();
        Some(to_reply(querier.select(&scope, matchers, form).await.ok()?, select.takes_list))
    }
}

fn to_reply(answer: FragmentResponse, takes_list: bool) -> pb::SmallSelectReply {
    let trailer = fragment_pb::trailer_to_pb(&answer.served, &answer.missing, &answer.moved, answer.warnings);
    let series = fragment_pb::reply_to_pb(&answer.series, &answer.series.series, takes_list);
    pb::SmallSelectReply {
        reply: Some(pb::SelectReply { trailer: Some(trailer), ..series }),
        ..Default::default()
    }
}
