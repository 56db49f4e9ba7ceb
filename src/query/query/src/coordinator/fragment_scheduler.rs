//! The rounds of a query: which nodes are asked first and next, and what remains missing. Pure; sends no requests.
//!
//! All rounds use one pinned view. Round one is the plan. Blocks that a node did not serve go to the next in rank, at
//! most twice; then the coordinator reads them itself. A head is on one node only: if that does not answer,
//! `completeness` decides whether another replica slot covers it. At the end the catalogue is read once more. A head
//! drops only samples that its node's catalogue shows in blocks, and names those blocks in case the coordinator's
//! catalogue lacks them, so no sample is lost between the two. What is still missing then is reported. The
//! coordinator sends the requests over the network, the simulator of `cluster-tests` over its own.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_model::BlockId;
use koios_store::{BlockRanges, BucketIssue, CatalogueView, ExternalLabelMode};

use crate::coordinator::completeness::{AbsentNode, concerns, missing_ranges};
use crate::coordinator::fragment_plan;
use crate::coordinator::unread_bucket::{blocks_without_meta, unread_bucket};
use crate::request::fragment::{
    DataPart, FragmentRequest, FragmentShard, MissingPart, MissingReason, SHARDS_MAX, selectors,
};
use crate::request::missing_range::{MissingRange, Remedy, join_ranges};
use crate::request::select_params::SelectParams;
use crate::request::spared_nodes::SparedNodes;

/// Rounds of requests before the coordinator reads blocks itself.
pub const ROUNDS_MAX: usize = 3;

/// Requests of one round.
pub type FragmentRequests = Vec<(Arc<Member>, FragmentRequest)>;

impl SelectParams {
    /// The request for these parts of a node's data.
    pub fn fragment(&self, own: bool, blocks: Vec<BlockId>, whole_bucket: bool) -> FragmentRequest {
        FragmentRequest {
            query_id: self.query_id.clone(),
            requester: self.requester,
            mint: self.mint,
            maxt: self.maxt,
            own,
            blocks,
            whole_bucket,
            series_max: self.series_max,
            bytes_max: self.bytes_max,
            samples_max: self.samples_max,
            shard: self.shard,
            needed: self.needed.clone(),
            series_limit: self.series_limit,
            may_split: false,
            max_resolution_ms: self.max_resolution_ms,
            label_mode: self.label_mode,
            timeout: self.deadline.time_left(),
        }
    }

    /// `spared`, if it holds for the series that this select reads, of these nodes.
    fn spared_nodes(&self, view: &ClusterView) -> Option<&SparedNodes> {
        let is_plain = !self.exclude_local && self.label_mode == ExternalLabelMode::WithoutClusterLabels;
        let spared = self.spared.as_deref().filter(|_| is_plain && self.needed.is_empty())?;
        (spared.covers(&self.matchers, (self.mint, self.maxt)) && spared.fits(view)).then_some(spared)
    }

    fn block_ranges(&self, catalogue: &CatalogueView) -> BlockRanges {
        let selectors = selectors(&self.needed, &self.matchers);
        let mut cover =
            catalogue.matching_block_ranges((self.mint, self.maxt), self.max_resolution_ms, selectors);
        cover.retain(|id, _| !self.outside.taken.has_block(&catalogue.blocks()[id]));
        cover
    }

    /// Requests for blocks. A block is read for the time ranges that `cover` lists for it; one that is not listed is
    /// read as a whole.
    fn block_fragments(&self, cover: &BlockRanges, blocks: Vec<BlockId>) -> Vec<FragmentRequest> {
        let mut by_range: BTreeMap<(i64, i64), Vec<BlockId>> = BTreeMap::new();
        for id in blocks {
            match cover.get(&id) {
                Some(ranges) => ranges.iter().for_each(|r| by_range.entry(*r).or_default().push(id)),
                None => by_range.entry((self.mint, self.maxt)).or_default().push(id),
            }
        }
        let scope = |((mint, maxt), ids)| FragmentRequest { mint, maxt, ..self.fragment(false, ids, false) };
        by_range.into_iter().map(scope).collect()
    }

    /// Requests to this node itself. Its own data and whole blocks are one request.
    fn local_fragments(&self, cover: &BlockRanges, f: fragment_plan::NodeFragment) -> FragmentRequests {
        let mut scopes = self.block_fragments(cover, f.blocks);
        let own = f.own && !self.exclude_local;
        match scopes.iter_mut().find(|s| (s.mint, s.maxt) == (self.mint, self.maxt)) {
            Some(s) => (s.own, s.whole_bucket) = (own, f.whole_bucket),
            None => scopes.push(self.fragment(own, Vec::new(), f.whole_bucket)),
        }
        scopes.into_iter().map(|s| (f.node.clone(), s)).collect()
    }

    /// Requests to another node. Blocks are requested separately from the head, because another node can serve them
    /// when this one is late, and by time slices.
    fn peer_fragments(
        &self,
        catalogue: &CatalogueView,
        cover: &BlockRanges,
        f: fragment_plan::NodeFragment,
    ) -> FragmentRequests {
        let mut scopes = Vec::new();
        if f.own || f.whole_bucket {
            scopes.push(self.fragment(f.own, Vec::new(), f.whole_bucket));
        }
        let start = |id: BlockId| catalogue.blocks().get(&id).map_or(0, |b| b.min_time);
        for ids in fragment_plan::group_by_time(&f.blocks, &start) {
            scopes.extend(self.block_fragments(cover, ids));
        }
        let may_split = self.shard == FragmentShard::WHOLE && self.needed.is_empty();
        scopes.into_iter().map(|s| (f.node.clone(), FragmentRequest { may_split, ..s })).collect()
    }
}

/// The reason of a node whose call has failed.
const UNREACHED: &str = "does not respond";
const LATE: &str = "did not respond in time";

/// State between two rounds.
#[derive(Debug)]
pub struct FragmentScheduler {
    view: Arc<ClusterView>,
    select: SelectParams,
    /// The catalogue when it was last read.
    catalogue: Arc<CatalogueView>,
    cover: BlockRanges,
    asked_for: BTreeSet<BlockId>,
    moved: BTreeSet<BlockId>,
    round: usize,
    absent: Vec<AbsentNode>,
    /// Nodes whose head did not answer; there may be several requests to one.
    silent: BTreeSet<String>,
    gaps: Vec<MissingRange>,
    /// Blocks that were not served, each with the last reason and what can be done.
    todo: BTreeMap<BlockId, (String, Remedy)>,
    tried: HashMap<BlockId, BTreeSet<String>>,
    buckets: BTreeMap<String, BTreeSet<String>>,
    open_buckets: BTreeSet<String>,
    /// Requests of the plan that are sent only if a node fails.
    spared: FragmentRequests,
}

impl FragmentScheduler {
    /// The requests of the first round. `ejected` says which nodes should be avoided.
    pub fn new(
        view: &Arc<ClusterView>,
        select: &SelectParams,
        catalogue: Arc<CatalogueView>,
        ejected: &dyn Fn(&Member) -> bool,
    ) -> (Self, FragmentRequests) {
        let cover = select.block_ranges(&catalogue);
        let spared = select.spared_nodes(view);
        let (copies, blocks): (Vec<BlockId>, Vec<BlockId>) =
            cover.keys().partition(|id| spared.is_some_and(|s| s.spares_block(&catalogue.blocks()[*id])));
        let first =
            fragment_plan::plan_fragments(view, &catalogue, &blocks, ejected, (select.mint, select.maxt));
        let requests_of = |f: fragment_plan::NodeFragment| {
            if f.node.name == view.me {
                select.local_fragments(&cover, f)
            } else {
                select.peer_fragments(&catalogue, &cover, f)
            }
        };
        let all = first.fragments.into_iter().flat_map(requests_of);
        let (mut spared, questions): (FragmentRequests, _) =
            all.partition(|(node, scope)| spared.is_some_and(|s| s.spares(node, scope)));
        if let Some(me) = view.local_member() {
            spared.extend(select.block_fragments(&cover, copies).into_iter().map(|s| (me.clone(), s)));
        }
        let rounds = Self {
            view: view.clone(),
            select: select.clone(),
            catalogue,
            asked_for: cover.keys().copied().collect(),
            cover,
            moved: BTreeSet::new(),
            round: 0,
            absent: first.absent,
            silent: BTreeSet::new(),
            gaps: Vec::new(),
            todo: BTreeMap::new(),
            tried: HashMap::new(),
            buckets: BTreeMap::new(),
            open_buckets: BTreeSet::new(),
            spared,
        };
        (rounds, questions)
    }

    /// Requests for the same blocks to other nodes, when `node` is late: to the next in rank that need not be
    /// avoided, or to this node if there is none.
    pub fn substitutes(
        &self,
        node: &Member,
        scope: &FragmentRequest,
        avoid: &dyn Fn(&Member) -> bool,
    ) -> FragmentRequests {
        let mut by_node: BTreeMap<String, (Arc<Member>, Vec<BlockId>)> = BTreeMap::new();
        let Some(me) = self.view.local_member() else { return Vec::new() };
        for id in &scope.blocks {
            let ranked = fragment_plan::block_candidates(&self.view, *id, &me.record.bucket, avoid);
            let other = ranked.into_iter().find(|m| m.name != node.name && !avoid(m));
            let other = other.unwrap_or_else(|| me.clone());
            by_node.entry(other.name.clone()).or_insert_with(|| (other, Vec::new())).1.push(*id);
        }
        let same = |blocks| FragmentRequest { blocks, may_split: false, ..scope.clone() };
        by_node.into_values().map(|(m, ids)| (m, same(ids))).collect()
    }

    /// Whether the response would be complete without the heads of these nodes.
    pub fn is_complete_without(&self, silent: &[&Member]) -> bool {
        let mut absent = self.absent.clone();
        for m in silent {
            if !self.silent.contains(&m.name) {
                absent.push(AbsentNode::from_member(&self.view, m, LATE, &self.catalogue));
            }
        }
        let is_silent = |m: &Member| self.has_failed(m) || silent.iter().any(|s| s.name == m.name);
        absent.extend(AbsentNode::from_buckets(&self.view, &is_silent));
        absent.extend(AbsentNode::from_other_side(&self.view, &is_silent));
        let gaps = missing_ranges(&absent, self.select.mint, self.select.maxt);
        !gaps.iter().any(|gap| concerns(gap, &self.view, &self.select))
    }

    /// Whether a node was asked for its whole bucket and did not answer.
    fn has_failed(&self, node: &Member) -> bool {
        self.buckets.get(&node.record.bucket).is_some_and(|tried| tried.contains(&node.name))
    }

    /// Splits a request whose response would be too large into `parts` shards. A shard that is too large again is
    /// served nevertheless, within the limits.
    pub fn split(node: &Arc<Member>, scope: &FragmentRequest, parts: u32) -> FragmentRequests {
        let count = parts.clamp(2, SHARDS_MAX);
        let part = |index| FragmentRequest {
            shard: FragmentShard { index, count },
            may_split: false,
            ..scope.clone()
        };
        (0..count).map(|index| (node.clone(), part(index))).collect()
    }

    /// The requests of the next round, when all of the last round have ended; none if the query is done. `catalogue`
    /// returns the current catalogue.
    pub fn next_round(
        &mut self,
        catalogue: &dyn Fn() -> Arc<CatalogueView>,
        ejected: &dyn Fn(&Member) -> bool,
    ) -> FragmentRequests {
        self.round += 1;
        let now = catalogue();
        let has_failed = !self.silent.is_empty() || !self.buckets.is_empty();
        let mut questions = self.retry_fragments(&now, ejected);
        questions.extend(self.spared.extract_if(.., |_| has_failed));
        if questions.is_empty() {
            questions = self.new_block_fragments(now);
        }
        if self.round <= ROUNDS_MAX {
            return questions;
        }
        for (node, _) in questions.iter().filter(|(_, scope)| scope.whole_bucket) {
            self.gap(
                vec![format!("the bucket of {}", node.name)],
                "was not read, because its other nodes do not respond",
            );
        }
        let not_asked: Vec<BlockId> = questions.into_iter().flat_map(|(_, scope)| scope.blocks).collect();
        if !not_asked.is_empty() {
            let holders = not_asked.iter().map(|id| format!("block {id}")).collect();
            self.gap(holders, "appeared while the query was running");
        }
        Vec::new()
    }

    /// Requests for blocks that appeared while the heads answered, or that heads named and the catalogue does not
    /// show.
    fn new_block_fragments(&mut self, now: Arc<CatalogueView>) -> FragmentRequests {
        let mut new: Vec<BlockId> = Vec::new();
        if !Arc::ptr_eq(&now, &self.catalogue) {
            let cover = self.select.block_ranges(&now);
            self.catalogue = now;
            new.extend(cover.keys().copied().filter(|id| self.asked_for.insert(*id)));
            for id in &new {
                self.cover.extend(cover.get_key_value(id).map(|(id, ranges)| (*id, ranges.clone())));
            }
        }
        let unseen =
            std::mem::take(&mut self.moved).into_iter().filter(|id| !self.catalogue.contains_samples_of(*id));
        new.extend(unseen.filter(|id| self.asked_for.insert(*id)));
        match self.view.local_member() {
            Some(me) => {
                self.select.block_fragments(&self.cover, new).into_iter().map(|s| (me.clone(), s)).collect()
            }
            None => Vec::new(),
        }
    }

    /// Records a response; `missing` are the parts that the node did not serve.
    pub fn record_response(&mut self, node: &Member, scope: &FragmentRequest, missing: Vec<MissingPart>) {
        for m in missing {
            match m.part {
                DataPart::NodeData => {
                    self.mark_absent(node, &format!("cannot read its head: {}", m.detail), None);
                }
                DataPart::Block(id) if scope.blocks.contains(&id) => {
                    self.tried.entry(id).or_default().insert(node.name.clone());
                    let remedy = match m.reason {
                        MissingReason::Loading if self.is_bucket_away() => Remedy::CheckBucket,
                        MissingReason::Loading => Remedy::CheckStore,
                        _ => Remedy::RestoreBlock,
                    };
                    self.todo.insert(id, (m.detail, remedy));
                }
                DataPart::Block(id) => {
                    let (from, until) = m.range.unwrap_or((i64::MIN, i64::MAX));
                    self.gaps.push(MissingRange {
                        from: from.max(self.select.mint),
                        until: until.min(self.select.maxt),
                        holders: vec![format!("block {id} on {}", node.name)],
                        reason: format!("cannot be read: {}", m.detail),
                        remedy: match m.reason {
                            MissingReason::Corrupt => Remedy::RestoreBlock,
                            MissingReason::Loading => Remedy::CheckBucket,
                            _ => Remedy::Wait,
                        },
                        ..MissingRange::default()
                    });
                }
            }
        }
    }

    /// Records the blocks into which a head was cut lately. Those that the catalogue here does not show yet (this
    /// node was paused, or disconnected from the bucket) are read by id. A node with a bucket of its own serves the
    /// blocks itself.
    pub fn record_cut_blocks(&mut self, node: &Member, blocks: &[BlockId]) {
        if self.view.local_member().is_some_and(|me| me.record.bucket == node.record.bucket) {
            self.moved.extend(blocks);
        }
    }

    /// Records a refusal because of overload. If no other node may be asked, this node reads the blocks itself.
    pub fn record_overloaded(&mut self, node: &Member, scope: &FragmentRequest, why: &str, others: bool) {
        if scope.own {
            self.mark_absent(node, "is overloaded", Some(Remedy::ReduceLoad));
        }
        self.record_failure(node, scope, why);
        if !others {
            let names = || self.view.members.keys().filter(|n| **n != self.view.me).cloned();
            for id in &scope.blocks {
                self.tried.entry(*id).or_default().extend(names());
            }
        }
    }

    /// Records a node that can be reached and did not answer in time.
    pub fn record_late(&mut self, node: &Member, scope: &FragmentRequest, why: &str) {
        if scope.own {
            self.mark_absent(node, LATE, None);
        }
        self.record_failure(node, scope, why);
    }

    /// Records a node that did not answer.
    pub fn record_failure(&mut self, node: &Member, scope: &FragmentRequest, why: &str) {
        if scope.own {
            self.mark_absent(node, UNREACHED, None);
        }
        for id in &scope.blocks {
            self.tried.entry(*id).or_default().insert(node.name.clone());
            self.todo.insert(*id, (why.to_owned(), Remedy::RestoreBlock));
        }
        if scope.whole_bucket {
            let bucket = node.record.bucket.clone();
            self.buckets.entry(bucket.clone()).or_default().insert(node.name.clone());
            self.open_buckets.insert(bucket);
        }
    }

    /// Adds a node once only: otherwise it would make a pair with itself.
    fn mark_absent(&mut self, node: &Member, why: &str, remedy: Option<Remedy>) {
        if self.silent.insert(node.name.clone()) {
            let mut absent = AbsentNode::from_member(&self.view, node, why, &self.catalogue);
            absent.remedy = remedy.unwrap_or(absent.remedy);
            self.absent.push(absent);
        }
    }

    /// Requests for what is still missing; if no node is left, it becomes a missing range.
    fn retry_fragments(
        &mut self,
        now: &CatalogueView,
        ejected: &dyn Fn(&Member) -> bool,
    ) -> FragmentRequests {
        let mut blocks: BTreeMap<String, (Arc<Member>, Vec<BlockId>)> = BTreeMap::new();
        let my_bucket = self.view.local_member().map(|m| m.record.bucket.clone()).unwrap_or_default();
        for (id, (why, remedy)) in std::mem::take(&mut self.todo) {
            let tried = self.tried.entry(id).or_default();
            let others = fragment_plan::block_candidates(&self.view, id, &my_bucket, ejected);
            let next = others.into_iter().find(|m| !tried.contains(&m.name) && tried.len() + 1 < ROUNDS_MAX);
            let next =
                next.or_else(|| self.view.local_member().filter(|m| !tried.contains(&m.name)).cloned());
            match next {
                Some(m) => blocks.entry(m.name.clone()).or_insert_with(|| (m, Vec::new())).1.push(id),
                None if self.is_removed(id, now) => {}
                None => self.block_gap(id, &why, remedy),
            }
        }
        let mut questions = Vec::new();
        for (node, ids) in blocks.into_values() {
            if node.name == self.view.me {
                let scopes = self.select.block_fragments(&self.cover, ids);
                questions.extend(scopes.into_iter().map(|s| (node.clone(), s)));
            } else {
                let part = fragment_plan::NodeFragment { node, own: false, blocks: ids, whole_bucket: false };
                questions.extend(self.select.peer_fragments(&self.catalogue, &self.cover, part));
            }
        }
        for bucket in std::mem::take(&mut self.open_buckets) {
            let tried = &self.buckets[&bucket];
            let representatives = fragment_plan::bucket_representatives(&self.view, &bucket, ejected);
            // If none is left, `completeness` knows what is missing.
            if let Some(m) = representatives.into_iter().find(|m| !tried.contains(&m.name)) {
                questions.push((m, self.select.fragment(false, Vec::new(), true)));
            }
        }
        questions
    }

    /// Whether a block has left the catalogue since it was planned, and the result is complete without it. New blocks that
    /// replace it are still read, but further times of a block that was planned are not.
    fn is_removed(&self, id: BlockId, now: &CatalogueView) -> bool {
        let is_as_planned = |(id, ranges)| self.cover.get(&id).is_none_or(|planned| *planned == ranges);
        self.cover.contains_key(&id)
            && !now.blocks().contains_key(&id)
            && !now.damaged_blocks().contains_key(&id)
            && self.select.block_ranges(now).into_iter().all(is_as_planned)
    }

    /// Whether the bucket of this node cannot be read as a whole.
    fn is_bucket_away(&self) -> bool {
        self.catalogue.status().notices().contains_key(&BucketIssue::Read)
    }

    /// Reports the time range of a block as missing. All blocks that are missing with the bucket are one range.
    fn block_gap(&mut self, id: BlockId, why: &str, remedy: Remedy) {
        let range = self.catalogue.blocks().get(&id).map(|m| (m.min_time, m.max_time - 1));
        // The id of a block that was cut lately has the end of its range.
        let end = i64::try_from(id.timestamp_ms()).unwrap_or(i64::MAX).saturating_sub(1);
        let (from, until) = range.unwrap_or((self.select.mint, end));
        let (from, until) = (from.max(self.select.mint), until.min(self.select.maxt));
        if from > until {
            return;
        }
        let is_bucket = remedy == Remedy::CheckBucket;
        let holder =
            if is_bucket { format!("the bucket of {}", self.view.me) } else { format!("block {id}") };
        if let Some(gap) = self.gaps.iter_mut().find(|g| g.holders == [holder.as_str()]) {
            (gap.from, gap.until) = (gap.from.min(from), gap.until.max(until));
            return;
        }
        let reason = format!("cannot be read: {why}");
        self.gaps.push(MissingRange {
            from,
            until,
            holders: vec![holder],
            reason,
            remedy,
            ..MissingRange::default()
        });
    }

    /// Reports the whole time range of the select as missing.
    fn gap(&mut self, holders: Vec<String>, reason: &str) {
        self.gaps.push(MissingRange {
            from: self.select.mint,
            until: self.select.maxt,
            holders,
            reason: reason.to_owned(),
            remedy: Remedy::Wait,
            ..MissingRange::default()
        });
    }

    /// Time ranges for which data may be missing.
    pub fn into_missing_ranges(mut self) -> Vec<MissingRange> {
        let range = (self.select.mint, self.select.maxt);
        self.absent.extend(AbsentNode::from_buckets(&self.view, &|m| self.has_failed(m)));
        self.gaps.extend(blocks_without_meta(&self.catalogue, range));
        self.gaps = join_ranges(self.gaps);
        self.gaps.extend(unread_bucket(&self.view, &self.catalogue, range, &|m| self.has_failed(m)));
        // A late node may be cut off, and have noticed that first.
        let is_unreached = |m: &Member| {
            self.absent.iter().any(|a| a.name == m.name && [UNREACHED, LATE].contains(&&*a.reason))
        };
        let other_side = AbsentNode::from_other_side(&self.view, &is_unreached);
        self.absent.retain(|absent| absent.remedy != Remedy::ReachReceivers);
        self.absent.extend(other_side);
        let found = missing_ranges(&self.absent, range.0, range.1).into_iter();
        self.gaps.extend(found.filter(|gap| concerns(gap, &self.view, &self.select)));
        self.gaps
    }
}

#[cfg(test)]
mod tests;
