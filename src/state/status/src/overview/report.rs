//! What a node says of itself when a cluster page is open, and the calls that ask for it.
//!
//! Every field has a default, so that nodes of different versions can read each other's reports.

use koios_cluster::NodeState;
use koios_placement::stop_permission::{leaving_node, voters};
use serde::{Deserialize, Serialize};

use super::compaction::{CompactionGroup, GroupList};
use super::events::Event;
use super::load::{DiskForecast, Load, LoadGraphs};
use super::spans::Span;
use crate::{StatusInput, safe_to_stop};

koios_peer_calls::peer_call! {
    /// The load, the data and the work of a node.
    pub ReportCall = Read("node_report", ReportRequest) -> NodeReport;
    /// Events that a node has kept, oldest first.
    pub EventsCall = Read("node_events", EventsRequest) -> Vec<Event>;
}

/// The request of `ReportCall`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportRequest {
    /// Whether the node also describes its shared bucket. A few nodes do that for all.
    pub bucket: bool,
}

/// The request of `EventsCall`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EventsRequest {
    /// Time of the first event.
    pub since: i64,
    /// Maximum number of events; the newest ones count.
    pub limit: usize,
    /// Whether the events that the node has learned from others are wanted too.
    pub of_all: bool,
}

/// The response to `ReportCall`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The load now.
    pub load: Load,
    /// The load of the last hour.
    pub graphs: LoadGraphs,
    /// That of the last day, and of the last week.
    pub long_graphs: [LoadGraphs; 2],
    /// `None` until the disk has been watched for long enough.
    pub disk_forecast: Option<DiskForecast>,
    /// Whether the node may stop now.
    pub may_stop: Option<MayStop>,
    /// The peers that the node took for ready when it decided `may_stop`.
    pub ready_peers: Vec<String>,
    /// Each problem of the node, with the fix.
    pub problems: Vec<String>,
    /// Its actors and loops.
    pub actors: Vec<ActorStatus>,
    /// Its head, and the blocks that it owns or has loaded.
    pub spans: Vec<Span>,
    /// The groups that it compacts now, and its own bucket.
    pub compactions: Vec<CompactionGroup>,
    /// Its shared bucket, if that was requested.
    pub bucket: Option<BucketReport>,
    /// Time of the last event that the node itself has recorded.
    pub last_event: i64,
}

impl NodeReport {
    /// `may_stop` as the node with this input shows it. Nodes notice a failure at different times, and a report is some
    /// seconds old, so a yes may rely on a peer that is already shown as missing.
    pub(super) fn checked_may_stop(&self, input: &StatusInput<'_>) -> Option<MayStop> {
        let answer = self.may_stop.clone()?;
        let mut peers = self.ready_peers.iter().filter_map(|name| input.view.members.get(name));
        let gone = peers.find(|m| !m.is_ready() || input.is_unreached(m));
        Some(gone.filter(|_| answer.verdict != StopVerdict::No).map_or(answer, |m| MayStop {
            verdict: StopVerdict::No,
            reasons: vec![format!(
                "it still relies on {}, which is not ready; look again in a moment",
                m.name
            )],
        }))
    }
}

/// A shared bucket, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketReport {
    /// Its blocks in use.
    pub spans: Vec<Span>,
    /// Its compaction groups; `None` if this node has not run a round of compaction.
    pub groups: Option<GroupList>,
}

/// The actors or loops of one name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActorStatus {
    /// The label `actor` of the metrics.
    pub name: String,
    /// Instances that run now.
    pub running: usize,
    /// Messages that wait or are being handled.
    pub messages: usize,
    /// Most messages that the mailboxes take; 0 for a loop, or if it is not known.
    pub capacity: usize,
    /// Restarts since the process began.
    pub restarts: u64,
    /// Why the last restart was needed.
    pub last_error: Option<String>,
    /// Time of that error.
    pub last_error_at: Option<i64>,
}

/// Whether a node may stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StopVerdict {
    /// `/-/safe-to-stop` would say yes, also with `restart=true`.
    Yes,
    /// It would say yes only without `restart=true`: the node must copy data to others while it stops.
    AfterHandover,
    /// It would say no.
    #[default]
    No,
}

/// What `/-/safe-to-stop` would answer. Unlike that route, it reserves nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MayStop {
    /// The answer.
    pub verdict: StopVerdict,
    /// Why it is not yes.
    pub reasons: Vec<String>,
}

impl MayStop {
    /// The answer of this node; `None` while it starts or stops. `holder` is the node that has this node's vote to stop.
    pub fn of(input: &StatusInput<'_>, holder: Option<&str>) -> Option<Self> {
        let view = input.view;
        view.local_member().filter(|me| me.record.state == NodeState::Ready)?;
        let mut reasons = safe_to_stop::blocking_reasons(input);
        let first = leaving_node(view, &view.me).or(holder).filter(|name| *name != view.me);
        reasons.extend(first.map(|name| safe_to_stop::held(view, name)));
        let voters = voters(view, input.now_ms);
        if 2 * voters.iter().filter(|m| m.is_alive() && !input.is_unreached(m)).count() <= voters.len() {
            reasons
                .push("too few nodes respond to agree on it; bring the missing nodes back first".to_owned());
        }
        if !reasons.is_empty() {
            return Some(Self { verdict: StopVerdict::No, reasons });
        }
        let reasons = safe_to_stop::reasons_to_return(input);
        let verdict = if reasons.is_empty() { StopVerdict::Yes } else { StopVerdict::AfterHandover };
        Some(Self { verdict, reasons })
    }
}
