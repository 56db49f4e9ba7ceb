# Optional: records metrics of Koios under the names that dashboards and alerts for Thanos read.
groups:
  - name: koios-thanos-names
    rules:
      - record: thanos_store_index_cache_requests_total
        expr: koios_store_index_cache_requests_total
      - record: thanos_store_index_cache_hits_total
        expr: koios_store_index_cache_hits_total
      - record: thanos_store_index_cache_items
        expr: koios_store_index_cache_items
      - record: thanos_store_index_cache_items_size_bytes
        expr: koios_store_index_cache_items_size_bytes
      - record: thanos_blocks_meta_syncs_total
        expr: prometheus_tsdb_reloads_total and on (cluster, namespace, job, instance) koios_build_info
      - record: thanos_blocks_meta_sync_failures_total
        expr: prometheus_tsdb_reloads_failures_total and on (cluster, namespace, job, instance) koios_build_info
      - record: thanos_query_concurrent_gate_queries_max
        expr: prometheus_engine_queries_concurrent_max and on (cluster, namespace, job, instance) koios_build_info
      - record: thanos_rule_config_last_reload_successful
        expr: prometheus_config_last_reload_successful and on (cluster, namespace, job, instance) koios_build_info
      - record: http_requests_total
        expr: |-
          label_replace(prometheus_http_requests_total{handler=~"/api/v1/(query|query_range|receive)"}, "handler", "$1", "handler", "/api/v1/(.+)")
          and on (cluster, namespace, job, instance) koios_build_info
      - record: http_request_duration_seconds_bucket
        expr: |-
          label_replace(prometheus_http_request_duration_seconds_bucket{handler=~"/api/v1/(query|query_range|receive)"}, "handler", "$1", "handler", "/api/v1/(.+)")
          and on (cluster, namespace, job, instance) koios_build_info
      - record: http_request_duration_seconds_sum
        expr: |-
          label_replace(prometheus_http_request_duration_seconds_sum{handler=~"/api/v1/(query|query_range|receive)"}, "handler", "$1", "handler", "/api/v1/(.+)")
          and on (cluster, namespace, job, instance) koios_build_info
      - record: http_request_duration_seconds_count
        expr: |-
          label_replace(prometheus_http_request_duration_seconds_count{handler=~"/api/v1/(query|query_range|receive)"}, "handler", "$1", "handler", "/api/v1/(.+)")
          and on (cluster, namespace, job, instance) koios_build_info
