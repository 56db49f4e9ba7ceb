//! The checks of the servers that a node is told to use: seeds, the bucket and Alertmanagers. Seeds and the bucket also
//! show whether the clock is right.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::join::clocks::clock_lead;
use koios_cluster::join::handshake::Caller;
use koios_cluster::{JoinProblem, join};
use koios_config::{AlertmanagerConfig, MaskedUrl};
use koios_dns::{Address, AddressBook};
use koios_model::{BlockId, LabelsBuilder, SystemClock};
use koios_objstore::operations::{BucketTraits, MissingOperation};
use koios_objstore::{Bucket, BucketConfig, Provider};
use koios_scrape::target::ADDRESS;
use koios_targets::sources::discover_once::discover_once;
use tokio::time::timeout;

use super::NodeSetup;
use super::finding::{Finding, Level, of_clock};

/// Time for all requests to one server.
const TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_BUCKET: &str =
    "check the endpoint, the bucket and the credentials in the object store configuration";

/// A seed that is absent is only a warning, because nodes may start in any order.
pub(super) async fn seeds(setup: &NodeSetup) -> Vec<Finding> {
    let (clock, caller) = (SystemClock::shared(), Caller::new("koios-doctor", 0));
    let of_problem = |problem: JoinProblem| {
        Finding::of_error(if problem.may_heal() { Level::Warning } else { Level::Failure }, "seeds", &problem)
    };
    let call = async |seed: &String| {
        let before = clock.now_ms();
        let responses = match join::call(seed, &caller, &setup.ring).await {
            Ok(responses) => responses,
            Err(problem) => return vec![of_problem(problem)],
        };
        // A name such as localhost has addresses at which nobody listens.
        let is_reached = responses.iter().any(|(_, response)| response.is_ok());
        let mut findings = Vec::new();
        for (address, response) in responses {
            match response {
                Ok(answer) => {
                    findings.push(Finding::ok("seeds", format!("{} answers at {address}", answer.node)));
                    let lead = answer.now.map(|theirs| clock_lead(before, theirs, clock.now_ms()));
                    findings.extend(lead.map(|ms| of_clock(ms, &answer.node)));
                }
                Err(problem) if is_reached && problem.may_heal() && address.ip().is_loopback() => {}
                Err(problem) => findings.push(of_problem(problem)),
            }
        }
        findings
    };
    let connect = async |peer: &String| match timeout(TIMEOUT, tokio::net::TcpStream::connect(peer)).await {
        Ok(Ok(_)) => Finding::ok("seeds", format!("the static peer {peer} accepts connections")),
        failed => {
            let why = failed.map_or("no answer".to_owned(), |result| {
                result.err().map(|e| e.to_string()).unwrap_or_default()
            });
            let fix = "start that node, or check its gRPC port in --cluster.static-peer and in the firewall";
            Finding::warning("seeds", format!("cannot connect to the static peer {peer}: {why}"), fix)
        }
    };
    let (seeds, peers) = tokio::join!(
        join_all(setup.seeds.iter().map(call)),
        join_all(setup.static_peers.iter().map(connect))
    );
    [seeds.concat(), peers].concat()
}

/// The bucket of a node that has not started. `None` is its own directory.
pub(super) async fn configured_bucket(config: Option<&BucketConfig>) -> Vec<Finding> {
    let Some(config) = config else { return open_bucket(None).await };
    if let Provider::Filesystem(dir) = &config.provider
        && !dir.is_dir()
    {
        let fix = "mount it, or give the bucket a directory that this user can write to";
        return vec![match super::machine::time_sync(dir) {
            Ok(_) => {
                Finding::ok("bucket", format!("{} does not exist yet, and can be created", dir.display()))
            }
            Err(e) => Finding::failure("bucket", format!("cannot create {}: {e}", dir.display()), fix),
        }];
    }
    let why = match timeout(TIMEOUT, Bucket::open_without_identity(config.clone())).await {
        Ok(Ok(bucket)) => return open_bucket(Some(bucket)).await,
        Ok(Err(e)) => e.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    vec![Finding::failure("bucket", format!("cannot open {}: {why}", config.full_place()), CHECK_BUCKET)]
}

/// `None` is the node's own directory.
pub(super) async fn open_bucket(bucket: Option<Bucket>) -> Vec<Finding> {
    let Some(bucket) = bucket else {
        return vec![Finding::skipped("bucket", "none is configured, so blocks stay on the local disk")];
    };
    let (clock, location) = (SystemClock::shared(), bucket.location());
    let before = clock.now_ms();
    let unique = BlockId::from_parts(before.unsigned_abs(), RandomState::new().hash_one(before).into());
    let test = async { (bucket.test_operations(&unique.to_string()).await, clock.now_ms()) };
    let Ok((tested, after)) = timeout(TIMEOUT, test).await else {
        return vec![Finding::failure(
            "bucket",
            format!("{location} does not answer within {} s", TIMEOUT.as_secs()),
            CHECK_BUCKET,
        )];
    };
    let traits =
        tested.unwrap_or_else(|list| BucketTraits { missing: vec![list], ..BucketTraits::default() });
    let failure = |missing: &MissingOperation| {
        let of_directory = |_| "mount the directory, and let the user of the node write to it";
        let fix = bucket.local_root().map_or(missing.operation.fix, of_directory);
        Finding::failure("bucket", format!("{location}: {missing}"), fix)
    };
    let mut findings = Vec::from_iter(traits.missing.iter().map(failure));
    if findings.is_empty() {
        let multipart = if traits.uses_multipart { ", multipart upload" } else { "" };
        let conditional = if traits.lacks_conditions { "" } else { ", conditional write" };
        let allowed = format!("list, write, read, ranged read{multipart}{conditional} and delete");
        findings.push(Finding::ok("bucket", format!("{location} allows {allowed}")));
    }
    if traits.lacks_conditions {
        let fix = "use a store that has them, or name one node in koios.compact.only_node";
        findings.push(Finding::warning("bucket", format!("{location} has no conditional writes"), fix));
    }
    // Stores round their times down to seconds. A directory has the clock of this machine.
    let written_ms = traits.written_ms.filter(|_| bucket.local_root().is_none());
    findings.extend(written_ms.map(|ms| of_clock(clock_lead(before - 1000, ms, after), "the object store")));
    findings
}

pub(super) async fn alertmanagers(sets: &[Arc<AlertmanagerConfig>], has_rules: bool) -> Vec<Finding> {
    match (sets, has_rules) {
        ([], false) => vec![Finding::skipped("alertmanagers", "none is configured")],
        ([], true) => {
            let fix = "add `alerting:` to the configuration, unless all rules are recording rules";
            vec![Finding::warning(
                "alertmanagers",
                "there are rule files, but no Alertmanager is configured",
                fix,
            )]
        }
        _ => join_all(Vec::from_iter(sets.iter().map(|set| alertmanager_set(set)))).await.concat(),
    }
}

async fn alertmanager_set(set: &AlertmanagerConfig) -> Vec<Finding> {
    let clock = SystemClock::shared();
    let (mut groups, mut problems) = discover_once(&set.targets, &clock, TIMEOUT).await;
    for group in &mut groups {
        // Addresses with a prefix of Thanos, such as `dns+`.
        for target in
            Vec::from_iter(group.targets.extract_if(.., |target| target.value(ADDRESS).contains('+')))
        {
            let found =
                AddressBook::default().resolve(vec![Address::parse(target.value(ADDRESS))]).await.remove(0);
            let at = |address: &String| LabelsBuilder::from_labels(&target).set(ADDRESS, address).build();
            group.targets.extend(found.addresses.iter().map(at));
            problems.extend(found.problem.map(|why| why.to_string()));
        }
    }
    let results = koios_notifier::probe(set, &groups, &clock).await;
    if results.is_empty() && problems.is_empty() {
        problems.push("it finds no Alertmanager".to_owned());
    }
    let undiscovered = problems.into_iter().map(|why| {
        let fix = "check the service discovery and the relabel rules of that entry in `alerting:`";
        Finding::failure("alertmanagers", format!("{}: {why}", set.targets.job_name), fix)
    });
    let probed = results.into_iter().map(|(url, error)| {
        let (url, fix) = (
            MaskedUrl::new(url),
            "start it, or correct its address, scheme, path_prefix and credentials in `alerting:`",
        );
        match error {
            None => Finding::ok("alertmanagers", format!("{url} takes alerts")),
            Some(why) => Finding::failure("alertmanagers", format!("{url} takes no alerts: {why}"), fix),
        }
    });
    undiscovered.chain(probed).collect()
}
