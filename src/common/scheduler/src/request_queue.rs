//! The order in which a node serves the requests of its peers. Pure; `request_admission` carries it out.
//!
//! A fixed number of requests is served at a time, the others wait. Small requests go first. Each kind can take only a
//! part of the slots while others need some: a bucket that hangs does not stop the reading of heads, and neither of
//! them stops small requests.
//!
//! The requests with one tenant and purpose are a group. Groups take turns, and so do the senders of a group: next is who
//! has the fewest requests in progress, then who was served longest ago. The last quarter of the slots of a kind is for groups that
//! have fewer than are free. So a rule or a light query need not wait for the end of a heavy one.
//!
//! Bound: about `WAITING_MAX` waiting requests. From there on, a connection is refused that already has its share of them.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;

use crate::requester::Requester;

/// The connection on which a request came, and for whom.
pub type Sender = (SocketAddr, Requester);

/// Waiting requests from which on peers are refused.
pub const WAITING_MAX: usize = 4096;
/// Requests of kind `Head` in progress for each processor. Most of them wait for it, so more would only take memory.
const HEADS_PER_PROCESSOR: usize = 8;

/// What a request needs, as far as one can tell before it is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A few series of the head, or a batch of samples to write.
    Small,
    /// Many series of the head.
    Head,
    /// Blocks, which may have to be fetched from the bucket.
    Blocks,
}

impl RequestKind {
    /// In the order in which they are served.
    const ALL: [Self; 3] = [Self::Small, Self::Head, Self::Blocks];

    /// The part of the slots that it can take while others wait, in eighths. The last two leave one for small requests.
    fn share(self) -> usize {
        match self {
            Self::Small => 6,
            Self::Head => 4,
            Self::Blocks => 3,
        }
    }
}

/// Requests of other nodes that wait at a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueLength {
    /// Their number.
    pub waiting: usize,
    /// How long the first of them has waited, milliseconds.
    pub oldest_ms: u64,
}

/// The queue cannot take another request of this peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull {
    /// Number of requests that wait.
    pub waiting: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestState {
    Waiting,
    Running,
    /// Its slot is free for others until the peer has decided how to go on.
    Paused,
}

struct QueuedRequest {
    peer: Sender,
    kind: RequestKind,
    /// When it began to wait.
    since_ns: u64,
    state: RequestState,
}

/// Requests of one sender.
#[derive(Default)]
struct PeerRequests {
    /// Requests of any state.
    all: usize,
    running: usize,
    /// When one of them was started last, as a count of all starts.
    last_start: u64,
    /// Ids by `RequestKind`, in order of arrival.
    waiting: [BTreeSet<u64>; 3],
}

impl PeerRequests {
    fn count_waiting(&self) -> usize {
        self.waiting.iter().map(BTreeSet::len).sum()
    }
}

/// Requests of one group. The fields are as for a sender, but `running` is by `RequestKind`.
#[derive(Default)]
struct GroupRequests {
    all: usize,
    running: [usize; 3],
    last_start: u64,
}

/// All requests of peers.
pub struct RequestQueue {
    slots: usize,
    /// The most requests of kind `Head` that run at a time.
    heads_max: usize,
    next_id: u64,
    starts: u64,
    requests: HashMap<u64, QueuedRequest>,
    peers: HashMap<Sender, PeerRequests>,
    groups: HashMap<Requester, GroupRequests>,
    /// Number of requests in progress, by `RequestKind`.
    running: [usize; 3],
}

impl RequestQueue {
    /// A queue that lets `slots` requests run at a time, on a machine with `processors`.
    pub fn new(slots: usize, processors: usize) -> Self {
        Self {
            slots: slots.max(1),
            heads_max: processors.saturating_mul(HEADS_PER_PROCESSOR),
            next_id: 0,
            starts: 0,
            requests: HashMap::new(),
            peers: HashMap::new(),
            groups: HashMap::new(),
            running: [0; 3],
        }
    }

    /// Adds a request and returns its id. `start_next` says when it may run.
    ///
    /// # Errors
    /// When too many wait, and this peer has its share of them.
    pub fn push(&mut self, peer: Sender, kind: RequestKind, now_ns: u64) -> Result<u64, QueueFull> {
        let waiting = self.waiting();
        if waiting >= WAITING_MAX && self.has_share(peer.0) {
            return Err(QueueFull { waiting });
        }
        let id = self.next_id;
        self.next_id += 1;
        self.requests
            .insert(id, QueuedRequest { peer, kind, since_ns: now_ns, state: RequestState::Waiting });
        self.groups.entry(peer.1.group()).or_default().all += 1;
        let peer = self.peers.entry(peer).or_default();
        peer.all += 1;
        peer.waiting[kind as usize].insert(id);
        Ok(id)
    }

    /// Whether a connection has its share of the waiting requests. Callers have none, because a client can name any number of them.
    fn has_share(&self, connection: SocketAddr) -> bool {
        let connections = BTreeSet::from_iter(self.peers.keys().map(|sender| sender.0));
        let own = self.peers.iter().filter(|(sender, _)| sender.0 == connection);
        own.map(|(_, peer)| peer.count_waiting()).sum::<usize>() * connections.len() >= WAITING_MAX
    }

    /// Frees the slot of a running request that has to wait for its peer. Without that, two nodes whose requests
    /// need both of them could wait for each other.
    pub fn pause(&mut self, id: u64) {
        self.set_state(id, RequestState::Paused);
    }

    /// Puts a paused request back into the queue, before all later requests of its peer.
    pub fn resume(&mut self, id: u64, now_ns: u64) {
        self.set_state(id, RequestState::Waiting);
        if let Some(request) = self.requests.get_mut(&id) {
            request.since_ns = now_ns;
        }
    }

    fn set_state(&mut self, id: u64, state: RequestState) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        let Some(peer) = self.peers.get_mut(&request.peer) else { return };
        let Some(group) = self.groups.get_mut(&request.peer.1.group()) else { return };
        let kind = request.kind as usize;
        match std::mem::replace(&mut request.state, state) {
            RequestState::Running => {
                peer.running -= 1;
                group.running[kind] -= 1;
                self.running[kind] -= 1;
            }
            RequestState::Waiting => _ = peer.waiting[kind].remove(&id),
            RequestState::Paused => {}
        }
        match state {
            RequestState::Running => {
                self.starts += 1;
                (peer.last_start, group.last_start) = (self.starts, self.starts);
                peer.running += 1;
                group.running[kind] += 1;
                self.running[kind] += 1;
            }
            RequestState::Waiting => _ = peer.waiting[kind].insert(id),
            RequestState::Paused => {}
        }
    }

    /// Removes a request that has ended, or whose peer does not wait for it any more.
    pub fn remove(&mut self, id: u64) {
        self.set_state(id, RequestState::Paused);
        let Some(request) = self.requests.remove(&id) else { return };
        let Some(peer) = self.peers.get_mut(&request.peer) else { return };
        let Some(group) = self.groups.get_mut(&request.peer.1.group()) else { return };
        group.all -= 1;
        if group.all == 0 {
            self.groups.remove(&request.peer.1.group());
        }
        peer.all -= 1;
        if peer.all == 0 {
            self.peers.remove(&request.peer);
        }
    }

    /// Whether there is a request that is not small, in any state.
    pub fn has_large(&self) -> bool {
        self.requests.values().any(|request| request.kind != RequestKind::Small)
    }

    /// Starts the next request if there is a free slot for it, and returns its id.
    pub fn start_next(&mut self) -> Option<u64> {
        RequestKind::ALL.into_iter().find_map(|kind| self.start(kind))
    }

    fn start(&mut self, kind: RequestKind) -> Option<u64> {
        let (most, kind) = (self.most(kind), kind as usize);
        let free = most.saturating_sub(self.running[kind]);
        if free == 0 || self.running.iter().sum::<usize>() >= self.slots {
            return None;
        }
        let firsts = self.peers.iter().filter_map(|((_, requester), peer)| {
            let (id, group) = (*peer.waiting[kind].first()?, &self.groups[&requester.group()]);
            // Where no request says whose it is, there is nobody to keep slots for.
            let may_run = free > most / 4 || group.running[kind] < free || *requester == Requester::default();
            may_run.then_some((group.running[kind], group.last_start, peer.running, peer.last_start, id))
        });
        let (.., id) = firsts.min()?;
        self.set_state(id, RequestState::Running);
        Some(id)
    }

    /// The most requests of a kind that may run now. Those that take long always leave slots free for small ones, which
    /// come at any time and end soon.
    fn most(&self, kind: RequestKind) -> usize {
        let others_wait = || self.peers.values().any(|p| p.waiting[1..].iter().any(|ids| !ids.is_empty()));
        match kind {
            RequestKind::Small if !others_wait() => self.slots,
            RequestKind::Head => (self.slots * kind.share() / 8).clamp(1, self.heads_max.max(1)),
            _ => (self.slots * kind.share() / 8).max(1),
        }
    }

    fn waiting(&self) -> usize {
        self.peers.values().map(PeerRequests::count_waiting).sum()
    }

    /// How many requests wait, and how long.
    pub fn length(&self, now_ns: u64) -> QueueLength {
        let first = self.peers.values().flat_map(|p| &p.waiting).filter_map(BTreeSet::first);
        let since = first.filter_map(|id| self.requests.get(id)).map(|r| r.since_ns).min().unwrap_or(now_ns);
        QueueLength { waiting: self.waiting(), oldest_ms: now_ns.saturating_sub(since) / 1_000_000 }
    }
}

#[cfg(test)]
mod tests {
    use super::RequestKind::{Blocks, Head, Small};
    use super::*;
    use crate::Purpose;
    use proptest::prelude::*;

    /// The digits are the tenant, the purpose, the caller and the node.
    fn peer(n: u16) -> Sender {
        let requester = Requester::new(Purpose::from_number((n / 100 % 10).into()), (n / 10 % 10).into());
        (([10, 0, 0, 1], n % 10).into(), requester.of_tenant((n >= 1000).then_some("t")))
    }

    /// The ids that start now.
    fn started(queue: &mut RequestQueue) -> Vec<u64> {
        std::iter::from_fn(|| queue.start_next()).collect()
    }

    fn push(queue: &mut RequestQueue, n: usize, from: u16, kind: RequestKind) -> Vec<u64> {
        (0..n).map(|_| queue.push(peer(from), kind, 0).unwrap()).collect()
    }

    #[test]
    fn no_kind_of_request_stops_another() {
        let mut queue = RequestQueue::new(8, 8);
        let blocks = push(&mut queue, 20, 1, Blocks);
        assert_eq!(started(&mut queue), blocks[..3]);
        let heads = push(&mut queue, 20, 1, Head);
        assert_eq!(started(&mut queue), heads[..4]);
        let small = push(&mut queue, 20, 1, Small);
        assert_eq!(started(&mut queue), small[..1], "one slot was left");
        heads[..4].iter().for_each(|id| queue.remove(*id));
        assert_eq!(started(&mut queue), small[1..5], "they go first");
        blocks[..3].iter().for_each(|id| queue.remove(*id));
        assert_eq!(started(&mut queue), [small[5], heads[4], heads[5]], "and leave some slots to the others");
    }

    #[test]
    fn heads_are_read_by_few_at_a_time() {
        let mut queue = RequestQueue::new(64, 2);
        let heads = push(&mut queue, 20, 1, Head);
        assert_eq!(started(&mut queue), heads[..16]);
    }

    #[test]
    fn nodes_take_turns() {
        let mut queue = RequestQueue::new(2, 1);
        let many = push(&mut queue, 100, 1, Small);
        assert_eq!(started(&mut queue), many[..2]);
        let other = push(&mut queue, 2, 2, Small);
        queue.remove(many[0]);
        assert_eq!(started(&mut queue), other[..1], "it has none in progress yet");
        queue.remove(many[1]);
        assert_eq!(started(&mut queue), many[2..3]);
    }

    #[test]
    fn no_group_takes_all_slots_and_its_callers_take_turns() {
        let mut queue = RequestQueue::new(64, 2);
        let heavy = push(&mut queue, 50, 211, Head);
        assert_eq!(started(&mut queue), heavy[..12]);
        let of_other_caller = push(&mut queue, 50, 221, Head);
        assert!(started(&mut queue).is_empty());
        queue.remove(heavy[0]);
        assert_eq!(started(&mut queue), of_other_caller[..1]);
        for (from, count, who) in [(1211, 2, "a tenant"), (111, 1, "a light query"), (301, 1, "a rule")] {
            let ids = push(&mut queue, 50, from, Head);
            assert_eq!(started(&mut queue), ids[..count], "{who}");
        }
    }

    #[test]
    fn a_paused_request_frees_its_slot_and_comes_before_later_ones() {
        let mut queue = RequestQueue::new(1, 1);
        let ids = push(&mut queue, 3, 1, Head);
        assert_eq!(started(&mut queue), ids[..1]);
        queue.pause(ids[0]);
        assert_eq!((started(&mut queue), queue.length(0).waiting), (vec![ids[1]], 1));
        queue.resume(ids[0], 0);
        assert!(started(&mut queue).is_empty());
        queue.remove(ids[1]);
        assert_eq!(started(&mut queue), ids[..1]);
    }

    #[test]
    fn who_fills_the_queue_is_refused_and_others_are_not() {
        let mut queue = RequestQueue::new(1, 1);
        let ids = push(&mut queue, WAITING_MAX, 1, Blocks);
        assert_eq!(queue.push(peer(1), Small, 5), Err(QueueFull { waiting: WAITING_MAX }));
        assert!(queue.push(peer(11), Small, 5).is_err(), "another caller on the same connection");
        assert!(queue.push(peer(2), Blocks, 5).is_ok());
        assert_eq!(queue.length(3_000_000), QueueLength { waiting: WAITING_MAX + 1, oldest_ms: 3 });
        ids.into_iter().for_each(|id| queue.remove(id));
        assert_eq!(started(&mut queue).len(), 1);
        assert_eq!(queue.length(9_000_000), QueueLength::default());
    }

    proptest! {
        /// Whatever comes and goes: no slot is used twice, none is free that a waiting request may take, and nothing is
        /// left over.
        #[test]
        fn slots_are_used_and_freed(
            slots in 1usize..12,
            spread in proptest::sample::select(vec![1, 110, 1101]),
            events in proptest::collection::vec((0usize..6, 0u16..3, any::<u16>()), 0..300),
        ) {
            let mut queue = RequestQueue::new(slots, slots);
            let (mut all, mut running) = (Vec::new(), BTreeSet::new());
            for (event, from, at) in events {
                match RequestKind::ALL.get(event) {
                    Some(kind) => all.push(queue.push(peer(from * spread), *kind, 0).unwrap()),
                    None if !all.is_empty() => {
                        let id = all.swap_remove(at as usize % all.len());
                        queue.remove(id);
                        running.remove(&id);
                    }
                    None => {}
                }
                running.extend(started(&mut queue));
                let waiting = queue.length(0).waiting;
                prop_assert!(running.len() <= slots && running.len() + waiting == all.len());
                let least = (slots * 3 / 8).max(1);
                let kept = if spread == 1 { 0 } else { least / 4 };
                prop_assert!(waiting == 0 || running.len() >= least - kept);
            }
            all.into_iter().for_each(|id| queue.remove(id));
            prop_assert!(queue.groups.is_empty());
            prop_assert!(queue.peers.is_empty() && queue.requests.is_empty() && queue.running == [0; 3]);
        }
    }
}
