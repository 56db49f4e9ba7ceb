# Every field that is read, once.
global:
  scrape_interval: 30s
  scrape_timeout: 20s
  scrape_protocols: [PrometheusProto, OpenMetricsText1.0.0, OpenMetricsText0.0.1, PrometheusText1.0.0, PrometheusText0.0.4]
  evaluation_interval: 1m30s
  rule_query_offset: 10s
  external_labels: {cluster: eu1}
  query_log_file: query.log
  scrape_failure_log_file: /var/log/scrapes.log
  body_size_limit: 64MB
  sample_limit: 100000
  target_limit: 1000
  label_limit: 60
  label_name_length_limit: 200
  label_value_length_limit: 4096
  keep_dropped_targets: 100
  metric_name_validation_scheme: utf8
  metric_name_escaping_scheme: allow-utf-8
  scrape_native_histograms: true
  convert_classic_histograms_to_nhcb: true
  always_scrape_classic_histograms: true
  extra_scrape_metrics: true
runtime: {gogc: 75}
rule_files: ['rules/*.yml', /etc/koios/rules.yml]
scrape_config_files: []
scrape_configs:
  - job_name: everything
    scrape_interval: 1m
    scrape_timeout: 15s
    scrape_protocols: [OpenMetricsText1.0.0]
    fallback_scrape_protocol: PrometheusText0.0.4
    metrics_path: /probe
    scheme: https
    params: {module: [http_2xx], target: [a, b]}
    honor_labels: true
    honor_timestamps: false
    track_timestamps_staleness: true
    enable_compression: false
    body_size_limit: 1MiB
    sample_limit: 5000
    target_limit: 10
    label_limit: 30
    label_name_length_limit: 100
    label_value_length_limit: 1000
    keep_dropped_targets: 5
    native_histogram_bucket_limit: 160
    native_histogram_min_bucket_factor: 1.1
    metric_name_validation_scheme: legacy
    metric_name_escaping_scheme: underscores
    scrape_native_histograms: false
    convert_classic_histograms_to_nhcb: false
    always_scrape_classic_histograms: false
    extra_scrape_metrics: false
    basic_auth: {username: u, password: hunter2}
    tls_config: {ca_file: ca.pem, cert_file: c.pem, key_file: k.pem, server_name: n, insecure_skip_verify: true, min_version: TLS12, max_version: TLS13}
    proxy_url: http://user:hunter2@proxy:3128
    no_proxy: localhost,10.0.0.0/8
    proxy_connect_header: {X-Proxy: [hunter2]}
    follow_redirects: false
    enable_http2: false
    http_headers: {X-A: {values: [v], secrets: [hunter2], files: [f]}}
    static_configs: [{targets: ['a:1'], labels: {x: y}}]
    file_sd_configs: [{files: ['t/*.json'], refresh_interval: 30s}]
    http_sd_configs: [{url: 'https://u:hunter2@targets/list', refresh_interval: 30s, bearer_token: hunter2}, {url: 'http://targets/'}]
    relabel_configs: [{action: keep, source_labels: [x], regex: y}]
    metric_relabel_configs: [{action: drop, source_labels: [__name__], regex: z}]
  - job_name: bearer
    bearer_token: hunter2
  - job_name: token
    authorization: {type: Token, credentials: hunter2}
  - job_name: oauth
    oauth2: {client_id: i, client_secret: hunter2, token_url: 'https://t/token', scopes: [a], endpoint_params: {k: v}, tls_config: {ca_file: x}, proxy_from_environment: true}
alerting:
  alert_relabel_configs: [{regex: replica, action: labeldrop}]
  alertmanagers:
    - scheme: https
      path_prefix: /am
      timeout: 5s
      api_version: v2
      basic_auth: {username: u, password_file: p}
      static_configs: [{targets: ['am:9093']}]
      file_sd_configs: [{files: [am.yml]}]
      relabel_configs: [{source_labels: [__address__], regex: x, action: drop}]
      alert_relabel_configs: [{target_label: a, replacement: b}]
    - sigv4: {region: eu-west-1, access_key: a, secret_key: hunter2, profile: p, role_arn: r, external_id: e, use_fips_sts_endpoint: true, service_name: s}
remote_write:
  - url: https://u:hunter2@receiver/api/v1/receive
    name: far
    protobuf_message: io.prometheus.write.v2.Request
    remote_timeout: 20s
    headers: {X-Scope-OrgID: a}
    write_relabel_configs: [{source_labels: [__name__], regex: 'x.*', action: keep}]
    send_exemplars: true
    send_native_histograms: true
    round_robin_dns: true
    enable_http2: true
    authorization: {credentials_file: t}
    queue_config: {capacity: 5000, max_shards: 20, min_shards: 2, max_samples_per_send: 500, batch_send_deadline: 3s, min_backoff: 50ms, max_backoff: 10s, retry_on_http_429: true, sample_age_limit: 1h}
    metadata_config: {send: false, send_interval: 2m, max_samples_per_send: 100}
remote_read:
  - url: http://reader/api/v1/read
    name: old
    required_matchers: {job: x}
    remote_timeout: 30s
    headers: {X-A: b}
    read_recent: true
    filter_external_labels: false
    chunked_read_limit: 1000000
otlp:
  promote_resource_attributes: [service.name]
  translation_strategy: NoUTF8EscapingWithSuffixes
  keep_identifying_resource_attributes: true
  convert_histograms_to_nhcb: true
  allow_delta_temporality: true
  promote_scope_metadata: true
  label_name_underscore_sanitization: false
  label_name_preserve_multiple_underscores: false
  disable_target_info: true
storage:
  tsdb:
    out_of_order_time_window: 10m
    stale_series_compaction_threshold: 0.5
    chunk_encoding: {floats: xor2}
    retention: {time: 30d, size: 100GB, percentage: 80}
  exemplars: {max_exemplars: 1000}
tracing:
  client_type: http
  endpoint: collector:4318
  sampling_fraction: 0.1
  insecure: true
  tls_config: {insecure_skip_verify: true}
  headers: {Authorization: hunter2}
  compression: gzip
  timeout: 5s
koios:
  node: {name: n1, roles: [all], reserved_memory: 256MiB, log_level: warn}
  cluster: {name: c, zone: z, join: ['a', 'b:7946', '[::1]:7946'], static_peers: ['a:10901', '[::1]:10901'], secret_file: s, gossip_interval: 500ms, dead_node_retention: 10m}
  scrape: {replicas: 3}
  storage: {block_range: 30m, wal_sync: interval, wal_sync_interval: 2s, out_of_order_window: 1h, retention: 0, objstore_config_file: bucket.yml, wal_archive: always, wal_archive_interval: 30s, max_head_series: 1000000, max_series_per_metric: 100000, series_budgets: [{selector: '{team="shop"}', tenant: a, series: 5000}], cost_labels: [team]}
  store: {disk_cache_size: 5GiB, index_cache_size: 64MiB, rebalance_delay: 1m}
  compact: {enabled: true, include_thanos_blocks: true, concurrency: 4, memory_limit: 1GiB, disk_limit: 5GiB, segment_size: 64MiB, lease: 30s, consistency_delay: 1h, delete_delay: 24h, partial_upload_delete_delay: 3d, downsampling: false, downsample_5m_min_block_duration: 8h, downsample_1h_min_block_duration: 2d, retention_raw: 30d, retention_5m: 180d, retention_1h: 0, retention_overrides: [{selector: '{tenant_id="a"}', retention_raw: 60d}], replica_labels: [replica], only_node: n1}
  query: {timeout: 30s, max_concurrency: 5, max_samples: 1000, max_bytes: 1GiB, max_series: 100000, max_fetched_samples: 1000000, fragment_max_series: 50000, fragment_max_bytes: 512MiB, fragment_max_samples: 500000, fragment_split_series: 1000, fragment_split_bytes: 1MiB, hedging: false, push_down: false, lookback_delta: 2m, auto_downsampling: true, partial_response: false, self_check_interval: 10s, replica_labels: [replica, prometheus_replica]}
  receive: {label_limit: 50, label_name_length_limit: 100, label_value_length_limit: 2000, body_size_limit: 10MB, accept_ha_samples: true, ha_cluster_label: site, ha_replica_label: sender, ha_failover_timeout: 1m}
