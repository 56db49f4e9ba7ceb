//! The series of a target that get a staleness marker when they end.
//!
//! Owns the staleness rules (Prometheus documentation, "Staleness"): a series that is missing since the last stored scrape gets one
//! marker at the scheduled time, so a failed scrape ends every series. Series with exposed timestamps are exempt unless the job says
//! otherwise. It takes 8 bytes for each series.

use hashbrown::HashSet;
use koios_heads::{HeadViews, SeriesId};
use koios_model::{Labels, Matcher};
use koios_scrape::{Target, next_due};
use koios_tenant::names::stored_labels;
use koios_tsdb::{HeadView, TsdbError};

use crate::scrape::{NO_ID, Scrape};

/// The series of the last scrape that this node has stored, whichever node has made it.
pub(crate) struct LiveSeries {
    /// The time of that scrape; `i64::MIN` without one.
    pub due: i64,
    /// Whether this process has stored it.
    pub is_of_process: bool,
    /// In the order of the scrape.
    ids: Vec<SeriesId>,
}

/// The series that an earlier process has left without a marker, each with the time of its last sample. They have the labels of a
/// target and a time of its schedule. Results of rules and series of other targets have other times.
pub(crate) fn left_open(
    (shard, head): (usize, &HeadView),
    labels: &Labels,
    (key, interval_ms): (u64, i64),
) -> Result<Vec<(SeriesId, i64)>, TsdbError> {
    let matchers = Vec::from_iter(labels.iter().map(|(name, value)| Matcher::equal(name, value)));
    let is_scheduled = |t: &i64| next_due(key, interval_ms, t - 1) == *t;
    let found = head.idle_since_start(&matchers)?.into_iter();
    Ok(found
        .filter_map(|(series, t)| Some((SeriesId::new(shard, series), t.filter(is_scheduled)?)))
        .collect())
}

impl LiveSeries {
    /// Those that the head has from before the start.
    pub fn of_earlier_process(heads: &HeadViews, target: &Target) -> Self {
        let views = heads.all().unwrap_or_default();
        let views = views.iter().map(|view| &**view).enumerate().filter(|(_, view)| view.has_start_times());
        let open = views.flat_map(|head| left_open(head, &target.labels, (target.key, target.interval_ms)));
        let (ids, times): (Vec<_>, Vec<_>) = open.flatten().unzip();
        Self { due: times.into_iter().max().unwrap_or(i64::MIN), is_of_process: false, ids }
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Those that a scrape lacks, and for which it brings no marker.
    pub fn ended(&self, scrape: &Scrape, heads: &HeadViews) -> Vec<SeriesId> {
        let mut rest = &self.ids[..];
        for id in scrape.ids() {
            if rest.first() == Some(&id) {
                rest = &rest[1..];
            }
        }
        if rest.is_empty() {
            return Vec::new();
        }
        let mut unseen = HashSet::<_>::from_iter(rest.iter().copied());
        scrape.ids().for_each(|id| _ = unseen.remove(&id));
        let mut ended = Vec::from_iter(rest.iter().copied().filter(|id| unseen.remove(id)));
        let marked =
            scrape.of_peer().and_then(|peer| peer.ended.as_ref()).into_iter().flat_map(|ended| &ended.1);
        let named = scrape.named().map(|(_, labels)| labels).chain(marked).filter(|_| !ended.is_empty());
        let named = HashSet::<_>::from_iter(named.map(|labels| stored_labels(labels.clone(), None).hash64()));
        let mut has_ended = Vec::with_capacity(ended.len());
        heads.label_hashes(&ended, |hash| has_ended.push(hash.is_some_and(|hash| !named.contains(&hash))));
        let mut has_ended = has_ended.into_iter();
        ended.retain(|_| has_ended.next() == Some(true));
        ended
    }

    /// Takes a stored scrape, with the id of the series of each sample.
    pub fn replace(&mut self, scrape: &Scrape, ids: &[SeriesId]) {
        let is_tracked = |t: i64| t == scrape.due || scrape.tracks_timestamps;
        let tracked = ids.iter().zip(&scrape.samples).filter(|(id, s)| **id != NO_ID && is_tracked(s.t));
        self.ids.clear();
        self.ids.extend(tracked.map(|(id, _)| *id));
        if self.ids.capacity() > self.ids.len() + self.ids.len() / 4 {
            self.ids.shrink_to_fit();
        }
        (self.due, self.is_of_process) = (scrape.due, true);
    }

    /// Keeps those of `ids` that are not among these.
    pub fn remove_from(&self, ids: &mut Vec<SeriesId>) {
        let live = HashSet::<_>::from_iter(&self.ids);
        ids.retain(|id| !live.contains(id));
    }

    /// Ends all.
    pub fn take(&mut self) -> Vec<SeriesId> {
        std::mem::take(&mut self.ids)
    }
}
