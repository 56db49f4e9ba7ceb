//! Tests replicated writes with simulated nodes.

use std::collections::{BTreeSet, HashMap};

use koios_cluster::gossip::gossip_keys::{NodeRecord, NodeState};
use koios_cluster::{Liveness, TimeRange};
use koios_model::{Labels, ManualClock};
use koios_remote_api::replica_messages::{read_batch, write_outcome};
use koios_remote_api::{PushSample, PushSeries, PushValue, WriteLimits};
use tokio::sync::Notify;

use parking_lot::Mutex;

use super::*;

/// How a simulated node responds.
#[derive(Clone)]
enum Role {
    Stores,
    Refuses(PushRejectReason),
    Fails,
    /// Stores the samples when notified.
    Waits(Arc<Notify>),
}

/// Nodes by name, and the number of samples that each of them received.
struct Cast {
    roles: HashMap<String, Role>,
    got: Mutex<HashMap<String, usize>>,
    /// The values of `one_zone` in the requests.
    one_zone: Mutex<BTreeSet<bool>>,
}

impl Cast {
    async fn play(&self, name: &str, samples: usize) -> Result<PushOutcome, PushError> {
        match self.roles.get(name).cloned().unwrap_or(Role::Stores) {
            Role::Fails => return Err(unavailable("is full".to_owned())),
            Role::Waits(release) => release.notified().await,
            Role::Refuses(why) => {
                let rejected = (0..samples as u32).map(|n| (n, why)).collect();
                return Ok(PushOutcome { rejected, ..PushOutcome::default() });
            }
            Role::Stores => {}
        }
        *self.got.lock().entry(name.to_owned()).or_default() += samples;
        Ok(PushOutcome::default())
    }
}

#[async_trait]
impl ReplicaClient for Cast {
    async fn write(&self, node: &Member, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, PushError> {
        let batch = read_batch(&batch, &WriteLimits::default()).unwrap();
        self.one_zone.lock().insert(one_zone);
        Ok(write_outcome(&self.play(&node.name, batch.samples.len()).await?))
    }

    async fn answers(&self, _: &Member) -> bool {
        true
    }

    fn is_ejected(&self, _: &Member) -> bool {
        false
    }
}

/// The node under test, "n0".
struct Here(Arc<Cast>);

#[async_trait]
impl WriteBackend for Here {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.0.play("n0", batch.samples.len()).await
    }
}

pub(crate) fn member(name: &str, zone: &str) -> Member {
    let record = NodeRecord {
        state: NodeState::Ready,
        ..NodeRecord::new(zone, ([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 3).into())
    };
    Member {
        name: name.into(),
        generation: 1,
        gossip: ([127, 0, 0, 1], 1).into(),
        liveness: Liveness::Alive,
        record,
    }
}

struct Stage {
    distributor: Distributor,
    cast: Arc<Cast>,
    ledger: SharedLedger,
    /// How many samples this node had each time it published its ranges with only one copy.
    published: Arc<Mutex<Vec<usize>>>,
    dir: tempfile::TempDir,
}

fn stage(nodes: usize, roles: &[(&str, Role)]) -> Stage {
    zoned(&vec!["z"; nodes], roles)
}

fn zoned(zones: &[&str], roles: &[(&str, Role)]) -> Stage {
    let dir = tempfile::tempdir().unwrap();
    let roles = roles.iter().map(|(n, r)| ((*n).to_owned(), r.clone())).collect();
    let cast = Arc::new(Cast { roles, got: Mutex::default(), one_zone: Mutex::default() });
    let members = zones.iter().enumerate().map(|(i, zone)| Arc::new(member(&format!("n{i}"), zone)));
    let view = ClusterView {
        me: "n0".into(),
        members: members.map(|m| (m.name.clone(), m)).collect(),
        ..ClusterView::default()
    };
    let ledger = SharedLedger::open(dir.path(), 0);
    let published = Arc::new(Mutex::new(Vec::new()));
    let setup = DistributorSetup {
        pending: Arc::default(),
        cache: Arc::new(SeriesCache::new(ManualClock::at(0))),
        publish_ledger: {
            let (published, cast) = (published.clone(), cast.clone());
            Arc::new(move || published.lock().push(cast.got.lock().get("n0").copied().unwrap_or(0)))
        },
        local: Arc::new(Here(cast.clone())),
        peers: cast.clone(),
        views: watch::channel(Arc::new(view)).1,
        ledger: ledger.clone(),
        clock: ManualClock::at(1_000_000),
        net: Handle::current(),
    };
    Stage { distributor: Distributor::new(setup), cast, ledger, published, dir }
}

/// `series` series of two samples each.
pub(super) fn batch(series: u32) -> Arc<PushBatch> {
    let mut b = PushBatch::default();
    for n in 0..series {
        let labels = Labels::from_pairs([("__name__", "m"), ("n", n.to_string().as_str())]);
        b.series.push(PushSeries::new(labels, 2 * n..2 * n + 2));
        b.samples.extend([100, 200].map(|t| PushSample { t, v: PushValue::Float(1.0), start: 0 }));
    }
    Arc::new(b)
}

impl Stage {
    fn got(&self, name: &str) -> usize {
        self.cast.got.lock().get(name).copied().unwrap_or(0)
    }
}

#[tokio::test]
async fn two_of_three_are_enough_and_the_third_is_not_waited_for() {
    let release = Arc::new(Notify::new());
    let s = stage(3, &[("n2", Role::Waits(release.clone()))]);
    assert_eq!(s.distributor.push(batch(50)).await, Ok(PushOutcome::default()));
    assert_eq!((s.got("n0"), s.got("n1"), s.got("n2")), (100, 100, 0));
    release.notify_one();
    while s.got("n2") < 100 {
        tokio::task::yield_now().await;
    }
    assert!(s.ledger.lock().declared().node.is_empty());
}

#[tokio::test]
async fn a_lost_quorum_is_worth_another_try_and_refusals_are_not() {
    let s = stage(3, &[("n1", Role::Fails), ("n2", Role::Fails)]);
    let Err(PushError::Unavailable { why, .. }) = s.distributor.push(batch(3)).await else { panic!() };
    assert!(why.contains("is full"), "{why}");
    let too_old = Role::Refuses(PushRejectReason::TooOld);
    let s = stage(3, &[("n1", too_old.clone()), ("n2", too_old.clone())]);
    let refused = s.distributor.push(batch(3)).await.unwrap().rejected;
    assert_eq!(refused, (0..6).map(|n| (n, PushRejectReason::TooOld)).collect::<Vec<_>>());
    let s = stage(3, &[("n1", too_old), ("n2", Role::Fails)]);
    assert!(
        s.distributor.push(batch(3)).await.is_err(),
        "one copy, one refusal, one failure: a retry may help"
    );
}

#[tokio::test]
async fn a_spare_stands_in() {
    let s = stage(5, &[("n1", Role::Fails), ("n2", Role::Fails)]);
    assert_eq!(s.distributor.push(batch(100)).await, Ok(PushOutcome::default()));
    let copies: usize = ["n0", "n3", "n4"].iter().map(|n| s.got(n)).sum();
    assert!((400..=600).contains(&copies), "{copies} copies of 200 samples");
}

#[tokio::test]
async fn the_only_copy_is_noted_first() {
    let alone = [TimeRange { from: 100, until: 200 }];
    let s = stage(1, &[]);
    assert_eq!(s.distributor.push(batch(1)).await, Ok(PushOutcome::default()));
    assert_eq!(&*s.ledger.lock().declared().node, alone);
    assert_eq!(s.distributor.push(batch(1)).await, Ok(PushOutcome::default()));
    assert_eq!(*s.published.lock(), [0], "of node and zone at once, before it has anything, and not again");
    let s = stage(2, &[]);
    assert_eq!(s.distributor.push(batch(1)).await, Ok(PushOutcome::default()));
    assert_eq!((&*s.ledger.lock().declared().node, s.got("n1")), (&[][..], 2));
    let s = stage(2, &[("n1", Role::Fails)]);
    assert_eq!(s.distributor.push(batch(1)).await, Ok(PushOutcome::default()));
    assert_eq!(&*s.ledger.lock().declared().node, alone);
    assert_eq!(*s.published.lock(), [0, 2], "of the zone first; of the node when the other one has failed");
    let s = stage(2, &[("n0", Role::Fails)]);
    assert!(
        s.distributor.push(batch(1)).await.is_err(),
        "the other node does not know that it is the only one"
    );
}

#[tokio::test]
async fn holders_learn_when_all_copies_may_lie_in_one_zone() {
    let far = 4_000_000_000_000;
    for (zones, one_zone) in [(["a", "a", "b", "c"], false), (["a", "a", "b", "b"], true), (["z"; 4], true)] {
        let s = zoned(&zones, &[]);
        let mut b = (*batch(9)).clone();
        b.samples[0].t = far;
        assert_eq!(s.distributor.push(Arc::new(b)).await, Ok(PushOutcome::default()));
        assert_eq!(*s.cast.one_zone.lock(), BTreeSet::from([one_zone]), "{zones:?}");
        let noted: &[TimeRange] = if one_zone { &[TimeRange { from: 100, until: 200 }] } else { &[] };
        assert_eq!(s.ledger.lock().declared().zone, noted);
        assert!(s.ledger.lock().declared().node.is_empty());
    }
}

#[tokio::test]
async fn no_retry_is_acknowledged_until_its_one_copy_is_declared_on_disk() {
    let s = stage(1, &[]);
    let in_the_way = s.dir.path().join("ledger.tmp");
    std::fs::create_dir(&in_the_way).unwrap();
    for _ in 0..2 {
        assert!(s.distributor.push(batch(1)).await.is_err());
    }
    std::fs::remove_dir(in_the_way).unwrap();
    assert_eq!(s.distributor.push(batch(1)).await, Ok(PushOutcome::default()));
    assert_eq!(
        SharedLedger::open(s.dir.path(), 0).lock().declared().node,
        [TimeRange { from: 100, until: 200 }]
    );
}

#[tokio::test]
async fn a_range_that_ends_while_its_samples_are_stored_is_declared_again() {
    for nodes in [1, 2] {
        let (release, range) = (Arc::new(Notify::new()), TimeRange { from: 100, until: 200 });
        let s = stage(nodes, &[("n0", Role::Waits(release.clone()))]);
        s.ledger.apply(koios_ledger::Event::Declared(Scope::Node, range));
        s.ledger.apply(koios_ledger::Event::Declared(Scope::Zone, range));
        s.ledger.save().unwrap().saved().await.unwrap();
        let mut push = s.distributor.push(batch(1));
        assert!(futures::poll!(&mut push).is_pending());
        s.ledger.apply(koios_ledger::Event::RangeCompared { range, revision: 0, is_zone_safe: true });
        release.notify_one();
        assert_eq!(push.await, Ok(PushOutcome::default()));
        assert_eq!(s.ledger.lock().declared().zone, [range]);
        assert_eq!(&*s.ledger.lock().declared().node, (nodes == 1).then_some(range).as_slice());
    }
}
