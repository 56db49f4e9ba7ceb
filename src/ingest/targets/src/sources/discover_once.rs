//! Asks all sources of a job for their targets once, without a cluster: for `koios check service-discovery` and
//! `koios doctor`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, TryFutureExt};
use koios_config::{KubernetesSd, ScrapeConfig};
use koios_kubernetes::{ApiClient, Collection, TargetView};
use koios_model::Clock;
use koios_scrape::{FileDiscovery, GroupList, TargetGroup, static_groups};

use super::polled_client::PolledClient;

/// Time between two looks at the objects of Kubernetes.
const LIST_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The groups of all sources, and a message for each source that failed or took longer than `timeout`.
pub async fn discover_once(
    job: &ScrapeConfig,
    clock: &Arc<dyn Clock>,
    timeout: Duration,
) -> (Vec<TargetGroup>, Vec<String>) {
    let files = FileDiscovery::new(&job.file_sd_configs).poll();
    let mut groups = [static_groups(job), files.groups].concat();
    let mut problems =
        Vec::from_iter(files.problems.iter().map(|p| format!("{}: {}", p.path.display(), p.cause)));
    let mut sources = Vec::new();
    for (_, client) in PolledClient::all_of(job, clock) {
        let mechanism = client.labels("").into_iter().find(|(name, _)| *name == "mechanism");
        let lists = async move {
            let found = client.fetch("").await.map_err(|e| e.to_string())?;
            Ok((vec![client.targets(&found.targets, &GroupList::default())], found.problem))
        };
        sources.push((mechanism.unwrap_or_default().1, lists.boxed()));
    }
    for config in &job.kubernetes_sd_configs {
        sources.push((
            "kubernetes".to_owned(),
            list_kubernetes(config, clock).map_ok(|lists| (lists, None)).boxed(),
        ));
    }
    let (mechanisms, requests): (Vec<_>, Vec<_>) = sources.into_iter().unzip();
    let requests = Vec::from_iter(requests.into_iter().map(|request| tokio::time::timeout(timeout, request)));
    for (mechanism, result) in mechanisms.into_iter().zip(join_all(requests).await) {
        let result = result.unwrap_or_else(|_| Err(format!("no answer within {} s", timeout.as_secs_f64())));
        let (lists, problem) = result.unwrap_or_else(|why| (Vec::new(), Some(why)));
        groups.extend(lists.iter().flat_map(|list| list.iter()).map(|group| (**group).clone()));
        problems.extend(problem.map(|why| format!("`{mechanism}_sd_configs`: {why}")));
    }
    (groups, problems)
}

/// One list for each namespace of the entry.
async fn list_kubernetes(config: &KubernetesSd, clock: &Arc<dyn Clock>) -> Result<Vec<GroupList>, String> {
    let client = Arc::new(ApiClient::new(config.connection.clone(), Arc::default(), clock.clone()));
    let mut lists = Vec::new();
    for namespace in koios_kubernetes::namespaces(config).map_err(|e| e.to_string())? {
        let mut watches = Vec::new();
        let mut view = TargetView::new(config, &namespace, |scope| {
            let collection = Collection { scope, state: Arc::default() };
            watches.push(collection.clone().watch(client.clone()));
            Arc::new(collection)
        });
        let mut watches = join_all(watches);
        lists.push(loop {
            match (view.groups(), view.error()) {
                (Some(list), _) => break list,
                (None, Some(why)) => return Err(why),
                (None, None) => {
                    // The watches never end. They run only here.
                    let _ = tokio::time::timeout(LIST_POLL_INTERVAL, &mut watches).await;
                }
            }
        });
    }
    Ok(lists)
}
