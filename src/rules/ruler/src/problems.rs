//! Reports on `/cluster` why rules are not evaluated as they are written, or why their alerts do not arrive.

use koios_cluster::{ConfigurationIssue, NodeRole, Problem};
use koios_rules::{RuleFailure, RuleGroup};

use crate::node_rules::NodeRules;

/// Longest error of a rule on `/cluster`, characters.
const ERROR_CHARS_MAX: usize = 200;
/// A group with a shorter interval is reported from this duration on, so that a brief stall is not.
const SLOW_SECONDS: f64 = 10.0;

fn named(group: &RuleGroup, what: &str) -> String {
    format!("rule group {:?} of {} {what}", group.name, group.file)
}

impl NodeRules {
    pub(crate) fn publish_problems(&self, is_ready: bool) {
        let set = |subject, causes: Vec<String>, advice: &str| {
            self.problems.set(subject, causes.iter().map(|cause| Problem::degraded(cause, advice)));
        };
        let set_configuration = |issue, subject, causes: Vec<String>, advice: &str| {
            self.problems.set_configuration(
                issue,
                subject,
                causes.iter().map(|cause| Problem::degraded(cause, advice)),
            );
        };
        let known = self.sources.known();
        let assigned = self.assigned.load();
        let invalid = known.errors.iter().map(|e| format!("rule file {} cannot be loaded", e.file));
        set_configuration(
            ConfigurationIssue::Invalid,
            "rule files",
            invalid.collect(),
            "see the rules page, correct the file and reload",
        );
        let unmatched = self.sources.unmatched().into_iter();
        let unmatched = unmatched.map(|path| format!("no rule file matches {}", path.display()));
        set(
            "rule patterns",
            unmatched.collect(),
            "add the file, or correct rule_files or --rule-file, and reload",
        );
        let unowned = assigned.values().filter(|a| is_ready && a.owner.is_none());
        let advice = "give the file to a node with the role rules";
        set("rule owners", unowned.map(|a| named(&a.loaded.group, "is not evaluated")).collect(), advice);
        let outdated = assigned.values().filter(|a| a.is_outdated);
        let what = "differs between nodes, and the version of another node is evaluated";
        let advice = "give all nodes the same file and reload them";
        set_configuration(
            ConfigurationIssue::Differs,
            "rule versions",
            outdated.map(|a| named(&a.loaded.group, what)).collect(),
            advice,
        );
        let me = &self.gossip.view().me;
        let lone = assigned.values().filter(|a| a.is_only_here && a.owner.is_some()).map(|a| &a.loaded.group);
        let lone = lone
            .map(|group| Problem::only_here(me, &format!("rule group {:?} of {}", group.name, group.file)));
        self.problems.set_configuration(ConfigurationIssue::OnOneNode, "rules of one node", lone);
        set("rule evaluation", self.failing_groups(), "the rules page has the errors");
        let advice = "the rules page has the time of each rule; raise the interval, or split the group";
        set("slow rules", self.slow_groups(), advice);
        let has_sites = !known.groups.is_empty() && self.querier.has_other_sites();
        self.problems.set("rules over sites", has_sites.then(|| self.scope.note()).flatten());

        // Every node that may get an alerting rule checks, also while another one evaluates it.
        let may_own = is_ready
            && self.gossip.view().local_member().is_some_and(|me| me.record.roles.has(NodeRole::Rules));
        let alerts = may_own && known.groups.iter().any(|g| g.group.rules.iter().any(|rule| rule.alert));
        let undelivered = alerts.then(|| self.notifier.check_delivery().err()).flatten();
        let advice = undelivered.as_ref().map_or("", |why| why.advice());
        set("sending alerts", undelivered.iter().map(ToString::to_string).collect(), advice);
    }

    fn slow_groups(&self) -> Vec<String> {
        let running = self.running.load();
        let all = running.values().filter(|g| g.stopped_ns.is_none()).map(|g| g.status.borrow());
        let slow =
            all.filter(|status| status.seconds > SLOW_SECONDS.max(status.loaded.interval_ms as f64 / 1e3));
        slow.map(|status| named(&status.loaded.group, "takes longer than its interval")).collect()
    }

    /// The groups that fail on this node, each with its first such rule.
    fn failing_groups(&self) -> Vec<String> {
        let running = self.running.load();
        let failing = running.values().filter(|g| g.stopped_ns.is_none()).filter_map(|g| {
            let status = g.status.borrow();
            let mut rules = status.loaded.group.rules.iter().zip(&status.rules);
            let (rule, why) =
                rules.find_map(|(rule, s)| Some((rule, s.outcome.as_ref()?.error.as_ref()?)))?;
            let why: String = match why {
                RuleFailure::Unavailable(_) => "it cannot read or write all its data".to_owned(),
                RuleFailure::Invalid(why) => why.chars().take(ERROR_CHARS_MAX).collect(),
            };
            Some(named(&status.loaded.group, &format!("fails in rule {}: {why}", rule.name)))
        });
        failing.collect()
    }
}
