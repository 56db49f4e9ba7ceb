//! The last description of each configured endpoint, in a file. So one that is lost stays known after a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster::state_file;
use koios_model::Labels;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::site::SiteInfo;
use super::{Endpoint, EndpointMap};
use crate::served_block::REPLICA_LABEL;
use crate::storeapi::STORED_SLOT_LABEL;
use crate::storeapi::api_resources::ApiResource;
use crate::storeapi::client::EndpointInfo;

/// The times in descriptions change at each check, and are saved this often. Nanoseconds.
const SAVE_INTERVAL_NS: u64 = 300_000_000_000;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Description {
    well_ms: i64,
    kind: String,
    label_sets: Vec<BTreeMap<String, String>>,
    times: (i64, i64),
    has_store: bool,
    slot_label: Option<String>,
    site: Option<SiteInfo>,
    group: Option<String>,
}

impl Description {
    fn of(endpoint: &Endpoint) -> Option<Self> {
        if endpoint.sidecar.is_some() {
            return None;
        }
        let info = endpoint.info.clone()?;
        let pairs =
            |set: &Labels| set.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Some(Self {
            well_ms: endpoint.well_ms?,
            kind: info.kind,
            label_sets: info.label_sets.iter().map(pairs).collect(),
            times: (info.mint, info.maxt),
            has_store: info.has_store,
            slot_label: info.slot_label.map(str::to_owned),
            site: info.site.as_deref().cloned(),
            group: info.group,
        })
    }

    fn info(self) -> EndpointInfo {
        EndpointInfo {
            kind: self.kind,
            label_sets: self.label_sets.into_iter().map(Labels::from_pairs).collect(),
            mint: self.times.0,
            maxt: self.times.1,
            has_store: self.has_store,
            slot_label: [STORED_SLOT_LABEL, REPLICA_LABEL]
                .into_iter()
                .find(|name| self.slot_label.as_deref() == Some(name)),
            offers: ApiResource::ALL.into(),
            continuous_since: None,
            site: self.site.map(Arc::new),
            group: self.group,
        }
    }
}

/// By address.
type Descriptions = BTreeMap<String, Description>;

/// The default remembers nothing.
#[derive(Default)]
pub(super) struct RememberedEndpoints {
    file: Option<PathBuf>,
    /// What the file has, and when it was written; monotonic nanoseconds.
    saved: Mutex<(Descriptions, u64)>,
}

impl RememberedEndpoints {
    pub fn open(file: PathBuf) -> Self {
        Self { saved: Mutex::new((state_file::read(&file).unwrap_or_default(), 0)), file: Some(file) }
    }

    /// Gives a new endpoint what an earlier process knew of it.
    pub fn recall(&self, endpoint: Endpoint) -> Endpoint {
        match self.saved.lock().0.get(endpoint.client.address()).cloned() {
            Some(known) => Endpoint { well_ms: Some(known.well_ms), info: Some(known.info()), ..endpoint },
            None => endpoint,
        }
    }

    /// Saves the descriptions of the present endpoints, and forgets the others.
    pub fn save(&self, view: &EndpointMap, now_ns: u64) {
        let Some(file) = self.file.clone() else { return };
        let all = Descriptions::from_iter(
            view.iter().filter_map(|(address, e)| Some((address.clone(), Description::of(e)?))),
        );
        {
            let mut saved = self.saved.lock();
            let labels = |all: &Descriptions| {
                Vec::from_iter(all.iter().map(|(address, d)| (address.clone(), d.label_sets.clone())))
            };
            if labels(&all) == labels(&saved.0) && (all.is_empty() || now_ns - saved.1 < SAVE_INTERVAL_NS) {
                return;
            }
            *saved = (all.clone(), now_ns);
        }
        // A failure is logged. The checks do not wait for the disk.
        tokio::task::spawn_blocking(move || state_file::write(&file, &all));
    }
}
