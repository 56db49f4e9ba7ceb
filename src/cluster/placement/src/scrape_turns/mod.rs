//! Decides for each interval which holder asks a target, and which scrape is stored. Pure logic without I/O.
//!
//! The node that has made the last scrape leads: it makes the next one at once, and offers it to the other holders
//! (`offer`). It stops leading when the owner has taken one, so a handover lies between two scrapes. Any other holder
//! first inquires whether a node with a better `ScrapePriority` makes the scrape. A node that cannot reach the target yields to the
//! others, and stores its failure only if they fail too. One that the target refuses does the same, and then takes the last turn for a while.
//!
//! Invariants: a node has at most one scrape of an interval, stores them in order, and sends one request at a time.
//! Bounds: the scrapes of `BACKLOG_MS` and two more wait for the storage; `REMEMBERED` past intervals.

mod answers;
mod nodes;
mod offer;
mod round;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use koios_model::ReplicaSlot;

pub use nodes::TargetNodes;
use offer::OfferCourse;
pub use offer::{OfferReceiver, OfferReply};
pub use round::{Progress, ScrapePriority};
use round::{Round, Stage};
pub use steps::TurnAction;

/// Longest time between the turns of two holders, milliseconds. It is at most a fifth of the interval.
const STAGGER_MS_MAX: i64 = 500;
/// For how long scrapes may wait for their copies or for the storage, milliseconds.
const BACKLOG_MS: i64 = 5_000;
/// A node has at least this long to store a scrape, milliseconds.
const TAKING_MS_MIN: i64 = 2_000;
/// Number of past intervals about which peers get an answer.
const REMEMBERED: usize = 32;
/// For so many intervals a node that a target has refused takes the last turn. So at most one request in as many is repeated.
const LAST_TURN_INTERVALS: i64 = 10;

/// The times of a target, milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrapeTiming {
    /// Between two scheduled times. Positive.
    pub interval_ms: i64,
    /// From a scheduled time until its request begins.
    pub delay_ms: i64,
    /// Of a request.
    pub timeout_ms: i64,
}

impl ScrapeTiming {
    fn stagger_ms(self) -> i64 {
        (self.interval_ms / 5).clamp(1, STAGGER_MS_MAX)
    }

    /// How long a node may take to answer an inquiry, to begin its scrape, or to connect.
    pub fn patience_ms(self) -> i64 {
        2 * self.stagger_ms()
    }

    /// How long a node may take to store a scrape that another one could get instead.
    fn taking_ms(self) -> i64 {
        (self.interval_ms / 5).clamp(TAKING_MS_MIN, BACKLOG_MS)
    }

    fn backlog_max(self) -> usize {
        REMEMBERED.min(2 + (BACKLOG_MS / self.interval_ms) as usize)
    }
}

/// Who has made the last scrape.
#[derive(Debug, PartialEq, Eq)]
enum LastScrape {
    /// There was none, or this node has handed the target over with it.
    None,
    Own,
    TakenFrom(String),
    /// A node that has not passed it here.
    Elsewhere,
    /// This node, beside an owner that lacks the calls and makes its own.
    BesideOwner,
}

/// The scrapes of one target on one node. `S` is a parsed response or failure. Call `poll` after every other method.
#[derive(Debug)]
pub struct ScrapeTurns<S> {
    timing: ScrapeTiming,
    nodes: Arc<TargetNodes>,
    /// The first scheduled time without a round. `None` on a node that only takes the scrapes of others.
    next_due: Option<i64>,
    /// The scheduled times at which this node may ask the target.
    times: RangeInclusive<i64>,
    /// By scheduled time.
    rounds: BTreeMap<i64, Round<S>>,
    /// What peers are told of the rounds that have ended. `Progress::None` if the scrape is not final.
    past: BTreeMap<i64, Progress>,
    last: LastScrape,
    /// Until this scheduled time the other holders go first.
    last_turn_until: i64,
    /// The scheduled time of the last `TurnAction::Store`.
    stored_due: i64,
    /// Its slot, until a `TurnAction::Skip` or `SkipAndEnd` has settled who ends its series.
    open_slot: Option<ReplicaSlot>,
    /// Whether the last scrape is one of this node that no other has taken.
    has_only_copy: bool,
    /// When the running `TurnAction::Store` began.
    storing_since_ms: Option<i64>,
    is_stopped: bool,
    is_paused: bool,
}

impl<S: Clone> ScrapeTurns<S> {
    /// Takes the scrapes of other nodes, and makes none until `schedule` is called.
    pub fn new(timing: ScrapeTiming) -> Self {
        Self {
            timing,
            nodes: Arc::default(),
            next_due: None,
            times: i64::MIN..=i64::MAX,
            rounds: BTreeMap::new(),
            past: BTreeMap::new(),
            last: LastScrape::None,
            last_turn_until: i64::MIN,
            stored_due: i64::MIN,
            open_slot: None,
            has_only_copy: false,
            storing_since_ms: None,
            is_stopped: false,
            is_paused: false,
        }
    }

    /// Makes this node a holder, or tells it of a change. `next_due` is the first scheduled time in the future.
    pub fn schedule(&mut self, nodes: TargetNodes, timing: ScrapeTiming, next_due: i64) {
        if self.next_due.is_none() && !matches!(self.last, LastScrape::TakenFrom(_)) {
            // It is not known who has led since.
            self.last = LastScrape::None;
        }
        if self.next_due.is_none() || timing.interval_ms != self.timing.interval_ms {
            self.drop_unbegun();
            self.next_due = Some(next_due);
        }
        self.timing = timing;
        self.nodes = Arc::new(nodes);
    }

    /// Begins only scrapes of these scheduled times, because another version of the target has the others.
    pub fn limit_times(&mut self, times: RangeInclusive<i64>) {
        self.times = times;
    }

    /// Begins no scrape while the clock may be wrong. Those of other nodes are still taken.
    pub fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        if is_paused {
            self.rounds
                .retain(|_, round| round.is_fetching() || !round.needs_target() || round.at_ms.is_none());
        }
    }

    /// Begins no further scrape. Those that have begun are finished, and those of other nodes are still taken.
    pub fn unschedule(&mut self) {
        self.next_due = None;
        self.drop_unbegun();
    }

    /// Begins no further scrape and takes none. Those that have begun are finished.
    pub fn stop(&mut self) {
        self.unschedule();
        self.is_stopped = true;
    }

    fn drop_unbegun(&mut self) {
        self.rounds.retain(|_, round| round.is_fetching() || !round.needs_target());
    }

    /// Gives up the scrapes that have begun and are not decided.
    pub fn abandon(&mut self) {
        self.rounds.retain(|_, round| round.is_decided() || round.at_ms.is_none());
    }

    /// The same, but for those that another node may be storing.
    pub fn abandon_requests(&mut self) {
        self.rounds.retain(|_, round| {
            round.is_decided() || round.at_ms.is_none() || matches!(round.stage, Stage::Offering { .. })
        });
    }

    /// The times of the target.
    pub fn timing(&self) -> ScrapeTiming {
        self.timing
    }

    /// Whether `stop` was called.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Whether it has stopped, and all scrapes are stored.
    pub fn is_finished(&self) -> bool {
        self.is_stopped && self.rounds.is_empty() && !self.is_storing()
    }

    /// The position of this node among the holders; `None` if it makes no scrapes.
    pub fn position(&self) -> Option<u8> {
        self.next_due.map(|_| self.nodes.position())
    }

    /// The first holder other than this node.
    pub fn other_holder(&self) -> Option<&str> {
        self.nodes.other_holders().next().map(String::as_str)
    }

    /// Whether the target goes on without this node: the last interval has got its scrape from others, or this node makes none anyway.
    /// The node that has made that scrape leads, and so cannot leave.
    pub fn is_relieved(&self) -> bool {
        let makes_none = self.is_paused || *self.times.start() == i64::MAX;
        makes_none || matches!(self.last, LastScrape::Elsewhere | LastScrape::BesideOwner)
    }

    /// Whether the result of a `TurnAction::Fetch` is still wanted.
    pub fn is_fetching(&self, due: i64) -> bool {
        self.rounds.get(&due).is_some_and(Round::is_fetching)
    }

    /// Notes the nodes that have not answered an inquiry, or with `Progress::Stuck`. The scrape goes to others, if there are any.
    pub fn note_unreached(&mut self, due: i64, nodes: Vec<String>) {
        if let Some(round) = self.rounds.get_mut(&due) {
            round.unreached = nodes;
        }
    }

    /// Takes the result of `TurnAction::Inquire`.
    pub fn inquired(&mut self, now_ms: i64, due: i64, progress: Progress) {
        let Some(round) = self.rounds.get_mut(&due) else { return };
        if !matches!(round.stage, Stage::Inquiring) {
            return;
        }
        match progress {
            Progress::None | Progress::Stuck => round.enter(Stage::Chosen, now_ms),
            Progress::Pending => {
                let stagger_ms = self.timing.stagger_ms();
                round.enter(Stage::Waiting, now_ms + ((now_ms - due) / 4).clamp(stagger_ms, 4 * stagger_ms));
            }
            Progress::DoneAnew | Progress::Done => self.leave_to_others(due, progress == Progress::Done),
        }
    }

    /// Takes the result of `TurnAction::Fetch`. `is_reached`: the target has got the request.
    pub fn fetched(&mut self, now_ms: i64, due: i64, scrape: S, is_reached: bool) {
        if let Some(round) = self.rounds.get_mut(&due).filter(|round| round.is_fetching()) {
            round.scrape = Some(scrape);
            round.enter(if is_reached { Stage::Chosen } else { Stage::Waiting }, now_ms);
        }
    }

    /// `fetched` for a request that the target has got, and that may have failed because of this node, as with an outdated password.
    /// Returns the scheduled time until which the others go first.
    pub fn refused(&mut self, now_ms: i64, due: i64, scrape: S) -> i64 {
        let is_known = due <= self.last_turn_until;
        self.fetched(now_ms, due, scrape, is_known);
        if !is_known {
            self.last_turn_until = due + LAST_TURN_INTERVALS * self.timing.interval_ms;
        }
        self.last_turn_until
    }

    /// Takes the result of `TurnAction::Offer`.
    pub fn offered(&mut self, now_ms: i64, due: i64, reply: OfferReply) {
        let Some(round) = self.rounds.get_mut(&due) else { return };
        let Stage::Offering { offer, awaits_reply } = &mut round.stage else { return };
        *awaits_reply = false;
        let stagger_ms = self.timing.stagger_ms();
        match offer.replied(reply) {
            OfferCourse::Next => round.at_ms = Some(now_ms),
            OfferCourse::Repeat => round.at_ms = Some(now_ms + 1 + stagger_ms / 4),
            OfferCourse::Withdraw => round.enter(Stage::Waiting, now_ms + stagger_ms),
            OfferCourse::Discard => self.leave_to_others(due, false),
        }
    }

    /// Notes a scrape outside the schedule. No other node has it, so this one makes the next and ends its series.
    pub fn lead(&mut self) {
        self.last = LastScrape::Own;
    }

    /// Ends a `TurnAction::Store`.
    pub fn stored(&mut self) {
        self.storing_since_ms = None;
    }

    fn is_storing(&self) -> bool {
        self.storing_since_ms.is_some()
    }

    fn leave_to_others(&mut self, due: i64, is_continued: bool) {
        self.rounds.insert(due, Round { is_continued, ..Round::of_peer(ReplicaSlot(0), None) });
        self.last = LastScrape::Elsewhere;
    }

    fn is_past(&self, due: i64) -> bool {
        self.past.last_key_value().is_some_and(|(last, _)| due <= *last)
    }

    fn has_scrape(&self, due: i64) -> bool {
        self.stored_due >= due || self.rounds.get(&due).is_some_and(|round| round.scrape.is_some())
    }

    /// Whether this node has the only scrape of an interval that can be in slot 0. Against any other, the wrong series would end.
    fn has_first_slot(&self, due: i64) -> bool {
        let slot = match self.rounds.get(&due) {
            Some(Round { stage: Stage::Decided { slot, .. }, scrape: Some(_), .. }) => Some(*slot),
            _ => self.open_slot.filter(|_| self.stored_due == due),
        };
        slot == Some(ReplicaSlot(0))
    }

    /// What peers are told of a round: `Progress::None` until its scrape is final.
    fn outcome(&self, due: i64, round: &Round<S>) -> Progress {
        let is_compared = round.scrape.is_some() && self.has_first_slot(due - self.timing.interval_ms);
        match round.stage {
            Stage::Decided { is_final: true, .. } if round.is_continued || is_compared => Progress::Done,
            Stage::Decided { is_final: true, .. } => Progress::DoneAnew,
            _ => Progress::None,
        }
    }

    /// The place of this node in the order of the turns.
    fn place(&self, due: i64) -> u8 {
        self.nodes.position() + if due <= self.last_turn_until { self.nodes.holders.len() as u8 } else { 0 }
    }

    fn leads(&self, due: i64) -> bool {
        let has_others = self.nodes.other_holders().next().is_some();
        matches!(self.last, LastScrape::Own | LastScrape::BesideOwner)
            && (due > self.last_turn_until || !has_others)
    }

    /// When the next step of a round is due, or when the last one was taken.
    fn time_of(&self, due: i64, round: &Round<S>) -> i64 {
        let turns_before = match self.last {
            _ if self.leads(due) => 0,
            // Otherwise two nodes that do not reach each other would go on to scrape at the same moment.
            LastScrape::Elsewhere => self.place(due).max(1),
            _ => self.place(due),
        };
        let wait_ms = (i64::from(turns_before) * self.timing.stagger_ms()).min(self.timing.interval_ms / 2);
        round.at_ms.unwrap_or(due + self.timing.delay_ms + wait_ms)
    }

    /// The turn of this node in a round that is waiting or inquiring.
    fn turn(&self, due: i64, round: &Round<S>) -> ScrapePriority {
        match &round.scrape {
            Some(_) => ScrapePriority::Yielded(self.nodes.position()),
            None if self.leads(due) => ScrapePriority::Leading,
            None if self.has_scrape(due - self.timing.interval_ms) => ScrapePriority::Holder(self.place(due)),
            None => ScrapePriority::Newcomer(self.place(due)),
        }
    }
}
