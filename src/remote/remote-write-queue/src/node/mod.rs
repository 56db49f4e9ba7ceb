//! What every node does for the queues: it logs the samples that its head accepts, and answers their senders.
//!
//! `recent` has the batches and what each queue lacks of them. `state_file` makes that outlive the process. Nothing is
//! logged while the node knows no queue.

mod recent;
mod state_file;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_model::metadata::MetricMetadata;
use koios_model::{Clock, Exemplar, Labels, ReplicaSlot};
use koios_telemetry::{Counter, Gauge, MetricWriter};
use koios_tsdb::{AppendResult, HeadValue, SampleEntry, SeriesRef};
use parking_lot::Mutex;

use crate::messages::{LogContent, LogReply, LogRequest};
use crate::records::{self, SHARD_BITS};
use crate::{Process, Progress, QueueIdentity, TargetMetadata, TimeRange};
use recent::RecentBatches;
use state_file::StateFile;

/// What a log needs to know of the head of its node.
pub trait Head {
    /// Slot and labels of a series, while the shard has it.
    fn series(&self, shard: u16, id: SeriesRef) -> Option<(ReplicaSlot, Labels)>;
    /// The exemplars of these times, each with the labels of its series.
    fn exemplars(&self, times: TimeRange) -> Vec<(Labels, Exemplar)>;
    /// The metadata of pushed families, and if wanted of scraped ones, by their stored names.
    fn metadata(&self, with_scraped: bool) -> Vec<(String, MetricMetadata)>;
    /// The families of each target.
    fn target_metadata(&self) -> TargetMetadata;
    /// The end of the newest block that the retention has deleted in this process, milliseconds.
    fn expired_until_ms(&self) -> Option<i64>;
}

/// The samples that have arrived on this node lately, and the progress of all queues.
pub struct ArrivalLog {
    me: Process,
    clock: Arc<dyn Clock>,
    /// Whether the node knows a queue.
    is_on: AtomicBool,
    /// Whether the head has accepted a sample.
    has_samples: AtomicBool,
    recent: Mutex<RecentBatches>,
    /// Locked before `recent`.
    file: Mutex<StateFile>,
    samples_in: Counter,
    histograms_in: Counter,
    exemplars_in: Counter,
    newest_seconds: Gauge,
}

impl ArrivalLog {
    /// An empty log, with the queues in the file of the node's last process.
    pub fn open(me: Process, path: PathBuf, clock: Arc<dyn Clock>) -> Self {
        let (file, stored) = StateFile::open(path);
        let recent = RecentBatches::new(me.clone(), stored, clock.clone());
        Self {
            me,
            clock,
            is_on: recent.has_queues().into(),
            has_samples: false.into(),
            recent: Mutex::new(recent),
            file: Mutex::new(file),
            samples_in: Counter::default(),
            histograms_in: Counter::default(),
            exemplars_in: Counter::default(),
            newest_seconds: Gauge::default(),
        }
    }

    /// The process whose log it is.
    pub fn process(&self) -> &Process {
        &self.me
    }

    /// Whether samples and exemplars are logged.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Logs what a shard has accepted. Call it when the samples are readable, and before they are acknowledged. It waits
    /// for the disk if the samples are much older or newer than those before them.
    pub fn add_samples(&self, shard: u16, slot: ReplicaSlot, entries: &[SampleEntry], result: &AppendResult) {
        self.has_samples.store(true, Ordering::SeqCst);
        if !self.is_on() {
            return;
        }
        let Some((batch, times)) = records::encode_samples(shard, slot, entries, result) else { return };
        let floats = entries.iter().filter(|e| matches!(e.v.split_start().0, HeadValue::Float(_))).count();
        self.samples_in.inc_by(floats as u64);
        self.histograms_in.inc_by((entries.len() - floats) as u64);
        let mut recent = self.recent.lock();
        self.newest_seconds.set(self.newest_seconds.get().max((times.1 / 1000) as f64));
        recent.push(batch, Some(times));
        if !recent.is_expected(times) {
            drop(recent);
            self.save();
        }
    }

    /// Logs exemplars, each with the labels of its series.
    pub fn add_exemplars(&self, exemplars: &[(Labels, Exemplar)]) {
        self.exemplars_in.inc_by(exemplars.len() as u64);
        let batch = records::encode_exemplars(exemplars);
        self.recent.lock().push(batch, None);
    }

    /// Sets the queues that this node would send, and returns their ids. A new one begins with the next sample.
    pub fn set_queues(&self, entries: &[QueueIdentity]) -> Vec<u64> {
        let mut recent = self.recent.lock();
        let ids = recent.set_queues(entries);
        self.is_on.store(recent.has_queues(), Ordering::SeqCst);
        ids
    }

    /// The ids that this node has for the queues of another node.
    pub fn ids_of(&self, entries: &[QueueIdentity]) -> Vec<u64> {
        self.recent.lock().ids_of(entries)
    }

    /// Drops old batches, forgets queues that no node has had for a while, and writes the file if it is outdated. Call it
    /// every second, with the queues of the peers. It waits for the disk.
    pub fn maintain(&self, queues_of_peers: &BTreeSet<u64>, head: &dyn Head) {
        let mut recent = self.recent.lock();
        recent.note_expired(head.expired_until_ms());
        recent.expire(queues_of_peers);
        self.is_on.store(recent.has_queues(), Ordering::SeqCst);
        if recent.needs_saving() {
            drop(recent);
            self.save();
        }
    }

    /// Writes the file for a process that ends, so that the next one repeats nothing.
    pub fn close(&self) {
        self.recent.lock().close();
        self.save();
    }

    fn save(&self) {
        let mut file = self.file.lock();
        let state = self.recent.lock().begin_saving();
        file.write(&state);
        self.recent.lock().end_saving(state.expected);
    }

    /// Why the file cannot be written, if the last attempt has failed.
    pub fn file_error(&self) -> Option<String> {
        self.file.lock().error.clone()
    }

    /// The newest progress of a queue that this node has seen.
    pub fn progress(&self, queue: u64) -> Option<Progress> {
        self.recent.lock().progress(queue).cloned()
    }

    /// Whether the senders of all queues are done with this log.
    pub fn is_sent(&self) -> bool {
        self.recent.lock().is_sent()
    }

    /// Answers the sender of a queue.
    pub fn answer(&self, request: LogRequest, head: &dyn Head) -> (LogReply, Vec<u8>) {
        let LogRequest { identities, by_target, progress, wanted, .. } = request;
        let mut recent = self.recent.lock();
        recent.note_expired(head.expired_until_ms());
        let Some(&queue) = recent.ids_of(&identities).first() else { return Default::default() };
        let mut reply = LogReply {
            generation: self.me.generation,
            has_queue: recent.would_send(queue),
            ..LogReply::default()
        };
        if let Some(progress) = progress {
            self.is_on.store(true, Ordering::SeqCst);
            reply.newer =
                recent.accept(queue, identities[0], progress, self.has_samples.load(Ordering::SeqCst));
        } else if matches!(wanted, LogContent::Nothing) {
            reply.newer = recent.progress(queue).cloned();
        }
        let batches = match wanted {
            LogContent::Unsent { bytes } => recent.read(queue, None, bytes, &mut reply),
            LogContent::Sent { from, bytes } => recent.read(queue, Some(from), bytes, &mut reply),
            _ => Vec::new(),
        };
        drop(recent);
        let (mut data, now_ns) = (Vec::new(), self.clock.mono_ns());
        for batch in batches {
            records::put_batch(&mut data, now_ns.saturating_sub(batch.arrived_ns) / 1_000_000, &batch.bytes);
        }
        match wanted {
            LogContent::Labels { references } => references.into_iter().for_each(|reference| {
                records::put_series(
                    &mut data,
                    head.series(reference as u16, SeriesRef(reference >> SHARD_BITS)),
                );
            }),
            LogContent::Exemplars(times) => data = records::encode_exemplars(&head.exemplars(times)),
            LogContent::Metadata => {
                head.metadata(!by_target)
                    .iter()
                    .for_each(|(family, entry)| records::put_metadata(&mut data, family, entry));
                if by_target {
                    reply.targets_at = Some(data.len());
                    head.target_metadata().encode(&mut data);
                }
            }
            LogContent::Nothing | LogContent::Unsent { .. } | LogContent::Sent { .. } => {}
        }
        (reply, data)
    }

    /// Time of the newest logged sample, seconds.
    pub(crate) fn newest_seconds(&self) -> f64 {
        self.newest_seconds.get()
    }

    /// Reports the metrics that belong to no queue, if the node knows one.
    pub fn export(&self, out: &mut MetricWriter) {
        if !self.is_on() {
            return;
        }
        for (name, what, counter) in [
            ("prometheus_remote_storage_samples_in_total", "float samples", &self.samples_in),
            ("prometheus_remote_storage_histograms_in_total", "native histograms", &self.histograms_in),
            ("prometheus_remote_storage_exemplars_in_total", "exemplars", &self.exemplars_in),
        ] {
            let help = format!(
                "Total number of {what} that have arrived on this node for remote write, copies included."
            );
            out.counter(name, &help, &[], counter.get());
        }
        out.gauge(
            "prometheus_remote_storage_highest_timestamp_in_seconds",
            "Time of the newest sample that has arrived on this node for remote write.",
            &[],
            self.newest_seconds(),
        );
    }
}
