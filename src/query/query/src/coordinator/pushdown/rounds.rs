//! Sends one step to all holders of a pushdown, and waits for their replies.
//!
//! Owns the calls, and when a holder counts as silent: when its call fails, or when it is late or short of memory
//! and the result is complete without it.
//! Limits: all replies together are as large as the chunks of a select may be.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use koios_cluster::{ClusterView, Member};
use koios_model::NoMemory;
use koios_peer_calls::CallError;
use koios_store::CatalogueView;

use super::head_client::PeerCall;
use super::holders::Holders;
use crate::coordinator::completeness::{AbsentNode, missing_ranges};
use crate::coordinator::fragment_plan::reads_for_others;
use crate::coordinator::hedge::grace;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::{Coordinator, FRAGMENT_TIMEOUT};
use crate::leaf::head_copies::HeldCopies;
use crate::request::copies::{CopyAnswer, CopyReply, CopyStep};
use crate::request::error::QueryError;
use crate::request::select_params::SelectParams;
use crate::request::thresholds::Work;

/// Why an attempt has no result.
#[derive(Debug)]
pub(super) enum Setback {
    /// These nodes do not answer, and why.
    Silent(Vec<Arc<Member>>, String),
    /// The rows of the holders cannot be combined.
    Indivisible,
    /// Samples may have moved to a block that the next attempt would read.
    Outdated,
    /// The query has to wait for memory, or fail.
    NoMemory(QueryError),
    /// Another attempt would end in the same way.
    Declined(String),
}

impl Setback {
    pub(super) fn declined(why: impl ToString) -> Self {
        Self::Declined(why.to_string())
    }

    pub(super) fn unexpected() -> Self {
        Self::declined("a reply does not fit to its step")
    }
}

/// What a holder keeps between two steps.
#[derive(Default)]
pub(super) struct Link {
    own: Option<HeldCopies>,
    peer: Option<PeerCall>,
}

/// One attempt at a pushdown.
pub(super) struct Attempt<'a> {
    pub coordinator: &'a Coordinator,
    pub view: &'a ClusterView,
    pub select: &'a SelectParams,
    pub holders: &'a Holders,
    pub budget: FetchBudget,
    pub begun_us: u64,
}

impl Attempt<'_> {
    /// Sends a step to each holder that has one. If `is_last`, the calls to all holders end.
    pub(super) async fn round(
        &self,
        links: &mut [Link],
        steps: Vec<Option<CopyStep>>,
        is_last: bool,
    ) -> Result<Vec<Option<CopyAnswer>>, Setback> {
        let mut is_waiting: Vec<bool> = steps.iter().map(Option::is_some).collect();
        let mut answers: Vec<Option<CopyAnswer>> = steps.iter().map(|_| None).collect();
        // Only in this step all holders do the same, so that their times can be compared.
        let is_finding = steps.iter().all(|step| matches!(step, Some(CopyStep::Find { .. })));
        let (patience, mut is_judged, mut is_behind) = (self.patience(is_finding), !is_finding, false);
        let mut running = FuturesUnordered::new();
        for (at, (link, step)) in links.iter_mut().zip(steps).enumerate() {
            running.push(async move {
                let answer = match step {
                    Some(step) => Some(self.ask(at, link, step).await?),
                    None => None,
                };
                if let Some(call) = link.peer.take_if(|_| is_last) {
                    call.end().await;
                }
                Ok::<_, Setback>((at, answer))
            });
        }
        loop {
            // A holder of a large query is late only when it has taken much longer than the others.
            let so_far = Duration::from_micros(self.coordinator.micros_since(self.begun_us));
            let wait = if is_judged { patience.max(so_far) } else { grace(so_far) };
            match tokio::time::timeout(wait, running.next()).await {
                Ok(None) => return Ok(answers),
                Ok(Some(done)) => {
                    let (at, answer) = done?;
                    (is_waiting[at], answers[at]) = (false, answer);
                    if is_finding && !is_behind {
                        self.coordinator.hedger.record_in_time(&self.holders.nodes[at].0.name);
                        is_judged = false;
                    }
                }
                Err(_) if !is_judged => (is_judged, is_behind) = (true, self.check_behind(&is_waiting)?),
                Err(_) => self.check_late(&is_waiting)?,
            }
        }
    }

    /// How long holders are waited for at least, as in a select. Only finding series in a head is quick.
    fn patience(&self, is_finding: bool) -> Duration {
        let has_blocks =
            self.holders.nodes.iter().any(|(_, r)| r.scope.whole_bucket || !r.scope.blocks.is_empty());
        let quick = self.coordinator.hedger.head_timeout();
        if is_finding && !has_blocks { quick } else { quick.max(FRAGMENT_TIMEOUT) }
    }

    /// The holders that are still waited for, if the result would be complete without them.
    fn dispensable(&self, is_waiting: &[bool]) -> Option<Vec<Arc<Member>>> {
        let nodes = self.holders.nodes.iter().zip(is_waiting);
        let late: Vec<Arc<Member>> =
            nodes.filter(|(_, waits)| **waits).map(|((node, _), _)| node.clone()).collect();
        (!late.is_empty() && !self.needs(&late)).then_some(late)
    }

    /// Whether there are such holders. Fails if they have been behind too often.
    fn check_behind(&self, is_waiting: &[bool]) -> Result<bool, Setback> {
        let (Some(late), hedger) = (self.dispensable(is_waiting), &self.coordinator.hedger) else {
            return Ok(false);
        };
        for ((node, request), _) in self.holders.nodes.iter().zip(is_waiting).filter(|(_, waits)| **waits) {
            if !reads_for_others(self.view, node, &request.scope) {
                hedger.record_behind(&node.name, self.begun_us);
            }
        }
        if late.iter().all(|m| hedger.is_left_out(&m.name)) {
            self.check_late(is_waiting)?;
        }
        Ok(true)
    }

    /// Fails if there are such holders.
    fn check_late(&self, is_waiting: &[bool]) -> Result<(), Setback> {
        let Some(late) = self.dispensable(is_waiting) else { return Ok(()) };
        late.iter().for_each(|m| self.coordinator.hedger.record_late(&m.name));
        Err(Setback::Silent(late, "did not respond in time".to_owned()))
    }

    /// Whether the result may be incomplete without these nodes.
    fn needs(&self, nodes: &[Arc<Member>]) -> bool {
        let mut absent = self.holders.absent.clone();
        absent
            .extend(nodes.iter().map(|m| AbsentNode::from_member(self.view, m, "", &self.holders.catalogue)));
        absent.extend(AbsentNode::from_buckets(self.view, &|m| nodes.iter().any(|node| node.name == m.name)));
        nodes.iter().any(|m| m.name == self.view.me)
            || !missing_ranges(&absent, self.select.mint, self.select.maxt).is_empty()
    }

    fn without_memory(&self, node: &Arc<Member>, e: NoMemory) -> Setback {
        if node.name == self.view.me {
            return Setback::NoMemory(e.into());
        }
        let (nodes, e) = (vec![node.clone()], QueryError::NoMemoryOnPeer(node.name.clone(), e));
        if self.needs(&nodes) { Setback::NoMemory(e) } else { Setback::Silent(nodes, e.to_string()) }
    }

    async fn ask(&self, at: usize, link: &mut Link, step: CopyStep) -> Result<CopyAnswer, Setback> {
        let (node, request) = &self.holders.nodes[at];
        let _pending = self.select.pending.add(format!("data from {}", node.name));
        let CopyReply { answer, moved } = if node.name == self.view.me {
            let own = self.coordinator.local_querier.answer(request, link.own.take(), step, |reply| reply);
            let (held, reply) = own.await;
            link.own = held;
            reply
        } else {
            self.ask_peer(at, link, step).await?
        };
        // A node on another bucket answers for its blocks itself.
        let shares_bucket = self.view.local_member().is_some_and(|me| me.record.bucket == node.record.bucket);
        let shows_all = |catalogue: &CatalogueView| moved.iter().all(|id| catalogue.contains_samples_of(*id));
        if shares_bucket && !shows_all(&self.holders.catalogue) {
            return Err(if shows_all(&self.coordinator.local_querier.catalogue.load()) {
                Setback::Outdated
            } else {
                Setback::declined("a head was cut into a block that this node has not seen")
            });
        }
        match answer {
            CopyAnswer::Declined(why) => Err(Setback::Declined(format!("{}: {why}", node.name))),
            CopyAnswer::Indivisible => Err(Setback::Indivisible),
            CopyAnswer::Outdated => Err(Setback::Outdated),
            CopyAnswer::NoMemory(e) => Err(self.without_memory(node, e)),
            answer => Ok(answer),
        }
    }

    async fn ask_peer(&self, at: usize, link: &mut Link, step: CopyStep) -> Result<CopyReply, Setback> {
        let is_last = matches!(step, CopyStep::Read(_));
        let step = step.encode();
        let ((node, request), coordinator) = (&self.holders.nodes[at], self.coordinator);
        let message = match &mut link.peer {
            Some(call) => {
                coordinator
                    .peers
                    .send_once(node, request.scope.timeout, call.ask(step, is_last, &self.budget))
                    .await
            }
            None => {
                let begun =
                    coordinator.begin_call(node, self.view.ring_hash(), request, step, &self.budget).await;
                begun.map(|(call, message)| {
                    link.peer = Some(call);
                    message
                })
            }
        };
        let message = message.map_err(|e| match self.budget.no_memory().map_or(e, CallError::NoMemory) {
            CallError::NoMemory(e) => Setback::NoMemory(e.into()),
            CallError::Unreachable(why) => Setback::Silent(vec![node.clone()], why),
            other => Setback::declined(other),
        })?;
        let reply = self.compute(Work::scanned(message.len()), move || CopyReply::decode(message)).await?;
        reply.ok_or_else(|| Setback::Declined(format!("{}: a reply is malformed", node.name)))
    }
}
