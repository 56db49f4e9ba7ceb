//! Archiving and recovery with a bucket in a directory, real WAL files, and manually advanced clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use koios_block::Block;
use koios_cluster::gossip::gossip_keys::SKEW_MS;
use koios_config::WalArchiveMode;
use koios_model::{Clock, Labels, ManualClock, ReplicaSlot};
use koios_node_storage::{BlockStorage, StorageError};
use koios_objstore::Bucket;
use koios_placement::wal_recovery::{
    RecoveryDecision, RecoveryVerdict, ResumeAction, SILENCE_NS, WalId, resume_action,
};
use koios_store::BucketIssue;
use koios_tsdb::{AppendBatch, SampleEntry, SeriesKey, Shard, ShardOptions};
use koios_wal_archive::archiver::ArchiverState;
use koios_wal_archive::recovery_scan::RecoveryState;
use koios_wal_archive::{WalArchiverSetup, WalRecovery, decisions};

use crate::actix_ext::NodeRuntime;
use crate::testing;

const T0: i64 = 1_700_000_000_000;

struct World {
    runtime: NodeRuntime,
    dir: tempfile::TempDir,
    bucket: Bucket,
    clock: Arc<ManualClock>,
    shard: Shard,
}

impl World {
    async fn new() -> Self {
        let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(T0));
        let runtime = testing::runtime(clock.clone());
        let bucket = testing::storage(&runtime, dir.path()).await.bucket;
        let shard =
            Shard::open(ShardOptions::new(dir.path().join("head/shard-0"), 0), clock.clone()).unwrap().0;
        Self { runtime, dir, bucket, clock, shard }
    }

    /// All nodes use the same directory, and so the same bucket.
    async fn storage(&self, node: &str) -> BlockStorage {
        let (node, external) = (node.to_owned(), Labels::from_pairs([("site", "x")]).into());
        BlockStorage {
            node,
            external,
            own_bucket: false,
            ..testing::storage(&self.runtime, self.dir.path()).await
        }
    }

    async fn archiver(&self, generation: u64) -> WalArchiverSetup {
        WalArchiverSetup {
            storage: testing::with_head(self.storage("a").await.into()),
            generation,
            born: 7,
            mode: WalArchiveMode::Always,
            interval_ms: 15_000,
            ready: Arc::new(|| true),
            cluster: Arc::new(|| None),
            stats: Arc::default(),
        }
    }

    async fn recovery(&self, node: &str) -> WalRecovery {
        testing::wal_recovery(testing::with_catalogue(&self.runtime, self.storage(node).await))
    }

    /// Writes the decision with which `b` takes over the first WAL of `a`.
    async fn taken_over_by_b(&self, through: u64) {
        let verdict = RecoveryVerdict::Recovered { through };
        let decision = RecoveryDecision { verdict, by: "b".to_owned(), generation: 5, cluster: None };
        assert!(decisions::create_decision(&self.bucket, &first_wal(), 1, &decision).await.unwrap());
    }

    /// Appends `count` samples of one series at intervals of one second.
    fn append(&mut self, count: i64) {
        for _ in 0..count {
            self.clock.advance_ms(1000);
            self.append_at(self.clock.now_ms());
        }
    }

    fn append_at(&mut self, t: i64) {
        let series = SeriesKey::New(ReplicaSlot(0), Labels::from_pairs([("__name__", "m")]));
        let entries = vec![SampleEntry { series, t, v: (t as f64).into() }];
        assert!(
            self.shard
                .append(&AppendBatch { entries, ..AppendBatch::default() })
                .unwrap()
                .rejected
                .is_empty()
        );
    }

    async fn ship(&self, archiver: &WalArchiverSetup, state: &mut ArchiverState) {
        archiver.archive(state, &[self.shard.syncer()]).await.unwrap();
    }

    /// Number of samples in the existing blocks.
    async fn in_blocks(&self) -> (usize, u64) {
        let (mut blocks, mut samples) = (0, 0);
        for id in self.bucket.list_blocks().await.unwrap() {
            let dir = self.bucket.local_block_dir(id).unwrap();
            if dir.join("meta.json").exists() {
                let block = Block::open(&dir).unwrap();
                assert_eq!(block.meta().thanos.as_ref().unwrap().labels["site"], "x");
                blocks += 1;
                samples += block.meta().stats.num_samples;
            }
        }
        (blocks, samples)
    }

    async fn objects(&self) -> usize {
        self.bucket.list(decisions::WAL_FOLDER).await.unwrap().len()
    }
}

fn first_wal() -> WalId {
    WalId { node: "a".to_owned(), log: 7 }
}

#[actix::test]
async fn a_silent_log_becomes_one_set_of_blocks() {
    let mut world = World::new().await;
    let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
    // One sample from 1970: the empty time range in between must cost nothing.
    world.append_at(1000);
    world.append(99);
    world.ship(&archiver, &mut state).await;
    world.append(50);
    assert_eq!(
        archiver.stats.lag(world.clock.mono_ns()).as_secs(),
        50,
        "it grows without an upload that ends"
    );
    world.ship(&archiver, &mut state).await;
    assert_eq!(world.objects().await, 2);
    let settled = BTreeMap::from([("a".to_owned(), world.clock.now_ms() - SKEW_MS)]);

    let (b, c) = (world.recovery("b").await, world.recovery("c").await);
    let (mut of_b, mut of_c) = (RecoveryState::default(), RecoveryState::default());
    b.scan_archives(&mut of_b).await.unwrap();
    world.clock.advance_ms(SILENCE_NS / 1_000_000 - 1);
    b.scan_archives(&mut of_b).await.unwrap();
    assert_eq!(world.in_blocks().await, (0, 0), "not a moment before the silence is over");
    // `b` takes over the WAL and dies. `c` sees the decision, waits by its rank and does the recovery.
    world.taken_over_by_b(1).await;
    c.scan_archives(&mut of_c).await.unwrap();
    world.clock.advance_ms(SILENCE_NS / 1_000_000);
    c.scan_archives(&mut of_c).await.unwrap();
    assert_eq!(world.in_blocks().await, (2, 150));
    assert_eq!(world.objects().await, 0);
    assert!(c.storage.view().archives().unknown.is_empty(), "the warning ends with the recovery");
    for (node, state) in [(&c, &mut of_c), (&b, &mut of_b)] {
        node.scan_archives(state).await.unwrap();
        assert_eq!(node.storage.view().archives().recovered_until, settled, "every node finds out");
    }
    // `b` was only paused and does the recovery too. The committed blocks stay, and it leaves none of its
    // own.
    let before = world.bucket.list_blocks().await.unwrap();
    b.recover(&first_wal()).await.unwrap();
    assert_eq!(world.bucket.list_blocks().await.unwrap(), before);
    assert_eq!(world.in_blocks().await, (2, 150));
}

#[actix::test]
async fn a_node_whose_disk_hangs_claims_no_recovery() {
    let mut world = World::new().await;
    world.append(10);
    world.ship(&world.archiver(7).await, &mut ArchiverState::default()).await;
    let (b, mut state) = (world.recovery("b").await, RecoveryState::default());
    b.storage.disk_hangs.store(true, std::sync::atomic::Ordering::Relaxed);
    b.scan_archives(&mut state).await.unwrap();
    world.clock.advance_ms(SILENCE_NS / 1_000_000);
    assert!(b.scan_archives(&mut state).await.unwrap_err().to_string().contains("hangs"));
    // The first term is still free.
    world.taken_over_by_b(0).await;
}

#[actix::test]
async fn a_node_whose_log_was_recovered_begins_another() {
    let mut world = World::new().await;
    let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
    world.append(10);
    world.ship(&archiver, &mut state).await;
    world.taken_over_by_b(0).await;
    // Paused for longer than the interval at which the chain of decisions must be read.
    world.append(61);
    world.ship(&archiver, &mut state).await;
    assert_eq!(state.ledger.as_ref().unwrap().log, 8);
    let shipped = decisions::list_archived_objects(&world.bucket).await.unwrap();
    assert_eq!(shipped.into_values().map(|o| o.numbers).collect::<Vec<_>>(), [vec![0], vec![0]]);
    // The second archive has everything. The recovered one is left to the node that recovered it.
    let second = WalId { log: 8, ..first_wal() };
    let seen = decisions::read_wal_state(&world.bucket, &second).await.unwrap();
    assert_eq!(resume_action(&second, 7, &seen), ResumeAction::Continue);
    world.recovery("c").await.recover(&second).await.unwrap();
    assert_eq!(world.in_blocks().await, (1, 71));
}

#[actix::test]
async fn an_old_ledger_catches_up_and_a_checkpoint_frees_objects() {
    let mut world = World::new().await;
    let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
    let ledger = world.dir.path().join("head/shipped.json");
    world.append(10);
    world.ship(&archiver, &mut state).await;
    let old = std::fs::read(&ledger).unwrap();
    world.append(10);
    world.ship(&archiver, &mut state).await;
    // The process ends before the second object is in the state file; the next process continues.
    std::fs::write(&ledger, old).unwrap();
    let (archiver, mut state) = (world.archiver(8).await, ArchiverState::default());
    world.append(10);
    world.ship(&archiver, &mut state).await;
    assert_eq!(state.ledger.as_ref().unwrap().object_numbers(), [0, 1, 2]);
    assert_eq!(archiver.stats.objects.load(Relaxed), 1);
    world.shard.begin_checkpoint().unwrap().run().unwrap();
    world.append(1);
    world.ship(&archiver, &mut state).await;
    assert_eq!(state.ledger.as_ref().unwrap().object_numbers(), [3]);
    assert_eq!(world.objects().await, 1);
    world.recovery("b").await.recover(&first_wal()).await.unwrap();
    assert_eq!(world.in_blocks().await, (1, 31));
}

#[actix::test]
async fn an_archive_that_another_program_deleted_is_uploaded_again() {
    let mut world = World::new().await;
    let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
    for _ in 0..2 {
        world.append(10);
        world.ship(&archiver, &mut state).await;
    }
    world.bucket.delete(&first_wal().segment_key(0)).await.unwrap();
    world.append(60);
    world.ship(&archiver, &mut state).await;
    world.recovery("b").await.recover(&first_wal()).await.unwrap();
    assert_eq!(world.in_blocks().await, (1, 80));
}

/// Scans as often as a recovery needs, with `wait_ns` after the first scan. Returns the first error.
async fn scan(
    world: &World,
    node: &WalRecovery,
    state: &mut RecoveryState,
    wait_ns: u64,
) -> Result<(), StorageError> {
    node.scan_archives(state).await?;
    world.clock.advance_ms(wait_ns / 1_000_000);
    node.scan_archives(state).await?;
    node.scan_archives(state).await
}

fn problem(node: &WalRecovery) -> String {
    node.storage.view().status().notices().remove(&BucketIssue::Recovery).map(|n| n.cause).unwrap_or_default()
}

#[actix::test]
async fn an_archive_that_cannot_be_read_is_kept_and_recovered_when_it_can() {
    type Damage = fn(&mut Vec<u8>);
    let damages: [(Damage, &str); 3] = [
        (|object| object[8] = 2, "format version 2 is unknown"),
        (|object| *object.last_mut().unwrap() ^= 1, "a part has a wrong checksum"),
        (Vec::clear, "objects are missing"),
    ];
    for (damage, cause) in damages {
        let mut world = World::new().await;
        let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
        for _ in 0..3 {
            world.append(10);
            world.ship(&archiver, &mut state).await;
        }
        let key = first_wal().segment_key(1);
        let intact = world.bucket.get(&key).await.unwrap();
        let mut damaged = intact.to_vec();
        damage(&mut damaged);
        world.bucket.delete(&key).await.unwrap();
        if !damaged.is_empty() {
            world.bucket.put(&key, damaged).await.unwrap();
        }
        let objects = world.objects().await;
        let (b, c) = (world.recovery("b").await, world.recovery("c").await);
        let (mut of_b, mut of_c) = (RecoveryState::default(), RecoveryState::default());
        for (node, state) in [(&b, &mut of_b), (&c, &mut of_c)] {
            scan(&world, node, state, SILENCE_NS).await.unwrap();
            assert_eq!((world.in_blocks().await, world.objects().await), ((1, 10), objects), "{cause}");
            let coverage = node.storage.view().archives().clone();
            let (from, until) = coverage.unreadable[&first_wal()];
            assert!(from <= T0 + 11_000 && until >= T0 + 30_000 && coverage.recovered_until.is_empty());
            assert!(problem(node).contains(cause), "{}", problem(node));
        }

        // A later time of writing makes it another attempt. The file system may need a moment for that.
        let tried = decisions::list_wal_objects(&world.bucket, &first_wal()).await.unwrap().attempt();
        while decisions::list_wal_objects(&world.bucket, &first_wal()).await.unwrap().attempt() == tried {
            world.bucket.put(&key, intact.clone()).await.unwrap();
        }
        scan(&world, &b, &mut of_b, 0).await.unwrap();
        assert_eq!((world.in_blocks().await, world.objects().await), ((2, 40), 0), "{cause}");
        assert_eq!((b.storage.view().archives().unreadable.len(), problem(&b)), (0, String::new()));
    }
}

#[actix::test]
async fn a_node_that_fails_leaves_the_archive_to_its_peers() {
    let mut world = World::new().await;
    let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
    world.append(10);
    world.ship(&archiver, &mut state).await;
    let (b, mut of_b) = (world.recovery("b").await, RecoveryState::default());
    let in_the_way = world.dir.path().join("adopting");
    std::fs::write(&in_the_way, "").unwrap();
    assert!(!scan(&world, &b, &mut of_b, SILENCE_NS).await.unwrap_err().is_bad_data());
    assert!(
        problem(&b).contains("adopting") && b.storage.view().archives().unknown.contains_key(&first_wal())
    );
    assert_eq!((world.in_blocks().await, world.objects().await), ((0, 0), 1));

    std::fs::remove_file(in_the_way).unwrap();
    let members = koios_test_members::view_of("c", [koios_test_members::member("b", "z", 1)]);
    let members = Arc::new(members);
    let c = WalRecovery { view: Arc::new(move || members.clone()), ..world.recovery("c").await };
    scan(&world, &c, &mut RecoveryState::default(), 2 * SILENCE_NS).await.unwrap();
    assert_eq!((world.in_blocks().await, world.objects().await), ((1, 10), 0), "although b is alive");
    b.scan_archives(&mut of_b).await.unwrap();
    assert_eq!(problem(&b), "");
}

#[actix::test]
async fn the_wal_of_a_lost_disk_stays_known_as_recovered() {
    let mut world = World::new().await;
    let (archiver, mut state) = (world.archiver(7).await, ArchiverState::default());
    world.append(10);
    world.ship(&archiver, &mut state).await;
    let settled = BTreeMap::from([("a".to_owned(), world.clock.now_ms() - SKEW_MS)]);
    for name in ["a", "a", "b"] {
        let (node, mut state) = (world.recovery(name).await, RecoveryState::default());
        for _ in 0..2 {
            scan(&world, &node, &mut state, 0).await.unwrap();
        }
        assert_eq!(node.storage.view().archives().recovered_until, settled);
    }
}
