//! What the retentions by time keep: of a series, and of a block.
//!
//! Samples expire by whole hours, so that no downsampled window is divided, and cached results stay valid in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_block::{Block, BlockMeta, SequentialReader, SeriesExpiry};
use koios_chunk::replicas::{FIVE_MINUTES, HOUR, window_start};
use koios_model::{Labels, Matcher, cooperative};
use koios_tenant::{BLOCK_LABEL, TenantRetention, with_external_labels};

use super::{AppliedChanges, inner_matchers, labels_of_cluster};
use crate::series_iterator::READ_BYTES_MAX;
use crate::{CompactError, MergeOptions};

/// Position of the coarsest resolution in a list of retentions.
pub(super) const COARSEST: usize = 2;

/// The retention of some series.
#[derive(Clone, Debug)]
pub struct RetentionRule {
    /// All must match.
    pub matchers: Vec<Matcher>,
    /// The only tenant to which it applies.
    pub tenant: Option<String>,
    /// For raw samples, five minutes and an hour, milliseconds. 0 keeps them.
    pub retention_ms: [i64; 3],
}

/// All retentions by time of a bucket. The default keeps everything.
#[derive(Clone, Debug, Default)]
pub struct RetentionPlan {
    /// The first that matches applies. Other series have the shortest of the retentions below.
    pub rules: Vec<RetentionRule>,
    /// That of a node's own bucket, milliseconds; 0 for none.
    pub local_ms: i64,
    /// By the external labels of a block. The first that matches applies.
    pub of_blocks: Vec<(Vec<Matcher>, [i64; 3])>,
    /// Also limits the rules that do not name the tenant.
    pub tenants: TenantRetention,
    /// The external labels of the cluster.
    pub external_labels: Labels,
}

fn unlimited(ms: i64) -> i64 {
    if ms == 0 { i64::MAX } else { ms }
}

/// Position of a block's resolution in a list of retentions.
pub fn level_of(meta: &BlockMeta) -> usize {
    usize::from(meta.resolution() > 0) + usize::from(meta.resolution() > FIVE_MINUTES)
}

impl RetentionPlan {
    /// The matchers and retentions for blocks with these external labels, with `i64::MAX` for no limit. The last one
    /// matches all series.
    pub fn rules_for(&self, labels: &BTreeMap<String, String>) -> Vec<(&[Matcher], [i64; 3])> {
        let tenant = labels.get(BLOCK_LABEL).map(String::as_str);
        let limit_ms = unlimited(self.tenants.limit_ms(tenant));
        let limited = |all: [i64; 3], limit_ms: i64| {
            let [raw, minutes, hour] = all.map(|ms| unlimited(ms).min(limit_ms));
            // A query that finds a downsampled block does not look into the finer one.
            [raw, raw.max(minutes), raw.max(minutes).max(hour)]
        };
        let rules = self.rules.iter().filter_map(|rule| match &rule.tenant {
            None => Some((&rule.matchers[..], limited(rule.retention_ms, limit_ms))),
            Some(name) => (name == self.tenants.name(tenant))
                .then(|| (&rule.matchers[..], limited(rule.retention_ms, i64::MAX))),
        });
        let matches = |m: &Matcher| m.matches(labels.get(&m.name).map_or("", String::as_str));
        let others =
            self.of_blocks.iter().find(|(set, _)| set.iter().all(matches)).map_or([0; 3], |(_, ms)| *ms);
        rules.chain([(&[][..], limited(others, limit_ms.min(unlimited(self.local_ms))))]).collect()
    }

    /// The same for the blocks that the cluster writes for a tenant today.
    pub fn rules_of_tenant(&self, tenant: Option<&str>) -> Vec<(&[Matcher], [i64; 3])> {
        let labels = self.external_labels.iter().chain(tenant.map(|name| (BLOCK_LABEL, name)));
        self.rules_for(&labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Whether a series, as queries show it, satisfies the matchers of a rule.
    pub fn selects(&self, matchers: &[Matcher], series: &Labels) -> bool {
        let value = |name| series.get(name).or_else(|| self.external_labels.get(name));
        matchers.iter().all(|m| m.matches(value(&m.name).unwrap_or_default()))
    }

    /// The retentions of each series of a tenant.
    pub fn of_series(&self, tenant: Option<&str>) -> impl Fn(&Labels) -> [i64; 3] + use<'_> {
        let rules = self.rules_of_tenant(tenant);
        move |series| {
            rules.iter().find(|(set, _)| self.selects(set, series)).map_or([i64::MAX; 3], |(_, ms)| *ms)
        }
    }

    /// The shortest retention of any raw sample of a tenant, milliseconds; `i64::MAX` for no limit.
    pub fn shortest_ms(&self, tenant: Option<&str>) -> i64 {
        self.rules_of_tenant(tenant).iter().map(|(_, ms)| ms[0]).min().unwrap_or(i64::MAX)
    }

    /// No sample is kept longer than this, milliseconds; `i64::MAX` for no limit.
    pub fn longest_ms(&self) -> i64 {
        let of_rules = self.rules.iter().map(|rule| rule.retention_ms);
        let unlimited_tenants = Self { tenants: TenantRetention::default(), ..self.clone() };
        let others = unlimited_tenants.rules_of_tenant(None).into_iter().map(|(_, ms)| ms);
        of_rules.chain(others).flatten().map(unlimited).max().unwrap_or(i64::MAX)
    }

    /// Whether no series of a block is kept, at any resolution.
    pub fn keeps_nothing_of(self: &Arc<Self>, meta: &BlockMeta, now_ms: i64) -> bool {
        let expiry = BlockExpiry::new(std::slice::from_ref(self), meta, COARSEST, now_ms).series;
        expiry.is_some_and(|expiry| expiry.earliest() >= meta.max_time)
    }

    /// Whether the `next` plan may end samples of a block that this one keeps.
    pub fn keeps_more_than(self: &Arc<Self>, next: &Arc<Self>, meta: &BlockMeta, now_ms: i64) -> bool {
        let expiry = |plan| BlockExpiry::new(std::slice::from_ref(plan), meta, level_of(meta), now_ms).series;
        let (Some(own), Some(next)) = (expiry(self), expiry(next)) else { return expiry(next).is_some() };
        if own.0.len() != next.0.len() {
            return own.earliest() < next.latest();
        }
        // A series gets the first rule that matches, so some pairs of rules never apply to one series.
        let is_among = |rules: &[(Vec<Matcher>, i64)], set| rules.iter().any(|(earlier, _)| earlier == set);
        own.0.iter().zip(&next.0).any(|(own, next)| {
            let mut pairs = (0..own.len()).flat_map(|a| (0..next.len()).map(move |b| (a, b)));
            pairs.any(|(a, b)| {
                own[a].1 < next[b].1 && !is_among(&next[..b], &own[a].0) && !is_among(&own[..a], &next[b].0)
            })
        })
    }

    /// The external labels with which the rules see the stored series of a block. If those of the cluster have changed, a
    /// sample stays while either keep it, so that one wrong file ends no history.
    fn external_labels_of(&self, meta: &BlockMeta) -> Vec<Labels> {
        if !meta.is_from_koios() {
            return vec![Labels::empty()];
        }
        let written_with = meta.copied_tenant().is_none().then(|| labels_of_cluster(meta));
        let mut all = Vec::from_iter(written_with.into_iter().chain([self.external_labels.clone()]));
        all.dedup();
        all
    }
}

/// What has expired of one block.
#[derive(Clone, Debug)]
pub struct BlockExpiry {
    /// `None` if nothing has.
    pub series: Option<Arc<SeriesExpiry>>,
    /// Changes with the rules, and when one of them has ended for the whole block. Each is worth one pass over the block.
    pub stage: String,
    /// Before this time some series have expired that a coarser resolution keeps.
    pub coarser_until: Option<i64>,
}

impl BlockExpiry {
    /// What queries do not show of a block, to which the retention of the resolution with the position `level` applies.
    pub fn hidden(plan: &Arc<RetentionPlan>, meta: &BlockMeta, level: usize, now_ms: i64) -> Self {
        let mut hidden = Self::new(std::slice::from_ref(plan), meta, level, now_ms);
        let is_final = |all: &SeriesExpiry| {
            all.0.iter().flatten().all(|rule| [meta.min_time, meta.max_time].contains(&rule.1))
        };
        hidden.series.take_if(|all| is_final(all) && AppliedChanges::of(meta).retention == hidden.stage);
        hidden
    }

    /// What none of the plans keeps at the resolution with the position `level`.
    pub(super) fn new(plans: &[Arc<RetentionPlan>], meta: &BlockMeta, level: usize, now_ms: i64) -> Self {
        let kept_from = |ms: i64| {
            let step = if ms < HOUR { meta.resolution().max(1) } else { HOUR };
            window_start(now_ms.saturating_sub(ms), step).max(meta.min_time).min(meta.max_time)
        };
        let (labels, mut lists, mut stages, mut coarser_until) =
            (meta.external_labels(), Vec::new(), BTreeSet::new(), None);
        let views =
            plans.iter().flat_map(|plan| plan.external_labels_of(meta).into_iter().map(move |e| (plan, e)));
        for (plan, external) in views {
            let (mut list, mut stage) = (Vec::new(), String::new());
            let rules = plan.rules_for(&labels).into_iter().flat_map(|(matchers, retention_ms)| {
                let sets = inner_matchers(meta, matchers).map(|set| with_external_labels(&set, &external));
                sets.into_iter().flatten().map(move |set| (set, retention_ms))
            });
            for (inner, retention_ms) in rules {
                let (from, matches_all) = (kept_from(retention_ms[level]), inner.is_empty());
                coarser_until =
                    coarser_until.max(Some(from).filter(|from| *from > kept_from(retention_ms[COARSEST])));
                stage.extend(inner.iter().map(Matcher::to_string));
                stage += &format!(" {};", if from == meta.max_time { 0 } else { retention_ms[level] });
                list.push((inner, from));
                if matches_all {
                    break;
                }
            }
            lists.extend(stages.insert(stage).then_some(list));
        }
        let series = Some(SeriesExpiry(lists)).filter(|all| all.latest() > meta.min_time).map(Arc::new);
        let stage = format!("{:016x}", Labels::from_pairs([("stage", String::from_iter(stages))]).hash64());
        Self { coarser_until: coarser_until.filter(|_| series.is_some()), series, stage }
    }

    /// The record of a block that is written without these samples.
    pub fn applied(&self) -> AppliedChanges {
        AppliedChanges {
            retention: self.stage.clone(),
            coarser_until: self.coarser_until,
            ..Default::default()
        }
    }
}

/// Whether a block has expired samples. Reads only its index.
///
/// # Errors
/// `CompactError::Source` and `Stopped`.
pub fn has_expired_samples(
    block: &Block,
    expiry: &SeriesExpiry,
    merge: &MergeOptions<'_>,
) -> Result<bool, CompactError> {
    let (reader, of) =
        (SequentialReader::new(block, READ_BYTES_MAX), CompactError::source_error(block.meta().ulid));
    let (mut symbols, mut refs) = (Vec::new(), Vec::new());
    for number in block.index().all_series().map_err(&of)? {
        cooperative::yield_now();
        if (merge.stop)() {
            return Err(CompactError::Stopped);
        }
        reader.series(number, &mut symbols, &mut refs).map_err(&of)?;
        let kept_from = expiry.kept_from(&block.index().series(number).map_err(&of)?.labels);
        if refs.first().is_some_and(|first| first.min_time < kept_from) {
            return Ok(true);
        }
    }
    Ok(false)
}
