//! Converts fields of the operator's objects to fields of a configuration file.
//!
//! Most differ only in spelling: `honorLabels` is `honor_labels`. The tables have the exceptions. A reference to a
//! Secret or ConfigMap is replaced by its content, always from the namespace of the object.

use serde_json::{Map, Value};

use super::secrets::KeyReference;
use crate::labels::{entries, text};

/// Fields whose values a configuration file has in lower case.
const LOWER_CASE: [&str; 6] = [
    "action",
    "role",
    "scheme",
    "availability",
    "metric_name_escaping_scheme",
    "metric_name_validation_scheme",
];

const RENAMED: [(&str, &str); 14] = [
    ("bearerTokenSecret", "bearer_token"),
    ("digitalOceanSDConfigs", "digitalocean_sd_configs"),
    ("dockerSwarmSDConfigs", "dockerswarm_sd_configs"),
    ("interval", "scrape_interval"),
    ("keySecret", "key"),
    ("lightSailSDConfigs", "lightsail_sd_configs"),
    ("metricRelabelings", "metric_relabel_configs"),
    ("nameEscapingScheme", "metric_name_escaping_scheme"),
    ("nameValidationScheme", "metric_name_validation_scheme"),
    ("path", "metrics_path"),
    ("puppetDBSDConfigs", "puppetdb_sd_configs"),
    ("relabelings", "relabel_configs"),
    ("scrapeClassicHistograms", "always_scrape_classic_histograms"),
    ("tokenRef", "token"),
];

/// Fields that select targets or set their labels. `jobs` reads them itself.
const NOT_COPIED: &str = "attachMetadata endpoints filterRunning jobLabel jobName module namespaceSelector \
    podMetricsEndpoints podTargetLabels port portNumber prober scrapeClass selector selectorMechanism \
    serviceDiscoveryRole targetLabels targetPort targets url";

/// Mappings whose keys are the user's.
pub(super) const USERS_KEYS: [&str; 4] = ["labels", "params", "endpoint_params", "node_meta"];

pub(super) type ReadSecret<'a> = dyn FnMut(KeyReference<'_>) -> Result<String, String> + 'a;

pub(super) struct FieldConverter<'a> {
    pub namespace: &'a str,
    pub read_secret: &'a mut ReadSecret<'a>,
}

impl FieldConverter<'_> {
    /// The fields of a job from those of the parts of an object, and of its scrape class. A later part wins.
    pub(super) fn job(&mut self, parts: &[&Value], class: &Value) -> Result<Value, String> {
        let fields = parts.iter().flat_map(|part| entries(part)).filter(|(key, value)| {
            !value.is_null() && *value != "" && !NOT_COPIED.split(' ').any(|own| own == *key)
        });
        let mut job = Value::from_iter(fields.map(|(key, value)| (key.clone(), value.clone())));
        super::scrape_class::apply(class, &mut job);
        self.mapping(&mut entries(&job))
    }

    fn mapping(&mut self, fields: &mut dyn Iterator<Item = (&String, &Value)>) -> Result<Value, String> {
        let mut converted = Map::new();
        for (key, value) in fields {
            let renamed = RENAMED.iter().find(|(from, _)| from == key);
            let key = renamed.map_or_else(|| snake_case(key), |(_, to)| (*to).to_owned());
            let value = self.value(&key, value)?;
            // Go writes unset fields as empty values.
            let is_unset = value == "" && !matches!(&*key, "replacement" | "separator");
            if !is_unset && !value.is_null() && !value.as_object().is_some_and(Map::is_empty) {
                converted.insert(key, value);
            }
        }
        Ok(converted.into())
    }

    fn value(&mut self, key: &str, value: &Value) -> Result<Value, String> {
        Ok(match (key, value) {
            // The operator has no such field. The file could name a program to run.
            ("kubeconfig_file", _) => return Err("a kubeconfig file cannot be named in an object".to_owned()),
            _ if USERS_KEYS.contains(&key) => value.clone(),
            ("proxy_connect_header", _) => {
                let headers =
                    entries(value).map(|(name, values)| Ok((name.clone(), self.value("", values)?)));
                headers.collect::<Result<_, String>>()?
            }
            ("native_histogram_min_bucket_factor", Value::String(quantity)) => {
                let thousandths = quantity.strip_suffix('m').and_then(|number| number.parse::<f64>().ok());
                thousandths.map_or_else(|| value.clone(), |number| (number / 1e3).into())
            }
            ("metric_name_escaping_scheme", _) if value == "AllowUTF8" => "allow-utf-8".into(),
            ("service", Value::String(name)) => snake_case(name).into(),
            (_, Value::String(word)) if LOWER_CASE.contains(&key) => word.to_lowercase().into(),
            (_, Value::Array(list)) => {
                list.iter().map(|item| self.value("", item)).collect::<Result<_, _>>()?
            }
            _ if value["configMap"].is_object() => self.content("configmap", &value["configMap"])?,
            _ if value["secret"].is_object() => self.content("secret", &value["secret"])?,
            _ if value["key"].is_string() => self.content("secret", value)?,
            (_, Value::Object(fields)) => self.mapping(&mut fields.iter())?,
            _ => value.clone(),
        })
    }

    fn content(&mut self, kind: &'static str, selector: &Value) -> Result<Value, String> {
        let (name, key) = (&*text(&selector["name"]), &*text(&selector["key"]));
        if name.is_empty() {
            return Ok(Value::Null);
        }
        (self.read_secret)(KeyReference { kind, namespace: self.namespace, name, key }).map(Value::from)
    }
}

/// An abbreviation is one word: `ec2SDConfigs` is `ec2_sd_configs`.
pub(super) fn snake_case(name: &str) -> String {
    let (chars, mut out) = (name.chars().collect::<Vec<_>>(), String::new());
    for (i, c) in chars.iter().enumerate() {
        let precedes_lower = chars.get(i + 1).is_some_and(char::is_ascii_lowercase);
        if i > 0 && c.is_ascii_uppercase() && (precedes_lower || !chars[i - 1].is_ascii_uppercase()) {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}
