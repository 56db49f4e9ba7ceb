//! Applies the configuration of the cluster on a node without a configuration file, and offers this node's
//! configuration to others.
//!
//! Every `LOOK`, the task gossips the state of this node's configuration, selects a configuration by the
//! rules of `koios_cluster::view::configuration`, fetches it from a node that has it, and applies it like a reload.
//! If it is invalid here, the last valid one stays active. There is one task; it ends with the gossip
//! service.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_cluster::view::configuration::{Followed, choose, followed_by_others};
use koios_cluster::view::events::{EventDetails, EventKind};
use koios_cluster::{ClusterView, ConfigurationSource, Member};
use koios_config::Config;
use serde_json::json;
use tokio::runtime::Handle;

use super::content::{ConfigurationContent, ConfigurationOffer, read_answer};
use super::stored::ConfigurationOrigin;
use super::{CONTENT, NodeConfiguration, jobs};
use crate::node_api::NodeApiHandler;

const LOOK: Duration = Duration::from_millis(500);
/// Files are checked for changes every this many rounds.
const FILES_EVERY: u64 = 4;
const PATIENCE: Duration = Duration::from_secs(10);
/// Rounds after its first choice in which a new node still changes to what others follow. At first it may have met only
/// a part of the cluster.
const TENTATIVE_LOOKS: u64 = 10;
/// Older versions do not report whether they have a configuration. After this many rounds without a report,
/// the node scrapes only the nodes of the cluster.
const UNDECIDED_LOOKS: u64 = 20;
const DECISION_PATIENCE: Duration = Duration::from_secs(12);

const RESTART: &str = "koios.scrape of the cluster's configuration takes effect after a restart";

/// Waits until a joining node knows which jobs to scrape, so that no targets are assigned to it that it does
/// not know. The wait has a time limit. `has_peers`: whether the node has met a peer.
pub async fn wait_for_decision(configuration: &NodeConfiguration, has_peers: bool) {
    configuration.state.lock().is_alone = !has_peers;
    let known = async {
        while !configuration.is_decided() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    if tokio::time::timeout(DECISION_PATIENCE, known).await.is_err() {
        tracing::warn!("no configuration received from the cluster yet, will retry");
    }
}

/// Starts the task.
pub fn start(net: &Handle, port: Arc<NodeApiHandler>) {
    net.spawn(async move {
        let (configuration, without) = (port.configuration.clone(), AtomicU64::new(u64::MAX));
        let following = ConfigurationFollower { configuration, port, without };
        following.configuration.date(following.port.clock.now_ms());
        let views = following.port.gossip.subscribe();
        let mut ticker = tokio::time::interval(LOOK);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for looks in 0u64.. {
            ticker.tick().await;
            if views.has_changed().is_err() {
                return;
            }
            following.update(looks).await;
        }
    });
}

struct ConfigurationFollower {
    port: Arc<NodeApiHandler>,
    configuration: Arc<NodeConfiguration>,
    /// The last round in which this node had no configuration.
    without: AtomicU64,
}

impl ConfigurationFollower {
    async fn update(&self, looks: u64) {
        let view = self.port.gossip.view();
        let has_file = self.configuration.state.lock().source == ConfigurationSource::File;
        if !has_file {
            self.follow(&view, looks).await;
        }
        if looks.is_multiple_of(FILES_EVERY) {
            self.offer(&view).await;
        }
        let record = self.configuration.record();
        if self.port.gossip.record().configuration != Some(record) {
            self.port.gossip.update_record(|r| r.configuration = Some(record));
        }
        self.configuration.compare(&view, &self.port.peers).await;
    }

    /// Encodes this node's configuration if a peer may request it.
    async fn offer(&self, view: &ClusterView) {
        let is_file =
            |m: &Member| m.record.configuration.is_some_and(|r| r.source == ConfigurationSource::File);
        if !view.members.values().any(|m| m.name != view.me && m.is_alive() && !is_file(m)) {
            return;
        }
        let configuration = self.configuration.clone();
        let made = tokio::task::spawn_blocking(move || configuration.make_offer()).await;
        if let Ok(Err(why)) = made {
            tracing::warn!(err = why, "cannot offer the configuration of this node to other nodes");
        }
    }

    async fn follow(&self, view: &ClusterView, looks: u64) {
        let (followed, digest, have) = {
            let mut state = self.configuration.state.lock();
            let has_one = state.kept.is_some();
            let before = state.origin.followed.clone();
            if has_one {
                state.origin.followed.update(view);
            }
            if state.origin.followed != before
                && let Err(why) = self.configuration.dir.save_origin(&state.origin)
            {
                tracing::warn!(err = why, "cannot save which node has the configuration");
            }
            (has_one.then(|| state.origin.followed.clone()), state.digest, state.origin.revision.clone())
        };
        if followed.is_none() {
            self.without.store(looks, Ordering::Relaxed);
        }
        let is_tentative = followed.is_some()
            && looks.checked_sub(self.without.load(Ordering::Relaxed)).is_some_and(|n| n <= TENTATIVE_LOOKS);
        let others = followed_by_others(view).filter(|_| is_tentative);
        match others.or_else(|| choose(view, followed.as_ref())) {
            None => self.run_without(view).await,
            Some(wanted) if followed.is_some() && wanted == digest => {
                // The files that it refers to may have changed on the node that has the original. Other
                // followers have nothing newer.
                if looks.is_multiple_of(FILES_EVERY)
                    && let Some(source) = self.sources(view, wanted).first().filter(|m| has_file(m))
                {
                    self.fetch(source, wanted, &have).await;
                }
            }
            Some(wanted) => {
                for source in self.sources(view, wanted) {
                    if self.fetch(&source, wanted, &have).await {
                        return;
                    }
                }
            }
        }
    }

    /// No node has a configuration. Once all nodes have reported that, this node scrapes the nodes of the
    /// cluster.
    async fn run_without(&self, view: &ClusterView) {
        let others: Vec<_> = view.members.values().filter(|m| m.name != view.me && m.is_alive()).collect();
        {
            let mut state = self.configuration.state.lock();
            if state.is_decided || (others.is_empty() && !state.is_alone) {
                return;
            }
            state.undecided += 1;
            let all_said = others.iter().all(|m| m.record.configuration.is_some());
            if !all_said && state.undecided < UNDECIDED_LOOKS {
                return;
            }
        }
        match self.port.apply_jobs(jobs::own(&self.port.args)).await {
            Ok(()) => self.configuration.state.lock().is_decided = true,
            Err(why) => {
                tracing::warn!(err = why, "cannot start scraping the nodes of the cluster, will retry")
            }
        }
    }

    /// Nodes that have a configuration, in order of preference: those that have it as a file come first, and
    /// among equals the last source.
    fn sources(&self, view: &ClusterView, wanted: u64) -> Vec<Arc<Member>> {
        let last = self.configuration.state.lock().origin.from.clone();
        let has_it = |m: &Member| m.record.configuration.is_some_and(|r| r.digest == wanted);
        let alive = view.members.values().filter(|m| m.name != view.me && m.is_alive());
        let mut all: Vec<_> = alive.filter(|m| has_it(m)).cloned().collect();
        all.sort_by_key(|m| (!has_file(m), m.name != last));
        all
    }

    /// Requests the configuration `wanted`. Returns whether it is active now, or cannot be used.
    async fn fetch(&self, source: &Member, wanted: u64, have: &str) -> bool {
        let port = &self.port;
        // Unique for each request, so that an old response cannot be replayed.
        let me = port.gossip.view().local_member().map(|m| (m.name.clone(), m.generation));
        let question = format!("{me:?} {}", port.clock.mono_ns());
        let kind = format!("{CONTENT} {}", json!({ "question": question, "have": have }));
        let answer = match port.peers.report(source, &kind, PATIENCE).await {
            Ok(answer) => answer,
            Err(e) => {
                tracing::debug!(
                    node = source.name,
                    err = e.message(),
                    "the peer has not sent its configuration"
                );
                return false;
            }
        };
        match read_answer(&port.keys, &question, &answer) {
            Ok((_, None)) => {
                let mut state = self.configuration.state.lock();
                // The last error is resolved.
                if state.digest == wanted && state.problem.take().is_some() {
                    port.runtime.write().reload_ok = true;
                }
                true
            }
            Ok((_, Some(content))) if content.digest != wanted => false,
            Ok((revision, Some(content))) => {
                let origin = ConfigurationOrigin {
                    followed: Followed { digest: content.digest, ..Followed::default() },
                    from: source.name.clone(),
                    revision,
                };
                self.apply(content, origin).await;
                true
            }
            Err(why) => {
                self.refuse(&format!("the configuration of {} cannot be read: {why}", source.name), None);
                false
            }
        }
    }

    async fn apply(&self, content: ConfigurationContent, mut origin: ConfigurationOrigin) {
        let (configuration, content) = (self.configuration.clone(), Arc::new(content));
        let (revision, from) = (origin.revision.clone(), origin.from.clone());
        origin.followed.update(&self.port.gossip.view());
        let (read, kept) = (content.clone(), origin.clone());
        let loaded = tokio::task::spawn_blocking(move || {
            let config = configuration.dir.config(&read)?;
            configuration.dir.save(&read)?;
            configuration.dir.save_origin(&kept)?;
            Ok::<_, String>(config)
        });
        let loaded = loaded.await.unwrap_or_else(|e| Err(e.to_string()));
        let applied = match loaded {
            Ok(config) => self.port.apply_cluster(&config).await.map(|()| config),
            Err(why) => Err(why),
        };
        match applied {
            Ok(config) => {
                self.record_applied(&config, content, origin);
                self.port.reports.rules.reload(&config).await;
            }
            Err(why) => {
                let what =
                    format!("cannot apply the configuration of {from}; keeping the last valid one: {why}");
                self.refuse(&what, Some(revision));
            }
        }
    }

    fn record_applied(
        &self,
        config: &Config,
        content: Arc<ConfigurationContent>,
        origin: ConfigurationOrigin,
    ) {
        let is_new = {
            let mut state = self.configuration.state.lock();
            let is_new = state.kept.as_ref().is_none_or(|k| k.digest != content.digest);
            state.take(content.clone(), origin.clone());
            state.restart = (config.koios.scrape.replicas != self.configuration.replicas).then_some(RESTART);
            is_new
        };
        if !is_new {
            tracing::info!(from = origin.from, "files of the cluster's configuration updated");
            return;
        }
        tracing::info!(
            from = origin.from,
            jobs = config.scrape_configs.len(),
            "configuration of the cluster applied"
        );
        for left in &content.left_out {
            tracing::warn!(
                "{} is not in the configuration from the cluster: {}; {}",
                left.what,
                left.why,
                left.advice
            );
        }
        self.log_problem(format!("applied the configuration of {}", origin.from), String::new());
    }

    /// Reports a problem once. The configuration `revision` is not requested again.
    fn refuse(&self, what: &str, revision: Option<String>) {
        self.port.runtime.write().reload_ok = false;
        let is_new = {
            let mut state = self.configuration.state.lock();
            if let Some(revision) = revision {
                state.origin.revision = revision;
            }
            state.problem.replace(what.to_owned()).as_deref() != Some(what)
        };
        if is_new {
            tracing::error!("{what}");
            self.log_problem("could not apply the configuration of the cluster".to_owned(), what.to_owned());
        }
    }

    fn log_problem(&self, what: String, why: String) {
        let node = self.port.gossip.view().me.clone();
        self.port.events.push(EventDetails {
            kind: EventKind::Node,
            what: format!("{node} {what}"),
            node,
            why,
        });
    }
}

fn has_file(m: &Member) -> bool {
    m.record.configuration.is_some_and(|r| r.source == ConfigurationSource::File)
}

impl NodeConfiguration {
    /// Encodes the active configuration with the current files.
    fn make_offer(&self) -> Result<(), String> {
        let (own, kept, since) = {
            let state = self.state.lock();
            if state.own.is_none() && state.offer.is_some() {
                return Ok(());
            }
            (state.own.clone(), state.kept.clone(), state.since)
        };
        let content = match (own, kept) {
            (Some(own), _) => Arc::new(
                ConfigurationContent::of(&own, since, self.ring.has_secret()).with_rules(&self.rules.lock()),
            ),
            (None, Some(kept)) => kept,
            (None, None) => return Ok(()),
        };
        let offer = ConfigurationOffer::of(&content, &self.ring)?;
        self.state.lock().offer = Some(Arc::new(offer));
        Ok(())
    }
}
