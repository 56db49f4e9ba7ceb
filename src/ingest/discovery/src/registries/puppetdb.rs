//! PuppetDB: one target per resource that a query returns, at the name of its node.

use koios_http_client::document::Document;
use koios_model::format::float_g;
use serde_json::{Value, json};

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[
    ("certname", "certname"),
    ("resource", "resource"),
    ("type", "type"),
    ("title", "title"),
    ("file", "file"),
    ("environment", "environment"),
    ("tags", "tags"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let (api, query) = (provider.api(config.text("url")), config.text("query"));
    let resources = api
        .send(api.post("/pdb/query/v4").await?.json(&json!({ "query": query })))
        .await?
        .list_with("certname")?;
    let target = |resource: &Value| {
        let mut labels = MetaLabels::new("puppetdb")
            .set("query", query)
            .fields(resource, LABELS)
            .set("exported", resource.flag("exported"));
        if config.flag("include_parameters") {
            labels = with_parameter(labels, "parameter", &resource["parameters"]);
        }
        labels.target(&resource.text("certname"), provider.port())
    };
    Ok(resources.iter().map(target).collect())
}

/// Keys of nested objects are joined with underscores, items of lists with commas.
fn with_parameter(labels: MetaLabels, name: &str, value: &Value) -> MetaLabels {
    if value.is_object() {
        return value
            .entries("")
            .into_iter()
            .fold(labels, |labels, (key, inner)| with_parameter(labels, &format!("{name}_{key}"), inner));
    }
    let texts: Vec<_> =
        value.items("").iter().map(|item| item.as_f64().map_or_else(|| item.text(""), float_g)).collect();
    labels.set(name, texts.join(","))
}
