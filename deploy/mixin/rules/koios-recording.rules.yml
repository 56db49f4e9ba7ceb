# Series that the alerts and dashboards for Koios read.
groups:
  - name: koios-recording
    rules:
      - record: instance:koios_samples_appended:rate5m
        expr: |-
          sum without (type) (rate(prometheus_tsdb_head_samples_appended_total[5m]))
          and on (cluster, namespace, job, instance) koios_build_info
      - record: instance_code:koios_queries:rate5m
        expr: |-
          sum without (handler) (rate(prometheus_http_requests_total{handler=~"/api/v1/query(_range)?"}[5m]))
          and on (cluster, namespace, job, instance) koios_build_info
      - record: instance:koios_query_errors:ratio_rate5m
        expr: |-
          sum without (code) (instance_code:koios_queries:rate5m{code=~"5.."} or 0 * instance_code:koios_queries:rate5m)
          / sum without (code) (instance_code:koios_queries:rate5m)
      - record: instance:koios_remote_write_retries:ratio_rate5m
        expr: |-
          sum without (proto, outcome) (rate(koios_remote_write_requests_total{outcome="again"}[5m]))
          / sum without (proto, outcome) (rate(koios_remote_write_requests_total[5m]))
