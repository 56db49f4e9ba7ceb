//! What `/cluster` shows beside the health: the load of each node, who holds which time, who compacts what, and the events
//! of the whole cluster.
//!
//! Each node describes itself in a `report`. The node that serves the page asks for the reports (`collector`), and
//! computes one `Overview` from them. The page, the JSON and the `text` all show that value. Times are Unix milliseconds.

pub mod collector;
pub mod compaction;
pub(crate) mod event_file;
pub mod events;
pub mod load;
pub mod report;
pub mod spans;
#[cfg(test)]
mod tests;
pub mod text;
pub mod timeline;

use std::collections::BTreeMap;

use koios_cluster::Member;
use serde::Serialize;

use crate::StatusInput;
use collector::Reports;
use compaction::Compaction;
use events::{EventFilter, EventHistory, EventList};
use load::{DiskForecast, Load, LoadGraphs};
use report::{ActorStatus, MayStop};
use timeline::{Timeline, TimelineRequest};

/// What a user has selected.
#[derive(Clone, Debug, Default)]
pub struct OverviewRequest {
    /// Only this node, with its actors.
    pub node: Option<String>,
    /// The time axis, and the time to explain.
    pub timeline: TimelineRequest,
    /// Which events are listed and marked.
    pub events: EventFilter,
}

/// What a node has said of itself.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeDetails {
    /// Why the other fields are empty.
    pub no_report: Option<String>,
    /// The load now.
    pub load: Load,
    /// The load of the last hour, day or week, by the range of the timeline.
    pub graphs: LoadGraphs,
    /// When its disk will be full.
    pub disk_forecast: Option<DiskForecast>,
    /// Whether it may stop now.
    pub may_stop: Option<MayStop>,
    /// Each problem that it reports, with the fix.
    pub problems: Vec<String>,
    /// Restarts of all its actors.
    pub restarts: u64,
    /// Empty unless the request names the node.
    pub actors: Vec<ActorStatus>,
}

/// See the module documentation.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Overview {
    /// By name. The API adds these fields to its list of members.
    #[serde(skip)]
    pub nodes: BTreeMap<String, NodeDetails>,
    /// Who holds which time.
    pub holdings: Timeline,
    /// Who compacts what.
    pub compaction: Compaction,
    /// The newest events that match the filter.
    pub history: EventList,
    /// Other Koios clusters that queries include. `new` leaves it empty.
    pub sites: Vec<crate::sites::SiteStatus>,
}

impl Overview {
    /// Computes the overview. Sends no request.
    pub fn new(
        input: &StatusInput<'_>,
        reports: &Reports,
        history: &EventHistory,
        request: &OverviewRequest,
    ) -> Self {
        let only = request.node.as_deref();
        let is_shown = |name: &str| only.is_none_or(|only| only == name);
        let members = input.view.members.values().filter(|m| is_shown(&m.name));
        let mut filter = request.events.clone();
        filter.about = request.node.clone().or(filter.about);
        filter.until = request.timeline.end;
        let mut holdings =
            history.read(|events| Timeline::new(input, reports, events, &filter, &request.timeline));
        holdings.lanes.retain(|lane| lane.is_bucket || is_shown(&lane.name));
        Self {
            nodes: members.map(|m| (m.name.clone(), details(input, m, reports, request))).collect(),
            holdings,
            compaction: history.read(|events| Compaction::new(input.view, reports, events, only)),
            history: history.read(|events| filter.list(events)),
            sites: Vec::new(),
        }
    }
}

fn details(input: &StatusInput<'_>, m: &Member, reports: &Reports, request: &OverviewRequest) -> NodeDetails {
    let Some(report) = reports.of(m) else {
        return NodeDetails { no_report: Some(reports.why_none(m)), ..NodeDetails::default() };
    };
    NodeDetails {
        no_report: None,
        load: report.load.clone(),
        graphs: report.graphs.for_range(&report.long_graphs, request.timeline.range_ms.unwrap_or(0)).clone(),
        disk_forecast: report.disk_forecast,
        may_stop: report.checked_may_stop(input),
        problems: report.problems.clone(),
        restarts: report.actors.iter().map(|actor| actor.restarts).sum(),
        actors: if request.node.is_some() { report.actors.clone() } else { Vec::new() },
    }
}
