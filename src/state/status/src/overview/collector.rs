//! Asks all nodes for their reports and their new events, when a cluster page needs them.
//!
//! Nothing is asked while no page is open. Any number of pages share one round of calls every `FRESH_NS`. A node that hangs
//! delays a round by `TIMEOUT`, and is then shown without a report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::{ClusterView, Member, NodeRole};
use koios_model::Clock;
use koios_peer_calls::PeerCalls;
use koios_query::Querier;
use tokio::sync::Mutex;

use super::events::{EventHistory, TRANSFER_MAX};
use super::report::{EventsCall, EventsRequest, NodeReport, ReportCall, ReportRequest};

/// How long the reports of a round are used, nanoseconds.
const FRESH_NS: u64 = 2_000_000_000;
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Number of nodes on each bucket that are asked to describe it, beside this one.
const BUCKET_REPORTERS: usize = 2;
const NO_ANSWER: &str = "it did not send its figures in time";

/// The results of one round.
#[derive(Debug, Default)]
pub struct Reports(pub(super) BTreeMap<String, (u64, Result<NodeReport, &'static str>)>);

impl Reports {
    fn result(&self, m: &Member) -> Option<&Result<NodeReport, &'static str>> {
        let (generation, result) = self.0.get(&m.name)?;
        (m.is_alive() && *generation == m.generation).then_some(result)
    }

    /// The report of a member, unless its process has ended since.
    pub(super) fn of(&self, m: &Member) -> Option<&NodeReport> {
        self.result(m)?.as_ref().ok()
    }

    /// Why a member has no report.
    pub(super) fn why_none(&self, m: &Member) -> String {
        match self.result(m) {
            Some(Err(why)) => (*why).to_owned(),
            _ if m.is_alive() => "it has not been asked yet".to_owned(),
            _ if m.has_left() => "it has stopped in order".to_owned(),
            _ => "it sends no heartbeats".to_owned(),
        }
    }
}

#[derive(Default)]
struct LastRound {
    /// End of the round, monotonic nanoseconds.
    ended_ns: Option<u64>,
    reports: Arc<Reports>,
    /// For each peer, the time of the last of its events that this node has fetched.
    fetched: BTreeMap<String, i64>,
}

/// See the module documentation.
pub struct ReportCollector {
    querier: Arc<Querier>,
    calls: PeerCalls,
    clock: Arc<dyn Clock>,
    /// Gets the events of the other nodes.
    pub history: Arc<EventHistory>,
    last: Mutex<LastRound>,
}

impl ReportCollector {
    /// `calls` are the handlers of this node.
    pub fn new(
        querier: Arc<Querier>,
        calls: PeerCalls,
        clock: Arc<dyn Clock>,
        history: Arc<EventHistory>,
    ) -> Arc<Self> {
        Arc::new(Self { querier, calls, clock, history, last: Mutex::default() })
    }

    /// Recent reports of all living nodes. Must run on the network runtime.
    pub async fn reports(self: Arc<Self>) -> Arc<Reports> {
        let mut last = self.last.lock().await;
        if last.ended_ns.is_none_or(|ended| self.clock.mono_ns().saturating_sub(ended) >= FRESH_NS) {
            let view = self.querier.view();
            let reporters = bucket_reporters(&view);
            let living = Vec::from_iter(view.members.values().filter(|m| m.is_alive()).cloned());
            let request = |m: &Member| ReportRequest { bucket: reporters.contains(&m.name) };
            let asked = Vec::from_iter(living.iter().map(|m| self.ask(m, m.name == view.me, request(m))));
            let named = living.iter().zip(join_all(asked).await);
            let reports =
                Reports(named.map(|(m, result)| (m.name.clone(), (m.generation, result))).collect());
            self.fetch_events(&view, &reports, &mut last.fetched).await;
            (last.ended_ns, last.reports) = (Some(self.clock.mono_ns()), Arc::new(reports));
        }
        last.reports.clone()
    }

    async fn ask(&self, m: &Member, is_me: bool, request: ReportRequest) -> Result<NodeReport, &'static str> {
        let peers = &self.querier.coordinator().peers;
        let report = async {
            if is_me {
                return self.calls.call::<ReportCall>(&request).await.ok();
            }
            peers.call::<ReportCall>(m, &request, TIMEOUT).await.ok()
        };
        tokio::time::timeout(TIMEOUT, report).await.ok().flatten().ok_or(NO_ANSWER)
    }

    /// Adds the events that peers have recorded since the last round. The first request to the peer with the oldest
    /// storage is for all that it has kept, which includes the events of nodes that are gone.
    async fn fetch_events(&self, view: &ClusterView, reports: &Reports, fetched: &mut BTreeMap<String, i64>) {
        fetched.retain(|name, _| view.members.contains_key(name));
        let last_event = |m: &Member| reports.of(m).map_or(0, |report| report.last_event);
        let with_events = Vec::from_iter(view.peers().filter(|m| last_event(m) > 0));
        let oldest = with_events.iter().min_by_key(|m| m.record.born).map(|m| &m.name);
        let peers = &self.querier.coordinator().peers;
        let (mut asked, mut calls) = (Vec::new(), Vec::new());
        for m in &with_events {
            let since = fetched.get(&m.name).copied().unwrap_or(0);
            if last_event(m) > since {
                let of_all = since == 0 && oldest == Some(&m.name);
                let limit = if of_all { TRANSFER_MAX } else { TRANSFER_MAX / with_events.len() };
                asked.push((m.name.clone(), last_event(m)));
                calls.push(peers.call::<EventsCall>(m, &EventsRequest { since, limit, of_all }, TIMEOUT));
            }
        }
        for ((name, last), events) in asked.into_iter().zip(join_all(calls).await) {
            if let Ok(events) = events {
                self.history.add(events, self.clock.now_ms());
                fetched.insert(name, last);
            }
        }
    }
}

/// This node, and some of each bucket. Those that compact come first, because only they know the groups.
fn bucket_reporters(view: &ClusterView) -> BTreeSet<String> {
    let mut peers = Vec::from_iter(view.peers().filter(|m| m.is_ready()));
    peers.sort_by_key(|m| (&m.record.bucket, !m.record.roles.has(NodeRole::Compact)));
    let by_bucket = peers.chunk_by(|a, b| a.record.bucket == b.record.bucket);
    let chosen = by_bucket.flat_map(|nodes| nodes.iter().take(BUCKET_REPORTERS));
    chosen.map(|m| m.name.clone()).chain([view.me.clone()]).collect()
}
