//! Checks that all metrics and JSON fields of an earlier release still exist, because dashboards and scripts use them.

use std::time::Duration;

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::{Exporter, Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Every `koios_` metric of release 4e4120c.
const METRICS: &str = "\
    koios_actor_mailroom_depth koios_actor_restarts_total koios_actor_up koios_bucket_blocks \
    koios_bucket_blocks_damaged koios_build_info koios_cluster_block_views_differing \
    koios_cluster_coverage_minutes koios_cluster_duplicate_names koios_cluster_health koios_cluster_nodes \
    koios_cluster_nodes_warming koios_cluster_peers_unreached koios_cluster_views_differing \
    koios_cluster_views_total koios_compact_groups_todo koios_compact_read_bytes_total \
    koios_compact_samples_total koios_compact_written_bytes_total koios_fragments_full_total \
    koios_fragments_split_total koios_fragments_stopped_total koios_fragments_total \
    koios_gossip_frames_total koios_gossip_identities koios_gossip_identity_bytes \
    koios_gossip_identity_bytes_limit koios_gossip_ids_dead koios_gossip_ids_known koios_gossip_ids_live \
    koios_gossip_keys_limit koios_gossip_keys_max koios_gossip_running koios_gossip_sent_bytes_total \
    koios_gossip_state_bytes koios_gossip_task_restarts_total koios_gossip_value_bytes_limit \
    koios_gossip_value_bytes_max koios_gossip_values_blocked_total koios_local_blocks_removed_total \
    koios_panics_total koios_peer_bytes_total koios_query_fragments_missing_total \
    koios_query_fragments_split_total koios_query_full_total koios_query_heads_left_total \
    koios_query_hedges_denied_total koios_query_hedges_total koios_query_hedges_won_total \
    koios_query_incomplete_total koios_query_partial_total koios_query_push_declined_total \
    koios_query_pushed_total koios_query_retries_denied_total koios_query_self_reads_total \
    koios_query_unanswered_total koios_remote_write_bytes_in_flight koios_remote_write_bytes_total \
    koios_remote_write_exemplars_rejected_total koios_remote_write_exemplars_total \
    koios_remote_write_requests_total koios_remote_write_samples_rejected_total \
    koios_remote_write_samples_total koios_remote_write_series_dropped_total \
    koios_remote_write_unsupported_total koios_safe_to_stop koios_scrape_samples_per_second \
    koios_scrape_slots koios_scrape_slots_lingering koios_scrape_slots_moved koios_scrape_targets \
    koios_sd_empty_lists_doubted_total koios_sd_leads koios_sd_requests_total koios_store_cache_bytes \
    koios_store_index_cache_hits_total koios_store_index_cache_items \
    koios_store_index_cache_items_size_bytes koios_store_index_cache_requests_total \
    koios_store_series_data_fetched_total koios_store_series_data_size_fetched_bytes_total \
    koios_store_series_data_size_touched_bytes_total koios_store_series_data_touched_total \
    koios_uploads_failed_total koios_wal_adopt_failures_total koios_wal_adopted_blocks_total \
    koios_wal_adopted_total koios_wal_ship_failures_total koios_wal_ship_lag_seconds \
    koios_wal_ship_removed_total koios_wal_shipped_bytes_total koios_wal_shipped_objects_total";

/// Responses of release 4e4120c: path, and the fields that scripts may read.
const FIELDS: &[(&str, &str)] = &[
    (
        "/api/v1/cluster",
        "observer generatedAt cluster epoch ringHash health/state health/level health/sentence health/disagree \
         health/issues agreement/line agreement/ready agreement/agreeing agreement/differing agreement/otherBlocks \
         coverage/hours coverage/strip coverage/missing coverage/single lastEvent nodes/0/name",
    ),
    (
        "/api/v1/cluster/nodes",
        "observer nodes/0/name nodes/0/state nodes/0/since nodes/0/reachable nodes/0/zone nodes/0/http nodes/0/grpc \
         nodes/0/gossip nodes/0/version nodes/0/roles nodes/0/weight nodes/0/generation nodes/0/bucket \
         nodes/0/blocksDigest nodes/0/ringHash nodes/0/agrees nodes/0/head/minTime nodes/0/head/seriesLog2 \
         nodes/0/head/sole nodes/0/head/zone_sole nodes/0/head/holes nodes/0/head/lost_alone",
    ),
    (
        "/api/v1/cluster/ownership",
        "observer count slots uncovered double slotsByNode standsStill targets/0/key targets/0/job targets/0/url \
         targets/0/labels targets/0/slots/0/slot targets/0/slots/0/owner targets/0/slots/0/scrapers",
    ),
    ("/api/v1/cluster/coverage", "observer hours strip columns/0/from columns/0/until columns/0/cover weak"),
    (
        "/api/v1/cluster/events",
        "observer last events/0/seq events/0/at events/0/observer events/0/kind events/0/node events/0/what \
         events/0/why",
    ),
    (
        "/api/v1/cluster/explain?query=up",
        "observer lines selects/0/matchers selects/0/from selects/0/until selects/0/ask/0/node selects/0/ask/0/own \
         selects/0/ask/0/blocks selects/0/ask/0/wholeBucket selects/0/ask/0/why selects/0/notAsked selects/0/missing",
    ),
    ("/api/v1/cluster/jobs", "observer jobs"),
];

/// Paths with fields that were renamed.
const NEW_FIELDS: &[(&str, &str)] = &[
    ("/api/v1/cluster/scrape-assignments", "unscrapedSlots duplicateSlots assignmentsFrozen"),
    ("/api/v1/cluster/compactions", "compactions"),
    ("/api/v1/cluster/coverage", "timeline problems"),
];

/// A node that scrapes one target, with a bucket that other nodes could share or with its own directory. The node is
/// last, so that it ends first.
async fn node(has_bucket: bool) -> (tempfile::TempDir, Exporter, Node) {
    let dir = scratch();
    let target = Exporter::start("t", Behaviour::Series(3)).await;
    let config = dir.path().join("prometheus.yml");
    let text = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\n\
         scrape_configs: [{{job_name: probe, static_configs: [{{targets: ['{0}']}}], \
         http_sd_configs: [{{url: 'http://{0}/targets'}}]}}]\n",
        target.addr
    );
    std::fs::write(&config, text).expect("configuration");
    let bucket = dir.path().join("bucket.yml");
    let text = format!("type: FILESYSTEM\nconfig:\n  directory: {}\n", dir.path().join("bucket").display());
    std::fs::write(&bucket, text).expect("bucket file");
    let spec = NodeSpec::new("solo", dir.path()).config(&config);
    let spec =
        if has_bucket { spec.arg(format!("--objstore.config-file={}", bucket.display())) } else { spec };
    let node = spec.start();
    node.ready().await;
    (dir, target, node)
}

#[tokio::test]
async fn every_old_metric_is_exported() {
    let (_dir, _target, shared) = node(true).await;
    let (_own_dir, _own_target, own) = node(false).await;
    until("all metrics", TIMEOUT, || async {
        let text = shared.api().get("/metrics", &[]).await?.1 + &own.api().get("/metrics", &[]).await?.1;
        let has = |name: &&str| text.contains(&format!("\n# TYPE {name} "));
        let missing: Vec<&str> = METRICS.split_whitespace().filter(|name| !has(name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("missing: {missing:?}")) }
    })
    .await;
}

#[tokio::test]
async fn every_old_field_of_the_cluster_is_answered() {
    let (_dir, _target, node) = node(true).await;
    for (path, fields) in FIELDS.iter().chain(NEW_FIELDS) {
        until("all fields", TIMEOUT, || async {
            let data = node.api().data(path, &[]).await?;
            let is_missing = |field: &&str| data.pointer(&format!("/{field}")).is_none();
            let missing: Vec<&str> = fields.split_whitespace().filter(is_missing).collect();
            if missing.is_empty() { Ok(()) } else { Err(format!("{path} lacks {missing:?}: {data}")) }
        })
        .await;
    }
}
