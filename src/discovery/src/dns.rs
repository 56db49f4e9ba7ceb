//! DNS: one target per SRV, A, AAAA, MX or NS record, from the servers of `/etc/resolv.conf`.
//!
//! Nothing is cached and `/etc/hosts` is not read. A name that does not exist has no targets. A name whose lookup fails
//! keeps its last targets; the refresh fails only if all names do.

use std::collections::HashMap;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ResolveHosts, ServerOrderingStrategy};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;
use koios_config::StaticGroup;
use parking_lot::Mutex;

use crate::counters::{DNS_FAILURES, DNS_LOOKUPS};
use crate::target::MetaLabels;
use crate::{Provider, Result, Targets};

/// Lookups at a time.
const BATCH: usize = 16;

/// The targets of each name.
pub(crate) type LastAnswers = Mutex<HashMap<String, Vec<StaticGroup>>>;

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let kind = config.text("type").parse::<RecordType>().map_err(|e| e.to_string())?;
    let resolver = Resolver::of_system().map_err(|e| format!("cannot use /etc/resolv.conf: {e}"))?;
    let (names, mut failures) = (config.texts("names"), Vec::new());
    for batch in names.chunks(BATCH) {
        let answers = futures::future::join_all(batch.iter().map(|name| resolver.lookup(name, kind))).await;
        for (name, answer) in batch.iter().zip(answers) {
            DNS_LOOKUPS.increment();
            match answer {
                Ok(records) => {
                    let targets =
                        records.iter().filter_map(|record| target(name, record, config.number("port")));
                    provider.dns_answers.lock().insert((*name).to_owned(), targets.collect());
                }
                Err(why) => {
                    DNS_FAILURES.increment();
                    failures.push(format!("could not resolve {name:?}: {why}"));
                }
            }
        }
    }
    if failures.len() == names.len() {
        return Err(failures.join("; ").into());
    }
    for error in failures {
        tracing::warn!(%error, "a DNS name keeps its last targets");
    }
    Ok(provider.dns_answers.lock().values().flatten().cloned().collect())
}

struct Resolver {
    client: TokioResolver,
    search: Vec<String>,
}

impl Resolver {
    fn of_system() -> std::result::Result<Self, hickory_resolver::net::NetError> {
        let (config, mut options) = read_system_conf()?;
        let search = config.search().iter().map(Name::to_ascii).filter(|domain| domain != ".").collect();
        options.use_hosts_file = ResolveHosts::Never;
        // Servers may know different zones, so the fastest answer is not always the right one.
        options.server_ordering_strategy = ServerOrderingStrategy::UserProvidedOrder;
        options.num_concurrent_reqs = 1;
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        Ok(Self { client: builder.with_options(options).build()?, search })
    }

    /// Tries the search domains here, because the library reports only the last result: a failure for one domain
    /// would look as if the name did not exist.
    async fn lookup(&self, name: &str, kind: RecordType) -> Result<Vec<RData>> {
        let domains = if name.ends_with('.') { &[][..] } else { &self.search };
        let mut candidates: Vec<_> = domains.iter().map(|domain| format!("{name}.{domain}")).collect();
        let is_qualified = name.matches('.').count() >= self.client.options().ndots;
        candidates.insert(if is_qualified { 0 } else { candidates.len() }, name.to_owned());
        let mut result = Ok(Vec::new());
        for candidate in candidates {
            let mut full = Name::from_ascii(&candidate).map_err(|e| e.to_string())?;
            full.set_fqdn(true);
            match self.client.lookup(full, kind).await {
                Ok(found) => {
                    let records = found.answers().iter().filter(|r| r.record_type() == kind);
                    return Ok(records.map(|r| r.data.clone()).collect());
                }
                Err(error) if error.is_nx_domain() => {}
                Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
                Err(error) => result = Err(error.to_string().into()),
            }
        }
        result
    }
}

fn target(name: &str, record: &RData, port: u64) -> Option<StaticGroup> {
    let labels = MetaLabels::new("dns").set("name", name);
    let (labels, label, host, port) = match record {
        RData::A(_) | RData::AAAA(_) => return Some(labels.target(&record.to_string(), port)),
        RData::SRV(srv) => {
            (labels.set("srv_record_port", srv.port), "srv_record_target", &srv.target, srv.port.into())
        }
        RData::MX(mx) => (labels, "mx_record_target", &mx.exchange, port),
        RData::NS(ns) => (labels, "ns_record_target", &ns.0, port),
        _ => return None,
    };
    let host = host.to_ascii();
    Some(labels.set(label, &host).target(host.trim_end_matches('.'), port))
}
