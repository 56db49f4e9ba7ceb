# Alerts for Koios itself. They need koios-recording.rules.yml and work with any job name:
# `and on (...) koios_build_info` tells Koios nodes from other programs with the same metrics.
groups:
  - name: koios-cluster
    rules:
      - alert: KoiosNodeDown
        expr: up == 0 and on (cluster, namespace, job, instance) last_over_time(koios_build_info[1d])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A Koios node cannot be scraped.
          description: '{{ $labels.instance }} does not answer on /metrics.'
          runbook: docs/operate/runbooks/KoiosNodeDown.md
      - alert: KoiosNodeNotReady
        expr: prometheus_ready == 0 and on (cluster, namespace, job, instance) koios_build_info
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: A Koios node is not ready.
          description: '{{ $labels.instance }} has been starting or stopping for 20 minutes.'
          runbook: docs/operate/runbooks/KoiosNodeNotReady.md
      - alert: KoiosNodeInTrouble
        expr: koios_cluster_node_trouble == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A Koios node leaves its work to the others.
          description: 'Check the {{ $labels.reason }} of {{ $labels.instance }}.'
          runbook: docs/operate/runbooks/KoiosNodeInTrouble.md
      - alert: KoiosDiskFillingUp
        expr: |-
          koios_storage_disk_available_bytes / (koios_storage_disk_available_bytes + koios_storage_disk_used_bytes) < 0.05
          or koios_storage_disk_available_bytes / (koios_storage_disk_available_bytes + koios_storage_disk_used_bytes) < 0.2
          and predict_linear(koios_storage_disk_available_bytes[6h], 86400) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of a Koios node will soon be full.
          description: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left.'
          runbook: docs/operate/runbooks/KoiosDiskFillingUp.md
      - alert: KoiosNodeRestarting
        expr: |-
          changes(process_start_time_seconds[30m]) > 3
          and on (cluster, namespace, job, instance) koios_build_info
        labels: {severity: warning}
        annotations:
          summary: A Koios node restarts often.
          description: '{{ $labels.instance }} started {{ $value }} times in 30 minutes.'
          runbook: docs/operate/runbooks/KoiosNodeRestarting.md
      - alert: KoiosClusterDegraded
        expr: max by (cluster, namespace, job) (koios_cluster_health{state="degraded"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A Koios cluster has a lasting problem.
          description: '/cluster of job {{ $labels.job }} names the problem and its fix.'
          runbook: docs/operate/runbooks/KoiosClusterDegraded.md
      - alert: KoiosClusterBroken
        expr: max by (cluster, namespace, job) (koios_cluster_health{state="broken"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A Koios cluster cannot do all its work.
          description: '/cluster of job {{ $labels.job }} names the problem and its fix.'
          runbook: docs/operate/runbooks/KoiosClusterBroken.md
      - alert: KoiosEndpointDown
        expr: max by (cluster, namespace, job, name) (koios_endpoint_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A site or another endpoint cannot be reached.
          description: 'No node of job {{ $labels.job }} reaches {{ $labels.name }}.'
          runbook: docs/operate/runbooks/KoiosEndpointDown.md
      - alert: KoiosPeersUnreachable
        expr: koios_cluster_peers_unreached > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A Koios node cannot connect to live peers.
          description: '{{ $labels.instance }} hears {{ $value }} nodes by gossip that it cannot call.'
          runbook: docs/operate/runbooks/KoiosPeersUnreachable.md
      - alert: KoiosNodesDisagree
        expr: koios_cluster_nodes_disagreeing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Koios nodes see different members.
          description: '{{ $value }} peers see other ready nodes than {{ $labels.instance }}.'
          runbook: docs/operate/runbooks/KoiosNodesDisagree.md
      - alert: KoiosInternalError
        expr: increase(koios_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A Koios node hit a bug.
          description: 'The log of {{ $labels.instance }} has a panic.'
          runbook: docs/operate/runbooks/KoiosInternalError.md
      - alert: KoiosConfigReloadFailed
        expr: |-
          prometheus_config_last_reload_successful == 0
          and on (cluster, namespace, job, instance) koios_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A Koios node could not load its configuration.
          description: '{{ $labels.instance }} still uses the previous configuration.'
          runbook: docs/operate/runbooks/KoiosConfigReloadFailed.md
      - alert: KoiosConfigurationProblem
        expr: koios_configuration_problems > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A part of the configuration of a Koios node is not in force, or is only on that node.
          description: '{{ $labels.instance }} has a problem of the kind {{ $labels.kind }}. /cluster names it.'
          runbook: docs/operate/runbooks/KoiosConfigurationProblem.md
  - name: koios-ingestion
    rules:
      - alert: KoiosDiscoveryFailing
        expr: |-
          increase(prometheus_sd_refresh_failures_total[10m]) > 0
          and on (cluster, namespace, job, instance) koios_build_info
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Service discovery of Koios fails.
          description: '{{ $labels.instance }} cannot refresh targets of {{ $labels.mechanism }}.'
          runbook: docs/operate/runbooks/KoiosDiscoveryFailing.md
      - alert: KoiosScrapeLimitExceeded
        expr: |-
          increase(prometheus_target_scrapes_exceeded_sample_limit_total[5m])
          + increase(prometheus_target_scrapes_exceeded_body_size_limit_total[5m]) > 0
          and on (cluster, namespace, job, instance) koios_build_info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Koios drops scrapes that exceed a limit.
          description: 'Targets of {{ $labels.instance }} exceed sample_limit or body_size_limit.'
          runbook: docs/operate/runbooks/KoiosScrapeLimitExceeded.md
      - alert: KoiosSeriesNearLimit
        expr: prometheus_tsdb_head_series / koios_head_series_max > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A Koios node is near its maximum of series.
          description: '{{ $labels.instance }} has {{ $value | humanizePercentage }} of max_head_series.'
          runbook: docs/operate/runbooks/KoiosSeriesNearLimit.md
      - alert: KoiosSeriesBudgetNearlyUsed
        expr: koios_series_budget_used / koios_series_budget_max > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A selector is near its budget of series.
          description: '{{ $labels.selector }} has {{ $value | humanizePercentage }} of its budget on {{ $labels.instance }}.'
          runbook: docs/operate/runbooks/KoiosSeriesBudgetNearlyUsed.md
      - alert: KoiosSeriesRefused
        expr: increase(koios_head_series_limit_refused_samples_total[5m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A Koios node refuses new series.
          description: '{{ $labels.instance }} has reached max_head_series.'
          runbook: docs/operate/runbooks/KoiosSeriesRefused.md
      - alert: KoiosSeriesSourceRefused
        expr: koios_head_refused_source_samples{reason!="series_limit"} > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: A Koios node refuses the new series of one source.
          description: >-
            {{ $labels.instance }} refuses new series with metric="{{ $labels.metric }}", target="{{ $labels.target }}" and
            job="{{ $labels.source_job }}". They differ in the label "{{ $labels.label }}". To drop them, use the relabel rule
            {source_labels: [__name__, {{ $labels.label }}], regex: "{{ or $labels.metric ".+" }};.+", action: drop}.
          runbook: docs/operate/runbooks/KoiosSeriesSourceRefused.md
      - alert: KoiosRemoteWriteFailing
        expr: instance:koios_remote_write_retries:ratio_rate5m > 0.05
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Koios cannot store remote write.
          description: '{{ $labels.instance }} asks senders to repeat {{ $value | humanizePercentage }} of their requests.'
          runbook: docs/operate/runbooks/KoiosRemoteWriteFailing.md
      - alert: KoiosRemoteWriteSamplesRejected
        expr: rate(koios_remote_write_samples_rejected_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Koios rejects received samples.
          description: '{{ $labels.instance }} rejects samples as {{ $labels.reason }}.'
          runbook: docs/operate/runbooks/KoiosRemoteWriteSamplesRejected.md
      - alert: KoiosRemoteWriteQueueBehind
        expr: min by (cluster, namespace, job, remote_name, url) (koios_remote_write_queue_delay_seconds) > 300
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: A remote write queue of Koios is behind.
          description: 'The queue {{ $labels.remote_name }} to {{ $labels.url }} is {{ $value | humanizeDuration }} behind.'
          runbook: docs/operate/runbooks/KoiosRemoteWriteQueueBehind.md
      - alert: KoiosRemoteWriteQueueFailing
        expr: |-
          sum by (cluster, namespace, job, remote_name, url) (
            rate(prometheus_remote_storage_samples_failed_total[5m]) and on (cluster, namespace, job, instance) koios_build_info
          )
          / sum by (cluster, namespace, job, remote_name, url) (rate(prometheus_remote_storage_samples_total[5m])) > 0.01
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: A receiver refuses samples that Koios sends.
          description: '{{ $labels.url }} refuses {{ $value | humanizePercentage }} of the samples of the queue {{ $labels.remote_name }}.'
          runbook: docs/operate/runbooks/KoiosRemoteWriteQueueFailing.md
  - name: koios-storage
    rules:
      - alert: KoiosUploadsFailing
        expr: increase(koios_uploads_failed_total[15m]) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: Koios cannot write or upload blocks.
          description: 'Recent samples of {{ $labels.instance }} do not reach the bucket.'
          runbook: docs/operate/runbooks/KoiosUploadsFailing.md
      - alert: KoiosBucketUnreadable
        expr: |-
          increase(prometheus_tsdb_reloads_failures_total[10m]) > 0
          and on (cluster, namespace, job, instance) koios_build_info
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: Koios cannot list its bucket.
          description: '{{ $labels.instance }} does not see new blocks.'
          runbook: docs/operate/runbooks/KoiosBucketUnreadable.md
      - alert: KoiosWalArchiveFailing
        expr: increase(koios_wal_archive_failures_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Koios cannot archive its WAL.
          description: 'Samples that only {{ $labels.instance }} has are not copied to the bucket.'
          runbook: docs/operate/runbooks/KoiosWalArchiveFailing.md
      - alert: KoiosBackupOverdue
        expr: |-
          time() - max by (cluster, namespace, job) (koios_backup_last_success_timestamp_seconds)
          > max by (cluster, namespace, job) (koios_backup_interval_seconds) * 1.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A Koios cluster has no recent complete backup.
          description: 'The scheduled backups of {{ $labels.job }} fail, are incomplete or take too long.'
          runbook: docs/operate/runbooks/KoiosBackupOverdue.md
      - alert: KoiosWalCorrupted
        expr: |-
          prometheus_tsdb_wal_corruptions_total > 0 and time() - process_start_time_seconds < 3 * 3600
          and on (cluster, namespace, job, instance) koios_build_info
        labels: {severity: warning}
        annotations:
          summary: A Koios node found damage in its WAL.
          description: '{{ $labels.instance }} could not replay all its samples at the last start.'
          runbook: docs/operate/runbooks/KoiosWalCorrupted.md
      - alert: KoiosBlockDamaged
        expr: koios_bucket_blocks_damaged > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A block of Koios cannot be read.
          description: '{{ $labels.instance }} sees {{ $value }} damaged blocks.'
          runbook: docs/operate/runbooks/KoiosBlockDamaged.md
      - alert: KoiosBlockCopiesFailing
        expr: increase(koios_block_copies_failed_total[15m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Koios cannot make second copies.
          description: 'Other nodes do not accept blocks of {{ $labels.instance }}.'
          runbook: docs/operate/runbooks/KoiosBlockCopiesFailing.md
      - alert: KoiosCompactionFailing
        expr: |-
          (increase(thanos_compact_group_compactions_failures_total[3h]) > 2
          or increase(prometheus_tsdb_compactions_failed_total[3h]) > 2)
          and on (cluster, namespace, job, instance) koios_build_info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Compactions of Koios fail.
          description: '{{ $labels.instance }} failed to merge blocks several times in three hours.'
          runbook: docs/operate/runbooks/KoiosCompactionFailing.md
  - name: koios-queries
    rules:
      - alert: KoiosDataMissing
        expr: max by (cluster, namespace, job) (koios_cluster_coverage_minutes{cover="missing"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Results of Koios may lack data.
          description: '{{ $value }} minutes of the last six hours may be incomplete.'
          runbook: docs/operate/runbooks/KoiosDataMissing.md
      - alert: KoiosQueriesFailing
        expr: instance:koios_query_errors:ratio_rate5m > 0.05
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Queries of Koios fail.
          description: '{{ $labels.instance }} answers {{ $value | humanizePercentage }} of queries with a server error.'
          runbook: docs/operate/runbooks/KoiosQueriesFailing.md
      - alert: KoiosNodeOverloaded
        expr: min_over_time(koios_fragment_requests_waiting[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A Koios node is too busy for the queries of its peers.
          description: 'Requests of other nodes wait at {{ $labels.instance }} all the time.'
          runbook: docs/operate/runbooks/KoiosNodeOverloaded.md
      - alert: KoiosRequestMemoryExhausted
        expr: increase(koios_request_memory_failed_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A Koios node has no memory for requests.
          description: 'Requests to {{ $labels.instance }} fail for lack of memory.'
          runbook: docs/operate/runbooks/KoiosRequestMemoryExhausted.md
  - name: koios-rules
    rules:
      - alert: KoiosRuleEvaluationsFailing
        expr: |-
          increase(prometheus_rule_evaluation_failures_total[5m]) > 0
          and on (cluster, namespace, job, instance) koios_build_info
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Rules of Koios fail.
          description: '{{ $labels.instance }} cannot evaluate rules of {{ $labels.rule_group }}.'
          runbook: docs/operate/runbooks/KoiosRuleEvaluationsFailing.md
      - alert: KoiosRuleEvaluationsMissed
        expr: |-
          increase(prometheus_rule_group_iterations_missed_total[5m]) > 0
          and on (cluster, namespace, job, instance) koios_build_info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A rule group of Koios is too slow.
          description: '{{ $labels.rule_group }} takes longer than its interval.'
          runbook: docs/operate/runbooks/KoiosRuleEvaluationsMissed.md
      - alert: KoiosNotificationsFailing
        expr: |-
          rate(prometheus_notifications_errors_total[5m]) / rate(prometheus_notifications_sent_total[5m]) > 0.05
          and on (cluster, namespace, job, instance) koios_build_info
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Koios cannot send alerts.
          description: '{{ $labels.instance }} fails to send alerts to {{ $labels.alertmanager }}.'
          runbook: docs/operate/runbooks/KoiosNotificationsFailing.md
