//! Steps that read the logs of the nodes.
//!
//! If any log has lost samples, the times of these and of all unread batches become the backlog, and the cursors move to
//! the ends. The storage then gives all of them in order.

use std::time::Duration;

use hashbrown::HashSet;

use super::series_table::NO_SERIES;
use super::session::{NodeReply, Replaced};
use super::{Session, compute};
use crate::messages::LogContent;
use crate::progress::Cursor;
use crate::records::{self, Record, Sample};

/// Usual size of a sample in a batch, bytes.
const SAMPLE_BYTES: usize = 11;
/// The most series whose labels one request asks for.
const LABELS_MAX: usize = 10_000;
/// The pause after a step is `batch_send_deadline` within these limits, milliseconds.
const PAUSE_MS: (i64, i64) = (50, 5_000);
/// The longest pause while the samples of a step fill a request.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Why the batches of a node cannot be used.
enum Unusable {
    /// The node has stopped answering.
    Away,
    /// They do not decode, or the head no longer has one of their series.
    Lost,
}

impl Session {
    /// The pause after a step that has sent this many samples.
    pub(super) fn pause_after(&self, samples: usize) -> Duration {
        let queue = &self.queue.config.queue;
        let deadline_ms = queue.batch_send_deadline_ms.clamp(PAUSE_MS.0, PAUSE_MS.1);
        let pause = Duration::from_millis(deadline_ms.unsigned_abs());
        if samples as u64 >= queue.max_samples_per_send { pause.min(BUSY_PAUSE) } else { pause }
    }

    /// How many bytes one node gives for a step.
    fn page_bytes(&self) -> usize {
        (self.queue.step_samples() * SAMPLE_BYTES / self.answering().len().max(1)).max(16 << 10)
    }

    pub(super) async fn send_logs(&mut self) -> Result<Duration, Replaced> {
        let now_ms = self.queue.clock.now_ms();
        let pages = self.ask_all(LogContent::Unsent { bytes: self.page_bytes() }).await?;
        self.lost.extend(pages.iter().flat_map(|(_, reply, _)| reply.lost.iter()));
        let nodes = self.cluster.nodes();
        self.progress.cursors.retain(|name, _| nodes.iter().any(|(node, _)| node == name));
        let age_min = pages.iter().filter_map(age_of_cut).max();
        let read =
            if self.lost.is_empty() { self.read_pages(&pages, age_min.unwrap_or(0)).await } else { None };
        let Some(samples) = read else {
            self.leave_to_backlog(pages, now_ms);
            return Ok(Duration::ZERO);
        };
        drop(pages);
        let sent = self.send(samples, false).await;
        let read_ms = now_ms.saturating_sub_unsigned(age_min.unwrap_or(0));
        self.table.age(read_ms.saturating_sub(self.progress.read_ms).clamp(0, PAUSE_MS.1).unsigned_abs());
        self.progress.read_ms = read_ms;
        if age_min.is_some() {
            return Ok(Duration::ZERO);
        }
        self.delivery.end_repeats();
        self.check_incomplete().await;
        Ok(self.pause_after(sent))
    }

    fn leave_to_backlog(&mut self, pages: Vec<NodeReply>, now_ms: i64) {
        self.progress.backlog = std::mem::take(&mut self.lost);
        for (node, reply, _) in pages {
            self.progress.backlog.extend(reply.times.iter());
            self.progress.cursors.insert(node, Cursor { generation: reply.generation, batch: reply.end });
        }
        self.progress.read_ms = now_ms;
    }

    /// The samples of the batches that are at least `age_min` milliseconds old. Moves the cursors behind them. `None` if
    /// some must be read from the storage.
    async fn read_pages(&mut self, pages: &[NodeReply], age_min: u64) -> Option<Vec<Sample>> {
        let mut samples =
            Vec::with_capacity(pages.iter().map(|page| page.2.len()).sum::<usize>() / SAMPLE_BYTES);
        for page @ (node, reply, _) in pages {
            match self.read_page(page, age_min, true, &mut samples).await {
                Ok(count) => {
                    let cursor = Cursor { generation: reply.generation, batch: reply.first + count };
                    self.progress.cursors.insert(node.clone(), cursor);
                }
                Err(Unusable::Away) => {}
                Err(Unusable::Lost) => return None,
            }
        }
        Some(samples)
    }

    /// Learns what the last sender has sent from the batches before the cursors. Their copies may still come from other logs
    /// and from the storage.
    pub(super) async fn read_sent(&mut self) -> Result<(), Replaced> {
        let bytes = self.queue.step_samples() * SAMPLE_BYTES;
        for node in self.answering() {
            let mut from = 0;
            while let Ok((reply, data)) =
                self.cluster.ask(&node, &self.request(LogContent::Sent { from, bytes })).await
            {
                if reply.newer.is_some() {
                    return Err(Replaced);
                }
                let (page, mut samples) = ((node.clone(), reply, data), Vec::new());
                let Ok(count @ 1..) = self.read_page(&page, 0, false, &mut samples).await else { break };
                compute(samples.len(), || self.table.remember(samples, &self.progress));
                from = page.1.first + count;
            }
        }
        Ok(())
    }

    /// Appends the samples of the batches that are at least `age_min` milliseconds old, or none of them. Returns the number
    /// of these batches.
    async fn read_page(
        &mut self,
        (node, reply, data): &NodeReply,
        age_min: u64,
        with_exemplars: bool,
        samples: &mut Vec<Sample>,
    ) -> Result<u64, Unusable> {
        let (before, mut unknown, mut exemplars) = (samples.len(), Vec::new(), Vec::new());
        let references = self.table.references(node, reply.generation);
        let mut visit = |record| match record {
            Record::Sample(reference, mut sample) => {
                let (series, slot) = references.get(reference).unwrap_or_else(|| {
                    unknown.push((samples.len(), reference));
                    (NO_SERIES, sample.slot)
                });
                (sample.series, sample.slot) = (series, slot.max(sample.slot));
                samples.push(sample);
            }
            Record::Exemplar(series, exemplar) => exemplars.push((series, exemplar)),
        };
        let mut batches = records::batches(data).take_while(|(age_ms, _)| *age_ms >= age_min);
        let count = compute(data.len() / SAMPLE_BYTES, || {
            batches
                .try_fold(0, |count, (_, batch)| records::decode_batch(batch, &mut visit).map(|()| count + 1))
        });
        let learned = self.learn_series(node, reply.generation, &unknown).await;
        let count = learned.and(count.ok_or(Unusable::Lost)).inspect_err(|_| samples.truncate(before))?;
        let references = self.table.references(node, reply.generation);
        for (at, reference) in unknown {
            let (series, slot) = references.get(reference).expect("BUG: all references were learned");
            (samples[at].series, samples[at].slot) = (series, slot.max(samples[at].slot));
        }
        for (series, exemplar) in exemplars.into_iter().filter(|_| with_exemplars) {
            self.table.add_exemplar(&series, exemplar);
        }
        Ok(count)
    }

    /// Asks a node for the labels of the references in `unknown`, and adds them all to the table.
    async fn learn_series(
        &mut self,
        node: &str,
        generation: u64,
        unknown: &[(usize, u64)],
    ) -> Result<(), Unusable> {
        let mut seen = HashSet::new();
        let references = Vec::from_iter(unknown.iter().map(|(_, r)| *r).filter(|r| seen.insert(*r)));
        for references in references.chunks(LABELS_MAX) {
            let wanted = LogContent::Labels { references: references.to_vec() };
            let asked = self.cluster.ask(node, &self.queue.request(None, wanted)).await;
            let (_, data) =
                asked.ok().filter(|(reply, _)| reply.generation == generation).ok_or(Unusable::Away)?;
            let mut input = &data[..];
            let learn = |reference: &u64| {
                let (slot, labels) =
                    records::get_series(&mut input).filter(|(_, labels)| !labels.is_empty())?;
                let series = self.table.number(&labels);
                self.table.references(node, generation).insert(*reference, series, slot);
                Some(())
            };
            compute(references.len(), || references.iter().try_for_each(learn)).ok_or(Unusable::Lost)?;
        }
        Ok(())
    }
}

/// The age of the last batch of a page that does not reach the end of its log, milliseconds. The other logs are read no
/// further, so that the copies of a sample are in the same step or the next.
fn age_of_cut((_, reply, data): &NodeReply) -> Option<u64> {
    let (count, (age_ms, _)) = (1..).zip(records::batches(data)).last()?;
    (reply.first + count < reply.end).then_some(age_ms)
}
