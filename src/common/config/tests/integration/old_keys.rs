//! Renamed keys below `koios:` still work under their old names.

use koios_config::{Config, parse};

fn read(text: &str) -> Config {
    parse(text, "").unwrap_or_else(|e| panic!("{e}"))
}

const OLD: &str = "koios:
  cluster: {dead_node_grace: 7m}
  storage: {ship_log: always, ship_interval: 7s}
  store: {cache_bytes: 7GiB, index_cache_bytes: 7MiB, settle: 7m}
  compact:
    others: true
    memory: 7MiB
    scratch: 7GiB
    abandoned_after: 7h
    downsample_5m_from: 7h
    downsample_1h_from: 7d
    retention_of: [{selector: '{a=\"b\"}', retention_raw: 7d}]
    deduplicate: [seven]
  query: {fragment_series: 7, fragment_bytes: 7KiB}
  limits: {max_series: 7, max_labels: 8, max_label_name_length: 9, max_label_value_length: 10, max_body_size: 11KiB}
";

const NEW: &str = "koios:
  cluster: {dead_node_retention: 7m}
  storage: {wal_archive: always, wal_archive_interval: 7s, max_head_series: 7}
  store: {disk_cache_size: 7GiB, index_cache_size: 7MiB, rebalance_delay: 7m}
  compact:
    include_thanos_blocks: true
    memory_limit: 7MiB
    disk_limit: 7GiB
    partial_upload_delete_delay: 7h
    downsample_5m_min_block_duration: 7h
    downsample_1h_min_block_duration: 7d
    retention_overrides: [{selector: '{a=\"b\"}', retention_raw: 7d}]
    replica_labels: [seven]
  query: {fragment_split_series: 7, fragment_split_bytes: 7KiB}
  receive: {label_limit: 8, label_name_length_limit: 9, label_value_length_limit: 10, body_size_limit: 11KiB}
";

#[test]
fn every_old_key_sets_what_the_new_one_sets() {
    let (old, new) = (read(OLD), read(NEW));
    assert_eq!(old.koios, new.koios);
    assert_ne!(new.koios.receive, Config::default().koios.receive);
    assert!(new.renamed_keys().is_empty());
    assert_eq!(old.renamed_keys().len(), 21);
    let note =
        "`koios.limits.max_labels` is now called `koios.receive.label_limit`; the old name still works";
    assert!(old.renamed_keys().iter().any(|n| n == note), "{:?}", old.renamed_keys());
    assert!(!old.redacted_yaml().contains("ship_log"), "{}", old.redacted_yaml());
}

#[test]
fn the_new_key_wins() {
    let both = read("koios: {store: {settle: 1m, rebalance_delay: 3m}}");
    assert_eq!(both.koios.store.rebalance_delay_ms, 180_000);
    assert!(both.renamed_keys()[0].contains("different values"), "{:?}", both.renamed_keys());
    let alike = read("koios: {store: {settle: 3m, rebalance_delay: 3m}}");
    assert!(alike.renamed_keys()[0].ends_with("the old name still works"), "{:?}", alike.renamed_keys());
}

#[test]
fn hints_show_new_names() {
    let why = parse("koios: {store: {setle: 1m}}", "").unwrap_err().to_string();
    assert!(why.contains("rebalance_delay") && !why.contains("`settle`"), "{why}");
    let why = parse("koios: {limits: {max_lables: 1}}", "").unwrap_err().to_string();
    assert!(why.contains("unknown field `limits`"), "{why}");
}
