//! Finds the addresses of configured endpoints in files and in DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::EndpointSet;
use super::spec::{EndpointSpec, read_targets, read_yaml};

/// How often files are read and names are resolved again, milliseconds.
pub(super) const LOOKUP_INTERVAL_MS: i64 = 30_000;

type FileEntries = BTreeMap<PathBuf, Vec<EndpointSpec>>;

#[derive(Default)]
pub(super) struct ResolvedNames {
    looked_up_ms: Option<i64>,
    /// The last valid entries of each file.
    of_files: FileEntries,
    /// Resolved addresses of each entry.
    pub behind: BTreeMap<EndpointSpec, Vec<String>>,
    /// Why entries or addresses may be missing or outdated.
    problems: BTreeSet<String>,
}

impl EndpointSet {
    /// The entries of each file, and why some files keep their last ones.
    fn read_files(&self) -> (FileEntries, BTreeSet<String>) {
        let (mut of_files, mut problems) = (FileEntries::new(), BTreeSet::new());
        for file in koios_config::expand_globs(&self.files).into_iter().chain(self.config_file.clone()) {
            let parse = |text: String| match &self.config_file {
                Some(config) if *config == file => read_yaml(&text, file.parent().unwrap_or(Path::new("."))),
                _ => read_targets(&text),
            };
            let last = self.names.lock().of_files.get(&file).cloned().unwrap_or_default();
            let text = match koios_model::read_text(&file) {
                // A file is empty while it is rewritten, or after its writer has failed.
                Ok(text)
                    if text.trim().is_empty()
                        && !last.is_empty()
                        && self.config_file.as_ref() == Some(&file) =>
                {
                    Err("it is empty. To remove them all, write `endpoints: []`".to_owned())
                }
                read => read.map_err(String::from),
            };
            let entries =
                text.and_then(|text| parse(text).map_err(|e| e.to_string())).unwrap_or_else(|why| {
                    problems.insert(format!("{} keeps its last endpoints: {why}", file.display()));
                    last
                });
            of_files.insert(file, entries);
        }
        (of_files, problems)
    }

    pub(super) async fn resolve_names(&self) {
        let (now, last) = (self.clock.now_ms(), self.names.lock().looked_up_ms);
        if last.is_some_and(|at| now.saturating_sub(at) < LOOKUP_INTERVAL_MS) {
            return;
        }
        let (of_files, mut problems) = self.read_files();
        let specs = BTreeSet::from_iter(self.fixed.iter().chain(of_files.values().flatten()).cloned());
        if last.is_none() {
            // The node may be ready before the first lookups and checks have ended.
            self.view.send_replace(self.absent(&specs, "it has not been checked yet").into());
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
        *names = ResolvedNames { looked_up_ms: Some(now), of_files, behind, problems };
    }

    /// Why endpoints may be missing or outdated. Each cause is logged when it begins.
    pub fn lookup_problems(&self) -> BTreeSet<String> {
        self.names.lock().problems.clone()
    }
}
