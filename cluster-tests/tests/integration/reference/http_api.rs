//! `http-api.md`: from the OpenAPI document of a node, and from the table of who may use each route.

use std::collections::BTreeMap;

use koios_auth::routes::{GRPC_METHODS, HTTP_ROUTES, Rule};
use koios_cluster_tests::{NodeSpec, scratch};
use serde_json::Value;

use super::page::{Group, Page, Row, code, code_list, grouped_tables, markdown, table};

const ROUTE_GROUPS: &[Group] = &[
    ("Queries", &["/query", "/format_query", "/parse_query"]),
    ("Series, labels and metadata", &["/series", "/label", "/search", "/metadata"]),
    ("Remote write, remote read and OTLP", &["/write", "/read", "/otlp"]),
    ("Targets, rules and alerts", &["/targets", "/scrape_pools", "/rules", "/backtest", "/alert"]),
    ("Status of a node", &["/"]),
    ("Cluster", &["/cluster"]),
    ("Administration", &["/admin"]),
];

fn roles(rule: Rule) -> String {
    match rule {
        Rule::Open => "none".to_owned(),
        Rule::AnyOf(roles) => Vec::from_iter(roles.iter().map(|role| code(role.as_str()))).join(" or "),
        Rule::Nodes => "nodes only".to_owned(),
    }
}

/// The paths of a pattern of the router: one for each word of `{name:a|b}`, and `{name}` for `{name:.*}`.
fn paths(pattern: &str) -> Vec<String> {
    match pattern.strip_suffix('}').and_then(|rest| rest.split_once(':')) {
        None => vec![pattern.to_owned()],
        Some((start, ".*")) => vec![format!("{start}}}")],
        Some((start, words)) => {
            let start = start.rsplit_once('{').unwrap().0;
            words.split('|').map(|word| format!("{start}{word}")).collect()
        }
    }
}

/// The parameters of an operation: name, whether it is required, and schema.
fn parameters(operation: &Value) -> Vec<(&str, bool, &Value)> {
    let listed = operation["parameters"].as_array().into_iter().flatten();
    let listed = listed.map(|p| (p["name"].as_str().unwrap(), p["required"] == true, &p["schema"]));
    let form = &operation["requestBody"]["content"]["application/x-www-form-urlencoded"]["schema"];
    let is_required = |name: &str| form["required"].as_array().unwrap().iter().any(|other| other == name);
    let fields = form["properties"].as_object().into_iter().flatten();
    listed.chain(fields.map(|(name, schema)| (name.as_str(), is_required(name), schema))).collect()
}

fn route_row(path: &str, methods: &Value, rule: Rule) -> Row {
    let methods = methods.as_object().unwrap();
    let operation = methods.values().next().unwrap();
    let name = |(name, is_required, _)| if is_required { format!("**`{name}`**") } else { code(name) };
    let mut purpose = markdown(operation["summary"].as_str().unwrap()) + ".";
    match operation["responses"]["200"]["content"].as_object().and_then(|types| types.keys().next()) {
        None => purpose += " The response has status 204.",
        Some(media_type) if media_type == "application/json" => {}
        Some(media_type) => purpose += &format!(" The response is `{media_type}`."),
    }
    vec![
        code(path),
        Vec::from_iter(methods.keys().map(|method| method.to_uppercase())).join(", "),
        roles(rule),
        purpose,
        Vec::from_iter(parameters(operation).into_iter().map(name)).join(", "),
    ]
}

fn parameter_row(name: &str, schema: &Value) -> Row {
    let kind = match schema["enum"].as_array() {
        Some(choices) => code_list(choices.iter().filter_map(Value::as_str)),
        None => schema.get("items").unwrap_or(schema)["type"].as_str().unwrap().to_owned(),
    };
    vec![code(name), kind]
}

#[tokio::test]
async fn the_page_has_every_route_and_parameter() {
    let root = scratch();
    let node = NodeSpec::new("n0", root.path()).start();
    node.ready().await;
    let (_, text) = node.api().get("/api/v1/openapi.yaml", &[]).await.unwrap();
    let document: Value = serde_saphyr::from_str(&text).unwrap();

    let mut rules = Vec::new();
    for (pattern, methods, rule) in HTTP_ROUTES {
        rules.extend(paths(pattern).into_iter().map(|path| (path, *methods, *rule)));
    }
    let (mut routes, mut named) = (Vec::new(), BTreeMap::new());
    for (path, methods) in document["paths"].as_object().unwrap() {
        let at = rules.iter().position(|(full, ..)| full.strip_prefix("/api/v1") == Some(path)).expect(path);
        routes.push(route_row(path, methods, rules.remove(at).2));
        let all = methods.as_object().unwrap().values().flat_map(parameters);
        named.extend(all.map(|(name, _, schema)| (name.to_lowercase(), parameter_row(name, schema))));
    }

    let mut page = Page::open("http-api.md");
    let header = ["path", "methods", "role", "purpose", "parameters"];
    page.fill("routes", &grouped_tables(ROUTE_GROUPS, &header, &routes));
    page.fill_described("parameters", &["parameter", "type", "meaning"], named.into_values().collect());
    rules.sort_by(|a, b| a.0.cmp(&b.0));
    let others = rules
        .into_iter()
        .map(|(path, methods, rule)| vec![format!("{} `{path}`", methods.replace(' ', ", ")), roles(rule)]);
    page.fill_described("other routes", &["route", "role", "purpose"], others.collect());
    let of_clients = GRPC_METHODS.iter().filter(|(_, rule)| *rule != Rule::Nodes);
    let methods = Vec::from_iter(of_clients.map(|(path, rule)| vec![code(&path[1..]), roles(*rule)]));
    page.fill("grpc", &table(&["method", "role"], &methods));
    page.finish();
}
