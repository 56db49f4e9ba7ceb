//! Replaces deltas with the totals of their series, for `--enable-feature=otlp-deltatocumulative`.
//!
//! Behind a load balancer the deltas of one series arrive at any node. So its total is in the memory of `HOLDERS` receivers,
//! which rendezvous hashing chooses (`exchange`, `totals`). The node that has the request then stores the totals like any
//! other samples. A delta that is sent again gets the same total.

mod exchange;
mod totals;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::ownership::ranked;
use koios_cluster::{ClusterView, Member};
use koios_model::{Clock, CounterReset, Labels};
use koios_peer::{PeerCalls, PeerClients};
use koios_remote::{PushSample, PushValue};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::exchange::{Exchange, Placed};
pub(crate) use self::totals::Amount;
use self::totals::{Total, TotalTable, Update};
use crate::budget::Budget;
use crate::response::OtlpError;
use crate::translate::Translated;
use crate::translate::histogram::TOTAL_BUCKETS_MAX;

const HOLDERS: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Most bytes of deltas in one call, by `Delta::wire_bytes`. With their totals they stay below the size of a message.
const CALL_BYTES_MAX: usize = 4 << 20;
const NO_ROOM: &str =
    "the nodes hold as many totals of deltas as they can. Send cumulative metrics, or add nodes";

koios_peer::peer_call! {
    /// Reads and changes totals of a tenant, by its mark.
    UpdateTotals = Read("otlp_totals", (String, Vec<Update>)) -> Vec<Option<Total>>;
}

/// A sample that is a delta.
#[derive(Debug)]
pub(crate) struct Delta {
    /// Its number in the batch.
    pub sample: u32,
    /// The same for all deltas that can be added to each other.
    key: u64,
    value: Total,
    /// Most buckets that its total usually has.
    buckets: usize,
}

impl Delta {
    pub fn new(number: u32, labels: &Labels, sample: &PushSample, t_ns: u64, amount: Amount) -> Self {
        let (key, buckets) = match &sample.v {
            PushValue::Histogram(histogram) => {
                let mix = |key: u64, bound: &f64| {
                    (key ^ bound.to_bits()).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
                };
                let key = histogram.custom_values.iter().fold(!labels.hash64(), mix);
                (
                    key ^ u64::from(histogram.zero_threshold == 0.0),
                    histogram.custom_values.len() + 2 * TOTAL_BUCKETS_MAX,
                )
            }
            _ => (labels.hash64(), 0),
        };
        Self { sample: number, key, value: Total { start_ms: sample.start, t_ns, amount }, buckets }
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.value.bytes()
    }

    /// An upper bound for the JSON of the delta or of its total.
    fn wire_bytes(&self) -> usize {
        200 + 40 * self.buckets.max(self.value.amount.buckets())
    }
}

/// The totals of this node, and the way to those of the others.
pub struct DeltaTotals {
    table: Mutex<TotalTable>,
    peers: Arc<PeerClients>,
    views: watch::Receiver<Arc<ClusterView>>,
    clock: Arc<dyn Clock>,
}

impl DeltaTotals {
    /// Answers the calls of other nodes from now on. Every node does, whatever its own flags.
    pub fn start(
        calls: &PeerCalls,
        peers: Arc<PeerClients>,
        views: watch::Receiver<Arc<ClusterView>>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let totals = Arc::new(Self { table: Mutex::default(), peers, views, clock });
        let own = totals.clone();
        calls.register_blocking::<UpdateTotals>(move |(tenant, updates)| Ok(own.update(&tenant, updates)));
        totals
    }

    fn update(&self, tenant: &str, updates: Vec<Update>) -> Vec<Option<Total>> {
        self.table.lock().update(tenant, updates, self.clock.mono_ns())
    }

    /// Number of totals on this node.
    pub(crate) fn count(&self) -> usize {
        self.table.lock().count(self.clock.mono_ns())
    }

    async fn send(
        &self,
        me: &str,
        node: &Member,
        tenant: &str,
        updates: Vec<Update>,
    ) -> Option<Vec<Option<Total>>> {
        if node.name == me {
            return Some(self.update(tenant, updates));
        }
        let answer = self.peers.call::<UpdateTotals>(node, &(tenant.to_owned(), updates), CALL_TIMEOUT).await;
        answer
            .inspect_err(|e| tracing::debug!(err = %e, "a holder of the totals of deltas does not answer"))
            .ok()
    }

    /// Replaces the deltas of a request with totals, and refuses those that have none.
    pub(crate) async fn add(
        &self,
        tenant: &str,
        request: &mut Translated,
        budget: &mut Budget,
    ) -> Result<(), OtlpError> {
        let view = self.views.borrow().clone();
        let mut nodes = view.ready_members("receive");
        nodes.retain(|m| {
            m.record.holds_delta_totals() && !self.peers.reachability().is_ejected(&m.name, m.generation)
        });
        let send = |node: usize, updates| self.send(&view.me, &nodes[node], tenant, updates);
        let mut exchange = Exchange { send, silent: BTreeSet::new() };
        let mut deltas = std::mem::take(&mut request.deltas);
        deltas.sort_by_key(|delta| std::cmp::Reverse(delta.value.t_ns));
        let mut removed = BTreeSet::new();
        while !deltas.is_empty() {
            let (samples, placed) = next_call(&mut deltas, &nodes);
            let totals = exchange.add(&placed).await;
            let totals = totals
                .ok_or_else(|| OtlpError::retry("no node that holds the totals of these deltas answers"))?;
            for ((sample, placed), total) in samples.into_iter().zip(placed).zip(totals) {
                budget.take(total.as_ref().map_or(0, Total::bytes))?;
                if let Err(why) = set_total(&mut request.batch.samples[sample as usize], &placed.delta, total)
                {
                    request.refuse(sample, &why);
                    removed.insert(sample);
                }
            }
        }
        request.remove(&removed);
        Ok(())
    }
}

/// Takes deltas from the end, as many as fit into a call. Returns the numbers of their samples too.
fn next_call(deltas: &mut Vec<Delta>, nodes: &[Arc<Member>]) -> (Vec<u32>, Vec<Placed>) {
    let (mut call, mut bytes) = (<(Vec<u32>, Vec<Placed>)>::default(), 0);
    while bytes < CALL_BYTES_MAX
        && let Some(delta) = deltas.pop()
    {
        bytes += delta.wire_bytes();
        let position = |holder: Arc<Member>| nodes.iter().position(|node| Arc::ptr_eq(node, &holder));
        let holders = ranked(nodes, delta.key).into_iter().take(HOLDERS).filter_map(position).collect();
        call.extend([(delta.sample, Placed { key: delta.key, delta: delta.value, holders })]);
    }
    call
}

fn set_total(sample: &mut PushSample, delta: &Total, total: Option<Total>) -> Result<(), String> {
    let total = total.ok_or(NO_ROOM)?;
    if total.t_ns != delta.t_ns {
        return Err("a later delta of the series has been added already".to_owned());
    }
    sample.start = total.start_ms;
    sample.v = match (total.amount, &sample.v) {
        (Amount::Histogram(total), PushValue::Histogram(delta)) => PushValue::Histogram(Arc::new(
            total.to_native(delta.custom_values.clone(), CounterReset::Unknown)?,
        )),
        (Amount::Float(bits), PushValue::Float(_)) => PushValue::Float(f64::from_bits(bits)),
        _ => return Err("the series has a delta of another type at this time".to_owned()),
    };
    Ok(())
}
