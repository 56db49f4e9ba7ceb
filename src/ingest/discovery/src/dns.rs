//! DNS: one target per SRV, A, AAAA, MX or NS record, from the servers of `/etc/resolv.conf`.
//!
//! Nothing is cached and `/etc/hosts` is not read. A name that does not exist has no targets. A name whose lookup fails
//! keeps its last targets; the refresh fails only if all names do.

use koios_config::StaticGroup;
use koios_dns::{RData, RecordType, Resolver};

use crate::counters::{DNS_FAILURES, DNS_LOOKUPS};
use crate::last_targets::LastTargets;
use crate::target::MetaLabels;
use crate::{Provider, Targets};

/// Lookups at a time.
const BATCH: usize = 16;

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let (config, resolver, mut targets) = (&provider.config, Resolver::of_system(), Vec::new());
    let kind = config.text("type").parse::<RecordType>().map_err(|e| e.to_string())?;
    for batch in config.texts("names").chunks(BATCH) {
        let answers = futures::future::join_all(batch.iter().map(|name| resolver.records(name, kind))).await;
        for (name, answer) in batch.iter().zip(answers) {
            DNS_LOOKUPS.increment();
            let found = answer
                .map(|records| {
                    records.iter().filter_map(|record| target(name, record, provider.port())).collect()
                })
                .inspect_err(|_| DNS_FAILURES.increment());
            targets.extend(last.part("__meta_dns_name", name, found.map_err(|e| e.to_string().into())));
        }
    }
    Ok(targets)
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
