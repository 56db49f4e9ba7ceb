//! Who compacts what: the groups of a shared bucket with their leaders, and the own buckets of nodes. Pure.
//!
//! A node lists the groups once in a round of compaction, which may be a minute ago. What runs now is therefore taken from
//! the leaders themselves, and what has finished from the events.

use std::collections::BTreeMap;

use koios_block::BlockMeta;
use koios_cluster::ClusterView;
use serde::{Deserialize, Serialize};

use super::collector::Reports;
use super::events::{COMPACTION, Event};
use super::spans::block_bytes;

/// Maximum number of groups that a node lists. Those with work come first.
pub const GROUPS_MAX: usize = 200;
/// Maximum number of results and changes of leader.
const RESULTS_MAX: usize = 10;

/// What happens in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GroupState {
    /// Its leader works on it.
    Running,
    /// It has work, which no node does now.
    Waiting,
    /// It has no work.
    #[default]
    #[serde(other)]
    Idle,
}

/// The size of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backlog {
    /// Blocks in use.
    pub blocks: u64,
    /// Those of them that were never compacted or downsampled.
    pub uncompacted_blocks: u64,
    /// Size of the latter.
    pub uncompacted_bytes: u64,
}

impl Backlog {
    /// Counts blocks that are in use.
    pub fn of<'a>(blocks: impl Iterator<Item = &'a BlockMeta>) -> Self {
        let mut sum = Self::default();
        for meta in blocks {
            sum.blocks += 1;
            if meta.compaction.level <= 1 && meta.resolution() == 0 {
                sum.uncompacted_blocks += 1;
                sum.uncompacted_bytes = sum.uncompacted_bytes.saturating_add(block_bytes(meta));
            }
        }
        sum
    }
}

/// A group of a shared bucket, or the own bucket of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CompactionGroup {
    /// Its external labels, or whose own bucket it is.
    pub name: String,
    /// Whether it has work, and whether that runs.
    pub state: GroupState,
    /// The node that holds the lease or owns the bucket. Of a group without work, the last one that had the lease.
    pub leader: Option<String>,
    /// Number of the lease. An own bucket needs none.
    pub term: Option<u64>,
    /// The step that runs or comes next.
    pub step: Option<String>,
    /// Progress of that step.
    pub percent: Option<u64>,
    /// Estimated time until that step ends.
    pub remaining_ms: Option<u64>,
    /// Why it waits.
    pub waits: Option<String>,
    /// What is in it.
    pub backlog: Backlog,
}

/// The groups of a shared bucket at one time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupList {
    /// When the round ended.
    pub at: i64,
    /// At most `GROUPS_MAX`.
    pub groups: Vec<CompactionGroup>,
    /// Number of further groups.
    pub omitted: usize,
}

/// See the module documentation.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Compaction {
    /// Those with work first.
    pub groups: Vec<CompactionGroup>,
    /// Number of groups that are not listed.
    pub omitted_groups: usize,
    /// The last results and changes of leader, newest first.
    pub results: Vec<Event>,
}

impl Compaction {
    /// `only` leaves the work of one node.
    pub(super) fn new(view: &ClusterView, reports: &Reports, events: &[Event], only: Option<&str>) -> Self {
        let reported = || view.members.values().filter_map(|m| Some((m, reports.of(m)?)));
        let mut lists: BTreeMap<&str, &GroupList> = BTreeMap::new();
        for (m, report) in reported() {
            if let Some(list) = report.bucket.as_ref().and_then(|bucket| bucket.groups.as_ref()) {
                let newest = lists.entry(&m.record.bucket).or_insert(list);
                *newest = if list.at > newest.at { list } else { *newest };
            }
        }
        let results = || events.iter().rev().filter(|event| event.kind == COMPACTION);
        let mut groups = BTreeMap::<String, CompactionGroup>::new();
        for list in lists.values() {
            let since = Vec::from_iter(results().take_while(|event| event.at >= list.at));
            groups.extend(
                list.groups.iter().map(|g| (g.name.clone(), update(g.clone(), view, reports, &since))),
            );
        }
        for event in results() {
            let group = event.group.as_ref().and_then(|name| groups.get_mut(name));
            if let Some(group) =
                group.filter(|group| group.state == GroupState::Idle && group.leader.is_none())
            {
                (group.leader, group.term) = (Some(event.node.clone()), event.term);
            }
        }
        // A leader that has lost its lease works on until it notices.
        let mut running = Vec::from_iter(reported().flat_map(|(_, report)| &report.compactions));
        running.sort_by_key(|group| group.term);
        groups.extend(running.into_iter().map(|group| (group.name.clone(), group.clone())));
        let is_shown = |node: Option<&str>| only.is_none() || only == node;
        let mut groups =
            Vec::from_iter(groups.into_values().filter(|group| is_shown(group.leader.as_deref())));
        groups.sort_by_key(|group| group.state);
        Self {
            groups,
            omitted_groups: lists.values().filter(|_| only.is_none()).map(|list| list.omitted).sum(),
            results: results()
                .filter(|event| is_shown(Some(&event.node)))
                .take(RESULTS_MAX)
                .cloned()
                .collect(),
        }
    }
}

/// Corrects a listed group by what is known since. `results` are the later events, newest first.
fn update(
    group: CompactionGroup,
    view: &ClusterView,
    reports: &Reports,
    results: &[&Event],
) -> CompactionGroup {
    let stopped =
        CompactionGroup { name: group.name.clone(), backlog: group.backlog, ..CompactionGroup::default() };
    let waiting = |why: String| CompactionGroup {
        state: GroupState::Waiting,
        waits: Some(why),
        percent: None,
        remaining_ms: None,
        ..group.clone()
    };
    let last = results.iter().find(|event| event.group.as_ref() == Some(&group.name));
    let leader = group.leader.as_ref().and_then(|name| view.members.get(name));
    match (last, leader) {
        (Some(event), _) if event.is_failed_compaction() => CompactionGroup {
            leader: None,
            ..waiting("the last run failed, and will be repeated".to_owned())
        },
        (Some(event), _) if event.is_finished_compaction() => stopped,
        (_, Some(m)) if !m.is_alive() => waiting(format!(
            "{} is {}; another node takes over when the lease expires",
            m.name,
            m.shown_state()
        )),
        // The leader would have named the group itself if it still worked on it.
        (_, Some(m)) if reports.of(m).is_some() => CompactionGroup {
            leader: None,
            ..waiting("the next round decides whether work is left".to_owned())
        },
        _ => group,
    }
}
