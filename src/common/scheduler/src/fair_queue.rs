//! Decides which waiting query runs next. Pure.
//!
//! Tenants take turns, and so do the callers of a tenant: next is who has the fewest running queries, then who was
//! served longest ago. Heavy queries leave a quarter of the slots to others, and so does each tenant. Queries of
//! old data leave an eighth, also of the slots of their tenant, because all of them may wait for a bucket.

use std::collections::{HashMap, VecDeque};

/// Most queries that wait for a slot. As many more may wait for callers that have few.
pub const WAITERS_MAX: usize = 2048;
/// Up to this many waiting queries of a caller are few.
const FEW: usize = 64;

/// Whose query waits for a permit, and how many of its kind may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryClass {
    /// Hash of the tenant.
    pub tenant: u64,
    /// Hash of the caller.
    pub caller: u64,
    /// Most running queries of the tenant.
    pub tenant_max: Option<usize>,
    /// For a heavy query: most running heavy queries of the caller.
    pub heavy_max: Option<usize>,
    /// Whether it may need more than heads.
    pub reads_old_data: bool,
}

/// What a tenant or a caller has got.
#[derive(Clone, Copy, Default)]
struct SlotUse {
    running: usize,
    heavy: usize,
    reading_old_data: usize,
    last_start: u64,
}

/// All tenants, a tenant, or a caller of a tenant.
type SlotUser = (Option<u64>, Option<u64>);

fn users(class: &QueryClass) -> [SlotUser; 3] {
    [(None, None), (Some(class.tenant), None), (Some(class.tenant), Some(class.caller))]
}

/// Waiting queries, each with a `T`, and the use of the slots.
pub struct FairQueue<T> {
    slots: usize,
    starts: u64,
    uses: HashMap<SlotUser, SlotUse>,
    waiting: VecDeque<(QueryClass, T)>,
}

impl<T> FairQueue<T> {
    /// A queue for this number of slots.
    pub fn new(slots: usize) -> Self {
        Self { slots: slots.max(1), starts: 0, uses: HashMap::new(), waiting: VecDeque::new() }
    }

    /// Adds a query. Returns false if too many wait.
    pub fn push(&mut self, class: QueryClass, query: T) -> bool {
        let own = || self.waiting.iter().filter(|(other, _)| users(other) == users(&class)).count();
        let has_room =
            self.waiting.len() < WAITERS_MAX || (self.waiting.len() < 2 * WAITERS_MAX && own() < FEW);
        if has_room {
            self.waiting.push_back((class, query));
        }
        has_room
    }

    /// Removes waiting queries that are not wanted any more.
    pub fn retain(&mut self, is_wanted: impl Fn(&T) -> bool) {
        self.waiting.retain(|(_, query)| is_wanted(query));
    }

    /// Whether any query waits.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Gives a query its slot until `release`, if it may run and no other waits.
    pub fn try_start(&mut self, class: &QueryClass) -> bool {
        let may_start = !self.has_waiting() && self.rank(class).is_some();
        if may_start {
            self.start(class);
        }
        may_start
    }

    /// The query with the lowest rank is next. `None` if it may not run now.
    fn rank(&self, class: &QueryClass) -> Option<(usize, u64, usize, u64)> {
        let [all, tenant, caller] =
            users(class).map(|user| self.uses.get(&user).copied().unwrap_or_default());
        let share = self.slots - self.slots / 4;
        let has_room = |used: SlotUse, slots: usize| {
            used.running < slots && (!class.reads_old_data || used.reading_old_data < slots - slots / 8)
        };
        let may_run = has_room(all, self.slots)
            && class.tenant_max.is_none_or(|most| has_room(tenant, most.min(share)))
            && class.heavy_max.is_none_or(|most| caller.heavy < most && all.heavy < share);
        may_run.then_some((tenant.running, tenant.last_start, caller.running, caller.last_start))
    }

    /// The next query that may run. It has its slot until `release`.
    pub fn pop(&mut self) -> Option<(QueryClass, T)> {
        if self.uses.get(&(None, None)).is_some_and(|all| all.running >= self.slots) {
            return None;
        }
        let mut previous = None;
        // Of equal neighbours only the first can be next.
        let firsts = self
            .waiting
            .iter()
            .enumerate()
            .filter(|(_, (class, _))| previous.replace(*class) != Some(*class));
        let (_, at) = firsts.filter_map(|(at, (class, _))| Some((self.rank(class)?, at))).min()?;
        let (class, query) = self.waiting.remove(at)?;
        self.start(&class);
        Some((class, query))
    }

    fn start(&mut self, class: &QueryClass) {
        self.starts += 1;
        for user in users(class) {
            let used = self.uses.entry(user).or_default();
            used.running += 1;
            used.heavy += usize::from(class.heavy_max.is_some());
            used.reading_old_data += usize::from(class.reads_old_data);
            used.last_start = self.starts;
        }
    }

    /// Frees the slot of a query.
    pub fn release(&mut self, class: &QueryClass) {
        for user in users(class) {
            self.uses.entry(user).and_modify(|used| {
                used.running -= 1;
                used.heavy -= usize::from(class.heavy_max.is_some());
                used.reading_old_data -= usize::from(class.reads_old_data);
            });
        }
        if self.waiting.is_empty() || self.uses.len() > 4 * WAITERS_MAX {
            self.uses.retain(|_, used| used.running > 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_starts_at_once_only_with_a_free_slot_and_nobody_before_it() {
        let mut queue = FairQueue::new(1);
        let any = QueryClass::default();
        assert!(queue.try_start(&any));
        assert!(!queue.try_start(&any));
        assert!(queue.push(any, 7));
        queue.release(&any);
        assert!(!queue.try_start(&any));
        assert_eq!(queue.pop(), Some((any, 7)));
    }

    fn class(tenant: u64, caller: u64) -> QueryClass {
        QueryClass { tenant, caller, ..QueryClass::default() }
    }

    #[test]
    fn tenants_and_their_callers_take_turns() {
        let mut queue = FairQueue::new(1);
        for (tenant, caller, name) in [(1, 1, 'a'), (1, 2, 'b'), (2, 1, 'x')] {
            (0..3).for_each(|_| assert!(queue.push(class(tenant, caller), name)));
        }
        let mut order = String::new();
        while let Some((class, name)) = queue.pop() {
            assert!(queue.pop().is_none());
            order.push(name);
            queue.release(&class);
        }
        assert_eq!(order, "axbxaxbab");
    }

    #[test]
    fn queries_of_old_data_leave_slots_to_those_of_heads() {
        for (tenant_max, of_old_data, of_heads) in [(None, 18, 2), (Some(usize::MAX), 14, 1), (Some(1), 1, 0)]
        {
            let mut queue = FairQueue::<()>::new(20);
            let classes =
                [true, false].map(|reads_old_data| QueryClass { tenant_max, reads_old_data, ..class(1, 1) });
            let started = classes.map(|class| (0..30).filter(|_| queue.try_start(&class)).count());
            assert_eq!(started, [of_old_data, of_heads]);
            queue.release(&classes[0]);
            assert!(queue.try_start(&classes[0]));
        }
    }

    #[test]
    fn a_flood_leaves_slots_and_room_in_the_queue_to_others() {
        for (heavy_max, tenant_max, slots) in
            [(Some(99), None, 15), (Some(2), None, 2), (None, Some(3), 3), (None, Some(usize::MAX), 15)]
        {
            let mut queue = FairQueue::new(20);
            while queue.push(QueryClass { heavy_max, tenant_max, ..class(1, 1) }, "flood") {}
            assert!(queue.push(class(2, 2), "small"));
            let started: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(_, name)| name).collect();
            assert_eq!((started.len(), started[1]), (slots + 1, "small"));
        }
    }
}
