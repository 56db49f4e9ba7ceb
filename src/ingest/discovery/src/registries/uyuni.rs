//! Uyuni: one target per monitoring endpoint of a managed system. The API is XML-RPC.

use koios_http_client::api::{Api, ApiError};
use koios_http_client::document::{Document, Index};
use serde_json::{Value, json};

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const SESSION_S: u64 = 3600;

const LABELS: &Fields = &[
    ("system_id", "system_id"),
    ("endpoint_name", "endpoint_name"),
    ("exporter", "exporter_name"),
    ("proxy_module", "module"),
    ("metrics_path", "path"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let api =
        provider.api(config.text("server")).header("accept", "text/xml").header("content-type", "text/xml");
    let login = async {
        let account = json!([config.text("username"), provider.secret("password")?, SESSION_S]);
        Result::Ok((call(&api, "auth.login", account).await?.text(""), SESSION_S))
    };
    let session = provider.token.get_or(login).await?;
    let arguments = json!([session, config.text("entitlement")]);
    let systems = call(&api, "system.listSystemGroupsForSystemsWithEntitlement", arguments).await?;
    let ids: Vec<_> = systems.items("").iter().map(|system| system.number("id")).collect();
    let endpoints = call(&api, "system.monitoring.listEndpoints", json!([session, ids])).await?;
    let networks = call(&api, "system.getNetworkForSystems", json!([session, ids])).await?;
    let (systems, networks) =
        (Index::by("id", systems.items("").to_vec()), Index::by("system_id", networks.items("").to_vec()));
    let target = |endpoint: &Value| {
        let id = &endpoint.text("system_id");
        MetaLabels::new("uyuni")
            .fields(endpoint, LABELS)
            .fields(networks.get(id), &[("minion_hostname", "hostname"), ("primary_fqdn", "primary_fqdn")])
            .set("groups", systems.get(id).texts("system_groups", "name").join(config.text("separator")))
            .set("scheme", if endpoint.flag("tls_enabled") { "https" } else { "http" })
            .target(&networks.get(id).text("hostname"), endpoint.number("port"))
    };
    Ok(endpoints.items("").iter().map(target).collect())
}

async fn call(api: &Api<'_>, method: &str, parameters: Value) -> Result<Value> {
    let parameters: String =
        parameters.items("").iter().map(|value| format!("<param>{}</param>", encode(value))).collect();
    let body = format!(
        "<?xml version=\"1.0\"?><methodCall><methodName>{method}</methodName><params>{parameters}</params></methodCall>"
    );
    let reply = api.send(api.post("/rpc/api").await?.body(body)).await?;
    let answer = reply.xml("methodResponse")?;
    if answer["params"].is_null() {
        let code = decode(answer.at("fault.value")).text("faultCode");
        let why = format!("{method} failed with code {code:.10}; check the account and `entitlement`");
        return Err(ApiError::from(why).context(&reply.place));
    }
    Ok(decode(answer.at("params.param.value")))
}

fn encode(value: &Value) -> String {
    match value {
        Value::Array(items) => format!(
            "<value><array><data>{}</data></array></value>",
            items.iter().map(encode).collect::<String>()
        ),
        Value::Number(number) => format!("<value><int>{number}</int></value>"),
        text => format!("<value><string>{}</string></value>", quick_xml::escape::escape(text.text(""))),
    }
}

/// The content of a `<value>`. Numbers and booleans stay texts.
fn decode(value: &Value) -> Value {
    if let Some(list) = value.get("array") {
        list.items("data.value").iter().map(decode).collect()
    } else if let Some(object) = value.get("struct") {
        object.items("member").iter().map(|member| (member.text("name"), decode(&member["value"]))).collect()
    } else {
        value.as_object().and_then(|typed| typed.values().next()).unwrap_or(value).clone()
    }
}
