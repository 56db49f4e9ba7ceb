//! `meta.json`: description and history of a block, and the section for Thanos.
//!
//! Owns version 1 of Prometheus' file and Thanos' `thanos` section. Invariant: unknown fields are kept and written
//! back, so Koios loses nothing that another program added.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use koios_model::atomic_file::{AtomicFile, CrashPoints};
use koios_model::{BlockId, ReplicaSlot};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::block_dir::DIRECTORY_SYNC;
use crate::error::{BlockError, MetaError};

/// File name in a block directory.
pub const META_FILE: &str = "meta.json";
/// The external label with the replica slot of a Koios block, unless the block names another.
pub const REPLICA_LABEL: &str = "replica";
/// The external labels of history from Mimir or Cortex. Both name its tenant.
pub const COPIED_LABELS: [&str; 2] = ["tenant_id", "__org_id__"];
/// Value of `source` in blocks of Koios.
pub const KOIOS_SOURCE: &str = "koios";
/// Value of the replica label where removing it would leave no external label. Thanos uses the same value.
pub const DEDUPED: &str = "deduped";
/// Key in `extensions` for the part number of a block.
const PART: &str = "koios_part";
/// Key in `extensions` for the cluster whose nodes wrote a block to a shared bucket.
const CLUSTER: &str = "koios_cluster";
/// Key in `extensions` for the head that a block is a copy of.
const HEAD_COPY: &str = "koios_head_copy";
/// Key in `extensions` for the name of the slot label.
const SLOT_LABEL: &str = "koios_slot_label";
/// Key in `extensions` of a block whose labels say slot 0, and that has samples of other slots.
const MERGED_SLOTS: &str = "koios_merged_slots";
/// In the value of the slot label: separates the slot from the name of a writer.
const WRITER_MARK: &str = "-koios-";
/// Values of `source` in blocks that no component of Thanos wrote. `test` is a value of Thanos itself.
const OURS: [&str; 3] = ["", "test", KOIOS_SOURCE];
/// Maximum size of a `meta.json`. That of a very large compaction with thousands of sources is below 1 MiB.
const META_BYTES_MAX: u64 = 64 << 20;

/// Content of `meta.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BlockMeta {
    /// The block's id and directory name.
    #[serde(with = "ulid_text")]
    pub ulid: BlockId,
    /// Start of the time range, milliseconds.
    #[serde(rename = "minTime")]
    pub min_time: i64,
    /// End of the time range, exclusive, milliseconds.
    #[serde(rename = "maxTime")]
    pub max_time: i64,
    /// Numbers of samples, series and chunks.
    #[serde(default)]
    pub stats: BlockStats,
    /// Compaction level and history.
    #[serde(default, with = "crate::revisions")]
    pub compaction: Compaction,
    /// Always 1.
    pub version: u64,
    /// Thanos' section. Absent in blocks that were never in a bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thanos: Option<ThanosMeta>,
    /// Unknown fields.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// Statistics of a block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BlockStats {
    /// Samples of all kinds.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_samples: u64,
    /// Samples that are not native histograms.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_float_samples: u64,
    /// Native histogram samples.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_histogram_samples: u64,
    /// Distinct label sets in the index.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_series: u64,
    /// Chunks of all series together.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_chunks: u64,
    /// Deleted ranges.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_tombstones: u64,
    /// Unknown fields.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// Compaction level and history of a block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compaction {
    /// 1 for a block cut from a head.
    pub level: u32,
    /// The level-1 blocks with the original samples. At level 1 the block itself.
    #[serde(with = "ulid_list", skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<BlockId>,
    /// Further entries of `sources` in the file; see `crate::revisions`.
    #[serde(skip)]
    pub revisions: Vec<BlockId>,
    /// The blocks that were compacted into this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parents: Vec<BlockDesc>,
    /// The result of a compaction without samples, which can be deleted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deletable: bool,
    /// A compaction of this block failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// Free texts such as `from-out-of-order`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<String>,
    /// Unknown fields.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// A parent block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BlockDesc {
    /// The parent's id.
    #[serde(with = "ulid_text")]
    pub ulid: BlockId,
    /// Start of the time range, milliseconds.
    pub min_time: i64,
    /// End of the time range, exclusive, milliseconds.
    pub max_time: i64,
}

/// The `thanos` section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ThanosMeta {
    /// Version of the section. Thanos omits 0 and writes 1.
    #[serde(skip_serializing_if = "is_zero")]
    pub version: u64,
    /// External labels, with the replica label. Go writes `null` for none.
    #[serde(deserialize_with = "labels_or_null")]
    pub labels: BTreeMap<String, String>,
    /// Resolution of the samples.
    pub downsample: Downsample,
    /// The program that wrote the block, e.g. `sidecar`, `compactor`.
    pub source: String,
    /// Names of the segment files below `chunks/`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub segment_files: Vec<String>,
    /// All files of the block with their sizes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileEntry>,
    /// Free data of extensions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extensions: Option<Value>,
    /// Unknown fields, such as `index_stats`, `upload_time` and `rewrites`.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// Resolution of the samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Downsample {
    /// Milliseconds between samples, 0 for raw data.
    pub resolution: i64,
}

/// One file of a block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileEntry {
    /// Path below the block directory.
    pub rel_path: String,
    /// Size; absent for `meta.json` itself.
    #[serde(skip_serializing_if = "is_zero")]
    pub size_bytes: u64,
    /// Unknown fields, such as `hash`.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// The parts of `meta.json` that the caller of a block writer provides.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BlockMetaExtras {
    /// Compaction level. 0 means 1.
    pub level: u32,
    /// The level-1 blocks with the original samples, and revision ids. Empty means the block itself.
    pub sources: Vec<BlockId>,
    /// The blocks that were compacted into this one.
    pub parents: Vec<BlockDesc>,
    /// Compaction hints.
    pub hints: Vec<String>,
    /// The `thanos` section. The writer fills in `files` and `segment_files`.
    pub thanos: Option<ThanosMeta>,
    /// Part number and number of parts, if a block was split because of its size.
    pub part: Option<(u64, u64)>,
}

fn labels_or_null<'de, D: serde::Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

impl ThanosMeta {
    /// A section with these external labels for a block that `source` wrote.
    pub fn new<S: Into<String>>(source: &str, labels: impl IntoIterator<Item = (S, S)>) -> Self {
        let labels = labels.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self { labels, source: source.to_owned(), ..Self::default() }
    }

    /// See `BlockMeta::cluster`.
    pub fn cluster(&self) -> Option<&str> {
        self.extensions.as_ref()?.get(CLUSTER)?.as_str()
    }

    /// Declares which cluster wrote the block.
    pub fn set_cluster(&mut self, cluster: &str) {
        self.extend(CLUSTER, cluster.into());
    }

    /// Declares that the block is a copy of samples that stay in a head; see `BlockMeta::copied_head`.
    pub fn set_copied_head(&mut self, head: &str) {
        self.extend(HEAD_COPY, head.into());
    }

    /// Removes what says that the block is a part of a split one, or the copy of a head.
    pub fn forget_origin(&mut self) {
        if let Some(all) = self.extensions.as_mut().and_then(Value::as_object_mut) {
            all.retain(|key, _| ![PART, HEAD_COPY].contains(&key.as_str()));
        }
    }

    /// Name of the external label with the replica slot.
    pub fn slot_label(&self) -> &str {
        self.extensions.as_ref().and_then(|all| all.get(SLOT_LABEL)?.as_str()).unwrap_or(REPLICA_LABEL)
    }

    /// The replica slot in the slot label, or 0 without that label. `None` if its value is no slot.
    pub fn slot(&self) -> Option<ReplicaSlot> {
        let Some(value) = self.labels.get(self.slot_label()) else { return Some(ReplicaSlot(0)) };
        let number = value.split(WRITER_MARK).next()?.parse().ok()?;
        (number < ReplicaSlot::MAX).then_some(ReplicaSlot(number))
    }

    /// Replaces the slot label. With a `writer`, the block is in no compaction group of Thanos with the blocks of other
    /// writers.
    pub fn set_slot_label(&mut self, name: &str, slot: ReplicaSlot, writer: Option<&str>) {
        let former = self.slot_label().to_owned();
        self.labels.remove(&former);
        let value = writer.map_or_else(|| slot.to_string(), |writer| format!("{slot}{WRITER_MARK}{writer}"));
        self.labels.insert(name.to_owned(), value);
        if name != former {
            self.extend(SLOT_LABEL, name.into());
        }
    }

    /// Declares that a block was merged from these, as far as that concerns its slot.
    pub fn inherit_slots(&mut self, sources: &[&BlockMeta]) {
        let mut names = sources.iter().map(|meta| meta.slot_label());
        if let Some(name) = names.find(|name| *name != REPLICA_LABEL && self.labels.contains_key(*name)) {
            self.extend(SLOT_LABEL, name.into());
        }
        if sources.iter().any(|meta| !meta.is_foreign() && Some(meta.slot()) != self.slot()) {
            self.extend(MERGED_SLOTS, true.into());
        }
    }

    fn extend(&mut self, key: &str, value: Value) {
        let extensions = self.extensions.get_or_insert_with(|| Value::Object(Map::new()));
        if let Some(all) = extensions.as_object_mut() {
            all.insert(key.to_owned(), value);
        }
    }
}

impl BlockMeta {
    /// The description of a block for the range `[min_time, max_time)`, without statistics and files.
    pub fn new(ulid: BlockId, min_time: i64, max_time: i64, extras: BlockMetaExtras) -> Self {
        let BlockMetaExtras { level, sources, parents, hints, thanos, part } = extras;
        let sources = if sources.is_empty() { vec![ulid] } else { sources };
        let compaction = Compaction { level: level.max(1), sources, parents, hints, ..Compaction::default() };
        let (compaction, stats) = (compaction.with_revisions_apart(), BlockStats::default());
        let mut meta =
            Self { ulid, min_time, max_time, stats, compaction, version: 1, thanos, other: Map::new() };
        part.into_iter().for_each(|(number, count)| meta.set_part(number, count));
        meta
    }

    /// Reads `meta.json` in a block directory.
    ///
    /// # Errors
    /// `BlockError::Io`, or `Meta` when the file is too large, is not JSON, lacks a field, or has an unsupported
    /// version.
    pub fn read(dir: &Path) -> Result<Self, BlockError> {
        let path = dir.join(META_FILE);
        let bad = |detail: String| BlockError::Meta { path: path.clone(), detail };
        let size = fs::metadata(&path).map_err(BlockError::io("stat", &path))?.len();
        if size > META_BYTES_MAX {
            return Err(bad(format!("{size} bytes is more than the {META_BYTES_MAX} a meta.json may have")));
        }
        let bytes = fs::read(&path).map_err(BlockError::io("read", &path))?;
        Self::parse(&bytes).map_err(|e| bad(e.to_string()))
    }

    /// Parses the content of `meta.json`.
    ///
    /// # Errors
    /// A text that says what is wrong.
    pub fn parse(bytes: &[u8]) -> Result<Self, MetaError> {
        let meta: Self = serde_json::from_slice(bytes)?;
        if meta.version != 1 {
            return Err(MetaError::Version(meta.version));
        }
        if meta.min_time > meta.max_time {
            return Err(MetaError::TimeRange(meta.min_time, meta.max_time));
        }
        Ok(meta)
    }

    /// The content of the file: JSON indented by tabs, like that of Prometheus and Thanos.
    pub fn to_json(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut ser = serde_json::Serializer::with_formatter(
            &mut out,
            serde_json::ser::PrettyFormatter::with_indent(b"\t"),
        );
        self.serialize(&mut ser).expect("BUG: a block's meta is always valid JSON");
        out.push(b'\n');
        out
    }

    /// Writes the file durably: temporary name, sync, rename, sync of the directory.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn write(&self, dir: &Path) -> Result<(), BlockError> {
        let crash_points = CrashPoints {
            write: "meta write",
            sync: "meta sync",
            rename: "meta rename",
            directory_sync: DIRECTORY_SYNC,
        };
        Ok(AtomicFile::new(&dir.join(META_FILE)).crash_points(crash_points).write(&self.to_json())?)
    }

    /// See `ThanosMeta::slot_label`.
    pub fn slot_label(&self) -> &str {
        self.thanos.as_ref().map_or(REPLICA_LABEL, ThanosMeta::slot_label)
    }

    /// The replica slot in the slot label, or 0 without that label. `ReplicaSlot::FOREIGN` for a block of another
    /// producer, and `MERGED` for one of several slots.
    pub fn slot(&self) -> ReplicaSlot {
        if self.is_foreign() {
            return ReplicaSlot::FOREIGN;
        }
        if self.thanos.as_ref().and_then(|thanos| thanos.extensions.as_ref()?.get(MERGED_SLOTS)).is_some() {
            return ReplicaSlot::MERGED;
        }
        self.thanos.as_ref().and_then(ThanosMeta::slot).unwrap_or(ReplicaSlot(0))
    }

    /// Whether a Prometheus or a component of Thanos wrote the block. That is so if it has external labels, and its
    /// `source` is not Koios or its slot label has no slot. Blocks that Prometheus wrote without external labels count
    /// as those of Koios, and so does copied history.
    pub fn is_foreign(&self) -> bool {
        self.thanos.as_ref().is_some_and(|t| {
            let ours = OURS.contains(&t.source.as_str()) && t.slot().is_some();
            !ours && !t.labels.is_empty() && self.copied_tenant().is_none()
        })
    }

    /// The tenant of history that was copied from Mimir or Cortex. Its series are stored without a label for it.
    pub fn copied_tenant(&self) -> Option<&str> {
        let (labels, [tenant, again]) = (&self.thanos.as_ref()?.labels, COPIED_LABELS);
        let tenant = labels.get(again).filter(|name| labels.get(tenant) == Some(name))?;
        (labels.len() == 2 + usize::from(labels.contains_key(self.slot_label()))).then_some(tenant)
    }

    /// The external labels. Empty for a block that was never in a bucket.
    pub fn external_labels(&self) -> BTreeMap<String, String> {
        self.thanos.as_ref().map(|t| t.labels.clone()).unwrap_or_default()
    }

    /// Part number (from 0) and number of parts of a block that was split because of its size. The parts have the
    /// same sources and share no series. `None` for a block that was not split.
    pub fn part(&self) -> Option<(u64, u64)> {
        let part = self.thanos.as_ref()?.extensions.as_ref()?.get(PART)?;
        Some((part.get(0)?.as_u64()?, part.get(1)?.as_u64()?))
    }

    /// Declares that this block is part `number`, from 0, of `count`.
    pub fn set_part(&mut self, number: u64, count: u64) {
        self.thanos.get_or_insert_default().extend(PART, serde_json::json!([number, count]));
    }

    /// Whether Koios made the block from samples that its own nodes received, or has taken it over as such.
    pub fn is_from_koios(&self) -> bool {
        (!self.is_foreign() && self.thanos.as_ref().is_some_and(|t| t.source == KOIOS_SOURCE))
            || self.copied_tenant().is_some()
    }

    /// Identity of the cluster that wrote the block to a shared bucket. `None` if it is not known.
    pub fn cluster(&self) -> Option<&str> {
        self.thanos.as_ref()?.cluster()
    }

    /// The head from which the block was copied for safety, while its samples stayed there: name and generation of the
    /// node. `None` for all other blocks.
    pub fn copied_head(&self) -> Option<&str> {
        self.thanos.as_ref()?.extensions.as_ref()?.get(HEAD_COPY)?.as_str()
    }

    /// Whether a compaction of blocks with `other`'s external labels may have written this block's labels. They are
    /// equal, or some are missing because replicas were deduplicated. Thanos writes `deduped` if no label would be
    /// left, and of our own slots the first stays.
    fn stands_for_labels_of(&self, other: &Self) -> bool {
        let (mine, theirs) = (self.external_labels(), other.external_labels());
        let ours = !self.is_foreign() && !other.is_foreign();
        let may_be = |name: &str, value: &str, v: &str| {
            v == value || value == DEDUPED || (ours && name == other.slot_label() && value == "0")
        };
        mine.iter().all(|(name, value)| theirs.get(name).is_some_and(|v| may_be(name, value, v)))
    }

    /// Whether this block contains everything that is in `other`, according to their histories. The resolution must
    /// be equal. The external labels must be equal, or lack only those that distinguished replicas. And this block
    /// must have all sources of `other` and more, or the same ones with more revisions or at a higher level.
    ///
    /// If two blocks are equal in this sense, the one with the smaller id supersedes the other, so at least one of
    /// any set of blocks is not superseded. A part of a split block supersedes only the same part.
    pub fn supersedes(&self, other: &Self) -> bool {
        let (mine, theirs) = (&self.compaction, &other.compaction);
        if self.ulid == other.ulid
            || theirs.sources.is_empty()
            || self.resolution() != other.resolution()
            || !theirs.sources.iter().all(|s| mine.sources.contains(s))
            || self.part() != other.part()
            || !self.stands_for_labels_of(other)
        {
            return false;
        }
        if !mine.sources.iter().all(|s| theirs.sources.contains(s)) {
            return true;
        }
        match (mine.revisions.len(), mine.level).cmp(&(theirs.revisions.len(), theirs.level)) {
            std::cmp::Ordering::Equal => self.ulid < other.ulid,
            order => order.is_gt(),
        }
    }

    /// Milliseconds between samples, 0 for raw samples.
    pub fn resolution(&self) -> i64 {
        self.thanos.as_ref().map_or(0, |t| t.downsample.resolution)
    }

    /// Whether the block's time range overlaps the inclusive range.
    pub fn overlaps(&self, mint: i64, maxt: i64) -> bool {
        self.min_time <= maxt && mint < self.max_time
    }
}

fn is_zero(n: &u64) -> bool {
    *n == 0
}

mod ulid_text {
    use super::*;

    pub(super) fn serialize<S: Serializer>(id: &BlockId, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<BlockId, D::Error> {
        String::deserialize(d)?.parse().map_err(serde::de::Error::custom)
    }
}

mod ulid_list {
    use super::*;

    pub(super) fn serialize<S: Serializer>(ids: &[BlockId], s: S) -> Result<S::Ok, S::Error> {
        s.collect_seq(ids.iter().map(ToString::to_string))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<BlockId>, D::Error> {
        let texts = Option::<Vec<String>>::deserialize(d)?.unwrap_or_default();
        texts.iter().map(|t| t.parse().map_err(serde::de::Error::custom)).collect()
    }
}

#[cfg(test)]
mod tests;
