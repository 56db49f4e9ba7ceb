//! Fetches the configuration of the cluster on a node without a configuration file, and offers this node's
//! configuration to others.
//!
//! In each round the follower selects a configuration by the rules of `koios_cluster::view::configuration`, fetches it
//! from a node that has it, and sends it to the `ConfigLoader`. Then it gossips the state of this node's configuration.
//! It runs beside the loader, so that a reload does not wait for a peer that is silent. It ends with the gossip service.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::view::configuration::{Followed, choose, followed_by_others};
use koios_cluster::{ClusterView, ConfigurationSource, Member};
use koios_runtime::{Tasks, Ticker};

use crate::calls::{FetchConfiguration, FetchRequest, OfferedRevision};
use crate::changes::ConfigLoaderSetup;
use crate::content::{ConfigurationContent, read_answer};
use crate::stored::ConfigurationOrigin;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The files of a configuration are checked for changes once in this many rounds.
const FILE_CHECK_ROUNDS: u64 = 4;
/// Rounds after its first choice in which a new node still changes to the configuration that others follow. At first the
/// node may have met only a part of the cluster.
const TENTATIVE_ROUNDS: u64 = 10;
/// A peer that hangs in its start does not report whether it has a configuration. After this many rounds without a report,
/// the node scrapes only the nodes of the cluster.
const UNDECIDED_ROUNDS: u64 = 20;

/// Runs the changes of `ConfigLoaderSetup` with these names, after those that were requested earlier.
#[async_trait::async_trait]
pub trait ChangeQueue: Send + Sync {
    /// For a configuration that a peer has sent.
    async fn apply_fetched(&self, content: ConfigurationContent, origin: ConfigurationOrigin);

    /// For a cluster in which no node has a configuration.
    async fn scrape_own_nodes(&self);
}

/// Follows the configuration of the cluster, and offers that of this node.
#[derive(Clone)]
pub struct ConfigFollower {
    setup: Arc<ConfigLoaderSetup>,
    loader: Arc<dyn ChangeQueue>,
    round: u64,
    /// The last round in which this node had no configuration.
    last_unconfigured_round: Option<u64>,
}

impl ConfigFollower {
    /// Starts the rounds.
    pub fn start(tasks: &Tasks, setup: Arc<ConfigLoaderSetup>, loader: Arc<dyn ChangeQueue>) {
        let follower = Self { setup, loader, round: 0, last_unconfigured_round: None };
        tasks.supervise("config-follower", follower, Self::run);
    }

    async fn run(mut self) {
        let views = self.setup.gossip.subscribe();
        let mut ticker = Ticker::new(ROUND_INTERVAL);
        loop {
            ticker.tick().await;
            if views.has_changed().is_err() {
                return;
            }
            self.run_round().await;
            self.round += 1;
        }
    }

    async fn run_round(&mut self) {
        let view = self.setup.gossip.view();
        if !self.setup.configuration.has_file() {
            self.follow(&view).await;
        }
        if self.checks_files() {
            self.update_offer(&view).await;
            self.setup.compare_queues(&view);
            if self.setup.configuration.loaded.lock().failure.is_some() {
                let setup = self.setup.clone();
                let _ = tokio::task::spawn_blocking(move || setup.report_failure()).await;
            }
        }
        let ConfigLoaderSetup { configuration, gossip, peers, .. } = &*self.setup;
        let offered =
            configuration.state.lock().offer.as_ref().map(|offer| OfferedRevision(offer.revision.clone()));
        peers.reports().publish(offered.as_ref());
        let record = Some(configuration.record());
        if gossip.record().configuration != record {
            gossip.update_record(|own| own.configuration = record);
        }
        configuration.compare(&view, peers).await;
    }

    fn checks_files(&self) -> bool {
        self.round.is_multiple_of(FILE_CHECK_ROUNDS)
    }

    /// Encodes this node's configuration if a peer may request it.
    async fn update_offer(&self, view: &ClusterView) {
        if view.living_peers().all(|peer| has_file(peer)) {
            return;
        }
        let configuration = self.setup.configuration.clone();
        if let Ok(offered) = tokio::task::spawn_blocking(move || configuration.make_offer()).await {
            koios_telemetry::log_state!(
                offered.err(),
                "cannot offer the configuration of this node to other nodes"
            );
        }
    }

    /// Updates and saves which nodes have the active configuration as a file. `None` if this node has no configuration.
    fn update_followed(&self, view: &ClusterView) -> Option<Followed> {
        let mut state = self.setup.configuration.state.lock();
        state.kept.as_ref()?;
        let before = state.origin.followed.clone();
        state.origin.followed.update(view);
        if state.origin.followed != before
            && let Err(why) = self.setup.configuration.dir.save_origin(&state.origin)
        {
            tracing::warn!(err = %why, "cannot save which node has the configuration");
        }
        Some(state.origin.followed.clone())
    }

    async fn follow(&mut self, view: &ClusterView) {
        let followed = self.update_followed(view);
        if followed.is_none() {
            self.last_unconfigured_round = Some(self.round);
        }
        let is_tentative = followed.is_some()
            && self.last_unconfigured_round.is_some_and(|round| self.round - round <= TENTATIVE_ROUNDS);
        let of_others = is_tentative.then(|| followed_by_older_nodes(view)).flatten();
        let Some(wanted) = of_others.or_else(|| choose(view, followed.as_ref())) else {
            if self.knows_that_no_node_is_configured(view) {
                self.loader.scrape_own_nodes().await;
            }
            return;
        };
        let sources = self.sources(view, wanted);
        if followed.is_none() || wanted != self.setup.configuration.record().digest {
            for source in sources {
                if self.fetch(source, wanted).await {
                    return;
                }
            }
        } else if let Some(source) = sources.first().filter(|source| self.checks_files() && has_file(source))
            && !self.has_revision_of(source)
        {
            // The files that the configuration refers to may have changed on the node that has the original. Other
            // followers have nothing newer.
            self.fetch(source, wanted).await;
        }
    }

    /// Whether this node uses the revision that `source` reports, without a problem.
    fn has_revision_of(&self, source: &Member) -> bool {
        let offered = self.setup.peers.reports().get::<OfferedRevision>(source);
        let state = self.setup.configuration.state.lock();
        state.problem.is_none() && offered.is_some_and(|offered| offered.0 == state.origin.revision)
    }

    /// Whether all peers have reported that they have no configuration, or had the time to. False once the jobs of this
    /// node are decided.
    fn knows_that_no_node_is_configured(&self, view: &ClusterView) -> bool {
        let mut state = self.setup.configuration.state.lock();
        if state.is_decided || (view.living_peers().next().is_none() && !state.is_alone) {
            return false;
        }
        state.undecided_rounds += 1;
        view.living_peers().all(|peer| peer.record.configuration.is_some())
            || state.undecided_rounds >= UNDECIDED_ROUNDS
    }

    /// The nodes that have a configuration, in order of preference: those that have it as a file come first, and
    /// among equals the last source.
    fn sources<'a>(&self, view: &'a ClusterView, wanted: u64) -> Vec<&'a Arc<Member>> {
        let last = self.setup.configuration.state.lock().origin.from.clone();
        let has_wanted = |peer: &Member| peer.record.configuration.is_some_and(|r| r.digest == wanted);
        let mut sources = Vec::from_iter(view.living_peers().filter(|peer| has_wanted(peer)));
        sources.sort_by_key(|peer| (!has_file(peer), peer.name != last));
        sources
    }

    /// Requests the configuration `wanted`. Returns whether it is active now, or cannot be used.
    async fn fetch(&self, source: &Member, wanted: u64) -> bool {
        let ConfigLoaderSetup { configuration, gossip, peers, clock, .. } = &*self.setup;
        let me = gossip.view().local_member().map(|me| (me.name.clone(), me.generation));
        let have = configuration.state.lock().origin.revision.clone();
        let request = FetchRequest { question: format!("{me:?} {}", clock.mono_ns()), have };
        let response = match peers.call::<FetchConfiguration>(source, &request, FETCH_TIMEOUT).await {
            Ok(response) => response,
            Err(e) => {
                tracing::debug!(
                    node = source.name,
                    err = e.message(),
                    "the peer has not sent its configuration"
                );
                return false;
            }
        };
        match read_answer(&configuration.ring, &request.question, &response) {
            Ok((_, None)) => {
                let mut state = configuration.state.lock();
                // The last error is resolved.
                if state.digest == wanted && state.problem.take().is_some() {
                    configuration.status.lock().is_ok = true;
                }
                true
            }
            Ok((_, Some(content))) if content.digest != wanted => false,
            Ok((revision, Some(content))) => {
                let mut followed = Followed { digest: content.digest, ..Followed::default() };
                followed.update(&gossip.view());
                let origin = ConfigurationOrigin { followed, from: source.name.clone(), revision };
                // If the loader restarts, the next round fetches the configuration again.
                self.loader.apply_fetched(content, origin).await;
                true
            }
            Err(why) => {
                self.setup
                    .report_problem(format!("the configuration of {} cannot be read: {why}", source.name));
                false
            }
        }
    }
}

/// A younger node may have made its first choice just as blindly, and two such nodes would follow each other.
fn followed_by_older_nodes(view: &ClusterView) -> Option<u64> {
    let (own, mut older) = (view.local_member()?.generation, view.clone());
    older.members.retain(|_, member| member.generation < own);
    followed_by_others(&older)
}

fn has_file(member: &Member) -> bool {
    member.record.configuration.is_some_and(|record| record.source == ConfigurationSource::File)
}
