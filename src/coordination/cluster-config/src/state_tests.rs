//! Tests which configuration a node uses at its start, depending on the files on its disk.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use koios_cluster::{ConfigurationSource, KeyRing};

use crate::content::ConfigurationContent;
use crate::state::NodeConfiguration;
use crate::stored::{ConfigurationDir, ConfigurationOrigin};

fn ring() -> Arc<KeyRing> {
    Arc::new(KeyRing::new("c", &[]))
}

fn start(file: Option<&Path>, storage: &Path, now_ms: i64) -> NodeConfiguration {
    let mut config = file.map(|file| koios_config::load(file).unwrap()).unwrap_or_default();
    let selected = NodeConfiguration::select(&mut config, storage);
    let settings = crate::node_settings::NodeSettings::open(config, storage, now_ms);
    let node = NodeConfiguration::new(selected, settings, storage, ring(), true);
    node.record_file_time(now_ms);
    node
}

/// Saves a configuration as if it had come from the cluster.
fn keep(text: &str, storage: &Path) -> ConfigurationContent {
    let content = ConfigurationContent::of(&koios_config::parse(text, "p.yml").unwrap(), 3, false);
    let dir = ConfigurationDir::below(storage);
    dir.save(&content).unwrap();
    dir.save_origin(&ConfigurationOrigin { from: "n1".into(), ..ConfigurationOrigin::default() }).unwrap();
    content
}

#[test]
fn a_restart_does_not_make_an_old_file_new() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("p.yml");
    let since = |text: &str, now_ms| {
        fs::write(&file, text).unwrap();
        start(Some(&file), dir.path(), now_ms).record().since
    };
    assert_eq!(since("scrape_configs: [{job_name: a}]", 10), 10);
    assert_eq!(since("# a remark\r\nscrape_configs:\r\n- job_name: a\r\n", 20), 10);
    assert_eq!(since("scrape_configs: [{job_name: b}]", 30), 30);
}

#[test]
fn what_was_kept_is_in_force_until_there_is_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let none = start(None, dir.path(), 10);
    assert!(!none.has_jobs() && !none.is_decided());
    let content = keep("scrape_configs: [{job_name: a}]", dir.path());
    let kept = start(None, dir.path(), 10);
    assert_eq!((kept.record().source, kept.record().digest), (ConfigurationSource::Cluster, content.digest));
    assert!(kept.is_decided() && kept.described() == "the cluster's, from n1", "{}", kept.described());
    // A reload without a file does not change it.
    kept.replace_with(&start(None, dir.path(), 11), 11);
    assert_eq!(kept.record().source, ConfigurationSource::Cluster);
    let file = dir.path().join("p.yml");
    fs::write(&file, "scrape_configs: [{job_name: b}]").unwrap();
    kept.replace_with(&start(Some(&file), dir.path(), 12), 12);
    assert_eq!((kept.record().source, kept.record().since), (ConfigurationSource::File, 12));
    assert!(!start(None, dir.path(), 13).has_jobs(), "the cluster's is gone from the disk");
}

#[test]
fn a_kept_configuration_that_does_not_load_keeps_no_node_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    let mut content = keep("scrape_configs: [{job_name: a}]", dir.path());
    // An unknown field, as a later version may write it.
    content.text = "scrape_configs: [{job_name: a, teleport: true}]".into();
    ConfigurationDir::below(dir.path()).save(&content).unwrap();
    let node = start(None, dir.path(), 10);
    assert!(!node.has_jobs() && node.record().is_partial);
    let line = serde_json::json!(node.compared())["lines"][0].to_string();
    assert!(line.contains("teleport"), "{line}");
    fs::write(dir.path().join("cluster/configuration/content.json"), "{").unwrap();
    assert!(start(None, dir.path(), 10).record().is_partial);
}
