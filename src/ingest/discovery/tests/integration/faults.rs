//! Gives every discovery that speaks HTTP or ZooKeeper's protocol the same faults, at each of its requests in turn: the
//! login, the first page, later pages and side calls. `koios-dns` has the same test for name servers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use koios_config::{ProviderConfig, ScrapeConfig, StaticGroup};
use koios_discovery::{Provider, Refresh};
use koios_kubernetes::{ApiClient, Collection, TargetView};
use koios_model::{ManualClock, SystemClock};
use koios_scrape::HttpSdClient;
use serde_json::{Value, json};

use crate::comparison::{scrape_config, yaml};
use crate::isolation::{ALL_CASES, isolated};
use crate::scripted_apis::serve;

/// Each replaces the answer of a route. `cut` halves the real body, and `close` sends nothing.
const FAULTS: &str = "
- {status: 401, json: {message: Unauthorized}}
- {status: 404, text: '<html><h1>404 Not Found</h1></html>', headers: {Content-Type: text/html}}
- {status: 429, text: '', headers: {Retry-After: 0}}
- {status: 500, text: failed}
- {text: '', headers: {Content-Type: application/json}}
- {text: '<html><body>Please log in</body></html>', headers: {Content-Type: text/html}}
- {json: {status: success, data: []}}
- {json: {}}
- {json: [{login: someone}]}
- {cut: true}
- {close: true}";

const FILES: [&str; 7] =
    ["clouds", "docker", "hosting", "registries", "kuma_linode", "faults", "without_peer"];

/// What a new node finds that has `last` from its disk.
async fn refresh(job: &ScrapeConfig, last: &[StaticGroup]) -> Result<Refresh, String> {
    let clock = SystemClock::shared();
    if let [sd] = &job.http_sd_configs[..] {
        let targets = HttpSdClient::new(sd.clone(), clock).fetch_groups().await.map_err(|e| e.to_string())?;
        return Ok(Refresh { targets, problem: None });
    }
    let [sd] = &job.kubernetes_sd_configs[..] else {
        return Provider::new(&job.providers[0], clock).refresh(last).await.map_err(|e| e.to_string());
    };
    let client = Arc::new(ApiClient::new(sd.connection.clone(), Arc::default(), clock));
    let mut watches = tokio::task::JoinSet::new();
    let mut view = TargetView::new(sd, "", |scope| {
        let collection = Collection { scope, state: Arc::default() };
        watches.spawn(collection.clone().watch(client.clone()));
        collection.into()
    });
    loop {
        match (view.groups(), view.error()) {
            (None, None) => tokio::time::sleep(Duration::from_millis(5)).await,
            (None, Some(why)) => return Err(why),
            (Some(groups), problem) => {
                let targets =
                    groups.iter().map(|g| StaticGroup { targets: Vec::new(), labels: g.labels.clone() });
                return Ok(Refresh { targets: targets.collect(), problem });
            }
        }
    }
}

/// Whether the refresh went on after the fault, or what is wrong. The caller of a refresh that fails keeps the last list
/// and reports the error.
async fn check(job: &ScrapeConfig, last: &[StaticGroup]) -> Result<bool, String> {
    let Ok(refresh) = refresh(job, last).await else { return Ok(false) };
    match (refresh.targets == last, refresh.problem.is_some()) {
        (true, true) => Ok(true),
        (is_kept, is_reported) => Err(format!("targets kept: {is_kept}, reported: {is_reported}")),
    }
}

fn set_fault(route: Value, fault: &Value) {
    std::fs::write("fault.new", json!({ "route": route, "fault": fault }).to_string()).unwrap();
    std::fs::rename("fault.new", "fault.json").unwrap();
}

/// The numbers of the routes that were asked for since the last call.
fn take_requests() -> Vec<u64> {
    let text = std::fs::read_to_string("requests.log").unwrap_or_default();
    std::fs::write("requests.log", "").unwrap();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// The job of a case, with the shortest time limits, and its mechanism.
fn job_of(case: &Value) -> (String, ScrapeConfig) {
    let mut case = case.clone();
    let (key, entries) = case["config"].as_object_mut().unwrap().iter_mut().next().unwrap();
    let mechanism = key.trim_end_matches("_sd_configs").to_owned();
    match &*mechanism {
        "kubernetes" => {}
        "nerve" | "serverset" => entries[0]["timeout"] = "10s".into(),
        "kuma" => entries[0]["fetch_timeout"] = "10s".into(),
        _ => entries[0]["refresh_interval"] = "10s".into(),
    }
    (mechanism, scrape_config(&case))
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, moto_server"]
fn no_fault_costs_a_target_and_each_is_reported() {
    isolated(&["moto_server"], async {
        let (_servers, cases) = serve(&FILES).await;
        let (mut jobs, mut wrong, mut tried, mut went_on) =
            (Vec::new(), Vec::new(), BTreeSet::new(), BTreeSet::new());
        let has_targets = |case: &&Value| case["env"].is_null() && case["labels"] != json!([]);
        for (mechanism, job) in cases.iter().filter(has_targets).map(job_of) {
            set_fault(Value::Null, &Value::Null);
            // Requests of the case before may still be on their way.
            refresh(&job, &[]).await.ok();
            take_requests();
            let good = refresh(&job, &[]).await.unwrap_or_else(|why| panic!("{mechanism}: {why}"));
            assert!(good.problem.is_none() && !good.targets.is_empty(), "{mechanism}: {good:?}");
            for route in take_requests().into_iter().filter(|route| tried.insert((mechanism.clone(), *route)))
            {
                for fault in yaml(FAULTS).as_array().unwrap() {
                    set_fault(route.into(), fault);
                    match check(&job, &good.targets).await {
                        Ok(has_gone_on) => went_on.extend(has_gone_on.then(|| mechanism.clone())),
                        Err(what) => wrong.push(format!("{mechanism}, route {route}, {fault}: {what}")),
                    }
                }
            }
            jobs.push((mechanism, job, good.targets));
        }
        let all = ProviderConfig::mechanisms().chain(["http", "kubernetes"]).filter(|name| *name != "dns");
        assert_eq!(BTreeSet::from_iter(jobs.iter().map(|job| &*job.0)), all.collect());

        // All wait for their time limits together. That of Kubernetes is over a minute.
        set_fault("all".into(), &json!({ "silence": true }));
        jobs.retain(|(mechanism, ..)| mechanism != "kubernetes" || std::env::var_os(ALL_CASES).is_some());
        let silent = futures::future::join_all(jobs.iter().map(|(_, job, last)| check(job, last))).await;
        wrong.extend(
            jobs.iter()
                .zip(silent)
                .filter_map(|(job, what)| Some(format!("{}, silence: {}", job.0, what.err()?))),
        );
        println!("faults at {} requests, and silence for {} entries", tried.len(), jobs.len());
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        // The others make no request for a single resource.
        let with_parts = "aws azure consul ec2 ecs elasticache msk nomad oci ovhcloud rds scaleway";
        assert_eq!(Vec::from_iter(went_on).join(" "), with_parts);
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, moto_server"]
fn azure_is_asked_for_an_interface_once_in_ten_refreshes() {
    isolated(&["moto_server"], async {
        let (_servers, cases) = serve(&["clouds"]).await;
        let (config, clock) = (scrape_config(&cases[0]).providers.remove(0), ManualClock::at(0));
        let provider = Provider::new(&config, clock.clone());
        let mut requests = Vec::new();
        for refreshes in [0, 9, 6] {
            clock.advance_ms(config.refresh_ms as u64 * refreshes);
            assert_eq!(provider.refresh(&[]).await.unwrap().targets.len(), 2);
            requests.push(take_requests().len());
        }
        // A login, four lists, and four interfaces. Those that are deallocated or deleted are requested each time.
        assert_eq!(requests, [9, 7, 9]);
    });
}
