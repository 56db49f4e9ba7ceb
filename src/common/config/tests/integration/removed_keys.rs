//! Keys that were removed below `koios:` are refused. An ignored one could shorten a retention.

use koios_config::parse;

const REMOVED: [(&str, &str); 6] = [
    ("cluster", "dead_node_grace"),
    ("storage", "ship_log ship_interval"),
    ("store", "cache_bytes index_cache_bytes settle"),
    (
        "compact",
        "others memory scratch abandoned_after downsample_5m_from downsample_1h_from retention_of deduplicate",
    ),
    ("query", "fragment_series fragment_bytes"),
    ("limits", "max_series max_labels max_label_name_length max_label_value_length max_body_size"),
];

#[test]
fn a_removed_key_is_an_unknown_field() {
    for (section, keys) in REMOVED {
        for (key, value) in keys.split(' ').flat_map(|key| [(key, "7"), (key, "null")]) {
            let why =
                parse(&format!("koios: {{{section}: {{{key}: {value}}}}}"), "").unwrap_err().to_string();
            let unknown = if section == "limits" { section } else { key };
            assert!(why.contains(&format!("unknown field `{unknown}`")), "{why}");
        }
    }
}
