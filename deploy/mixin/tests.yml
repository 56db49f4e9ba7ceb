# Unit tests of the rules: `koios test rules tests.yml`, or the same with promtool.
# Each problem lasts from minute 30 to minute 90. Its alert, and no other, fires then, but neither before nor long after.
# Job "other" is a Prometheus with the same problem.
rule_files: [rules/koios-recording.rules.yml, rules/koios-alerts.rules.yml, thanos-names.rules.yml]
evaluation_interval: 10m
group_eval_order: [koios-recording, koios-cluster, koios-ingestion, koios-storage, koios-queries, koios-rules, koios-thanos-names]

tests:
  - name: KoiosNodeDown
    interval: 1m
    input_series:
      - {series: 'koios_build_info{job="koios",instance="a"}', values: 1x29 stale}
      - {series: 'up{job="koios",instance="a"}', values: 1x29 0x59 1x240}
      - {series: 'up{job="other",instance="a"}', values: 1x29 0x59 1x240}
    promql_expr_test:
      - &before {expr: ALERTS, eval_time: 20m, exp_samples: []}
      - &after {expr: ALERTS, eval_time: 300m, exp_samples: []}
      - expr: &firing count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNodeDown",job="koios"}', value: 1}]

  - name: KoiosNodeNotReady
    interval: 1m
    input_series:
      - &node {series: 'koios_build_info{job="koios",instance="a"}', values: 1x330}
      - {series: 'prometheus_ready{job="koios",instance="a"}', values: 1x29 0x59 1x240}
      - {series: 'prometheus_ready{job="other",instance="a"}', values: 1x29 0x59 1x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNodeNotReady",job="koios"}', value: 1}]

  - name: KoiosEndpointDown
    interval: 1m
    input_series:
      - {series: 'koios_endpoint_up{job="koios",instance="a",name="site=west"}', values: 1x29 0x59 1x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosEndpointDown",job="koios"}', value: 1}]

  - name: KoiosNodeInTrouble
    interval: 1m
    input_series:
      - {series: 'koios_cluster_node_trouble{job="koios",instance="a",reason="disk"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNodeInTrouble",job="koios"}', value: 1}]

  - name: KoiosDiskFillingUp
    interval: 1m
    input_series:
      - {series: 'koios_storage_disk_available_bytes{job="koios",instance="a"}', values: 50x29 4x59 50x240}
      - {series: 'koios_storage_disk_used_bytes{job="koios",instance="a"}', values: 50x29 96x59 50x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosDiskFillingUp",job="koios"}', value: 1}]

  - name: KoiosSeriesBudgetNearlyUsed
    interval: 1m
    input_series:
      - {series: 'koios_series_budget_used{job="koios",instance="a"}', values: 50x29 85x59 50x240}
      - {series: 'koios_series_budget_max{job="koios",instance="a"}', values: 100x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosSeriesBudgetNearlyUsed",job="koios"}', value: 1}]

  - name: KoiosNodeRestarting
    interval: 1m
    input_series:
      - *node
      - {series: 'process_start_time_seconds{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'process_start_time_seconds{job="other",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNodeRestarting",job="koios"}', value: 1}]

  - name: KoiosClusterDegraded
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_cluster_health{job="koios",instance="a",state="degraded"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosClusterDegraded",job="koios"}', value: 1}]

  - name: KoiosClusterBroken
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_cluster_health{job="koios",instance="a",state="broken"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosClusterBroken",job="koios"}', value: 1}]

  - name: KoiosPeersUnreachable
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_cluster_peers_unreached{job="koios",instance="a"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosPeersUnreachable",job="koios"}', value: 1}]

  - name: KoiosNodesDisagree
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_cluster_nodes_disagreeing{job="koios",instance="a"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNodesDisagree",job="koios"}', value: 1}]

  - name: KoiosInternalError
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_panics_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosInternalError",job="koios"}', value: 1}]

  - name: KoiosConfigReloadFailed
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_config_last_reload_successful{job="koios",instance="a"}', values: 1x29 0x59 1x240}
      - {series: 'prometheus_config_last_reload_successful{job="other",instance="a"}', values: 1x29 0x59 1x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosConfigReloadFailed",job="koios"}', value: 1}]

  - name: KoiosConfigurationProblem
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_configuration_problems{job="koios",instance="a",kind="invalid"}', values: 0x29 1x59 0x240}
      - {series: 'koios_configuration_problems{job="koios",instance="a",kind="differs"}', values: 0x59 1x25 0x244}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosConfigurationProblem",job="koios"}', value: 1}]

  - name: KoiosDiscoveryFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_sd_refresh_failures_total{job="koios",instance="a",mechanism="http"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_sd_refresh_failures_total{job="other",instance="a",mechanism="http"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosDiscoveryFailing",job="koios"}', value: 1}]

  - name: KoiosScrapeLimitExceeded
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_target_scrapes_exceeded_sample_limit_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_target_scrapes_exceeded_body_size_limit_total{job="koios",instance="a"}', values: 0x330}
      - {series: 'prometheus_target_scrapes_exceeded_sample_limit_total{job="other",instance="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_target_scrapes_exceeded_body_size_limit_total{job="other",instance="a"}', values: 0x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosScrapeLimitExceeded",job="koios"}', value: 1}]

  - name: KoiosSeriesNearLimit
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_tsdb_head_series{job="koios",instance="a"}', values: 900x29 950x59 900x240}
      - {series: 'koios_head_series_max{job="koios",instance="a"}', values: 1000x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosSeriesNearLimit",job="koios"}', value: 1}]

  - name: KoiosSeriesRefused
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_head_series_limit_refused_samples_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosSeriesRefused",job="koios"}', value: 1}]

  - name: KoiosSeriesSourceRefused
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_head_refused_source_samples{job="koios",instance="a",reason="memory",metric="m",label="id"}', values: _x30 6+1x59 stale}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosSeriesSourceRefused",job="koios"}', value: 1}]

  - name: KoiosRemoteWriteFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_remote_write_requests_total{job="koios",instance="a",outcome="again"}', values: 5x29 6+1x59 65x240}
      - {series: 'koios_remote_write_requests_total{job="koios",instance="a",outcome="stored"}', values: 0+9x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRemoteWriteFailing",job="koios"}', value: 1}]

  - name: KoiosRemoteWriteSamplesRejected
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_remote_write_samples_rejected_total{job="koios",instance="a",reason="too_old"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRemoteWriteSamplesRejected",job="koios"}', value: 1}]

  - name: KoiosRemoteWriteQueueBehind
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_remote_write_queue_delay_seconds{job="koios",instance="a",remote_name="q"}', values: 5x29 600x59 5x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRemoteWriteQueueBehind",job="koios"}', value: 1}]

  - name: KoiosRemoteWriteQueueFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_remote_storage_samples_failed_total{job="koios",instance="a",remote_name="q"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_remote_storage_samples_total{job="koios",instance="a",remote_name="q"}', values: 10+2x330}
      - {series: 'prometheus_remote_storage_samples_failed_total{job="other",instance="a",remote_name="q"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_remote_storage_samples_total{job="other",instance="a",remote_name="q"}', values: 10+2x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRemoteWriteQueueFailing",job="koios"}', value: 1}]

  - name: KoiosUploadsFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_uploads_failed_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosUploadsFailing",job="koios"}', value: 1}]

  - name: KoiosBucketUnreadable
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_tsdb_reloads_failures_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_tsdb_reloads_failures_total{job="other",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosBucketUnreadable",job="koios"}', value: 1}]

  - name: KoiosWalArchiveFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_wal_archive_failures_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosWalArchiveFailing",job="koios"}', value: 1}]

  - name: KoiosBackupOverdue
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_backup_interval_seconds{job="koios",instance="a"}', values: 600x330}
      - {series: 'koios_backup_last_success_timestamp_seconds{job="koios",instance="a"}', values: 0+60x29 1740x59 5400+60x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosBackupOverdue",job="koios"}', value: 1}]

  - name: KoiosWalCorrupted
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_tsdb_wal_corruptions_total{job="koios",instance="a"}', values: 0x29 1x300}
      - {series: 'process_start_time_seconds{job="koios",instance="a"}', values: 0x29 1800x300}
      - {series: 'prometheus_tsdb_wal_corruptions_total{job="other",instance="a"}', values: 0x29 1x300}
      - {series: 'process_start_time_seconds{job="other",instance="a"}', values: 0x29 1800x300}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosWalCorrupted",job="koios"}', value: 1}]

  - name: KoiosBlockDamaged
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_bucket_blocks_damaged{job="koios",instance="a"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosBlockDamaged",job="koios"}', value: 1}]

  - name: KoiosBlockCopiesFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_block_copies_failed_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosBlockCopiesFailing",job="koios"}', value: 1}]

  - name: KoiosCompactionFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'thanos_compact_group_compactions_failures_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'thanos_compact_group_compactions_failures_total{job="other",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosCompactionFailing",job="koios"}', value: 1}]

  - name: KoiosDataMissing
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_cluster_coverage_minutes{job="koios",instance="a",cover="missing"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosDataMissing",job="koios"}', value: 1}]

  - name: KoiosQueriesFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_http_requests_total{job="koios",instance="a",handler="/api/v1/query",code="503"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_http_requests_total{job="koios",instance="a",handler="/api/v1/query",code="200"}', values: 0+5x330}
      - {series: 'prometheus_http_requests_total{job="koios",instance="a",handler="/api/v1/query",code="400"}', values: 0+4x330}
      - {series: 'prometheus_http_requests_total{job="other",instance="a",handler="/api/v1/query",code="503"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_http_requests_total{job="other",instance="a",handler="/api/v1/query",code="200"}', values: 0+5x330}
      - {series: 'prometheus_http_requests_total{job="other",instance="a",handler="/api/v1/query",code="400"}', values: 0+4x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosQueriesFailing",job="koios"}', value: 1}]
    alert_rule_test:
      - alertname: KoiosQueriesFailing
        eval_time: 80m
        exp_alerts:
          - exp_labels: {job: koios, instance: a, severity: critical}
            exp_annotations:
              summary: Queries of Koios fail.
              description: a answers 10% of queries with a server error.
              runbook: docs/operate/runbooks/KoiosQueriesFailing.md

  - name: KoiosNodeOverloaded
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_fragment_requests_waiting{job="koios",instance="a"}', values: 0x29 1x59 0x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNodeOverloaded",job="koios"}', value: 1}]

  - name: KoiosRequestMemoryExhausted
    interval: 1m
    input_series:
      - *node
      - {series: 'koios_request_memory_failed_total{job="koios",instance="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRequestMemoryExhausted",job="koios"}', value: 1}]

  - name: KoiosRuleEvaluationsFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_rule_evaluation_failures_total{job="koios",instance="a",rule_group="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_rule_evaluation_failures_total{job="other",instance="a",rule_group="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRuleEvaluationsFailing",job="koios"}', value: 1}]

  - name: KoiosRuleEvaluationsMissed
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_rule_group_iterations_missed_total{job="koios",instance="a",rule_group="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_rule_group_iterations_missed_total{job="other",instance="a",rule_group="a"}', values: 5x29 6+1x59 65x240}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosRuleEvaluationsMissed",job="koios"}', value: 1}]

  - name: KoiosNotificationsFailing
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_notifications_errors_total{job="koios",instance="a",alertmanager="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_notifications_sent_total{job="koios",instance="a",alertmanager="a"}', values: 10+2x330}
      - {series: 'prometheus_notifications_errors_total{job="other",instance="a",alertmanager="a"}', values: 5x29 6+1x59 65x240}
      - {series: 'prometheus_notifications_sent_total{job="other",instance="a",alertmanager="a"}', values: 10+2x330}
    promql_expr_test:
      - *before
      - *after
      - expr: *firing
        eval_time: 80m
        exp_samples: [{labels: '{alertname="KoiosNotificationsFailing",job="koios"}', value: 1}]

  - name: recorded series
    interval: 1m
    input_series:
      - *node
      - {series: 'prometheus_tsdb_head_samples_appended_total{job="koios",instance="a",type="float"}', values: 0+120x20}
      - {series: 'prometheus_tsdb_head_samples_appended_total{job="koios",instance="a",type="histogram"}', values: 0+60x20}
      - {series: 'prometheus_http_requests_total{job="koios",instance="a",handler="/api/v1/query_range",code="200"}', values: 0+60x20}
      - {series: 'prometheus_http_requests_total{job="koios",instance="a",handler="/metrics",code="500"}', values: 0+60x20}
    promql_expr_test:
      - {expr: 'sum(instance:koios_samples_appended:rate5m)', eval_time: 10m, exp_samples: [{labels: '{}', value: 3}]}
      - {expr: 'sum(instance_code:koios_queries:rate5m)', eval_time: 10m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'sum(instance:koios_query_errors:ratio_rate5m)', eval_time: 10m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'sum(http_requests_total{handler="query_range"})', eval_time: 10m, exp_samples: [{labels: '{}', value: 600}]}
