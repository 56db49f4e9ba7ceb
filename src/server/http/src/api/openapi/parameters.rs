//! The parameters of all routes. A name means the same everywhere.

use serde_json::{Value, json};

/// Names, type or the allowed values, description. A name that ends with `[]` can be repeated.
const PARAMETERS: &[(&str, &str, &str)] = &[
    ("query", "string", "PromQL expression."),
    ("time start end", "string", "RFC 3339 or Unix seconds."),
    ("step timeout lookback_delta duration", "string", "A duration such as 1m30s, or seconds."),
    ("limit limit_per_metric group_limit batch_size", "integer", "Maximum number of entries."),
    ("for keep_firing_for unused_for", "string", "A duration such as 1m30s, or seconds."),
    ("for[] keep_firing_for[]", "string", "Another duration to try."),
    ("threshold[]", "number", "Another number to try in the comparison of the expression."),
    ("rule", "string", "Name of a rule that the cluster has loaded."),
    ("rule_index", "integer", "Which of the rules of that name, from 0, in the order of the list of rules."),
    ("relabel_configs", "string", "A list of relabel rules, as YAML."),
    ("merge", "boolean", "Merge series that become equal instead of refusing."),
    ("apply", "boolean", "Make the change. Without it the request is a dry run."),
    ("change", "string", "The id of a deletion or a rewrite, or `retention`."),
    ("rewrite", "string", "The id of a rewrite."),
    ("retention_by_series", "string", "A YAML list in place of the configured one."),
    (
        "settings",
        "string",
        "A JSON object with other values for the settings `retention` and `retention by resolution`.",
    ),
    ("dry_run", "boolean", "Only count the samples."),
    ("ignore_selector[]", "string", "A selector from the response that does not count as a use."),
    ("stats", "true|all", "Adds statistics; with all, also the sources."),
    ("match[] match_target storeMatch[]", "string", "Selector."),
    ("dedup", "boolean", "Merge replicas."),
    (
        "partial_response",
        "boolean",
        "If data may be missing: `true` returns what there is, `false` an error. Default: only what is right.",
    ),
    ("max_source_resolution", "string", "Coarsest data to read: a duration, or auto."),
    ("label replicaLabels[]", "string", "Label name."),
    ("labels", "string", "Labels as a JSON object."),
    ("search[]", "string", "Search term; one of them must match."),
    ("fuzz_alg", "subsequence|jarowinkler", "How terms are compared."),
    ("fuzz_threshold", "integer", "Lowest score, from 0 to 100."),
    ("case_sensitive", "boolean", "True by default."),
    ("sort_by", "alpha|score", "Order of the results."),
    ("sort_dir", "asc|dsc", "Direction of the order alpha."),
    ("include_score include_metadata exclude_alerts skip_head", "boolean", "False by default."),
    ("includes", "boolean", "Adds the jobs of scrape_config_files."),
    ("undo", "string", "The id of an undo, to get what it has brought back."),
    ("metric rule_name[] rule_group[] file[]", "string", "Only those of this name."),
    ("state", "active|dropped|any", "Which targets."),
    ("scrapePool job", "string", "Name of a scrape job."),
    ("type", "alert|record", "Which rules."),
    ("group_next_token", "string", "The groupNextToken of the previous page."),
    ("metric_name_pattern", "string", "Regular expression for the whole name."),
    ("openapi_version", "3.1|3.2", "Version of the format."),
    ("view", "global|loaded", "All blocks, or those that this node has open."),
    ("createdBy comment", "string", "Stored with the silence."),
    ("ignore[]", "string", "Name of a label that the silence does not compare."),
    ("hours columns", "integer", "Size of the timeline."),
    ("node about", "string", "Name of a node."),
    ("range", "string", "Length of the time axis, such as 1d."),
    ("kind", "string", "Kinds of events, separated by commas."),
    ("level", "routine|notice|problem", "Lowest level of events."),
    ("words", "string", "Words that an event or an entry must contain."),
    ("action", "string", "An action of the audit trail, such as `delete`."),
    ("result", "done|failed|refused|unfinished", "How an action has ended."),
    ("after", "integer", "Number of the last known event."),
    ("target", "string", "URL, instance or hash of a target."),
    ("id", "string", "ID of a running query."),
    ("name", "string", "Name of the label or node."),
];

/// The JSON schema of a parameter; null if it is not in the table.
pub(super) fn schema(name: &str) -> Value {
    let Some((_, kind, description)) =
        PARAMETERS.iter().find(|(names, ..)| names.split(' ').any(|n| n == name))
    else {
        return Value::Null;
    };
    if name.ends_with("[]") {
        json!({ "type": "array", "items": { "type": kind }, "description": description })
    } else if kind.contains('|') {
        json!({ "type": "string", "enum": kind.split('|').collect::<Value>(), "description": description })
    } else {
        json!({ "type": kind, "description": description })
    }
}
