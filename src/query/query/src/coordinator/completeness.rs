//! Whether a response is complete: which time ranges may lack data, and because of which nodes.
//!
//! Pure. All data has a copy on a second node, so one absent node loses nothing, except for the time ranges that it
//! declared unreplicated (`TimeRange`). Two absent nodes of different zones may lose data. Two of one zone do not if
//! copies are in at least two zones. That is so for data pushed to a ring of three zones, and for the replica slots
//! of a target while there are other zones; where it may not be so, the nodes declare it too. The rule may report too
//! much, never too little: a response without missing ranges is complete.

use std::collections::BTreeSet;

use koios_cluster::gossip::gossip_keys::HEAD_SLACK_MS;
use koios_cluster::ownership::replica_placement::{RING_GRACE_MS, ZONES_SAFE};
use koios_cluster::{ClusterView, Liveness, Member, NodeRole, NodeState, TimeRange};
use koios_store::CatalogueView;

use crate::request::missing_range::{MissingRange, REASON_SEPARATOR, Remedy};
use crate::request::select_params::SelectParams;

const EVER: (i64, i64) = (i64::MIN, i64::MAX);
/// A time in which nothing could be stored counts for a select from this fraction (1/n) of its range on. A shorter one is a gap as
/// after any failed scrape.
const UNSTORED_SHARE: i64 = 10;

/// A node that could not be asked in this query.
#[derive(Clone, Debug)]
pub struct AbsentNode {
    /// The node's name, as warnings show it.
    pub name: String,
    /// Start of the data that only this node's disk holds; `None` if it holds none.
    pub from: Option<i64>,
    /// End of the data that it can hold: `i64::MAX` if it is alive but does not answer, the time when it left, or
    /// some time after the last sign of life, because it may be disconnected and not dead.
    pub until: i64,
    /// Time ranges without a second replica.
    pub unreplicated: Vec<(i64, i64)>,
    /// Its zone, if a whole zone may be lost without losing data, except for `zone_unreplicated`.
    pub zone: Option<String>,
    /// Time ranges for which all replicas may be in its zone.
    pub zone_unreplicated: Vec<(i64, i64)>,
    /// Why it could not be asked.
    pub reason: String,
    /// What can be done about it.
    pub remedy: Remedy,
}

/// The zone of an absent node, if acknowledged data has copies in other zones. That needs nodes of two more zones
/// here, so that a ring of three asked for copies in two. With fewer zones, this one might go on alone behind a
/// network partition, with declarations that do not arrive here.
fn spread_zone(view: &ClusterView, m: &Member) -> Option<String> {
    let others = view.members.values().filter(|o| o.is_alive() && o.record.roles.has(NodeRole::Receive));
    let zones: BTreeSet<&str> =
        others.map(|o| o.record.zone.as_str()).filter(|zone| *zone != m.record.zone).collect();
    (zones.len() + 1 >= ZONES_SAFE).then(|| m.record.zone.clone())
}

fn to_pairs(ranges: &[TimeRange]) -> Vec<(i64, i64)> {
    ranges.iter().map(|r| (r.from, r.until)).collect()
}

/// The time of the second copies that a member has uploaded, while this node has not found them in the bucket.
fn unseen_copies(view: &ClusterView, m: &Member, catalogue: &CatalogueView) -> Option<TimeRange> {
    let uploaded = m.record.copies.as_ref()?.uploaded?;
    let is_reader = view.local_member()?.shares_bucket_with(m);
    (is_reader && !catalogue.contains_samples_of(uploaded.last)).then_some(uploaded.range)
}

impl AbsentNode {
    /// The archived WALs of nodes that this cluster does not know, as one absent node that held everything alone.
    pub fn from_archives(view: &ClusterView, catalogue: &CatalogueView) -> Option<Self> {
        let archives = catalogue.archives();
        let open = Vec::from_iter(archives.missing(view));
        let mut ranges =
            Vec::from_iter(open.iter().map(|(_, (from, until))| TimeRange { from: *from, until: *until }));
        let (name, reason, remedy) = if let Some((first, _)) = open.first() {
            let name = match BTreeSet::from_iter(open.iter().map(|(log, _)| &log.node)).len() - 1 {
                0 => format!("the archived WAL of {}", first.node),
                more => format!("the archived WAL of {} and {more} more", first.node),
            };
            if archives.unknown.contains_key(*first) {
                (name, "is not recovered yet", Remedy::RecoverWal)
            } else {
                (name, "cannot be read completely", Remedy::RestoreArchive)
            }
        } else {
            // A bucket that was not read at all has a warning of its own.
            ranges.push(TimeRange {
                from: i64::MIN,
                until: archives.unlisted_until.filter(|_| catalogue.was_read() && !archives.was_complete)?,
            });
            ("the WAL archive".to_owned(), "is not read yet", Remedy::RecoverWal)
        };
        Some(Self {
            name,
            from: ranges.iter().map(|r| r.from).min(),
            until: ranges.iter().map(|r| r.until).max()?,
            unreplicated: to_pairs(&TimeRange::merged(ranges)),
            zone: None,
            zone_unreplicated: Vec::new(),
            reason: reason.to_owned(),
            remedy,
        })
    }

    /// From what a member publishes, or published last, without what the bucket has from its recovered WAL.
    pub fn from_member(view: &ClusterView, m: &Member, reason: &str, catalogue: &CatalogueView) -> Self {
        let until = match m.liveness {
            // Gossip refuses a node whose clock is far off, and its times say nothing about those of the others.
            Liveness::Dead { .. } if view.has_wrong_clock() => i64::MAX,
            Liveness::Dead { since } if m.record.state == NodeState::Leaving => since,
            // Dead for this node, but maybe alive with others behind a partition: together they accept writes as long
            // as the ring counts them.
            Liveness::Dead { since } => since.saturating_add(RING_GRACE_MS),
            Liveness::Alive => i64::MAX,
        };
        let remedy = match (m.liveness, m.record.state) {
            (Liveness::Dead { .. }, _) => Remedy::StartNode,
            (Liveness::Alive, NodeState::Ready) => Remedy::CheckNode,
            (Liveness::Alive, _) => Remedy::Wait,
        };
        let unheard = view.side.unheard_times(view, m);
        let until = unheard.iter().map(|range| range.until).fold(until, i64::max);
        let mut unreplicated = m.record.head.unreplicated.clone();
        let undeclared = Vec::from_iter(unseen_copies(view, m, catalogue).into_iter().chain(unheard));
        if !undeclared.is_empty() {
            unreplicated = TimeRange::merged([unreplicated, undeclared].concat());
        }
        Self {
            name: m.name.clone(),
            from: m.record.may_hold_from(),
            until,
            unreplicated: to_pairs(&unreplicated),
            zone: spread_zone(view, m),
            zone_unreplicated: to_pairs(&m.record.head.zone_unreplicated),
            reason: reason.to_owned(),
            remedy,
        }
        .without_recovered(catalogue)
    }

    /// The receivers that may confirm samples which this node lacks, as one node that holds them alone.
    pub fn from_other_side(view: &ClusterView, is_silent: &dyn Fn(&Member) -> bool) -> Option<Self> {
        let other = view.side.other_side(view, is_silent)?;
        Some(Self {
            name: other.names.join(", "),
            from: Some(other.since_ms.saturating_sub(HEAD_SLACK_MS)),
            until: i64::MAX,
            unreplicated: vec![EVER],
            zone: None,
            zone_unreplicated: Vec::new(),
            reason: "may run elsewhere and confirm pushed samples, which this node refuses".to_owned(),
            remedy: Remedy::ReachReceivers,
        })
    }

    /// The node as absent for the time in which its disk took no samples. One other node that stores them is enough.
    pub fn from_unstored(view: &ClusterView, m: &Member) -> Option<Self> {
        let range = m.record.head.unstored.filter(|_| m.is_alive())?;
        let stores = |other: &&std::sync::Arc<Member>| other.is_alive() && other.record.takes_samples();
        let is_alone = view.members.values().filter(stores).all(|other| other.name == m.name);
        Some(Self {
            name: m.name.clone(),
            from: Some(range.from),
            until: range.until,
            unreplicated: Vec::from_iter(is_alone.then_some(EVER)),
            zone: None,
            zone_unreplicated: Vec::new(),
            reason: "cannot store samples".to_owned(),
            remedy: Remedy::FreeDisk,
        })
    }

    /// The object stores for which no node answers if the silent ones do not, each as a node that holds its blocks alone.
    pub fn from_buckets(view: &ClusterView, is_silent: &dyn Fn(&Member) -> bool) -> Vec<Self> {
        let one = |(m, range): (&Member, TimeRange)| {
            let (state, remedy) = match m.liveness {
                Liveness::Dead { .. } => ("is down", Remedy::StartNode),
                _ if !m.serves_own_data() => ("is starting", Remedy::Wait),
                _ if m.record.has_unread_bucket() => ("has not read its blocks", Remedy::CheckBucket),
                _ => ("does not respond", Remedy::CheckNode),
            };
            Self {
                name: m.name.clone(),
                from: Some(range.from),
                until: range.until,
                unreplicated: vec![EVER],
                zone: None,
                zone_unreplicated: Vec::new(),
                reason: format!("{state}, and no other node serves its bucket"),
                remedy,
            }
        };
        view.unserved_buckets(is_silent).into_iter().map(one).collect()
    }

    fn without_recovered(mut self, catalogue: &CatalogueView) -> Self {
        if let (Some(from), Some(settled)) = (self.from, catalogue.archives().recovered_until.get(&self.name))
        {
            self.from = Some(from.max(*settled));
        }
        self
    }

    /// The parts of `range`, for which both may have data, that may be on these two nodes only.
    fn missing_with_both(&self, other: &Self, range: (i64, i64)) -> Vec<(i64, i64)> {
        if self.zone.is_none() || self.zone != other.zone {
            return vec![range];
        }
        let declared = self.zone_unreplicated.iter().chain(&other.zone_unreplicated);
        let mut missing: Vec<_> =
            declared.filter_map(|unreplicated| intersect(range, *unreplicated)).collect();
        missing.sort_unstable();
        missing.dedup_by(|next, last| {
            let touches = next.0 <= last.1;
            if touches {
                last.1 = last.1.max(next.1);
            }
            touches
        });
        missing
    }

    /// The node as absent for a time range for which it lost its data. What only it had is lost.
    pub fn from_lost_range(m: &Member, lost: koios_cluster::TimeRange, catalogue: &CatalogueView) -> Self {
        Self {
            name: m.name.clone(),
            from: Some(lost.from),
            until: lost.until,
            unreplicated: to_pairs(&m.record.head.lost_unreplicated),
            // Its declarations may be lost too.
            zone: None,
            zone_unreplicated: Vec::new(),
            reason: "lost a part of its data".to_owned(),
            remedy: Remedy::RestoreDisk,
        }
        .without_recovered(catalogue)
    }
}

/// Whether a range that `missing_ranges` has found for the times of a select can change its result.
pub(super) fn concerns(gap: &MissingRange, view: &ClusterView, select: &SelectParams) -> bool {
    match gap.remedy {
        Remedy::ReachReceivers => view.side.origins.get().is_none_or(|o| o.may_be_pushed(&select.matchers)),
        Remedy::FreeDisk => gap.until - gap.from >= select.maxt.saturating_sub(select.mint) / UNSTORED_SHARE,
        _ => true,
    }
}

/// The intersection of two ranges.
fn intersect(a: (i64, i64), b: (i64, i64)) -> Option<(i64, i64)> {
    Some((a.0.max(b.0), a.1.min(b.1))).filter(|(from, until)| from <= until)
}

/// Time ranges in `[mint, maxt]` that may lack data because of absent nodes, in time order.
pub fn missing_ranges(absent: &[AbsentNode], mint: i64, maxt: i64) -> Vec<MissingRange> {
    let mut gaps = Vec::new();
    let mut add = |whole: (i64, i64), holders: &[&AbsentNode], reason: &str, remedy: Remedy| {
        gaps.extend(intersect(whole, (mint, maxt)).map(|(from, until)| MissingRange {
            from,
            until,
            holders: holders.iter().map(|node| node.name.clone()).collect(),
            reason: reason.to_owned(),
            remedy,
            ..MissingRange::default()
        }));
    };
    let held = |a: &AbsentNode| Some((a.from?, a.until));
    for (i, a) in absent.iter().enumerate() {
        let Some(range) = held(a).filter(|range| intersect(*range, (mint, maxt)).is_some()) else { continue };
        for alone in a.unreplicated.iter().filter_map(|unreplicated| intersect(range, *unreplicated)) {
            add(alone, &[a], &a.reason, a.remedy);
        }
        // A node that is absent and also lost data before does not make a pair with itself. If one holds everything alone,
        // a pair adds nothing.
        let is_pair =
            |b: &&AbsentNode| b.name != a.name && a.unreplicated != [EVER] && b.unreplicated != [EVER];
        for b in absent[i + 1..].iter().filter(is_pair) {
            let Some(range) = held(b).and_then(|other| intersect(range, other)) else { continue };
            let reason = if a.reason == b.reason {
                a.reason.clone()
            } else {
                [&*a.reason, &*b.reason].join(REASON_SEPARATOR)
            };
            for both in a.missing_with_both(b, range) {
                // One of the two is enough.
                add(both, &[a, b], &reason, a.remedy.min(b.remedy));
            }
        }
    }
    gaps.sort_by(|a, b| (a.from, a.until, &a.holders).cmp(&(b.from, b.until, &b.holders)));
    gaps.dedup();
    gaps
}

#[cfg(test)]
mod tests {
    use koios_placement::archived_wals::ArchiveCoverage;

    use super::*;

    fn absent(name: &str, from: i64, until: i64, unreplicated: &[(i64, i64)]) -> AbsentNode {
        let (zone, zone_unreplicated, reason) = (None, Vec::new(), "is down".into());
        AbsentNode {
            name: name.into(),
            from: Some(from),
            until,
            unreplicated: unreplicated.to_vec(),
            zone,
            zone_unreplicated,
            reason,
            remedy: Remedy::StartNode,
        }
    }

    #[test]
    fn a_zone_takes_away_what_was_nowhere_else() {
        let of = |name: &str, zone: &str, zone_unreplicated: &[(i64, i64)]| AbsentNode {
            zone: Some(zone.into()),
            zone_unreplicated: zone_unreplicated.to_vec(),
            ..absent(name, 0, 1000, &[])
        };
        let found = |list: &[AbsentNode]| {
            missing_ranges(list, 0, 5000).iter().map(|g| (g.from, g.until)).collect::<Vec<_>>()
        };
        let (a, b) = (of("a1", "a", &[(0, 10), (100, 200)]), of("a2", "a", &[(150, 300), (900, 5000)]));
        assert_eq!(found(&[of("a1", "a", &[]), of("a2", "a", &[]), of("a3", "a", &[])]), []);
        assert_eq!(found(&[a.clone(), b.clone()]), [(0, 10), (100, 300), (900, 1000)]);
        assert_eq!(found(&[of("a1", "a", &[]), of("b1", "b", &[])]), [(0, 1000)], "two zones");
        assert_eq!(
            found(&[of("a1", "a", &[]), absent("a2", 0, 9, &[])]),
            [(0, 9)],
            "nothing known of the zone"
        );
    }

    #[test]
    fn zones_count_while_two_others_are_here() {
        use crate::testing::{member, view};
        let in_zone = |name: &str, zone: &str| {
            let mut m = member(name, "B");
            m.record.zone = zone.into();
            m
        };
        let (mut a1, mut a2) = (in_zone("a1", "a"), in_zone("a2", "a"));
        (a1.liveness, a2.liveness) = (Liveness::Dead { since: 50 }, Liveness::Dead { since: 50 });
        let missing = |others: Vec<Member>| {
            let all = others.into_iter().chain([a1.clone(), a2.clone()]).collect();
            let v = view("b", all);
            let absent =
                [&a1, &a2].map(|m| AbsentNode::from_member(&v, m, "is dead", &CatalogueView::default()));
            !missing_ranges(&absent, 0, 100).is_empty()
        };
        assert!(!missing(vec![in_zone("b", "b"), in_zone("c", "c")]));
        assert!(missing(vec![in_zone("b", "b"), in_zone("b2", "b")]), "two zones acknowledge in one");
        let mut no_copies = in_zone("c", "c");
        no_copies.record.roles = koios_cluster::NodeRoles::parse("query").unwrap();
        assert!(missing(vec![in_zone("b", "b"), no_copies]));
    }

    #[test]
    fn one_replicated_node_takes_nothing_away() {
        assert_eq!(missing_ranges(&[absent("a", 0, 1000, &[])], 0, 5000), []);
    }

    #[test]
    fn sole_stretches_are_named() {
        let g = missing_ranges(&[absent("a", 0, 1000, &[(0, 100), (500, 600)])], 50, 550);
        assert_eq!(g.iter().map(|g| (g.from, g.until)).collect::<Vec<_>>(), [(50, 100), (500, 550)]);
        assert!(g[0].to_warning().contains("a is down"));
        assert_eq!(missing_ranges(&[absent("a", 0, 1000, &[(0, 100)])], 101, 5000), []);
        let empty = AbsentNode { from: None, ..absent("a", 0, 9, &[(0, 9)]) };
        assert_eq!(missing_ranges(&[empty], 0, 10), [], "a node without data misses nothing");
    }

    #[test]
    fn an_adopted_log_leaves_only_its_tail_missing() {
        let recovered_until = [("a".to_owned(), 700)].into();
        let archives = ArchiveCoverage { recovered_until, ..ArchiveCoverage::default() };
        let catalogue = CatalogueView::default().with_archives(archives.into());
        let lost = |name: &str| absent(name, 0, 1000, &[(0, 1000)]).without_recovered(&catalogue);
        assert_eq!(missing_ranges(&[lost("a")], 0, 699), []);
        assert_eq!(
            (missing_ranges(&[lost("a")], 0, 5000)[0].from, missing_ranges(&[lost("b")], 0, 699)[0].from),
            (700, 0)
        );
        let nothing = AbsentNode { from: None, ..absent("a", 0, 9, &[]) };
        assert_eq!(nothing.without_recovered(&catalogue).from, None);
    }

    #[test]
    fn wals_of_unknown_nodes_are_missing() {
        use crate::testing::{member, view};
        let unknown =
            ["b", "c"].map(|node| (koios_placement::WalId { node: node.into(), log: 7 }, 500)).into();
        let archives = ArchiveCoverage { unknown, ..ArchiveCoverage::default() };
        let catalogue = CatalogueView::default().with_archives(archives.into());
        let missing = |names: &[&str]| {
            let v = view("a", names.iter().map(|name| member(name, "B")).collect());
            missing_ranges(AbsentNode::from_archives(&v, &catalogue).as_slice(), 0, 900)
        };
        let gap = &missing(&["a"])[0];
        assert_eq!((gap.from, gap.until), (0, 500));
        assert_eq!(gap.reason_text(), "the archived WAL of b and 1 more is not recovered yet");
        assert_eq!(missing(&["a", "b", "c"]), [], "they have joined");
    }

    #[test]
    fn of_a_wal_that_cannot_be_read_only_its_time_is_missing() {
        use crate::testing::{member, view};
        let unreadable = [(koios_placement::WalId { node: "b".into(), log: 7 }, (200, 500))].into();
        let archives = ArchiveCoverage { unreadable, ..ArchiveCoverage::default() };
        let catalogue = CatalogueView::default().with_archives(archives.into());
        let absent = AbsentNode::from_archives(&view("a", vec![member("a", "B")]), &catalogue);
        let gaps = missing_ranges(absent.as_slice(), 0, 900);
        assert_eq!(Vec::from_iter(gaps.iter().map(|gap| (gap.from, gap.until))), [(200, 500)]);
        assert_eq!(gaps[0].reason_text(), "the archived WAL of b cannot be read completely");
    }

    #[test]
    fn a_copy_in_the_bucket_counts_when_it_is_seen() {
        use crate::testing::{member, view};
        let (mut b, id) = (member("b", "B"), koios_model::BlockId::from_parts(1, 1));
        b.record.copies.get_or_insert_default().add_upload(id, TimeRange { from: 5, until: 9 });
        let v = view("a", vec![member("a", "B"), b.clone()]);
        let alone = |catalogue| AbsentNode::from_member(&v, &b, "is dead", &catalogue).unreplicated;
        let json = format!(r#"{{"ulid":"{id}","minTime":5,"maxTime":10,"version":1}}"#);
        let meta = koios_block::BlockMeta::parse(json.as_bytes()).unwrap();
        assert_eq!(alone(CatalogueView::default()), [(5, 9)]);
        assert_eq!(alone(CatalogueView::new([(id, meta.into())].into(), Default::default())), []);
    }

    #[test]
    fn one_is_and_two_are() {
        let gap = |holders: &[&str], reason: &str| {
            let holders = holders.iter().map(|h| (*h).to_owned()).collect();
            MissingRange {
                from: 0,
                until: 1,
                holders,
                reason: reason.into(),
                remedy: Remedy::Wait,
                ..MissingRange::default()
            }
            .reason_text()
        };
        assert_eq!(gap(&["a"], "is dead"), "a is dead");
        assert_eq!(gap(&["a", "b"], "is dead; does not answer"), "a and b are dead; do not answer");
        let reason = "cannot read its head: this is a damaged chunk";
        assert_eq!(gap(&["a", "b"], reason), format!("a and b {reason}"), "words of others stay");
    }

    #[test]
    fn two_nodes_miss_what_both_could_hold() {
        let long_dead = absent("a", 0, 1000, &[]);
        let fresh = absent("b", 500, i64::MAX, &[]);
        let g = missing_ranges(&[long_dead.clone(), fresh.clone()], 0, 5000);
        assert_eq!(g.len(), 1);
        assert_eq!((g[0].from, g[0].until, g[0].holders.len()), (500, 1000, 2));
        assert_eq!(missing_ranges(&[long_dead, fresh], 1001, 5000), [], "the first was gone by then");
    }
}
