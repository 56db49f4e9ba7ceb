//! The answers of a node to the inquiries and offers of its peers.

use koios_model::ReplicaSlot;

use super::round::{Progress, Round, ScrapePriority, Stage};
use super::{BACKLOG_MS, LastScrape, OfferReply, REMEMBERED, ScrapeTurns};

/// A scrape is taken at most this long, or one interval, before its time by the clock of this node. Milliseconds.
const EARLY_MS: i64 = 1_000;
/// The same if the target has two nodes. Neither can tell which clock is right, and scrapes by both clocks would make counters fall.
/// So the one that is ahead makes all scrapes.
const EARLY_OF_TWO_MS: i64 = 300_000;
/// A peer waits at least this long for a scrape that is being sent to it, or two fifths of the interval. Milliseconds.
const SENDING_MS: i64 = 2_000;

impl<S: Clone> ScrapeTurns<S> {
    /// Whether this node makes a scrape before a peer with this turn and name. `is_connected` is about its running request.
    pub fn answer_inquiry(
        &mut self,
        now_ms: i64,
        due: i64,
        peer: (ScrapePriority, &str),
        is_connected: bool,
    ) -> Progress {
        self.open_rounds(now_ms);
        if self.progress(due) != Progress::None {
            return self.progress(due);
        }
        if self.is_stuck(now_ms, due, peer.1) {
            return Progress::Stuck;
        }
        // Of two holders, the one whose clock is ahead scrapes. A former holder waits, or it could never leave.
        let is_behind =
            now_ms < due - self.timing.patience_ms() && self.nodes.holders.iter().any(|name| name == peer.1);
        if is_behind || self.claim(now_ms, due, is_connected).is_none_or(|own| (own, &*self.nodes.me) > peer)
        {
            return Progress::None;
        }
        // The peer has tried, so there is no need to wait for it.
        if let (ScrapePriority::Yielded(_), Some(round)) = (peer.0, self.rounds.get_mut(&due))
            && matches!(round.stage, Stage::Waiting)
        {
            round.at_ms = Some(now_ms.min(round.at_ms.unwrap_or(now_ms)));
        }
        Progress::Pending
    }

    /// Takes the scrape of a peer, unless this node has one of that interval.
    pub fn answer_offer(
        &mut self,
        now_ms: i64,
        due: i64,
        from: &str,
        slot: ReplicaSlot,
        scrape: S,
    ) -> OfferReply {
        self.open_rounds(now_ms);
        let early_ms = if self.nodes.voters.len() == 2 { EARLY_OF_TWO_MS } else { EARLY_MS };
        let is_early = due > now_ms + self.timing.interval_ms.max(early_ms);
        match self.rounds.get(&due).map(|round| &round.stage) {
            _ if self.progress(due) != Progress::None => OfferReply::Superseded,
            Some(Stage::Offering { .. }) if self.claim(now_ms, due, true).is_some() => OfferReply::Offering,
            Some(Stage::Offering { .. } | Stage::Decided { .. }) => OfferReply::Declined,
            _ if self.is_past(due) || is_early || self.rounds.len() > 2 * REMEMBERED => OfferReply::Declined,
            None if self.is_stopped => OfferReply::NoTarget,
            _ if self.begins_after(due) => OfferReply::NoTarget,
            _ => {
                self.rounds.insert(due, Round::of_peer(slot, Some(scrape)));
                self.last = LastScrape::TakenFrom(from.to_owned());
                self.has_only_copy = false;
                OfferReply::Taken
            }
        }
    }

    /// Whether a scrape is of the version before that of this node, which would make other series of it. Without a known beginning none is.
    fn begins_after(&self, due: i64) -> bool {
        due < *self.times.start() && *self.times.start() < i64::MAX
    }

    /// Whether the scrape does not get through to a peer, although small calls do. That peer must scrape while it still can.
    fn is_stuck(&self, now_ms: i64, due: i64, peer: &str) -> bool {
        let Some(round) = self.rounds.get(&due) else { return false };
        let Stage::Offering { offer, awaits_reply: true } = &round.stage else { return false };
        let allowed_ms = SENDING_MS.max(self.timing.interval_ms / 5 * 2);
        let is_receiver = offer.receiver().is_some_and(|node| node == peer);
        offer.has_not_reached(peer) || (is_receiver && now_ms - self.time_of(due, round) >= allowed_ms)
    }

    /// Whether the storage has had an earlier scrape for long, so that the next one would have to wait.
    pub fn is_storage_behind(&self, now_ms: i64) -> bool {
        self.storing_since_ms.is_some_and(|since_ms| now_ms - since_ms >= SENDING_MS)
    }

    fn progress(&self, due: i64) -> Progress {
        let present = self.rounds.get(&due).map(|round| self.outcome(due, round));
        present.or(self.past.get(&due).copied()).unwrap_or(Progress::None)
    }

    /// The turn of this node. It has none while it is overdue, so that no peer waits for a scraper that hangs.
    fn claim(&self, now_ms: i64, due: i64, is_connected: bool) -> Option<ScrapePriority> {
        let round = self.rounds.get(&due)?;
        let patience_ms = self.timing.patience_ms();
        let elapsed_ms = now_ms - self.time_of(due, round);
        let (turn, allowed_ms) = match round.stage {
            Stage::Decided { .. } => return None,
            Stage::Waiting if is_connected && self.rounds.values().any(Round::is_fetching) => {
                (self.turn(due, round), self.timing.timeout_ms)
            }
            Stage::Waiting => (self.turn(due, round), 0),
            Stage::Inquiring => (self.turn(due, round), patience_ms),
            Stage::Fetching if !is_connected && elapsed_ms >= patience_ms => {
                (ScrapePriority::Connecting, self.timing.timeout_ms)
            }
            Stage::Chosen | Stage::Fetching => (ScrapePriority::Working, self.timing.timeout_ms),
            Stage::Offering { .. } => (ScrapePriority::Working, self.timing.timeout_ms.max(BACKLOG_MS)),
        };
        (elapsed_ms < allowed_ms + patience_ms).then_some(turn)
    }
}
