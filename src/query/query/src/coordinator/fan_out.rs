//! Sends the requests of one round, with hedged requests for nodes that are late.
//!
//! `hedge` decides what may be sent twice; `fragment_scheduler` says which node else has the data, and whether the
//! response is complete without a head. The slower call of a pair is cancelled, which also stops the work on the
//! other node.
//!
//! A head is requested from an overloaded node again and again until the time is over, because no other node has it.
//!
//! Limits: a round lasts at most as long as the timeout of its requests; a request is sent at most twice in it; at
//! most `REQUESTS_IN_FLIGHT_MAX` requests run at a time. If other nodes have the same data, a node alone is waited
//! for at most `FRAGMENT_TIMEOUT`, whatever the query's timeout: a disk may hang on a node that is otherwise healthy.
//! One that `hedge` leaves out is not waited for at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, join_all, select};
use futures::stream::{self, StreamExt};
use koios_cluster::{ClusterView, Member};
use koios_model::BlockId;
use tracing::Instrument;

use crate::coordinator::fragment_plan::reads_for_others;
use crate::coordinator::fragment_scheduler::{FragmentRequests, FragmentScheduler};
use crate::coordinator::hedge::{Hedger, RequestClass, grace};
use crate::coordinator::select::FRAGMENT_TIMEOUT;
use crate::request::fragment::{FragmentRequest, MissingPart};
use crate::stats::count;
use koios_peer_calls::CallError;
use koios_scheduler::Deadline;

/// Maximum number of requests that run at a time.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 128;

/// Pause before an overloaded node is asked again. It doubles each time, up to the maximum.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a node sends in addition to its data.
#[derive(Debug, Default)]
pub(crate) struct FragmentTrailer {
    /// Parts that were not served.
    pub missing: Vec<MissingPart>,
    /// Blocks into which the head was cut lately.
    pub moved: Vec<BlockId>,
    /// If not 0, nothing was served: request the fragment in this many shards.
    pub split: u32,
}

/// Data and trailer.
pub(crate) type FragmentResult<T> = Result<(T, FragmentTrailer), CallError>;
pub(crate) type SendFragment<'a, T> =
    dyn Fn(Arc<Member>, FragmentRequest) -> BoxFuture<'a, FragmentResult<T>> + Send + Sync + 'a;
/// A request with its result.
pub(crate) type FragmentReply<T> = (Arc<Member>, FragmentRequest, FragmentResult<T>);

/// Sends the requests of one query.
pub(crate) struct FanOut<'a, 'b, T> {
    pub send_fragment: &'a SendFragment<'b, T>,
    pub hedger: &'a Hedger,
    pub view: &'a ClusterView,
    /// Whether label values are requested, not series.
    pub is_for_labels: bool,
    /// For all rounds together.
    pub deadline: Deadline,
}

impl<T: Send> FanOut<'_, '_, T> {
    /// Sends all requests and returns each with its result.
    pub async fn send_all(
        &self,
        rounds: &FragmentScheduler,
        questions: FragmentRequests,
        avoid: &(dyn Fn(&Member) -> bool + Sync),
    ) -> Vec<FragmentReply<T>> {
        let mut waiting: BTreeMap<usize, (Arc<Member>, FragmentRequest)> =
            questions.iter().cloned().enumerate().collect();
        let others = |node: &Member, scope: &FragmentRequest| rounds.substitutes(node, scope, avoid);
        let others = &others;
        let puts = questions.into_iter().enumerate();
        let puts =
            puts.map(|(i, (node, scope))| async move { (i, self.send_hedged(node, scope, others).await) });
        let mut answers = stream::iter(puts).buffer_unordered(REQUESTS_IN_FLIGHT_MAX);
        let mut replies: Vec<FragmentReply<T>> = Vec::new();
        let timeout = self.hedger.head_timeout();
        let mut enough = std::pin::pin!(tokio::time::sleep(timeout));
        let mut long = std::pin::pin!(tokio::time::sleep(FRAGMENT_TIMEOUT.max(timeout)));
        let (mut over, mut long_over) = (false, false);
        // `behind` runs from the last response.
        let (begun_us, mut behind) =
            (self.hedger.now_us(), std::pin::pin!(tokio::time::sleep(FRAGMENT_TIMEOUT)));
        let (mut is_judged, mut is_behind) = (false, false);
        loop {
            let are_left_out = waiting.values().all(|(node, _)| self.hedger.is_left_out(&node.name));
            if (over || are_left_out)
                && self.can_skip_heads(rounds, &waiting, &replies, long_over || are_left_out)
            {
                break;
            }
            tokio::select! {
                biased;
                next = answers.next() => match next {
                    // The select fails, and must free its memory: overloaded nodes may be waiting for that.
                    Some((_, more)) if more.iter().any(|reply| matches!(reply.2, Err(CallError::NoMemory(_)))) => return more,
                    Some((i, more)) => {
                        let answered = waiting.remove(&i).filter(|(_, scope)| scope.own && !is_behind);
                        if let Some((node, _)) = answered.filter(|_| more.iter().all(is_whole)) {
                            self.hedger.record_in_time(&node.name);
                        }
                        replies.extend(more);
                        let so_far = Duration::from_micros(self.hedger.now_us().saturating_sub(begun_us));
                        behind.set(tokio::time::sleep(grace(so_far)));
                        is_judged = is_behind;
                    }
                    None => break,
                },
                () = &mut behind, if !is_judged => {
                    (is_judged, is_behind) = (true, self.can_skip_heads(rounds, &waiting, &replies, true));
                    let late = waiting.values().filter(|(node, scope)| is_behind && !reads_for_others(self.view, node, scope));
                    late.for_each(|(node, _)| self.hedger.record_behind(&node.name, begun_us));
                }
                () = &mut enough, if !over => over = true,
                () = &mut long, if over && !long_over => long_over = true,
            }
        }
        drop(answers);
        for (node, scope) in waiting.into_values() {
            count(&self.hedger.heads_left);
            self.hedger.record_late(&node.name);
            let why =
                format!("{}: no response long after other nodes with the same data responded", node.name);
            replies.push((node, scope, Err(CallError::Late(why))));
        }
        replies
    }

    /// Whether the round may end without the requests that are still running. They must be for heads only (after a
    /// `long` time also for other data that only one node can read), and other nodes that answered must have all of
    /// their data.
    fn can_skip_heads(
        &self,
        rounds: &FragmentScheduler,
        waiting: &BTreeMap<usize, (Arc<Member>, FragmentRequest)>,
        replies: &[FragmentReply<T>],
        long: bool,
    ) -> bool {
        let only_head = |(node, s): &(Arc<Member>, FragmentRequest)| {
            s.own && s.blocks.is_empty() && (long || !s.whole_bucket) && node.name != self.view.me
        };
        if waiting.is_empty() || !waiting.values().all(only_head) {
            return false;
        }
        let unheard = replies.iter().filter(|(_, scope, result)| {
            scope.own && result.as_ref().map_or(true, |(_, account)| !account.missing.is_empty())
        });
        let silent: Vec<&Member> =
            waiting.values().map(|(n, _)| &**n).chain(unheard.map(|(n, _, _)| &**n)).collect();
        rounds.is_complete_without(&silent)
    }

    /// `others` returns the nodes that have the same data; it is called only for nodes that are late.
    async fn send_hedged(
        &self,
        node: Arc<Member>,
        scope: FragmentRequest,
        others: &(dyn Fn(&Member, &FragmentRequest) -> FragmentRequests + Sync),
    ) -> Vec<FragmentReply<T>> {
        if node.name == self.view.me {
            let answer = self.send_patiently(&node, &scope).await;
            return vec![(node, scope, answer)];
        }
        self.hedger.record_sent(self.view.members.len());
        let class = self.class(&scope);
        let first = self.send_timed(class, node.clone(), scope.clone());
        let mut first = std::pin::pin!(first);
        let hedgeable = !scope.own && !scope.blocks.is_empty();
        if hedgeable {
            let late = self.hedger.hedge_delay(class);
            if let Ok(answer) = tokio::time::timeout(late, &mut first).await {
                return vec![(node, scope, answer)];
            }
            self.hedger.record_late(&node.name);
            let others = others(&node, &scope);
            if !self.hedger.try_hedge(self.view.members.len(), !others.is_empty())
                && let Ok(answer) = tokio::time::timeout(FRAGMENT_TIMEOUT, &mut first).await
            {
                return vec![(node, scope, answer)];
            }
            if !others.is_empty() {
                return Box::pin(self.race(node, scope, first, others)).await;
            }
        }
        let answer = first.await;
        vec![(node, scope, answer)]
    }

    /// Returns the first complete response and cancels the other call.
    async fn race(
        &self,
        node: Arc<Member>,
        scope: FragmentRequest,
        first: std::pin::Pin<&mut (impl Future<Output = FragmentResult<T>> + Send)>,
        others: FragmentRequests,
    ) -> Vec<FragmentReply<T>> {
        let second = join_all(others.into_iter().map(|(n, s)| async move {
            let answer = if n.name == self.view.me {
                (self.send_fragment)(n.clone(), s.clone()).await
            } else {
                self.send_timed(self.class(&s), n.clone(), s.clone()).await
            };
            (n, s, answer)
        }));
        let second = std::pin::pin!(second);
        match select(first, second).await {
            Either::Left((Err(e), second)) => {
                let mut replies = second.await;
                if !replies.iter().all(is_whole) {
                    replies.push((node, scope, Err(e)));
                }
                replies
            }
            Either::Left((answer, _)) => vec![(node, scope, answer)],
            Either::Right((replies, _)) if replies.iter().all(is_whole) => {
                count(&self.hedger.won);
                replies
            }
            Either::Right((_, first)) => vec![(node, scope, first.await)],
        }
    }

    async fn send_timed(
        &self,
        class: RequestClass,
        node: Arc<Member>,
        scope: FragmentRequest,
    ) -> FragmentResult<T> {
        let (begun, delay) = (self.hedger.now_us(), self.hedger.hedge_delay(class));
        let name = node.name.as_str();
        let span = koios_telemetry::child_span!(
            "fragment",
            peer = name,
            head = scope.own,
            blocks = scope.blocks.len() as i64
        );
        let answer = self.send_patiently(&node, &scope).instrument(span).await;
        if answer.is_ok() {
            self.hedger.record_latency(name, class, begun, delay);
        }
        answer
    }

    /// Repeats a request for a head while its node is overloaded: no other node can answer it.
    async fn send_patiently(&self, node: &Arc<Member>, scope: &FragmentRequest) -> FragmentResult<T> {
        let mut pause = RETRY_PAUSE;
        loop {
            let answer = (self.send_fragment)(node.clone(), scope.clone()).await;
            if !scope.own || !matches!(answer, Err(CallError::Full(_))) || self.deadline.time_left() <= pause
            {
                return answer;
            }
            self.hedger.record_overloaded(&node.name, false);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    fn class(&self, scope: &FragmentRequest) -> RequestClass {
        match (self.is_for_labels, scope.own) {
            (true, _) => RequestClass::Labels,
            (false, true) => RequestClass::Head,
            (false, false) => RequestClass::Blocks,
        }
    }
}

fn is_whole<T>((_, _, answer): &FragmentReply<T>) -> bool {
    answer.as_ref().is_ok_and(|(_, account)| account.missing.is_empty() && account.split == 0)
}
