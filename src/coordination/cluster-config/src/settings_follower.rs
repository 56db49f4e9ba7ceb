//! Exchanges the settings of the cluster with the peers, and carries out what `NodeSettings` makes of them.
//!
//! The values of each node are a `Report`. A node that joins also asks a few peers, so that it has their values before it
//! is ready. Until the values of all living peers are known, and more than half of the members are alive, nothing is
//! deleted by age. `ElapsedTime` and `LatestTime` limit the time from which ages are counted.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, ConfigurationIssue, Member, Problem, state_file};
use koios_compact::retention::RetentionHold;
use koios_model::timestamp::rfc3339;
use koios_runtime::{Tasks, Ticker};

use crate::changes::ConfigLoaderSetup;
use crate::elapsed_time::{ElapsedTime, LatestTime};
use crate::error::ApplyError;
use crate::node_settings::{PeerSettings, SettingStates};

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// A difference is shown after this many rounds, because followers need a moment for a change.
const DIFFERENCE_ROUNDS: u32 = 6;
/// The same for values that are not known.
const UNKNOWN_ROUNDS: u32 = 120;
/// The elapsed time is saved this often, nanoseconds. A restart forgets what has passed since.
const SAVE_INTERVAL_NS: u64 = 600_000_000_000;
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
    /// What the values of the peers hold back; `None` before they were taken.
    hold: Option<RetentionHold>,
    /// With the monotonic time until which it has advanced, nanoseconds.
    elapsed: Option<(ElapsedTime, u64)>,
    elapsed_saved_ns: Option<u64>,
    published_time: Option<LatestTime>,
}

/// Follows the settings of the cluster.
pub struct SettingsFollower {
    setup: Arc<ConfigLoaderSetup>,
    elapsed_file: PathBuf,
    progress: tokio::sync::Mutex<Progress>,
}

impl SettingsFollower {
    /// Answers the peers, and starts the rounds.
    pub fn start(tasks: &Tasks, setup: Arc<ConfigLoaderSetup>) -> Arc<Self> {
        let own = setup.configuration.clone();
        setup.calls.register_blocking::<FetchSettings>(move |()| Ok(own.settings.lock().states().clone()));
        let elapsed_file = setup.configuration.settings.lock().file_beside("elapsed-time.json");
        let follower = Arc::new(Self { setup, elapsed_file, progress: tokio::sync::Mutex::default() });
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
        let members = || view.peers().filter(|peer| !peer.has_left());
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
        let own_time = LatestTime::new(self.advance_time(&mut progress, &view));
        if progress.published_time.replace(own_time) != Some(own_time) {
            reports.publish(Some(&own_time));
        }
        let agreed_ms = own_time.agreed_ms(members().map(|peer| reports.get(peer)));
        if let Some(hold) = progress.hold {
            let keeps_resolutions = self.keeps_unconfirmed_data() || hold.keeps_resolutions;
            self.setup.hold.set(RetentionHold {
                latest_ms: agreed_ms.or(Some(i64::MIN)),
                keeps_resolutions,
                ..hold
            });
        }
        progress.unchanged_rounds = progress.unchanged_rounds.saturating_add(1);
        if progress.difference.is_none() || progress.unchanged_rounds > DIFFERENCE_ROUNDS {
            problems.set("settings", progress.difference.clone());
        }
        let is_known = progress.is_known && agreed_ms.is_some();
        let is_paused = progress.peers.is_some() && !is_known && progress.unchanged_rounds > UNKNOWN_ROUNDS;
        let cause = "nothing is deleted by age, because the retention or the time of some nodes is not known";
        problems.set(
            "unknown settings",
            is_paused.then(|| Problem::note(cause, "start and upgrade all nodes".to_owned())),
        );

        let mut settings = configuration.settings.lock();
        for (action, what) in settings.take_changes() {
            self.setup.events.audit(action, &view.me, &what, None);
        }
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

    /// Whether the retention waits, because the data of the bucket may be that of another cluster. Reports that.
    fn keeps_unconfirmed_data(&self) -> bool {
        let is_confirmed =
            if self.setup.own_bucket { Some(true) } else { self.setup.is_bucket_confirmed.get() };
        let is_held =
            is_confirmed == Some(false) && self.setup.configuration.settings.lock().deletes_in_bucket();
        let cause =
            "nothing is deleted by age, because this cluster has replaced one without a secret in the bucket";
        let advice = "if the data is this cluster's to delete, restart the nodes with --objstore.take-over";
        self.setup.problems.set("bucket owner", is_held.then(|| Problem::note(cause, advice.to_owned())));
        is_confirmed != Some(true)
    }

    /// Returns the latest time from which ages are counted.
    fn advance_time(&self, progress: &mut Progress, view: &ClusterView) -> i64 {
        let wall_ms = self.setup.clock.now_ms();
        let mono_ns = self.setup.clock.mono_ns();
        let saved = || state_file::read(&self.elapsed_file).unwrap_or(ElapsedTime::starting_at(wall_ms));
        let (elapsed, until_ns) = progress.elapsed.get_or_insert_with(|| (saved(), mono_ns));
        let passed_ms = mono_ns.saturating_sub(*until_ns) / 1_000_000;
        *until_ns += passed_ms * 1_000_000;
        let is_confirmed = self.setup.gossip.health().clock.is_confirmed(view, &*self.setup.clock);
        elapsed.advance(passed_ms as i64, wall_ms, is_confirmed);
        let elapsed = *elapsed;
        if progress.elapsed_saved_ns.is_none_or(|saved_ns| mono_ns - saved_ns >= SAVE_INTERVAL_NS) {
            progress.elapsed_saved_ns = Some(mono_ns);
            let _ = state_file::write(&self.elapsed_file, &elapsed);
        }
        let note = elapsed.doubted_until_ms(wall_ms).map(|until_ms| {
            let (me, until) = (&view.me, rfc3339(until_ms - until_ms % 3_600_000 + 3_600_000));
            let cause = format!("{me} has been stopped for a while, or its clock has jumped ahead. Until {until}, its retention does not count that time");
            Problem::note(&cause, "check its clock".to_owned())
        });
        self.setup.problems.set("elapsed time", note);
        elapsed.latest_ms()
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
        progress.is_known = !is_waiting
            && view.has_majority()
            && view.living_peers().all(|peer| peers.contains_key(&peer.name));
        progress.hold = Some(settings.hold(peers, progress.is_known));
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
            if pending.is_empty() { None } else { Some(note) },
        );
        Ok(())
    }
}
