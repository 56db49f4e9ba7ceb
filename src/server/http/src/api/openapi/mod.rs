//! `/api/v1/openapi.yaml`: the description of the API, made from the tables in `operations` and `parameters` and from
//! `schemas.yaml`.

mod operations;
mod parameters;

use std::sync::OnceLock;

use actix_web::{HttpResponse, web};
use serde_json::{Value, json};

use self::operations::{OPERATIONS, Operation};
use crate::api_state::ApiState;
use crate::codec::params::Params;

/// Answers GET, even if the node is not ready.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> HttpResponse {
    static DOCUMENTS: [OnceLock<String>; 2] = [const { OnceLock::new() }; 2];
    let is_newer = params.first("openapi_version").is_some_and(|version| version.starts_with("3.2"));
    let openapi = if is_newer { "3.2.0" } else { "3.1.0" };
    let yaml = DOCUMENTS[usize::from(is_newer)].get_or_init(|| document(openapi, &state.node_info.version));
    HttpResponse::Ok().content_type("application/yaml; charset=utf-8").body(yaml.as_str())
}

fn document(openapi: &str, version: &str) -> String {
    let mut paths = json!({});
    for operation in OPERATIONS {
        for method in operation.methods.split(' ') {
            paths[operation.path][method] = describe(operation, method);
        }
    }
    // The server is relative to this document, because there may be a route prefix.
    let head = json!({ "info": { "title": "Koios API", "version": version }, "servers": [{ "url": "../v1" }], "paths": paths });
    format!("openapi: {openapi}\n{}{}", koios_config::to_yaml(&head), include_str!("schemas.yaml"))
}

fn describe(operation: &Operation, method: &str) -> Value {
    let Operation { path, summary, response, .. } = *operation;
    let id = format!("{method}{}", path.replace(['{', '}'], "").replace(['/', '.', '-'], "_"));
    let mut described = json!({ "operationId": id, "summary": summary, "responses": responses(response) });
    let (mut listed, mut form, mut required) = (Vec::new(), Value::Null, Vec::new());
    for written in operation.parameters.iter().flat_map(|list| list.split(' ')) {
        let (name, is_required) = (written.trim_end_matches('!'), written.ends_with('!'));
        let location = if path.contains(&format!("{{{name}}}")) { "path" } else { "query" };
        if location == "path" || method == "get" {
            listed.push(json!({ "name": name, "in": location, "required": is_required, "schema": parameters::schema(name) }));
        } else {
            form[name] = parameters::schema(name);
            required.extend(is_required.then_some(name));
        }
    }
    described["parameters"] = listed.into();
    if !form.is_null() {
        let schema = json!({ "type": "object", "properties": form, "required": required });
        described["requestBody"]["content"]["application/x-www-form-urlencoded"]["schema"] = schema;
    } else if ["/read", "/write", "/otlp/v1/metrics"].contains(&path) {
        described["requestBody"]["content"]["application/x-protobuf"] = json!({});
    }
    described
}

fn responses(response: &str) -> Value {
    let schema = |name: &str| json!({ "$ref": format!("#/components/schemas/{name}") });
    let content = |schema: Value| json!({ "application/json": { "schema": schema } });
    let status = if response.is_empty() { "204" } else { "200" };
    let mut all = json!({
        status: { "description": "Success." },
        "default": { "description": "An error.", "content": content(schema("Error")) },
    });
    if response.contains('/') {
        all[status]["content"][response] = json!({});
    } else if !response.is_empty() {
        let data = json!({ "properties": { "data": schema(response) } });
        all[status]["content"] = content(json!({ "allOf": [schema("Success"), data] }));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parameters_and_schemas_are_described() {
        let read: Value = serde_saphyr::from_str(&document("3.1.0", "1.0.0")).unwrap();
        for reference in read.to_string().split("\"$ref\":\"#").skip(1) {
            let pointer = reference.split('"').next().unwrap();
            assert!(read.pointer(pointer).is_some(), "{pointer}");
        }
        for name in OPERATIONS.iter().flat_map(|o| o.parameters).flat_map(|list| list.split(' ')) {
            assert!(parameters::schema(name.trim_end_matches('!')).is_object(), "{name}");
        }
        assert_eq!(read["paths"]["/query"]["get"]["parameters"][0]["required"], true);
    }
}
