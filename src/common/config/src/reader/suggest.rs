//! Hints for unknown fields: the most similar known name, or the section where a misplaced field belongs.
//!
//! Two swapped letters count as one mistake (`strsim::osa_distance`). A name is suggested only if the
//! distance is at most a third of the length.

/// Maximum length of a name, bytes. A longer one gets no suggestion.
const NAME_MAX: usize = 64;

/// The fix for the unknown field `name` in a section that has the fields `known`.
pub(crate) fn for_field(name: &str, known: &[&'static str]) -> String {
    match (section_of(name), renamed(name, known).or_else(|| nearest(name, known.iter().copied()))) {
        (Some(home), _) => format!("move it to {home}"),
        (None, Some(near)) => format!("did you mean `{near}`?"),
        (None, None) => format!("remove it; known here: {}", listed(known)),
    }
}

/// The fix for a `word` that is none of `choices`.
pub(crate) fn for_choice(word: &str, choices: &[&str]) -> String {
    let in_other_case = choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(word));
    match in_other_case.or_else(|| nearest(word, choices.iter().copied())) {
        Some(near) => format!("did you mean `{near}`? Known: {}", listed(choices)),
        None => format!("use one of {}", listed(choices)),
    }
}

fn listed(words: &[&str]) -> String {
    Vec::from_iter(words.iter().map(|word| format!("`{word}`"))).join(", ")
}

/// The candidate that is most similar to `name`, if it is similar enough for a typing error.
pub(crate) fn nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if name.len() > NAME_MAX {
        return None;
    }
    let lower = name.to_ascii_lowercase().replace('-', "_");
    let allowed = (name.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .map(|c| (strsim::osa_distance(&lower, &c.to_ascii_lowercase()), c))
        .filter(|(d, _)| *d <= allowed)
        .min_by_key(|(d, _)| *d)
        .map(|(_, c)| c)
}

/// Fields of earlier versions of Prometheus, and their names today.
const RENAMED: &[(&str, &str)] = &[
    ("scrape_classic_histograms", "always_scrape_classic_histograms"),
    ("target_groups", "static_configs"),
    ("retention_time", "time"),
    ("retention_size", "size"),
];

/// Today's name of a field that Prometheus has renamed, if it is one of `known`.
fn renamed(name: &str, known: &[&'static str]) -> Option<&'static str> {
    RENAMED.iter().find(|(old, new)| *old == name && known.contains(new)).map(|(_, new)| *new)
}

/// The section where a field that is often misplaced belongs.
fn section_of(name: &str) -> Option<&'static str> {
    Some(match name {
        "scrape_interval" | "scrape_timeout" => "`global:` or an entry of `scrape_configs:`",
        "evaluation_interval" | "external_labels" => "`global:`",
        "job_name" | "metrics_path" | "honor_labels" => "an entry of `scrape_configs:`",
        "static_configs" | "file_sd_configs" | "http_sd_configs" => "an entry of `scrape_configs:`",
        "relabel_configs" | "metric_relabel_configs" => "an entry of `scrape_configs:`",
        "targets" | "labels" => "an entry of `static_configs:`",
        "ca_file" | "cert_file" | "key_file" | "insecure_skip_verify" | "server_name" => "`tls_config:`",
        "username" | "password" | "password_file" => "`basic_auth:`",
        "credentials" | "credentials_file" => "`authorization:`",
        "alertmanagers" => "`alerting:`",
        "source_labels" | "target_label" => "an entry of `relabel_configs:` or `metric_relabel_configs:`",
        "tsdb" | "exemplars" => "`storage:`",
        "retention" | "out_of_order_time_window" => "`storage.tsdb:`",
        "cluster" => "`koios:`",
        "rule_files" | "scrape_configs" | "remote_write" | "remote_read" => "the top level of the file",
        "groups" => "a rule file that `rule_files:` names",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_slips_and_nothing_else() {
        let known = ["scrape_interval", "scrape_timeout", "job_name"];
        assert_eq!(nearest("scrape_intervall", known), Some("scrape_interval"));
        assert_eq!(nearest("jobname", known), Some("job_name"));
        assert_eq!(nearest("scrape-timeout", known), Some("scrape_timeout"));
        assert_eq!(nearest("jbo_name", known), Some("job_name"));
        assert_eq!(nearest("colour", known), None);
        assert_eq!(nearest(&"x".repeat(1000), known), None);
        assert_eq!(
            renamed("scrape_classic_histograms", &["always_scrape_classic_histograms"]),
            Some("always_scrape_classic_histograms")
        );
        assert_eq!(renamed("target_groups", &["job_name"]), None);
        assert_eq!(section_of("targets"), Some("an entry of `static_configs:`"));
    }
}
