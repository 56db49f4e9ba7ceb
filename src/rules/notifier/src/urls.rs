//! Turns the discovered targets of a set of Alertmanagers into URLs (Prometheus documentation, "alertmanager_config").

use std::collections::BTreeSet;

use koios_config::{AlertmanagerConfig, MaskedUrl, url_authority};
use koios_model::LabelsBuilder;
use koios_scrape::TargetGroup;
use koios_scrape::target::ADDRESS;

const SCHEME: &str = "__scheme__";
const PATH: &str = "__alerts_path__";
/// Maximum number of Alertmanagers of one set. More come only from a discovery without a `keep` rule.
const ACTIVE_MAX: usize = 1_000;
/// Maximum number of dropped targets that a set keeps for display.
const DROPPED_MAX: usize = 10_000;

/// URLs of Alertmanagers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertmanagerUrls {
    /// They get the alerts.
    pub active: BTreeSet<String>,
    /// Dropped by relabelling.
    pub dropped: BTreeSet<String>,
}

impl AlertmanagerUrls {
    /// Those of a set, among the targets that its discovery has found.
    pub fn of<'a>(config: &AlertmanagerConfig, groups: impl Iterator<Item = &'a TargetGroup>) -> Self {
        let (mut urls, mut problem) = (Self::default(), None);
        let parts = config.path_prefix.split('/').filter(|part| !part.is_empty());
        let path = format!("/{}", parts.chain(["api/v2/alerts"]).collect::<Vec<_>>().join("/"));
        for (group, target) in groups.flat_map(|g| g.targets.iter().map(move |t| (g, t))) {
            let mut labels = LabelsBuilder::new();
            labels.set(SCHEME, config.targets.scheme.as_str()).set(PATH, &path);
            for (name, value) in group.labels.iter().chain(target) {
                labels.set(name, value);
            }
            let discovered = MaskedUrl::new(url(&labels)).to_string();
            if !koios_config::relabel::process_builder(&mut labels, &config.targets.relabel_configs) {
                urls.dropped.extend((urls.dropped.len() < DROPPED_MAX).then_some(discovered));
            } else if labels.get(ADDRESS).is_empty() || labels.get(ADDRESS).contains(['/', '@']) {
                let source = MaskedUrl::new(&group.source);
                problem = Some(format!("an address from {source} is not of the form host:port"));
            } else if urls.active.len() < ACTIVE_MAX {
                urls.active.insert(url(&labels));
            } else {
                problem = Some(format!("there are more than {ACTIVE_MAX}; select them with relabel_configs"));
            }
        }
        if let Some(err) = problem {
            tracing::warn!(config = config.targets.job_name, err, "some Alertmanagers are skipped");
        }
        urls
    }
}

fn url(labels: &LabelsBuilder) -> String {
    let (scheme, host) = (labels.get(SCHEME).to_ascii_lowercase(), url_authority(labels.get(ADDRESS)));
    format!("{scheme}://{host}/{}", labels.get(PATH).trim_start_matches('/'))
}
