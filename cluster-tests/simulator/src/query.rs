//! Queries in the simulation: the real rounds of fragment requests, carried by the simulated network.

use std::collections::BTreeMap;
use std::rc::Rc;

use koios_chunk::{SeriesChunks, encode_xor};
use koios_model::{BlockId, ReplicaSlot, SampleColumns, is_stale};
use koios_query::coordinator::fragment_scheduler::FragmentRequests;
use koios_query::samples::merge::MergedSeries;
use koios_query::{
    DataPart, FragmentRequest, FragmentResponse, FragmentScheduler, MissingPart, MissingReason, SelectParams,
};

use super::node::{Bug, Process};
use super::types::{BlockData, Done, Effect, Ms, Msg, Op, ReadAnswer, Tag, Timer};

/// Time limit for the response of one node.
const HOLDER_MS: Ms = 5_000;
/// A client's query that this node coordinates.
#[derive(Debug)]
pub struct Query {
    client: u64,
    rounds: Option<FragmentScheduler>,
    series: Rc<Vec<u16>>,
    range: (Ms, Ms),
    asked: BTreeMap<(usize, u32), (std::sync::Arc<koios_cluster::Member>, Rc<FragmentRequest>)>,
    answers: Vec<Rc<FragmentResponse>>,
    round: u32,
    /// Blocks that this node reads from the bucket for its own fragment request.
    reading: BTreeMap<u32, (FragmentResponse, Vec<BlockId>)>,
    /// Blocks that samples of this node's head were moved to; kept while blocks are read for the same request.
    moved: Vec<BlockId>,
}

impl Process {
    /// Handles a client's query for series in a time range.
    pub fn client_read(&mut self, client: u64, series: Vec<u16>, range: (Ms, Ms)) {
        if !self.record.state.can_answer() || self.view.local_member().is_none() {
            self.out.push(Effect::Read(client, Err("is not ready")));
            return;
        }
        let id = self.fresh_id();
        let select = SelectParams {
            query_id: String::new(),
            mint: range.0,
            maxt: range.1,
            matchers: Vec::new(),
            series_max: u64::MAX,
            bytes_max: u64::MAX,
            samples_max: u64::MAX,
            ..SelectParams::default()
        };
        let ejected = |m: &koios_cluster::Member| self.reach.is_ejected(&m.name, m.generation);
        let (rounds, questions) =
            FragmentScheduler::new(&self.view, &select, self.catalogue.clone(), &ejected);
        let query = Query {
            client,
            rounds: Some(rounds),
            series: Rc::new(series),
            range,
            asked: BTreeMap::new(),
            answers: Vec::new(),
            round: 0,
            reading: BTreeMap::new(),
            moved: Vec::new(),
        };
        self.queries.insert(id, query);
        self.question(id, questions);
    }

    fn question(&mut self, id: u64, questions: FragmentRequests) {
        let Some(q) = self.queries.get_mut(&id) else { return };
        q.round += 1;
        let (round, series) = (q.round, q.series.clone());
        let mut sends = Vec::new();
        for (i, (node, scope)) in questions.into_iter().enumerate() {
            let to = self.common.names.iter().position(|n| *n == node.name);
            let to = to.expect("BUG: a node without a number");
            let (seq, scope) = (round * 10_000 + i as u32, Rc::new(scope));
            q.asked.insert((to, seq), (node.clone(), scope.clone()));
            let generation = node.generation;
            sends.push((to, Msg::Ask { query: id, seq, generation, scope, series: series.clone() }));
        }
        sends.into_iter().for_each(|(to, msg)| self.send(to, msg));
        self.out.push(Effect::Timer(HOLDER_MS, Timer::Query(id, round)));
        self.advance(id);
    }

    /// Answers a fragment request. Like a real node, it refuses one that was meant for an earlier process.
    pub(super) fn asked(
        &mut self,
        from: usize,
        query: u64,
        seq: u32,
        generation: u64,
        scope: &Rc<FragmentRequest>,
        series: &Rc<Vec<u16>>,
    ) {
        if generation != self.generation || !self.record.state.serves_own_data() {
            let moved = Vec::new();
            self.send(from, Msg::Answered { query, seq, answer: Err("is not ready"), moved });
            return;
        }
        let mut answer = FragmentResponse::default();
        if scope.own {
            self.chunks(&self.head, series, (scope.mint, scope.maxt), &mut answer);
            answer.served.push(DataPart::NodeData);
        }
        for (id, data) in self.loaded.iter().filter(|_| scope.whole_bucket) {
            self.chunks(data, series, (scope.mint, scope.maxt), &mut answer);
            answer.served.push(DataPart::Block(*id));
        }
        let moved = if scope.own { self.disk.moved.clone() } else { Vec::new() };
        let mut unread = Vec::new();
        for id in &scope.blocks {
            match self.loaded.get(id) {
                Some(data) => {
                    self.chunks(data, series, (scope.mint, scope.maxt), &mut answer);
                    answer.served.push(DataPart::Block(*id));
                }
                None if from == self.me => unread.push(*id),
                None => answer.missing.push(MissingPart {
                    part: DataPart::Block(*id),
                    range: None,
                    reason: MissingReason::NotMine,
                    detail: "not loaded".to_owned(),
                }),
            }
        }
        if unread.is_empty() {
            self.send(from, Msg::Answered { query, seq, answer: Ok(Rc::new(answer)), moved });
            return;
        }
        for id in &unread {
            self.out.push(Effect::Bucket(Op::Get(*id), Tag::Read(query, seq, *id)));
        }
        if let Some(q) = self.queries.get_mut(&query) {
            q.moved.extend(moved);
            q.reading.insert(seq, (answer, unread));
        }
    }

    /// Handles a block that this node reads itself, because no other node can.
    pub(super) fn block_read(&mut self, query: u64, seq: u32, id: BlockId, done: Done) {
        let Some((mut answer, mut unread)) =
            self.queries.get_mut(&query).and_then(|q| q.reading.remove(&seq))
        else {
            return;
        };
        unread.retain(|b| *b != id);
        let (series, range) = (self.queries[&query].series.clone(), self.queries[&query].range);
        match done {
            Done::Data(Some(data)) => {
                self.chunks(&data, &series, range, &mut answer);
                answer.served.push(DataPart::Block(id));
            }
            _ => answer.missing.push(MissingPart {
                part: DataPart::Block(id),
                range: None,
                reason: MissingReason::Gone,
                detail: "the bucket does not answer".to_owned(),
            }),
        }
        if unread.is_empty() {
            let moved =
                self.queries.get_mut(&query).map(|q| std::mem::take(&mut q.moved)).unwrap_or_default();
            self.answered(self.me, query, seq, Ok(Rc::new(answer)), &moved);
        } else if let Some(q) = self.queries.get_mut(&query) {
            q.reading.insert(seq, (answer, unread));
        }
    }

    fn chunks(&self, data: &BlockData, series: &[u16], range: (Ms, Ms), answer: &mut FragmentResponse) {
        let mut found = Vec::new();
        for s in series {
            for (key, samples) in data.range((*s, ReplicaSlot(0))..=(*s, ReplicaSlot::FOREIGN)) {
                let mut columns = SampleColumns::default();
                samples.range(range.0..=range.1).for_each(|(t, v)| columns.push(*t, *v));
                if !columns.is_empty() {
                    let chunks = encode_xor(&columns, 120);
                    let labels = self.common.labels[s].clone();
                    found.push(SeriesChunks { labels, slot: key.1, chunks });
                }
            }
        }
        answer.series.append(found.into_iter().collect());
    }

    pub(super) fn answered(
        &mut self,
        from: usize,
        query: u64,
        seq: u32,
        answer: Result<Rc<FragmentResponse>, &'static str>,
        moved: &[BlockId],
    ) {
        let name = self.common.names[from].clone();
        let Some(q) = self.queries.get_mut(&query) else { return };
        let Some((node, scope)) = q.asked.remove(&(from, seq)) else { return };
        let rounds = q.rounds.as_mut().expect("BUG: a query without rounds");
        match answer {
            Ok(a) => {
                rounds.record_response(&node, &scope, a.missing.clone());
                rounds.record_cut_blocks(&node, moved);
                q.answers.push(a);
                self.reach.record_success(&name, node.generation);
            }
            Err(why) => {
                rounds.record_failure(&node, &scope, why);
                if from != self.me {
                    self.reach.record_failure(&name, node.generation);
                }
            }
        }
        self.advance(query);
    }

    pub(super) fn query_timeout(&mut self, id: u64, round: u32) {
        let Some(q) = self.queries.get(&id).filter(|q| q.round == round) else { return };
        let silent: Vec<(usize, u32)> = q.asked.keys().copied().collect();
        silent.into_iter().for_each(|(n, seq)| self.answered(n, id, seq, Err("does not answer"), &[]));
    }

    fn advance(&mut self, id: u64) {
        let Some(q) = self.queries.get_mut(&id).filter(|q| q.asked.is_empty()) else { return };
        let catalogue = || self.catalogue.clone();
        let ejected = |m: &koios_cluster::Member| self.reach.is_ejected(&m.name, m.generation);
        let rounds = q.rounds.as_mut().expect("BUG: a query without rounds");
        let questions = rounds.next_round(&catalogue, &ejected);
        if !questions.is_empty() {
            self.question(id, questions);
            return;
        }
        let Some(mut q) = self.queries.remove(&id) else { return };
        let gaps = q.rounds.take().expect("BUG: a query without rounds").into_missing_ranges();
        let gaps = gaps.iter().map(|g| (g.from, g.until)).collect();
        let mut result = ReadAnswer { series: Vec::new(), gaps };
        let found = Vec::from_iter(q.answers.iter().flat_map(|a| a.series.clone().into_series()));
        for s in q.series.iter() {
            let labels = &self.common.labels[s];
            let mut merged = MergedSeries::new(labels.clone());
            for part in found.iter().filter(|p| p.labels == *labels) {
                merged.replicas.add(part.slot.into(), part.chunks.clone());
            }
            merged.sort_chunks();
            let mut out = SampleColumns::default();
            merged
                .read_deduplicated(q.range.0, q.range.1, &mut out)
                .expect("BUG: a chunk of this process does not decode");
            result.series.push(out.iter().filter(|s| !is_stale(s.v)).map(|s| (s.t, s.v)).collect());
        }
        if self.common.bug == Bug::NoPartialAnswers && !result.gaps.is_empty() {
            let is_whole = |t: Ms| !result.gaps.iter().any(|(from, until)| *from <= t && t <= *until);
            result.series.iter_mut().for_each(|s| s.retain(|(t, _)| is_whole(*t)));
        }
        self.out.push(Effect::Read(q.client, Ok(result)));
    }
}
