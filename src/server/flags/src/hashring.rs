//! Reads the endpoints from the hash rings of Thanos Receive: a JSON list of rings.

use serde_json::Value;

/// What Koios uses of the hash rings.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct HashRings {
    /// The gRPC addresses of all rings, sorted and each once.
    pub endpoints: Vec<String>,
    /// Whether a ring is for named tenants.
    pub names_tenants: bool,
}

pub(crate) fn parse(text: &str) -> Result<HashRings, String> {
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
        found.names_tenants |= ring["tenants"].as_array().is_some_and(|tenants| !tenants.is_empty());
        for endpoint in ring["endpoints"].as_array().into_iter().flatten() {
            let address = endpoint.as_str().or(endpoint["address"].as_str());
            found.endpoints.push(address.ok_or("an endpoint has no address")?.to_owned());
        }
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
        let text = r#"[{"endpoints": ["b:1", {"address": "a:1", "az": "x"}]}, {"tenants": ["t"], "endpoints": ["b:1"]}]"#;
        assert_eq!(
            parse(text),
            Ok(HashRings { endpoints: vec!["a:1".into(), "b:1".into()], names_tenants: true })
        );
        assert_eq!(parse("\r\n"), Ok(HashRings::default()));
        for wrong in ["{}", r#"[{"endpoints": [{}]}]"#, r#"[{"external_labels": {"a": "b"}}]"#] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
