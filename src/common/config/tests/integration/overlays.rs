//! Files that are merged into the configuration file.

use std::path::Path;

use koios_config::{Config, ConfigErrors, load_with_overlays};

/// Loads the first text with the others as its overlays. The files have their numbers as names.
fn load(dir: &Path, texts: &[&str]) -> Result<Config, ConfigErrors> {
    let files = Vec::from_iter((0..texts.len()).map(|number| dir.join(number.to_string())));
    files.iter().zip(texts).for_each(|(file, text)| std::fs::write(file, text).unwrap());
    load_with_overlays(&files[0], &files[1..])
}

#[test]
fn overlays_give_the_configuration_of_one_file() {
    let dir = tempfile::tempdir().unwrap();
    for (parts, whole) in [
        (&["", "rule_files: [a]", "# nothing"][..], "rule_files: [a]"),
        (&["rule_files: [a, b]", "rule_files: [b, c]", "rule_files:"], "rule_files: [a, b, c]"),
        (
            &["global: {external_labels: {a: NO, b: 1}}", "global: {external_labels: {b: 1.10, c: 007}}"],
            "global: {external_labels: {a: NO, b: 1.10, c: 007}}",
        ),
        (
            &[
                "global: {scrape_protocols: [PrometheusText0.0.4]}",
                "global: {scrape_protocols: [PrometheusProto]}",
            ],
            "global: {scrape_protocols: [PrometheusProto]}",
        ),
        // The secret and the path have the same line and column.
        (
            &[
                "scrape_configs: [{job_name: a, bearer_token:      x}]",
                "scrape_configs: [{job_name: b, bearer_token_file: y}]",
            ],
            "scrape_configs: [{job_name: a, bearer_token: x}, {job_name: b, bearer_token_file: y}]",
        ),
    ] {
        assert_eq!(load(dir.path(), parts).unwrap(), load(dir.path(), &[whole]).unwrap(), "{parts:?}");
    }
}

#[test]
fn an_error_names_its_file_and_shows_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let jobs = "scrape_configs: [{job_name: a}]";
    for (parts, place, cause) in [
        ([jobs, "\nremote_write: [{url: 'http://a', bearer_token: hunter22, nam: a}]"], "/1:2:", "`nam`"),
        ([jobs, "global: ["], "/1:", "not valid YAML"),
        ([jobs, jobs], "/1:1:", "job"),
        (["scrape_configs: {job_name: b}", jobs], "/0:1:", "an overlay has a list"),
        (["prometheus.yml", jobs], "/0:1:", "this is a single value"),
    ] {
        let shown = format!("{:#}", load(dir.path(), &parts).unwrap_err());
        assert!(shown.contains(place) && shown.contains(cause) && !shown.contains("hunter22"), "{shown}");
    }
}
