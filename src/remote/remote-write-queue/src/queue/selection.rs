//! Decides which samples of a step are sent: one for each series and time, and none that was sent before.
//!
//! Among copies in one step, the rule of queries chooses. Otherwise the first one counts.

use hashbrown::HashMap;
use koios_chunk::replicas::wins;
use koios_model::{Exemplar, Labels, is_stale};

use super::Queue;
use super::sent_times::Arrival;
use super::series_table::{NO_SERIES, Series, SeriesTable};
use crate::drops::{OMISSIONS, Omission};
use crate::records::Sample;
use crate::status::Kind;
use crate::{Progress, TimeRanges};

/// The most exemplars of one series that wait for a sample.
const EXEMPLARS_MAX: usize = 256;

/// What one step sends. Samples are sorted by series and time.
#[derive(Default)]
pub(crate) struct Selection {
    pub in_order: Vec<Sample>,
    /// Samples that are older than one that was sent. Many receivers refuse them, so they get requests of their own.
    pub late: Vec<Sample>,
    /// By series.
    pub exemplars: HashMap<u32, Vec<Exemplar>>,
    /// Number of samples that are copies of others.
    copies: u64,
    /// For each `Omission`, the number of samples and one of their series.
    omitted: [(u64, u32); OMISSIONS.len()],
}

impl Series {
    /// Why a sample is not sent, if it is not.
    fn drop_reason(&mut self, sample: &Sample, queue: &Queue) -> Option<Omission> {
        if self.labels.is_empty() {
            return Some(Omission::Relabelled);
        }
        let reason = match &sample.histogram {
            _ if queue.is_v2() => None,
            // The marker that ends a series of histograms.
            _ if self.is_unsupported && is_stale(sample.v) => Some(Omission::NotWanted),
            Some(_) if !queue.config.send_native_histograms => Some(Omission::NotWanted),
            Some(histogram) if histogram.has_custom_buckets => Some(Omission::CustomBuckets),
            _ => None,
        };
        self.is_unsupported = reason.is_some();
        reason
    }
}

impl SeriesTable {
    /// Keeps an exemplar until the next sample of its series is sent. Version 2.0 allows no exemplar without a sample.
    pub(super) fn add_exemplar(&mut self, stored: &Labels, exemplar: Exemplar) {
        if !self.queue.config.send_exemplars {
            return;
        }
        let number = self.number(stored);
        let Some(series) = self.series.get_mut(number as usize) else { return };
        if series.newest_exemplar_ms >= Some(exemplar.t) {
            return;
        }
        let status = &self.queue.status;
        if series.labels.is_empty() {
            series.newest_exemplar_ms = Some(exemplar.t);
            return status.count_dropped(Kind::Exemplar, Omission::Relabelled, 1);
        }
        let waiting = self.exemplars.entry(number).or_default();
        if !waiting.contains(&exemplar) {
            waiting.insert(waiting.partition_point(|other| other.t <= exemplar.t), exemplar);
        }
        if waiting.len() > EXEMPLARS_MAX {
            waiting.remove(0);
            status.count_dropped(Kind::Exemplar, Omission::TooOld, 1);
        }
    }

    /// Remembers the samples of batches before the cursors, as far as `progress` says that they were sent.
    pub(super) fn remember(&mut self, mut samples: Vec<Sample>, progress: &Progress) {
        let stored = TimeRanges::from_iter(progress.stored_ranges());
        samples.sort_by_key(|sample| (sample.series, sample.t));
        for sample in samples {
            let Some(series) = self.series.get_mut(sample.series as usize) else { break };
            if !stored.contains((sample.t, sample.t)) {
                series.sent.insert(sample.t);
            }
        }
    }

    /// Selects among these samples, and counts the result as sent.
    pub(super) fn select(&mut self, mut samples: Vec<Sample>) -> Selection {
        samples.retain(|sample| sample.series != NO_SERIES);
        let offered = samples.len();
        samples.sort_by_key(|sample| (sample.series, sample.t));
        samples.dedup_by(|other, kept| {
            let is_copy = (other.series, other.t) == (kept.series, kept.t);
            if is_copy
                && wins((other.slot, other.v), (kept.slot, kept.v), self.series[kept.series as usize].is_up)
            {
                std::mem::swap(other, kept);
            }
            is_copy
        });
        let mut selection = Selection { copies: (offered - samples.len()) as u64, ..Selection::default() };
        for of_series in samples.chunk_by_mut(|a, b| a.series == b.series) {
            self.select_of_series(of_series, &mut selection);
        }
        samples.retain(|sample| sample.series != NO_SERIES);
        // The others are counted when the receiver has answered.
        let decided = offered - samples.len() - selection.late.len();
        let account = &self.queue.status.account;
        account.count(decided as u64, 0, selection.copies);
        for (reason, (count, series)) in OMISSIONS.into_iter().zip(selection.omitted) {
            account.count_dropped(reason, count, None, || self.series[series as usize].name.to_string());
        }
        Selection { in_order: samples, ..selection }
    }

    /// Samples that are not sent in order get `NO_SERIES`.
    fn select_of_series(&mut self, samples: &mut [Sample], selection: &mut Selection) {
        let number = samples[0].series;
        let series = &mut self.series[number as usize];
        series.is_used = true;
        let (before, mut last_sent) = (series.sent.begin_step(), None);
        for (at, sample) in samples.iter_mut().enumerate() {
            if let arrival @ (Arrival::InOrder | Arrival::Late) = series.sent.insert(sample.t) {
                match series.drop_reason(sample, &self.queue) {
                    Some(reason) => {
                        self.queue.status.count_dropped(Kind::of(sample), reason, 1);
                        selection.omitted[reason as usize] =
                            (selection.omitted[reason as usize].0 + 1, number);
                    }
                    None if arrival == Arrival::Late => selection.late.push(sample.clone()),
                    None => {
                        last_sent = Some(at);
                        continue;
                    }
                }
            } else {
                selection.copies += 1;
            }
            sample.series = NO_SERIES;
        }
        series.sent.end_step(before);
        if let Some(at) = last_sent.filter(|_| !self.exemplars.is_empty())
            && let Some(exemplars) = self.exemplars.remove(&number)
        {
            samples[at].has_exemplars = true;
            series.newest_exemplar_ms = exemplars.last().map(|exemplar| exemplar.t);
            selection.exemplars.insert(number, exemplars);
        }
    }
}
