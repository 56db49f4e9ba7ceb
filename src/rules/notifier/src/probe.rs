//! Asks Alertmanagers once whether they take alerts, for `koios doctor`.

use std::sync::Arc;

use koios_config::AlertmanagerConfig;
use koios_model::Clock;
use koios_scrape::TargetGroup;

use crate::sender::AlertClient;
use crate::urls::AlertmanagerUrls;

/// Sends an empty list of alerts to each Alertmanager of a set. Returns the sorted URLs, each with its error.
pub async fn probe(
    config: &AlertmanagerConfig,
    groups: &[TargetGroup],
    clock: &Arc<dyn Clock>,
) -> Vec<(String, Option<String>)> {
    let (client, mut requests) =
        (Arc::new(AlertClient::new(config, clock, None)), tokio::task::JoinSet::new());
    for url in AlertmanagerUrls::of(config, groups.iter()).active {
        let client = client.clone();
        requests.spawn(async move {
            let error = client.post_in_time(&url, "[]".to_owned()).await.err();
            (url, error.map(|error| error.to_string()))
        });
    }
    let mut results = requests.join_all().await;
    results.sort();
    results
}
