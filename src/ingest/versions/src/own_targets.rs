//! The targets of this node: which of them are left out, and when the others begin and end. `target_state` has the rules.
//!
//! Bound: the targets of the configuration, and those that have left it in the last three intervals.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use crate::conflicts::AllTargets;
use crate::target_state::TargetState;
use crate::{Activity, LEAD_MS, ListEntry, PeerList, Registers, TargetEnd, TargetList, TargetMark};

/// All that a decision depends on, beside the targets of this node.
pub(crate) struct Circumstances<'a> {
    /// Of this node.
    pub activity: Activity,
    /// Since when, Unix milliseconds.
    pub since_ms: i64,
    /// The lists of the other nodes.
    pub peers: &'a [PeerList],
    /// As this node knows them.
    pub registers: &'a Registers,
    /// Unix milliseconds.
    pub now_ms: i64,
}

/// What the pool of a job has to know. All targets are given by their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobTimes {
    /// The targets that are new in the place of others, each with the time after which it is scraped, or has its new settings.
    pub begins: BTreeMap<u64, i64>,
    /// Those that end, also if this node no longer has them.
    pub ends: BTreeMap<u64, TargetEnd>,
    /// Those of the configuration that end or have ended.
    pub left_out: BTreeSet<u64>,
    /// Those in whose place a peer would begin others if it did not hear this node.
    pub contested: BTreeSet<u64>,
    /// Whether a scraping peer has a later version of the job or of one of its files.
    pub is_behind: bool,
}

/// The targets of one node.
#[derive(Default)]
pub(crate) struct OwnTargets {
    /// By id.
    targets: BTreeMap<u64, TargetState>,
    /// The number of the last configuration.
    configuration: u64,
    list: Arc<TargetList>,
    /// By the register of the job.
    jobs: BTreeMap<u64, Arc<JobTimes>>,
    last_ms: i64,
    is_steady: bool,
}

impl OwnTargets {
    /// With the list of the last process.
    pub fn restore(saved: impl IntoIterator<Item = ListEntry>, now_ms: i64) -> Self {
        let begun = saved.into_iter().filter(|entry| entry.begin_ms.is_some_and(|ms| ms <= now_ms + LEAD_MS));
        let state = |ListEntry { mark, begin_ms, is_wanted, is_alone, end }| {
            let (wanted_from, wanted_until) = if is_wanted { (1, 2) } else { (0, 1) };
            let state = TargetState {
                mark,
                begin_ms,
                wanted_from,
                wanted_until,
                is_alone,
                end,
                ..TargetState::default()
            };
            (mark.id(), TargetState { is_restored: true, has_vanished: true, ..state })
        };
        Self { targets: begun.map(state).collect(), configuration: 1, ..Self::default() }
    }

    /// Takes the targets of the configuration. `is_fresh`: the node has not just started. Call `decide` afterwards.
    pub fn set_wanted(&mut self, marks: impl IntoIterator<Item = TargetMark>, is_fresh: bool) {
        self.configuration += 1;
        let (number, mut wanted) = (self.configuration, HashSet::with_capacity(self.targets.len()));
        for mark in marks {
            wanted.insert(mark.id());
            let new = TargetState { wanted_from: number, is_fresh, ..TargetState::default() };
            let state = self.targets.entry(mark.id()).or_insert(new);
            if !state.is_wanted() && (state.end.is_some() || state.wanted_from == 0) {
                state.wanted_from = number;
                state.end.take_if(|end| end.is_pending());
            }
            (state.mark, state.wanted_until, state.has_vanished) = (mark, u64::MAX, false);
        }
        let lost = self.targets.iter_mut().filter(|(id, state)| state.is_wanted() && !wanted.contains(id));
        lost.for_each(|(_, state)| state.wanted_until = number);
    }

    /// Decides for all targets. Returns those of the last process whose series must be ended now, each with its end.
    pub fn decide(&mut self, now: &Circumstances<'_>) -> Vec<(TargetMark, TargetEnd)> {
        let now_ms = now.now_ms;
        if std::mem::replace(&mut self.last_ms, now_ms) > now_ms + LEAD_MS {
            // The clock was set back, so no time of a target means anything.
            self.targets.retain(|_, state| state.is_wanted());
            self.targets
                .values_mut()
                .for_each(|state| (state.begin_ms, state.end, state.new_until_ms) = (None, None, None));
        }
        let held = self.held_keys(now_ms);
        // The former targets come second, because they end when the wanted ones begin.
        self.advance(now, true, |state, all| Some(state.advance(all, now, held.contains(&state.mark.key))));
        self.advance(now, false, |state, all| state.advance_former(all, now));
        self.list =
            Arc::new(TargetList::new(self.targets.values().filter_map(TargetState::entry), &self.list));
        self.jobs = self.job_times(now).into_iter().map(|(job, times)| (job, Arc::new(times))).collect();
        self.is_steady = self.targets.values().all(TargetState::is_steady);
        self.targets.values().filter_map(|state| Some((state.mark, state.stored_end?))).collect()
    }

    fn held_keys(&self, now_ms: i64) -> HashSet<u64> {
        self.targets.values().filter(|state| state.holds_key(now_ms)).map(|state| state.mark.key).collect()
    }

    fn advance(
        &mut self,
        now: &Circumstances<'_>,
        is_wanted: bool,
        next: impl Fn(TargetState, &AllTargets<'_>) -> Option<TargetState>,
    ) {
        let all = AllTargets::new((&self.targets, &self.list), now.peers, now.registers, now.now_ms);
        let chosen = self.targets.iter().filter(|(_, state)| state.is_wanted() == is_wanted);
        let change = |(id, state): (&u64, &TargetState)| {
            Some((*id, next(*state, &all))).filter(|(_, next)| *next != Some(*state))
        };
        for (id, state) in Vec::from_iter(chosen.filter_map(change)) {
            match state {
                Some(state) => self.targets.insert(id, state),
                None => self.targets.remove(&id),
            };
        }
    }

    fn job_times(&self, now: &Circumstances<'_>) -> BTreeMap<u64, JobTimes> {
        let mut jobs = BTreeMap::<u64, JobTimes>::new();
        // Of the forms that one key has had, the last one counts.
        let mut ending = Vec::from_iter(self.targets.values().filter(|state| state.end.is_some()));
        ending.sort_by_key(|state| state.begin_ms);
        for state in ending {
            jobs.entry(state.mark.job.register)
                .or_default()
                .ends
                .extend(state.end.map(|end| (state.mark.key, end)));
        }
        let scraping = now.peers.iter().filter(|peer| peer.activity == Activity::Scraping);
        let mut highest = BTreeMap::<u64, i64>::new();
        for version in
            scraping.flat_map(|peer| peer.list.beyond(&self.list)).flat_map(|entry| entry.mark.versions())
        {
            highest
                .entry(version.register)
                .and_modify(|rank| *rank = version.rank.max(*rank))
                .or_insert(version.rank);
        }
        let held = self.held_keys(now.now_ms);
        let replaced = self.targets.values().filter(|state| state.is_restored && !state.is_wanted());
        let changed_by_start: HashSet<_> = replaced.map(|state| state.mark.key).collect();
        for state in self.targets.values().filter(|state| state.is_wanted()) {
            let (key, job) = (state.mark.key, jobs.entry(state.mark.job.register).or_default());
            job.is_behind |=
                state.mark.versions().any(|version| highest.get(&version.register) > Some(&version.rank));
            // An idle node takes the scrapes of others for all that it will probably go on with.
            let is_undecided =
                now.activity == Activity::Idle && (state.begin_ms.is_none() || state.is_restored);
            let is_out = state.begin_ms.is_none() || state.end.is_some() || held.contains(&key);
            let differs = state.is_outranked || state.is_alone || changed_by_start.contains(&key);
            if (is_undecided && differs) || (!is_undecided && is_out) {
                job.left_out.insert(key);
            } else {
                job.ends.remove(&key);
                let begin_ms =
                    state.begin_ms.filter(|begin_ms| state.new_until_ms.is_some() || *begin_ms > now.now_ms);
                job.begins.extend(begin_ms.map(|begin_ms| (key, begin_ms)));
            }
            job.contested.extend(state.is_contested.then_some(key));
        }
        jobs.retain(|_, times| *times != JobTimes::default());
        jobs
    }

    /// Whether `decide` has nothing to do until the targets or the `Circumstances` change, apart from the time.
    pub fn is_steady(&self, now_ms: i64) -> bool {
        self.is_steady && now_ms + LEAD_MS >= self.last_ms
    }

    /// Whether this node is stopping, and peers have not yet begun the targets that take the place of its own.
    pub fn is_awaited(&self) -> bool {
        !self.is_steady && self.targets.values().any(|state| state.is_awaited)
    }

    /// What the peers get.
    pub fn list(&self) -> &Arc<TargetList> {
        &self.list
    }

    /// The result for the job with this register; `None` if all its targets are simply scraped.
    pub fn job(&self, register: u64) -> Option<&Arc<JobTimes>> {
        self.jobs.get(&register)
    }
}
