# Rules with the features that the mixins for Kubernetes, the node exporter and Prometheus use.
"groups":
- "name": "workloads.rules"
  "interval": "3m"
  "rules":
  - "record": "team_worker:busy_seconds:sum_irate"
    "expr": |
      # One owner per worker, also while it moves.
      sum by (team, worker) (irate(busy_seconds_total{image!=""}[5m]))
      * on (team, worker) group_left(host) topk by (team, worker) (1, max by (team, worker, host) (worker_info))
  - "record": "team_pool:worker:relabel"
    "expr": 'max by (team, pool) (label_replace(worker_info, "pool", "$1", "worker", "(.*)-[0-9]+"))'
    "labels": {"kind": "pool"}
  - "record": "request_seconds:quantile"
    "expr": "histogram_quantile(0.5, sum without (instance) (rate(request_seconds_bucket[5m]))) > 0"
    "labels": {"quantile": "0.5"}
- name: hosts
  rules:
  - alert: VolumeFills
    expr: free_bytes / size_bytes * 100 < 60 and predict_linear(free_bytes[10m], 4*60*60) < 0 unless on (instance) frozen == 1
    for: 10m
    labels: {severity: warning}
    annotations: &volume
      text: '{{ $labels.mount }} on {{ $labels.instance | stripPort }}{{ with $labels.site -}} in {{ . }} {{- end }}: {{ printf "%.2f" $value }}% free'
      size: '{{ with printf `size_bytes{instance="%s"}` $labels.instance | query }}{{ . | first | value | humanize1024 }}B{{ end }}'
  - alert: VolumeFills
    expr: free_bytes / size_bytes * 100 < 30
    labels: {severity: critical}
    annotations: *volume
  - alert: AgentGone
    expr: absent(up{job="agent"} == 1)
    for: 2m
    keep_firing_for: 3m
    labels: {route: '{{ if eq $externalLabels.stage "live" }}page{{ else }}mail{{ end }}'}
    annotations: {link: '{{ $externalURL }}/targets', broken: '{{ query "none" | first }}'}
  - alert: Busy
    expr: max_over_time(team_worker:busy_seconds:sum_irate[5m:1m]) > bool 0.25 == 1
    annotations:
      text: >-
        {{ $value | humanizePercentage }} for {{ 3725 | humanizeDuration }}:
        {{- range query "worker_info" | sortByLabel "worker" }} {{ .Labels.worker | reReplaceAll "-.*" "" | toUpper }}{{ end }}
