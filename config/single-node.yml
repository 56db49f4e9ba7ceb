# A single node: scraping, queries, local storage.
# Everything above `koios:` is a normal prometheus.yml. A file that Prometheus accepts works here unchanged.
# Check it with:  koios check config single-node.yml

global:
  scrape_interval: 15s       # default 1m
  scrape_timeout: 10s        # at most the interval
  evaluation_interval: 15s   # of rules; default 1m
  external_labels:           # added to all series that other systems read, e.g. with /api/v1/read and /federate
    cluster: home
    region: ${REGION}        # environment variables are expanded here, and only here

# Recording and alerting rules. /cluster reports a pattern that matches no file.
rule_files:
  # - 'rules/*.yml'

# Alertmanagers that receive the alerts.
alerting:
  alertmanagers:
    - static_configs:
        - targets: ['localhost:9093']

scrape_configs:
  # Koios itself. Without a configuration file, this job exists by default.
  - job_name: koios
    static_configs:
      - targets: ['localhost:9090']

  - job_name: node
    static_configs:
      - targets: ['localhost:9100']
        labels:
          rack: a1

  # Targets from files that may change at any time: [{"targets": ["host:port"], "labels": {"a": "b"}}]
  - job_name: files
    file_sd_configs:
      - files: ['targets/*.json', 'targets/*.yml']
        refresh_interval: 5m
    relabel_configs:
      - source_labels: [__meta_filepath]
        regex: '.*/(.+)\.(json|yml)'
        target_label: group
    metric_relabel_configs:
      - source_labels: [__name__]
        regex: 'go_gc_.*'
        action: drop
    sample_limit: 50000        # if a target exposes more, the scrape fails and /api/v1/targets shows the error
    body_size_limit: 20MB

# The only section that Prometheus does not have. All fields are optional. The values below are the defaults.
koios:
  storage:
    block_range: 2h            # duration of the blocks that are written from the head
    retention: 15d             # 0: keep for ever
    out_of_order_window: 30m   # how much older than the newest sample a sample may be
    wal_sync: batch            # batch | interval | os. batch: confirm writes after the sync to disk, so they survive a power failure
  query:
    timeout: 2m
    max_concurrency: 20
    max_samples: 50000000
    lookback_delta: 5m
