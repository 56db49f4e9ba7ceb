//! What RDS and ElastiCache share: lists in XML, and labels that are named after their fields.

use koios_http_client::api::Cursor;
use koios_http_client::document::Document;
use serde_json::Value;

use super::Service;
use crate::Result;
use crate::target::MetaLabels;

/// The items at the path `items` in all pages of the result of `action`.
pub(super) async fn list(
    service: &Service<'_>,
    (action, items): (&str, &str),
    parameters: &[(String, String)],
) -> Result<Vec<Value>> {
    let version = if service.name == "rds" { "2014-10-31" } else { "2015-02-02" };
    let token = if action == "DescribeServerlessCaches" { "NextToken" } else { "Marker" };
    let mut all = Vec::new();
    let mut cursor = Cursor::default();
    loop {
        let call = [("Action", action), ("Version", version), (token, cursor.token.as_str())];
        let answer = service.form_call(&call, parameters).await?.xml(&format!("{action}Response"))?;
        let page = &answer[format!("{action}Result")];
        all.extend_from_slice(page.items(items));
        if !cursor.advance(page.text(token))? {
            return Ok(all);
        }
    }
}

impl MetaLabels {
    /// One label for each word of `fields`, with its name in the place of `*` in `pattern`. The word `MultiAZ` gives the
    /// name `multi_az`; `name=Path` says another one.
    pub(super) fn named_fields(self, pattern: &str, object: &Value, fields: &str) -> Self {
        fields.split_whitespace().fold(self, |labels, field| {
            let (name, path) = match field.split_once('=') {
                Some((name, path)) => (name.to_owned(), path),
                None => (snake_case(field), field),
            };
            let mut value = object.text(path);
            // Prometheus shows times in whole seconds.
            if (path.ends_with("Time") || path.ends_with("Date"))
                && let Some((seconds, _)) = value.split_once('.')
            {
                value = format!("{seconds}Z");
            }
            labels.set(&pattern.replace('*', &name), value)
        })
    }

    /// As `named_fields` for each of `items`. The names end in its position.
    pub(super) fn numbered_fields(self, prefix: &str, items: &[Value], fields: &str) -> Self {
        let items = items.iter().enumerate();
        items.fold(self, |labels, (i, item)| labels.named_fields(&format!("{prefix}*_{i}"), item, fields))
    }
}

fn snake_case(path: &str) -> String {
    let letters: Vec<char> = path.chars().filter(|c| *c != '.').collect();
    let mut name = String::new();
    for (i, letter) in letters.iter().enumerate() {
        let precedes_small = letters.get(i + 1).is_some_and(char::is_ascii_lowercase);
        if i > 0 && letter.is_ascii_uppercase() && (precedes_small || !letters[i - 1].is_ascii_uppercase()) {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
