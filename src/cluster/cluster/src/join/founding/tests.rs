//! Exactly one cluster remains, whatever the order of starts and however late nodes reach each other.

use proptest::prelude::*;

use super::*;

const TICK_MS: u64 = 300;
const START_MS: u64 = 1_700_000_000_000;

fn id(founded_ms: u64, seeds: &[&str]) -> ClusterId {
    let seeds: Vec<String> = seeds.iter().map(|s| (*s).to_owned()).collect();
    ClusterId::found(founded_ms as i64, &seeds).unwrap()
}

fn answered(node: &str, generation: u64, membership: Membership) -> SeedNode {
    SeedNode { node: node.into(), generation, membership, calls_me: false, remembers_me: false }
}

/// A simulated node.
#[derive(Clone, Debug)]
struct Node {
    starts_at: u64,
    /// Nodes in its seed list, by number.
    seeds: Vec<usize>,
    membership: Membership,
}

/// The nodes, and the time from which on each pair can reach each other.
struct World {
    nodes: Vec<Node>,
    sees_from: Vec<Vec<u64>>,
    lists: Vec<Vec<String>>,
}

impl World {
    fn sees(&self, a: usize, b: usize, now: u64) -> bool {
        let runs = |n: usize| now >= self.nodes[n].starts_at;
        runs(a) && runs(b) && now >= self.sees_from[a.min(b)][a.max(b)]
    }

    fn heard(&self, me: usize, now: u64) -> Vec<SeedResult> {
        let hear = |&other: &usize| {
            if other == me {
                return SeedResult::Myself;
            }
            if !self.sees(me, other, now) {
                return SeedResult::Absent;
            }
            let n = &self.nodes[other];
            let calls_me = n.seeds.contains(&me);
            SeedResult::Node(SeedNode {
                calls_me,
                ..answered(&format!("n{other}"), n.starts_at, n.membership)
            })
        };
        self.nodes[me].seeds.iter().map(hear).collect()
    }

    fn step(&mut self, me: usize, now: u64) {
        let (node, heard) = (self.nodes[me].clone(), self.heard(me, now));
        let now_ms = START_MS + now;
        self.nodes[me].membership = if node.membership.cluster().is_none() {
            let waited = Duration::from_millis(now - node.starts_at);
            match decide(&format!("n{me}"), node.starts_at, &heard, waited, true) {
                FoundingAction::Join(id) => Membership::Alone(id),
                FoundingAction::Found => {
                    Membership::Alone(ClusterId::found(now_ms as i64, &self.lists[me]).unwrap())
                }
                _ if may_found(&heard) => Membership::Candidate,
                _ => Membership::Waiting,
            }
        } else {
            let joins = heard.iter().find_map(|h| match h {
                SeedResult::Node(a) => match compare_clusters(node.membership, a, true, now_ms as i64) {
                    MeetingResult::Join(id) => Some(Membership::Alone(id)),
                    _ => None,
                },
                _ => None,
            });
            let is_met = |(other, n): (usize, &Node)| {
                other != me
                    && self.sees(me, other, now)
                    && n.membership.cluster() == node.membership.cluster()
            };
            match (joins, node.membership) {
                (Some(joined), _) => joined,
                (None, Membership::Alone(id)) if self.nodes.iter().enumerate().any(is_met) => {
                    Membership::Member(id)
                }
                (None, same) => same,
            }
        };
    }

    fn run(&mut self, until: u64) {
        for now in (0..until).step_by(TICK_MS as usize) {
            for me in 0..self.nodes.len() {
                if now >= self.nodes[me].starts_at {
                    self.step(me, now);
                }
            }
        }
    }

    fn clusters(&self) -> Vec<Option<ClusterId>> {
        let mut all: Vec<_> = self.nodes.iter().map(|n| n.membership.cluster()).collect();
        all.sort();
        all.dedup();
        all
    }
}

fn world(starts: &[u64], sees_from: Vec<Vec<u64>>, names_itself: bool) -> World {
    let count = starts.len();
    let seeds = |me: usize| (0..count).filter(|n| names_itself || *n != me).collect::<Vec<_>>();
    let node =
        |(me, at): (usize, &u64)| Node { starts_at: *at, seeds: seeds(me), membership: Membership::Waiting };
    World {
        nodes: starts.iter().enumerate().map(node).collect(),
        sees_from,
        lists: (0..count).map(|me| seeds(me).iter().map(|n| format!("n{n}")).collect()).collect(),
    }
}

proptest! {
    #[test]
    fn a_common_list_makes_one_cluster(
        starts in proptest::collection::vec(0u64..40_000, 1..6),
        late in proptest::collection::vec(proptest::collection::vec(0u64..60_000, 6), 6),
    ) {
        let mut world = world(&starts, late, true);
        world.run(120_000);
        let clusters = world.clusters();
        prop_assert!(clusters.len() == 1 && clusters[0].is_some(), "{clusters:?}");
    }

    #[test]
    fn nodes_that_see_each_other_never_make_two(
        starts in proptest::collection::vec(0u64..20_000, 2..6),
        names_itself in any::<bool>(),
    ) {
        let mut world = world(&starts, vec![vec![0; 6]; 6], names_itself);
        for until in (0..60_000).step_by(TICK_MS as usize) {
            for me in 0..world.nodes.len() {
                if until >= world.nodes[me].starts_at {
                    world.step(me, until);
                }
            }
            let founded = world.clusters().into_iter().flatten().count();
            prop_assert!(founded <= 1, "{:?}", world.clusters());
        }
        prop_assert_eq!(world.clusters().len(), 1);
    }
}

#[test]
fn the_first_of_a_common_list_does_not_wait_for_ever() {
    let heard = [SeedResult::Myself, SeedResult::Absent, SeedResult::Absent];
    assert_eq!(decide("a", 1, &heard, Duration::ZERO, true), FoundingAction::WaitForAbsent);
    assert_eq!(decide("a", 1, &heard, FOUNDING_TIMEOUT, true), FoundingAction::Found);
    let other = SeedResult::Node(answered("b", 0, Membership::Candidate));
    let heard = [SeedResult::Myself, other, SeedResult::Absent];
    assert_eq!(decide("a", 1, &heard, FOUNDING_TIMEOUT, true), FoundingAction::WaitForFounder("b".into()));
    assert_eq!(decide("a", 1, &[], Duration::ZERO, true), FoundingAction::Found, "no seeds");
    assert_eq!(decide("a", 1, &[SeedResult::Myself], Duration::ZERO, true), FoundingAction::Found);
    assert_eq!(
        decide("a", 1, &[SeedResult::Myself], Duration::ZERO, false),
        FoundingAction::WaitForAbsent,
        "a name of many"
    );
}

#[test]
fn who_was_told_to_join_another_one_waits_for_it() {
    let long = Duration::from_secs(3_600);
    assert_eq!(decide("a", 1, &[SeedResult::Absent], long, true), FoundingAction::WaitForSeed);
    let waits_too = SeedResult::Node(answered("b", 0, Membership::Waiting));
    assert_eq!(decide("a", 1, &[waits_too], long, true), FoundingAction::WaitForSeed);
    let (old, new) = (id(1, &[]), id(2, &[]));
    let member = |id| SeedResult::Node(answered("b", 0, Membership::Member(id)));
    assert_eq!(
        decide("a", 1, &[SeedResult::Absent, member(new), member(old)], long, true),
        FoundingAction::Join(old)
    );
}

#[test]
fn clusters_that_meet_by_a_wrong_seed_stay_apart() {
    let now = (START_MS + 10_000) as i64;
    let (a, b) = (id(START_MS, &["x"]), id(START_MS + 5, &[]));
    let with = |m| answered("other", 1, m);
    let (in_a, in_b) = (Membership::Member(a), Membership::Member(b));
    assert_eq!(compare_clusters(in_b, &with(in_a), true, now), MeetingResult::Apart(a));
    assert_eq!(compare_clusters(in_a, &with(in_b), false, now), MeetingResult::Apart(b));
    assert_eq!(compare_clusters(in_a, &with(in_a), true, now), MeetingResult::Same);
    assert_eq!(compare_clusters(in_a, &with(Membership::Unsaid), true, now), MeetingResult::Same);
    assert_eq!(
        compare_clusters(Membership::Alone(b), &with(in_a), true, now),
        MeetingResult::Join(a),
        "it was told to join"
    );
    assert_eq!(
        compare_clusters(Membership::Alone(b), &with(in_a), false, now),
        MeetingResult::Apart(a),
        "it was not"
    );
    let lost_its_disk = SeedNode { remembers_me: true, ..with(in_a) };
    assert_eq!(compare_clusters(Membership::Alone(b), &lost_its_disk, false, now), MeetingResult::Join(a));
    let twice = id(START_MS + 7, &["x"]);
    assert_eq!(
        compare_clusters(Membership::Member(twice), &with(in_a), true, now),
        MeetingResult::Join(a),
        "founded twice"
    );
    assert_eq!(compare_clusters(in_a, &with(Membership::Member(twice)), true, now), MeetingResult::IsJoined);
    let later = now + YOUNG_MS as i64;
    assert_eq!(
        compare_clusters(Membership::Member(twice), &with(in_a), true, later),
        MeetingResult::Apart(a),
        "too late"
    );
}
