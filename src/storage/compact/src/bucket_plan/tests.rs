//! Plans of whole buckets, carried out on metas alone.

use super::*;
use crate::series_changes::{RetentionPlan, RetentionRule};
use koios_block::BlockMetaExtras;
use koios_block::meta::{KOIOS_SOURCE, ThanosMeta};

const HOUR_MS: i64 = 3_600_000;

#[derive(Default)]
struct TestBucket(BTreeMap<BlockId, BlockState>, u64);

impl TestBucket {
    /// So many blocks of replica `A`, one after the other.
    fn two_hour_blocks(count: i64) -> Self {
        let mut bucket = Self::default();
        (0..count).for_each(|n| _ = bucket.add((n * 2, n * 2 + 2), 0, &A, "sidecar"));
        bucket
    }

    fn add(&mut self, hours: (i64, i64), resolution: i64, labels: &[(&str, &str)], source: &str) -> BlockId {
        self.1 += 1;
        let id = BlockId::from_parts(self.1, 0);
        let mut thanos = ThanosMeta::new(source, labels.iter().copied());
        thanos.downsample.resolution = resolution;
        let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
        let meta = BlockMeta::new(id, hours.0 * HOUR_MS, hours.1 * HOUR_MS, extras);
        self.0.insert(id, BlockState::unmarked(meta.into()));
        id
    }

    fn get(&mut self, id: BlockId) -> &mut BlockState {
        self.0.get_mut(&id).unwrap()
    }

    /// Applies steps until none is left, and returns them.
    fn settle(&mut self, policy: &CompactionPolicy, now_ms: i64) -> Vec<CompactionStep> {
        let mut steps = Vec::new();
        while let Some(step) = policy.next_step(&self.0, &BTreeSet::new(), now_ms) {
            assert!(steps.len() < 2000, "no end: {:?}", &steps[1990..]);
            self.1 += 1;
            let id = BlockId::from_parts(self.1, 0);
            step.simulate(&mut self.0, id, now_ms);
            steps.push(step);
        }
        steps
    }

    /// Time ranges of the blocks without a deletion mark, in hours.
    fn ranges(&self, resolution: i64) -> Vec<(i64, i64)> {
        let live = self.0.values().filter(|s| s.deletion_ms.is_none() && s.meta.resolution() == resolution);
        let mut out: Vec<_> = live.map(|s| (s.meta.min_time / HOUR_MS, s.meta.max_time / HOUR_MS)).collect();
        out.sort_unstable();
        out
    }
}

const A: [(&str, &str); 2] = [("cluster", "c"), ("replica", "a")];
const B: [(&str, &str); 2] = [("cluster", "c"), ("replica", "b")];

fn deduplicating() -> CompactionPolicy {
    CompactionPolicy { replica_labels: vec!["replica".into()], how: DedupMode::Penalty, ..Default::default() }
}

#[test]
fn levels_fill_up_and_become_coarse() {
    let mut bucket = TestBucket::two_hour_blocks(12 * 23);
    let steps = bucket.settle(&CompactionPolicy::default(), 1000 * HOUR_MS);
    assert_eq!(
        bucket.ranges(0),
        [(0, 336), (336, 384), (384, 432), (432, 480), (480, 528), (528, 536), (536, 544)]
            .into_iter()
            .chain([(544, 546), (546, 548), (548, 550), (550, 552)])
            .collect::<Vec<_>>()
    );
    assert_eq!(bucket.ranges(FIVE_MINUTES), [(0, 336), (336, 384), (384, 432), (432, 480), (480, 528)]);
    assert_eq!(bucket.ranges(HOUR), [(0, 336)]);
    assert!(
        steps
            .iter()
            .all(|s| !matches!(s, CompactionStep::ExcludeFromMerge { .. } | CompactionStep::Delete { .. }))
    );
}

#[test]
fn blocks_become_coarse_earlier_when_they_are_to() {
    let mut bucket = TestBucket::two_hour_blocks(28);
    let policy = CompactionPolicy { spans_ms: [8 * HOUR_MS, 48 * HOUR_MS], ..CompactionPolicy::default() };
    let steps = bucket.settle(&policy, 1000 * HOUR_MS);
    assert_eq!(bucket.ranges(0), [(0, 48), (48, 50), (50, 52), (52, 54), (54, 56)]);
    assert_eq!((bucket.ranges(FIVE_MINUTES), bucket.ranges(HOUR)), (vec![(0, 48)], vec![(0, 48)]));
    assert!(steps.iter().all(|s| !matches!(s, CompactionStep::ExcludeFromMerge { .. })));
    let soon = CompactionPolicy { retention_ms: [9 * HOUR_MS, 0, 0], ..policy };
    assert!(soon.validate().is_ok());
}

#[test]
fn replicas_become_one_when_they_are_to() {
    let policy = deduplicating();
    let mut bucket = TestBucket::default();
    for n in 0..30 {
        bucket.add((n * 2, n * 2 + 2), 0, &A, "sidecar");
        bucket.add((n * 2, n * 2 + 2), 0, &B, "sidecar");
    }
    let mut apart = TestBucket(bucket.0.clone(), bucket.1);
    bucket.settle(&policy, 0);
    assert_eq!(bucket.ranges(0), [(0, 48), (48, 56), (56, 58), (58, 60)]);
    assert_eq!(bucket.ranges(FIVE_MINUTES), [(0, 48)]);
    let live: Vec<&BlockState> = bucket.0.values().filter(|s| s.deletion_ms.is_none()).collect();
    assert!(live.iter().all(|s| s.meta.external_labels() == [("cluster".to_owned(), "c".to_owned())].into()));
    apart.settle(&CompactionPolicy::default(), 0);
    assert_eq!(apart.ranges(0).len(), 8);

    let only = |value: &str, source: &str| {
        let mut bucket = TestBucket::default();
        let id = bucket.add((0, 2), 0, &[("replica", value)], source);
        policy.group_labels(&bucket.0[&id].meta)["replica"].clone()
    };
    assert_eq!((only("a", "sidecar"), only("1", KOIOS_SOURCE)), ("deduped".to_owned(), "0".to_owned()));
    // Own blocks are merged by timestamp, and never with those of another producer.
    let mut bucket = TestBucket::default();
    bucket.add((0, 2), 0, &[("cluster", "c"), ("replica", "0")], KOIOS_SOURCE);
    bucket.add((0, 2), 0, &[("cluster", "c"), ("replica", "1")], KOIOS_SOURCE);
    bucket.add((0, 2), 0, &A, "sidecar");
    let steps = bucket.settle(&policy, 0);
    assert!(
        matches!(&steps[0], CompactionStep::Merge { how: DedupMode::Exact, blocks, .. } if blocks.len() == 2),
        "{steps:?}"
    );
    assert_eq!(bucket.ranges(0), [(0, 2), (0, 2)]);
}

#[test]
fn a_block_that_is_not_downsampled_stays_as_long_as_its_downsampled_series_would() {
    let rule = RetentionRule {
        matchers: Vec::new(),
        tenant: None,
        retention_ms: [100, 200, 300].map(|hours| hours * HOUR_MS),
    };
    let plans = vec![Arc::new(RetentionPlan { rules: vec![rule], ..Default::default() })];
    let series = SeriesPolicy { retention: plans.into(), ..Default::default() };
    let (policy, mut bucket) = (CompactionPolicy { series, ..Default::default() }, TestBucket::default());
    let block = bucket.add((0, 48), 0, &A, "compactor");
    bucket.get(block).no_downsample = true;
    assert_eq!(bucket.settle(&policy, 299 * HOUR_MS), []);
    assert_eq!(
        bucket.settle(&policy, 348 * HOUR_MS),
        [CompactionStep::Mark { block, why: MarkReason::Expired }]
    );
}

#[test]
fn a_block_outlasts_its_retention_only_if_damage_has_left_it_without_a_downsampled_one() {
    let retention_ms = [100, 250, 300].map(|hours| hours * HOUR_MS);
    let policy = CompactionPolicy { retention_ms, ..Default::default() };
    for (has_coarse, damaged, is_kept) in
        [(false, None, false), (false, Some(0), true), (true, Some(0), false), (true, Some(1), true)]
    {
        for is_marked in [false, true] {
            let (mut bucket, mut failed) = (TestBucket::default(), BTreeSet::new());
            let block = bucket.add((0, 48), 0, &A, "compactor");
            bucket.get(block).no_downsample = !has_coarse;
            bucket.settle(&policy, 0);
            match damaged.and_then(|at| bucket.0.values_mut().nth(at)) {
                Some(state) if is_marked => state.is_set_aside = true,
                state => failed.extend(state.map(|state| state.meta.ulid)),
            }
            let expired = Some(CompactionStep::Mark { block, why: MarkReason::Expired });
            let goes = |policy: &CompactionPolicy, hours| {
                policy.next_step(&bucket.0, &failed, hours * HOUR_MS) == expired
            };
            let case = format!("{has_coarse} {damaged:?} {is_marked}");
            assert_eq!([148, 149, 349].map(|hours| goes(&policy, hours)), [false, !is_kept, true], "{case}");
            let retention_only = CompactionPolicy { downsample: false, ..policy.clone() };
            assert_eq!(goes(&retention_only, 149), !(is_kept && has_coarse), "{case}");
        }
    }
}

#[test]
fn wherever_a_damaged_block_lies_retention_keeps_every_hour_that_it_keeps_without_it() {
    let policy = CompactionPolicy { retention_ms: [100 * HOUR_MS, 0, 0], ..Default::default() };
    for damaged in 0..48 {
        let mut bucket = TestBucket::two_hour_blocks(100);
        let state = bucket.0.values_mut().nth(damaged).unwrap();
        (state.no_compact, state.is_set_aside) = (true, true);
        let of_other_tenant = bucket.add((0, 2), 0, &[A[0], A[1], (BLOCK_LABEL, "other")], "sidecar");
        bucket.settle(&policy, 1000 * HOUR_MS);
        assert!(bucket.get(of_other_tenant).deletion_ms.is_some());
        let (raw, coarse) = (bucket.ranges(0), bucket.ranges(FIVE_MINUTES));
        for hour in 0..192 {
            let holders = raw.iter().chain(&coarse).filter(|(from, to)| (*from..*to).contains(&hour));
            assert_eq!(holders.count(), 1, "block {damaged}, hour {hour}: {raw:?} {coarse:?}");
        }
    }
}

#[test]
fn marks_are_heeded_and_late_blocks_welcome() {
    let mut bucket = TestBucket::default();
    let ids: Vec<BlockId> = (0..9).map(|n| bucket.add((n * 2, n * 2 + 2), 0, &A, "sidecar")).collect();
    bucket.get(ids[1]).no_compact = true;
    let late = bucket.add((7, 9), 0, &A, "sidecar");
    let steps = bucket.settle(&CompactionPolicy::default(), 0);
    assert!(
        steps.iter().all(|s| !matches!(s, CompactionStep::Merge { blocks, .. } if blocks.contains(&ids[1])))
    );
    assert!(matches!(&steps[0], CompactionStep::Merge { blocks, .. } if blocks.contains(&late)), "{steps:?}");
    assert!(bucket.ranges(0).contains(&(2, 4)), "{:?}", bucket.ranges(0));

    let mut bucket = TestBucket::default();
    let long = bucket.add((0, 48), 0, &A, "compactor");
    bucket.get(long).no_downsample = true;
    let gone = bucket.add((48, 96), 0, &A, "compactor");
    bucket.get(gone).deletion_ms = Some(0);
    assert_eq!(bucket.settle(&CompactionPolicy::default(), HOUR_MS), []);
    assert_eq!(
        bucket.settle(&CompactionPolicy::default(), 48 * HOUR_MS),
        [CompactionStep::Delete { block: gone }]
    );
}

#[test]
fn coarse_blocks_that_overlap_stay_and_old_ones_expire() {
    let mut bucket = TestBucket::default();
    let (a, b) = (
        bucket.add((0, 48), FIVE_MINUTES, &A, "compactor"),
        bucket.add((0, 48), FIVE_MINUTES, &B, "compactor"),
    );
    let policy = deduplicating();
    assert_eq!(bucket.settle(&policy, 0), [CompactionStep::ExcludeFromMerge { block: a }]);
    assert!(!bucket.get(b).no_compact, "alone it may be merged with what follows");

    let policy = CompactionPolicy { retention_ms: [40 * HOUR_MS, 0, 0], ..CompactionPolicy::default() };
    let mut bucket = TestBucket::default();
    let old = bucket.add((0, 2), 0, &A, "sidecar");
    bucket.add((10, 12), 0, &A, "sidecar");
    let steps = bucket.settle(&policy, 43 * HOUR_MS);
    assert_eq!(steps, [CompactionStep::Mark { block: old, why: MarkReason::Expired }]);
    assert!(policy.validate().is_ok());
    let short = CompactionPolicy { retention_ms: [HOUR_MS, 0, 0], ..CompactionPolicy::default() };
    assert!(short.validate().unwrap_err().to_string().contains("--retention.resolution-raw"));
    assert!(CompactionPolicy { downsample: false, ..short }.validate().is_ok());
}

#[test]
fn parts_of_one_block_do_not_overlap() {
    let mut bucket = TestBucket::default();
    let (a, b) = (bucket.add((0, 8), 0, &A, "compactor"), bucket.add((0, 8), 0, &A, "compactor"));
    for (n, id) in [a, b].into_iter().enumerate() {
        let mut meta = (*bucket.get(id).meta).clone();
        meta.compaction.sources = vec![a];
        meta.set_part(n as u64, 2);
        bucket.get(id).meta = meta.into();
    }
    assert_eq!(bucket.settle(&CompactionPolicy::default(), 0), []);
    let late = bucket.add((4, 6), 0, &A, "sidecar");
    let steps = bucket.settle(&CompactionPolicy::default(), 0);
    assert!(
        matches!(&steps[0], CompactionStep::Merge { blocks, .. } if *blocks == [a, b, late]),
        "{steps:?}"
    );
}

#[test]
fn tenants_have_retentions_of_their_own_and_held_blocks_stay() {
    let tenant = |name| [("tenant_id", name), ("replica", "a")];
    let mut bucket = TestBucket::default();
    let (a, b) =
        (bucket.add((0, 2), 0, &tenant("a"), "sidecar"), bucket.add((0, 2), 0, &tenant("b"), "sidecar"));
    let held = bucket.add((0, 2), 0, &tenant("c"), "sidecar");
    bucket.get(held).held = true;
    let policy = CompactionPolicy {
        retention_ms: [50 * HOUR_MS, 0, 0],
        retention_of: vec![(vec![Matcher::equal("tenant_id", "a")], [0; 3])],
        ..CompactionPolicy::default()
    };
    assert_eq!(
        bucket.settle(&policy, 100 * HOUR_MS),
        [CompactionStep::Mark { block: b, why: MarkReason::Expired }]
    );
    bucket.get(a).deletion_ms = Some(0);
    bucket.get(held).deletion_ms = Some(0);
    let steps = bucket.settle(&policy, 200 * HOUR_MS);
    assert_eq!(steps, [CompactionStep::Delete { block: a }, CompactionStep::Delete { block: b }]);
    let short = vec![(vec![Matcher::equal("tenant_id", "a")], [HOUR_MS, 0, 0])];
    assert!(CompactionPolicy { retention_of: short, ..CompactionPolicy::default() }.validate().is_err());
}

#[test]
fn blocks_with_deletions_are_written_again_when_asked() {
    let mut bucket = TestBucket::default();
    let ids: Vec<BlockId> = (0..2).map(|n| bucket.add((n * 2, n * 2 + 2), 0, &A, "sidecar")).collect();
    let mut meta = (*bucket.get(ids[0]).meta).clone();
    // Too few tombstones for a rewrite.
    (meta.stats.num_tombstones, meta.stats.num_series) = (1, 100);
    bucket.get(ids[0]).meta = meta.into();
    assert_eq!(bucket.settle(&CompactionPolicy::default(), 0), []);
    let clean =
        CompactionPolicy { clean: true, merge: false, downsample: false, ..CompactionPolicy::default() };
    let steps = bucket.settle(&clean, 0);
    assert!(matches!(&steps[..], [CompactionStep::Merge { blocks, .. }] if *blocks == ids[..1]), "{steps:?}");
}

#[test]
fn failing_steps_end_no_plan_and_cost_no_time_range() {
    let retention_ms = [100, 250, 0].map(|hours| hours * HOUR_MS);
    let policy = CompactionPolicy { retention_ms, delete_delay_ms: 0, ..Default::default() };
    let now_ms = 5000 * HOUR_MS;
    for (every, first) in
        [1, 2, 3, 7, 1000].into_iter().flat_map(|every| (0..12).map(move |first| (every, first)))
    {
        let mut bucket = TestBucket::default();
        (0..16).for_each(|n| _ = bucket.add((n * 48, n * 48 + 48), 0, &A, "sidecar"));
        let (mut failed, mut steps) = (Vec::new(), 0);
        while let Some(step) = policy.next_step(&bucket.0, &BTreeSet::new(), now_ms) {
            assert!(!failed.contains(&step) && steps < 2000, "{every} {first}: {step}");
            if steps >= first && (steps - first) % every == 0 {
                step.postpone(&mut bucket.0);
                failed.push(step);
            } else {
                bucket.1 += 1;
                step.simulate(&mut bucket.0, BlockId::from_parts(bucket.1, 0), now_ms);
            }
            steps += 1;
        }
        assert!(every < 1000 || !bucket.ranges(HOUR).is_empty(), "{first}: the other blocks are done");
        // These would have become blocks of 1 h, which stay for ever.
        for hour in (0..672).step_by(48) {
            let mut left =
                [0, FIVE_MINUTES, HOUR].into_iter().flat_map(|resolution| bucket.ranges(resolution));
            assert!(left.any(|(from, until)| (from..until).contains(&hour)), "{every} {first}: {hour}");
        }
    }
}

#[test]
fn a_reserve_slot_is_merged_only_when_no_head_has_its_time_any_more() {
    let policy = CompactionPolicy { how: DedupMode::Exact, ..deduplicating() };
    let mut bucket = TestBucket::default();
    for slot in ["0", "1", "2"] {
        bucket.add((0, 2), 0, &[("cluster", "c"), ("replica", slot)], KOIOS_SOURCE);
    }
    bucket.settle(&policy, 3 * HOUR_MS);
    assert_eq!(bucket.ranges(0), [(0, 2), (0, 2)]);
    bucket.settle(&policy, 7 * HOUR_MS);
    assert_eq!(bucket.ranges(0), [(0, 2)]);
}

#[test]
fn a_merged_block_is_not_written_again_for_each_small_one() {
    let policy = CompactionPolicy { merge_pause_ms: 2 * HOUR_MS, ..CompactionPolicy::default() };
    let mut bucket = TestBucket::default();
    let mut add = |level, samples| {
        let id = bucket.add((0, 2), 0, &A, KOIOS_SOURCE);
        let meta = Arc::make_mut(&mut bucket.get(id).meta);
        meta.compaction.level = level;
        meta.stats.num_samples = samples;
        let merged =
            |now_ms| policy.next_step(&bucket.0, &BTreeSet::new(), now_ms).map_or(0, |s| s.sources().len());
        [merged(HOUR_MS), merged(3 * HOUR_MS)]
    };
    assert_eq!(add(2, 1000), [0, 0]);
    assert_eq!(add(1, 100), [0, 2], "after the pause, all are merged");
    assert_eq!(add(1, 100), [2, 3], "small ones are merged with each other");
    assert_eq!(add(1, 100), [4, 4], "together they are worth it");
}
