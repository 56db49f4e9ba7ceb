//! Decides which computation gets a processor next. Pure: the caller passes the time and carries the decisions out.
//!
//! Each computation has a kind of work, and its rank falls with the time that it has used. So a short query passes
//! long ones whatever it is called, and merges run when nothing else wants to. Equal ranks take turns. The one that has
//! waited longest gets a time slice ten times a second in any case, so nothing starves.
//!
//! The work of a busy tenant (`tenant_use`) gives way to other tenants: it ranks lower, the busy tenant that has used
//! the least goes first, and while a light tenant is active a quarter of the processors stays free of such work. Free,
//! because much of a request runs outside this queue, and some code cannot be paused.

use std::collections::BTreeMap;

use crate::tenant_use::{TenantId, TenantUse};

/// Time after which a computation gives way to others of its rank or a better one, nanoseconds.
pub const SLICE_NS: u64 = 5_000_000;
/// If somebody waits and no time slice has ended for this long, one more computation runs than there are processors. The
/// others are in code that cannot be paused, or wait for a lock that a paused one holds.
pub const STALLED_NS: u64 = 50_000_000;
/// The same for the work of busy tenants, which would otherwise get all processors by being hard to pause.
const BUSY_STALLED_NS: u64 = 2_000_000_000;
/// A time slice of this length no longer takes a processor: it probably waits for a disk that hangs.
const BLOCKED_NS: u64 = 5_000_000_000;
/// Time between two time slices for the one that has waited longest, nanoseconds.
const LONGEST_WAIT_NS: u64 = 100_000_000;

/// What a computation is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Samples that are to be stored now. Never refused, because the sources limit their number.
    Scrape,
    /// Queries, and reading for the queries of other nodes.
    Query,
    /// Cutting and merging blocks, checkpoints, and everything else that nobody waits for.
    Background,
}

/// Rank of a computation that has used the processor for `used_ns`. The lowest runs first.
pub fn rank(work: Work, used_ns: u64) -> u8 {
    let used_ms = used_ns / 1_000_000;
    match (work, used_ms) {
        (Work::Scrape, ..20) => 0,
        (Work::Scrape, _) | (Work::Query, ..20) => 1,
        (Work::Query, ..200) => 2,
        (Work::Query, ..2000) => 3,
        (Work::Query, _) => 4,
        (Work::Background, _) => 5,
    }
}

/// The place of a computation in the queue, for one time slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    rank: u8,
    /// Its tenant, if that gives way to others.
    busy_tenant: Option<TenantId>,
    /// When the time slice began; 0 before that.
    begun_ns: u64,
}

/// Computations that run, and those that wait for a time slice. `W` is whatever lets one of them run.
#[derive(Debug)]
pub struct RunQueue<W> {
    processors: usize,
    /// When each running time slice began.
    running: Vec<u64>,
    /// Those of `running` that belong to busy tenants.
    running_busy: usize,
    /// By rank, then in the order of arrival.
    waiting: BTreeMap<(u8, u64), (Ticket, W)>,
    /// Number of waiting computations of each busy tenant.
    waiting_busy: BTreeMap<TenantId, usize>,
    arrivals: u64,
    /// When a time slice last began, and when one of a busy tenant did.
    last_slice_ns: u64,
    last_busy_slice_ns: u64,
    /// When the one that had waited longest last got a time slice for that reason.
    last_longest_ns: u64,
    pub(crate) tenants: TenantUse,
}

impl<W> RunQueue<W> {
    /// A queue for this number of processors.
    pub fn new(processors: usize) -> Self {
        Self {
            processors,
            running: Vec::new(),
            running_busy: 0,
            waiting: BTreeMap::new(),
            waiting_busy: BTreeMap::new(),
            arrivals: 0,
            last_slice_ns: 0,
            last_busy_slice_ns: 0,
            last_longest_ns: 0,
            tenants: TenantUse::new(processors),
        }
    }

    /// The ticket of a computation with this rank.
    pub fn ticket(&self, now_ns: u64, rank: u8, tenant: Option<TenantId>) -> Ticket {
        let busy_tenant = tenant.filter(|tenant| self.tenants.gives_way(*tenant, now_ns));
        let rank = if busy_tenant.is_some() { (rank + 2).min(4).max(rank) } else { rank };
        Ticket { rank, busy_tenant, begun_ns: 0 }
    }

    /// Whether a computation of this tenant would run at once.
    pub fn has_free_processor(&self, now_ns: u64, tenant: Option<TenantId>) -> bool {
        !self.is_full(now_ns)
            && (self.ticket(now_ns, 0, tenant).busy_tenant.is_none() || self.has_room_for_busy(now_ns))
    }

    /// Number of computations that wait for a time slice.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a computation that waits for a time slice.
    pub fn push(&mut self, ticket: Ticket, who: W) {
        if let Some(tenant) = ticket.busy_tenant {
            *self.waiting_busy.entry(tenant).or_default() += 1;
        }
        self.waiting.insert((ticket.rank, self.arrivals), (ticket, who));
        self.arrivals += 1;
    }

    /// Frees the processor of a time slice.
    pub fn finish_slice(&mut self, ticket: Ticket) {
        let slice = self.running.iter().position(|begun_ns| *begun_ns == ticket.begun_ns);
        self.running.swap_remove(slice.expect("BUG: the time slice has not begun"));
        self.running_busy -= usize::from(ticket.busy_tenant.is_some());
    }

    /// Begins the next time slice, if a processor is free and somebody may use it.
    pub fn pop(&mut self, now_ns: u64) -> Option<(Ticket, W)> {
        if self.is_full(now_ns) {
            return None;
        }
        self.begin_slice(now_ns, self.has_room_for_busy(now_ns))
    }

    /// Begins one time slice more than there are processors, if none has begun for `STALLED_NS`.
    pub fn pop_if_stalled(&mut self, now_ns: u64) -> Option<(Ticket, W)> {
        if now_ns.saturating_sub(self.last_slice_ns) < STALLED_NS {
            return self.pop(now_ns);
        }
        let is_stalled = now_ns.saturating_sub(self.last_busy_slice_ns) >= BUSY_STALLED_NS;
        self.begin_slice(now_ns, is_stalled || self.has_room_for_busy(now_ns))
    }

    fn is_full(&self, now_ns: u64) -> bool {
        self.running.iter().filter(|begun_ns| now_ns < *begun_ns + BLOCKED_NS).count() >= self.processors
    }

    fn has_room_for_busy(&self, now_ns: u64) -> bool {
        let reserved = || if self.tenants.has_light_tenant(now_ns) { self.processors.div_ceil(4) } else { 0 };
        self.running_busy == 0 || self.running_busy + reserved() < self.processors
    }

    /// Takes the one with the best rank, or the one that has waited longest when it is time for that.
    fn begin_slice(&mut self, now_ns: u64, admits_busy: bool) -> Option<(Ticket, W)> {
        let tenants = self.waiting_busy.keys().filter(|_| admits_busy).copied();
        let least_busy = tenants.min_by_key(|tenant| self.tenants.used_ns(*tenant, now_ns) as u64);
        let may_run = |ticket: &Ticket| ticket.busy_tenant.is_none() || ticket.busy_tenant == least_busy;
        let mut keys = self.waiting.iter().filter(|(_, (ticket, _))| may_run(ticket)).map(|(key, _)| *key);
        let key = if now_ns.saturating_sub(self.last_longest_ns) >= LONGEST_WAIT_NS {
            let longest = keys.min_by_key(|(_, arrival)| *arrival)?;
            self.last_longest_ns = now_ns;
            longest
        } else {
            keys.next()?
        };
        let (ticket, who) = self.waiting.remove(&key)?;
        self.running.push(now_ns);
        self.last_slice_ns = now_ns;
        if let Some(tenant) = ticket.busy_tenant {
            self.running_busy += 1;
            self.last_busy_slice_ns = now_ns;
            self.waiting_busy.retain(|other, count| {
                *count -= usize::from(*other == tenant);
                *count > 0
            });
        }
        Some((Ticket { begun_ns: now_ns, ..ticket }, who))
    }
}

#[cfg(test)]
mod tests;
