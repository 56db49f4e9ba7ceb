rule_files: [rules.yml]
evaluation_interval: 1m
group_eval_order: [workloads.rules, hosts]
tests:
- name: workloads
  interval: 1m
  input_series:
  - {series: 'busy_seconds_total{team="t",worker="web-1",image="i"}', values: 0+30x10}
  - {series: 'worker_info{team="t",worker="web-1",host="h"}', values: 1x10}
  - {series: 'request_seconds_bucket{instance="a",le="2"}', values: 0+60x10}
  - {series: 'request_seconds_bucket{instance="a",le="+Inf"}', values: 0+60x10}
  promql_expr_test:
  - expr: '{__name__=~".+:.+"}'
    eval_time: 8m
    exp_samples:
    - {labels: 'team_worker:busy_seconds:sum_irate{team="t",worker="web-1",host="h"}', value: 0.5}
    - {labels: 'team_pool:worker:relabel{team="t",pool="web",kind="pool"}', value: 1}
    - {labels: 'request_seconds:quantile{quantile="0.5"}', value: 1}
  - {expr: count(worker_info), exp_samples: [{value: 1, labels: '{}'}]}
  alert_rule_test:
  - alertname: Busy
  - alertname: Busy
    eval_time: 8m30s
    exp_alerts:
    - {exp_labels: {team: t, worker: web-1, host: h}, exp_annotations: {text: '100% for 1h 2m 5s: WEB'}}
- name: hosts
  interval: 1m
  external_labels: {stage: live}
  external_url: http://metrics.example
  input_series:
  - {series: 'free_bytes{instance="a:9100",mount="/"}', values: 1024-32x20}
  - {series: 'size_bytes{instance="a:9100",mount="/"}', values: 2048x20}
  - {series: 'up{job="agent"}', values: 1 0 0 0 1x10}
  alert_rule_test:
  - {alertname: VolumeFills, eval_time: 10m, exp_alerts: []}
  - alertname: VolumeFills
    eval_time: 16m
    exp_alerts:
    - exp_labels: {severity: warning, instance: 'a:9100', mount: /}
      exp_annotations: &volume {text: '/ on a: 25.00% free', size: 2kiB}
    - exp_labels: {severity: critical, instance: 'a:9100', mount: /}
      exp_annotations: *volume
  - alertname: AgentGone
    eval_time: 6m
    exp_alerts:
    - exp_labels: {route: page}
      exp_annotations:
        link: http://metrics.example/targets
        broken: '<error expanding template: error executing template __alert_AgentGone: template: __alert_AgentGone:1:130: executing "__alert_AgentGone" at <first>: error calling first: first() called on vector with no elements>'
  - {alertname: AgentGone, eval_time: 7m}
  promql_expr_test:
  - expr: '{__name__=~"ALERTS.*",alertname="AgentGone"}'
    eval_time: 2m
    exp_samples:
    - {labels: 'ALERTS{alertname="AgentGone",alertstate="pending",route="page"}', value: 1}
    - {labels: 'ALERTS_FOR_STATE{alertname="AgentGone",route="page"}', value: 60}
