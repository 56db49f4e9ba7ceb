//! Scrapes in changing slots against a model: the head has each series once, and every reader finds each sample in its slot.

use std::sync::Arc;

use koios_block::Block;
use koios_chunk::Window;
use koios_model::{BlockId, ReplicaSlot};
use koios_tsdb::{AppendBatch, FoundSeries, HeadView, ReserveScrape, cut_block};
use xxhash_rust::xxh3::xxh3_64;

use crate::common::{Model, batch, collect, entry, labels, open};

fn between(model: &Model, mint: i64, maxt: i64) -> Model {
    let mut model = model.clone();
    model.values_mut().for_each(|samples| samples.retain(|t, _| (mint..=maxt).contains(t)));
    model.retain(|_, samples| !samples.is_empty());
    model
}

fn check(view: &Arc<HeadView>, model: &Model, mint: i64, maxt: i64) {
    let wanted = between(model, mint, maxt);
    assert_eq!(collect(view.select(&[], mint, maxt).unwrap(), mint, maxt), wanted);
    let found = FoundSeries::new(vec![view.clone()], &[], Window { mint, maxt, newest_at: None });
    let mut described = vec![false; found.hashes().len()];
    found.describe(&|_| true, &mut |at, _| described[at] = true);
    assert_eq!(collect(found.read(&|at| described[at], true).unwrap().into_series(), mint, maxt), wanted);
    let (dir, mut cut) = (tempfile::tempdir().unwrap(), 0);
    for slot in view.slots_present() {
        let id = BlockId::from_parts(1, slot.0.into());
        let views = std::slice::from_ref(view);
        let meta = cut_block(views, slot, mint, maxt + 1, dir.path(), id, Default::default()).unwrap();
        let samples = meta
            .map_or(0, |_| Block::open(&dir.path().join(id.to_string())).unwrap().verify().unwrap().samples);
        let of_slot = wanted.iter().filter(|((of, _), _)| *of == slot.0);
        assert_eq!(samples, of_slot.map(|(_, samples)| samples.len() as u64).sum::<u64>());
        cut += samples;
    }
    assert_eq!(cut, wanted.values().map(|samples| samples.len() as u64).sum::<u64>());
}

#[test]
fn each_sample_keeps_its_slot_through_restarts_checkpoints_and_truncations() {
    for seed in 0..12u64 {
        let mut drawn = seed << 32;
        let mut below = |bound: u64| {
            drawn += 1;
            xxh3_64(&drawn.to_le_bytes()) % bound
        };
        let dir = tempfile::tempdir().unwrap();
        let (mut shard, mut model) = (open(dir.path()).0, Model::new());
        // For each of two jobs: its target, the slot, and the time of its last scrape.
        let mut jobs = [(0, 0, i64::MIN), (1, 0, i64::MIN)];
        for t in (1_000..120_000).step_by(1_000) {
            for (job, (target, slot, previous)) in jobs.iter_mut().enumerate() {
                if below(6) == 0 {
                    *slot = below(3) as u8;
                }
                if below(40) == 0 {
                    (*target, *previous) = (*target + 2, i64::MIN);
                }
                let series = Vec::from_iter((0..3).map(|n| 3 * job + n).filter(|_| below(8) > 0));
                let scrape =
                    ReserveScrape { target: *target, slot: ReplicaSlot(*slot), t, previous: *previous };
                let samples = batch(series.iter().map(|n| entry(*n, t, (t as f64).into())));
                shard.append(&AppendBatch { reserve: (*slot > 0).then_some(scrape), ..samples }).unwrap();
                for n in series {
                    model.entry((*slot, labels(n).to_string())).or_default().insert(t, (t as f64).to_bits());
                }
                *previous = t;
            }
            match below(24) {
                0 => drop(shard.begin_checkpoint().unwrap().run().unwrap()),
                1 => {
                    drop(shard);
                    shard = open(dir.path()).0;
                }
                2 if t > 30_000 => {
                    shard.truncate(t - 30_000).unwrap();
                    model = between(&model, t - 30_000, i64::MAX);
                }
                3 => {
                    let mint = below(t as u64) as i64;
                    check(&shard.view(), &model, mint, mint + below(40_000) as i64);
                }
                _ => {}
            }
        }
        check(&shard.view(), &model, 0, 120_000);
        assert_eq!(shard.view().stats().series, 6);
    }
}
