//! What differs between two configurations in a way that a reload cannot apply, or must not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::config_file::Config;
use crate::reader::yaml::{YamlNode, YamlSpan};
use crate::scrape::ScrapeConfig;
use crate::secrets::redacted_yaml::mask_node;
use crate::yaml_writer::field_text;

/// The beginnings of the keys of `koios` that a reload applies.
const RELOADED: [&str; 8] = [
    "koios.security.",
    "koios.node.log_level",
    "koios.storage.retention",
    "koios.storage.out_of_order_window",
    "koios.storage.max_series_per_metric",
    "koios.storage.series_budgets",
    "koios.compact.retention_by_series",
    "koios.compact.retention_grace_period",
];

pub(crate) fn koios_keys(root: &YamlNode, secrets: &[YamlSpan]) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    for section in root.get("koios").map_or(&[][..], YamlNode::entries) {
        for field in section.value.entries().iter().filter(|field| !field.value.is_null()) {
            let mut value = field.value.clone();
            mask_node(&mut value, secrets);
            keys.insert(format!("koios.{}.{}", section.key, field.key), field_text(&field.key, &value, 0));
        }
    }
    keys
}

impl Config {
    /// The keys that are written differently in `running`, and take effect only at a start.
    pub fn keys_needing_restart(&self, running: &Self) -> Vec<String> {
        let keys = BTreeSet::from_iter(self.koios_keys.keys().chain(running.koios_keys.keys()));
        let changed =
            keys.into_iter().filter(|key| self.koios_keys.get(*key) != running.koios_keys.get(*key));
        changed.filter(|key| !RELOADED.iter().any(|start| key.starts_with(start))).cloned().collect()
    }

    fn alertmanager_sets(&self) -> impl Iterator<Item = &ScrapeConfig> {
        self.alerting.alertmanagers.iter().map(|set| &set.targets)
    }

    /// The mistakes in service discovery, each after the name of its part. Prometheus refuses such a file.
    pub fn discovery_mistakes(&self) -> Vec<(String, &str)> {
        let jobs = self.scrape_configs.iter().map(|job| (format!("job {:?}", job.job_name), job));
        let parts = jobs.chain(self.alertmanager_sets().map(|set| ("`alerting`".to_owned(), set)));
        let mut all = Vec::new();
        for (part, job) in parts {
            all.extend(job.discovery_problems.iter().map(|problem| (part.clone(), problem.as_str())));
        }
        all
    }

    /// YAML, with secrets, of the parts that have no mistake and might get one that a start tolerates. `None` if there are none.
    pub fn last_good_text(&self) -> Option<String> {
        let discovers =
            |job: &ScrapeConfig| !job.providers.is_empty() || !job.kubernetes_sd_configs.is_empty();
        let part = self.cluster_part();
        let jobs = part.jobs.iter().zip(&self.scrape_configs);
        let mut kept = Vec::from_iter(
            jobs.filter(|(_, job)| discovers(job) && !job.has_discovery_mistake()).map(|(text, _)| text),
        );
        if self.alertmanager_sets().any(discovers)
            && !self.alertmanager_sets().any(ScrapeConfig::has_discovery_mistake)
        {
            kept.extend(&part.alerting);
        }
        (!kept.is_empty()).then(|| part.text(false, &|one| kept.contains(&one)))
    }

    /// Replaces each part that has a mistake in its service discovery with the one in `good`, if it is there.
    pub fn restore_from(&mut self, good: &Self) {
        let part = Arc::make_mut(&mut self.cluster_part);
        for (job, text) in self.scrape_configs.iter_mut().zip(&mut part.jobs) {
            let mut earlier = good.scrape_configs.iter().zip(&good.cluster_part.jobs);
            let earlier = earlier.find(|(earlier, _)| earlier.job_name == job.job_name);
            if let (true, Some((good_job, good_text))) = (job.has_discovery_mistake(), earlier) {
                *job = good_job.clone();
                *text = good_text.clone();
            }
        }
        let has_mistake = self.alerting.alertmanagers.iter().any(|set| set.targets.has_discovery_mistake());
        if has_mistake && good.cluster_part.alerting.is_some() {
            self.alerting = good.alerting.clone();
            part.alerting.clone_from(&good.cluster_part.alerting);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;

    #[test]
    fn only_keys_that_a_reload_does_not_apply_need_a_restart() {
        let running =
            parse("koios: {query: {max_samples: 10, timeout: 1m}, store: {rebalance_delay: 1m}}", "")
                .unwrap();
        let new =
            parse("koios: {query: {timeout: 1m, max_samples: 20}, storage: {retention: 1y}}", "").unwrap();
        assert_eq!(
            new.keys_needing_restart(&running),
            ["koios.query.max_samples", "koios.store.rebalance_delay"]
        );
    }

    #[test]
    fn a_part_with_a_mistake_gets_its_last_good_version() {
        let text = |key: &str| {
            let consul = format!("consul_sd_configs: [{{token: hunter2, {key}: [shop]}}]");
            let other = format!("{{job_name: b, metrics_path: /{key}}}");
            format!(
                "scrape_configs: [{{job_name: a, {consul}}}, {other}]\nalerting: {{alertmanagers: [{{{consul}}}]}}"
            )
        };
        let good = parse(&text("services"), "").unwrap();
        let mut bad = parse(&text("service"), "").unwrap();
        assert_eq!(
            Vec::from_iter(bad.discovery_mistakes().into_iter().map(|(part, _)| part)),
            ["job \"a\"", "`alerting`"]
        );
        assert_eq!(bad.last_good_text(), None);
        bad.restore_from(&parse(&good.last_good_text().unwrap(), "").unwrap());
        assert_eq!((bad.discovery_mistakes(), bad.last_good_text()), (Vec::new(), good.last_good_text()));
        assert_eq!(bad.scrape_configs[1].metrics_path, "/service");
    }
}
