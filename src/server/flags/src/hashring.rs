//! Reads the endpoints from the hash rings of Thanos Receive: a JSON list of rings.

use globset::{Glob, GlobSet};
use serde_json::Value;

use crate::{FlagError, SEE_MANUAL};

/// What Koios uses of the hash rings.
#[derive(Clone, Debug, Default)]
pub struct HashRings {
    /// The gRPC addresses of all rings, sorted and each once.
    pub endpoints: Vec<String>,
    /// Whether a ring is for named tenants.
    pub(crate) names_tenants: bool,
    /// The tenants of each ring, none for all, and its addresses.
    rings: Vec<(GlobSet, Vec<String>)>,
}

impl HashRings {
    /// The addresses of the first ring that takes this tenant.
    pub fn of_tenant(&self, tenant: &str) -> &[String] {
        let ring = self.rings.iter().find(|(tenants, _)| tenants.is_empty() || tenants.is_match(tenant));
        ring.map_or(&[], |(_, endpoints)| endpoints)
    }
}

/// Where the hash rings are written.
#[derive(Clone, Debug)]
pub enum RingSource {
    /// `--receive.hashrings-file`
    File(String),
    /// `--receive.hashrings`
    Text(String),
}

impl RingSource {
    /// The rings as they are now.
    ///
    /// # Errors
    /// The flag and the cause.
    pub fn read(&self) -> Result<HashRings, FlagError> {
        let (flag, text) = match self {
            Self::File(file) => (
                format!("--receive.hashrings-file {file}"),
                koios_model::read_text(file).map_err(|e| e.to_string()),
            ),
            Self::Text(text) => ("--receive.hashrings".to_owned(), Ok(text.clone())),
        };
        text.and_then(|text| parse(&text))
            .map_err(|why| FlagError::Refused(format!("{flag}: {why}. {SEE_MANUAL}")))
    }
}

fn tenants(ring: &Value) -> Result<GlobSet, globset::Error> {
    let mut set = GlobSet::builder();
    for name in ring["tenants"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        let is_pattern = ring["tenant_matcher_type"] == "glob";
        set.add(if is_pattern { Glob::new(name) } else { Glob::new(&globset::escape(name)) }?);
    }
    set.build()
}

fn parse(text: &str) -> Result<HashRings, String> {
    // The controller that fills the file may not have run yet.
    let text = if text.trim().is_empty() { "[]" } else { text };
    let rings: Vec<Value> =
        serde_json::from_str(text).map_err(|e| format!("it is no JSON list of rings: {e}"))?;
    let mut found = HashRings::default();
    for ring in &rings {
        if ring["external_labels"].as_object().is_some_and(|labels| !labels.is_empty()) {
            return Err("a ring has `external_labels`, and a node has one set for all tenants. Use --label"
                .to_owned());
        }
        let (tenants, mut endpoints) = (tenants(ring).map_err(|e| e.to_string())?, Vec::new());
        found.names_tenants |= !tenants.is_empty();
        for endpoint in ring["endpoints"].as_array().into_iter().flatten() {
            let address = endpoint.as_str().or(endpoint["address"].as_str());
            endpoints.push(address.ok_or("an endpoint has no address")?.to_owned());
        }
        found.endpoints.extend_from_slice(&endpoints);
        found.rings.push((tenants, endpoints));
    }
    found.endpoints.sort();
    found.endpoints.dedup();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_texts_or_objects() {
        let text = r#"[{"tenants": ["t*"], "tenant_matcher_type": "glob", "endpoints": ["b:1"]},
            {"tenants": ["u*"], "endpoints": []}, {"endpoints": ["b:1", {"address": "a:1", "az": "x"}]}]"#;
        let rings = parse(text).unwrap();
        assert!(rings.names_tenants && rings.endpoints == ["a:1", "b:1"]);
        assert_eq!(["team", "u*", "us"].map(|tenant| rings.of_tenant(tenant).len()), [1, 0, 2]);
        assert!(parse("\r\n").unwrap().endpoints.is_empty());
        for wrong in ["{}", r#"[{"endpoints": [{}]}]"#, r#"[{"external_labels": {"a": "b"}}]"#] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
