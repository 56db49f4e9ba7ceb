//! Finds the addresses of configured endpoints in files and in DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::EndpointSet;
use super::spec::{EndpointSpec, read_targets, read_yaml};

/// How often files are read and names are resolved again, milliseconds.
pub(super) const LOOKUP_INTERVAL_MS: i64 = 30_000;
/// The same while a file or a name has never given an address, so that all queries lack data.
const RETRY_INTERVAL_MS: i64 = 5_000;

type FileEntries = BTreeMap<PathBuf, Vec<EndpointSpec>>;

#[derive(Default)]
pub(super) struct ResolvedNames {
    looked_up_ms: Option<i64>,
    /// The last valid entries of each file.
    of_files: FileEntries,
    /// The files that have never been valid, with the reason.
    pub unread: BTreeMap<PathBuf, String>,
    /// Resolved addresses of each entry.
    pub behind: BTreeMap<EndpointSpec, Vec<String>>,
    /// Why entries or addresses may be missing or outdated.
    problems: BTreeSet<String>,
}

impl ResolvedNames {
    fn lacks_addresses(&self) -> bool {
        !self.unread.is_empty() || self.behind.values().any(Vec::is_empty)
    }
}

impl EndpointSet {
    /// What the files say, without addresses.
    fn read_files(&self) -> ResolvedNames {
        let mut found = ResolvedNames::default();
        for file in koios_config::expand_globs(&self.files).into_iter().chain(self.config_file.clone()) {
            let parse = |text: String| match &self.config_file {
                Some(config) if *config == file => read_yaml(&text, file.parent().unwrap_or(Path::new("."))),
                _ => read_targets(&text),
            };
            let last = self.names.lock().of_files.get(&file).cloned();
            let text = match koios_model::read_text(&file) {
                // A file is empty while it is rewritten, or after its writer has failed.
                Ok(text)
                    if text.trim().is_empty()
                        && last.as_ref().is_some_and(|last| !last.is_empty())
                        && self.config_file.as_ref() == Some(&file) =>
                {
                    Err("it is empty. To remove them all, write `endpoints: []`".to_owned())
                }
                read => read.map_err(String::from),
            };
            match (text.and_then(|text| parse(text).map_err(|e| e.to_string())), last) {
                (Ok(entries), _) => drop(found.of_files.insert(file, entries)),
                (Err(why), Some(last)) => {
                    found.problems.insert(format!("{} keeps its last endpoints: {why}", file.display()));
                    found.of_files.insert(file, last);
                }
                (Err(why), None) => {
                    found.problems.insert(format!("the endpoints of {} are unknown: {why}", file.display()));
                    found.unread.insert(file, why);
                }
            }
        }
        found
    }

    pub(super) async fn resolve_names(&self) {
        let (now, last) = (self.clock.now_ms(), self.names.lock().looked_up_ms);
        let interval_ms =
            if self.names.lock().lacks_addresses() { RETRY_INTERVAL_MS } else { LOOKUP_INTERVAL_MS };
        if last.is_some_and(|at| now.saturating_sub(at) < interval_ms) {
            return;
        }
        let ResolvedNames { of_files, unread, mut problems, .. } = self.read_files();
        let specs = BTreeSet::from_iter(self.fixed.iter().chain(of_files.values().flatten()).cloned());
        if last.is_none() {
            // The node may be ready before the first lookups and checks have ended.
            let names = specs.iter().map(|spec| spec.address.clone());
            let names = names.chain(unread.keys().map(|file| file.display().to_string()));
            let unchecked = names.map(|name| self.absent(&name, "it has not been checked yet"));
            self.view.send_replace(Arc::new(unchecked.collect()));
        }
        let addresses = specs.iter().map(EndpointSpec::dns_address).collect();
        let mut behind = BTreeMap::new();
        for (spec, found) in specs.into_iter().zip(self.address_book.resolve(addresses).await) {
            problems
                .extend(found.problem.map(|why| format!("lookup of the endpoint {}: {why}", spec.address)));
            behind.insert(spec, found.addresses);
        }
        let mut names = self.names.lock();
        koios_telemetry::log_states!(problems.iter().map(|text| text.split_once(": ").unwrap_or((text, ""))));
        *names = ResolvedNames { looked_up_ms: Some(now), of_files, unread, behind, problems };
    }

    /// Why endpoints may be missing or outdated. Each cause is logged when it begins.
    pub fn lookup_problems(&self) -> BTreeSet<String> {
        self.names.lock().problems.clone()
    }
}
