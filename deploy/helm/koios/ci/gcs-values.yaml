# A whole installation with GCS and the Gateway API. See docs/start/kubernetes-with-a-bucket.md.
config: |
  global:
    scrape_interval: 30s
    external_labels: {cluster: production}
alertmanagers: ['dns+http://alertmanager-operated:9093']
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {memory: 4Gi}
mixin: {dashboards: true}
grafana:
  datasource: {enabled: true}
objectStore:
  config:
    type: GCS
    config: {bucket: my-metrics}
  googleKey: {secret: koios-bucket}    # leave it out with workload identity
externalUrl: https://metrics.example.org
httpRoute:
  enabled: true
  parentRefs: [{name: internal, namespace: gateways}]
  hostnames: [metrics.example.org]
