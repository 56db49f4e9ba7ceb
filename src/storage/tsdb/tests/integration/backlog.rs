//! Pushed samples that are older than all windows, around a cut and a crash.

use koios_tsdb::{AppendBatch, RejectReason, Shard, ShardOptions, TsdbError};

use crate::common::{batch, entry, far_clock, late_options, read};

const NOW: i64 = 10_000_000;

/// Why the sample is refused.
fn push(shard: &mut Shard, n: usize, t: i64) -> Result<Option<RejectReason>, TsdbError> {
    let pushed = AppendBatch { is_pushed: true, ..batch([entry(n, t, 1.0.into())]) };
    Ok(shard.append(&pushed)?.rejected.pop().map(|(_, why)| why))
}

#[test]
fn a_backlog_is_taken_in_order_and_waits_for_a_cut() {
    for checkpoint_is in ["lost", "early", "late"] {
        let dir = tempfile::tempdir().unwrap();
        let options = ShardOptions { backlog_ms: 9_000_000, ..late_options(dir.path(), 10_000) };
        let (mut shard, _) = Shard::open(options.clone(), far_clock()).unwrap();
        let too_old = Some(RejectReason::TooOld);
        for (n, t, refused) in [
            (0, NOW, None),
            (0, 2_000_000, too_old),
            (1, 999_999, too_old),
            (1, 2_000_000, None),
            (1, 1_990_000, None),
            (1, 1_980_000, too_old),
        ] {
            assert_eq!(push(&mut shard, n, t).unwrap(), refused, "series {n} at {t}");
        }
        let scraped = shard.append(&batch([entry(1, 2_000_001, 1.0.into())])).unwrap();
        assert_eq!(scraped.rejected, [(0, RejectReason::TooOld)]);

        assert!(matches!(shard.truncate(3_000_000), Err(TsdbError::CutInterrupted(_))));
        shard.refuse_before(3_000_000);
        assert!(matches!(push(&mut shard, 1, 2_100_000), Err(TsdbError::Cutting)));
        assert_eq!(push(&mut shard, 2, 3_000_000).unwrap(), None);
        let mut checkpoint = Some(shard.truncate_memory(3_000_000).unwrap().1);
        if let Some(job) = checkpoint.take_if(|_| checkpoint_is == "early") {
            job.run().unwrap();
        }
        shard.end_cut();
        for t in [1_500_000, 2_100_000] {
            assert_eq!(push(&mut shard, 1, t).unwrap(), None);
        }
        if let Some(job) = checkpoint.filter(|_| checkpoint_is == "late") {
            assert!(matches!(job.run(), Err(TsdbError::Overtaken)));
        }

        drop(shard);
        let (mut shard, _) = Shard::open(options, far_clock()).unwrap();
        assert_eq!(push(&mut shard, 1, 2_200_000).unwrap(), None);
        let times = [0, 1, 2].map(|n| read(&shard.view(), n).times);
        assert_eq!(
            times,
            [vec![NOW], vec![1_500_000, 2_100_000, 2_200_000], vec![3_000_000]],
            "{checkpoint_is}"
        );
    }
}
