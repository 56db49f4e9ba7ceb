//! Shared code of the shard tests: numbered series, reading everything back, a disk that fails on command.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

use koios_block::Block;
use koios_model::{
    BlockId, Clock, FloatHistogram, Labels, ManualClock, ReplicaSlot, SampleColumns, is_stale,
};
use koios_tsdb::{
    AppendBatch, Disk, DiskFile, HeadValue, HeadView, OsDisk, ReplayReport, SampleEntry, SeriesChunks,
    SeriesKey, Shard, ShardOptions, cut_block,
};

/// Samples by series and time; values as bits.
pub type Model = BTreeMap<(u8, String), BTreeMap<i64, u64>>;

pub fn labels(n: usize) -> Labels {
    let (job, i) = (format!("job{}", n % 3), format!("i{n:03}"));
    Labels::from_pairs([("__name__", "metric"), ("instance", i.as_str()), ("job", job.as_str())])
}

pub fn new_entry(n: usize, t: i64, v: f64) -> SampleEntry {
    SampleEntry { series: SeriesKey::New(ReplicaSlot((n % 2) as u8), labels(n)), t, v: v.into() }
}

/// A sample of series `n` in slot 0.
pub fn entry(n: usize, t: i64, v: HeadValue) -> SampleEntry {
    SampleEntry { series: SeriesKey::New(ReplicaSlot(0), labels(n)), t, v }
}

pub fn batch(entries: impl IntoIterator<Item = SampleEntry>) -> AppendBatch {
    AppendBatch { entries: entries.into_iter().collect(), ..AppendBatch::default() }
}

pub fn options(dir: &Path) -> ShardOptions {
    let small = ShardOptions { block_range_ms: 100_000, samples_per_chunk: 8, ..ShardOptions::new(dir, 3) };
    ShardOptions { out_of_order_window_ms: 0, ..small }
}

pub fn far_clock() -> Arc<dyn Clock> {
    ManualClock::at(i64::MAX / 2)
}

pub fn open(dir: &Path) -> (Shard, ReplayReport) {
    Shard::open(options(dir), far_clock()).unwrap()
}

pub fn late_options(dir: &Path, out_of_order_window_ms: i64) -> ShardOptions {
    ShardOptions { out_of_order_window_ms, ..options(dir) }
}

pub fn open_late(dir: &Path, window_ms: i64) -> Shard {
    Shard::open(late_options(dir, window_ms), far_clock()).unwrap().0
}

/// Opens a shard on a disk that can be made to fail.
pub fn open_faulty(options: ShardOptions) -> (Shard, FaultyDisk) {
    let disk = FaultyDisk::default();
    (Shard::open_on(options, far_clock(), Arc::new(disk.clone())).unwrap().0, disk)
}

/// Cuts the samples of slot 0 before `maxt` into a block below `dir`, and verifies it. `None` without samples.
pub fn cut(views: &[Arc<HeadView>], maxt: i64, dir: &Path) -> Option<Block> {
    let id = BlockId::from_parts(1, 1);
    let meta = cut_block(views, ReplicaSlot(0), 0, maxt, dir, id, Default::default()).unwrap()?;
    let block = Block::open(&dir.join(id.to_string())).unwrap();
    assert_eq!((block.verify().unwrap().samples, &block.meta().stats), (meta.stats.num_samples, &meta.stats));
    Some(block)
}

/// The samples of series `n`.
pub fn read(view: &HeadView, n: usize) -> SampleColumns {
    let one = view.select(&[], i64::MIN, i64::MAX).unwrap().into_iter().find(|s| s.labels == labels(n));
    one.map_or_else(SampleColumns::default, |s| {
        assert!(s.chunks.windows(2).all(|w| w[0].max_time < w[1].min_time), "chunks overlap");
        s.read(i64::MIN, i64::MAX).unwrap()
    })
}

/// Whether sample `i` has this value.
pub fn same(c: &SampleColumns, i: usize, v: &HeadValue) -> bool {
    let equal = |a: &FloatHistogram, b: &FloatHistogram| (is_stale(a.sum) && is_stale(b.sum)) || a == b;
    match (c.histogram(i), v) {
        (None, HeadValue::Float(v)) => c.values[i].to_bits() == v.to_bits(),
        // A staleness marker after a histogram was stored as a histogram.
        (Some(a), HeadValue::Float(v)) => is_stale(a.sum) && is_stale(*v),
        (Some(a), HeadValue::Histogram(h)) => equal(a, &h.to_float()),
        (Some(a), HeadValue::FloatHistogram(h)) => equal(a, h),
        _ => false,
    }
}

/// Asserts that each series has exactly the samples at its position in `want`.
pub fn check<S: IntoIterator<Item = (i64, HeadValue)> + Clone>(shard: &Shard, want: &[S]) {
    for (n, samples) in want.iter().enumerate() {
        let (got, samples) = (read(&shard.view(), n), Vec::from_iter(samples.clone()));
        assert_eq!(got.times, Vec::from_iter(samples.iter().map(|s| s.0)), "series {n}");
        for (i, (t, v)) in samples.iter().enumerate() {
            assert!(same(&got, i, v), "series {n} at {t}: {v:?} became {:?}", got.histogram(i));
        }
    }
}

/// Decodes the results of several selects. Where a series has two samples at one time, the first is kept.
pub fn collect(series: impl IntoIterator<Item = SeriesChunks>, mint: i64, maxt: i64) -> Model {
    let mut out = Model::new();
    for s in series {
        let into = out.entry((s.slot.0, s.labels.to_string())).or_default();
        let columns = s.read(mint, maxt).unwrap();
        columns.iter().for_each(|x| {
            into.entry(x.t).or_insert(x.v.to_bits());
        });
    }
    out.retain(|_, s| !s.is_empty());
    out
}

pub fn everything(view: &HeadView) -> Model {
    collect(view.select(&[], i64::MIN, i64::MAX).unwrap(), i64::MIN, i64::MAX)
}

/// A disk whose writes and syncs can be made to fail.
#[derive(Clone, Default)]
pub struct FaultyDisk(Arc<Faults>);

#[derive(Default)]
pub struct Faults {
    /// Free bytes on the disk; negative for no limit.
    room: AtomicI64,
    limited: AtomicBool,
    pub fail_sync: AtomicBool,
    pub panic_in_sync: AtomicBool,
    pub fail_set_len: AtomicBool,
}

impl FaultyDisk {
    pub fn faults(&self) -> &Faults {
        &self.0
    }

    /// Limits the disk to `bytes` more.
    pub fn fill_after(&self, bytes: i64) {
        self.0.room.store(bytes, SeqCst);
        self.0.limited.store(true, SeqCst);
    }

    pub fn free(&self) {
        self.0.limited.store(false, SeqCst);
    }
}

struct FaultyFile(Arc<dyn DiskFile>, Arc<Faults>);

impl Disk for FaultyDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FaultyFile(OsDisk.create(path)?, self.0.clone())))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }
}

impl DiskFile for FaultyFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if !self.1.limited.load(SeqCst) {
            return self.0.write_at(bytes, offset);
        }
        let room = self.1.room.load(SeqCst).max(0) as usize;
        let fits = room.min(bytes.len());
        self.0.write_at(&bytes[..fits], offset)?;
        self.1.room.fetch_sub(fits as i64, SeqCst);
        if fits < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&self) -> io::Result<()> {
        assert!(!self.1.panic_in_sync.swap(false, SeqCst), "this sync panics");
        if self.1.fail_sync.load(SeqCst) {
            Err(io::Error::other("input/output error"))
        } else {
            self.0.sync()
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if self.1.fail_set_len.load(SeqCst) { Err(io::Error::other("gone")) } else { self.0.set_len(len) }
    }
}
