//! `--config.auto-reload`: a node follows the files of its configuration, also those of a ConfigMap.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{NodeSpec, scratch};

/// Replaces the files in `dir` as the kubelet does: it writes a new directory, and renames a link to that over `..data`.
pub(crate) fn swap_config_map(dir: &Path, version: &str, files: &[(&str, &str)]) {
    let version = format!("..{version}");
    fs::create_dir_all(dir.join(&version)).unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.join(&version).join(name), text).unwrap());
    symlink(&version, dir.join("..data_tmp")).unwrap();
    fs::rename(dir.join("..data_tmp"), dir.join("..data")).unwrap();
    for (name, _) in files.iter().filter(|(name, _)| !dir.join(name).exists()) {
        symlink(format!("..data/{name}"), dir.join(name)).unwrap();
    }
}

#[tokio::test]
async fn changed_files_are_loaded_and_a_broken_one_is_not() {
    let root = scratch();
    let dir = root.path().join("map");
    let config =
        |site: &str| format!("global: {{external_labels: {{site: {site}}}}}\nrule_files: ['*.rules']");
    let rules = |name: &str| format!("groups: [{{name: {name}, rules: [{{record: r, expr: '1'}}]}}]");
    let swap = |version, config: &str, group| {
        swap_config_map(&dir, version, &[("config.yml", config), ("a.rules", &rules(group))]);
    };
    swap("1", &config("first"), "g1");
    let spec = NodeSpec::new("n", root.path()).config(&dir.join("config.yml"));
    let node =
        spec.arg("--enable-feature=auto-reload-config").arg("--config.auto-reload-interval=1s").start();
    node.ready().await;
    let api = node.api();
    let shows = async |path: &str, text: &str| Ok(api.get(path, &[]).await?.1.contains(text));
    let is_loaded = async || api.metric("prometheus_config_last_reload_successful").await;

    swap("2", &config("second"), "g1");
    until_equal(true, async || shows("/api/v1/status/config", "second").await).await;
    swap("3", &config("second"), "g2");
    until_equal(true, async || shows("/api/v1/rules", "\"g2\"").await).await;
    swap("4", "global: [", "g2");
    until_equal(0.0, is_loaded).await;
    assert_eq!(shows("/api/v1/status/config", "second").await, Ok::<_, String>(true));
    swap("5", &config("second"), "g2");
    until_equal(1.0, is_loaded).await;
}
