//! Exchanges the settings of the cluster with the peers, and carries out what `NodeSettings` makes of them.
//!
//! The values of each node are a `Report`. A node that joins also asks a few peers, so that it has their values before it
//! is ready. Until the values of all living peers are known, the retention deletes nothing.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, ConfigurationIssue, Member, Problem};
use koios_runtime::{Tasks, Ticker};

use crate::changes::ConfigLoaderSetup;
use crate::error::ApplyError;
use crate::node_settings::{PeerSettings, SettingStates};

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// A difference is shown after this many rounds, because followers need a moment for a change.
const DIFFERENCE_ROUNDS: u32 = 6;
/// The same for values that are not known.
const UNKNOWN_ROUNDS: u32 = 120;
const ASKED_MAX: usize = 8;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

koios_peer_calls::peer_call! {
    /// A node's values of the settings of the cluster.
    FetchSettings = Read("settings", ()) -> SettingStates;
}

/// Name and generation of a peer, whether it is alive, and the version of its report.
type PeerVersion = (String, u64, bool, Option<u64>);

/// What one round leaves to the next.
#[derive(Default)]
struct Progress {
    /// Whether the node belongs to a cluster of several; `None` until it has joined.
    expects_peers: Option<bool>,
    /// The values that are published, and those that are in force.
    published: SettingStates,
    applied: SettingStates,
    /// The peers that the values in force take into account.
    peers: Option<Vec<PeerVersion>>,
    unchanged_rounds: u32,
    /// What `/cluster` shows if nothing changes for a while.
    difference: Option<Problem>,
    is_known: bool,
}

/// Follows the settings of the cluster.
pub struct SettingsFollower {
    setup: Arc<ConfigLoaderSetup>,
    progress: tokio::sync::Mutex<Progress>,
}

impl SettingsFollower {
    /// Answers the peers, and starts the rounds.
    pub fn start(tasks: &Tasks, setup: Arc<ConfigLoaderSetup>) -> Arc<Self> {
        let own = setup.configuration.clone();
        setup.calls.register_blocking::<FetchSettings>(move |()| Ok(own.settings.lock().states().clone()));
        let follower = Arc::new(Self { setup, progress: tokio::sync::Mutex::default() });
        // Before the head is opened, by which the next start would take this node for an upgraded one.
        let _ = follower.setup.configuration.settings.lock().save();
        tasks.supervise("settings-follower", follower.clone(), |follower| async move {
            let mut ticker = Ticker::new(ROUND_INTERVAL);
            loop {
                ticker.tick().await;
                follower.run_round(PeerSettings::new()).await;
            }
        });
        follower
    }

    /// Takes the values of the cluster that the node has just joined.
    pub async fn join(&self, expects_peers: bool) {
        let view = self.setup.gossip.view();
        let mut peers = Vec::from_iter(view.living_peers());
        peers.sort_by_key(|peer| !peer.is_ready());
        let calls = peers.into_iter().take(ASKED_MAX).map(|peer| async move {
            let states = self.setup.peers.call::<FetchSettings>(peer, &(), CALL_TIMEOUT).await.ok()?;
            Some((peer.name.clone(), states))
        });
        let answers = futures::future::join_all(calls).await;
        let mut progress = self.progress.lock().await;
        (progress.expects_peers, progress.peers) = (Some(expects_peers), None);
        drop(progress);
        self.run_round(answers.into_iter().flatten().collect()).await;
    }

    async fn run_round(&self, answers: PeerSettings) {
        let ConfigLoaderSetup { configuration, gossip, peers: clients, problems, .. } = &*self.setup;
        let (mut progress, view, reports) = (self.progress.lock().await, gossip.view(), clients.reports());
        // A dead node counts, because it may return.
        let members = || view.peers().filter(|peer| peer.shown_state() != "left");
        let version = |m: &Arc<Member>| {
            (m.name.clone(), m.generation, m.is_alive(), reports.version::<SettingStates>(m))
        };
        let versions = Some(Vec::from_iter(members().map(version)));
        let has_changed = *configuration.settings.lock().states() != progress.applied;
        if progress.expects_peers.is_some()
            && (has_changed || progress.peers != versions || !answers.is_empty())
        {
            let reported = members().filter_map(|peer| Some((peer.name.clone(), reports.get(peer)?)));
            match self.follow(&mut progress, &view, &reported.chain(answers).collect()).await {
                Ok(()) => (progress.peers, progress.unchanged_rounds) = (versions, 0),
                Err(why) => {
                    let cause = format!("the settings of the cluster cannot be applied: {why}");
                    progress.difference = Some(Problem::degraded(&cause, "correct them"));
                }
            }
        }
        progress.unchanged_rounds = progress.unchanged_rounds.saturating_add(1);
        if progress.difference.is_none() || progress.unchanged_rounds > DIFFERENCE_ROUNDS {
            problems.set("settings", progress.difference.clone());
        }
        let is_paused =
            progress.peers.is_some() && !progress.is_known && progress.unchanged_rounds > UNKNOWN_ROUNDS;
        let cause = "nothing is deleted by age, because the retention of some nodes is not known";
        problems.set(
            "unknown settings",
            is_paused.then(|| Problem::note(cause, "start and upgrade all nodes".to_owned())),
        );

        let mut settings = configuration.settings.lock();
        koios_telemetry::log_state!(
            advice: "make the storage directory writable. Until then, a restart loses this state",
            settings.save().err(),
            "cannot save the settings of the cluster, will retry"
        );
        if *settings.states() != progress.published {
            progress.published = settings.states().clone();
            reports.publish(Some(&progress.published));
        }
    }

    /// Takes the values of the peers, and applies those that need no restart.
    async fn follow(
        &self,
        progress: &mut Progress,
        view: &ClusterView,
        peers: &PeerSettings,
    ) -> Result<(), ApplyError> {
        let ConfigLoaderSetup { configuration, catalogue, own_bucket, problems, .. } = &*self.setup;
        let catalogue = catalogue.load_full();
        let has_own_blocks = *own_bucket && !(catalogue.was_read() && catalogue.blocks().is_empty());
        let settings = {
            let mut settings = configuration.settings.lock();
            settings.follow(peers, has_own_blocks);
            settings.clone()
        };
        if progress.applied != *settings.states() {
            let mut config = settings.configured().clone();
            settings.apply_followed(&mut config);
            self.setup.node.apply_settings(&config).await?;
            progress.applied = settings.states().clone();
        }
        let is_waiting = progress.expects_peers == Some(true) && settings.waits_for_peers();
        progress.is_known = !is_waiting && view.living_peers().all(|peer| peers.contains_key(&peer.name));
        self.setup.hold.set(settings.hold(peers, progress.is_known));
        progress.difference = settings.differences(&view.me, peers).or_else(|| {
            let unaware =
                view.living_peers().find(|peer| peer.is_ready() && !peers.contains_key(&peer.name))?;
            let cause = format!(
                "{} does not know the retention by series, and deletes its blocks by age",
                unaware.name
            );
            let advice = "upgrade it, or start it with --storage.tsdb.retention.time=0";
            settings.has_local_selectors().then(|| Problem::degraded(&cause, advice))
        });
        let pending = settings.pending().join(", ");
        let cause = format!("a new value takes effect only after a restart: {pending}");
        let note = Problem::note(&cause, "restart the nodes, one at a time".to_owned());
        problems.set_configuration(
            ConfigurationIssue::NeedsRestart,
            "pending settings",
            Some(note).filter(|_| !pending.is_empty()),
        );
        Ok(())
    }
}
