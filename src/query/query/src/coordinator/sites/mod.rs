//! Has other Koios clusters evaluate their series, so that only rows cross the distance.
//!
//! Each share of the series (`shares`) is one partition, which its site evaluates (`client`, `server`). All other series are
//! the last partition, which this node evaluates at the same time. If that has series which belong to a share, or a site
//! declines, the share is fetched as chunks in the next round. A site that fails is left out of the next round, so that its
//! blocks are read elsewhere (`producers`). See `docs/internals/decisions/sites.md`.

mod client;
mod description;
mod overlap;
mod own_site;
pub(super) mod producers;
mod server;
mod shares;
pub mod site_wire;
pub mod sources;

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use koios_model::Labels;
use koios_promql::{EvalError, Partitioning, PushdownRows};
use koios_tenant::{BLOCK_LABEL, Resource, STORED_LABEL};

use crate::coordinator::inputs::FetchedInputs;
use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::Querier;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::SelectResult;
use crate::request::error::QueryError;
use crate::request::pushdown::Fallback;
use crate::request::select_params::SelectParams;
use shares::Share;
use site_wire::PartitionRows;

/// Rounds before all chunks are fetched.
const ROUNDS_MAX: usize = 5;

/// The evaluated parts of a query.
#[derive(Default)]
pub(super) struct Partitions {
    pub partitioning: Partitioning,
    /// For each partition, the rows of each part.
    pub rows: Vec<Vec<PushdownRows>>,
    /// For each select, what all partitions have read.
    pub selects: Vec<SelectResult>,
}

/// Why a partition has no rows.
enum Setback {
    /// Its chunks are needed, and why.
    Declined(String),
    /// These sites do not respond: the identity of each, and its error.
    Lost(Vec<(String, String)>),
    /// The last partition has series with the labels of the shares at these positions.
    Overlap(Vec<usize>),
    Failed(QueryError),
}

impl From<QueryError> for Setback {
    fn from(e: QueryError) -> Self {
        match e {
            QueryError::Eval(
                EvalError::Execution(_) | EvalError::TooManySamples | EvalError::TooManyBytes(_),
            ) => Self::Declined(e.to_string()),
            other => Self::Failed(other),
        }
    }
}

/// What a query has learned in its rounds.
#[derive(Default)]
struct Rounds {
    partitioning: Partitioning,
    /// By the labels of each share: its rows, and the sites that were asked.
    done: BTreeMap<Labels, (PartitionRows, Share)>,
    declined: Vec<Labels>,
    lost: Vec<(String, String)>,
    needs_all_names: bool,
}

impl Rounds {
    /// Chooses the parts for these shares, and forgets rows that do not fit.
    fn begin(&mut self, run: &RunningQuery, shares: &[Share]) {
        let next = if self.needs_all_names {
            run.plan.partitioning(shares::names_of(shares))
        } else {
            shares::best_partitioning(&run.plan, shares)
        };
        let is_same = |now: &Share, asked: &Share| {
            now.labels == asked.labels && now.sites.iter().all(|site| asked.has_site(site))
        };
        self.done.retain(|_, (_, asked)| {
            next.names == self.partitioning.names && shares.iter().any(|now| is_same(now, asked))
        });
        self.partitioning = next;
    }

    /// Applies the limits to what all partitions have read. That on bytes of this node is for what it fetches.
    fn finish(self, rest: PartitionRows, wants: &[SelectParams]) -> Result<Partitions, QueryError> {
        let mut all =
            Partitions { partitioning: self.partitioning, rows: vec![rest.parts], selects: rest.selects };
        for (PartitionRows { parts, selects }, _) in self.done.into_values() {
            all.rows.push(parts);
            all.selects.iter_mut().zip(selects).for_each(|(sum, more)| sum.add(more));
        }
        for (want, SelectResult { evaluated: (series, bytes), .. }) in wants.iter().zip(&all.selects) {
            want.check_size(
                *series,
                if *bytes > want.limit(Resource::QueryBytes, u64::MAX) { *bytes } else { 0 },
            )?;
        }
        Ok(all)
    }
}

impl Querier {
    /// `None` if all series have to be fetched. Notes in `wants` which sites have failed.
    pub(super) async fn evaluate_at_sites(
        &self,
        run: &RunningQuery,
        wants: &mut [SelectParams],
    ) -> Result<Option<Partitions>, QueryError> {
        let budget =
            FetchBudget::new(self.limits().fetch_bytes_max, self.coordinator.local_querier.memory.request());
        let mut rounds = Rounds::default();
        for _ in 0..ROUNDS_MAX {
            let mut shares = self.shares(run, wants);
            shares.retain(|share| !rounds.declined.contains(&share.labels));
            if shares.is_empty() {
                break;
            }
            rounds.begin(run, &shares);
            if rounds.partitioning.parts.is_empty() {
                break;
            }
            let rest = self.round(run, wants, &shares, &mut rounds, &budget).await;
            for want in wants.iter_mut() {
                want.outside.lost.clone_from(&rounds.lost);
            }
            let explain = |why: String| self.coordinator.record_fallback(&wants[0], Fallback::Endpoints, why);
            match rest {
                Ok(rest) if rounds.done.len() == shares.len() => return rounds.finish(rest, wants).map(Some),
                Ok(_) | Err(Setback::Lost(_)) => {}
                Err(Setback::Overlap(_)) if rounds.partitioning.names != shares::names_of(&shares) => {
                    rounds.needs_all_names = true
                }
                Err(Setback::Overlap(positions)) => {
                    for Share { labels, .. } in positions.into_iter().map(|at| &shares[at]) {
                        explain(format!("series with the labels {labels} are also outside their site"));
                        rounds.declined.push(labels.clone());
                    }
                }
                Err(Setback::Declined(why)) => {
                    explain(why);
                    break;
                }
                Err(Setback::Failed(e)) => return Err(e),
            }
        }
        Ok(None)
    }

    pub(super) fn shares(&self, run: &RunningQuery, wants: &[SelectParams]) -> Vec<Share> {
        let Some(first) = wants.first() else { return Vec::new() };
        let requests = self.endpoints_of(&run.view, wants).requests;
        let mut shares = shares::shares_of(&requests, &first.reader.replica_labels.names);
        // A site applies the selectors of access by label to its own labels.
        let named = run
            .options
            .tenants
            .iter()
            .filter_map(|scope| scope.selectors())
            .flat_map(|all| all.all())
            .flatten();
        let is_translated = |share: &Share, name: &str| {
            [STORED_LABEL, BLOCK_LABEL].contains(&name) || share.hidden.get(name).is_some()
        };
        shares.retain(|share| {
            !named.clone().any(|m| is_translated(share, &m.name))
                && (share.sites.len() == 1 || !first.reader.keep_replicas)
        });
        shares
    }

    /// Asks for the shares that are not done, and evaluates all other series meanwhile.
    async fn round(
        &self,
        run: &RunningQuery,
        wants: &[SelectParams],
        shares: &[Share],
        rounds: &mut Rounds,
        budget: &FetchBudget,
    ) -> Result<PartitionRows, Setback> {
        let Rounds { partitioning, done, declined, lost, .. } = rounds;
        let (partitioning, mut calls) = (&*partitioning, FuturesUnordered::new());
        for share in shares.iter().filter(|share| !done.contains_key(&share.labels)) {
            calls.push(async move {
                (share, self.ask_for_share(run, &wants[0], share, partitioning, budget).await)
            });
        }
        let replies = async {
            while let Some((share, reply)) = calls.next().await {
                match reply {
                    Ok(rows) => _ = done.insert(share.labels.clone(), (rows, share.clone())),
                    Err(Setback::Lost(sites)) => lost.extend(sites),
                    Err(Setback::Declined(why)) => {
                        self.coordinator.record_fallback(&wants[0], Fallback::Endpoints, why);
                        declined.push(share.labels.clone());
                    }
                    Err(other) => return Err(other),
                }
            }
            Ok(())
        };
        let rest = async {
            let taken = shares::taken(shares, run.view.local_member().map_or("", |me| &me.record.bucket));
            let mut wants = wants.to_vec();
            wants.iter_mut().for_each(|want| want.outside.taken = taken.clone());
            let inputs = self
                .fetch_inputs(run, &wants, &|id| partitioning.is_inside[id], Some(run.plan.pushdown_parts()))
                .await?;
            let sets = Vec::from_iter(shares.iter().map(|share| share.shown().keep(&partitioning.names)));
            let inputs = self.check_overlap(run, &wants, inputs, sets).await?;
            self.evaluate_partition(run, inputs, partitioning).await
        };
        futures::future::try_join(replies, rest).await.map(|((), rest)| rest)
    }

    async fn evaluate_partition(
        &self,
        run: &RunningQuery,
        mut fetched: FetchedInputs,
        partitioning: &Partitioning,
    ) -> Result<PartitionRows, Setback> {
        let (inputs, (control, helpers)) = (fetched.take(), self.evaluation_tools(run, true));
        let (plan, names, _stop) = (
            run.plan.clone(),
            partitioning.names.clone(),
            super::querier::CancelQueryOnDrop(control.clone()),
        );
        let parts =
            self.run_on_pool(move || plan.evaluate_partition(inputs, &names, &control, helpers)).await?;
        let parts = parts
            .map_err(QueryError::from)?
            .ok_or_else(|| Setback::Declined("a minimum or maximum is a negative zero".to_owned()))?;
        Ok(PartitionRows { parts, selects: fetched.selects })
    }
}
