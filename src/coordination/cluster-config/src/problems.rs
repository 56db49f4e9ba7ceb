//! What `/cluster` and `safe-to-stop` say of the configuration of this node.

use std::collections::BTreeSet;

use koios_cluster::{ClusterView, ConfigurationIssue, Member, Problem};
use koios_config::Config;
use koios_peer_calls::Report;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::changes::ConfigLoaderSetup;
use crate::error::ConfigurationError;

const CORRECT: &str = "run `koios check config` on its file, correct that, and reload";

/// The digests of the URLs to which a node can send remote write.
#[derive(Serialize, Deserialize)]
struct ConfiguredQueues(BTreeSet<u64>);

impl Report for ConfiguredQueues {
    const NAME: &'static str = "configured_queues";
}

fn first_line(error: &impl ToString) -> String {
    error.to_string().lines().next().unwrap_or_default().to_owned()
}

impl ConfigLoaderSetup {
    /// Takes the configuration that is active now. Blocks.
    pub(crate) fn record_active(&self, config: &Config) {
        let configuration = &self.configuration;
        let me = self.gossip.view().me.clone();
        configuration.last_good.save(config);
        let digest = configuration.record().digest;
        let changes =
            configuration.change_log.record(config, &self.rules.files(), digest, self.clock.now_ms());
        let parts = crate::compared_parts::of_files(config, &self.rules.files(), &configuration.ring);
        let mut loaded = configuration.loaded.lock();
        (loaded.changes, loaded.parts) = (changes, parts);
        loaded.queues = config.remote_write.iter().map(|queue| queue.url.to_string()).collect();
        let at_start = if config.file.is_some() { loaded.at_start.clone() } else { None };
        drop(loaded);

        let keys = at_start
            .map(|at_start| config.keys_needing_restart(&at_start).join(", "))
            .filter(|keys| !keys.is_empty());
        if let Some(keys) = &keys {
            tracing::warn!(keys, "these keys take effect only after a restart");
        }
        let waiting = keys.map(|keys| {
            Problem::note(
                &format!("{me} needs a restart for {keys}"),
                "restart it when it is safe to stop".to_owned(),
            )
        });
        self.problems.set_configuration(
            ConfigurationIssue::NeedsRestart,
            "keys that need a restart",
            waiting,
        );

        let left_out = config.discovery_mistakes();
        let mistakes = configuration.check_discovery().err().into_iter().flat_map(|mistakes| mistakes.0);
        let mistakes = mistakes.map(|(part, why)| {
            let has_none = left_out.iter().any(|(bad, _)| *bad == part);
            let result = if has_none { "lacks targets in" } else { "uses the last good version of" };
            Problem::degraded(&format!("{me} {result} {part}, because of a mistake in {why}"), CORRECT)
        });
        self.problems.set_configuration(ConfigurationIssue::Invalid, "mistakes in discovery", mistakes);
    }

    /// Takes the result of a reload. Invalid rule files are reported with the rules.
    pub(crate) fn record_reload(&self, result: &Result<(), ConfigurationError>) {
        let failure =
            result.as_ref().err().filter(|error| !matches!(error, ConfigurationError::RuleFiles(_)));
        self.configuration.loaded.lock().failure = failure.map(first_line);
        self.report_failure();
    }

    /// After a failed reload, finds out whether the node could start with its files as they are now. Blocks.
    pub(crate) fn report_failure(&self) {
        let has_failed = self.configuration.loaded.lock().failure.is_some();
        let blocks_start = has_failed && self.node.check_start().is_err();
        let (issue, result) = if blocks_start {
            (ConfigurationIssue::BlocksStart, "it would not start with its configuration")
        } else {
            (ConfigurationIssue::Invalid, "it keeps its earlier configuration")
        };
        // Locked meanwhile, so that the failure of an earlier reload does not come back.
        let loaded = self.configuration.loaded.lock();
        let problem = |why| {
            Problem::degraded(
                &format!("{} could not reload, and {result}: {why}", self.gossip.view().me),
                CORRECT,
            )
        };
        self.problems.set_configuration(issue, "reload", loaded.failure.as_ref().map(problem));
    }

    /// Publishes the queues of this node, and reports those that no other one has.
    pub(crate) fn compare_queues(&self, view: &ClusterView) {
        let reports = self.peers.reports();
        let queues = self.configuration.loaded.lock().queues.clone();
        let digest = |url: &String| xxh64(url.as_bytes(), 0);
        reports.publish(Some(&ConfiguredQueues(queues.iter().map(digest).collect())));
        let mut peers = view.peers().filter(|peer| peer.is_ready()).peekable();
        let has_peers = peers.peek().is_some();
        // A peer whose report has not come may have it.
        let has = |peer: &Member, url| {
            reports.get::<ConfiguredQueues>(peer).is_none_or(|all| all.0.contains(&digest(url)))
        };
        let lone = queues.iter().filter(|url| has_peers && !peers.clone().any(|peer| has(peer, url)));
        let lone =
            lone.map(|url| Problem::only_here(&view.me, &format!("the queue of `remote_write` to {url}")));
        self.problems.set_configuration(ConfigurationIssue::OnOneNode, "queues of one node", lone);
    }
}
