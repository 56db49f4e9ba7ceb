//! The sets of Alertmanagers of a node, and the way of an alert into their queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_config::{AlertmanagerConfig, RelabelRule};
use koios_http_client::loopback_relay::LoopbackRelay;
use koios_model::{Clock, Labels};
use koios_runtime::{TaskHandle, Tasks};
use koios_scrape::TargetGroup;
use koios_telemetry::MetricWriter;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::alert::Alert;
use crate::delivery::{self, SetDelivery, Undeliverable};
use crate::metrics::DeliveryMetrics;
use crate::queue::{AlertQueue, QueuedAlert};
use crate::sender::{AlertClient, AlertSender};
use crate::silence::Recipients;
use crate::urls::AlertmanagerUrls;

/// Settings that hold until the node stops.
#[derive(Clone, Copy, Debug)]
pub struct QueueOptions {
    /// Maximum number of alerts that wait for one Alertmanager.
    pub capacity: usize,
    /// Maximum number of alerts in one request.
    pub batch_size: usize,
    /// Whether `Notifier::stop` sends the waiting alerts.
    pub drain: bool,
}

/// Settings that a reload can change. They are applied to an alert in this order.
#[derive(Clone, Debug, Default)]
pub struct NotifierConfig {
    /// Added where an alert has no label of that name.
    pub external_labels: Labels,
    /// Names of labels to remove.
    pub dropped_labels: Vec<String>,
    /// Relabel rules for all alerts.
    pub relabel: Vec<RelabelRule>,
    /// Each has a name of its own in `targets.job_name`.
    pub sets: Vec<Arc<AlertmanagerConfig>>,
    /// So many of the first sets came from another node.
    pub followed_sets: usize,
}

impl NotifierConfig {
    /// The labels that an alert has before the rules of each set; `None` if it is dropped.
    fn apply_to(&self, labels: &Labels) -> Option<Labels> {
        let labels = Labels::from_pairs(self.external_labels.iter().chain(labels));
        koios_config::relabel::process(&labels.without(&self.dropped_labels), &self.relabel)
    }
}

/// How long service discovery may take to find the first Alertmanager of a set, nanoseconds.
const DISCOVERY_TIMEOUT_NS: u64 = 5_000_000_000;

struct AlertmanagerSet {
    /// When it was configured, monotonic nanoseconds.
    since_ns: u64,
    config: Arc<AlertmanagerConfig>,
    is_followed: bool,
    client: Arc<AlertClient>,
    urls: AlertmanagerUrls,
    /// By URL. The guard closes the sender.
    senders: BTreeMap<String, (Arc<AlertSender>, DropGuard)>,
    /// Alerts from the time in which no Alertmanager is discovered, as after a start.
    backlog: AlertQueue,
}

#[derive(Default)]
struct NotifierState {
    config: Arc<NotifierConfig>,
    sets: Vec<AlertmanagerSet>,
    /// By URL, which several sets may have.
    metrics: BTreeMap<String, Arc<DeliveryMetrics>>,
    /// Also those of closed senders that still have alerts.
    running: Vec<SenderTask>,
}

/// The supervised loop of a sender. Dropping it ends the loop.
struct SenderTask {
    handle: TaskHandle,
    finished: CancellationToken,
}

impl Drop for SenderTask {
    fn drop(&mut self) {
        self.handle.stop();
    }
}

/// Queues alerts for each Alertmanager and sends them.
pub struct Notifier {
    /// Reaches servers at loopback addresses of another machine.
    pub relay: Arc<LoopbackRelay>,
    options: QueueOptions,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    state: Mutex<NotifierState>,
}

impl Notifier {
    /// A notifier that knows no Alertmanager before `set_targets`. Its senders run under `tasks`.
    pub fn new(
        options: QueueOptions,
        config: NotifierConfig,
        clock: Arc<dyn Clock>,
        tasks: Tasks,
    ) -> Arc<Self> {
        let notifier =
            Arc::new(Self { relay: Arc::default(), options, clock, tasks, state: Mutex::default() });
        notifier.apply(config);
        notifier
    }

    /// Replaces the configuration. An unchanged set keeps its queues; the others send what they have and end.
    pub fn apply(&self, config: NotifierConfig) {
        let mut state = self.state.lock();
        let mut old = std::mem::take(&mut state.sets);
        for (config, is_followed) in config.sets.iter().zip((0..).map(|at| at < config.followed_sets)) {
            let is_same = |set: &AlertmanagerSet| set.config == *config && set.is_followed == is_followed;
            let unchanged = old.iter().position(is_same).map(|i| old.swap_remove(i));
            state.sets.push(unchanged.unwrap_or_else(|| AlertmanagerSet {
                since_ns: self.clock.mono_ns(),
                config: config.clone(),
                is_followed,
                client: Arc::new(AlertClient::new(
                    config,
                    &self.clock,
                    is_followed.then(|| self.relay.clone()),
                )),
                urls: AlertmanagerUrls::default(),
                senders: BTreeMap::new(),
                backlog: AlertQueue::new(self.options.capacity),
            }));
        }
        state.config = Arc::new(config);
    }

    /// The sets whose Alertmanagers the caller must discover. An unchanged set stays the same `Arc`.
    pub fn sets(&self) -> Vec<Arc<AlertmanagerConfig>> {
        self.state.lock().sets.iter().map(|set| set.config.clone()).collect()
    }

    /// The external labels that alerts get.
    pub fn external_labels(&self) -> Labels {
        self.state.lock().config.external_labels.clone()
    }

    /// Replaces the discovered targets of one of `sets`.
    pub fn set_targets<'a>(
        &self,
        config: &Arc<AlertmanagerConfig>,
        groups: impl Iterator<Item = &'a TargetGroup>,
    ) {
        let urls = AlertmanagerUrls::of(config, groups);
        let NotifierState { sets, metrics, running, .. } = &mut *self.state.lock();
        let Some(set) = sets.iter_mut().find(|set| Arc::ptr_eq(&set.config, config)) else { return };
        set.senders.retain(|url, _| urls.active.contains(url));
        for url in urls.active.difference(&set.urls.active) {
            self.relay.allow(url, &set.client.http);
            let sender = Arc::new(AlertSender {
                url: url.clone(),
                queue: Mutex::new(AlertQueue::new(self.options.capacity)),
                metrics: metrics.entry(url.clone()).or_insert_with(|| DeliveryMetrics::new().into()).clone(),
                last_request: Mutex::default(),
                wants_probe: Default::default(),
                pushed: Default::default(),
                closed: Default::default(),
            });
            running.push(self.start_sender(sender.clone(), set.client.clone()));
            set.senders.insert(url.clone(), (sender.clone(), sender.closed.clone().drop_guard()));
        }
        set.urls = urls;
        set.backlog.put_back(Vec::new(), self.clock.now_ms());
        let (backlog, _) = set.backlog.take_batch(usize::MAX, self.clock.now_ms());
        set.push(&backlog);
        metrics.retain(|_, of_url| Arc::strong_count(of_url) > 1);
        running.retain(|task| !task.finished.is_cancelled());
    }

    fn start_sender(&self, sender: Arc<AlertSender>, client: Arc<AlertClient>) -> SenderTask {
        let batch_size = self.options.batch_size;
        let finished = CancellationToken::new();
        let state = (sender, client, self.clock.clone(), finished.clone());
        let handle = self.tasks.supervise("alert-sender", state, move |state| async move {
            let (sender, client, clock, finished) = state;
            sender.run(client, batch_size, clock).await;
            finished.cancel();
        });
        SenderTask { handle, finished }
    }

    /// Queues alerts for every Alertmanager.
    pub fn send(&self, alerts: Vec<Alert>) {
        let (config, queued_ms) = (self.state.lock().config.clone(), self.clock.now_ms());
        let relabel = |alert: Alert| Some(Alert { labels: config.apply_to(&alert.labels)?, ..alert });
        let alerts: Vec<Alert> = alerts.into_iter().filter_map(relabel).collect();
        for set in &mut self.state.lock().sets {
            let encode = |alert: &Alert| {
                let labels =
                    koios_config::relabel::process(&alert.labels, &set.config.alert_relabel_configs)?;
                let json = alert.encode(&labels).into();
                Some(QueuedAlert { json, key: labels.hash64(), queued_ms, ends_at_ms: alert.ends_at_ms })
            };
            let encoded: Vec<_> = alerts.iter().filter_map(encode).collect();
            set.push(&encoded);
        }
    }

    /// The sets to which an alert with these labels is sent.
    pub fn recipients(&self, labels: &Labels) -> Vec<Recipients> {
        let state = self.state.lock();
        let Some(labels) = state.config.apply_to(labels) else { return Vec::new() };
        let of_set = |set: &AlertmanagerSet| {
            let labels = koios_config::relabel::process(&labels, &set.config.alert_relabel_configs)?;
            let urls = set.urls.active.iter().cloned().collect();
            Some(Recipients { urls, labels, client: set.client.clone() })
        };
        state.sets.iter().filter(|set| !set.urls.active.is_empty()).filter_map(of_set).collect()
    }

    /// Whether an alert would arrive, by the last request to each Alertmanager. While this is called regularly, those
    /// that get no alerts get an empty list now and then.
    ///
    /// # Errors
    /// Why it would not.
    pub fn check_delivery(&self) -> Result<(), Undeliverable> {
        let (state, now_ns) = (self.state.lock(), self.clock.mono_ns());
        let of_set = |set: &AlertmanagerSet| {
            let states = Vec::from_iter(set.senders.values().map(|(sender, _)| sender.check(&*self.clock)));
            let is_new = now_ns.saturating_sub(set.since_ns) < DISCOVERY_TIMEOUT_NS;
            let without_any = if is_new { Ok(()) } else { Err(Undeliverable::NotDiscovered) };
            let state = states.into_iter().reduce(|first, next| first.or_else(|why| next.map_err(|_| why)));
            SetDelivery {
                gets_all: set.config.alert_relabel_configs.is_empty(),
                state: state.unwrap_or(without_any),
            }
        };
        delivery::check(state.sets.iter().map(of_set).collect())
    }

    /// By URL, the error of the last request, or an empty text after a success. Checks as `check_delivery` does.
    pub fn last_errors(&self) -> BTreeMap<String, String> {
        let (state, now_ns) = (self.state.lock(), self.clock.mono_ns());
        let senders = state.sets.iter().flat_map(|set| &set.senders);
        senders
            .filter_map(|(url, (sender, _))| {
                Some((url.clone(), sender.last_error(now_ns)?.unwrap_or_default()))
            })
            .collect()
    }

    /// The Alertmanagers of all sets.
    pub fn urls(&self) -> AlertmanagerUrls {
        let mut all = AlertmanagerUrls::default();
        for set in &self.state.lock().sets {
            all.active.extend(set.urls.active.iter().cloned());
            all.dropped.extend(set.urls.dropped.iter().cloned());
        }
        all
    }

    /// Takes no more alerts and sends those that wait. Dropping the future ends all requests.
    pub async fn stop(&self) {
        // Dropping the rest of the state closes the senders.
        let running = std::mem::take(&mut *self.state.lock()).running;
        if self.options.drain {
            for task in &running {
                task.finished.cancelled().await;
            }
        }
    }

    /// Writes the metrics.
    pub fn export(&self, e: &mut MetricWriter) {
        let state = self.state.lock();
        let mut by_url = BTreeMap::new();
        for (url, (sender, _)) in state.sets.iter().flat_map(|set| &set.senders) {
            by_url.entry(url).or_insert((&sender.metrics, 0)).1 += sender.queue.lock().len();
        }
        let help = "Alertmanagers that get the alerts.";
        e.gauge("prometheus_notifications_alertmanagers_discovered", help, &[], by_url.len() as f64);
        let help = "Maximum number of alerts that wait for one Alertmanager.";
        e.gauge("prometheus_notifications_queue_capacity", help, &[], self.options.capacity as f64);
        for (url, (metrics, length)) in by_url {
            metrics.export(e, url, length);
        }
    }
}

impl AlertmanagerSet {
    fn push(&mut self, alerts: &[QueuedAlert]) {
        if self.senders.is_empty() {
            self.backlog.push(alerts);
        }
        self.senders.values().for_each(|(sender, _)| sender.push(alerts));
    }
}
