//! Finds dashboards and rule files that a manifest holds as text: in a `ConfigMap`, in the field `json` of a
//! `GrafanaDashboard`, or in the values of a Helm chart.

use serde_json::Value;

/// The fields of a `GrafanaDashboard` that have the dashboard in a form that is not read.
const UNREAD_FIELDS: [&str; 5] = ["gzipJson", "url", "grafanaCom", "jsonnet", "jsonnetLib"];

/// The name of a file, and its text or why that cannot be had.
pub(super) type Embedded<'a> = (&'a str, Result<&'a str, String>);

/// Collects the files in `value`, which has the key `name`.
pub(super) fn find<'a>(name: &'a str, value: &'a Value, found: &mut Vec<Embedded<'a>>) {
    let unread = |field: &str| Err(format!("{field} is not read. Save its content as a file, and name that"));
    match value {
        Value::String(text) => {
            let has_key =
                |key: &str| text.contains(&format!("\"{key}\"")) || text.contains(&format!("{key}:"));
            let has_list = ["rules", "panels", "targets", "elements"].into_iter().any(has_key);
            found.extend(
                (has_list && (has_key("expr") || has_key("libraryPanel"))).then_some((name, Ok(&**text))),
            );
        }
        Value::Array(items) => items.iter().for_each(|item| find(name, item, found)),
        // Texts in a dashboard or a rule are for people.
        Value::Object(_) if value["panels"].is_array() || value.get("expr").is_some() => {}
        Value::Object(fields) => {
            let name = value["metadata"]["name"].as_str().unwrap_or(name);
            if value["kind"] == "GrafanaDashboard" {
                let field = UNREAD_FIELDS.iter().find(|field| !value["spec"][**field].is_null());
                found.extend(field.map(|field| (name, unread(field))));
            }
            let packed = value["binaryData"].as_object().into_iter().flat_map(|files| files.keys());
            let packed =
                packed.filter(|file| [".json", ".yml", ".yaml"].iter().any(|end| file.contains(end)));
            found.extend(packed.map(|file| (&**file, unread("binaryData"))));
            // The annotations of kubectl repeat the object as it was last applied.
            for (key, field) in fields.iter().filter(|(key, _)| *key != "metadata") {
                find(if key == "spec" || key == "json" { name } else { key }, field, found);
            }
        }
        _ => {}
    }
}
