//! What each node says of itself to all others, such as its problems or the progress of its rule groups.
//!
//! A subject declares a `Report`, publishes this node's value, and reads those of peers from memory. Health calls carry
//! the reports: the caller names the version that it has of each node, and gets what is newer, also of third nodes. So
//! an unchanged report costs nothing, and a changed one reaches each node once, within a few seconds.
//!
//! A report is a hint, like gossip. Where there is none, as just after a start, the subject calls the node.
//!
//! Bounds: the members of the view; `REPORT_BYTES_MAX` for a report, and about `RESPONSE_BYTES_MAX` for a response.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A larger report counts as withdrawn.
const REPORT_BYTES_MAX: usize = 1 << 20;
/// A response ends after the node with which it has this size. The others come with a later one.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The JSON of a report that was withdrawn.
const WITHDRAWN: &str = "null";

/// A value that each node has one of, and that all nodes read.
pub trait Report: Serialize + DeserializeOwned + 'static {
    /// The name on the wire. Nodes of different versions must agree on it.
    const NAME: &'static str;
}

/// Name and generation of a node, and the version that the caller has of its reports.
pub(crate) type KnownVersion = (String, u64, u64);

/// The reports of one process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ProcessReports {
    generation: u64,
    /// Number of changes of any report; 0 while none is known.
    version: u64,
    /// By name: the version of the last change, and the JSON.
    reports: BTreeMap<String, (u64, String)>,
}

/// The reports of a node that have changed after the version `since`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReportChanges {
    node: String,
    since: u64,
    changed: ProcessReports,
}

#[derive(Default)]
struct KnownReports {
    /// Name of this node; empty until it is in its own view.
    me: String,
    own: ProcessReports,
    peers: BTreeMap<String, ProcessReports>,
}

impl KnownReports {
    fn of(&self, name: &str, generation: u64) -> Option<&ProcessReports> {
        let node = if name == self.me { Some(&self.own) } else { self.peers.get(name) };
        node.filter(|node| node.generation == generation)
    }

    fn report<R: Report>(&self, node: &Member) -> Option<&(u64, String)> {
        self.of(&node.name, node.generation)?.reports.get(R::NAME).filter(|(_, json)| json != WITHDRAWN)
    }
}

type ReportSource = Box<dyn Fn(&NodeReports) + Send + Sync>;

/// The reports of this node and of its peers. Clones share them.
#[derive(Clone, Default)]
pub struct NodeReports {
    known: Arc<Mutex<KnownReports>>,
    sources: Arc<Mutex<Vec<ReportSource>>>,
}

impl NodeReports {
    /// Sets this node's report, or withdraws it.
    pub fn publish<R: Report>(&self, report: Option<&R>) {
        let json = serde_json::to_string(&report).ok().filter(|json| json.len() <= REPORT_BYTES_MAX);
        let json = json.unwrap_or_else(|| WITHDRAWN.to_owned());
        let own = &mut self.known.lock().own;
        if own.reports.get(R::NAME).is_none_or(|(_, last)| *last != json) {
            own.version += 1;
            own.reports.insert(R::NAME.to_owned(), (own.version, json));
        }
    }

    /// Publishes the result of `source` whenever a peer asks. It runs in a health call, so it must not block.
    pub fn publish_from<R: Report>(&self, source: impl Fn() -> Option<R> + Send + Sync + 'static) {
        self.sources.lock().push(Box::new(move |reports| reports.publish(source().as_ref())));
    }

    /// The last known report of a node. It stays while the node is down or cannot be reached.
    pub fn get<R: Report>(&self, node: &Member) -> Option<R> {
        let json = self.known.lock().report::<R>(node)?.1.clone();
        serde_json::from_str(&json).ok()
    }

    /// Grows with each change of the report of a process.
    pub fn version<R: Report>(&self, node: &Member) -> Option<u64> {
        self.known.lock().report::<R>(node).map(|(version, _)| *version)
    }

    /// Whether a node is known to exchange reports.
    pub(crate) fn has_reports(&self, node: &Member) -> bool {
        self.known.lock().of(&node.name, node.generation).is_some_and(|node| node.version > 0)
    }

    /// Keeps reports of the processes in `view`, and of no others.
    pub fn set_members(&self, view: &ClusterView) {
        let mut known = self.known.lock();
        if let Some(me) = view.local_member() {
            known.me.clone_from(&me.name);
            known.own.generation = me.generation;
        }
        known
            .peers
            .retain(|name, node| view.members.get(name).is_some_and(|m| m.generation == node.generation));
        for peer in view.peers() {
            if !known.peers.contains_key(&peer.name) {
                let none = ProcessReports { generation: peer.generation, ..ProcessReports::default() };
                known.peers.insert(peer.name.clone(), none);
            }
        }
    }

    /// The versions of the node `first`, and then of the other peers, at most `count`.
    pub fn versions(&self, first: &str, count: usize) -> Vec<KnownVersion> {
        let known = self.known.lock();
        let from_first = known.peers.range(first.to_owned()..).chain(known.peers.range(..first.to_owned()));
        from_first.take(count).map(|(name, node)| (name.clone(), node.generation, node.version)).collect()
    }

    /// What this node has that is newer than `versions`.
    pub fn changes_since(&self, versions: Vec<KnownVersion>) -> Vec<ReportChanges> {
        self.sources.lock().iter().for_each(|source| source(self));
        let known = self.known.lock();
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for (node, generation, since) in versions {
            let Some(all) = known.of(&node, generation).filter(|all| all.version > since) else { continue };
            let newer = all.reports.iter().filter(|(_, (version, _))| *version > since);
            let reports: BTreeMap<_, _> =
                newer.map(|(name, report)| (name.clone(), report.clone())).collect();
            bytes += reports.values().map(|(_, json)| json.len()).sum::<usize>();
            let changed = ProcessReports { generation, version: all.version, reports };
            changes.push(ReportChanges { node, since, changed });
            if bytes >= RESPONSE_BYTES_MAX {
                break;
            }
        }
        changes
    }

    /// Takes the result of `changes_since` on a peer. Responses may come in any order.
    pub fn apply(&self, changes: Vec<ReportChanges>) {
        let mut known = self.known.lock();
        for ReportChanges { node, since, changed } in changes {
            if let Some(all) = known.peers.get_mut(&node)
                && all.generation == changed.generation
                && (since..changed.version).contains(&all.version)
            {
                all.version = changed.version;
                all.reports.extend(changed.reports);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_test_members::{member, view_of};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Text(String);

    impl Report for Text {
        const NAME: &'static str = "text";
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Number(u64);

    impl Report for Number {
        const NAME: &'static str = "number";
    }

    fn cluster() -> ([Member; 3], [NodeReports; 3]) {
        let members = ["a", "b", "c"].map(|name| member(name, "z", 1));
        let nodes = ["a", "b", "c"].map(|name| {
            let reports = NodeReports::default();
            reports.set_members(&view_of(name, members.clone()));
            reports
        });
        (members, nodes)
    }

    fn ask(caller: &NodeReports, called: &NodeReports) -> Vec<ReportChanges> {
        called.changes_since(caller.versions("a", usize::MAX))
    }

    #[test]
    fn only_changes_travel_and_also_through_a_third_node() {
        let ([of_a, ..], [a, b, c]) = cluster();
        a.publish(Some(&Text("one".into())));
        a.publish_from(|| Some(Number(7)));
        assert!(!c.has_reports(&of_a));
        b.apply(ask(&b, &a));
        c.apply(ask(&c, &b));
        assert_eq!((c.get(&of_a), c.get(&of_a)), (Some(Text("one".into())), Some(Number(7))));
        assert!(ask(&c, &a).is_empty());
        a.publish::<Text>(None);
        let changes = ask(&c, &a);
        assert!(changes[0].changed.reports.keys().eq(["text"]));
        c.apply(changes);
        assert_eq!((c.get::<Text>(&of_a), c.get(&of_a)), (None, Some(Number(7))));
    }

    #[test]
    fn late_responses_change_nothing() {
        let ([of_a, of_b, _], [a, b, _]) = cluster();
        a.publish(Some(&Text("kept".into())));
        a.publish(Some(&Number(1)));
        let first = ask(&b, &a);
        a.publish(Some(&Number(2)));
        b.apply(ask(&b, &a));
        b.apply(first);
        assert_eq!(b.get(&of_a), Some(Number(2)));

        a.publish(Some(&Number(3)));
        let part = ask(&b, &a);
        b.set_members(&view_of("b", [of_b.clone()]));
        b.set_members(&view_of("b", [of_a.clone(), of_b.clone()]));
        b.apply(part);
        b.apply(ask(&b, &a));
        assert_eq!(b.get(&of_a), Some(Text("kept".into())), "a part does not count for the whole");

        let restarted = Member { generation: 2, ..of_a };
        b.set_members(&view_of("b", [restarted.clone(), of_b]));
        b.apply(ask(&b, &a));
        assert!(!b.has_reports(&restarted));
    }

    #[test]
    fn reports_and_responses_have_a_limit() {
        let ([of_a, of_b, _], [a, b, c]) = cluster();
        let largest = Text("x".repeat(REPORT_BYTES_MAX - 2));
        a.publish(Some(&largest));
        b.publish(Some(&largest));
        b.apply(ask(&b, &a));
        c.apply(ask(&c, &b));
        assert!(c.has_reports(&of_a) && !c.has_reports(&of_b));
        c.apply(ask(&c, &b));
        assert!(c.has_reports(&of_b));
        a.publish(Some(&Text("x".repeat(REPORT_BYTES_MAX))));
        c.apply(ask(&c, &a));
        assert_eq!(c.version::<Text>(&of_a), None);
    }
}
