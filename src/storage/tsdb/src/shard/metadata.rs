//! Metadata of metric families that were pushed: stored by family name, and written to the WAL when it changes.
//!
//! Metadata of scraped targets belongs to their scrapers and is not stored here. The number of families and the
//! length of texts are limited. Where there is no room, the families of that tenant go that were sent longest ago.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use koios_model::metadata::MetricMetadata;
use koios_tenant::is_within_share;
use koios_tenant::names::split_name;
use xxhash_rust::xxh3::xxh3_64;

use super::Shard;
use crate::error::TsdbError;
use crate::head::HeadView;
use crate::types::Lsn;
use crate::wal::metadata;
use crate::wal::segment::put_frame;

/// Maximum number of families in one shard.
const FAMILIES_MAX: usize = 100_000;
/// Maximum bytes of a name, unit or help text. Longer texts are cut; families with longer names are ignored.
const TEXT_MAX: usize = 4096;

/// What all families of a shard may take, bytes. Each tenant has a share of it.
const BYTES_MAX: u64 = 32 << 20;

/// At least so much that `FAMILIES_MAX` families take everything.
fn size((name, m): (&str, &MetricMetadata)) -> u64 {
    ((name.len() + m.help.len() + m.unit.len()) as u64).max(BYTES_MAX / FAMILIES_MAX as u64)
}

/// Leaves out the families for which their tenant has no room. Data without tenants may take all.
fn retain_within_shares(new: &mut BTreeMap<&str, MetricMetadata>, known: &BTreeMap<String, MetricMetadata>) {
    let growth = |name: &str, m: &MetricMetadata| {
        size((name, m)).saturating_sub(known.get(name).map_or(0, |old| size((name, old))))
    };
    // Senders with different help texts change a family with each request, which must not cost a pass over all others.
    if new.iter().all(|(name, m)| growth(name, m) == 0) {
        return;
    }
    let mut used = BTreeMap::<Option<&str>, u64>::new();
    for (name, m) in known {
        *used.entry(split_name(name).0).or_default() += size((name, m));
    }
    let mut all: u64 = used.values().sum();
    new.retain(|&name, m| {
        let tenant = split_name(name).0;
        let more = growth(name, m);
        let is_shared = tenant.is_some() || used.keys().any(Option::is_some);
        let own = used.entry(tenant).or_default();
        let fits =
            more == 0 || is_within_share(if is_shared { *own + more } else { 1 }, all + more, BYTES_MAX);
        if fits {
            (*own, all) = (*own + more, all + more);
        }
        fits
    });
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_MAX)].to_owned()
}

/// In which order the families were last sent.
#[derive(Default)]
pub(super) struct SendingOrder {
    /// Number of the last write of each family, by the hash of its name.
    last: HashMap<u64, u64>,
    writes: u64,
}

impl SendingOrder {
    /// Removes the older half of the families of a tenant, except those of the present write.
    fn remove_old(&mut self, known: &mut BTreeMap<String, MetricMetadata>, tenant: Option<&str>) {
        let last = |name: &str| self.last.get(&xxh3_64(name.as_bytes())).copied().unwrap_or(0);
        let mut own = Vec::from_iter(known.keys().filter(|name| split_name(name).0 == tenant).cloned());
        own.retain(|name| last(name) < self.writes);
        own.sort_by_cached_key(|name| last(name));
        for name in &own[..own.len().div_ceil(2)] {
            known.remove(name);
            self.last.remove(&xxh3_64(name.as_bytes()));
        }
    }
}

impl Shard {
    /// Those of `families` that are news and fit, after room was made for them.
    pub(super) fn admit_metadata<'a>(
        &mut self,
        families: &'a [(String, MetricMetadata)],
    ) -> BTreeMap<&'a str, MetricMetadata> {
        let mut known = self.view.metadata.write();
        let order = &mut self.metadata_order;
        let mut new = BTreeMap::new();
        order.writes += 1;
        for (name, m) in families.iter().filter(|(n, _)| !n.is_empty() && n.len() <= TEXT_MAX) {
            let m = MetricMetadata { kind: m.kind, help: cut(&m.help), unit: cut(&m.unit) };
            let stored = known.get(name.as_str());
            order.last.extend(stored.map(|_| (xxh3_64(name.as_bytes()), order.writes)));
            if stored == Some(&m) {
                new.remove(name.as_str());
            } else {
                new.insert(name.as_str(), m);
            }
        }
        let mut fitting = new.clone();
        retain_within_shares(&mut fitting, &known);
        if fitting.len() < new.len() {
            let refused = new.keys().filter(|name| !fitting.contains_key(*name));
            for tenant in BTreeSet::from_iter(refused.map(|name| split_name(name).0)) {
                order.remove_old(&mut known, tenant);
                koios_telemetry::log_state!(
                    Some("there is no room for more"),
                    "pushed metadata is dropped, first that of the metrics that were sent longest ago",
                    tenant = tenant.unwrap_or(koios_tenant::DEFAULT_TENANT)
                );
            }
            retain_within_shares(&mut new, &known);
        }
        new
    }

    /// Adds what `admit_metadata` has returned.
    pub(super) fn store_metadata(&mut self, new: BTreeMap<&str, MetricMetadata>) {
        let order = &mut self.metadata_order;
        order.last.extend(new.keys().map(|name| (xxh3_64(name.as_bytes()), order.writes)));
        self.view.metadata.write().extend(new.into_iter().map(|(n, m)| (n.to_owned(), m)));
    }

    /// Stores metadata of families. The last entry for a family wins. Returns the WAL position and the number of
    /// changed families.
    ///
    /// # Errors
    /// `TsdbError::Unavailable` when the WAL cannot be written now, `Poisoned`: nothing was stored.
    pub fn append_metadata(
        &mut self,
        families: &[(String, MetricMetadata)],
    ) -> Result<(Lsn, usize), TsdbError> {
        self.ensure_writable()?;
        let new = self.admit_metadata(families);
        if new.is_empty() {
            return Ok((self.wal.lsn(), 0));
        }
        self.frames.clear();
        put_frame(&mut self.frames, |out| metadata::encode(out, new.iter().map(|(n, m)| (*n, m))));
        let lsn = self.wal.write(&self.frames)?;
        let changed = new.len();
        self.store_metadata(new);
        Ok((lsn, changed))
    }
}

impl HeadView {
    /// Pushed metadata by family name, of one family or of all.
    pub fn metadata(&self, family: Option<&str>) -> Vec<(String, MetricMetadata)> {
        let known = self.metadata.read();
        match family {
            Some(name) => {
                known.get_key_value(name).map(|(n, m)| (n.clone(), m.clone())).into_iter().collect()
            }
            None => known.iter().map(|(n, m)| (n.clone(), m.clone())).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_long_texts_takes_half_of_the_room() {
        let long = MetricMetadata { help: "x".repeat(TEXT_MAX), ..MetricMetadata::default() };
        let stored = |tenant, n: usize| koios_tenant::names::stored_name(&n.to_string(), Some(tenant));
        let names = Vec::from_iter((0..10_000).map(|n| stored("a", n)).chain([stored("b", 0)]));
        let mut new = names.iter().map(|name| (name.as_str(), long.clone())).collect();
        retain_within_shares(&mut new, &BTreeMap::new());
        assert!((4000..4100).contains(&new.len()) && new.contains_key(&*stored("b", 0)), "{}", new.len());
    }
}
